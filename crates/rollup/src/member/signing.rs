//! What a member makes sure of before it signs, so that no evidence ever holds against an honest
//! one, whatever the other member says.
//!
//! 1. **One order an epoch.** It seals only in the epoch that the base layer told it last, and
//!    never again in one during which it started or took records back.
//! 2. **Its outcomes are the quorum's.** Beside the records, two things decide them: whether a
//!    forced request waits, and whether a record's time is too far ahead. It has both from the base
//!    layer, and never from the other member.

use super::{Role, Sequencer};
use crate::{
    layer::AHEAD_MS_MAX,
    message::signers,
    port::{Effect, Piece},
    record::Asked,
};
use quorate_proof::receipt::{Seal, Word};
use quorate_types::{Index, Request};
use std::collections::BTreeSet;

/// How many forced requests are asked for, or kept, for records that the other member sent.
const VOUCHED_MAX: usize = 256;

impl Sequencer {
    /// Whether it may seal in the newest epoch that it knows.
    pub(super) fn may_seal(&self) -> bool {
        self.closed_term.is_some_and(|spent| spent < self.layer.term)
    }

    /// What a member that does not lead signs for the records that it hands over. It is no seal,
    /// since the records may be of an order that is over.
    pub(super) fn tail_text(&self, seal: &Seal) -> String {
        format!("quorate-tail/1\n{}", seal.text(Word::Seal, self.origin()))
    }

    /// Whether the other member signed a copy in the way that this member's role needs.
    pub(super) fn is_signed(&self, piece: &Piece) -> bool {
        let signatures = [(self.other(), piece.signature)];
        let is_valid =
            |text: String| !signers(&self.settings.members, &text, &signatures).is_empty();
        is_valid(piece.seal.text(Word::Seal, self.origin()))
            || self.role != Role::Following && is_valid(self.tail_text(&piece.seal))
    }

    /// Whether the replicas will execute the new records of a copy as this member would. Where that
    /// is not known, it asks the base layer, and then for the records again.
    pub(super) fn can_verify(
        &mut self,
        piece: &Piece,
        known: usize,
        out: &mut Vec<Effect>,
    ) -> bool {
        let latest = self.agreed_time().0.saturating_add(AHEAD_MS_MAX / 2);
        let (mut named, mut is_known) = (BTreeSet::new(), true);
        for bytes in piece.records.iter().skip(known) {
            let Some((record, _)) = self.chain.executor().decode(bytes) else { continue };
            if record.time.0 > latest {
                self.read_base(out);
                return false;
            }
            let Asked::Forced(entry) = record.asked else { continue };
            if !named.insert(entry) || self.chain.has_forced(entry) {
                return false;
            }
            let sent = piece
                .forced
                .iter()
                .find(|(source, _)| *source == entry)
                .map(|(_, request)| request);
            match self.fetched.get(&entry) {
                Some(request) if sent == Some(request) => {}
                Some(_) => return false,
                None => {
                    is_known = false;
                    if self.fetching.len() < VOUCHED_MAX && self.fetching.insert(entry) {
                        out.push(Effect::FetchForced(entry));
                    }
                }
            }
        }
        if is_known {
            self.fetched.retain(|entry, _| !named.contains(entry));
        }
        is_known
    }

    /// The base layer told a forced request that the other member named, or that it does not wait.
    pub(super) fn store_fetched(
        &mut self,
        entry: Index,
        request: Option<Request>,
        out: &mut Vec<Effect>,
    ) {
        let Some(request) = request else { return self.read_base(out) };
        self.fetched.insert(entry, request);
        if self.fetched.len() > VOUCHED_MAX {
            self.fetched.pop_first();
        }
        if matches!(self.role, Role::Following | Role::Looking(_)) {
            self.request_records(out);
        }
    }
}
