//! The errors that keep a replica from starting, or stop it.

pub(crate) mod fatal;

use fatal::Reason;
use std::fmt;

/// Why a replica did not start or has stopped. Commands print it as `error[CODE]: message`.
#[derive(Clone, Debug, Eq, PartialEq)]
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

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for RunError {}

impl From<Reason> for RunError {
    fn from(Reason { code, message }: Reason) -> Self {
        Self { code, message }
    }
}
