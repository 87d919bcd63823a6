//! Exit codes, and errors with a code and a hint.

use std::{borrow::Cow, fmt, process::ExitCode};

/// The exit codes that scripts rely on.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Exit {
    Done = 0,
    /// The command failed, or was refused.
    Failed = 1,
    /// The command line or a file that it names cannot be used.
    Usage = 2,
    /// A response, a proof, a log or a policy did not verify.
    NotVerified = 3,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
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
        use quorate_config::ConfigError::{Referenced, Unreadable};
        let failure = match error {
            // These errors already name the file.
            Unreadable { .. } | Referenced { .. } => Self::usage(error.code(), error),
            _ => Self::usage(error.code(), format_args!("{}: {error}", path.display())),
        };
        Self { hint: error.hint().map(str::to_owned), ..failure }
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
