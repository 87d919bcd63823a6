//! Estimates how long a replay will still take, and logs that.

use quorate_types::Index;
use std::time::{Duration, Instant};
use tracing::info;

const REPORT_PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct ReplayProgress {
    from: Index,
    next: Index,
    began: Instant,
    reported: Instant,
    time_left: Option<Duration>,
}

impl ReplayProgress {
    pub(crate) fn new(from: Index, now: Instant) -> Self {
        Self { from, next: from, began: now, reported: now, time_left: None }
    }

    pub(crate) fn advance(&mut self, next: Index, end: Index, now: Instant) {
        if next < std::mem::replace(&mut self.next, next) {
            *self = Self::new(next, now);
        }
        let done = next.0 - self.from.0;
        let left = end.0.saturating_sub(next.0);
        let seconds = (now - self.began).as_secs_f64() * left as f64 / done as f64;
        self.time_left = Duration::try_from_secs_f64(seconds).ok();
        if now - self.reported >= REPORT_PERIOD {
            self.reported = now;
            let seconds_left = self.time_left.map(|it| it.as_secs());
            info!(next = next.0, end = end.0, seconds_left, "the instance replays the log");
        }
    }

    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.time_left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_rate_of_the_current_attempt() {
        let start = Instant::now();
        let mut progress = ReplayProgress::new(Index(100), start);
        for (seconds, next, left) in [(10, 200, Some(40)), (20, 100, None), (21, 200, Some(4))] {
            progress.advance(Index(next), Index(600), start + Duration::from_secs(seconds));
            assert_eq!(progress.time_left(), left.map(Duration::from_secs));
        }
    }
}
