//! The errors that keep a replica from starting, or stop it.

pub(crate) mod fatal;

use quorate_ledger::{LogError, SnapshotError};
use std::fmt;

/// Why a replica did not start or has stopped. Commands print it as `error[CODE]: message`.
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
