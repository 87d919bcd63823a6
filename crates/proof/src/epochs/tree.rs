//! The policy chains of all groups of a service.

use super::{PolicyChain, PolicyChainError};
use crate::{GroupId, Policy, PolicyError, SentRequest, shard};
use quorate_types::PublicKey;

/// One [`PolicyChain`] for each group, or only one if there are no groups. This is what a policy
/// file holds. Select a group's chain first: no group has a say in another's.
///
/// A group that has split is replaced by its halves, whose chains both begin with its epochs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PolicyTree {
    /// The oldest known policy, or the bundle of those.
    pub(super) root: Policy,
    pub(super) chains: Vec<PolicyChain>,
}

impl From<PolicyChain> for PolicyTree {
    fn from(chain: PolicyChain) -> Self {
        Self { root: chain.first().clone(), chains: with_siblings(vec![chain]) }
    }
}

impl PolicyTree {
    /// Starts at a trusted policy or bundle.
    ///
    /// # Errors
    /// If a membership line is invalid.
    pub fn of(root: Policy) -> Result<Self, PolicyChainError> {
        let chains = root.parts().iter().cloned().map(PolicyChain::of).collect::<Result<_, _>>()?;
        Ok(Self { root, chains })
    }

    /// The policy or the bundle at which it starts.
    #[must_use]
    pub fn root(&self) -> &Policy {
        &self.root
    }

    /// The chains, in the order of their groups.
    #[must_use]
    pub fn chains(&self) -> &[PolicyChain] {
        &self.chains
    }

