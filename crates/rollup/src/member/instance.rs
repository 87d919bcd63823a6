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

use super::{Member, Role, not_leading, offers::Expiry, replay::Replay};
use crate::{
    answers::Answered,
    chain::Point,
    execute::At,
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
const WAITING_MS_MAX: u64 = 10_000;

/// How long the standby waits for its instance before it seals the order alone.
const CONFIRM_MS_MAX: u64 = 500;

/// How often at most an instance is restored for answers that the quorum did not confirm.
const RESTORE_EVERY_MS: u64 = 60_000;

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
    holds: Option<Point>,
    job: Option<Job>,
    /// Requests without a place, and since when they wait.
    waiting: VecDeque<(Source, Request, u64)>,
    /// Places that are not final, at which it did not give the claimed answer.
    doubted: BTreeSet<u64>,
    /// When it may be restored for its answers.
    restore_after: u64,
    pub(super) replay: Replay,
}

impl Instance {
    pub(super) fn new(replay: Replay) -> Self {
        let (waiting, doubted) = Default::default();
        Self { holds: None, job: None, waiting, doubted, restore_after: 0, replay }
    }

    /// Whether another request may wait for it.
    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    /// Has it restarted before its next call.
    pub(super) fn restore(&mut self) {
        self.holds = None;
    }
}

#[derive(Debug)]
enum Job {
    Restart,
    /// A record, and the order through it.
    Follow(Call, Point),
    /// A request that gets the next place.
    Lead(Call, Source),
}

impl Member {
    /// Has a request wait for the instance.
    pub(super) fn enqueue(&mut self, source: Source, request: Request, out: &mut Vec<Effect>) {
        if matches!(source, Source::Client(_)) && !self.instance.has_room() {
            return self.turn_away(source, request, busy(), out);
        }
        self.instance.waiting.push_back((source, request, self.now));
    }

    fn turn_away(&mut self, source: Source, request: Request, why: Refusal, out: &mut Vec<Effect>) {
        match source {
            Source::Client(ticket) => out.push(Effect::Answer(ticket, Err(why))),
            Source::Offer(expiry) => self.offers.push(request, expiry),
            Source::Forced(entry) => _ = self.forced.remove(&entry),
        }
    }

