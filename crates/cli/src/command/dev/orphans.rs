//! Waits for the processes that outlive a replica or a sequencer.
//!
//! A program is told to stop when its replica exits, and may still write its files then. But
//! whoever has waited for `dev` expects that the cluster's folder can be copied or removed.

use rustix::process::{WaitOptions, getpid, set_child_subreaper, wait};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longer than a program gets before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_PERIOD: Duration = Duration::from_millis(10);

/// Runs `stop`, which ends all children of this process, and then waits for their descendants.
pub(super) async fn wait_after(stop: impl Future<Output = ()>) {
    // Without this, the wait only ends sooner.
    let _ = set_child_subreaper(Some(getpid()));
    stop.await;
    let reap_all = async {
        // The call fails once no child is left.
        while let Ok(exited) = wait(WaitOptions::NOHANG) {
            if exited.is_none() {
                sleep(POLL_PERIOD).await;
            }
        }
    };
    let _ = timeout(EXIT_TIMEOUT, reap_all).await;
}
