//! Keeps certificates valid under the chain's first policy for as long as its members allow
//! (rule `first-policy-lasts`). Clients of earlier releases know no other.

use crate::{Config, epochs::approval::is_quorum};
use quorate_proof::Policy;
use quorate_types::{ReplicaId, Signature, Slot};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a slot with a quorum waits for the first members.
pub(crate) const WAIT: Duration = Duration::from_millis(40);
/// An absent member is awaited again once its cosignatures are at most this many slots late.
const LATE_SLOTS_MAX: u64 = 8;

pub(super) struct FirstMembers {
    policy: Policy,
    /// Their ids now, and in the first policy.
    ids: BTreeMap<ReplicaId, ReplicaId>,
    absent: BTreeSet<ReplicaId>,
    /// The newest slot that has waited.
    held: Slot,
    /// The slot for which the timer runs.
    timed: Option<Slot>,
}

impl FirstMembers {
    /// Returns `None` if the members are the same, or too few of them remain.
    pub(super) fn of(config: &Config) -> Option<Box<Self>> {
        if config.committee.has_sites() {
            return None;
        }
        let policies = &config.epochs.as_ref()?.policies;
        let first = policies.first();
        let newest = policies.newest();
        let ids = crate::epochs::staying(newest, first);
        let is_useful = first.origin_text() == newest.origin_text()
            && first.witnesses() != newest.witnesses()
            && is_quorum(first, ids.values().copied());
        let absent = Default::default();
        let held = Default::default();
        let timed = Default::default();
        is_useful.then(|| Box::new(Self { policy: first.clone(), ids, absent, held, timed }))
    }

    /// Whether a slot should wait for further cosignatures.
    pub(super) fn holds(&mut self, slot: Slot, signed: &BTreeMap<ReplicaId, Signature>) -> bool {
        self.absent.retain(|it| !signed.contains_key(it));
        let suffice = |counts: &dyn Fn(&ReplicaId) -> bool| {
            is_quorum(&self.policy, self.ids.iter().filter(|it| counts(it.0)).map(|it| *it.1))
        };
        let waits =
            !suffice(&|it| signed.contains_key(it)) && suffice(&|it| !self.absent.contains(it));
        if waits {
            self.held = self.held.max(slot);
        }
        waits
    }

    /// Whether a late cosignature shows that an absent member is back.
    pub(super) fn is_back(&self, member: ReplicaId, slot: Slot, stable: Slot) -> bool {
        self.absent.contains(&member) && slot.0.saturating_add(LATE_SLOTS_MAX) >= stable.0
    }

    pub(super) fn await_again(&mut self, member: ReplicaId) {
        self.absent.remove(&member);
    }

    /// Returns whether the timer must start.
    pub(super) fn start_timer(&mut self, stable: Slot) -> bool {
        let starts = self.timed.is_none() && self.held > stable;
        self.timed = self.timed.or(starts.then_some(self.held));
        starts
    }

    pub(super) fn take_timed(&mut self) -> Option<Slot> {
        self.timed.take()
    }

    /// Stops waiting for those who have not signed.
    pub(super) fn give_up(&mut self, signed: &BTreeMap<ReplicaId, Signature>) {
        self.absent.extend(self.ids.keys().filter(|it| !signed.contains_key(it)));
    }
}
