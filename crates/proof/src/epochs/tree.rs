//! The policy chains of all groups of a service.

use super::{PolicyChain, PolicyChainError};
use crate::{GroupId, Policy, PolicyError, SentRequest, shard};

/// One [`PolicyChain`] for each group, or only one if there are no groups. This is what a policy
/// file holds. Select a group's chain first: no group has a say in another's.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PolicyTree {
    /// The oldest known policy, or the bundle of those.
    pub(super) root: Policy,
    pub(super) chains: Vec<PolicyChain>,
}

impl From<PolicyChain> for PolicyTree {
    fn from(chain: PolicyChain) -> Self {
        Self { root: chain.first().clone(), chains: vec![chain] }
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
        if self.has_changes() { self.join(PolicyChain::newest) } else { Ok(self.root.clone()) }
    }

    /// The chain of the log with this origin.
    #[must_use]
    pub fn for_origin(&self, origin: &str) -> Option<&PolicyChain> {
        self.chains.iter().find(|it| it.newest().origin_text() == origin)
    }

    /// A group's chain, or the only one of a service without groups.
    #[must_use]
    pub fn for_group(&self, group: Option<GroupId>) -> Option<&PolicyChain> {
        self.chains.iter().find(|it| it.newest().group() == group)
    }

    /// The chain of the group that may answer a request.
    #[must_use]
    pub fn for_request(&self, request: &SentRequest) -> Option<&PolicyChain> {
        let first = self.chains.first()?;
        let Some(shard) = first.newest().shard() else { return Some(first) };
        let hash = shard::hash(&shard.rule.tenant(&request.path, &request.fields)?);
        self.chains.iter().find(|it| it.newest().group().is_some_and(|it| it.owns_hash(hash)))
    }

    /// Merges each of the other's chains into that of its group, as [`PolicyChain::merge`] does.
    ///
    /// # Errors
    /// As there, and nothing changes then. A chain that shares no policy is ignored, unless all do.
    pub fn merge(&mut self, other: &Self) -> Result<(), PolicyChainError> {
        let (mut merged, mut is_related) = (self.clone(), false);
        for chain in &mut merged.chains {
            match other.for_origin(chain.newest().origin_text()).map(|it| chain.merge(it)) {
                Some(Ok(())) => is_related = true,
                None | Some(Err(PolicyChainError::Unrelated)) => {}
                Some(Err(error)) => return Err(error),
            }
        }
        if !merged.chains.iter().map(PolicyChain::first).eq(self.root.parts()) {
            merged.root = merged.join(PolicyChain::first)?;
        }
        *self = merged;
        is_related.then_some(()).ok_or(PolicyChainError::Unrelated)
    }

    /// Trusts a chain instead of the one with the same first policy.
    #[must_use]
    pub fn replacing(mut self, chain: PolicyChain) -> Self {
        if let Some(own) = self.chains.iter_mut().find(|it| it.first() == chain.first()) {
            *own = chain;
        }
        self
    }

    fn join(&self, select: impl Fn(&PolicyChain) -> &Policy) -> Result<Policy, PolicyError> {
        match &self.chains[..] {
            [only] if !self.root.witnesses().is_empty() => Ok(select(only).clone()),
            all => Policy::bundle(&all.iter().map(select).cloned().collect::<Vec<_>>()),
        }
    }
}
