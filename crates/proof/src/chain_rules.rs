//! The version of a chain's rules. They determine responses, so a log's rules never change.
//!
//! The policy names the version in a comment, so any C2SP verifier can still read the policy:
//!
//! ```text
//! # quorate-rules/2
//! ```
//!
//! A policy without this line uses version 1. The policy's hash is in entry 0 of the log, so a
//! chain keeps its initial rules.

use crate::CommentKind;
use thiserror::Error;

/// The version of the rules by which a chain admits, executes and logs requests.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum ChainRules {
    /// Version 1, for chains whose policy names no version.
    ///
    /// Such a chain allows 64 MiB of requests in progress, and 8 MiB of responses per slot. Git's
    /// responses stay unchanged. An instance's responses still count after it has answered a
    /// request of that slot that counts as not executed. `docs/reference/older-releases.md` has
    /// what users notice.
    #[default]
    V1,
    /// Version 2, for new chains.
    V2,
}

/// A policy names rules that this build does not know, or names them twice.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ChainRulesError {
    /// The version is not one that this build knows.
    #[error("the chain uses rules version {0:?}, but this build supports only 1 and 2")]
    Unknown(String),
    /// More than one line names rules.
    #[error("the policy names the chain's rules twice")]
    Twice,
}

impl ChainRulesError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        "policy-rules"
    }
}

/// Returns the versions that a policy names. All parts of a bundle name the same.
pub(crate) fn versions(text: &str) -> impl Iterator<Item = &str> {
    CommentKind::RULES.own(text)
}

impl ChainRules {
    /// The version that new chains use.
    pub const NEWEST: Self = Self::V2;

    /// Returns the rules with this version number, if this build knows them.
    #[must_use]
    pub fn of_number(number: u32) -> Option<Self> {
        match number {
            1 => Some(Self::V1),
            2 => Some(Self::V2),
            _ => None,
        }
    }

    /// The version number.
    #[must_use]
    pub fn number(self) -> u32 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }

    /// Returns the rules that a policy's text names.
    ///
    /// # Errors
    /// [`ChainRulesError`] if the version is unknown or named twice. It is never ignored.
    pub fn of_policy(text: &str) -> Result<Self, ChainRulesError> {
        let mut named = versions(text);
        let Some(first) = named.next() else { return Ok(Self::V1) };
        if named.next().is_some() {
            return Err(ChainRulesError::Twice);
        }
        match first {
            "2" => Ok(Self::V2),
            other => Err(ChainRulesError::Unknown(other.to_owned())),
        }
    }

    /// Returns the policy line that names this version. It is empty for version 1.
    #[must_use]
    pub fn policy_line(self) -> &'static str {
        match self {
            Self::V1 => "",
            Self::V2 => "# quorate-rules/2\n",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_round_trip_through_a_policy() {
        for rules in [ChainRules::V1, ChainRules::V2] {
            let text = format!("# a comment\n{}log x\n", rules.policy_line());
            assert_eq!(ChainRules::of_policy(&text), Ok(rules));
            assert_eq!(ChainRules::of_number(rules.number()), Some(rules));
        }
        assert_eq!(ChainRules::of_number(3), None);
    }

    #[test]
    fn unknown_rules_are_never_ignored() {
        for rules in ["3", "1", "2 ", "", "02"] {
            let named = ChainRules::of_policy(&format!("# quorate-rules/{rules}\n"));
            assert_eq!(named, Err(ChainRulesError::Unknown(rules.to_owned())));
        }
        let twice = "# quorate-rules/2\n# quorate-rules/2\n";
        assert_eq!(ChainRules::of_policy(twice), Err(ChainRulesError::Twice));
    }
}
