//! The line `# quorate-membership/1 EPOCH KIND PREVIOUS CONFIG [EXEMPT..]` of a policy.

use super::{EpochKind, PolicyChainError};
use crate::{
    CommentKind, Policy,
    text::{base64, base64_array, number},
};
use quorate_types::{Digest, Epoch, ReplicaId};

/// What a policy says about its place in a chain. The first policy has no such line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MembershipLine {
    /// The policy's epoch, from 1.
    pub epoch: Epoch,
    /// How it follows from the previous policy.
    pub kind: EpochKind,
    /// The digest of the previous policy.
    pub previous: Digest,
    /// The digest of the membership config.
    pub config: Digest,
    /// The members that need not be ready when the epoch begins, in ascending order.
    pub exempt: Vec<ReplicaId>,
}

impl MembershipLine {
    /// Reads a policy's line, if it has one.
    ///
    /// # Errors
    /// If the line is repeated, malformed, or has an unknown version or kind.
    pub fn of(policy: &Policy) -> Result<Option<Self>, PolicyChainError> {
        let mut lines = CommentKind::MEMBERSHIP.own(policy.text());
        let Some(first) = lines.next() else { return Ok(None) };
        let line = if lines.next().is_none() { Self::read(first) } else { None };
        line.map(Some).ok_or(PolicyChainError::Membership)
    }

    /// A policy's epoch.
    ///
    /// # Errors
    /// As [`Self::of`].
    pub fn epoch_of(policy: &Policy) -> Result<Epoch, PolicyChainError> {
        Ok(Self::of(policy)?.map_or(Epoch(0), |line| line.epoch))
    }

    /// The line, with its newline.
    #[must_use]
    pub fn text(&self) -> String {
        let previous = base64(self.previous.0);
        let config = base64(self.config.0);
        let exempt: Vec<_> = self.exempt.iter().map(|it| format!(" {it}")).collect();
        CommentKind::MEMBERSHIP.line(format_args!(
            "{} {} {previous} {config}{}",
            self.epoch,
            self.kind.word(),
            exempt.concat()
        ))
    }

    fn read(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix("1 ")?.split(' ');
        let replica = |word: &str| number(word.strip_prefix('r')?)?.try_into().ok().map(ReplicaId);
        let line = Self {
            epoch: Epoch(number(words.next()?)?),
            kind: EpochKind::parse(words.next()?)?,
            previous: Digest(base64_array(words.next()?)?),
            config: Digest(base64_array(words.next()?)?),
            exempt: words.map(replica).collect::<Option<_>>()?,
        };
        (line.epoch > Epoch(0) && line.exempt.is_sorted_by(|a, b| a < b)).then_some(line)
    }
}
