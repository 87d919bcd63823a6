//! Checks what a log stores beside its entries, and finds from where it can be replayed.
//!
//! No exchange's hash covers its client's signature. With a slot's opening, the signatures must
//! produce the state digest in its entries. Pruning removes both, and entries that were fetched
//! from a pruned log lack both, so the check resumes at the seal after such a gap.

use super::BackupError;
use quorate_ledger::{Disk, LogReader};
use quorate_proof::{Entry, EntryKind, state_digest};
use quorate_replica::{Signatures, entries::lacks_exchange, signatures::record_of};
use quorate_types::{Index, LogItem, UnixMillis};

/// The check of a log's items, in order.
pub(super) struct ItemCheck<'a, D> {
    reader: &'a LogReader<D>,
    /// No entry from this one on is known to be incomplete.
    complete_from: u64,
    /// `None` in a gap.
    signatures: Option<Signatures>,
    /// The time of the slot whose opening is still missing. All entries of a slot share one time.
    open_slot: Option<UnixMillis>,
}

impl<'a, D: Disk> ItemCheck<'a, D> {
    pub(super) fn new(reader: &'a LogReader<D>) -> Self {
        let complete_from = reader.pruned_below();
        let signatures = (complete_from == 0).then_some(Signatures::NONE);
        Self { reader, complete_from, signatures, open_slot: None }
    }

    pub(super) fn add(&mut self, item: &LogItem) -> Result<(), BackupError> {
        let entry = Entry::parse(&item.entry)
            .map_err(|error| BackupError::NotCertified(format!("an entry: {error}")))?;
        let wrong = |what| Err(BackupError::NotCertified(format!("entry {}: {what}", entry.index)));
        if entry.index.0 < self.complete_from {
            return Ok(());
        }
        if item.exchange.is_some() && !matches!(entry.kind, EntryKind::Exchange(_)) {
            return wrong("it answers no request, but has one");
        }
        if self.open_slot.take().is_some_and(|time| time != entry.time) {
            self.signatures = None;
        }
        self.resume_at(entry.index.0);
        if lacks_exchange(item) {
            self.signatures = None;
        }
        let Some(signatures) = &mut self.signatures else { return Ok(()) };
        let request = item.exchange.as_ref().map(|exchange| &exchange.request);
        if let Some(signature) = request.and_then(|request| request.signature.as_ref()) {
            signatures.add(entry.index, signature);
        }
        let Some(opening) = item.opening else {
            // The genesis entry belongs to no slot.
            self.open_slot = (entry.index > Index(0)).then_some(entry.time);
            return Ok(());
        };
        if state_digest(&record_of(&entry, &opening, *signatures)) != entry.state {
            return wrong("the clients' signatures and the opening are not those of its state");
        }
        Ok(())
    }

    /// Returns the entry from which all items are complete and checked.
    pub(super) fn finish(mut self, size: u64) -> Result<u64, BackupError> {
        if size <= self.complete_from {
            return Ok(self.complete_from);
        }
        self.resume_at(size);
        if self.signatures.is_none() || self.open_slot.is_some() {
            let reason = "a slot lacks its requests or its opening, and no seal follows";
            return Err(BackupError::NotCertified(reason.to_owned()));
        }
        Ok(self.complete_from)
    }

    /// Ends a gap, if there is a seal before this entry.
    fn resume_at(&mut self, index: u64) {
        if self.signatures.is_none()
            && let Some(seal) = self.reader.seal_up_to(index)
            && seal.size == index
        {
            self.signatures = Some(Signatures::from_digest(seal.signatures));
            self.complete_from = index;
        }
    }
}
