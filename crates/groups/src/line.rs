//! The lines in the ordering group's policy that name the groups which it serves, and the
//! line with a group's vote keys.
//!
//! # Format
//!
//! Under `ring`, the ordering group's policy has one line for each first group. The digest and the
//! keys are in lower-case hex, and the keys are in the order of the members' ids.
//!
//! ```text
//! # quorate-ring/1 GROUP POLICY-DIGEST WINDOW TERM-BLOCKS VOTE-KEY..
//! ```
//!
//! These lines never change. From epoch 1 on, a group's own policy has its keys, as
//! `# quorate-votes/1 VOTE-KEY..`.

use quorate_crypto::{VerifierError, VoteKeys};
use quorate_proof::{CommentKind, GroupId, Policy};
use quorate_protocol::ring::rules::RingSettings;
use quorate_types::{Committee, Digest, FaultModel, PublicKey};
use std::fmt;

/// `GROUP POLICY-DIGEST WINDOW TERM-BLOCKS VOTE-KEY..`
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RingLine {
    /// The group.
    pub group: GroupId,
    /// The digest of its policy.
    pub policy: Digest,
    /// Its window.
    pub window: u64,
    /// The number of blocks in each of its terms.
    pub term_blocks: u64,
    /// The vote key of each member.
    pub vote_keys: Vec<PublicKey>,
}

/// Why the ordering group cannot serve its groups.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RingError {
    /// A line is malformed, or repeats a group.
    #[error("the policy of the ordering group describes a group wrongly, or twice")]
    Line,
    /// A group's vote keys are unusable.
    #[error(transparent)]
    Keys(#[from] VerifierError),
}

impl RingLine {
    /// Reads what `Display` writes, and nothing else.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let line = Self {
            group: GroupId::parse(words.next()?)?,
            policy: Digest(hex(words.next()?)?),
            window: words.next()?.parse().ok()?,
            term_blocks: words.next()?.parse().ok()?,
            vote_keys: words.map(|it| hex(it).map(PublicKey)).collect::<Option<_>>()?,
        };
        (line.window > 0 && line.term_blocks > 0 && line.to_string() == text).then_some(line)
    }

    /// Returns the lines in the ordering group's policy.
    ///
    /// # Errors
    /// [`RingError::Line`] if one is malformed, or if the groups do not divide the tenants.
    pub fn all(policy: &Policy) -> Result<Vec<Self>, RingError> {
        let lines = CommentKind::RING.values(policy.text());
        let lines: Option<Vec<_>> = lines.map(Self::parse).collect();
        lines
            .filter(|all| GroupId::is_partition(all.iter().map(|it| it.group)))
            .ok_or(RingError::Line)
    }

    pub(crate) fn into_group(self) -> Result<crate::RingGroup, RingError> {
        let Self { group, policy, window, term_blocks, vote_keys } = self;
        let n = u16::try_from(vote_keys.len()).unwrap_or(u16::MAX);
        let committee = Committee::new(n, FaultModel::Hybrid).map_err(|_| RingError::Line)?;
        Ok(crate::RingGroup {
            id: group,
            policy,
            keys: VoteKeys::Ed25519(vote_keys),
            settings: RingSettings { committee, window, term_blocks },
        })
    }
}

impl fmt::Display for RingLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.group, self.policy, self.window, self.term_blocks)?;
        self.vote_keys.iter().try_for_each(|key| write!(f, " {key}"))
    }
}

/// The line that a `ring` group's policy has from epoch 1 on. The ordering group reads no config.
pub fn votes_line(keys: impl IntoIterator<Item = PublicKey>) -> String {
    CommentKind::VOTES.line(Vec::from_iter(keys.into_iter().map(|it| it.to_string())).join(" "))
}

pub(crate) fn vote_keys(policy: &Policy) -> Option<Vec<PublicKey>> {
    let keys = CommentKind::VOTES.values(policy.text()).next()?;
    keys.split(' ').map(|it| hex(it).map(PublicKey)).collect()
}

fn hex(text: &str) -> Option<[u8; 32]> {
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..64).step_by(2).map(byte).collect::<Option<Vec<_>>>()?.try_into().ok()
}
