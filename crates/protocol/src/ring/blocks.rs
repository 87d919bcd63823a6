//! The blocks that a member holds, at most one for each height.

use crate::wire::{Command, Payload, digest_of};
use quorate_types::{Digest, Slot};
use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

struct Block<C: Command> {
    payload: Payload<C>,
    bytes: usize,
    is_persisted: bool,
}

/// Holds blocks. An empty block takes no space: every member knows it by its digest.
pub(super) struct Blocks<C: Command> {
    held: BTreeMap<Slot, Block<C>>,
    empty: Digest,
}

impl<C: Command> Blocks<C> {
    pub(super) fn new() -> Self {
        Self { held: BTreeMap::new(), empty: digest_of::<C>(None) }
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn insert(&mut self, slot: Slot, digest: Digest, command: Option<Arc<C>>) {
        if let Some(command) = command {
            let bytes = borsh::object_length(&command).unwrap_or(0);
            let payload = Payload { slot, command, digest };
            self.held.insert(slot, Block { payload, bytes, is_persisted: false });
        }
    }

    pub(super) fn has(&self, slot: Slot, digest: Digest) -> bool {
        digest == self.empty || self.payload(slot, digest).is_some()
    }

    pub(super) fn payload(&self, slot: Slot, digest: Digest) -> Option<&Payload<C>> {
        self.held.get(&slot).map(|it| &it.payload).filter(|it| it.digest == digest)
    }

    pub(super) fn command(&self, slot: Slot, digest: Digest) -> Option<Arc<C>> {
        self.payload(slot, digest).map(|it| Arc::clone(&it.command))
    }

    /// Notes that a block is in the vote log. Returns it if it was not there before.
    pub(super) fn mark_persisted(&mut self, slot: Slot, digest: Digest) -> Option<Payload<C>> {
        let block = self.held.get_mut(&slot).filter(|it| it.payload.digest == digest)?;
        (!std::mem::replace(&mut block.is_persisted, true)).then(|| block.payload.clone())
    }

    pub(super) fn sizes_above(&self, slot: Slot) -> impl Iterator<Item = usize> {
        self.held.range(slot.next()..).map(|(_, it)| it.bytes)
    }

    pub(super) fn keep(&mut self, slots: &RangeInclusive<Slot>) {
        self.held.retain(|slot, _| slots.contains(slot));
    }
}
