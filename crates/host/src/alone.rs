//! Instances that come back one by one, while too few others answer.
//!
//! What a lone instance executes counts as not executed, so it must be restored, and meanwhile the
//! next one comes back alone: they would take turns for ever. So who was alone waits for others.
//! All who wait begin with the same request: the first after a round moment of the agreed time.
//! The moments lie further apart each time, since a long log takes long to be executed again.

use quorate_types::UnixMillis;

/// How far apart the moments lie, in milliseconds, from the first time on to the last.
const APART_LEAST: u64 = 250;
const APART_MOST: u64 = APART_LEAST << 8;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Alone {
    /// How far apart the moments lie; 0 for an instance that was not alone.
    apart: u64,
    /// When it begins, once it could.
    begins: Option<u64>,
}

impl Alone {
    /// The instance executed what counts as not executed.
    pub(super) fn note(&mut self) {
        self.apart = (self.apart * 2).clamp(APART_LEAST, APART_MOST);
    }

    /// Others answered as it did.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    /// It is to be restored, and begins later.
    pub(super) fn wait_anew(&mut self) {
        self.begins = None;
    }

    /// Whether a request of this time is left to others.
    pub(super) fn waits(&mut self, time: UnixMillis) -> bool {
        let Some(past) = time.0.checked_rem(self.apart) else { return false };
        time.0 < *self.begins.get_or_insert(time.0.saturating_add(self.apart - past))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_wait_begin_with_the_same_request() {
        let at = |time: u64| UnixMillis(1_000_000 + time);
        let (mut one, mut other) = (Alone::default(), Alone::default());
        assert!(!one.waits(at(10)));
        one.note();
        other.note();
        other.note();
        assert!(one.waits(at(10)) && one.waits(at(249)) && other.waits(at(260)));
        assert!(!one.waits(at(250)) && !one.waits(at(251)), "it goes on once it began");
        one.note();
        one.wait_anew();
        assert!(one.waits(at(270)) && one.waits(at(499)) && other.waits(at(499)));
        assert!(!one.waits(at(500)) && !other.waits(at(500)));
        one.forget();
        assert!(!one.waits(at(501)));
    }

    #[test]
    fn the_moments_lie_at_most_a_minute_apart() {
        let mut alone = Alone::default();
        for _ in 0..100 {
            alone.note();
        }
        assert!(alone.waits(UnixMillis(APART_MOST)) && !alone.waits(UnixMillis(2 * APART_MOST)));
    }
}
