//! The reasons why an audit ends early.

use crate::Failure;
use quorate_types::Index;
use std::borrow::Cow;

/// A defect that an audit found in the log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Finding {
    /// The affected entry, if it is known.
    pub(crate) index: Option<Index>,
    /// A stable error code.
    pub(crate) code: Cow<'static, str>,
    /// The defect, in one sentence.
    pub(crate) reason: String,
}

/// The reason why an audit ends early.
#[derive(Clone, Debug)]
pub(crate) enum AuditError {
    /// The log has a defect.
    Finding(Finding),
    /// The audit could not continue. This says nothing about the log.
    Failed(Failure),
}

pub(crate) type AuditResult<T> = Result<T, AuditError>;

impl Finding {
    pub(super) fn new(code: impl Into<Cow<'static, str>>, reason: impl std::fmt::Display) -> Self {
        Self { index: None, code: code.into(), reason: reason.to_string() }
    }

    pub(crate) fn at(index: u64, code: &'static str, reason: impl std::fmt::Display) -> Self {
        Self { index: Some(Index(index)), ..Self::new(code, reason) }
    }

    /// Returns the failure, with exit code 3.
    pub(crate) fn failure(&self) -> Failure {
        let prefix = self.index.map_or_else(String::new, |index| format!("entry {index}: "));
        Failure::not_verified(self.code.clone(), format!("{prefix}{}", self.reason))
    }
}

impl AuditError {
    /// Returns the failure that a command reports.
    pub(crate) fn failure(self) -> Failure {
        match self {
            Self::Finding(finding) => finding.failure(),
            Self::Failed(failure) => failure,
        }
    }
}

impl From<Finding> for AuditError {
    fn from(finding: Finding) -> Self {
        Self::Finding(finding)
    }
}

impl From<Finding> for Failure {
    fn from(finding: Finding) -> Self {
        finding.failure()
    }
}

impl From<Failure> for AuditError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

pub(super) fn nothing_certified() -> Failure {
    Failure::failed("audit-empty", "nothing is certified yet")
}
