//! Lost groups, which the ordering group closes and replaces (rule `one-successor`).
//!
//! ```text
//! # quorate-closed/1 GROUP
//! # quorate-replaced/1 GROUP POLICY-DIGEST
//! ```

use super::{EpochProof, PolicyChain, PolicyTree};
use crate::{
    CommentKind, GroupId,
    text::{base64, base64_array},
};
use quorate_types::{
    Digest,
    bug::{Bug, seeded},
};

/// What the ordering group's policy says about lost groups.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LostGroups {
    /// The groups whose order and policy are final.
    pub closed: Vec<GroupId>,
    /// All replacements so far, oldest first, each with the digest of its recovery's policy.
    pub replaced: Vec<(GroupId, Digest)>,
}

impl LostGroups {
    /// Reads the ordering group's policy. Malformed lines say nothing.
    #[must_use]
    pub fn of(ordering_policy: &str) -> Self {
        let group = |name| GroupId::parse(name).filter(|it| *it != GroupId::ORDER);
        let replaced = |line| {
            str::split_once(line, ' ')
                .and_then(|(name, digest)| Some((group(name)?, Digest(base64_array(digest)?))))
        };
        Self {
            closed: CommentKind::CLOSED.values(ordering_policy).filter_map(group).collect(),
            replaced: CommentKind::REPLACED.values(ordering_policy).filter_map(replaced).collect(),
        }
    }

    /// The lines that [`Self::of`] reads.
    #[must_use]
    pub fn policy_lines(&self) -> String {
        let closed = self.closed.iter().map(|it| CommentKind::CLOSED.line(it));
        closed
            .chain(
                self.replaced.iter().map(|it| {
                    CommentKind::REPLACED.line(format_args!("{} {}", it.0, base64(it.1.0)))
                }),
            )
            .collect()
    }

    /// Whether a group is closed, itself or as the half of a closed one.
    #[must_use]
    pub fn is_closed(&self, group: GroupId) -> bool {
        self.closed.iter().any(|it| group.is_within(*it))
    }

    /// The last replacement of a group or of an ancestor.
    #[must_use]
    pub fn replacement(&self, group: GroupId) -> Option<Digest> {
        self.replaced.iter().rfind(|it| group.is_within(it.0)).map(|it| it.1)
    }
}

impl PolicyTree {
    /// What the ordering group's newest policy says, if there is one.
    #[must_use]
    pub fn lost_groups(&self) -> LostGroups {
        self.for_group(Some(GroupId::ORDER))
            .map(|it| LostGroups::of(it.newest().text()))
            .unwrap_or_default()
    }

    /// Takes a recovery that the ordering group names, unless this tree has it or a later one. That
    /// drops any rival. `extend` leads from the known chain to the recovery, if that is valid.
    pub(super) fn adopt(
        &mut self,
        recovery: &EpochProof,
        extend: impl Fn(&PolicyChain) -> Option<PolicyChain>,
    ) -> bool {
        let replaced = self.lost_groups().replaced;
        let epoch = recovery.certificate.record.epoch;
        let digest = recovery.next.digest();
        let Some(position) = replaced.iter().rposition(|it| it.1 == digest) else { return false };
        let group = replaced[position].0;
        let is_held = |(group, digest): &(GroupId, Digest)| {
            self.overlapping(*group)
                .take(1)
                .flat_map(PolicyChain::policies)
                .any(|it| it.digest() == *digest)
        };
        if replaced[position..].iter().filter(|it| it.0.overlaps(group)).any(is_held) {
            return false;
        }
        let known = self
            .overlapping(group)
            .next()
            .filter(|it| it.epoch() == epoch || !seeded(Bug::RivalOutlivesReplacement));
        let Some(chain) = known
            .filter(|it| it.group().is_within(group))
            .and_then(extend)
            .filter(|it| it.group() == group)
        else {
            return false;
        };
        *self = self.clone().replacing(chain.through(epoch.next()));
        true
    }
}
