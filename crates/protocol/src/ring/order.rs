//! The proven group records that a member holds.

use crate::{ordering::Window, wire::GroupRecord};
use quorate_crypto::ProvenRecord;
use quorate_types::{Digest, ReplicaId, Slot, View};
use std::{collections::BTreeMap, sync::Arc};

/// The newest record, and the older ones that name blocks in the window.
#[derive(Default)]
pub(super) struct Order {
    by_height: BTreeMap<Slot, (GroupRecord, Arc<ProvenRecord>)>,
}

impl Order {
    pub(super) fn len(&self) -> usize {
        self.by_height.len()
    }

    pub(super) fn newest(&self) -> Option<&GroupRecord> {
        self.by_height.values().next_back().map(|it| &it.0)
    }

    pub(super) fn newest_proof(&self) -> Option<Arc<ProvenRecord>> {
        self.proof_up_to(Slot(u64::MAX))
    }

    /// Returns the proof of the newest record that is not above a height.
    pub(super) fn proof_up_to(&self, height: Slot) -> Option<Arc<ProvenRecord>> {
        self.by_height.range(..=height).next_back().map(|(_, it)| Arc::clone(&it.1))
    }

    pub(super) fn term(&self) -> Option<View> {
        self.newest().map(|it| it.term)
    }

    pub(super) fn leader(&self) -> Option<ReplicaId> {
        self.newest().map(|it| it.leader)
    }

    pub(super) fn height(&self) -> Slot {
        self.newest().map_or(Slot(0), |it| it.height)
    }

    pub(super) fn digest(&self, slot: Slot) -> Option<Digest> {
        self.by_height.range(slot..).next()?.1.0.digest(slot)
    }

    /// Whether a record is the newest so far, or names an unknown block that the window needs.
    pub(super) fn is_news(&self, record: &GroupRecord, window: &Window) -> bool {
        let is_needed = |slot| slot > window.committed() && window.is_known(slot);
        self.newest().is_none_or(|newest| record.is_after(newest))
            || record.blocks().any(|(slot, _)| is_needed(slot) && self.digest(slot).is_none())
    }

    /// Whether no single history has both this record and the known ones.
    pub(super) fn contradicts(&self, record: &GroupRecord) -> bool {
        record.blocks().any(|(slot, digest)| self.digest(slot).is_some_and(|it| it != digest))
            || self.newest().is_some_and(|it| {
                record.is_after(it) && record.term < it.term
                    || it.is_after(record) && it.term < record.term
            })
    }

    pub(super) fn insert(&mut self, record: GroupRecord, proof: Arc<ProvenRecord>) {
        if self.by_height.get(&record.height).is_none_or(|known| record.is_after(&known.0)) {
            self.by_height.insert(record.height, (record, proof));
        }
    }

    /// Drops the older records that name no block in the window.
    pub(super) fn prune(&mut self, window: &Window) {
        let highest = Slot(window.highest_kept().0.saturating_add(window.size()));
        let kept = window.lowest_kept()..=highest;
        let newest = self.height();
        self.by_height.retain(|height, _| *height == newest || kept.contains(height));
    }
}
