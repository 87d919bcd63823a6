//! Chooses the timers that fire, each at its own deadline, before the clock jumps to a request.
//!
//! For a short while all do, so that a runtime's housekeeping ends. After that only those do that
//! are pending by then, because a repeating timer would cost a turn for each that it has missed.

use std::time::Duration;

/// For so long, all timers fire.
const LEAD: Duration = Duration::from_millis(20);

/// An event loop may cut its timeout to whole milliseconds, and then wait once more.
const SLACK: Duration = Duration::from_millis(1);

pub(super) struct CatchUp {
    lead_end: Duration,
    end: Duration,
    /// The deadlines that were pending after the lead, in ascending order.
    kept: Option<Vec<Duration>>,
}

impl CatchUp {
    pub(super) fn new(now: Duration, end: Duration) -> Self {
        Self { lead_end: now + LEAD, end, kept: None }
    }

    /// Returns a catch-up that leaves out no timer.
    pub(super) fn complete(end: Duration) -> Self {
        Self { lead_end: end, end, kept: None }
    }

    /// Returns the next deadline among these ascending ones.
    pub(super) fn next(&mut self, now: Duration, pending: &[Duration]) -> Option<Duration> {
        let mut due = pending.iter().copied().take_while(|deadline| *deadline <= self.end);
        let first = due.clone().next()?;
        if self.kept.is_none() && first <= self.lead_end {
            return Some(first);
        }
        let kept = self.kept.get_or_insert_with(|| due.clone().collect());
        due.find(|deadline| {
            let later = kept.partition_point(|old| *old + SLACK < *deadline);
            *deadline >= now && kept.get(later).is_some_and(|old| old <= deadline)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the milliseconds at which timers fire. Each has a deadline and maybe an interval.
    fn run(mut catch_up: CatchUp, mut timers: Vec<(u64, u64)>) -> Vec<u64> {
        let mut fired = Vec::new();
        loop {
            timers.sort_unstable();
            let pending = Vec::from_iter(timers.iter().map(|timer| Duration::from_millis(timer.0)));
            let now = Duration::from_millis(fired.last().copied().unwrap_or(0));
            let Some(next) = catch_up.next(now, &pending) else { return fired };
            let (deadline, interval) = timers.remove(pending.binary_search(&next).unwrap());
            fired.push(deadline);
            timers.extend((interval > 0).then_some((deadline + interval, interval)));
        }
    }

    #[test]
    fn a_repeating_timer_makes_up_no_turns_after_the_lead_and_hides_no_other_timer() {
        let hour = Duration::from_secs(3_600);
        let timers = vec![(8, 8), (5_001, 0), (3_600_001, 0)];
        assert_eq!(run(CatchUp::new(Duration::ZERO, hour), timers), [8, 16, 24, 5_001]);
        assert_eq!(run(CatchUp::new(Duration::ZERO, hour), vec![(50, 1)]), [50, 51]);
    }

    #[test]
    fn a_complete_one_fires_every_turn() {
        let catch_up = CatchUp::complete(Duration::from_millis(100));
        assert_eq!(run(catch_up, vec![(30, 30), (45, 0)]), [30, 45, 60, 90]);
    }
}
