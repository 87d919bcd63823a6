//! One listed call: this replica's turns, and what it knows of the result.

use super::{
    request::{CallObservation, CallResult, OutboxRequest},
    rules::OutboxRules,
};
use quorate_proof::{call::CallName, sha256};
use quorate_types::{
    Committee, ReplicaId, Tally, Time, View,
    bug::{Bug, seeded},
};
use std::time::Duration;

const TURN: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct ListedCall {
    /// When this replica first saw the ID.
    since: Time,
    /// The replica that has the first turn.
    first: ReplicaId,
    /// This replica's next turn.
    due: Time,
    /// The pause after its last turn, if it has had one.
    pause: Option<Duration>,
    /// At most one for each replica, in their order.
    observations: Vec<CallObservation>,
    result: Option<CallResult>,
    /// The status with which the receiver refused this replica in its previous turn, and in this
    /// one.
    refusals: [Option<u16>; 2],
}

impl ListedCall {
    pub(super) fn new(now: Time, name: &CallName, committee: Committee) -> Self {
        let [a, b, c, d, ..] = sha256(name.id().as_bytes()).0;
        let first = committee.primary(View(u32::from_be_bytes([a, b, c, d]).into()));
        Self {
            since: now,
            first,
            due: Time(u64::MAX),
            pause: None,
            observations: Vec::new(),
            result: None,
            refusals: [None; 2],
        }
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    /// Whether a turn of `me` begins (rule `turns-never-extend`).
    pub(super) fn take_turn(&mut self, now: Time, me: ReplicaId, connected: &Tally) -> bool {
        let turns = |count: usize| TURN * u32::try_from(count).unwrap_or(u32::MAX);
        if self.pause.is_none() {
            let rank = |it: ReplicaId| (it < self.first, it);
            let ahead = connected
                .members()
                .filter(|it| rank(*it) < rank(me) && self.observation_of(*it).is_none());
            self.due = self.due.min(self.since.plus(turns(ahead.count())));
        }
        if now < self.due {
            return false;
        }
        let pause = self.pause.map_or(turns(connected.committee().n()), |it| it * 2).min(PAUSE_MAX);
        (self.due, self.pause) = (now.plus(pause), Some(pause));
        self.refusals = [self.refusals[1], None];
        true
    }

    /// Notes a refusal of this operator. Returns whether it has lasted through the others' turns.
    pub(super) fn on_refusal(&mut self, status: u16) -> bool {
        self.refusals[1] = Some(status);
        self.refusals[0] == Some(status)
    }

    pub(super) fn on_logged_fetch(&mut self, now: Time) {
        if seeded(Bug::FetchExtendsTurn) {
            (self.due, self.pause) = (now.plus(TURN), Some(TURN));
        }
    }

    /// Keeps a replica's first observation. Returns whether it completes a result.
    pub(super) fn add(
        &mut self,
        name: &CallName,
        new: CallObservation,
        rules: &OutboxRules,
    ) -> bool {
        let (Err(position), None) = (self.position_of(new.replica), &self.result) else {
            return false;
        };
        self.observations.insert(position, new);
        self.result = rules.result_of(name, &self.observations);
        self.result.is_some()
    }

    pub(super) fn on_result(&mut self, result: CallResult) {
        self.result = Some(result);
    }

    pub(super) fn observation_of(&self, replica: ReplicaId) -> Option<&CallObservation> {
        self.observations.get(self.position_of(replica.0).ok()?)
    }

    /// What `me` submits instead of sending the call, once it knows a response.
    pub(super) fn report(&self, name: &CallName, me: ReplicaId) -> Option<OutboxRequest> {
        Some(match &self.result {
            Some(result) => OutboxRequest::Result(name.clone(), result.clone()),
            None => OutboxRequest::Poll(Some((name.clone(), self.observation_of(me)?.clone()))),
        })
    }

    fn position_of(&self, replica: u16) -> Result<usize, usize> {
        self.observations.binary_search_by_key(&replica, |it| it.replica)
    }
}
