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

use crate::{
    message::Message,
    port::{Effect, Record},
    recovery::rejoin::Rejoining,
    replica::{Effects, Replica},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_protocol::{Protocol, To};
use quorate_types::{Batch, Digest, Moment, ReplicaId};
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
enum Turn {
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
    fn new(others: usize, disks: Disks, nonce: Digest) -> Self {
        let (heard, remembered_by) = (BTreeMap::new(), BTreeSet::new());
        Self { others, disks, heard, remembered_by, is_lost: false, nonce }
    }

    fn greeting(&self, to: ReplicaId, votes: bool) -> Greeting {
        let remembers = self.disks.others.get(&to).copied();
        Greeting { disk: self.disks.own, remembers, votes }
    }

    /// Takes a greeting, at a replica without votes; `true` if there is more to write down.
    fn hear(&mut self, from: ReplicaId, greeting: Greeting) -> bool {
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
    fn unlink(&mut self, replica: ReplicaId) {
        self.heard.remove(&replica);
    }

    fn turn(&self) -> Turn {
        let is_known = self.remembered_by.len() == self.others;
        match self.is_lost {
            true => Turn::Rejoin,
            false if is_known && self.disks.others.len() == self.others => Turn::Begin,
            false => Turn::Wait,
        }
    }

    /// How many replicas greeted, and how many disks are written down.
    pub(crate) fn held(&self) -> [usize; 2] {
        [self.heard.len().max(self.remembered_by.len()), self.disks.others.len()]
    }
}

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// Takes what the vote log says of disks, in a cluster that begins so. `true` if this replica
    /// has to ask the others whether this is the first start: it has no vote log, and nothing
    /// that only a replica has which began.
    pub(crate) fn set_out(
        &mut self,
        known: Option<Disks>,
        (may_be_first, log_size): (bool, u64),
        nonce: Digest,
        out: &mut Effects<P>,
    ) -> bool {
        if !self.config.bootstrap {
            return false;
        }
        let asks = may_be_first && (known.is_some() || log_size <= 1);
        let is_new = known.is_none();
        let disks = known.unwrap_or(Disks { own: nonce, others: BTreeMap::new() });
        let others = self.config.committee.n().saturating_sub(1);
        self.bootstrap = Some(Bootstrap::new(others, disks, nonce));
        if asks && is_new {
            self.write_disks_down(out);
        }
        asks
    }

    /// Whether it is still open whether this is the first start.
    pub(crate) fn waits_for_first_start(&self) -> bool {
        self.bootstrap.is_some() && !self.votes && self.rejoining.is_none()
    }

    /// Who has to come before the cluster can begin; `None` where that is no question.
    pub(crate) fn missing_at_first_start(&self) -> Option<Vec<ReplicaId>> {
        let bootstrap = self.bootstrap.as_ref().filter(|_| self.waits_for_first_start())?;
        let me = self.config.me;
        let is_missing = |it: &ReplicaId| *it != me && !bootstrap.heard.contains_key(it);
        Some(self.config.committee.replicas().filter(is_missing).collect())
    }

    /// Makes durable which disks are known. The log forgets what is old, so this is said again
    /// whenever it does.
    pub(crate) fn write_disks_down(&self, out: &mut Effects<P>) {
        if let Some(bootstrap) = &self.bootstrap {
            let record = Record::Disks(bootstrap.disks.clone());
            out.push(Effect::Persist { slot: None, record });
        }
    }

    /// Greets all others, as long as this replica does not vote.
    pub(crate) fn greet(&self, out: &mut Effects<P>) {
        let Some(bootstrap) = self.bootstrap.as_ref().filter(|_| !self.votes) else { return };
        for peer in self.config.committee.replicas().filter(|it| *it != self.config.me) {
            let message = Message::Greeting(bootstrap.greeting(peer, false));
            out.push(Effect::Send { to: To::One(peer), message });
        }
    }

    /// The link to a replica broke.
    pub(crate) fn unlinked(&mut self, peer: ReplicaId) {
        if let Some(bootstrap) = &mut self.bootstrap {
            bootstrap.unlink(peer);
        }
    }

    pub(crate) fn greeted(
        &mut self,
        at: Moment,
        from: ReplicaId,
        greeting: Greeting,
        out: &mut Effects<P>,
    ) {
        let Some(bootstrap) = &mut self.bootstrap else { return };
        if self.votes {
            if !greeting.votes {
                let message = Message::Greeting(bootstrap.greeting(from, true));
                out.push(Effect::Send { to: To::One(from), message });
            }
            return;
        }
        let is_news = bootstrap.hear(from, greeting);
        let (turn, nonce) = (bootstrap.turn(), bootstrap.nonce);
        if is_news {
            self.write_disks_down(out);
            self.greet(out);
        }
        match turn {
            Turn::Begin if self.rejoining.is_none() => self.vote_from_here(at, None, out),
            Turn::Rejoin if self.rejoining.is_none() => {
                out.push(Effect::DiskLost);
                self.rejoining = Some(Rejoining::new(nonce));
                self.tick(at, out);
            }
            Turn::Begin | Turn::Rejoin | Turn::Wait => {}
        }
    }
}

#[cfg(test)]
mod tests;
