//! Ends the process after a fault that cannot be masked (rule `stop-and-explain`).

use super::RunError;
use std::{
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::sync::SetOnce;
use tracing::error;

/// How long an orderly shutdown may take before the process is forced to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets any thread end the process. The first reason is kept.
#[derive(Clone)]
pub(crate) struct Fatal {
    /// What the process runs, for the log.
    role: &'static str,
    reason: Arc<SetOnce<RunError>>,
}

impl Default for Fatal {
    fn default() -> Self {
        Self::of("replica")
    }
}

impl Fatal {
    pub(crate) fn of(role: &'static str) -> Self {
        Self { role, reason: Arc::default() }
    }

    /// Starts a thread whose panic halts the process, which must not keep running without it.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<JoinHandle<T>, RunError> {
        let guard = self.guard(name);
        let run = move || {
            let _guard = guard;
            work()
        };
        thread::Builder::new().name(name.into()).spawn(run).map_err(RunError::no_thread)
    }

    /// Returns a value that halts the process if a panic of the thread `name` drops it.
    pub(crate) fn guard(&self, name: &'static str) -> PanicGuard {
        PanicGuard { fatal: self.clone(), name }
    }

    /// Ends the process with exit code 1.
    ///
    /// The caller must not release anything that depends on the failed operation. Other threads may
    /// continue until the process has ended.
    pub(crate) fn halt(&self, code: &'static str, message: String) {
        error!(code, message, "the {} halts", self.role);
        let _ = self.reason.set(RunError { code, message });
    }

    /// Returns the reason for the halt, if there was one.
    pub(crate) fn reason(&self) -> Option<RunError> {
        self.reason.get().cloned()
    }

    /// Waits for a halt.
    pub(crate) async fn halted(&self) {
        self.reason.wait().await;
    }

    /// Exits the process after a timeout, because a thread may hang on the disk that failed.
    pub(crate) fn force_exit_later(code: i32) {
        thread::spawn(move || {
            thread::sleep(EXIT_TIMEOUT);
            std::process::exit(code);
        });
    }
}

pub(crate) struct PanicGuard {
    fatal: Fatal,
    name: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            let message = format!("the thread `{}` broke an invariant; see the log", self.name);
            self.fatal.halt("panic", message);
        }
    }
}
