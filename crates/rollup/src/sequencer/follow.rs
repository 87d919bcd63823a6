//! The standby executes the records that the leader ordered.

use super::{Role, Sequencer, not_leading, storage::WalRecord};
use crate::{
    answers::SealedRecords,
    layer::Step,
    message::{BaseAnswer, Evidence, SignedStep},
    port::{Effect, PeerMessage, Piece},
    record::{ClaimedRecord, RecordRequest, chain_digest, merkle_root},
    thresholds::{RECORD_BYTES_MAX, Thresholds},
    units::{Position, SealRange as _},
};
use quorate_proof::{
    Strict,
    receipt::{BatchProof, Seal, Word},
};
use quorate_types::Digest;

impl Sequencer {
    /// Becomes the peer's standby.
    pub(super) fn follow(&mut self) {
        self.step_down();
        self.role = Role::Following;
        self.request_records();
    }

    pub(super) fn request_records(&mut self) {
        if self.base.is_reading() || !self.fetching.is_empty() {
            // It sends the request once the base layer has answered.
            return;
        }
        let tip = self.chain.tip();
        self.peer.ask_records(tip, &mut self.cx);
    }

    /// Sends the peer the records that it lacks. A leader also sends it all later records.
    pub(super) fn send_missing(&mut self, next: Position, chain: &Digest) {
        let leads = self.role == Role::Leading;
        if !self.chain.has(next, chain) {
            self.peer.set_following(false);
            self.cx.send(PeerMessage::Diverged);
            return;
        }
        self.peer.set_following(leads);
        let pending = || self.pending.iter().filter(|_| leads);
        let first_pending = pending().find(|it| !it.piece.records.is_empty());
        let uncut = self.chain.tip().next - if leads { self.uncut } else { 0 };
        let until = first_pending.map_or(uncut, |it| it.piece.first);
        let mut from = next;
        while from < until {
            let next = self.chain.piece_end(from, until, &self.cx.settings.thresholds);
            let Some((piece, _)) = self.sign_piece(from, next) else { break };
            from = next;
            self.cx.effects.push(Effect::Send(piece.message()));
        }
        // Send even the pieces that the standby has, so that it seals them in this term.
        let resent = pending().flat_map(|it| [Some(it.piece.clone()), it.order_only_piece()]);
        self.cx.effects.extend(resent.flatten().map(|piece| Effect::Send(piece.message())));
    }

    /// Handles the leader's report that its records differ from the standby's.
    pub(super) fn on_diverged(&mut self) {
        if self.role != Role::Following {
            return;
        }
        if !std::mem::replace(&mut self.has_diverged, true) {
            self.role = Role::Looking(self.cx.now.0);
            self.base.read(&mut self.cx);
            return;
        }
        self.keeps_sealed_tail = self.has_sealed_tail();
        if self.keeps_sealed_tail {
            return;
        }
        self.has_diverged = false;
        self.roll_back(self.settled);
        self.request_records();
    }

    /// Whether the tail has records that both may have sealed. They may be dropped only after their
    /// deadline. A Byzantine peer can seal this sequencer's pieces in secret, so those count too
    /// while the pair's seals are valid.
    pub(super) fn has_sealed_tail(&self) -> bool {
        let mut seals = self.seals.iter().filter(|sealed| sealed.seal.next() > self.settled);
        let has_pair =
            self.base.is_paired() || self.base.layer().clock < self.base.layer().notice_end;
        let has_signed = has_pair && self.sealing.checked > self.settled;
        !self.is_void() && (has_signed || seals.any(|sealed| sealed.signatures.len() > 1))
    }

