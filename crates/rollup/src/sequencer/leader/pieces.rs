//! Cuts the leader's records into pieces, and collects their signatures.
//!
//! # Rule `seal-in-pieces`
//!
//! One seal covers at most 1 MiB and 4,096 records, or one larger record.

use super::clients::Clients;
use crate::{
    answers::SealedRecords,
    port::{Effect, PeerMessage, Piece},
    record::merkle_root,
    sequencer::{
        parts::Parts,
        reader::Reader,
        signing::{is_signed_by_peer, sign_piece},
        storage::WalRecord,
        tail::Tail,
    },
    units::{LayerTime, Position, SealRange as _},
};
use quorate_proof::receipt::{Seal, Word};
use quorate_types::Signature;
use std::{collections::VecDeque, sync::Arc};

/// The most pieces that wait for the standby.
const PENDING_PIECES_MAX: usize = 16;

/// A piece that waits to be written and sealed.
#[derive(Debug)]
struct PendingPiece {
    sealed: SealedRecords,
    piece: Piece,
    /// The number of the write that holds it.
    written: u64,
}

impl PendingPiece {
    /// If the standby did not confirm the outcomes, returns the piece that seals only the order.
    fn order_only_piece(&self) -> Option<Piece> {
        let (seal, (_, signature)) = (self.sealed.seal, *self.sealed.signatures.first()?);
        let (before, first, records, forced) = (seal.chain, seal.next(), Vec::new(), Vec::new());
        let piece = Piece { before, first, records, forced, seal, signature };
        (seal != self.piece.seal).then_some(piece)
    }
}

/// The records that are ordered, but not answered yet.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    /// The number of executed records that are not in a piece yet.
    uncut: u64,
    pending: VecDeque<PendingPiece>,
}

impl Pieces {
    pub(super) fn add_record(&mut self) {
        self.uncut += 1;
    }

    /// The first position that is in a pending piece, or in none yet.
    pub(crate) fn first_unsealed(&self, tail: &Tail) -> Position {
        let first = self.pending.iter().find(|it| !it.piece.records.is_empty());
        first.map_or(tail.next() - self.uncut, |it| it.piece.first)
    }

    fn is_storing(&self, tail: &Tail) -> bool {
        self.pending.back().is_some_and(|it| it.written > tail.persisted())
    }

    /// Discards the pending pieces, so that records without all signatures go into new ones.
    pub(crate) fn discard(&mut self, parts: &Parts<'_>) {
        self.pending.clear();
        let sealed = parts.tail.seals().iter().map(|sealed| sealed.seal.next()).max();
        let sealed = sealed.unwrap_or_default().max(parts.tail.settled());
        self.uncut = parts.tail.next().since(sealed);
    }

    fn send_piece(&mut self, first: Position, next: Position, parts: &mut Parts<'_>) {
        let Some((piece, leaves)) =
            sign_piece(first, next, true, parts.peer, parts.tail, parts.base, parts.cx)
        else {
            return;
        };
        parts.tail.persist_as(&WalRecord::Created(Box::new(piece.clone())), true, parts.cx);
        parts.tail.note_checked(next);
        if parts.peer.is_following() {
            parts.cx.send(piece.message());
        }
        let signatures = vec![(parts.cx.settings.me, piece.signature)];
        let sealed = SealedRecords { seal: piece.seal, leaves, signatures };
        self.pending.push_back(PendingPiece { sealed, piece, written: parts.tail.written() });
    }

    /// Puts new records into pieces and sends them, as far as there is room.
    pub(super) fn cut(&mut self, parts: &mut Parts<'_>) {
        // The peer may have posted records that are in no piece here.
        self.uncut = self.uncut.min(parts.tail.next() - parts.tail.settled());
        // Records that arrive while the disk is busy share the next piece, sync and seal.
        while self.uncut > 0
            && self.pending.len() < PENDING_PIECES_MAX
            && !self.is_storing(parts.tail)
        {
            let tip = parts.tail.next();
            let first = tip - self.uncut;
            let next = parts.tail.chain().piece_end(
                first,
                tip,
                &parts.poster.thresholds(parts.tail, parts.cx),
            );
            self.uncut = tip - next;
            self.send_piece(first, next, parts);
        }
    }

