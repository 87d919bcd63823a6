//! The member's instance of a service that runs outside.
//!
//! The instance takes its time and cannot undo, so the order does not wait for it: each record has
//! a claim, and the instance follows the records and compares.
//!
//! - The leader calls it *before* a request gets its place. What it does not survive is never
//!   ordered.
//! - The standby seals outcomes that its instance confirmed. Of others it seals the order alone,
//!   and their clients wait for the quorum.
//! - An instance that executed what the order does not hold starts anew, and executes all records.

use super::{Role, Sequencer, not_leading, offers::Expiry, replay::Replay};
use crate::{
    answers::CachedAnswer,
    chain::ChainPoint,
    execute::Placement,
    port::{Effect, Ticket},
    record::RequestId,
};
use quorate_types::{Call, Digest, Index, Refusal, Request, Response};
use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
};

/// How many requests of clients wait for the instance, and for how long.
const WAITING_MAX: usize = 1_024;
const WAIT_TIMEOUT_MS: u64 = 10_000;

/// How long the standby waits for its instance before it seals the order alone.
const CONFIRM_TIMEOUT_MS: u64 = 500;

/// How often at most an instance is restored for answers that the quorum did not confirm.
const RESTORE_INTERVAL_MS: u64 = 60_000;

/// For whom a request is ordered.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    /// A client that waits.
    Client(Ticket),
    /// Its first record was taken back.
    Offer(Expiry),
    /// The base layer has it in this entry.
    Forced(Index),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Instance {
    /// The order that it executed; none where that is not known.
    executed: Option<ChainPoint>,
    job: Option<Job>,
    /// Requests without a place, and since when they wait.
    waiting: VecDeque<(Source, Request, u64)>,
    /// Places that are not final, at which it did not give the claimed answer.
    mismatches: BTreeSet<u64>,
    /// When it may be restored for its answers.
    restore_after: u64,
    pub(super) replay: Replay,
}

impl Instance {
    pub(super) fn new(replay: Replay) -> Self {
        let (waiting, mismatches) = Default::default();
        Self { executed: None, job: None, waiting, mismatches, restore_after: 0, replay }
    }

    /// Whether another request may wait for it.
    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    /// Has it restarted before its next call.
    pub(super) fn restore(&mut self) {
        self.executed = None;
    }
}

#[derive(Debug)]
enum Job {
    Restart,
    /// A record, and the order through it.
    Replay(Call, ChainPoint),
    /// A request that gets the next place.
    Ahead(Call, Source),
}

impl Sequencer {
    /// Has a request wait for the instance.
    pub(super) fn enqueue(&mut self, source: Source, request: Request, out: &mut Vec<Effect>) {
        if matches!(source, Source::Client(_)) && !self.instance.has_room() {
            return self.refuse(source, request, busy(), out);
        }
        self.instance.waiting.push_back((source, request, self.now));
    }

    fn refuse(
        &mut self,
        source: Source,
        request: Request,
        refusal: Refusal,
        out: &mut Vec<Effect>,
    ) {
        match source {
            Source::Client(ticket) => out.push(Effect::Answer(ticket, Err(refusal))),
            Source::Offer(expiry) => self.offers.push(request, expiry),
            Source::Forced(entry) => _ = self.forced.remove(&entry),
        }
    }

