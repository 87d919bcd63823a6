//! The line before a version's command line, which names the rules under which it runs.
//!
//! ```text
//! quorate-agree/1 || exit # {"folder":true}
//! node app.cjs
//! ```
//!
//! The rules belong to a version, because a policy cannot change. The line is part of the version's
//! hash. A release that does not know it hands it to the shell, which exits.

use serde::{Deserialize, Serialize};
use thiserror::Error;

const NAME: &str = "quorate-agree/";
const START: &str = "quorate-agree/1 || exit # ";

/// The rules of a version. The default is that of a version without a preamble.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Preamble {
    /// Whether checkpoints and deployments keep deletions, times, modes and hard links.
    pub folder: bool,
}

/// A preamble names rules that this build does not know.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[error("this build knows only the rule `folder` for programs, and not `{0}`")]
pub struct PreambleError(String);

impl Preamble {
    /// The rules of a new chain's program.
    pub const NEWEST: Self = Self { folder: true };

    /// Returns the rules with these names.
    pub fn of_names(names: &[String]) -> Result<Self, PreambleError> {
        match names.iter().find(|name| !name.eq_ignore_ascii_case("folder")) {
            Some(unknown) => Err(PreambleError(unknown.clone())),
            None => Ok(Self { folder: !names.is_empty() }),
        }
    }

    /// Returns the names of the rules.
    #[must_use]
    pub fn names(self) -> Vec<String> {
        self.folder.then(|| "folder".to_owned()).into_iter().collect()
    }

    /// Splits a stored command line into its rules and the line for the shell.
    pub fn split(command: &str) -> Result<(Self, &str), PreambleError> {
        if !command.starts_with(NAME) {
            return Ok((Self::default(), command));
        }
        let (first, line) = command.split_once('\n').unwrap_or((command, ""));
        let rules = first.strip_prefix(START).and_then(|it| serde_json::from_str(it).ok());
        Ok((rules.ok_or_else(|| PreambleError(first.to_owned()))?, line))
    }

    /// Returns the rules of a stored command line. One with unknown rules never starts.
    pub(super) fn of(command: &str) -> Self {
        Self::split(command).map(|it| it.0).unwrap_or_default()
    }

    /// Returns the command line to store.
    #[must_use]
    pub fn join(self, line: &str) -> String {
        match self == Self::default() {
            true => line.to_owned(),
            false => format!("{START}{}\n{line}", serde_json::json!(self)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preamble_round_trips_and_a_shell_does_not_get_past_it() {
        let stored = Preamble::NEWEST.join("echo a\necho b");
        assert_eq!(stored, "quorate-agree/1 || exit # {\"folder\":true}\necho a\necho b");
        assert_eq!(Preamble::split(&stored), Ok((Preamble::NEWEST, "echo a\necho b")));
        assert_eq!(Preamble::default().join("run"), "run");
        let output = std::process::Command::new("sh").args(["-c", &stored]).output().unwrap();
        assert!(!output.status.success() && output.stdout.is_empty());
    }

    #[test]
    fn an_unknown_or_truncated_preamble_is_refused() {
        let stored = Preamble::NEWEST.join("");
        let truncated = (NAME.len()..stored.len() - 1).map(|end| stored[..end].to_owned());
        for text in truncated.chain([stored.replace("/1", "/2"), stored.replace("folder", "x")]) {
            assert!(Preamble::split(&text).is_err(), "{text}");
        }
    }
}
