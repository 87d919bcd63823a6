//! Who has which id in an epoch. A plan names each member by one number, but its id may change.
//!
//! A simulated membership config lists the seats. An exempt new member takes over the machine of
//! the one that it replaces, with an empty disk, and inherits its number and its role.

use super::cluster::{Cluster, policy_of};
use crate::faults::members::Change;
use quorate_crypto::{Cosigner, Domain, VoteSigner};
use quorate_groups::votes_line;
use quorate_proof::{
    ChainRules, EpochKind, GroupId, MembershipLine, NextEpoch, Policy, PolicyChain, PolicyTree,
    Successor, sha256,
};
use quorate_replica::epochs::committee_of;
use quorate_types::{Committee, Epoch, PublicKey, ReplicaId};
use std::sync::Arc;

/// Keys that are made for epoch `e` have numbers from `e` times this on.
const KEYS_PER_EPOCH: u16 = 500;

/// After a split, a run follows the half that owns this key.
pub(crate) const FOLLOWED_KEY: &str = "k0";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Seat {
    /// The member's number in the plan.
    pub(crate) holder: ReplicaId,
    /// The numbers of its first keys, and of its current ones.
    first_keys: u16,
    keys: u16,
}

impl Seat {
    pub(crate) fn first(holder: ReplicaId) -> Self {
        Self::new(holder, Epoch(0))
    }

    fn new(holder: ReplicaId, epoch: Epoch) -> Self {
        let keys = holder.0 + KEYS_PER_EPOCH * u16::try_from(epoch.0).unwrap_or(0);
        Self { holder, first_keys: keys, keys }
    }

    fn all_in(next: &NextEpoch) -> Vec<Self> {
        next.successors.iter().flat_map(Self::listed_by).collect()
    }

    fn listed_by(successor: &Successor) -> Vec<Self> {
        let numbers: Vec<u16> =
            successor.config.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        numbers
            .as_chunks()
            .0
            .iter()
            .map(|&[holder, first_keys, keys]| Self { holder: ReplicaId(holder), first_keys, keys })
            .collect()
    }
}

impl Cluster {
    pub(crate) fn epoch(&self) -> Epoch {
        self.policies.epoch()
    }

    /// After a split, an epoch's number exists in both halves.
    pub(crate) fn period(&self) -> (GroupId, Epoch) {
        (self.policies.group(), self.epoch())
    }

    /// The same cluster, with a policy that names its rules.
    pub(crate) fn for_splits(self) -> Option<Self> {
        if self.policy.group().is_some() {
            return Some(self);
        }
        let policy =
            Policy::parse(&[ChainRules::NEWEST.policy_line(), self.policy.text()].concat()).ok()?;
        let policies = PolicyChain::of(policy.clone()).ok()?.into();
        self.engine.has_groups().then_some(Self { policy, policies, ..self })
    }

