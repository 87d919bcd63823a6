//! Waits for the replica's status or its instance, which publish no events.

use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the replica may take to catch up, and its instance to reach a request.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns whether the condition was met in time.
pub(super) async fn wait_until(limit: Duration, is_met: impl Fn() -> bool) -> bool {
    timeout(limit, wait_without_limit(is_met)).await.is_ok()
}

pub(super) async fn wait_without_limit(is_met: impl Fn() -> bool) {
    while !is_met() {
        sleep(POLL_INTERVAL).await;
    }
}
