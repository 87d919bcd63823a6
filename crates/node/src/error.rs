//! The errors that keep a replica or a sequencer from starting, or stop it.

pub(crate) mod fatal;

use quorate_ledger::{DiskError, LogError, SnapshotError, WalError};
use std::fmt;

/// Why a process did not start or has stopped. Commands print it as `error[CODE]: message`.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct RunError {
    /// A stable code that `quorate explain` knows.
    pub code: &'static str,
    /// One sentence, without a full stop.
    pub message: String,
}

impl RunError {
    pub(crate) fn new(code: &'static str, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    pub(crate) fn no_thread(error: std::io::Error) -> Self {
        Self::new("runtime", format!("no thread could be started: {error}"))
    }
}

impl From<DiskError> for RunError {
    fn from(error: DiskError) -> Self {
        Self::new(error.code(), error)
    }
}

impl From<WalError> for RunError {
    fn from(error: WalError) -> Self {
        Self::new(error.code(), error)
    }
}

impl From<LogError> for RunError {
    fn from(error: LogError) -> Self {
        Self::new(error.code(), error)
    }
}

impl From<SnapshotError> for RunError {
    fn from(error: SnapshotError) -> Self {
        Self::new(error.code(), error)
    }
}
