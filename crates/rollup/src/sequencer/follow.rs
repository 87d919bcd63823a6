//! Passes records between the two sequencers, and executes those of the peer.

use super::{
    Sequencer,
    context::Context,
    reader::Reader,
    role::{Role, RoleState},
    signing::{find_evidence, is_signed, sign_piece},
    storage::WalRecord,
    tail::Tail,
};
use crate::{
    answers::SealedRecords,
    message::BaseAnswer,
    port::{Effect, PeerMessage, Piece},
    record::merkle_root,
    thresholds::{RECORD_BYTES_MAX, Thresholds},
    units::{Position, SealRange as _},
};
use quorate_proof::{Strict, receipt::BatchProof};
use quorate_types::{Digest, Index, Request};

impl Sequencer {
    pub(super) fn request_records(&mut self) {
        if self.base.is_reading() || self.fetcher.is_fetching() {
            // It sends the request once the base layer has answered.
            return;
        }
        let tip = self.tail.chain().tip();
        self.peer.ask_records(tip, &mut self.cx);
    }

    /// Sends the peer the records that it lacks. A leader also sends it all later records.
    pub(super) fn send_missing(&mut self, next: Position, chain: &Digest) {
        let leads = self.role.leads();
        if !self.tail.chain().has(next, chain) {
            self.peer.set_following(false);
            self.cx.send(PeerMessage::Diverged);
            return;
        }
        self.peer.set_following(leads);
        let until = self.role.leader().map_or(self.tail.next(), |it| it.first_unsealed(&self.tail));
        let mut from = next;
        while from < until {
            let next = self.tail.chain().piece_end(from, until, &self.cx.settings.thresholds);
            let Some((piece, _)) =
                sign_piece(from, next, leads, &self.peer, &self.tail, &self.base, &self.cx)
            else {
                break;
            };
            from = next;
            self.cx.effects.push(Effect::Send(piece.message()));
        }
        // Send even the pieces that the standby has, so that it seals them in this term.
        self.as_leader(|leader, parts| leader.pieces().resend(parts));
    }

    /// Handles the leader's report that its records differ from the standby's.
    pub(super) fn on_diverged(&mut self) {
        if !self.role.follows() {
            return;
        }
        if self.tail.note_divergence() {
            self.role = RoleState::Looking(self.cx.now);
            self.base.read(&mut self.cx);
            return;
        }
        if !self.tail.resolve_divergence(&self.base) {
            return;
        }
        self.roll_back(self.tail.settled());
        self.request_records();
    }

    /// Checks and executes a piece from the peer.
    pub(super) fn on_piece(&mut self, mut piece: Piece) {
        let (seal, tip) = (piece.seal, self.tail.chain().tip());
        let accepts = match self.role.kind() {
            Role::Following => seal.epoch >= self.base.layer().term,
            // A starting sequencer takes the peer's tail before it leads.
            Role::Looking(_) => true,
            _ => false,
        };
        let count = piece.records.len() as u64;
        let is_complete =
            seal.first() == piece.first && seal.first.checked_add(count) == Some(seal.next);
        let is_standby = self.role.follows();
        let is_saved =
            seal.first() < self.tail.chain().start.next && seal.next() <= self.tail.settled();
        if !accepts
            || !is_complete
            || is_saved
            || !is_signed(&piece, is_standby, &self.tail, &self.cx)
        {
            return;
        }
        let Some(mut leaves) = self.tail.known_outcomes(&piece) else {
            if let Some(evidence) = find_evidence(&piece, &self.tail, &self.cx) {
                self.cx.effects.push(Effect::Convict(Box::new(evidence)));
            }
            // The leader answers with all its pieces, so one request per piece would multiply them.
            let is_asked = self.peer.was_just_asked(tip, &self.cx);
            if is_standby && !is_asked {
                self.request_records();
            }
            return;
        };
        let known = leaves.len();
        if !has_room(&piece, known, &self.tail, &mut self.base, &mut self.cx) {
            return;
        }
        let new = self.tail.decode_piece(&piece, known);
        if !self.fetcher.can_verify(&mut piece, &new, &self.tail, &mut self.base, &mut self.cx) {
            return;
        }
        self.peer.note_term(seal.epoch);
        leaves.extend(self.tail.execute_piece(&piece, new, &self.cx));
        if !self.tail.chain().has(seal.next(), &seal.chain) || merkle_root(&leaves) != seal.outcomes
        {
            self.cx.log("the peer's outcomes differ from those computed here: not sealing them");
            self.roll_back(tip.next);
            return;
        }
        if known < piece.records.len() {
            // The sync can wait for the seal, unless the seal has to wait for an instance.
            let is_urgent = self.tail.chain().executor.is_program();
            self.tail.persist_as(
                &WalRecord::Received(Box::new(piece.clone())),
                is_urgent,
                &mut self.cx,
            );
        }
        if self.role.follows() {
            let sealed = SealedRecords {
                seal,
                leaves,
                signatures: vec![(self.cx.settings.peer(), piece.signature)],
            };
            self.as_standby(|standby, parts| standby.queue_seal(sealed, parts));
        }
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

    /// Stores a forced request that the peer's records refer to. `None` if it is not waiting.
    pub(super) fn store_fetched(&mut self, entry: Index, request: Option<Request>) {
        let Some(request) = request else { return self.base.read(&mut self.cx) };
        self.fetcher.store(entry, request);
        if matches!(self.role.kind(), Role::Following | Role::Looking(_)) {
            self.request_records();
        }
    }

    /// Begins to fetch a forced request that the leader is about to order.
    pub(super) fn on_expect(&mut self, entry: Index) {
        if self.role.follows() && !self.tail.chain().has_forced(entry) {
            self.peer.expect_work(&self.cx);
            self.fetcher.fetch(entry, &mut self.cx);
        }
    }
}

/// Whether the new records of a piece, and the resulting tail, are within a leader's limits.
fn has_room(piece: &Piece, known: usize, tail: &Tail, base: &mut Reader, cx: &mut Context) -> bool {
    let sizes = || piece.records.iter().skip(known).map(|record| record.len());
    if sizes().any(|size| size > RECORD_BYTES_MAX) {
        cx.log("the other sequencer sent a record that is too long");
        return false;
    }
    let Thresholds { tail_records, tail_bytes, .. } = Thresholds::MAX;
    let bytes = tail.chain().bytes_from(tail.settled()) + sizes().sum::<usize>() as u64;
    // A leader takes one more record as long as the tail is below its limits.
    let has_room = piece.seal.next().since(tail.settled()) <= tail_records
        && bytes <= tail_bytes + RECORD_BYTES_MAX as u64;
    if !has_room {
        // More records may be final than this sequencer knows.
        base.read(cx);
    }
    has_room
}