    /// The chain in which a member of this cluster goes on.
    pub(crate) fn branch_of<'a>(
        &self,
        holder: ReplicaId,
        tree: &'a PolicyTree,
    ) -> Option<&'a PolicyChain> {
        let key = self.keys.cosigner(self.id_of(holder).unwrap_or_default()).public();
        tree.for_member(self.policies.group(), &key)
    }

    /// Whether the group owns the tenant of a path.
    pub(crate) fn serves(&self, path: &str) -> bool {
        self.policy
            .shard()
            .is_none_or(|it| it.rule.tenant(path, &[]).is_some_and(|tenant| it.group.owns(&tenant)))
    }

    pub(crate) fn holder(&self, id: ReplicaId) -> ReplicaId {
        self.seats.get(id.position()).map_or(id, |it| it.holder)
    }

    pub(crate) fn id_of(&self, holder: ReplicaId) -> Option<ReplicaId> {
        if self.seats.get(holder.position()).is_some_and(|it| it.holder == holder) {
            return Some(holder);
        }
        (0..).map(ReplicaId).zip(&self.seats).find(|(_, it)| it.holder == holder).map(|it| it.0)
    }

    fn seat_of(&self, holder: ReplicaId) -> Option<Seat> {
        self.id_of(holder).map(|id| self.seats[id.position()])
    }

    /// Whether a member has the same keys in both clusters.
    pub(crate) fn shares(&self, holder: ReplicaId, other: &Self) -> bool {
        self.seat_of(holder).is_some_and(|it| other.seat_of(holder) == Some(it))
    }

    /// The id of a member that was set up in the cluster `configured`, unless it was removed.
    pub(crate) fn find(&self, holder: ReplicaId, configured: &Self) -> Option<ReplicaId> {
        let is_same = self.seat_of(holder)?.first_keys == configured.seat_of(holder)?.first_keys;
        self.id_of(holder).filter(|_| is_same)
    }

    fn with_seats(&self, seats: Vec<Seat>) -> Self {
        Self {
            keys: self.keys.with_numbers(seats.iter().map(|it| it.keys).collect()),
            seats,
            ..self.clone()
        }
    }

    /// The same cluster in the newest epoch of a chain, unless that is no later.
    pub(crate) fn at(self: &Arc<Self>, policies: &PolicyChain) -> Arc<Self> {
        let Some(last) =
            policies.successors().next_back().filter(|_| policies.epoch() > self.epoch())
        else {
            return self.clone();
        };
        Arc::new(Self {
            committee: committee_of(policies.newest()).unwrap_or(self.committee),
            policy: policies.newest().clone(),
            domain: Domain::of(policies.newest()),
            policies: Arc::new(policies.clone()),
            ..self.with_seats(Seat::listed_by(last))
        })
    }

    /// The key that a proposal gives to a member who rotates its keys.
    pub(super) fn next_cosigner(&self, holder: ReplicaId, next: &NextEpoch) -> Option<Cosigner> {
        let own = self.seat_of(holder)?;
        let seat = Seat::all_in(next)
            .into_iter()
            .find(|it| it.first_keys == own.first_keys && *it != own)?;
        Some(self.keys.with_numbers(vec![seat.keys]).cosigner(ReplicaId(0)).clone())
    }

    /// The same epoch with a proposal's learners.
    pub(super) fn with_learners(&self, next: &NextEpoch) -> Self {
        let learners = Seat::all_in(next).into_iter().filter(|it| self.id_of(it.holder).is_none());
        self.with_seats(self.seats.iter().copied().chain(learners).collect())
    }

    /// New members take the free ids first, and then the last members do.
    pub(super) fn propose(&self, change: &Change) -> Option<NextEpoch> {
        let (epoch, mut seats) = (self.epoch().next(), self.seats.clone());
        if let Some(holder) = change.replaces {
            seats[self.id_of(holder)?.position()] = Seat::new(holder, epoch);
        }
        if let Some(holder) = change.rotates {
            seats[self.id_of(holder)?.position()].keys = Seat::new(holder, epoch).keys;
        }
        seats.extend(change.adds.iter().map(|it| Seat::new(*it, epoch)));
        for holder in &change.removes {
            seats.swap_remove(seats.iter().position(|it| it.holder == *holder)?);
        }
        if change.sibling.is_empty() {
            let successor = self.successor(change, seats, self.policy.group())?;
            return Some(NextEpoch { kind: EpochKind::Next, successors: vec![successor] });
        }

        let half = |group: GroupId| {
            let own = seats.iter().filter(|it| {
                change.sibling.contains(&it.holder) != group.owns(FOLLOWED_KEY.as_bytes())
            });
            self.successor(change, own.copied().collect(), Some(group))
        };
        let successors =
            self.policies.group().children()?.into_iter().map(half).collect::<Option<_>>()?;
        Some(NextEpoch { kind: EpochKind::Split, successors })
    }

    fn votes_line(&self, committee: Committee) -> String {
        let key = |id| match self.keys.vote_signer(id) {
            VoteSigner::Ed25519(key) => key.public(),
            VoteSigner::Mac { .. } => PublicKey([0; 32]),
        };
        self.ordering
            .as_ref()
            .map(|_| votes_line(committee.replicas().map(key)))
            .unwrap_or_default()
    }

    pub(super) fn successor(
        &self,
        change: &Change,
        seats: Vec<Seat>,
        group: Option<GroupId>,
    ) -> Option<Successor> {
        let line = |Seat { holder, first_keys, keys }: &Seat| {
            format!("{} {first_keys} {keys}\n", holder.0)
        };
        let config: String = seats.iter().map(line).collect();
        let committee = match self.committee.has_sites() {
            true => Some(self.committee).filter(|it| it.n() == seats.len())?,
            false => {
                Committee::new(seats.len().try_into().ok()?, self.engine.fault_model()).ok()?
            }
        };
        let next = self.with_seats(seats);
        let is_exempt = |it: &ReplicaId| {
            change.replaces == Some(next.holder(*it)) || change.without.contains(&next.holder(*it))
        };
        let line = MembershipLine {
            epoch: self.epoch().next(),
            kind: if group == self.policy.group() { EpochKind::Next } else { EpochKind::Split },
            previous: self.policy.digest(),
            config: sha256(config.as_bytes()),
            exempt: committee.replicas().filter(is_exempt).collect(),
        };
        let signers = policy_of(&next.keys, self.policy.origin(), committee, group)?;
        let rules = ChainRules::of_policy(self.policy.text()).ok().filter(|_| group.is_none());
        Some(Successor {
            policy: line.text()
                + &next.votes_line(committee)
                + rules.map_or("", ChainRules::policy_line)
                + signers.text(),
            config,
        })
    }
}
