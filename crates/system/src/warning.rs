//! What a process tells its operator, and who may read how much of that.

use serde::{Deserialize, Serialize};

/// A problem of a program that does not keep it from serving.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ProgramWarning {
    /// The code, for `quorate explain`.
    pub code: String,
    /// One sentence.
    pub reason: String,
}

impl std::fmt::Display for ProgramWarning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.code, self.reason)
    }
}

/// The readers of a status.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Audience {
    /// Anybody who reaches a gateway or an operations listener.
    Public,
    /// Anybody who reaches the gateway of a development chain that publishes its requests.
    Developers,
    /// The replica's user and root, at the operations listener.
    Operators,
}

impl Audience {
    /// Returns the readers of a gateway.
    #[must_use]
    pub fn of_gateway(publishes_requests: bool) -> Self {
        if publishes_requests { Self::Developers } else { Self::Public }
    }
}
