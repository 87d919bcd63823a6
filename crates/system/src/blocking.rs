//! Keeps a thread for blocking work, because a program that leaks processes may leave no room for
//! one.

use std::time::Duration;
use tokio::{runtime::Runtime, task::spawn_blocking, time::sleep};

/// Tokio ends such a thread after ten idle seconds.
const PERIOD: Duration = Duration::from_secs(3);

/// Starts that thread, and keeps it alive as long as the runtime. Without any, `spawn_blocking`
/// panics if it cannot start one. With one, the work only waits.
pub fn keep_thread(runtime: &Runtime) {
    runtime.spawn_blocking(|| ());
    runtime.spawn(async {
        loop {
            sleep(PERIOD).await;
            spawn_blocking(|| ());
        }
    });
}