    /// Seals the tail again in a new term. Answered records get one seal without outcomes per
    /// piece, so that every batch can be short (rule `seal-in-pieces`).
    pub(crate) fn reseal(&mut self, parts: &mut Parts<'_>) {
        self.discard(parts);
        let (mut next, answered) = (parts.tail.settled(), parts.tail.next() - self.uncut);
        while next < answered {
            next = parts.tail.chain().piece_end(
                next,
                answered,
                &parts.poster.thresholds(parts.tail, parts.cx),
            );
            self.send_piece(next, next, parts);
        }
    }

    pub(crate) fn resend(&self, parts: &mut Parts<'_>) {
        let resent =
            self.pending.iter().flat_map(|it| [Some(it.piece.clone()), it.order_only_piece()]);
        parts.cx.effects.extend(resent.flatten().map(|piece| Effect::Send(piece.message())));
    }

    /// Adds the standby's signature to its piece.
    pub(crate) fn on_ack(&mut self, seal: &Seal, signature: Signature, parts: &Parts<'_>) {
        if !is_signed_by_peer(
            &seal.text(Word::Seal, parts.cx.origin()),
            &signature,
            parts.tail,
            parts.cx,
        ) {
            return;
        }
        if let Some(pending) = self.pending.iter_mut().find(|it| it.sealed.seal == *seal)
            && pending.sealed.signatures.len() == 1
        {
            pending.sealed.signatures.push((parts.cx.settings.peer(), signature));
        }
    }

    /// Handles a piece whose outcomes the standby did not confirm. The leader seals only the order,
    /// so that the piece can be posted, and its clients wait for the quorum.
    pub(crate) fn on_unconfirmed(&mut self, seal: &Seal, parts: &mut Parts<'_>) {
        if seal.first >= seal.next {
            return;
        }
        let is_match = |pending: &&mut PendingPiece| pending.sealed.seal == *seal;
        let order_only = Seal { first: seal.next, outcomes: merkle_root(&[]), ..*seal };
        let signature = parts.cx.sign(&order_only, Word::Seal);
        let Some(pending) = self.pending.iter_mut().find(is_match) else { return };
        let signatures = vec![(parts.cx.settings.me, signature)];
        pending.sealed = SealedRecords { seal: order_only, leaves: Vec::new(), signatures };
        let message = pending.order_only_piece().map(PeerMessage::Piece);
        parts.cx.effects.extend(message.map(Effect::Send));
    }

    /// Answers the clients of the pieces that are stored and fully signed.
    pub(super) fn answer_ready(&mut self, clients: &mut Clients, parts: &mut Parts<'_>) {
        while self.pending.front().is_some_and(|it| is_ready(it, parts.tail, parts.base)) {
            let Some(pending) = self.pending.pop_front() else { break };
            let sealed = Arc::new(pending.sealed);
            parts.tail.add_leader_seal(sealed.clone(), parts.cx);
            clients.answer_sealed(&sealed, parts.tail, parts.cx);
        }
        let waits = self.pending.front().is_some_and(|it| it.written <= parts.tail.persisted());
        if waits && parts.base.is_paired() {
            clients.await_seal(parts.cx);
        } else if self.pending.is_empty() {
            clients.end_seal_wait();
        }
    }
}

fn is_ready(pending: &PendingPiece, tail: &Tail, base: &Reader) -> bool {
    let (end, next) = (LayerTime(pending.sealed.seal.end), pending.sealed.seal.next());
    // A seal by the leader alone is accepted only after the notice period.
    let earliest = base.layer().clock.max(base.layer().notice_end);
    let in_time = end.min(tail.deadline()) >= earliest || next <= tail.settled();
    let is_signed = !base.is_paired() || pending.sealed.signatures.len() > 1;
    pending.written <= tail.persisted() && in_time && is_signed
}