    /// Removes the records at `next` and later, and queues their requests to be ordered again.
    pub(super) fn roll_back(&mut self, next: Position) {
        if next >= self.chain.tip().next {
            return;
        }
        let Some(undone) = self.chain.rewind(next) else { return };
        // Only a later term may fill these positions again, or one term would have two orders.
        self.closed_term = self.closed_term.map(|_| self.base.layer().term);
        if self.role == Role::Leading {
            self.role = Role::Claiming;
        }
        self.answers.rewind(next);
        self.instance.roll_back(next);
        self.sealing.cancel();
        self.sealing.checked = self.sealing.checked.min(next);
        self.seals.retain(|sealed| sealed.seal.next() <= next);
        self.ordered_at.retain(|(position, _)| *position <= next);
        // Other records will take these positions, so the waiting clients must retry.
        for ticket in self.tickets.split_off(&next).into_values().flatten() {
            self.cx.effects.push(Effect::Answer(ticket, Err(not_leading())));
        }
        self.discard_pieces();
        if undone.is_empty() {
            return;
        }
        self.cx.log(format!("{} requests are ordered again", undone.len()));
        self.offers.push_undone(next, undone);
    }

    /// Discards the pending pieces, so that records without all signatures go into new ones.
    pub(super) fn discard_pieces(&mut self) {
        self.pending.clear();
        let sealed = self.seals.iter().map(|sealed| sealed.seal.next()).max();
        let sealed = sealed.unwrap_or_default().max(self.settled);
        self.uncut = self.chain.tip().next.since(sealed);
    }

    /// Checks and executes a piece from the peer.
    pub(super) fn on_piece(&mut self, mut piece: Piece) {
        let (seal, tip) = (piece.seal, self.chain.tip());
        let accepts = match self.role {
            Role::Following => seal.epoch >= self.base.layer().term,
            // A starting sequencer takes the peer's tail before it leads.
            Role::Looking(_) => true,
            _ => false,
        };
        let count = piece.records.len() as u64;
        let is_complete =
            seal.first() == piece.first && seal.first.checked_add(count) == Some(seal.next);
        let is_saved = seal.first() < self.chain.start.next && seal.next() <= self.settled;
        if !accepts || !is_complete || is_saved || !self.is_signed(&piece) {
            return;
        }
        let Some(mut leaves) = self.known_outcomes(&piece) else {
            if let Some(evidence) = self.find_evidence(&piece) {
                self.cx.effects.push(Effect::Convict(Box::new(evidence)));
            }
            // The leader answers with all its pieces, so one request per piece would multiply them.
            let is_asked = self.peer.was_just_asked(tip, &self.cx);
            if self.role == Role::Following && !is_asked {
                self.request_records();
            }
            return;
        };
        let known = leaves.len();
        if !self.has_room(&piece, known) {
            return;
        }
        let new = self.decode_piece(&piece, known);
        if !self.can_verify(&mut piece, &new) {
            return;
        }
        self.peer.note_term(seal.epoch);
        leaves.extend(self.execute_piece(&piece, new));
        if !self.chain.has(seal.next(), &seal.chain) || merkle_root(&leaves) != seal.outcomes {
            self.cx.log("the peer's outcomes differ from those computed here: not sealing them");
            self.roll_back(tip.next);
            return;
        }
        if known < piece.records.len() {
            // The sync can wait for the seal, unless the seal has to wait for an instance.
            let is_urgent = self.chain.executor.is_program();
            self.persist_as(&WalRecord::Received(Box::new(piece.clone())), is_urgent);
        }
        if self.role == Role::Following {
            let sealed = SealedRecords {
                seal,
                leaves,
                signatures: vec![(self.cx.settings.peer(), piece.signature)],
            };
            self.queue_seal(sealed);
        }
    }

    /// Whether the new records of a piece, and the resulting tail, are within a leader's limits.
    pub(super) fn has_room(&mut self, piece: &Piece, known: usize) -> bool {
        let sizes = || piece.records.iter().skip(known).map(|record| record.len());
        if sizes().any(|size| size > RECORD_BYTES_MAX) {
            self.cx.log("the other sequencer sent a record that is too long");
            return false;
        }
        let Thresholds { tail_records, tail_bytes, .. } = Thresholds::MAX;
        let bytes = self.chain.bytes_from(self.settled) + sizes().sum::<usize>() as u64;
        // A leader takes one more record as long as the tail is below its limits.
        let has_room = piece.seal.next().since(self.settled) <= tail_records
            && bytes <= tail_bytes + RECORD_BYTES_MAX as u64;
        if !has_room {
            // More records may be final than this sequencer knows.
            self.base.read(&mut self.cx);
        }
        has_room
    }

