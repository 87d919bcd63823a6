//! Exit codes, and errors with a code and a hint.

use std::{borrow::Cow, fmt, process::ExitCode};

/// The exit codes that scripts rely on.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Exit {
    Done,
    /// The command failed, or was refused.
    Failed,
    /// The command line or a file that it names cannot be used.
    Usage,
    /// A response, a proof, a log or a policy did not verify.
    NotVerified,
    /// The command of `exec` has ended with this status.
    Passed(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::NotVerified => 3,
            Exit::Passed(status) => status,
        })
    }
}

/// A command's error, which is printed as `error[CODE]: message` with an optional hint.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Failure {
    /// The process's exit code.
    pub(crate) exit: Exit,
    /// A stable code that `quorate explain` knows, unless it came from a server.
    pub(crate) code: Cow<'static, str>,
    /// One sentence, without a full stop.
    pub(crate) message: String,
    /// Advice on what to do.
    pub(crate) hint: Option<String>,
}

impl Failure {
    /// Creates a failure with exit code 1.
    pub(crate) fn failed(code: impl Into<Cow<'static, str>>, message: impl fmt::Display) -> Self {
        Self { exit: Exit::Failed, code: code.into(), message: message.to_string(), hint: None }
    }

    /// Creates a failure with exit code 2.
    pub(crate) fn usage(code: impl Into<Cow<'static, str>>, message: impl fmt::Display) -> Self {
        Self { exit: Exit::Usage, ..Self::failed(code, message) }
    }

    /// Creates a failure with exit code 3.
    pub(crate) fn not_verified(
        code: impl Into<Cow<'static, str>>,
        message: impl fmt::Display,
    ) -> Self {
        Self { exit: Exit::NotVerified, ..Self::failed(code, message) }
    }

    /// Adds advice on what to do.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Reports an unusable configuration, with exit code 2.
    #[cfg(target_os = "linux")]
    pub(crate) fn config(path: &std::path::Path, error: &quorate_config::ConfigError) -> Self {
        quorate_audit::Error::config(path, error).into()
    }

    /// Attributes a failed replay of the log to a changed setting, if there is one.
    pub(crate) fn blame_setting(self, changed: Option<String>) -> Self {
        let is_replay = matches!(&*self.code, "halted" | "audit-state" | "config-data-differs");
        match changed.filter(|changed| is_replay && !self.message.contains(changed)) {
            Some(changed) => {
                Self::failed("config-data-differs", format!("{changed}: {}", self.message))
                    .hint("restore the old setting; leave the data as it is")
            }
            None => self,
        }
    }

    /// Reports a file that could not be read or written, with exit code 1.
    pub(crate) fn file(path: &std::path::Path, error: &std::io::Error) -> Self {
        let failure = Self::failed("file", format!("{}: {error}", path.display()));
        match path.starts_with("http:") || path.starts_with("https:") {
            true => failure.hint("this argument takes a path on this machine, not a URL"),
            false => failure,
        }
    }
}

#[cfg(target_os = "linux")]
impl From<quorate_audit::Error> for Failure {
    fn from(quorate_audit::Error { kind, code, message, hint }: quorate_audit::Error) -> Self {
        let exit = match kind {
            quorate_audit::ErrorKind::Failed => Exit::Failed,
            quorate_audit::ErrorKind::Usage => Exit::Usage,
            quorate_audit::ErrorKind::NotVerified => Exit::NotVerified,
        };
        Self { exit, code, message, hint }
    }
}

#[cfg(target_os = "linux")]
impl From<quorate_audit::finding::Finding> for Failure {
    fn from(finding: quorate_audit::finding::Finding) -> Self {
        finding.failure().into()
    }
}

/// A command's own failure may end an audit too.
#[cfg(target_os = "linux")]
impl From<Failure> for quorate_audit::finding::AuditError {
    fn from(Failure { exit, code, message, hint }: Failure) -> Self {
        let kind = match exit {
            Exit::Done | Exit::Failed | Exit::Passed(_) => quorate_audit::ErrorKind::Failed,
            Exit::Usage => quorate_audit::ErrorKind::Usage,
            Exit::NotVerified => quorate_audit::ErrorKind::NotVerified,
        };
        Self::Failed(quorate_audit::Error { kind, code, message, hint })
    }
}
