//! Notices a program that has stopped answering, although its process runs.

use quorate_system::locked;
use std::{sync::Mutex, time::Duration};
use tokio::time::{Instant, sleep};

/// How many requests in a row must lack a response.
const UNANSWERED_MAX: usize = 3;

const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The requests that have begun since a program's last response.
#[derive(Debug, Default)]
pub(crate) struct Silence(Mutex<Unanswered>);

#[derive(Debug, Default)]
struct Unanswered {
    count: usize,
    /// When they became too many.
    since: Option<Instant>,
    /// Whether the client side has given up on one. It may wait longer than the sidecar was told.
    is_abandoned: bool,
}

/// A request that waits for the program. Dropping it means that the client side has given up.
pub(crate) struct Awaited<'a>(Option<&'a Silence>);

impl Silence {
    pub(crate) fn begin(&self) -> Awaited<'_> {
        let mut unanswered = locked(&self.0);
        unanswered.count += 1;
        if unanswered.count == UNANSWERED_MAX {
            unanswered.since = Some(Instant::now());
        }
        Awaited(Some(self))
    }

    /// Waits until several requests in a row have had no response within `limit`.
    pub(crate) async fn lasts(&self, limit: Duration) {
        loop {
            sleep(CHECK_PERIOD).await;
            let mut unanswered = locked(&self.0);
            let is_late = unanswered.since.is_some_and(|since| since.elapsed() >= limit);
            if is_late && unanswered.is_abandoned {
                *unanswered = Unanswered::default();
                return;
            }
        }
    }
}

impl Awaited<'_> {
    pub(crate) fn answered(mut self) {
        if let Some(silence) = self.0.take() {
            *locked(&silence.0) = Unanswered::default();
        }
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        if let Some(silence) = self.0 {
            locked(&silence.0).is_abandoned = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_silent(silence: &Silence, limit: Duration) -> bool {
        tokio::select! {
            biased;
            () = silence.lasts(limit) => true,
            () = sleep(2 * CHECK_PERIOD) => false,
        }
    }

    #[tokio::test]
    async fn a_program_is_silent_once_three_requests_in_a_row_are_late_and_one_is_given_up() {
        let silence = Silence::default();
        drop([silence.begin(), silence.begin()]);
        silence.begin().answered();
        drop([silence.begin(), silence.begin()]);
        assert!(!is_silent(&silence, Duration::ZERO).await);
        silence.begin().answered();
        let awaited = [silence.begin(), silence.begin(), silence.begin()];
        assert!(!is_silent(&silence, Duration::ZERO).await);
        drop(awaited);
        assert!(!is_silent(&silence, Duration::from_secs(3600)).await);
        assert!(is_silent(&silence, Duration::ZERO).await);
        assert!(!is_silent(&silence, Duration::ZERO).await);
    }
}
