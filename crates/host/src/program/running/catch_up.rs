//! Chooses the timers that fire, each at its own deadline, before the clock jumps to a request.
//!
//! For a short while all do, so that a runtime's housekeeping ends. After that only those do that
//! are pending by then, because a repeating timer would cost a turn for each that it has missed.
//!
//! From edition 5 on, a pause consists of such jumps, each of one *step*.

use quorate_sandbox::STEADY_OFFSET;
use std::time::Duration;

/// For so long, all timers fire.
pub(super) const LEAD: Duration = Duration::from_millis(20);

/// An event loop may cut its timeout to whole milliseconds, and then wait once more.
const SLACK: Duration = Duration::from_millis(1);

/// No timer is later than this.
const STEP_MS: u64 = 100;

/// Only the end of a longer pause has steps, so that no visitor waits for more timers than that.
const STEPPED_TIME: Duration = Duration::from_secs(60);

/// Returns the end of the next step that has a deadline, if that comes before `end`.
pub(super) fn next_step(now: Duration, first_due: Duration, end: Duration) -> Option<Duration> {
    let earliest =
        first_due.max(now + Duration::from_nanos(1)).max(end.saturating_sub(STEPPED_TIME));
    let steps =
        earliest.saturating_sub(STEADY_OFFSET).as_nanos().div_ceil(u128::from(STEP_MS) * 1_000_000);
    let step =
        Duration::from_millis(u64::try_from(steps).ok()?.checked_mul(STEP_MS)?) + STEADY_OFFSET;
    (step < end).then_some(step)
}

pub(super) struct CatchUp {
    lead_end: Duration,
    end: Duration,
    /// The deadlines that were pending after the lead, in ascending order.
    kept: Option<Vec<Duration>>,
}

impl CatchUp {
    pub(super) fn new(lead_end: Duration, end: Duration) -> Self {
        Self { lead_end, end, kept: None }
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

    #[test]
    fn steps_end_at_tenths_of_a_second_and_only_in_the_last_minute() {
        let at = |ms| Duration::from_millis(ms) + STEADY_OFFSET;
        for (now, first_due, end, step) in [
            (0, 30, 1_000, Some(100)),
            (100, 100, 1_000, Some(200)),
            (100, 700, 1_000, Some(700)),
            (100, 901, 1_000, None),
            (100, 5_000, 1_000, None),
            (0, 30, 3_600_050, Some(3_540_100)),
        ] {
            assert_eq!(next_step(at(now), at(first_due), at(end)), step.map(at));
        }
    }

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
        assert_eq!(run(CatchUp::new(LEAD, hour), timers), [8, 16, 24, 5_001]);
        assert_eq!(run(CatchUp::new(LEAD, hour), vec![(50, 1)]), [50, 51]);
    }

    #[test]
    fn a_complete_one_fires_every_turn() {
        let catch_up = CatchUp::complete(Duration::from_millis(100));
        assert_eq!(run(catch_up, vec![(30, 30), (45, 0)]), [30, 45, 60, 90]);
    }
}
