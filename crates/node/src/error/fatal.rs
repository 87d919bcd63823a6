//! Ends the process after a fault that cannot be masked (rule `stop-and-explain`).

use super::RunError;
use std::{sync::Arc, time::Duration};
use tokio::sync::SetOnce;
use tracing::error;

/// How long an orderly shutdown may take before the process is forced to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets any thread end the process. The first reason is kept.
#[derive(Clone, Default)]
pub(crate) struct Fatal(Arc<SetOnce<RunError>>);

impl Fatal {
    /// Ends the process with exit code 1.
    ///
    /// The caller must not release anything that depends on the failed operation. Other threads may
    /// continue until the process has ended.
    pub(crate) fn halt(&self, code: &'static str, message: String) {
        error!(code, message, "the replica halts");
        let _ = self.0.set(RunError { code, message });
    }

    /// Returns the reason for the halt, if there was one.
    pub(crate) fn reason(&self) -> Option<RunError> {
        self.0.get().cloned()
    }

    /// Waits for a halt.
    pub(crate) async fn halted(&self) {
        self.0.wait().await;
    }

    /// Exits the process after a timeout, because a thread may hang on the disk that failed.
    pub(crate) fn force_exit_later(code: i32) {
        std::thread::spawn(move || {
            std::thread::sleep(EXIT_TIMEOUT);
            std::process::exit(code);
        });
    }
}
