//! The sequencer's instance of a program.
//!
//! An instance is slow and cannot undo a request, so the chain does not wait for it. Each record
//! carries a claim, and the instance executes the records later and compares its answers.
//!
//! - The leader calls its instance *before* a request gets a position. So a request that crashes
//!   the instance is never ordered.
//! - The standby seals the outcomes that its instance confirmed. For other records it seals only
//!   the order, and their clients wait for the quorum.
//! - An instance that executed a request which is not in the chain restarts and replays all
//!   records.

use super::{Role, Sequencer, not_leading, offers::Expiry, replay::Replay};
use crate::{
    answers::CachedAnswer,
    chain::ChainPoint,
    execute::Placement,
    port::{Effect, Ticket},
    record::RequestId,
    units::{LocalTime, Position},
};
use quorate_types::{Call, Digest, Index, Refusal, Request, Response};
use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
};

/// The most client requests that wait for the instance, and how long each may wait.
const WAITING_MAX: usize = 1_024;
const WAIT_TIMEOUT_MS: u64 = 10_000;

/// How long the standby waits for its instance before it seals only the order.
const CONFIRM_TIMEOUT_MS: u64 = 500;

/// The shortest time between two restores for answers that the quorum did not confirm.
const RESTORE_INTERVAL_MS: u64 = 60_000;

/// The origin of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    /// A waiting client.
    Client(Ticket),
    /// A record that was rolled back.
    Offer(Expiry),
    /// This entry of the base layer's log.
    Forced(Index),
}

/// The state of the program's instance.
#[derive(Debug)]
pub(super) struct Instance {
    /// The end of the records that it has executed, or `None` if its state is unknown.
    executed: Option<ChainPoint>,
    job: Option<Job>,
    /// The requests that have no position yet, each with its arrival time.
    waiting: VecDeque<(Source, Request, LocalTime)>,
    /// The positions in the tail at which its answer differed from the claim.
    mismatches: BTreeSet<Position>,
    /// The earliest time at which an unconfirmed answer may cause another restore.
    restore_after: LocalTime,
    pub(super) replay: Replay,
}

impl Instance {
    pub(super) fn new(replay: Replay) -> Self {
        let (waiting, mismatches, restore_after) = Default::default();
        Self { executed: None, job: None, waiting, mismatches, restore_after, replay }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    /// Forces a restart before the next call.
    pub(super) fn restore(&mut self) {
        self.executed = None;
    }
}

#[derive(Debug)]
enum Job {
    Restart,
    /// Executes a record, which ends at this point.
    Replay(Call, ChainPoint),
    /// Executes a request before it gets the next position.
    Ahead(Call, Source),
}

impl Sequencer {
    /// Queues a request for the instance.
    pub(super) fn enqueue(&mut self, source: Source, request: Request) {
        if matches!(source, Source::Client(_)) && !self.instance.has_room() {
            return self.refuse(source, request, busy());
        }
        self.instance.waiting.push_back((source, request, self.now));
    }

    fn refuse(&mut self, source: Source, request: Request, refusal: Refusal) {
        match source {
            Source::Client(ticket) => self.effects.push(Effect::Answer(ticket, Err(refusal))),
            Source::Offer(expiry) => self.offers.push(request, expiry),
            Source::Forced(entry) => _ = self.forced.remove(&entry),
        }
    }

    /// Gives the instance its next job if it is idle.
    pub(super) fn drive_instance(&mut self) {
        if !self.chain.executor.is_program() {
            return;
        }
        let (leads, now) = (self.role == Role::Leading, self.now);
        while let Some(&(.., since)) = self.instance.waiting.front()
            && (!leads || now - since > WAIT_TIMEOUT_MS)
            && let Some((source, request, _)) = self.instance.waiting.pop_front()
        {
            self.refuse(source, request, if leads { busy() } else { not_leading() });
        }
        self.instance.replay.ask_acceptance(now, &mut self.effects);
        while self.instance.job.is_none() && !self.instance.replay.has_difference() {
            let Some(executed) = self.instance_point() else {
                (self.instance.executed, self.instance.job) = (None, Some(Job::Restart));
                return self.effects.push(Effect::Restart);
            };
            if !self.instance.replay.is_ready(now) {
                return;
            }
            if executed.next >= self.settled {
                self.instance.replay.note_progress(self.settled);
            }
            if let Some(after) = self.chain.point(executed.next + 1) {
                match self.chain.call(executed.next) {
                    Some(call) => {
                        self.effects.push(Effect::Call(call.clone()));
                        self.instance.job = Some(Job::Replay(call, after));
                    }
                    None => self.instance.executed = Some(after),
                }
            } else if self.instance.mismatches.range(self.settled..).next().is_some() {
                // The quorum has yet to decide whether the instance or the claim is wrong.
                return;
            } else if let Some((source, request, _)) = self.instance.waiting.pop_front() {
                self.call_ahead(source, request);
            } else {
                return;
            }
        }
    }

    /// Returns how far the instance has executed the chain, or `None` if it executed other records.
    fn instance_point(&self) -> Option<ChainPoint> {
        self.instance.executed.filter(|executed| self.chain.point(executed.next) == Some(*executed))
    }

