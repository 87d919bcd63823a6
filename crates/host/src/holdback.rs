//! Instances that come back one by one, while too few others answer.
//!
//! What a lone instance executes counts as not executed, so it must be restored, and meanwhile the
//! next one comes back alone: they would take turns for ever. So who was alone waits for others.
//! All who wait begin with the same request: the first after a round moment of the agreed time.
//! The moments lie further apart each time, since a long log takes long to be executed again.

use quorate_types::UnixMillis;

/// How far apart the moments lie, in milliseconds, from the first time on to the last.
const INTERVAL_MS_MIN: u64 = 250;
const INTERVAL_MS_MAX: u64 = INTERVAL_MS_MIN << 8;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Holdback {
    /// How far apart the moments lie; 0 for an instance that was not alone.
    interval_ms: u64,
    /// When it begins, once it could.
    resume_ms: Option<u64>,
}

impl Holdback {
    /// The instance executed what counts as not executed.
    pub(super) fn back_off(&mut self) {
        self.interval_ms = (self.interval_ms * 2).clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX);
    }

    /// Others answered as it did.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// It is to be restored, and begins later.
    pub(super) fn restart_wait(&mut self) {
        self.resume_ms = None;
    }

    /// Whether a request of this time is left to others.
    pub(super) fn must_wait(&mut self, time: UnixMillis) -> bool {
        let Some(elapsed) = time.0.checked_rem(self.interval_ms) else { return false };
        time.0 < *self.resume_ms.get_or_insert(time.0.saturating_add(self.interval_ms - elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_instances_resume_with_the_same_request() {
        let at = |time: u64| UnixMillis(1_000_000 + time);
        let (mut one, mut other) = (Holdback::default(), Holdback::default());
        assert!(!one.must_wait(at(10)));
        one.back_off();
        other.back_off();
        other.back_off();
        assert!(one.must_wait(at(10)) && one.must_wait(at(249)) && other.must_wait(at(260)));
        assert!(!one.must_wait(at(250)) && !one.must_wait(at(251)), "it goes on once it began");
        one.back_off();
        one.restart_wait();
        assert!(one.must_wait(at(270)) && one.must_wait(at(499)) && other.must_wait(at(499)));
        assert!(!one.must_wait(at(500)) && !other.must_wait(at(500)));
        one.reset();
        assert!(!one.must_wait(at(501)));
    }

    #[test]
    fn the_interval_is_at_most_about_a_minute() {
        let mut holdback = Holdback::default();
        for _ in 0..100 {
            holdback.back_off();
        }
        assert!(
            holdback.must_wait(UnixMillis(INTERVAL_MS_MAX))
                && !holdback.must_wait(UnixMillis(2 * INTERVAL_MS_MAX))
        );
    }
}
