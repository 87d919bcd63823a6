//! Whether two processes use one peer's keys.
//!
//! A process dials a peer anew only after it lost the link before, so that a link which is alive is
//! replaced once in a while at most: when the other end noticed a break first. Two processes with
//! one key take the link from each other for ever.

use std::time::Duration;
use tokio::time::Instant;

/// So many links, each taken over from one that was alive, ..
const TAKEOVERS_MIN: u32 = 5;

/// .. within this time are the work of two processes.
const WINDOW: Duration = Duration::from_secs(10);

/// It is told so often at most.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How often a peer's link was replaced while it was alive.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    since: Option<Instant>,
    count: u32,
    warned_at: Option<Instant>,
}

impl Takeovers {
    /// Counts one; whether it is time to say that two processes use the key.
    pub(super) fn count(&mut self, now: Instant) -> bool {
        if self.since.is_none_or(|since| now.duration_since(since) > WINDOW) {
            self.since = Some(now);
            self.count = 0;
        }
        self.count += 1;
        let is_due = self
            .warned_at
            .is_none_or(|warned_at| now.duration_since(warned_at) >= WARNING_INTERVAL);
        if self.count < TAKEOVERS_MIN || !is_due {
            return false;
        }
        self.warned_at = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often it is told of takeovers with this pause in between.
    fn warnings(takeovers: u32, pause: Duration) -> usize {
        let (mut counted, start) = (Takeovers::default(), Instant::now());
        (0..takeovers).filter(|&i| counted.count(start + pause * i)).count()
    }

    #[test]
    fn constant_takeovers_warn_once_per_minute_and_a_flapping_network_never() {
        assert_eq!(warnings(4, Duration::from_millis(50)), 0);
        assert_eq!(warnings(100, Duration::from_millis(50)), 1);
        assert_eq!(warnings(2_000, Duration::from_millis(50)), 2);
        assert_eq!(warnings(100, Duration::from_secs(4)), 0);
    }
}
