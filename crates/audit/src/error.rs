//! The error of everything in this crate that is not a finding about a log.

use quorate_config::ConfigError;
use quorate_proof::PolicyChainError;
use std::{borrow::Cow, fmt, io, path::Path};

/// Whose fault an error is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ErrorKind {
    /// Something failed that says nothing about the audited data.
    Failed,
    /// The caller's arguments, or a file that they name, cannot be used.
    Usage,
    /// The audited data is damaged or forged.
    NotVerified,
}

/// An error with a code, and perhaps with advice.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Whose fault it is.
    pub kind: ErrorKind,
    /// A stable code that `quorate explain` knows, unless it came from a server.
    pub code: Cow<'static, str>,
    /// One sentence, without a full stop.
    pub message: String,
    /// Advice on what to do.
    pub hint: Option<String>,
}

impl Error {
    pub(crate) fn failed(code: impl Into<Cow<'static, str>>, message: impl fmt::Display) -> Self {
        Self {
            kind: ErrorKind::Failed,
            code: code.into(),
            message: message.to_string(),
            hint: None,
        }
    }

    pub(crate) fn usage(code: impl Into<Cow<'static, str>>, message: impl fmt::Display) -> Self {
        Self { kind: ErrorKind::Usage, ..Self::failed(code, message) }
    }

    pub(crate) fn not_verified(
        code: impl Into<Cow<'static, str>>,
        message: impl fmt::Display,
    ) -> Self {
        Self { kind: ErrorKind::NotVerified, ..Self::failed(code, message) }
    }

    /// Adds advice on what to do.
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Reports an unusable configuration.
    #[must_use]
    pub fn config(path: &Path, error: &ConfigError) -> Self {
        let usage = match error {
            // These errors already name the file.
            ConfigError::Unreadable { .. } | ConfigError::Referenced { .. } => {
                Self::usage(error.code(), error)
            }
            _ => Self::usage(error.code(), format_args!("{}: {error}", path.display())),
        };
        Self { hint: error.hint().map(str::to_owned), ..usage }
    }

    /// Reports a file that could not be read or written.
    pub(crate) fn file(path: &Path, error: &io::Error) -> Self {
        let failed = Self::failed("file", format!("{}: {error}", path.display()));
        if path.starts_with("http:") || path.starts_with("https:") {
            return failed.hint("this argument takes a path on this machine, not a URL");
        }
        failed
    }
}

impl From<PolicyChainError> for Error {
    fn from(error: PolicyChainError) -> Self {
        Self::not_verified(error.code(), error)
    }
}
