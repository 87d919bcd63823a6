//! The checks before signing that keep a Byzantine peer from getting an honest sequencer convicted.
//!
//! 1. **One order per term.** A sequencer seals only in the newest term that the base layer
//!    reported, and never in a term during which it started or rolled back.
//! 2. **Its outcomes are the quorum's.** Besides the records, two facts determine them: whether a
//!    forced request is waiting, and whether a record's time is too far ahead. A sequencer gets
//!    both from the base layer, never from its peer.

use super::{Role, Sequencer};
use crate::{
    layer::AHEAD_MS_MAX,
    port::{Effect, Piece},
    record::{ClaimedRecord, RecordRequest},
    thresholds::INLINE_BYTES_MAX,
};
use quorate_proof::receipt::{Seal, Word};
use quorate_types::{Index, Request};

/// The most forced requests that are fetched, or kept, for the peer's records.
const FETCHED_MAX: usize = 256;

impl Sequencer {
    /// Whether the sequencer may seal in the newest term that it knows.
    pub(super) fn may_seal(&self) -> bool {
        self.closed_term.is_some_and(|closed| closed < self.base.layer().term)
    }

    /// The text that a non-leader signs when it hands over records. It differs from a seal's text,
    /// because the records may belong to an abandoned order.
    pub(super) fn tail_text(&self, seal: &Seal) -> String {
        format!("quorate-tail/1\n{}", seal.text(Word::Seal, self.cx.origin()))
    }

    /// Whether a piece has the kind of peer signature that this sequencer's role requires.
    pub(super) fn is_signed(&self, piece: &Piece) -> bool {
        let is_valid = |text: String| self.is_signed_by_peer(&text, &piece.signature);
        is_valid(piece.seal.text(Word::Seal, self.cx.origin()))
            || self.role != Role::Following && is_valid(self.tail_text(&piece.seal))
    }

    /// Whether the replicas will execute a piece's new records as this sequencer would. If so, adds
    /// their forced requests to the piece. If that is unknown, it asks the base layer, and then
    /// requests the records again.
    pub(super) fn can_verify(&mut self, piece: &mut Piece, new: &[Option<ClaimedRecord>]) -> bool {
        let latest = self.base.agreed_time(&self.cx).0.saturating_add(AHEAD_MS_MAX / 2);
        let mut referenced = Vec::new();
        for (record, _) in new.iter().flatten() {
            if record.time.0 > latest {
                self.base.read(&mut self.cx);
                return false;
            }
            let RecordRequest::Forced(entry) = record.request else { continue };
            if referenced.len() >= FETCHED_MAX
                || referenced.contains(&entry)
                || self.chain.has_forced(entry)
            {
                return false;
            }
            referenced.push(entry);
        }
        referenced.iter().for_each(|entry| self.fetch_for_peer(*entry));
        let size = |entry| self.fetched.get(entry).map(Request::bytes);
        let Some(sizes) = referenced.iter().map(size).collect::<Option<Vec<_>>>() else {
            return false;
        };
        // A leader ends a piece there, so that it fits into one record of the write-ahead log.
        if sizes.iter().rev().skip(1).sum::<usize>() > INLINE_BYTES_MAX {
            return false;
        }
        piece.forced = referenced.iter().filter_map(|it| self.fetched.remove_entry(it)).collect();
        true
    }

    /// Fetches a forced request that the peer's records refer to, unless it is known.
    pub(super) fn fetch_for_peer(&mut self, entry: Index) {
        let is_wanted = !self.fetched.contains_key(&entry) && self.fetching.len() < FETCHED_MAX;
        if is_wanted && self.fetching.insert(entry) {
            self.cx.effects.push(Effect::FetchForced(entry));
        }
    }

    /// Stores a forced request that the peer's records refer to. `None` if it is not waiting.
    pub(super) fn store_fetched(&mut self, entry: Index, request: Option<Request>) {
        let Some(request) = request else { return self.base.read(&mut self.cx) };
        self.fetched.insert(entry, request);
        if self.fetched.len() > FETCHED_MAX {
            self.fetched.pop_first();
        }
        if matches!(self.role, Role::Following | Role::Looking(_)) {
            self.request_records();
        }
    }
}
