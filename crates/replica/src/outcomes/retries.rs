//! The back-off for a replay that differs from the log.
//!
//! A program may listen before it is ready. A pause between attempts would not help it, because
//! every attempt starts it again. So each attempt waits longer between the start and the replay.

use std::time::Duration;

/// The wait of the second attempt. The first one does not wait.
const WAIT_MIN: Duration = Duration::from_millis(500);

/// Each further attempt waits this many times longer.
const WAIT_FACTOR: u32 = 4;

/// The attempts to replay the log without a difference.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Retries {
    wait_max: Duration,
    wait: Duration,
    failed: u32,
    is_over: bool,
}

impl Retries {
    /// Starts with the first attempt. The last attempt waits for `wait_max`.
    #[must_use]
    pub fn new(wait_max: Duration) -> Self {
        Self { wait_max, wait: Duration::ZERO, failed: 0, is_over: false }
    }

    /// How long the current attempt waits between the instance's start and the replay.
    #[must_use]
    pub fn wait(&self) -> Duration {
        self.wait
    }

    /// How many attempts have failed.
    #[must_use]
    pub fn failed(&self) -> u32 {
        self.failed
    }

    /// Whether no attempt follows the current one.
    #[must_use]
    pub fn is_last(&self) -> bool {
        self.wait >= self.wait_max
    }

    /// Whether the last attempt has failed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Records that the current attempt differed from the log.
    pub fn fail(&mut self) {
        self.is_over = self.is_last();
        self.failed = self.failed.saturating_add(1);
        self.wait_longer();
    }

    /// Makes the next attempt wait longer, without counting this one as failed.
    pub fn wait_longer(&mut self) {
        self.wait = self.wait.saturating_mul(WAIT_FACTOR).max(WAIT_MIN).min(self.wait_max);
    }

    /// Makes the next attempt the last one, with the longest wait.
    pub fn skip_to_last(&mut self) {
        self.wait = self.wait_max;
    }

    /// Allows the last attempt to continue, or to run again.
    pub fn resume(&mut self) {
        self.is_over = false;
    }

    /// Starts over, because a replay matched or the cause of the difference may be gone.
    pub fn reset(&mut self) {
        *self = Self::new(self.wait_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits_ms(retries: &mut Retries) -> Vec<u128> {
        let attempt = || {
            let wait = (!retries.is_over()).then(|| retries.wait().as_millis())?;
            retries.fail();
            Some(wait)
        };
        std::iter::from_fn(attempt).take(100).collect()
    }

    #[test]
    fn attempts_wait_longer_until_one_has_waited_the_whole_start_timeout() {
        let mut retries = Retries::new(Duration::from_secs(30));
        assert_eq!(waits_ms(&mut retries), [0, 500, 2_000, 8_000, 30_000]);
        assert_eq!(retries.failed(), 5);
        retries.reset();
        assert_eq!(waits_ms(&mut retries).len(), 5);
        assert_eq!(waits_ms(&mut Retries::new(Duration::from_millis(100))), [0, 100]);
        assert_eq!(waits_ms(&mut Retries::new(Duration::ZERO)), [0]);
    }
}
