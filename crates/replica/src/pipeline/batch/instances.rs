//! Decides when the next batch gets its turn at the service instances.
//!
//! Instances report on one slot at a time, and each slot costs a round of outcome reports. So only
//! full batches are proposed while the instances have work. Other requests get their turn when the
//! instances begin the last slot that was decided before them; they could not be executed sooner.
//! Slots that are decided later do not delay that turn.
//!
//! Distant instances execute a slot while the reports on the one before it travel, and further ones
//! are ordered meanwhile. A batch has its turn as soon as there is room in that pipeline, but
//! batches follow each other no faster than rounds of reports.

use quorate_types::{Slot, Time};
use std::time::Duration;

/// Distant instances need one slot whose reports travel, one to execute, and one that is being
/// ordered. If a decision takes longer than a slot, they need more of the last kind.
const DISTANT_SLOTS: usize = 3;

/// Batches are a little further apart than a round of reports, so that a queue of slots shrinks.
const PERIOD_PERCENT: u32 = 115;

/// The decided slots with requests that the service instances have not answered yet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Backlog {
    /// The slot whose reports are awaited.
    pub(crate) first: Slot,
    pub(crate) last: Slot,
    /// How many they are.
    pub(crate) slots: usize,
}

/// When the queued requests get their turn, relative to the backlog.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Turn {
    /// No decided slot has been ahead of them yet.
    #[default]
    Open,
    /// They are proposed when the reports on this slot are awaited.
    After(Slot),
    /// They did not fit into the batch that had its turn.
    Had,
}

/// What the turn depends on, besides the backlog.
#[derive(Clone, Copy, Debug)]
pub(super) struct Proposer {
    pub(super) has_requests: bool,
    /// The number of its undecided batches.
    pub(super) in_flight: usize,
    /// How long a decision takes, if the replicas are distant.
    pub(super) decision_time: Option<Duration>,
    /// The shortest time between two batches that are not full.
    pub(super) linger: Duration,
}

#[derive(Debug, Default)]
pub(super) struct InstanceTurns {
    backlog: Option<Backlog>,
    turn: Turn,
    /// Whether an undecided batch holds only the outcome of the first slot.
    has_lone_outcome: bool,
    /// Since when the first slot is awaited, and for how long the last ones were.
    awaited_since: Time,
    slot_time: Duration,
    /// When this replica's instance answered the first slot.
    answered_at: Option<Time>,
    /// How long the last slots took from there until they were settled.
    report_time: Duration,
    /// When requests were last proposed, and how long ago that was at the last input.
    proposed_at: Time,
    since_proposed: Duration,
}

impl InstanceTurns {
    pub(super) fn backlog(&self) -> Option<Backlog> {
        self.backlog
    }

    pub(super) fn on_answered(&mut self, now: Time, slot: Slot) {
        if self.backlog.is_some_and(|backlog| backlog.first == slot) {
            self.answered_at.get_or_insert(now);
        }
    }

    /// Sets the backlog. It is `None` if the instances are idle.
    pub(super) fn follow(&mut self, now: Time, backlog: Option<Backlog>, proposer: Proposer) {
        if self.backlog.map(|it| it.first) != backlog.map(|it| it.first) {
            if let Some(answered_at) = self.answered_at.take() {
                self.report_time = smooth(self.report_time, now.since(answered_at));
                self.slot_time = smooth(self.slot_time, now.since(self.awaited_since));
            }
            self.awaited_since = now;
            self.has_lone_outcome = false;
        }
        self.backlog = backlog;
        self.since_proposed = now.since(self.proposed_at);
        if !proposer.has_requests {
            self.turn = Turn::Open;
        } else if matches!(self.turn, Turn::Open)
            && let Some(Backlog { first, last, .. }) = backlog
            && first < last
        {
            self.turn = Turn::After(last);
        }
    }

    /// Whether distant instances would idle if the next batch came later.
    fn has_room(&self, backlog: Backlog, proposer: Proposer) -> bool {
        let Some(decision_time) = proposer.decision_time else { return false };
        let undecided = proposer.in_flight.saturating_sub(self.has_lone_outcome.into());
        backlog.slots + undecided < DISTANT_SLOTS + ratio(decision_time, self.slot_time)
    }

    /// Whether the instances must execute another slot before the queued requests.
    pub(super) fn must_wait(&self, proposer: Proposer) -> bool {
        let Some(backlog) = self.backlog else { return false };
        let is_behind = match self.turn {
            Turn::Open => proposer.in_flight > 0,
            Turn::After(slot) => backlog.first < slot,
            Turn::Had => false,
        };
        is_behind && !self.has_room(backlog, proposer)
    }

    /// Whether the queued requests have waited for a slot, and need not wait any longer.
    pub(super) fn has_come(&self, proposer: Proposer) -> bool {
        let is_paced = self.pause(proposer).is_some_and(|pause| !pause.is_zero());
        matches!(self.turn, Turn::After(_)) && !self.must_wait(proposer) && !is_paced
    }

    /// The time between two batches for distant instances, once they have reported. Reports take
    /// less than two decisions, even with an ordered outcome.
    fn period(&self, proposer: Proposer) -> Option<Duration> {
        let round = self.report_time.min(proposer.decision_time? * 2);
        (!round.is_zero()).then(|| (round * PERIOD_PERCENT / 100).max(proposer.linger))
    }

    /// The rest of that time since the last batch.
    pub(super) fn pause(&self, proposer: Proposer) -> Option<Duration> {
        Some(self.period(proposer)?.saturating_sub(self.since_proposed))
    }

    /// Over how many batches the clients of distant instances should spread. A client spends about
    /// two decisions on its way, one period in execution, and one waiting for reports.
    pub(super) fn parts(&self, proposer: Proposer) -> Option<usize> {
        Some(ratio(proposer.decision_time? * 2, self.period(proposer)?).saturating_add(2))
    }

    /// Notes a batch with requests. `is_whole` says that the rest waits for the next turn.
    pub(super) fn on_proposed(&mut self, now: Time, is_whole: bool) {
        self.turn = if is_whole { Turn::Open } else { Turn::Had };
        self.proposed_at = now;
        self.since_proposed = Duration::ZERO;
    }

    pub(super) fn on_lone_outcome(&mut self) {
        self.has_lone_outcome = true;
    }
}

/// Moves an average by a quarter towards a sample.
fn smooth(average: Duration, sample: Duration) -> Duration {
    if average.is_zero() { sample } else { (average * 3 + sample) / 4 }
}

/// How often a part fits into a whole, or zero if the part is unknown.
fn ratio(whole: Duration, part: Duration) -> usize {
    let ratio = whole.as_micros().checked_div(part.as_micros()).unwrap_or(0);
    u16::try_from(ratio).unwrap_or(u16::MAX).into()
}
