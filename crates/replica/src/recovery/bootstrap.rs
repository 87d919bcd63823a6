//! The first start of a cluster whose members created their files separately.
//!
//! No command gives such a replica an empty vote log. An operator could run that command again
//! after a lost disk, and the old keys would then vote twice. So a replica without a vote log asks
//! all peers whether this is the first start or a lost disk.
//!
//! A random value names each **disk**. The replica draws it with the data folder, and persists it
//! before it tells any peer.
//!
//! There is one message, [`Greeting`]. It holds the sender's disk, the receiver's disk as the
//! sender has recorded it, and whether the sender votes. A replica that does not vote sends it to
//! all twice per second, and a replica that votes answers it.
//!
//! | when a replica without votes | it |
//! |---|---|
//! | hears all peers over working links | records each peer's disk, unless it has recorded one already |
//! | has recorded all peers, and all have recorded its disk | votes, from an empty log |
//! | hears a peer that has recorded another disk for it | rejoins, because it has lost its disk |
//! | hears a peer that votes and has recorded no disk for it | rejoins too |
//!
//! A rejoining replica ([`crate::rejoin`]) keeps greeting until it votes, so that peers can begin.
//!
//! **Invariant.** A replica begins from an empty log on at most one disk, as long as one correct
//! peer keeps its own disk. When the replica began, all peers had recorded its disk, and no peer
//! records a second one. So a peer that kept its disk refuses a later one, and all peers must
//! agree. A peer that rejoined after its own loss has recorded nothing and votes, so it refuses
//! too.
//!
//! A replica also notes beside its keys that it has voted ([`crate::Recovered::has_voted`]), and
//! then never asks. So old keys cannot begin again even if all replicas lose their data at once.
//!
//! **Progress.** No replica records a peer's disk before all are present. So a member may come
//! weeks later, and any member may be set up again until then. Once all are present, one disk may
//! be lost at any moment: the others begin without it, and its replica rejoins.
//!
//! The tests visit every state of three replicas with lost disks, crashes, and messages that arrive
//! late, twice or never.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

/// The message that replicas exchange until they vote.
#[derive(
    BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd,
)]
pub struct Greeting {
    /// The sender's disk.
    pub disk: Digest,
    /// The receiver's disk, as the sender has recorded it.
    pub remembers: Option<Digest>,
    /// Whether the sender votes.
    pub votes: bool,
}

/// The disks that a replica has recorded in its vote log.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Disks {
    /// The replica's own disk.
    pub own: Digest,
    /// Each peer's disk at the first moment when all peers were present.
    pub others: BTreeMap<ReplicaId, Digest>,
}

/// What a replica without votes must do next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StartAction {
    /// Wait for peers.
    Wait,
    /// Vote, from an empty log.
    Begin,
    /// Rejoin, because the disk was lost.
    Rejoin,
}

/// Finds out from peers' greetings whether this is the first start or a lost disk.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Bootstrap {
    /// The number of peers.
    others: usize,
    disks: Disks,
    /// The peers that have greeted this process over a working link, with their disks.
    greeted_by: BTreeMap<ReplicaId, Digest>,
    /// The peers that have recorded this replica's disk.
    remembered_by: BTreeSet<ReplicaId>,
    is_lost: bool,
    /// This start's random value, for a rejoin.
    nonce: Digest,
}

impl Bootstrap {
    pub(super) fn new(others: usize, disks: Disks, nonce: Digest) -> Self {
        let greeted_by = BTreeMap::new();
        let remembered_by = BTreeSet::new();
        Self { others, disks, greeted_by, remembered_by, is_lost: false, nonce }
    }

    pub(super) fn check_invariants(&self) {
        let is_recorded = self.disks.others.len() >= self.others;
        assert!(
            self.greeted_by.len() < self.others || is_recorded,
            "all peers' disks are recorded once all have greeted"
        );
    }

    pub(super) fn disks(&self) -> &Disks {
        &self.disks
    }

    pub(super) fn nonce(&self) -> Digest {
        self.nonce
    }

    pub(super) fn has_heard(&self, peer: ReplicaId) -> bool {
        self.greeted_by.contains_key(&peer)
    }

    pub(super) fn greeting(&self, to: ReplicaId, votes: bool) -> Greeting {
        let remembers = self.disks.others.get(&to).copied();
        Greeting { disk: self.disks.own, remembers, votes }
    }

    /// Takes a greeting at a replica without votes. Returns whether there are new disks to persist.
    pub(super) fn on_greeting(&mut self, from: ReplicaId, greeting: Greeting) -> bool {
        self.greeted_by.insert(from, greeting.disk);
        match greeting.remembers {
            Some(disk) if disk == self.disks.own => {
                self.remembered_by.insert(from);
            }
            Some(_) => self.is_lost = true,
            None => self.is_lost |= greeting.votes,
        }
        if self.greeted_by.len() < self.others || self.disks.others.len() == self.others {
            return false;
        }
        for (replica, disk) in &self.greeted_by {
            self.disks.others.entry(*replica).or_insert(*disk);
        }
        true
    }

    /// Forgets a peer whose link broke, because it may come back with another disk.
    pub(super) fn on_link_down(&mut self, replica: ReplicaId) {
        self.greeted_by.remove(&replica);
    }

    pub(super) fn action(&self) -> StartAction {
        let is_known = self.remembered_by.len() == self.others;
        match self.is_lost {
            true => StartAction::Rejoin,
            false if is_known && self.disks.others.len() == self.others => StartAction::Begin,
            false => StartAction::Wait,
        }
    }

    /// The number of peers that have greeted, and the number of recorded disks.
    pub(crate) fn sizes(&self) -> [usize; 2] {
        [self.greeted_by.len().max(self.remembered_by.len()), self.disks.others.len()]
    }
}

#[cfg(test)]
mod tests;