    fn call_ahead(&mut self, source: Source, request: Request) {
        // The same request may have been ordered while this one waited.
        if !self.admit(source, &request) {
            return;
        }
        let at = Placement { position: self.chain.tip().next.0, time: self.next_time() };
        if !self.chain.admits(at.time, &request) {
            return self.order(source, request, at.time, None);
        }
        let call = self.chain.executor.call(at, request);
        self.effects.push(Effect::Call(call.clone()));
        self.instance.job = Some(Job::Ahead(call, source));
    }

    pub(super) fn on_restarted(&mut self) {
        (self.instance.executed, self.instance.job) = (Some(ChainPoint::START), None);
        self.instance.mismatches.clear();
        self.instance.replay.begin(self.now);
    }

    /// Handles the instance's answer, or its failure to answer.
    pub(super) fn on_call_answered(&mut self, answer: Option<Response>) {
        let executed = self.instance.executed.take();
        match (self.instance.job.take(), answer) {
            (Some(Job::Replay(call, after)), Some(answer)) => {
                self.instance.executed = executed.and(Some(after));
                if self.instance_point().is_some() {
                    self.compare(&call, answer);
                }
            }
            (Some(Job::Ahead(call, source)), Some(answer)) => {
                let request = Request::clone(&call.request);
                let is_trusted =
                    self.role == Role::Leading && !self.instance.replay.has_difference();
                if !is_trusted || executed != Some(self.chain.tip()) {
                    return self.refuse(source, request, not_leading());
                }
                let result = self.chain.executor.finish_call(&request, answer);
                self.order(source, request, call.time, Some(result));
                self.instance.executed = Some(self.chain.tip());
            }
            (Some(Job::Ahead(_, Source::Client(ticket))), None) => {
                let detail = "the sequencer's instance gave no answer; nothing was ordered";
                self.effects
                    .push(Effect::Answer(ticket, Err(Refusal::new(502, "copies-silent", detail))));
            }
            // A forced request stays in `forced`, which leaves it to the replicas.
            _ => {}
        }
    }

    fn compare(&mut self, call: &Call, answer: Response) {
        let (position, time, request) = (Position(call.index.0), call.time, &call.request);
        let at = Placement { position: position.0, time };
        let (response, exchange) = self.chain.executor.finish_call(request, answer);
        let leaf = at.outcome(exchange).leaf();
        let Some(claimed) = self.chain.record(position).map(|record| record.leaf) else { return };
        if claimed != leaf {
            // An overdue request that the replicas executed themselves has no claim.
            let has_claim = claimed != at.outcome(Digest::ZERO).leaf();
            if position >= self.settled {
                self.instance.mismatches.insert(position);
            } else if has_claim && !self.answers.is_unconfirmed(position) {
                self.instance.replay.note_difference(position);
                let (method, path) = (&request.method, &request.path);
                self.log(format!("position {position} differs: {method} {path:.120}"));
            }
        } else if self.answers.get(position).is_none() {
            let (id, salt) = (RequestId::of(request), request.salt);
            self.answers.insert(position, CachedAnswer { id, time, salt, response, sealed: None });
        }
    }

    /// Whether the instance has yet to execute a position.
    pub(super) fn is_unexecuted(&self, position: Position) -> bool {
        self.chain.executor.is_program()
            && self.instance_point().is_none_or(|point| point.next <= position)
    }

    /// Whether the instance gave the claimed answers. Returns `None` while they are still awaited.
    pub(super) fn confirms(&self, positions: Range<Position>, since: LocalTime) -> Option<bool> {
        if positions.is_empty() {
            return Some(true);
        }
        if self.instance.replay.has_difference() {
            return Some(false);
        }
        if self.is_unexecuted(positions.end - 1) {
            return (self.now.since(since) > CONFIRM_TIMEOUT_MS).then_some(false);
        }
        let has_mismatch = self.instance.mismatches.range(positions.clone()).next().is_some();
        let mut settled = positions.start.until(positions.end.min(self.settled));
        Some(!has_mismatch && !settled.any(|position| self.answers.is_unconfirmed(position)))
    }

    /// Compares the instance's verdicts on the claims in a final batch with the quorum's.
    pub(super) fn check_instance(&mut self, positions: Range<Position>, entry: Index) {
        if self.chain.executor.is_program() {
            self.instance.replay.note_batch(positions.start, entry);
        }
        let Some(executed) = self.instance_point() else { return };
        let later = self.instance.mismatches.split_off(&positions.end);
        let mismatches = std::mem::replace(&mut self.instance.mismatches, later);
        let confirmed = mismatches
            .range(positions.clone())
            .filter(|position| !self.answers.is_unconfirmed(**position));
        confirmed.for_each(|position| self.instance.replay.note_difference(*position));
        let mut positions = positions.start.until(positions.end.min(executed.next));
        // The instance matched the claim but the quorum did not. The request may be
        // nondeterministic.
        let differs = |position: &Position| {
            !mismatches.contains(position) && self.answers.is_unconfirmed(*position)
        };
        let Some(position) = positions.find(differs) else { return };
        self.log(format!("the instance's answer at position {position} is not the quorum's"));
        if self.now >= self.instance.restore_after {
            self.instance.restore_after = self.now + RESTORE_INTERVAL_MS;
            self.instance.executed = None;
        }
    }
}

pub(super) fn busy() -> Refusal {
    let detail = "the sequencer's instance of the service is busy, or is being restored";
    Refusal::new(503, "layer2-behind", detail).retry_after(1)
}
