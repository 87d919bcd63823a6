//! Detects two processes that use one peer's keys.
//!
//! A process dials again only after it has lost its link. So a live link is rarely replaced: only
//! when the other end notices a break first. Two processes with one key replace each other's link
//! continuously.

use std::time::Duration;
use tokio::time::Instant;

/// This many takeovers of a live link within [`WINDOW`] indicate two processes.
const TAKEOVERS_MIN: u32 = 5;

const WINDOW: Duration = Duration::from_secs(10);

/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Counts how often a peer's live link was replaced.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    since: Option<Instant>,
    count: u32,
    warned_at: Option<Instant>,
}

impl Takeovers {
    /// Counts a takeover. Returns whether to warn that two processes use the key.
    pub(super) fn count(&mut self, now: Instant) -> bool {
        if self.since.is_none_or(|since| now.duration_since(since) > WINDOW) {
            self.since = Some(now);
            self.count = 0;
        }
        self.count += 1;
        let is_due = self.warned_at.is_none_or(|at| now.duration_since(at) >= WARNING_INTERVAL);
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

    /// Counts the warnings for takeovers that are `pause` apart.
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
