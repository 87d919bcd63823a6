//! One listed call: this replica's turns, and what it knows of the result.
//!
//! # Rule `turns-never-extend`
//!
//! Replicas take turns to send a call, so that attempts do not overlap. Nothing in the log extends
//! a wait, or a Byzantine replica could hold a call back.
//!
//! The hash of a call's ID picks the first sender, and the others follow by replica id. A turn
//! lasts 45 s, which is longer than an attempt. A *round* has one turn for each replica.
//!
//! In the first round, a replica counts from when it first sees the ID in a poll. It waits one turn
//! for each connected replica ahead of it. A turn ends early once the log has its sender's
//! observation.
//!
//! Peers leave no turn for a replica that is away. So it skips the first round:
//!
//! - after it lacked a quorum or took no step for 5 s, for calls that were listed until 5 s after
//!   that;
//! - after a start, for calls that were listed before it reached a quorum. Those in its first
//!   listing instead wait one more turn, because an earlier attempt may still run.
//!
//! A Byzantine replica that the quorum needs can make the others skip that round, but no later one.
//!
//! Later rounds follow the wall clock, because replicas may have seen the ID at different times.
//! Turn k begins at k × 45 s, and belongs to the k-th replica after the first sender. A replica's
//! first such turn begins at least a round after it saw the ID, and its next ones are whole rounds
//! apart.

use super::{
    contact::Contact,
    first_round::TurnsAhead,
    request::{CallObservation, CallResult, OutboxRequest},
    rules::OutboxRules,
};
use quorate_proof::{call::CallName, sha256};
use quorate_types::{
    Committee, Moment, ReplicaId, Tally, Time, UnixMillis, View,
    bug::{Bug, seeded},
};
use std::time::Duration;

/// The longest time from a fetch to its call.
pub const ATTEMPT_TIME: Duration = Duration::from_secs(10);

/// How long a receiver may take. Standard Webhooks recommends 15 to 30 s.
pub(super) const RECEIVER_TIME: Duration = Duration::from_secs(30);

/// How much later than the others a replica may see a call, or begin its turn.
pub(super) const SLACK: Duration = Duration::from_secs(5);

/// An attempt ends within its turn. A receiver may refuse an attempt that overlaps another one, and
/// that refusal would become the result.
pub(super) const TURN: Duration = ATTEMPT_TIME.saturating_add(RECEIVER_TIME).saturating_add(SLACK);

/// The longest pause between a replica's turns, unless one round of all turns is longer.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The longest pause that a receiver can ask for.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// What a replica knows when it decides about a turn.
pub(super) struct Circumstances<'a> {
    pub(super) at: Moment,
    pub(super) me: ReplicaId,
    pub(super) connected: &'a Tally,
    pub(super) contact: &'a Contact,
}

