//! Holds a replay back while a state of other replicas may replace it.

use crate::{CheckpointStatus, Compared, status::state_loss::StateLoss};
use quorate_replica::{
    checkpoints::{SHORT_REPLAY, STALL_MS},
    instance::FIRST_INDEX,
};
use quorate_types::Index;
use std::time::Duration;
use tokio::{sync::watch, time::timeout};

/// How long a long replay waits for the first announcements.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct FetchWait {
    compared: watch::Receiver<Compared>,
    /// Whether the log was empty when the replica started.
    is_new: bool,
    /// The first entry that was replayed.
    first: Option<Index>,
    has_waited: bool,
}

impl FetchWait {
    pub(crate) fn new(status: &CheckpointStatus, log_end: Index) -> Self {
        Self {
            compared: status.subscribe(),
            is_new: log_end <= FIRST_INDEX,
            first: None,
            has_waited: false,
        }
    }

    /// Precedes the replay of `next`, in a log up to `end`. `interval` is 0 for none, and `None` if
    /// no peer is known to announce its states.
    ///
    /// # Errors
    /// [`StateLoss::Superseded`] if the instance should start from a fetched state.
    pub(crate) async fn before(
        &mut self,
        next: Index,
        end: Index,
        interval: Option<u64>,
    ) -> Result<(), StateLoss> {
        let length = end.0.saturating_sub(self.first.get_or_insert(next).0);
        let is_long = |interval: u64| match (self.is_new, interval) {
            (true, _) if length > SHORT_REPLAY => true,
            (_, 0) => false,
            (true, _) => length > interval,
            (false, _) => length / 2 > interval,
        };
        if !self.has_waited && interval.is_some_and(is_long) {
            self.has_waited = true;
            let compared = self.compared.wait_for(|compared| compared.vouched.has_compared());
            drop(timeout(COMPARISON_TIMEOUT, compared).await);
        }
        while self.compared.borrow_and_update().pauses_replay {
            if !matches!(
                timeout(Duration::from_millis(STALL_MS), self.compared.changed()).await,
                Ok(Ok(()))
            ) {
                break;
            }
        }
        if self.compared.borrow().adopted > next { Err(StateLoss::Superseded) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_replay_waits_for_a_fetch_and_then_gives_way_to_its_state() {
        let status = CheckpointStatus::default();
        let mut wait = FetchWait::new(&status, Index(50));
        assert!(wait.before(Index(40), Index(50), Some(10)).await.is_ok());
        status.publish(Compared { pauses_replay: true, ..Compared::default() });
        let adopt =
            async { status.publish(Compared { adopted: Index(70), ..Compared::default() }) };
        let (waited, ()) = tokio::join!(wait.before(Index(41), Index(50), Some(10)), adopt);
        assert!(matches!(waited, Err(StateLoss::Superseded)));
    }
}
