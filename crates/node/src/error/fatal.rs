//! Ends the process after a fault that cannot be masked (rule `stop-and-explain`).

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::Notify;
use tracing::error;

/// How long an orderly shutdown may take before the process is forced to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the process has to end.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Reason {
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

/// Lets any thread end the process. The first reason is kept.
#[derive(Clone, Default)]
pub(crate) struct Fatal(Arc<Inner>);

#[derive(Default)]
struct Inner {
    reason: Mutex<Option<Reason>>,
    halted: Notify,
}

impl Fatal {
    /// Ends the process with exit code 1.
    ///
    /// The caller must not release anything that depends on the failed operation. Other threads may
    /// continue until the process has ended.
    pub(crate) fn halt(&self, code: &'static str, message: String) {
        error!(code, message, "the replica halts");
        let mut reason = self.0.reason.lock().unwrap_or_else(PoisonError::into_inner);
        if reason.is_some() {
            return;
        }
        *reason = Some(Reason { code, message });
        drop(reason);
        self.0.halted.notify_one();
    }

    /// Returns the reason for the halt, if there was one.
    pub(crate) fn reason(&self) -> Option<Reason> {
        self.0.reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for a halt, and returns its reason.
    pub(crate) async fn halted(&self) -> Reason {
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
