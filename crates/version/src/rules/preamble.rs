//! The line before a command line, which holds a version's profile or a deployment's change to it.
//!
//! ```text
//! quorate-agree/1 || exit # {"folder":true}
//! node app.cjs
//! ```
//!
//! It is part of the version's hash. A release that does not know it hands it to the shell, which
//! exits.

use crate::edition;
use serde::{
    Deserialize as _, Deserializer, Serialize,
    de::{DeserializeOwned, Error as _},
};
use thiserror::Error;

const NAME: &str = "quorate-agree/";
const START: &str = "quorate-agree/1 || exit # ";

/// A profile names a rule that this build does not know.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[error("this build does not know the rule `{0}` for programs")]
pub struct ProfileError(pub(super) String);

pub(super) fn split<T: Default + DeserializeOwned>(
    command: &str,
) -> Result<(T, &str), ProfileError> {
    if !command.starts_with(NAME) {
        return Ok((T::default(), command));
    }
    let (first, line) = command.split_once('\n').unwrap_or((command, ""));
    let rules = first.strip_prefix(START).and_then(|json| serde_json::from_str(json).ok());
    Ok((rules.ok_or_else(|| ProfileError(first.to_owned()))?, line))
}

pub(super) fn join<T: Default + PartialEq + Serialize>(rules: &T, line: &str) -> String {
    if is_default(rules) {
        return line.to_owned();
    }
    format!("{START}{}\n{line}", serde_json::to_string(rules).unwrap_or_default())
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(super) fn known_edition<'de, D: Deserializer<'de>>(json: D) -> Result<u8, D::Error> {
    let number = u8::deserialize(json)?;
    if number <= edition::NEWEST { Ok(number) } else { Err(D::Error::custom("unknown edition")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Profile;

    #[test]
    fn a_preamble_round_trips_and_a_shell_does_not_get_past_it() {
        let rules = Profile { edition: 0, ..Profile::NEWEST };
        let stored = rules.join("echo a\necho b");
        assert_eq!(
            stored,
            "quorate-agree/1 || exit # {\"folder\":true,\"contained\":true}\necho a\necho b"
        );
        let version = crate::Version::parse(stored.clone()).unwrap();
        assert_eq!((version.profile(), version.line()), (&rules, "echo a\necho b"));
        assert_eq!(Profile::split(&stored), Ok((rules, "echo a\necho b")));
        assert_eq!(Profile::default().join("run"), "run");
        let output = std::process::Command::new("sh").args(["-c", &stored]).output().unwrap();
        assert!(!output.status.success() && output.stdout.is_empty());
    }

    #[test]
    fn an_unknown_or_truncated_preamble_is_refused() {
        let stored = Profile::NEWEST.join("");
        let truncated = (NAME.len()..stored.len() - 1).map(|end| stored[..end].to_owned());
        for text in truncated.chain([stored.replace("/1", "/2"), stored.replace("folder", "x")]) {
            assert!(Profile::split(&text).is_err(), "{text}");
        }
    }
}