#[derive(Debug)]
pub(super) struct ListedCall {
    /// When this replica first saw the ID.
    since: Time,
    /// The agreed time of that listing.
    listed_at: UnixMillis,
    /// Whether that was the first listing after a start, whose calls wait for earlier attempts.
    is_inherited: bool,
    /// The replica that has the first turn.
    first: ReplicaId,
    /// This replica's next turn.
    due: Time,
    stage: Stage,
    /// When its last turn began.
    last_turn: Option<Time>,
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

#[derive(Debug)]
enum Stage {
    /// The first turn is not planned yet. The first replica has its own at `due`.
    Listed,
    /// It waits for its turn in the first round.
    Waiting {
        ahead: TurnsAhead,
        /// Its first turn after that round.
        later: Time,
    },
    /// Its turns are whole rounds apart. The last pause had `rounds`, or 0 if it has had no turn.
    Repeating { rounds: u32 },
}

impl ListedCall {
    /// A listing has named the call at `listed`. Earlier attempts may last until `inherited_until`.
    pub(super) fn new(
        listed: Moment,
        inherited_until: Option<Time>,
        name: &CallName,
        committee: Committee,
    ) -> Self {
        let [a, b, c, d, ..] = sha256(name.id().as_bytes()).0;
        let first = committee.primary(View(u32::from_be_bytes([a, b, c, d]).into()));
        Self {
            since: listed.now,
            listed_at: listed.clock,
            is_inherited: inherited_until.is_some(),
            first,
            due: inherited_until.map_or(listed.now, |until| until.max(listed.now)),
            stage: Stage::Listed,
            last_turn: None,
            deferred_until: listed.now,
            held_since: None,
            observations: Vec::new(),
            result: None,
            refusals: [None; 2],
        }
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    /// Whether this replica's turn begins (rule `turns-never-extend`). `paused_until` is the end of
    /// its destination's pause.
    pub(super) fn take_turn(&mut self, known: &Circumstances<'_>, paused_until: Time) -> bool {
        let now = known.at.now;
        self.plan_first_turn(known);
        if now < self.due {
            return false;
        }
        let round = turns(known.connected.committee().n());
        self.pass_missed_turns(now, round);
        if self.is_held(now, known.me, paused_until) || now < self.due {
            return false;
        }
        (self.due, self.stage) = match self.stage {
            Stage::Listed => return false,
            Stage::Waiting { later, .. } => (later, Stage::Repeating { rounds: 1 }),
            Stage::Repeating { rounds } => {
                let rounds = (2 * rounds).min(whole_times(PAUSE_MAX, round)).max(1);
                (self.due.plus(round.saturating_mul(rounds)), Stage::Repeating { rounds })
            }
        };
        self.held_since = None;
        // The first two turns may be closer than a round, in which not all others have had theirs.
        let is_round_later = self.last_turn.is_some_and(|last| now.since(last) + SLACK >= round);
        self.refusals = [if is_round_later { self.refusals[1] } else { None }, None];
        self.last_turn = Some(now);
        true
    }

    /// A pause or an outage may end for all replicas at once. So nobody makes up for a missed turn,
    /// and each keeps its position in the round.
    fn pass_missed_turns(&mut self, now: Time, round: Duration) {
        if now.since(self.due) < SLACK {
            return;
        }
        self.leave_first_round();
        let missed = whole_times(now.since(self.due) + round - SLACK, round);
        self.due = self.due.plus(round.saturating_mul(missed));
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

    /// Gives a turn to each connected replica ahead, and then follows those turns.
    fn plan_first_turn(&mut self, known: &Circumstances<'_>) {
        let Circumstances { at, me, connected, contact } = *known;
        if matches!(self.stage, Stage::Listed) {
            let rank = |replica: &ReplicaId| (*replica < self.first, *replica);
            let mut ahead =
                Vec::from_iter(connected.members().filter(|peer| rank(peer) < rank(&me)));
            ahead.sort_by_key(rank);
            let later = self.turn_after_first_round(known);
            self.stage = Stage::Waiting { ahead: TurnsAhead::new(ahead, self.due), later };
        }
        if let Stage::Waiting { ahead, .. } = &mut self.stage {
            let has_observed = |peer: ReplicaId| {
                self.observations.iter().any(|observation| observation.replica == peer.0)
            };
            self.due = ahead.advance(at.now, has_observed);
        }
        // Peers give no turn to a replica that is away. After a later outage, it would also see
        // observations late, and so misplace its turn.
        let was_down = !self.is_inherited && contact.has_joined_since(self.listed_at);
        let is_late = was_down || contact.was_away_since(self.listed_at);
        if is_late && !seeded(Bug::ReturnedReplicaSends) {
            self.leave_first_round();
        }
    }

    /// Gives up the turn in the first round, if that is still to come.
    fn leave_first_round(&mut self) {
        if let Stage::Waiting { later, .. } = self.stage {
            self.due = later;
            self.stage = Stage::Repeating { rounds: 0 };
        }
    }

    /// Returns this replica's first turn after the round that begins at `due`. Replicas may have
    /// seen the ID at different times, so these turns follow the wall clock: turn k begins at k
    /// times [`TURN`], and belongs to the k-th replica after the first.
    fn turn_after_first_round(&self, known: &Circumstances<'_>) -> Time {
        let Circumstances { at, me, connected, .. } = *known;
        let replicas = connected.committee().n();
        let millis = |duration: Duration| i128::try_from(duration.as_millis()).unwrap_or(i128::MAX);
        let round = turns(replicas);
        let round_end = self.due.plus(round);
        let clock_at_end = i128::from(at.clock.0) + millis(round_end.since(at.now))
            - millis(at.now.since(round_end));
        let position = (me.position() + replicas - self.first.position()) % replicas;
        let wait_ms = (millis(turns(position)) - clock_at_end).rem_euclid(millis(round));
        round_end.plus(Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0)))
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
            self.due = now.plus(TURN);
            self.stage = Stage::Repeating { rounds: 1 };
        }
    }

    /// Keeps a replica's first observation. Returns whether it completes a result.
    pub(super) fn add(
        &mut self,
        name: &CallName,
        new: CallObservation,
        rules: &OutboxRules,
    ) -> bool {
        if self.result.is_some() {
            return false;
        }
        let Err(position) = self.position_of(new.replica) else { return false };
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

pub(super) fn turns(count: usize) -> Duration {
    let turn = if seeded(Bug::TurnTooShort) { RECEIVER_TIME / 2 } else { TURN };
    turn.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}

/// How often `part` fits into `whole`.
fn whole_times(whole: Duration, part: Duration) -> u32 {
    u32::try_from(whole.as_nanos() / part.as_nanos()).unwrap_or(u32::MAX)
}
