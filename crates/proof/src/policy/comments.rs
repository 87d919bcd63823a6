//! The lines of a policy that other C2SP verifiers skip as comments:
//!
//! ```text
//! # quorate-KIND/VERSION
//! # quorate-KIND/1 VALUE
//! ```
//!
//! This module knows the kinds, and the form of their lines. A kind's owner parses the value, and
//! decides whether an unknown version or a repeated line is an error.

use super::bundle::own_lines;
use std::fmt::Display;

const PREFIX: &str = "# quorate-";

/// The word that says what a comment states.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct CommentKind(&'static str);

/// A comment of Quorate in a policy.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Comment<'a> {
    /// The line's number, from 1.
    pub number: usize,
    kind: &'a str,
    /// Everything after the slash: the version, and any value.
    pub rest: &'a str,
}

impl CommentKind {
    /// A member's key for aggregate proofs.
    pub const AGGREGATE: Self = Self("aggregate");
    /// A rule about the service's responses.
    pub const ANSWERS: Self = Self("answers");
    /// A group that the ordering group has closed.
    pub const CLOSED: Self = Self("closed");
    /// The version of the stricter rules.
    pub const HARDENING: Self = Self("hardening");
    /// A sequencer.
    pub const LAYER2: Self = Self("layer2");
    /// The positions between checkpoints of layer 2.
    pub const LAYER2_CHECKPOINTS: Self = Self("layer2-checkpoints");
    /// A former sequencer.
    pub const LAYER2_REMOVED: Self = Self("layer2-removed");
    /// The highest version of layer 2.
    pub const LAYER2_RULES: Self = Self("layer2-rules");
    /// The epoch, and how it began.
    pub const MEMBERSHIP: Self = Self("membership");
    /// The policy that replaces a lost group.
    pub const REPLACED: Self = Self("replaced");
    /// The bounds of the replay table.
    pub const REPLAY_TABLE: Self = Self("replay-table");
    /// The version of the rules for signed requests.
    pub const REQUESTS: Self = Self("requests");
    /// That a named recovery may begin in any epoch of its group.
    pub const REWINDS: Self = Self("rewinds");
    /// A group that the ordering group serves.
    pub const RING: Self = Self("ring");
    /// The version of the chain's rules.
    pub const RULES: Self = Self("rules");
    /// A route that belongs to no tenant.
    pub const SHARED: Self = Self("shared");
    /// The number of sites.
    pub const SITES: Self = Self("sites");
    /// Where a request names its tenant.
    pub const TENANT: Self = Self("tenant");
    /// The members' vote keys.
    pub const VOTES: Self = Self("votes");

    /// Returns a policy's comments of this kind, in any version.
    pub fn find(self, policy: &str) -> impl Iterator<Item = Comment<'_>> {
        Comment::all(policy).filter(move |it| it.is(self))
    }

    /// Returns the rest of each such comment. Of a bundle, only the first part counts.
    pub(crate) fn own(self, policy: &str) -> impl Iterator<Item = &str> {
        own_lines(policy)
            .filter_map(split)
            .filter_map(move |(kind, rest)| (kind == self.0).then_some(rest))
    }

    /// Returns the values of a policy's comments of this kind in version 1.
    pub fn values(self, policy: &str) -> impl Iterator<Item = &str> {
        self.find(policy).filter_map(Comment::value)
    }

    /// Writes the line for a value, in version 1.
    #[must_use]
    pub fn line(self, value: impl Display) -> String {
        format!("{PREFIX}{}/1 {value}\n", self.0)
    }

    /// Writes the line that names only a version.
    #[must_use]
    pub fn version_line(self, version: u32) -> String {
        format!("{PREFIX}{}/{version}\n", self.0)
    }
}

impl<'a> Comment<'a> {
    /// Returns a policy's comments of all kinds, in order.
    pub fn all(policy: &'a str) -> impl Iterator<Item = Self> {
        (1..).zip(policy.lines()).filter_map(|(number, line)| {
            split(line).map(|(kind, rest)| Self { number, kind, rest })
        })
    }

    /// Whether the comment is of this kind.
    #[must_use]
    pub fn is(self, kind: CommentKind) -> bool {
        self.kind == kind.0
    }

    /// The value, if the comment has one and is in version 1.
    #[must_use]
    pub fn value(self) -> Option<&'a str> {
        self.rest.strip_prefix("1 ")
    }
}

fn split(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix(PREFIX)?.split_once('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Released verifiers compare each line with a fixed prefix. This tries all lines of five
    /// pieces.
    #[test]
    fn a_line_counts_exactly_if_it_has_the_prefix_of_its_kind() {
        let pieces = ["", PREFIX, "layer2", "-removed", "/", "1 ", "12", " ", "é"];
        for choice in 0..pieces.len().pow(5) {
            let line: String =
                (0..5).map(|at| pieces[choice / pieces.len().pow(at) % pieces.len()]).collect();
            let policy = format!("log x\r\n{line}\r\n");
            let found = CommentKind::LAYER2.find(&policy).map(|it| (it.number, it.rest));
            assert!(
                found.eq(line.strip_prefix("# quorate-layer2/").map(|rest| (2, rest))),
                "{line}"
            );
            let value = CommentKind::LAYER2.values(&policy).next();
            assert_eq!(value, line.strip_prefix("# quorate-layer2/1 "));
            assert!(value.is_none_or(|it| CommentKind::LAYER2.line(it) == format!("{line}\n")));
        }
    }
}
