//! The current members of each group. The ordering group's policy names the first ones, and its
//! state has those of later epochs (rule `one-successor`).
//!
//! # Rule `one-successor`
//!
//! A group's epoch ends only once, or a tenant could have two owners. So the ordering group takes
//! the first proof of that end, and no later poll of that epoch. The next members start only when a
//! group record names their policy. If a group is lost, the ordering group's operators may close
//! it, and then no proof ends its epoch. They may also name one recovery from a backup, and then
//! only that recovery does.

use crate::{
    history::load,
    line::{RingError, vote_keys},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claims, Domain, Verifier, VoteKeys};
use quorate_proof::{GroupId, GroupOrigin, Origin, Policy, PolicyChain, PolicyTree};
use quorate_protocol::{ring::rules::RingSettings, wire::RingRequest};
use quorate_service::State;
use quorate_types::{Committee, Digest, FaultModel, PublicKey, Slot, Wire};
use std::{collections::BTreeMap, sync::Arc};

/// What the ordering group knows of one group.
#[derive(Clone, Debug)]
pub struct RingGroup {
    /// The group.
    pub id: GroupId,
    /// The digest of its policy.
    pub policy: Digest,
    /// Its members' vote keys.
    pub keys: VoteKeys,
    /// Its size, window and length of terms.
    pub settings: RingSettings,
}

/// A group in one epoch.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) of: RingGroup,
    pub(crate) domain: Domain,
    /// This judges votes exactly as the members do, so it never refuses one that they accepted.
    verifier: Verifier,
}

impl Group {
    pub(crate) fn has_signed(&self, request: &RingRequest) -> bool {
        let mut claims = Vec::new();
        request.claims(&self.domain, &mut claims);
        self.verifier.check(&claims)
    }
}

#[derive(BorshDeserialize, BorshSerialize)]
enum Stored {
    Members { policy: Digest, keys: Vec<PublicKey> },
    Split,
}

/// A verified end of a group's current epoch.
pub(crate) struct Succession {
    pub(crate) ended: GroupId,
    pub(crate) end_slot: Slot,
    /// If it is a recovery, the digest of its policy.
    pub(crate) recovery: Option<Digest>,
    pub(crate) successors: Vec<(Group, Vec<PublicKey>)>,
}

impl Succession {
    pub(crate) fn store(&self, state: &mut State) {
        state.put(key_of(self.ended), Stored::Split.to_wire());
        for (Group { of, .. }, keys) in &self.successors {
            state.put(
                key_of(of.id),
                Stored::Members { policy: of.policy, keys: keys.clone() }.to_wire(),
            );
        }
    }
}

#[derive(Debug)]
pub(crate) struct Roster {
    ordering: Policy,
    first: BTreeMap<GroupId, Arc<Group>>,
    /// Saves parsing keys. An entry counts only while the state names its policy.
    cache: BTreeMap<GroupId, Arc<Group>>,
}

impl Roster {
    pub(crate) fn new(ordering: &Policy, groups: &[RingGroup]) -> Result<Self, RingError> {
        let mut roster =
            Self { ordering: ordering.clone(), first: BTreeMap::new(), cache: BTreeMap::new() };
        for it in groups {
            roster.first.insert(
                it.id,
                roster.build(it.clone(), Domain::new(&roster.origin(it.id)))?.into(),
            );
        }
        Ok(roster)
    }

    /// The first epoch of a group, or of its ancestor.
    pub(crate) fn first(&self, id: GroupId) -> Option<&Arc<Group>> {
        self.first.range(..=id).next_back().map(|it| it.1).filter(|it| id.is_within(it.of.id))
    }

    /// Returns `None` for a group that has split, or does not exist yet.
    pub(crate) fn current(&mut self, state: &State, id: GroupId) -> Option<Arc<Group>> {
        let Some(stored) = load(state, &key_of(id)) else { return self.first.get(&id).cloned() };
        let Stored::Members { policy, keys } = stored else { return None };
        if self.cache.get(&id).is_none_or(|it| it.of.policy != policy) {
            self.cache.insert(id, self.later(id, policy, keys)?.into());
        }
        self.cache.get(&id).cloned()
    }

    /// Verifies a chain of one proof, which must be the `recovery` if one is awaited. With
    /// `rewinds`, that may follow any policy of the group.
    pub(crate) fn succession(
        &mut self,
        state: &State,
        ended: GroupId,
        text: &str,
        recovery: Option<Digest>,
        rewinds: bool,
    ) -> Option<Succession> {
        let current = self.current(state, ended)?;
        // Anybody can make a chain with many valid signatures, so this comes first.
        let (root, proof) = PolicyTree::peek(text)?;
        let follows = root == current.of.policy || rewinds && recovery.is_some();
        if !follows || proof.is_recovery().then(|| proof.next.digest()) != recovery {
            return None;
        }
        let tree = PolicyTree::parse(text, &current.verifier).ok()?;
        if root != current.of.policy && tree.root().group() != Some(ended) {
            return None;
        }
        let successor = |chain: &PolicyChain| {
            let keys = vote_keys(chain.newest())
                .filter(|it| it.len() == chain.newest().witnesses().len())?;
            Some((self.later(chain.group(), chain.newest().digest(), keys.clone())?, keys))
        };
        let successors = tree.chains().iter().map(successor).collect::<Option<_>>()?;
        Some(Succession { ended, end_slot: proof.certificate.slot(), recovery, successors })
    }

    fn later(&self, id: GroupId, policy: Digest, keys: Vec<PublicKey>) -> Option<Group> {
        let first = &self.first(id)?.of;
        let committee = Committee::new(keys.len().try_into().ok()?, FaultModel::Hybrid).ok()?;
        let keys = match first.keys {
            VoteKeys::Ed25519(_) => VoteKeys::Ed25519(keys),
            VoteKeys::Mac(it) => VoteKeys::Mac(it),
        };
        let of =
            RingGroup { id, policy, keys, settings: RingSettings { committee, ..first.settings } };
        self.build(of, Domain::of_later_epoch(&self.origin(id), &policy)).ok()
    }

    fn build(&self, of: RingGroup, domain: Domain) -> Result<Group, RingError> {
        Ok(Group {
            verifier: Verifier::for_votes(of.settings.committee, &of.keys, self.ordering.clone())?,
            of,
            domain,
        })
    }

    fn origin(&self, group: GroupId) -> String {
        GroupOrigin {
            base: Origin { model: FaultModel::Hybrid, ..self.ordering.origin().clone() },
            group,
        }
        .to_string()
    }
}

fn key_of(group: GroupId) -> String {
    format!("members/{group}")
}
