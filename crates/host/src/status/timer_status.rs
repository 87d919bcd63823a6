//! Says whether an idle program needs a tick, and what its timers add to a replay.

use crate::program::ClockView;
use quorate_gateway::ProgramWarning;
use quorate_replica::ticks::ProgramClock;
use quorate_system::locked;
use std::{sync::Mutex, time::Duration};

/// Once timers have taken this long since the last switch, the replica wants a checkpoint.
const CHECKPOINT_AFTER: Duration = Duration::from_secs(120);

/// From then on it orders no ticks, because a restart fires all their timers again.
const TICKS_UNTIL: Duration = Duration::from_secs(300);

/// What the instance publishes about its timers.
#[derive(Debug, Default)]
pub struct TimerStatus(Mutex<Published>);

#[derive(Debug, Default)]
struct Published {
    /// `None` unless the program takes ticks.
    clock: Option<ClockView>,
    spent: Duration,
    is_on_trial: bool,
}

impl TimerStatus {
    pub(crate) fn publish(&self, clock: Option<ClockView>, spent: Duration, is_on_trial: bool) {
        *locked(&self.0) = Published { clock, spent, is_on_trial };
    }

    /// Whether the program's version is on trial, so that a tick would not reach its timers.
    pub fn is_on_trial(&self) -> bool {
        locked(&self.0).is_on_trial
    }

    /// Returns how long the timers have taken since the last switch.
    pub(crate) fn spent(&self) -> Duration {
        locked(&self.0).spent
    }

    /// Returns the program's clock, if the replica may order a tick now.
    pub fn clock(&self) -> Option<ProgramClock> {
        let view = locked(&self.0).clock.clone()?;
        if self.spent() < TICKS_UNTIL { view.read() } else { None }
    }

    /// Whether a checkpoint should spare a restart the timers so far.
    pub fn needs_checkpoint(&self) -> bool {
        self.spent() >= CHECKPOINT_AFTER
    }

    /// Returns a warning if timers wait for visitors. `interval` is that of checkpoints.
    pub fn warning(&self, interval: Option<u64>) -> Option<ProgramWarning> {
        let remedy = match interval {
            Some(1..) => "the next checkpoint ends this, so look for `checkpoint-held`",
            _ => "if all state is in files, use `deploy --checkpoint-entries 10000`",
        };
        let reason = format!(
            "timers have added five minutes to a restart, so this replica runs them only before \
             a request; {remedy}"
        );
        let has_stopped = self.spent() >= TICKS_UNTIL;
        has_stopped.then(|| ProgramWarning { code: "timers-wait".to_owned(), reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_timers_first_need_a_checkpoint_and_then_name_the_way_out() {
        let status = TimerStatus::default();
        for (seconds, needs_checkpoint) in [(119, false), (299, true)] {
            status.publish(None, Duration::from_secs(seconds), false);
            assert_eq!(status.needs_checkpoint(), needs_checkpoint);
            assert_eq!(status.warning(None), None);
        }
        status.publish(None, TICKS_UNTIL, false);
        for (interval, remedy) in [(0, "--checkpoint-entries"), (9, "checkpoint-held")] {
            assert!(status.warning(Some(interval)).unwrap().reason.contains(remedy));
        }
    }
}
