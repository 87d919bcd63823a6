//! The checks of a run, and their violations.

use quorate_types::Time;
use std::fmt;

/// A property that every run must have.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Check {
    /// No two correct replicas have different entries at one index.
    Agreement,
    /// Every ordered request came from a client or a Byzantine replica.
    Validity,
    /// Each idempotency key takes effect at most once.
    AtMostOnce,
    /// Every entry has the response that the model expects.
    Execution,
    /// The clients' answers form one history, in an order that respects real time.
    Linearizability,
    /// Every acknowledged request is in the log.
    Durability,
    /// Genuine answers pass the client's verifier, and no others do.
    Proofs,
    /// No correct replica signs two roots for one log size, or two votes for one view and slot.
    Signatures,
    /// Only faulty replicas are accused, and the evidence convinces a third party.
    Evidence,
    /// While at most f instances are faulty, the outcome is the answer of the correct ones.
    Instances,
    /// Replicas at the same slot have the same state, and consistent logs.
    State,
    /// Queues and tables stay within their limits.
    Bounds,
    /// A correct replica with a working disk keeps running, and can restart.
    Running,
    /// After healing, all correct replicas recover, catch up and answer.
    Progress,
    /// Without other faults, a Byzantine replica cannot get a correct leader replaced. Nothing
    /// makes a replica find its good clock wrong.
    Blame,
    /// A replica in a site acts only on the quorums that the protocol requires.
    Sites,
    /// A pair's receipt becomes final as promised, while one correct sequencer can post it.
    Receipts,
    /// A forced request is executed within its bound.
    Forced,
    /// Receivers take only the service's calls, and the service only their responses.
    Calls,
    /// Nothing panics.
    Panic,
}

impl Check {
    /// Returns the name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Agreement => "agreement",
            Self::Validity => "validity",
            Self::AtMostOnce => "at-most-once",
            Self::Execution => "execution",
            Self::Linearizability => "linearizability",
            Self::Durability => "durability",
            Self::Proofs => "proofs",
            Self::Signatures => "signatures",
            Self::Evidence => "evidence",
            Self::Instances => "copies",
            Self::State => "state",
            Self::Bounds => "bounds",
            Self::Running => "running",
            Self::Progress => "progress",
            Self::Blame => "blame",
            Self::Sites => "sites",
            Self::Receipts => "receipts",
            Self::Forced => "forced",
            Self::Calls => "calls",
            Self::Panic => "panic",
        }
    }

    /// Returns whether this checks liveness rather than safety.
    #[must_use]
    pub fn is_liveness(self) -> bool {
        matches!(self, Self::Progress | Self::Blame)
    }

    /// Creates a violation of this check.
    #[must_use]
    pub fn broken(self, reason: impl Into<String>) -> Violation {
        Violation { check: self, reason: reason.into() }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A failed check, with its reason.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Violation {
    /// The check that failed.
    pub check: Check,
    /// What the check found.
    pub reason: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.reason)
    }
}

/// A violation in a run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Failure {
    /// When it was detected.
    pub at: Time,
    /// The violation.
    pub violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} ms, {}", self.at.0 / 1_000_000, self.violation)
    }
}
