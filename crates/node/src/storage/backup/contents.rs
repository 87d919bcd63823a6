//! Finds out whether a backup can rebuild the state at its last head without any peer.

use super::{BackupError, Folders, items::ItemCheck, last_usable, newest_snapshot, with_stored};
use quorate_ledger::{Disk, Log};
use quorate_proof::{ChainRules, Policy, PolicyChain};
use quorate_replica::{checkpoints::PackedState, deploy};
use quorate_types::{Digest, Index};

/// What a backup's log and snapshot offer.
#[derive(Clone, Debug)]
pub struct Contents {
    /// The size of the last usable head.
    pub size: u64,
    /// The policy in force at that head. Only its members can prove a state.
    pub policy: Policy,
    /// The log can be replayed from this entry on.
    pub complete_from: u64,
    /// The size of the log at the snapshot, if there is one.
    pub snapshot: Option<u64>,
    /// The versions that the replayable entries deploy.
    pub deployed: Vec<(Index, Digest)>,
}

impl Contents {
    /// Reads a backup, and checks its log as a copy would. Only an audit checks its exchanges.
    pub fn read<D: Disk>(from: &Folders<D>, known: &PolicyChain) -> Result<Self, BackupError> {
        let reader = Log::open(from.log.clone(), from.owner)?.log.reader();
        let policies = with_stored(known, &from.log)?;
        let size = last_usable(&reader, &policies, &from.log)?.head.size;
        let rules = ChainRules::of_policy(policies.first().text()).unwrap_or_default();
        let (mut check, mut deployed) = (ItemCheck::new(&reader), Vec::new());
        let first = reader.pruned_below();
        for (index, item) in (first..size).zip(reader.items(Index(first))?) {
            let item = item?;
            check.add(&item)?;
            let version = item.exchange.and_then(|exchange| deploy::decided(rules, &exchange));
            deployed.extend(version.map(|version| (Index(index), version)));
        }
        Ok(Self {
            size,
            policy: policies.up_to(size).newest().clone(),
            complete_from: check.finish(size)?,
            snapshot: newest_snapshot(from)?.map(|snapshot| snapshot.log_size),
            deployed,
        })
    }

    /// Whether the log has every request.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.complete_from <= 1
    }

    /// Whether the log continues a state that replaces the entries before `next`. A later state
    /// belongs to discarded history, or to the other half of a split.
    #[must_use]
    pub fn continues(&self, next: u64) -> bool {
        (self.complete_from..=self.size).contains(&next)
    }

    /// Checks that the last head can be reached. `states` is `None` for a service without
    /// instances.
    pub fn check_reach(&self, states: Option<&[PackedState]>) -> Result<(), BackupError> {
        let fits = |state: &PackedState| self.continues(state.next.0);
        if self.is_whole() {
            return Ok(());
        }
        let lacks = |missing| Err(BackupError::LacksState { from: self.complete_from, missing });
        if !self.snapshot.is_some_and(|size| self.continues(size)) {
            return lacks("snapshot");
        }
        if states.is_some_and(|states| !states.iter().any(fits)) {
            return lacks("state of the program");
        }
        Ok(())
    }
}
