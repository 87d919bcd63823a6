//! Ends the process after a fault that cannot be masked (rule `stop-and-explain`).

use super::RunError;
use quorate_system::locked;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::Notify;
use tracing::error;

/// How long an orderly shutdown may take before the process is forced to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets any thread end the process. The first reason is kept.
#[derive(Clone, Default)]
pub(crate) struct Fatal(Arc<Inner>);

#[derive(Default)]
struct Inner {
    reason: Mutex<Option<RunError>>,
    halted: Notify,
}

impl Fatal {
    /// Ends the process with exit code 1.
    ///
    /// The caller must not release anything that depends on the failed operation. Other threads may
    /// continue until the process has ended.
    pub(crate) fn halt(&self, code: &'static str, message: String) {
        error!(code, message, "the replica halts");
        locked(&self.0.reason).get_or_insert(RunError { code, message });
        self.0.halted.notify_one();
    }

    /// Returns the reason for the halt, if there was one.
    pub(crate) fn reason(&self) -> Option<RunError> {
        locked(&self.0.reason).clone()
    }

    /// Waits for a halt, and returns its reason.
    pub(crate) async fn halted(&self) -> RunError {
        loop {
            if let Some(reason) = self.reason() {
                return reason;
            }
            self.0.halted.notified().await;
        }
    }

    /// Exits the process after a timeout, because a thread may hang on the disk that failed.
    pub(crate) fn force_exit_later(code: i32) {
        std::thread::spawn(move || {
            std::thread::sleep(EXIT_TIMEOUT);
            std::process::exit(code);
        });
    }
}
