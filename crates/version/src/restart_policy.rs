//! Decides whether a service that has exited starts again, and when.
//!
//! Logs replay through these rules. All times are agreed ones.
//!
//! The first restart has no delay. Further ones wait from 1 s to 60 s, doubling. A service that has
//! run for a minute begins again without a delay.

use quorate_types::UnixMillis;
use serde::{Deserialize, Serialize};

const DELAY_MS_MIN: u64 = 1_000;
const DELAY_MS_MAX: u64 = 60_000;

/// A service that runs for this long has recovered.
const RECOVERY_MS: u64 = 60_000;

/// After which exits a service starts again.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartPolicy {
    /// After none.
    #[default]
    No,
    /// After each.
    Always,
    /// After each that is no exit with 0, but at most this often. 0 sets no limit.
    OnFailure(u32),
}

/// The restarts of one service since the program's start.
#[derive(Clone, Copy, Debug)]
pub struct RestartSchedule {
    policy: RestartPolicy,
    count: u32,
    last_restart: UnixMillis,
    next_delay_ms: u64,
}

impl RestartSchedule {
    /// Returns the schedule of a service that has not exited yet.
    pub fn new(policy: RestartPolicy) -> Self {
        Self { policy, count: 0, last_restart: UnixMillis(0), next_delay_ms: 0 }
    }

    /// Whether a restart follows such an exit.
    pub fn restarts(&self, has_failed: bool) -> bool {
        match self.policy {
            RestartPolicy::No => false,
            RestartPolicy::Always => true,
            RestartPolicy::OnFailure(most) => has_failed && (most == 0 || self.count < most),
        }
    }

    /// Returns when the service starts again, if it ever does.
    pub fn on_exit(&mut self, has_failed: bool, now: UnixMillis) -> Option<UnixMillis> {
        if now.0 >= self.last_restart.0.saturating_add(RECOVERY_MS) {
            self.next_delay_ms = 0;
        }
        let due = UnixMillis(now.0.saturating_add(self.next_delay_ms));
        self.next_delay_ms = (self.next_delay_ms * 2).clamp(DELAY_MS_MIN, DELAY_MS_MAX);
        self.restarts(has_failed).then_some(due)
    }

    /// Notes that the service has started again.
    pub fn on_restart(&mut self, now: UnixMillis) {
        self.count = self.count.saturating_add(1);
        self.last_restart = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delay in seconds after each run of these seconds, until one has no restart.
    fn delays(policy: RestartPolicy, has_failed: bool, runs: &[u64]) -> Vec<u64> {
        let mut schedule = RestartSchedule::new(policy);
        let mut now = 1_700_000_000_000;
        let mut delays = Vec::new();
        for seconds in runs {
            now += seconds * 1_000;
            let Some(due) = schedule.on_exit(has_failed, UnixMillis(now)) else { break };
            delays.push((due.0 - now) / 1_000);
            now = due.0;
            schedule.on_restart(due);
        }
        delays
    }

    #[test]
    fn the_delay_doubles_up_to_a_minute_until_the_service_has_run_for_one() {
        let runs = [0, 0, 5, 0, 0, 59, 0, 0, 0, 60, 0];
        let expected = [0, 1, 2, 4, 8, 16, 32, 60, 60, 0, 1];
        assert_eq!(delays(RestartPolicy::Always, false, &runs), expected);
    }

    #[test]
    fn the_policy_decides_which_exits_have_a_restart() {
        use RestartPolicy::{Always, No, OnFailure};
        let count = |policy, has_failed| delays(policy, has_failed, &[100; 5]).len();
        let policies = [No, Always, OnFailure(0), OnFailure(3)];
        assert_eq!(policies.map(|policy| count(policy, true)), [0, 5, 5, 3]);
        assert_eq!(policies.map(|policy| count(policy, false)), [0, 5, 0, 0]);
    }
}
