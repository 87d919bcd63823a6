//! The reasons why an audit ends early.

use crate::Error;
use quorate_types::Index;
use std::borrow::Cow;

/// A defect that an audit found in the log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Finding {
    /// The affected entry, if it is known.
    pub index: Option<Index>,
    /// A stable error code.
    pub code: Cow<'static, str>,
    /// The defect, in one sentence.
    pub reason: String,
}

/// The reason why an audit ends early.
#[derive(Clone, Debug)]
pub enum AuditError {
    /// The log has a defect.
    Finding(Finding),
    /// The audit could not continue. This says nothing about the log.
    Failed(Error),
}

/// The result of an audit, or of one of its steps.
pub type AuditResult<T> = Result<T, AuditError>;

impl Finding {
    pub(crate) fn new(code: impl Into<Cow<'static, str>>, reason: impl std::fmt::Display) -> Self {
        Self { index: None, code: code.into(), reason: reason.to_string() }
    }

    /// Creates a finding about an entry.
    pub fn at(index: u64, code: &'static str, reason: impl std::fmt::Display) -> Self {
        Self { index: Some(Index(index)), ..Self::new(code, reason) }
    }

    /// Returns the failure, with exit code 3.
    pub fn failure(&self) -> Error {
        let prefix = self.index.map_or_else(String::new, |index| format!("entry {index}: "));
        Error::not_verified(self.code.clone(), format!("{prefix}{}", self.reason))
    }
}

impl AuditError {
    /// Returns the failure that a command reports.
    pub fn failure(self) -> Error {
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

impl From<Finding> for Error {
    fn from(finding: Finding) -> Self {
        finding.failure()
    }
}

impl From<Error> for AuditError {
    fn from(failure: Error) -> Self {
        Self::Failed(failure)
    }
}

pub(crate) fn nothing_certified() -> Error {
    Error::failed("audit-empty", "nothing is certified yet")
}