    /// Gives the instance its next job, if it has none.
    pub(super) fn drive_instance(&mut self, out: &mut Vec<Effect>) {
        if !self.chain.executor().is_outside() {
            return;
        }
        let (leads, now) = (self.role == Role::Leading, self.now);
        while self.instance.waiting.front().is_some_and(|it| !leads || now - it.2 > WAITING_MS_MAX)
            && let Some((source, request, _)) = self.instance.waiting.pop_front()
        {
            self.turn_away(source, request, if leads { busy() } else { not_leading() }, out);
        }
        self.instance.replay.ask(now, out);
        while self.instance.job.is_none() && !self.instance.replay.is_open() {
            let Some(holds) = self.instance_point() else {
                (self.instance.holds, self.instance.job) = (None, Some(Job::Restart));
                return out.push(Effect::Restart);
            };
            if !self.instance.replay.is_ready(now) {
                return;
            }
            if holds.next >= self.settled {
                self.instance.replay.reached(self.settled);
            }
            if let Some(after) = self.chain.point(holds.next + 1) {
                match self.chain.call(holds.next) {
                    Some(call) => {
                        out.push(Effect::Call(call.clone()));
                        self.instance.job = Some(Job::Follow(call, after));
                    }
                    None => self.instance.holds = Some(after),
                }
            } else if self.instance.doubted.range(self.settled..).next().is_some() {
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
    fn instance_point(&self) -> Option<Point> {
        self.instance.holds.filter(|holds| self.chain.point(holds.next) == Some(*holds))
    }

    fn call_ahead(&mut self, source: Source, request: Request, out: &mut Vec<Effect>) {
        // The same request may have been ordered while this one waited.
        if !self.is_to_order(source, &request, out) {
            return;
        }
        let at = At { place: self.chain.tip().next, time: self.next_time() };
        if !self.chain.admits(at.time, &request) {
            return self.order(source, request, at.time, None);
        }
        let call = self.chain.executor().call(at, request);
        out.push(Effect::Call(call.clone()));
        self.instance.job = Some(Job::Lead(call, source));
    }

    /// The instance is at its beginning.
    pub(super) fn restarted(&mut self) {
        (self.instance.holds, self.instance.job) = (Some(Point::START), None);
        self.instance.doubted.clear();
        self.instance.replay.begin(self.now);
    }

    /// The instance answered, or did not.
    pub(super) fn called(&mut self, answer: Option<Response>, out: &mut Vec<Effect>) {
        let held = self.instance.holds.take();
        match (self.instance.job.take(), answer) {
            (Some(Job::Follow(call, after)), Some(answer)) => {
                self.instance.holds = held.and(Some(after));
                if self.instance_point().is_some() {
                    self.compare(&call, answer, out);
                }
            }
            (Some(Job::Lead(call, source)), Some(answer)) => {
                let request = Request::clone(&call.request);
                let is_trusted = self.role == Role::Leading && !self.instance.replay.is_open();
                if !is_trusted || held != Some(self.chain.tip()) {
                    return self.turn_away(source, request, not_leading(), out);
                }
                let answered = self.chain.executor().answered(&request, answer);
                self.order(source, request, call.time, Some(answered));
                self.instance.holds = Some(self.chain.tip());
            }
            (Some(Job::Lead(_, Source::Client(ticket))), None) => {
                let detail = "the sequencer's instance gave no answer; nothing was ordered";
                out.push(Effect::Answer(ticket, Err(Refusal::new(502, "copies-silent", detail))));
            }
            // A forced request stays among those that were asked for: it is left to the replicas.
            _ => {}
        }
    }

    fn compare(&mut self, call: &Call, answer: Response, out: &mut Vec<Effect>) {
        let (place, time, request) = (call.index.0, call.time, &call.request);
        let (response, exchange) = self.chain.executor().answered(request, answer);
        let leaf = At { place, time }.outcome(exchange).leaf();
        let Some(claimed) = self.chain.link(place).map(|link| link.leaf) else { return };
        if claimed != leaf {
            // What the replicas executed by themselves has no claim.
            let has_claim = claimed != At { place, time }.outcome(Digest::ZERO).leaf();
            if place >= self.settled {
                self.instance.doubted.insert(place);
            } else if has_claim && !self.answers.is_unconfirmed(place) {
                self.instance.replay.differs(place);
                let (method, path) = (&request.method, &request.path);
                out.push(Effect::Note(format!("position {place} differs: {method} {path:.120}")));
            }
        } else if self.answers.at(place).is_none() {
            let (id, salt) = (RequestId::of(request), request.salt);
            self.answers.keep(place, Answered { id, time, salt, response, sealed: None });
        }
    }

    /// Whether the answer at a place is still to come from the instance.
    pub(super) fn is_unexecuted(&self, place: u64) -> bool {
        self.chain.executor().is_outside()
            && self.instance_point().is_none_or(|it| it.next <= place)
    }

    /// Whether the instance gave the claimed answers; none while that is waited for.
    pub(super) fn confirms(&self, places: Range<u64>, since: u64) -> Option<bool> {
        if places.is_empty() {
            return Some(true);
        }
        if self.instance.replay.is_open() {
            return Some(false);
        }
        if self.is_unexecuted(places.end - 1) {
            return (self.now.saturating_sub(since) > CONFIRM_MS_MAX).then_some(false);
        }
        let is_doubted = self.instance.doubted.range(places.clone()).next().is_some();
        let mut settled = places.start..places.end.min(self.settled);
        Some(!is_doubted && !settled.any(|place| self.answers.is_unconfirmed(place)))
    }

    /// Compares what the instance made of the claims in a final batch with what the quorum did.
    pub(super) fn judge_instance(
        &mut self,
        mut places: Range<u64>,
        entry: Index,
        out: &mut Vec<Effect>,
    ) {
        if self.chain.executor().is_outside() {
            self.instance.replay.note_batch(places.start, entry);
        }
        let Some(holds) = self.instance_point() else { return };
        let later = self.instance.doubted.split_off(&places.end);
        let doubted = std::mem::replace(&mut self.instance.doubted, later);
        let confirmed =
            doubted.range(places.clone()).filter(|it| !self.answers.is_unconfirmed(**it));
        confirmed.for_each(|place| self.instance.replay.differs(*place));
        places.end = places.end.min(holds.next);
        // It gave the claimed answer, and the quorum did not: the request may be at fault, too.
        let differs = |place: &u64| !doubted.contains(place) && self.answers.is_unconfirmed(*place);
        let Some(place) = places.find(differs) else { return };
        out.push(Effect::Note(format!(
            "the instance's answer at place {place} is not the quorum's"
        )));
        if self.now >= self.instance.restore_after {
            self.instance.restore_after = self.now + RESTORE_EVERY_MS;
            self.instance.holds = None;
        }
    }
}

pub(super) fn busy() -> Refusal {
    let detail = "the sequencer's instance of the service is busy, or is being restored";
    Refusal::new(503, "layer2-behind", detail).retry_after(1)
}
