//! Decides when a gateway may offer another large body.
//!
//! Peers fetch a gateway's bodies one after another. In a long queue, each body would arrive only
//! after its client has left, and so the full link would serve nobody.

use quorate_replica::{
    bodies::{BODY_BYTES_MAX, LARGE_BYTES},
    opening_time,
};
use quorate_system::locked;
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};
use tokio::sync::SemaphorePermit;

/// A request may wait this long even if its transfer seems to need all of its time. That estimate
/// may be out of date, and only a transfer corrects it.
const WAIT_MIN: Duration = Duration::from_millis(500);

/// A medium body that needs this long would make the view time out.
const SLOW: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Admission {
    /// Offer the body. These many bytes are now being offered.
    Begin(usize),
    /// Ask again when a transfer ends, or after this time.
    Wait(Duration),
    Refuse,
    /// Send the body inside its messages.
    Skip,
}

#[derive(Debug, Default)]
pub(crate) struct OfferWindow {
    bytes: usize,
    /// The bytes that were being offered when the last transfer began, and how long it took.
    sample: Option<(usize, Duration)>,
    /// Whether the next medium body must measure the links again.
    is_in_doubt: bool,
    /// How far away the peers are.
    pub(super) round_trip: Duration,
}

impl OfferWindow {
    fn time_for(&self, bytes: usize) -> Option<Duration> {
        self.sample.map(|(flight, took)| took.mul_f64(bytes as f64 / flight as f64))
    }

    /// Whether a body is known to be quick enough to travel inside its messages. A sample
    /// does not show the round trips of an idle connection, because they do not shrink with a body.
    fn skips(&self, bytes: usize) -> bool {
        let opening = opening_time(bytes, self.round_trip);
        bytes <= LARGE_BYTES
            && !self.is_in_doubt
            && self.time_for(bytes).is_some_and(|time| time + opening < SLOW)
    }

    /// Notes how long a skipped body's request took. The links may have become slower.
    fn on_skipped(&mut self, took: Duration) {
        self.is_in_doubt |= took >= 2 * SLOW;
    }

    /// Decides about a body whose client has waited for a part of its `limit`.
    pub(super) fn admit(&mut self, bytes: usize, waited: Duration, limit: Duration) -> Admission {
        if self.skips(bytes) {
            return Admission::Skip;
        }
        let wait_max =
            (limit.saturating_sub(self.time_for(bytes).unwrap_or_default()) / 2).max(WAIT_MIN);
        // On an idle link, it needs no time for other bodies.
        if waited >= 2 * wait_max || waited >= wait_max && self.bytes > 0 {
            return Admission::Refuse;
        }
        let flight = self.bytes + bytes;
        let is_quick = self.time_for(flight).is_some_and(|time| time <= limit / 4);
        if self.bytes > 0 && (!is_quick || flight > BODY_BYTES_MAX) {
            return Admission::Wait(wait_max.saturating_sub(waited));
        }
        self.bytes = flight;
        Admission::Begin(flight)
    }

    /// Ends an offer. There is no sample if no peer had to fetch the body.
    pub(super) fn finish(&mut self, bytes: usize, sample: Option<(usize, Duration)>) {
        self.bytes -= bytes;
        self.is_in_doubt = false;
        self.sample = sample.or(self.sample);
    }
}

/// Belongs to a request with a medium or large body, until it is answered or abandoned.
pub(crate) enum BodyPermit<'a> {
    Offered { _room: SemaphorePermit<'a>, flight: usize },
    Skipped { window: &'a Mutex<OfferWindow>, began: Instant },
}

impl Drop for BodyPermit<'_> {
    fn drop(&mut self) {
        if let Self::Skipped { window, began } = self {
            locked(window).on_skipped(began.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: usize = 2 * LARGE_BYTES;
    const LIMIT: Duration = Duration::from_secs(12);
    const SECOND: Duration = Duration::from_secs(1);

    fn busy_after_one_transfer(took: Duration) -> OfferWindow {
        let mut window = OfferWindow::default();
        assert_eq!(window.admit(BODY, Duration::ZERO, LIMIT), Admission::Begin(BODY));
        assert_eq!(window.admit(BODY, Duration::ZERO, LIMIT), Admission::Wait(LIMIT / 2));
        window.finish(BODY, Some((BODY, took)));
        assert_eq!(window.admit(BODY, Duration::ZERO, LIMIT), Admission::Begin(BODY));
        window
    }

    #[test]
    fn a_quick_link_takes_several_bodies_at_once() {
        assert_eq!(
            busy_after_one_transfer(SECOND).admit(BODY, SECOND, LIMIT),
            Admission::Begin(2 * BODY)
        );
    }

    #[test]
    fn a_slow_link_takes_one_and_refuses_those_that_would_be_late() {
        for took in [SECOND * 10, SECOND * 60] {
            let mut window = busy_after_one_transfer(took);
            assert!(matches!(window.admit(BODY, Duration::ZERO, LIMIT), Admission::Wait(_)));
            assert_eq!(window.admit(BODY, SECOND, LIMIT), Admission::Refuse);
        }
    }

    #[test]
    fn a_medium_body_is_offered_to_distant_peers_however_quick_a_large_one_was() {
        let mut window = busy_after_one_transfer(SECOND);
        let skips = [20, 150].map(|ms| {
            window.round_trip = Duration::from_millis(ms);
            window.skips(LARGE_BYTES / 2)
        });
        assert_eq!(skips, [true, false]);
    }

    #[test]
    fn a_medium_body_is_offered_unless_the_links_are_known_to_be_quick() {
        let (mut quick, slow) =
            (busy_after_one_transfer(SECOND), busy_after_one_transfer(SECOND * 4));
        assert_eq!(quick.admit(LARGE_BYTES, Duration::ZERO, LIMIT), Admission::Skip);
        quick.on_skipped(LIMIT);
        assert!(
            [quick, slow, OfferWindow::default()].iter().all(|window| !window.skips(LARGE_BYTES))
        );
    }
}
