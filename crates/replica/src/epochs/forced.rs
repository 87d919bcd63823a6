//! The end slot of a recovery, which no engine has ordered.
//!
//! It has only the policy entry, and leaves the state as it is. So it follows from the last
//! certificate alone.

use quorate_proof::{
    Entry, EntryKind, NextEpoch, engine_digest, node_hash, root_from_path, state_digest,
};
use quorate_types::{Epoch, Head, StableCertificate, StateRecord, UnixMillis};

/// The record after the slot. It names the next policy, whose members sign it.
pub(crate) fn record_after(last: &StateRecord, next: &NextEpoch) -> StateRecord {
    StateRecord {
        slot: last.slot.next(),
        next_index: last.next_index.next(),
        time: UnixMillis(last.time.0.saturating_add(1)),
        engine: engine_digest(&next.digest(), ""),
        ..*last
    }
}

/// The certificate that ends `epoch` after a verified one. It still lacks its cosignatures.
#[must_use]
pub fn end_after(
    last: &StableCertificate,
    epoch: Epoch,
    next: &NextEpoch,
) -> Option<StableCertificate> {
    let record = record_after(&StateRecord { epoch, ..last.record }, next);
    let index = last.record.next_index;
    let kind = EntryKind::Policy(next.digest());
    let entry = Entry { index, epoch, time: record.time, state: state_digest(&record), kind };
    // The last leaf completes a subtree, which is the new leaf's lowest sibling.
    let (inside, above) = last.path.split_at_checked(index.0.trailing_zeros() as usize)?;
    let leaf = Entry::parse(last.entry_and_engine().0).ok()?.leaf();
    let path = [&[inside.iter().fold(leaf, |right, left| node_hash(left, &right))], above].concat();
    let size = record.next_index.0;
    let head = Head { size, root: root_from_path(&entry.leaf(), index.0, size, &path)? };
    Some(StableCertificate {
        head,
        cosignatures: Vec::new(),
        last_entry: entry.text(),
        path,
        record,
    })
}
