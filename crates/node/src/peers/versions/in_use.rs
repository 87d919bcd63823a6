//! Says which versions are *in use*: the first, the one decided last, those that unpruned entries
//! decide, and those that kept states name. A store also holds versions that were never decided.

use crate::status::NodeStatus;
use quorate_host::program::ProgramPlan;
use quorate_ledger::{FileDisk, LogError, LogReader};
use quorate_proof::ChainRules;
use quorate_replica::{Deployments, deploy};
use quorate_store::states::KeptStates;
use quorate_system::locked;
use quorate_types::{Digest, Index};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

pub(crate) struct VersionsInUse {
    pub(crate) states: KeptStates,
    chain: ChainRules,
    log: LogReader<FileDisk>,
    status: Arc<NodeStatus>,
    decisions: Mutex<Decisions>,
}

/// What has been read of the log.
#[derive(Default)]
struct Decisions {
    next: u64,
    versions: BTreeMap<Index, Digest>,
}

impl VersionsInUse {
    pub(crate) fn new(
        plan: &ProgramPlan,
        chain: ChainRules,
        log: &LogReader<FileDisk>,
        status: &Arc<NodeStatus>,
    ) -> Self {
        Self {
            states: plan.store().states(),
            chain,
            log: log.clone(),
            status: Arc::clone(status),
            decisions: Mutex::default(),
        }
    }

    fn deployments(&self) -> Deployments {
        self.status.latest().replica.map(|replica| replica.deployments).unwrap_or_default()
    }

    /// Whether a version is stored, and known to be in use. This may read the log.
    pub(super) fn contains(&self, version: &Digest) -> bool {
        let versions = self.states.versions();
        if !versions.contains(version) {
            return false;
        }
        let deployments = self.deployments();
        let is_named = |decided: BTreeMap<Index, Digest>| decided.values().any(|it| it == version);
        deployments.version == Some(*version)
            || versions.stored_first() == Some(*version)
            || self.states.named_versions().is_ok_and(|named| named.contains(version))
            || self.decided(&deployments).is_ok_and(is_named)
    }

    /// Returns the versions that unpruned entries decide, up to the last of these deployments.
    pub(crate) fn decided(
        &self,
        deployments: &Deployments,
    ) -> Result<BTreeMap<Index, Digest>, LogError> {
        let mut read = locked(&self.decisions);
        let pruned = self.log.pruned_below();
        if let Some(version) = deployments.version {
            read.versions.insert(deployments.decided, version);
        }
        // A long log need not be read if every decision is known.
        if (read.versions.len() as u64) < deployments.count {
            let first = read.next.max(pruned);
            for (entry, item) in (first..deployments.decided.0).zip(self.log.items(Index(first))?) {
                let exchange = item?.exchange;
                let decided = exchange.and_then(|exchange| deploy::decided(self.chain, &exchange));
                read.versions.extend(decided.map(|version| (Index(entry), version)));
                read.next = entry + 1;
            }
        }
        Ok(read
            .versions
            .range(Index(pruned)..)
            .map(|(entry, version)| (*entry, *version))
            .collect())
    }
}
