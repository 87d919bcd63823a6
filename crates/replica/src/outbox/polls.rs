//! Decides when a replica polls the outbox.

use quorate_types::{Time, UnixMillis};
use std::time::Duration;

/// How long a replica waits before a poll, and again for each replica that goes before it.
const STAGGER: Duration = Duration::from_millis(100);

/// The shortest time between a poll and the timer that it sets, unless it asks for no pause.
const WAKE_MIN: Duration = Duration::from_secs(1);

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Polls {
    /// Since when a poll is due. After a poll of this replica, it is the time to try again.
    wanted: Option<Time>,
    /// The pause after this replica's last poll, while none has succeeded.
    pause: Duration,
    /// The service's next deadline, and the earliest local time at which it counts.
    wake: Option<(UnixMillis, Time)>,
}

impl Polls {
    pub(super) fn want(&mut self, now: Time) {
        self.wanted.get_or_insert(now);
    }

    /// Notes anybody's successful poll.
    pub(super) fn on_listed(&mut self, now: Time, wake: Option<UnixMillis>, again: bool) {
        let earliest = if again { now } else { now.plus(WAKE_MIN) };
        *self = Self { wake: wake.map(|at| (at, earliest)), ..Self::default() };
    }

    /// Whether to poll now. `ahead` replicas go first.
    pub(super) fn take_due(&mut self, now: Time, clock: UnixMillis, ahead: u32) -> bool {
        if self.wake.take_if(|(at, earliest)| *at <= clock && *earliest <= now).is_some() {
            self.want(now);
        }
        let is_due = self.wanted.is_some_and(|it| it.plus(STAGGER * (ahead + 1)) <= now);
        if is_due {
            self.pause = (self.pause * 2).clamp(RETRY_MIN, RETRY_MAX);
            self.wanted = Some(now.plus(self.pause));
        }
        is_due
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.is_some()
    }
}
