//! The rules of a chain: what decides answers, and therefore never changes under a log that exists.
//!
//! They stand in the policy as a comment, which the policy's own grammar passes over, so that every
//! verifier reads such a policy as any other:
//!
//! ```text
//! # quorate-rules/2
//! ```
//!
//! A policy without that line is of the first rules. The policy's hash is entry 0 of the log, so a
//! chain keeps the rules that it began with.

use thiserror::Error;

/// What a line about rules begins with, in whatever version.
const LINE_PREFIX: &str = "# quorate-rules/";

/// The rules by which a chain's requests are admitted, executed and written down.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum ChainRules {
    /// The first ones, of chains whose policy names none.
    #[default]
    V1,
    /// Those of new chains.
    V2,
}

/// A policy names rules that this build does not know, or names them twice.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ChainRulesError {
    /// Rules of a later build, or no number.
    #[error("the chain follows the rules {0:?}; this build knows 1 and 2")]
    Unknown(String),
    /// More than one line names rules.
    #[error("the policy names the chain's rules twice")]
    Twice,
}

impl ChainRulesError {
    /// The stable word for programs.
    #[must_use]
    pub fn code(&self) -> &'static str {
        "policy-rules"
    }
}

impl ChainRules {
    /// The rules of a chain that is made now.
    pub const NEWEST: Self = Self::V2;

    /// The rules of this number.
    #[must_use]
    pub fn of_number(number: u32) -> Option<Self> {
        match number {
            1 => Some(Self::V1),
            2 => Some(Self::V2),
            _ => None,
        }
    }

    /// Their number.
    #[must_use]
    pub fn number(self) -> u32 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }

    /// The rules that a policy names.
    ///
    /// # Errors
    /// [`ChainRulesError`]. Rules that are not understood are never passed over.
    pub fn of_policy(text: &str) -> Result<Self, ChainRulesError> {
        let mut named = text.lines().filter_map(|line| line.strip_prefix(LINE_PREFIX));
        let Some(first) = named.next() else { return Ok(Self::V1) };
        if named.next().is_some() {
            return Err(ChainRulesError::Twice);
        }
        match first {
            "2" => Ok(Self::V2),
            other => Err(ChainRulesError::Unknown(other.to_owned())),
        }
    }

    /// The line for a policy; empty for the first rules, which no policy names.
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
