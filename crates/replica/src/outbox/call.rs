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

/// The longest time from a fetch to its call.
pub const ATTEMPT_TIME: Duration = Duration::from_secs(10);

/// How long a receiver may take. Standard Webhooks recommends 15 to 30 s.
pub(super) const RECEIVER_TIME: Duration = Duration::from_secs(30);

/// How much later than the others a replica may see a call, or begin its turn.
const SLACK: Duration = Duration::from_secs(5);

/// An attempt ends within its turn. A receiver may refuse an attempt that overlaps another one, and
/// that refusal would become the result.
pub(super) const TURN: Duration = ATTEMPT_TIME.saturating_add(RECEIVER_TIME).saturating_add(SLACK);

/// The longest pause between a replica's turns, unless one round of all turns is longer.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The longest pause that a receiver can ask for.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
pub(super) struct ListedCall {
    /// When this replica first saw the ID.
    since: Time,
    /// The replica that has the first turn.
    first: ReplicaId,
    /// This replica's next turn.
    due: Time,
    stage: Stage,
    /// Until when the receiver has asked this replica not to repeat the call.
    deferred_until: Time,
    /// When a pause first kept it from a turn, since its last one.
    held_since: Option<Time>,
    /// At most one for each replica, in their order.
    observations: Vec<CallObservation>,
    result: Option<CallResult>,
    /// The status with which the receiver refused this replica in its previous turn, and in this
    /// one.
    refusals: [Option<u16>; 2],
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The first turn is not planned yet. The first replica has its own at `due`.
    Listed,
    /// It waits for its first turn. `answered` is the last replica ahead that has an observation.
    Waiting { answered: Option<ReplicaId> },
    /// Its turns are whole rounds apart. The last pause had `rounds`, or 0 if it has had no turn.
    Repeating { rounds: u32 },
}

impl ListedCall {
    /// The first replica's turn begins at `begin`.
    pub(super) fn new(now: Time, begin: Time, name: &CallName, committee: Committee) -> Self {
        let [a, b, c, d, ..] = sha256(name.id().as_bytes()).0;
        let first = committee.primary(View(u32::from_be_bytes([a, b, c, d]).into()));
        Self {
            since: now,
            first,
            due: begin,
            stage: Stage::Listed,
            deferred_until: now,
            held_since: None,
            observations: Vec::new(),
            result: None,
            refusals: [None; 2],
        }
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    /// Whether a turn of `me` begins (rule `turns-never-extend`). `paused_until` is the end of its
    /// destination's pause.
    pub(super) fn take_turn(
        &mut self,
        now: Time,
        me: ReplicaId,
        connected: &Tally,
        paused_until: Time,
    ) -> bool {
        self.plan_first_turn(now, me, connected);
        if now < self.due {
            return false;
        }
        let round = turns(connected.committee().n());
        let rounds = match self.stage {
            Stage::Repeating { rounds } => rounds,
            Stage::Listed | Stage::Waiting { .. } => 0,
        };
        // A pause or an outage may end for all replicas at once. So nobody makes up for a missed
        // turn, and each keeps its place in the round.
        let missed = whole_times(now.since(self.due) + round - SLACK, round);
        if missed > 0 {
            self.due = self.due.plus(round.saturating_mul(missed));
            self.stage = Stage::Repeating { rounds };
        }
        if self.is_held(now, me, paused_until) || now < self.due {
            return false;
        }
        let rounds = (2 * rounds).min(whole_times(PAUSE_MAX, round)).max(1);
        (self.due, self.held_since) = (self.due.plus(round.saturating_mul(rounds)), None);
        self.stage = Stage::Repeating { rounds };
        self.refusals = [self.refusals[1], None];
        true
    }

    /// Whether the receiver has asked this replica to wait. A call that it always throttles renews
    /// the destination's pause, so pauses in a row hold another call no longer than one could.
    fn is_held(&mut self, now: Time, me: ReplicaId, paused_until: Time) -> bool {
        let has_response = self.result.is_some() || self.observation_of(me).is_some();
        if has_response || now >= paused_until.max(self.deferred_until) {
            return false;
        }
        now.since(*self.held_since.get_or_insert(now)) < RETRY_AFTER_MAX
    }

    /// An observation ends its replica's turn early, and the next turn begins then. A lost link
    /// does not, because the receiver may still be executing that replica's attempt.
    fn plan_first_turn(&mut self, now: Time, me: ReplicaId, connected: &Tally) {
        let rank = |replica: ReplicaId| (replica < self.first, replica);
        let observers = self.observations.iter().map(|observation| ReplicaId(observation.replica));
        let answered =
            observers.filter(|other| rank(*other) < rank(me)).max_by_key(|other| rank(*other));
        let is_between =
            |other: &ReplicaId| answered.map(rank) < Some(rank(*other)) && rank(*other) < rank(me);
        let wait = || turns(connected.members().filter(is_between).count());
        self.due = match self.stage {
            Stage::Listed => self.due.plus(wait()),
            Stage::Waiting { answered: known } if known != answered => {
                self.due.min(now.plus(wait()))
            }
            Stage::Waiting { .. } | Stage::Repeating { .. } => return,
        };
        self.stage = Stage::Waiting { answered };
    }

    pub(super) fn defer(&mut self, until: Time) {
        self.deferred_until = until;
    }

    /// Notes a refusal of this operator. Returns whether it has lasted through the others' turns.
    pub(super) fn on_refusal(&mut self, status: u16) -> bool {
        self.refusals[1] = Some(status);
        self.refusals[0] == Some(status)
    }

    pub(super) fn on_logged_fetch(&mut self, now: Time) {
        if seeded(Bug::FetchExtendsTurn) {
            (self.due, self.stage) = (now.plus(TURN), Stage::Repeating { rounds: 1 });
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

fn turns(count: usize) -> Duration {
    let turn = if seeded(Bug::TurnTooShort) { RECEIVER_TIME / 2 } else { TURN };
    turn.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}

/// How often `part` fits into `whole`.
fn whole_times(whole: Duration, part: Duration) -> u32 {
    u32::try_from(whole.as_nanos() / part.as_nanos()).unwrap_or(u32::MAX)
}
