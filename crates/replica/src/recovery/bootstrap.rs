//! The first start of a cluster whose members made their files by themselves.
//!
//! Nobody gives such a replica an empty vote log: whoever made one by running a command would make
//! another by running it again after a lost disk, and the old keys would vote a second time. So a
//! replica that finds no vote log asks all others which it is, the first start or a lost disk.
//!
//! A **disk** is named by a random value, which is drawn with the data folder and written down
//! before anybody hears of it.
//!
//! There is one message, [`Greeting`]: my disk, which disk of yours I have written down, and
//! whether I vote. Who does not vote sends it to all, twice a second; who votes answers it.
//!
//! | a replica without votes that | does |
//! |---|---|
//! | hears all others, over links that work | writes down each one's disk, if it knows none yet |
//! | remembers all, and all remember this disk | votes, from an empty log |
//! | meets one that remembers another disk | rejoins: it has lost its disk |
//! | meets one that votes, and remembers none | the same |
//!
//! Who rejoins ([`crate::recovery::rejoin`]) goes on greeting until it votes, so that others can begin.
//!
//! **Invariant.** A replica begins from an empty log on one disk at most, as long as one correct
//! replica beside it keeps its own disk. *Why:* when it began, all others had written that disk
//! down, and nobody writes down a second one. On a later disk it is therefore refused by whoever
//! kept his, and all must agree. Who rejoined after a loss of his own remembers nobody, votes, and
//! so refuses, too.
//!
//! Beside its keys a replica notes that it has voted ([`crate::Recovered::has_voted`]). With that
//! note it never asks. So not even a loss of all data at once lets old keys begin anew.
//!
//! **Progress.** Nothing is written down before all are there. So a member may come weeks later,
//! and any may be set up anew meanwhile. Once all are there, one disk may be lost at any moment:
//! the others begin without it, and it rejoins.
//!
//! The tests go through every state of three replicas with lost disks, crashes, and messages that
//! come late, twice or never.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

/// What replicas say to each other until they vote.
#[derive(
    BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd,
)]
pub struct Greeting {
    /// The sender's disk.
    pub disk: Digest,
    /// The receiver's disk, as the sender has written it down.
    pub remembers: Option<Digest>,
    /// Whether the sender votes.
    pub votes: bool,
}

/// The disks that a replica has written down, in its vote log.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Disks {
    /// Its own.
    pub own: Digest,
    /// The first one of each other replica that it heard of when all were there.
    pub others: BTreeMap<ReplicaId, Digest>,
}

/// What is to be done by a replica without votes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StartAction {
    /// Wait for others.
    Wait,
    /// Vote, from an empty log.
    Begin,
    /// Rejoin: the disk was lost.
    Rejoin,
}

/// See the module.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Bootstrap {
    /// How many other replicas there are.
    others: usize,
    disks: Disks,
    /// Who greeted this process, over a link that works, and from which disk.
    heard: BTreeMap<ReplicaId, Digest>,
    /// Who remembers this disk.
    remembered_by: BTreeSet<ReplicaId>,
    is_lost: bool,
    /// This start's random value, for a rejoin.
    nonce: Digest,
}

impl Bootstrap {
    pub(super) fn new(others: usize, disks: Disks, nonce: Digest) -> Self {
        let (heard, remembered_by) = (BTreeMap::new(), BTreeSet::new());
        Self { others, disks, heard, remembered_by, is_lost: false, nonce }
    }

    pub(super) fn disks(&self) -> &Disks {
        &self.disks
    }

    pub(super) fn nonce(&self) -> Digest {
        self.nonce
    }

    pub(super) fn has_heard(&self, peer: ReplicaId) -> bool {
        self.heard.contains_key(&peer)
    }

    pub(super) fn greeting(&self, to: ReplicaId, votes: bool) -> Greeting {
        let remembers = self.disks.others.get(&to).copied();
        Greeting { disk: self.disks.own, remembers, votes }
    }

    /// Takes a greeting, at a replica without votes; `true` if there is more to write down.
    pub(super) fn hear(&mut self, from: ReplicaId, greeting: Greeting) -> bool {
        self.heard.insert(from, greeting.disk);
        match greeting.remembers {
            Some(disk) if disk == self.disks.own => {
                self.remembered_by.insert(from);
            }
            Some(_) => self.is_lost = true,
            None => self.is_lost |= greeting.votes,
        }
        if self.heard.len() < self.others || self.disks.others.len() == self.others {
            return false;
        }
        for (replica, disk) in &self.heard {
            self.disks.others.entry(*replica).or_insert(*disk);
        }
        true
    }

    /// The link to a replica broke: it may come back on another disk.
    pub(super) fn unlink(&mut self, replica: ReplicaId) {
        self.heard.remove(&replica);
    }

    pub(super) fn action(&self) -> StartAction {
        let is_known = self.remembered_by.len() == self.others;
        match self.is_lost {
            true => StartAction::Rejoin,
            false if is_known && self.disks.others.len() == self.others => StartAction::Begin,
            false => StartAction::Wait,
        }
    }

    /// How many replicas greeted, and how many disks are written down.
    pub(crate) fn held(&self) -> [usize; 2] {
        [self.heard.len().max(self.remembered_by.len()), self.disks.others.len()]
    }
}

#[cfg(test)]
mod tests;
