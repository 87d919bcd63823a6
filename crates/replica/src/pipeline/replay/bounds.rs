//! Smaller bounds of the replay table, so that a test can cross them.
//!
//! The bounds decide answers and state roots, so they are written into the policy as a comment:
//!
//! ```text
//! # quorate-replay-table/1 KEY_WINDOW REPLAY_TABLE_MAX
//! ```
//!
//! The policy's hash is entry 0 of the log. So all replicas have the same bounds, an existing chain
//! keeps its bounds, and an audit knows them. A policy without the line has those of its rules.

use quorate_proof::CommentKind;

/// The bounds that a policy states.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StatedBounds {
    /// For how many entries a request is remembered.
    pub window: u64,
    /// The most signed requests that are remembered.
    pub signed_max: usize,
}

impl StatedBounds {
    /// Reads the bounds from a policy's text. Returns `None` if it states none.
    #[must_use]
    pub fn parse(policy: &str) -> Option<Self> {
        let line = CommentKind::REPLAY_TABLE.values(policy).next()?;
        let (window, signed_max) = line.split_once(' ')?;
        Some(Self { window: window.parse().ok()?, signed_max: signed_max.parse().ok()? })
    }

    /// The line for a policy.
    #[must_use]
    pub fn line(self) -> String {
        CommentKind::REPLAY_TABLE.line(format_args!("{} {}", self.window, self.signed_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_with_two_numbers_states_bounds() {
        let bounds = StatedBounds { window: 7, signed_max: 8 };
        assert_eq!(StatedBounds::parse(&format!("log x\n{}", bounds.line())), Some(bounds));
        for rest in ["", "7", "7 ", " 7", "7 8 9", "-1 2", "99999999999999999999 1", "é 1"] {
            assert_eq!(StatedBounds::parse(&CommentKind::REPLAY_TABLE.line(rest)), None, "{rest}");
        }
    }
}