    /// Gives the instance its next job, if it has none.
    pub(super) fn drive_instance(&mut self, out: &mut Vec<Effect>) {
        if !self.chain.executor().is_program() {
            return;
        }
        let (leads, now) = (self.role == Role::Leading, self.now);
        while let Some(&(.., since)) = self.instance.waiting.front()
            && (!leads || now - since > WAIT_TIMEOUT_MS)
            && let Some((source, request, _)) = self.instance.waiting.pop_front()
        {
            self.refuse(source, request, if leads { busy() } else { not_leading() }, out);
        }
        self.instance.replay.ask_acceptance(now, out);
        while self.instance.job.is_none() && !self.instance.replay.has_difference() {
            let Some(executed) = self.instance_point() else {
                (self.instance.executed, self.instance.job) = (None, Some(Job::Restart));
                return out.push(Effect::Restart);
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
                        out.push(Effect::Call(call.clone()));
                        self.instance.job = Some(Job::Replay(call, after));
                    }
                    None => self.instance.executed = Some(after),
                }
            } else if self.instance.mismatches.range(self.settled..).next().is_some() {
                // The quorum has yet to say whether the instance is at fault, or the record.
                return;
            } else if let Some((source, request, _)) = self.instance.waiting.pop_front() {
                self.call_ahead(source, request, out);
            } else {
                return;
            }
        }
    }

    /// How far the instance executed this member's order; none where it executed another.
    fn instance_point(&self) -> Option<ChainPoint> {
        self.instance.executed.filter(|executed| self.chain.point(executed.next) == Some(*executed))
    }

    fn call_ahead(&mut self, source: Source, request: Request, out: &mut Vec<Effect>) {
        // The same request may have been ordered while this one waited.
        if !self.admit(source, &request, out) {
            return;
        }
        let at = Placement { position: self.chain.tip().next, time: self.next_time() };
        if !self.chain.admits(at.time, &request) {
            return self.order(source, request, at.time, None);
        }
        let call = self.chain.executor().call(at, request);
        out.push(Effect::Call(call.clone()));
        self.instance.job = Some(Job::Ahead(call, source));
    }

    /// The instance is at its beginning.
    pub(super) fn on_restarted(&mut self) {
        (self.instance.executed, self.instance.job) = (Some(ChainPoint::START), None);
        self.instance.mismatches.clear();
        self.instance.replay.begin(self.now);
    }

    /// The instance answered, or did not.
    pub(super) fn on_call_answered(&mut self, answer: Option<Response>, out: &mut Vec<Effect>) {
        let executed = self.instance.executed.take();
        match (self.instance.job.take(), answer) {
            (Some(Job::Replay(call, after)), Some(answer)) => {
                self.instance.executed = executed.and(Some(after));
                if self.instance_point().is_some() {
                    self.compare(&call, answer, out);
                }
            }
            (Some(Job::Ahead(call, source)), Some(answer)) => {
                let request = Request::clone(&call.request);
                let is_trusted =
                    self.role == Role::Leading && !self.instance.replay.has_difference();
                if !is_trusted || executed != Some(self.chain.tip()) {
                    return self.refuse(source, request, not_leading(), out);
                }
                let result = self.chain.executor().finish_call(&request, answer);
                self.order(source, request, call.time, Some(result));
                self.instance.executed = Some(self.chain.tip());
            }
            (Some(Job::Ahead(_, Source::Client(ticket))), None) => {
                let detail = "the sequencer's instance gave no answer; nothing was ordered";
                out.push(Effect::Answer(ticket, Err(Refusal::new(502, "copies-silent", detail))));
            }
            // A forced request stays among those that were asked for: it is left to the replicas.
            _ => {}
        }
    }

    fn compare(&mut self, call: &Call, answer: Response, out: &mut Vec<Effect>) {
        let (position, time, request) = (call.index.0, call.time, &call.request);
        let (response, exchange) = self.chain.executor().finish_call(request, answer);
        let leaf = Placement { position, time }.outcome(exchange).leaf();
        let Some(claimed) = self.chain.record(position).map(|record| record.leaf) else { return };
        if claimed != leaf {
            // What the replicas executed by themselves has no claim.
            let has_claim = claimed != Placement { position, time }.outcome(Digest::ZERO).leaf();
            if position >= self.settled {
                self.instance.mismatches.insert(position);
            } else if has_claim && !self.answers.is_unconfirmed(position) {
                self.instance.replay.note_difference(position);
                let (method, path) = (&request.method, &request.path);
                out.push(Effect::Log(format!("position {position} differs: {method} {path:.120}")));
            }
        } else if self.answers.get(position).is_none() {
            let (id, salt) = (RequestId::of(request), request.salt);
            self.answers.insert(position, CachedAnswer { id, time, salt, response, sealed: None });
        }
    }

    /// Whether the answer at a place is still to come from the instance.
    pub(super) fn is_unexecuted(&self, position: u64) -> bool {
        self.chain.executor().is_program()
            && self.instance_point().is_none_or(|point| point.next <= position)
    }

    /// Whether the instance gave the claimed answers; none while that is waited for.
    pub(super) fn confirms(&self, positions: Range<u64>, since: u64) -> Option<bool> {
        if positions.is_empty() {
            return Some(true);
        }
        if self.instance.replay.has_difference() {
            return Some(false);
        }
        if self.is_unexecuted(positions.end - 1) {
            return (self.now.saturating_sub(since) > CONFIRM_TIMEOUT_MS).then_some(false);
        }
        let has_mismatch = self.instance.mismatches.range(positions.clone()).next().is_some();
        let mut settled = positions.start..positions.end.min(self.settled);
        Some(!has_mismatch && !settled.any(|position| self.answers.is_unconfirmed(position)))
    }

    /// Compares what the instance made of the claims in a final batch with what the quorum did.
    pub(super) fn check_instance(
        &mut self,
        mut positions: Range<u64>,
        entry: Index,
        out: &mut Vec<Effect>,
    ) {
        if self.chain.executor().is_program() {
            self.instance.replay.note_batch(positions.start, entry);
        }
        let Some(executed) = self.instance_point() else { return };
        let later = self.instance.mismatches.split_off(&positions.end);
        let mismatches = std::mem::replace(&mut self.instance.mismatches, later);
        let confirmed = mismatches
            .range(positions.clone())
            .filter(|position| !self.answers.is_unconfirmed(**position));
        confirmed.for_each(|position| self.instance.replay.note_difference(*position));
        positions.end = positions.end.min(executed.next);
        // It gave the claimed answer, and the quorum did not: the request may be at fault, too.
        let differs = |position: &u64| {
            !mismatches.contains(position) && self.answers.is_unconfirmed(*position)
        };
        let Some(position) = positions.find(differs) else { return };
        out.push(Effect::Log(format!(
            "the instance's answer at place {position} is not the quorum's"
        )));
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
