//! Tracks how long this replica has waited for progress, and whether it suspects the primary.

use super::ViewTimeout;
use quorate_types::Time;
use std::time::Duration;

/// A suspicion expires after this many view timeouts, unless the replica renews it.
const SUSPICION_TIMEOUTS: u32 = 4;

/// The state behind the progress timer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    timeout: ViewTimeout,
    /// Extra time for the primary, because other instances on the same disk write large proposals.
    extension: Duration,
    waiting_since: Option<Time>,
    is_armed: bool,
    suspects_until: Option<Time>,
    /// Whether this replica had a reason of its own to suspect the primary of this view.
    has_own_suspicion: bool,
    /// Whether it waits for a view whose primary is silent.
    pub(super) wants_skip: bool,
    /// Whether this view's primary has run out of time. Leaving is no skip then.
    has_timed_out: bool,
    committed_at: Time,
    /// How often this replica has asked for a state transfer without success.
    failed_transfers: u32,
}

/// What to do when the progress timer fires.
pub(super) enum Expiry {
    /// Nothing: the replica no longer waits.
    Idle,
    /// Arm the timer again, because there was progress in between.
    Rearm(Duration),
    /// The primary has run out of time.
    TimedOut,
}

impl Progress {
    pub(super) fn new(view_timeout: Duration) -> Self {
        Self { timeout: ViewTimeout::new(view_timeout), ..Self::default() }
    }

    /// The current view timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.timeout()
    }

    /// How long this replica has waited for an open slot or a new view, if it waits.
    pub(crate) fn waited(&self, now: Time) -> Option<Duration> {
        self.waiting_since.map(|since| now.since(since))
    }

    /// Whether this replica has waited for at least the view timeout divided by `parts`.
    pub(crate) fn has_waited_part(&self, now: Time, parts: u32) -> bool {
        self.waited(now).unwrap_or_default().saturating_mul(parts) >= self.timeout()
    }

    /// Like [`Self::has_waited_part`], for the timeout of a replica that is close to all others.
    pub(crate) fn has_waited_part_of_closest(&self, now: Time, parts: u32) -> bool {
        let waited = self.waited(now).unwrap_or_default();
        waited.saturating_mul(parts) >= self.timeout.without_distance()
    }

    pub(super) fn skips(&self) -> usize {
        self.timeout.skips
    }

    pub(crate) fn failed_transfers(&self) -> u32 {
        self.failed_transfers
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.timeout.round_trip()
    }

    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        self.timeout.set_round_trip(round_trip);
    }

    pub(super) fn extend_timeout(&mut self, extension: Duration) {
        self.extension = extension;
    }

    /// Notes whether this replica waits now. Returns the delay if the timer must be armed.
    pub(super) fn set_waiting(&mut self, now: Time, waits: bool) -> Option<Duration> {
        let begins = waits && self.waiting_since.is_none();
        self.waiting_since = waits.then(|| self.waiting_since.unwrap_or(now));
        (begins && !std::mem::replace(&mut self.is_armed, true)).then(|| self.timeout())
    }

    /// Handles the timer. The open proposals add `transfer_time` to the timeout.
    pub(super) fn on_timer(&mut self, now: Time, transfer_time: Duration) -> Expiry {
        self.is_armed = false;
        let Some(waited) = self.waited(now) else { return Expiry::Idle };
        let timeout = self.timeout().saturating_add(transfer_time.max(self.extension));
        if waited < timeout {
            self.is_armed = true;
            return Expiry::Rearm(timeout.saturating_sub(waited));
        }
        self.has_timed_out = true;
        Expiry::TimedOut
    }

    pub(super) fn stop_waiting(&mut self) {
        self.waiting_since = None;
    }

    /// Notes that the current view has decided a slot.
    pub(super) fn on_decision(&mut self) {
        self.timeout.on_decision();
    }

    /// Notes that this replica has committed a slot, which restarts the wait.
    pub(super) fn on_commit(&mut self, now: Time) {
        self.on_state_transfer(now);
        self.waiting_since = self.waiting_since.map(|_| now);
    }

    /// Notes that a state transfer has succeeded.
    pub(super) fn on_state_transfer(&mut self, now: Time) {
        self.committed_at = now;
        self.failed_transfers = 0;
    }

    /// Notes that this replica asks for a state transfer because it has stalled.
    pub(super) fn on_transfer_request(&mut self, now: Time) {
        self.committed_at = now;
        self.failed_transfers = self.failed_transfers.saturating_add(1);
    }

    pub(super) fn has_stalled_for(&self, now: Time, time: Duration) -> bool {
        now.since(self.committed_at) >= time
    }

    pub(crate) fn suspects(&self, now: Time) -> bool {
        self.suspects_until.is_some_and(|until| until > now)
    }

    /// How long a suspicion lasts. Peers follow a lasting one after a time that distance does not
    /// raise, so distance adds only what the progress timer needs to renew it.
    pub(crate) fn suspicion_period(&self) -> Duration {
        let renewal = self.timeout().saturating_add(self.timeout.without_distance());
        self.timeout.without_distance().saturating_mul(SUSPICION_TIMEOUTS).max(renewal)
    }

    /// Notes that this replica has a reason of its own to suspect the primary.
    pub(super) fn note_own_suspicion(&mut self) {
        self.has_own_suspicion = true;
    }

    /// Starts or renews the suspicion. Returns whether it is new.
    pub(super) fn suspect(&mut self, now: Time) -> bool {
        let is_new = !self.suspects(now);
        self.suspects_until = Some(now.plus(self.suspicion_period()));
        is_new
    }

    /// Ends the current view. `for_peer` says that the view is idle and that a peer waits in a
    /// higher one. A skip of a silent primary says nothing about the timeout.
    pub(super) fn leave_view(&mut self, for_peer: bool, is_skip: bool) {
        // Such a view has not failed. Otherwise a faulty replica that stays ahead of idle views
        // could raise the timeout to its maximum, and then stall its own view for that long.
        if for_peer && !self.has_own_suspicion {
            self.timeout.reset();
        }
        match !std::mem::take(&mut self.has_timed_out) && is_skip {
            true => self.timeout.skips = self.skips().saturating_add(1),
            false => self.timeout.on_leave(),
        }
        self.wants_skip = false;
        self.has_own_suspicion = false;
        self.suspects_until = None;
        self.waiting_since = None;
        self.is_armed = false;
    }

    /// Starts a view, which gets its full time.
    pub(super) fn enter_view(&mut self) {
        self.wants_skip = false;
        self.waiting_since = None;
        self.is_armed = false;
        self.failed_transfers = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_suspicion_between_distant_replicas_ends_before_peers_follow_it() {
        let mut progress = Progress::new(Duration::from_secs(1));
        progress.set_round_trip(Duration::from_secs(1));
        progress.suspect(Time(0));
        let suspects = |seconds| progress.suspects(Time(0).plus(Duration::from_secs(seconds)));
        assert_eq!([4, 5].map(suspects), [true, false]);
    }
}