    /// Returns evidence if the leader sealed another order for the same positions in this term.
    fn find_evidence(&self, piece: &Piece) -> Option<Evidence> {
        let (seal, sequencer) = (piece.seal, self.cx.settings.peer());
        let before = self.seals.iter().find(|sealed| {
            let Seal { epoch: term, next, chain, .. } = sealed.seal;
            (term, next) == (seal.epoch, seal.next) && chain != seal.chain
        })?;
        let (_, signature) = before.signatures.iter().find(|(signer, _)| *signer == sequencer)?;
        let first = (before.seal, Word::Seal, *signature);
        Some(Evidence { sequencer, seals: [first, (seal, Word::Seal, piece.signature)] })
    }

    /// Returns the outcomes of the piece's records that this sequencer already has. Returns `None`
    /// if its records differ, or if it lacks earlier ones.
    pub(super) fn known_outcomes(&self, piece: &Piece) -> Option<Vec<Digest>> {
        let mut point = self.chain.point(piece.first)?;
        if point.chain != piece.before {
            return None;
        }
        let mut leaves = Vec::new();
        for (bytes, record) in piece.records.iter().zip(self.chain.records_from(piece.first)) {
            if chain_digest(&point.chain, bytes) != record.after.chain {
                return None;
            }
            point = record.after;
            leaves.push(record.leaf);
        }
        Some(leaves)
    }

    /// Decodes a piece, except for its first `known` records.
    pub(super) fn decode_piece(&self, piece: &Piece, known: usize) -> Vec<Option<ClaimedRecord>> {
        piece.records.iter().skip(known).map(|bytes| self.chain.executor.decode(bytes)).collect()
    }

    /// Executes the last records of a piece, from [`Self::decode_piece`]. Returns their outcomes.
    pub(super) fn execute_piece(
        &mut self,
        piece: &Piece,
        new: Vec<Option<ClaimedRecord>>,
    ) -> Vec<Digest> {
        let (first, known) = (self.chain.tip().next, piece.records.len() - new.len());
        for (bytes, record) in piece.records.iter().skip(known).zip(new) {
            let forced = match record.as_ref().map(|(record, _)| &record.request) {
                Some(RecordRequest::Forced(named)) => {
                    piece.forced.iter().find(|(entry, _)| entry == named)
                }
                _ => None,
            };
            let execution =
                self.chain.push_decoded(bytes.clone(), record.as_ref(), forced.cloned());
            self.track(execution, None);
        }
        self.chain.records_from(first).map(|record| record.leaf).collect()
    }

    /// Signs the step that makes this sequencer the standby.
    pub(super) fn consent_to_pair(&mut self, term: u64, next: u64, chain: Digest) {
        if self.role != Role::Following
            || term < self.base.layer().term
            || self.instance.lacks_version()
        {
            return;
        }
        let (step, sequencer) = (Step::Pair(self.cx.settings.me), self.cx.settings.peer());
        let signed = SignedStep { step, sequencer, term, next, chain, signatures: Vec::new() };
        let signature = self.cx.settings.key.sign(signed.text(self.cx.origin()).as_bytes());
        self.cx.send(PeerMessage::Consent { term, signature });
    }

    /// Handles the peer's proof that a batch is final.
    pub(super) fn on_settled(&mut self, proof: BatchProof) {
        if proof.verify(&self.cx.settings.policy, &Strict).is_ok()
            && let Some(answer) = BaseAnswer::parse(&proof.answer)
        {
            self.adopt_state(&answer, None, Some(proof.facts.index));
            self.settle_or_read(&answer, proof);
        }
    }
}