    /// Whether it has any epoch proof.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        self.chains.iter().any(|it| it.end().is_some())
    }

    /// The newest policy, or the bundle of those.
    ///
    /// # Errors
    /// If the groups' policies make no bundle. One captured group can cause that.
    pub fn current(&self) -> Result<Policy, PolicyError> {
        if self.has_changes() {
            self.join(self.chains.iter().map(PolicyChain::newest))
        } else {
            Ok(self.root.clone())
        }
    }

    /// Like [`Self::current`], but the result's text can be parsed again.
    ///
    /// # Errors
    /// Also if two groups list one key. Only their chains show that each has decided on it.
    pub fn current_for_file(&self) -> Result<Policy, PolicyError> {
        Policy::parse(self.current()?.text())
    }

    /// The chain of the log with this origin. After a split, it is that of the first half.
    #[must_use]
    pub fn for_origin(&self, origin: &str) -> Option<&PolicyChain> {
        self.chains.iter().find(|chain| chain.policies().any(|it| it.origin_text() == origin))
    }

    /// A group's chain, or the only one of a service without groups.
    #[must_use]
    pub fn for_group(&self, group: Option<GroupId>) -> Option<&PolicyChain> {
        self.chains.iter().find(|it| it.newest().group() == group)
    }

    /// The chain of the group that may answer a request. If none may, it is one whose policies
    /// refuse the request, except those from before the first split.
    #[must_use]
    pub fn for_request(&self, request: &SentRequest) -> &PolicyChain {
        let first = &self.chains[0];
        let tenant =
            first.newest().shard().and_then(|it| it.rule.tenant(&request.path, &request.fields));
        tenant.and_then(|it| self.for_tenant(&it)).unwrap_or(first)
    }

    /// The chain of the group that owns a tenant.
    #[must_use]
    pub fn for_tenant(&self, tenant: &[u8]) -> Option<&PolicyChain> {
        let hash = shard::hash(tenant);
        self.chains.iter().find(|it| it.group().owns_hash(hash))
    }

    /// The chain in which a cosigner key goes on from a group: at each split, the half that lists
    /// it, or else the first.
    #[must_use]
    pub fn for_member(&self, mut group: GroupId, key: &PublicKey) -> Option<&PolicyChain> {
        loop {
            let chain = self.overlapping(group).next()?;
            if group.is_within(chain.group()) {
                return Some(chain);
            }
            let Some([first, second]) = group.children() else {
                return Some(chain);
            };
            let begun = self
                .overlapping(second)
                .next()
                .and_then(|it| it.policies().find(|it| it.group() == Some(second)));
            group =
                if begun.is_some_and(|policy| policy.witnesses().iter().any(|it| it.key == *key)) {
                    second
                } else {
                    first
                };
        }
    }

    /// The chain of a group, or that of its ancestor, or those of its descendants.
    pub fn overlapping(&self, group: GroupId) -> impl Iterator<Item = &PolicyChain> {
        self.chains.iter().filter(move |it| it.group().overlaps(group))
    }

    /// Merges each of the other's chains into that of its group, as [`PolicyChain::merge`] does.
    /// It also takes the recoveries that the ordering group names.
    ///
    /// # Errors
    /// As there, and nothing changes then. A chain that shares no policy is ignored, unless all do.
    pub fn merge(&mut self, other: &Self) -> Result<(), PolicyChainError> {
        let mut merged = self.clone();
        if let Some(order) = other.for_group(Some(GroupId::ORDER)) {
            let _ = merged.merge_up_to_recoveries(&order.clone().into());
        }
        // A replacement settles a fork.
        let mut result = merged.merge_up_to_recoveries(other);
        for chain in &other.chains {
            for recovery in chain.proofs().filter(|it| it.is_recovery()) {
                if merged
                    .adopt(recovery, |it| it.turned_to(chain, recovery.certificate.record.epoch))
                {
                    result = merged.merge_up_to_recoveries(other);
                }
            }
        }
        result.map(|()| *self = merged)
    }

    /// Like [`Self::merge`], but also takes each recovery of `other` that continues this tree.
    /// Anybody can make a recovery, so `other` must be as trusted as a policy file.
    ///
    /// # Errors
    /// As [`Self::merge`].
    pub fn merge_trusted(&mut self, other: &Self) -> Result<(), PolicyChainError> {
        self.merge(other)?;
        for theirs in &other.chains {
            let mut longer = theirs.clone();
            let is_continued = |own: &PolicyChain| {
                own.epoch() < theirs.epoch()
                    && theirs.at(own.epoch()) == Some(own.newest())
                    && longer.merge(own).is_ok()
            };
            if self.overlapping(theirs.group()).any(is_continued) {
                *self = self.clone().replacing(longer);
            }
        }
        Ok(())
    }

    fn merge_up_to_recoveries(&mut self, other: &Self) -> Result<(), PolicyChainError> {
        let mut chains = Vec::new();
        let mut is_related = false;
        for own in &self.chains {
            let mut branches = Vec::new();
            for theirs in other.overlapping(own.group()) {
                let mut merged = own.clone();
                match merged.merge(theirs) {
                    Ok(()) => branches.push(merged),
                    Err(PolicyChainError::Unrelated) => {}
                    Err(error) => return Err(error),
                }
            }
            is_related |= !branches.is_empty();
            chains.extend(if branches.is_empty() { vec![own.clone()] } else { branches });
        }
        chains.dedup_by_key(|it| it.group());
        let chains = with_siblings(chains);
        let mut roots = Vec::from_iter(chains.iter().map(PolicyChain::first));
        roots.dedup();
        if !roots.iter().copied().eq(self.root.parts()) {
            self.root = self.join(roots.into_iter()).map_err(|_| PolicyChainError::Unrelated)?;
        }
        self.chains = chains;
        is_related.then_some(()).ok_or(PolicyChainError::Unrelated)
    }

    /// Trusts a chain instead of those of its group, if it has the same first policy.
    #[must_use]
    pub fn replacing(mut self, chain: PolicyChain) -> Self {
        if self.chains.iter().any(|it| it.first() == chain.first()) {
            self.chains.retain(|it| !it.group().overlaps(chain.group()));
            self.chains.push(chain);
            self.chains = with_siblings(self.chains);
        }
        self
    }

    /// Trusts the newest policies as if the user had given them. Earlier keys can then prove no
    /// fork.
    #[must_use]
    pub fn settled(mut self) -> Self {
        self.chains.iter_mut().for_each(|it| it.given = it.epoch());
        self
    }

    fn join<'a>(&self, parts: impl Iterator<Item = &'a Policy>) -> Result<Policy, PolicyError> {
        match &Vec::from_iter(parts.cloned())[..] {
            [only] if only.group().is_none() || !self.root.witnesses().is_empty() => {
                Ok(only.clone())
            }
            all => Policy::bundle_verified(all),
        }
    }
}

/// Sorts chains, and adds the other half of each split for which there is none.
fn with_siblings(mut chains: Vec<PolicyChain>) -> Vec<PolicyChain> {
    for position in 0..chains.len() {
        let is_missing =
            |half: &PolicyChain| chains.iter().all(|it| !it.group().overlaps(half.group()));
        chains.extend(Vec::from_iter(chains[position].siblings().filter(is_missing)));
    }
    chains.sort_by_key(PolicyChain::group);
    chains
}
