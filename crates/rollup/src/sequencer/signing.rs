//! The checks before signing that keep a Byzantine peer from getting an honest sequencer convicted.
//!
//! 1. **One order per term.** A sequencer seals only in the newest term that the base layer
//!    reported, and never in a term during which it started or rolled back.
//! 2. **Its outcomes are the quorum's.** Besides the records, two facts determine them: whether a
//!    forced request is waiting, and whether a record's time is too far ahead. A sequencer gets
//!    both from the base layer, never from its peer.

use super::{context::Context, peer::Peer, reader::Reader, tail::Tail};
use crate::{
    layer::{FORCED_MS, NOTICE_MS},
    message::Evidence,
    port::Piece,
    record::merkle_root,
    units::Position,
};
use quorate_proof::{
    SignatureCheck as _,
    receipt::{Seal, Word},
};
use quorate_types::{Digest, Signature};

pub(super) fn is_signed_by_peer(
    text: &str,
    signature: &Signature,
    tail: &Tail,
    cx: &Context,
) -> bool {
    let cache = &tail.chain().executor.signatures().cache;
    let peer = cx.settings.sequencers.all.get(usize::from(cx.settings.peer()));
    peer.is_some_and(|peer| cache.check(&peer.key, text.as_bytes(), signature))
}

/// The text that a non-leader signs when it hands over records. It differs from a seal's text,
/// because the records may belong to an abandoned order.
fn tail_text(seal: &Seal, cx: &Context) -> String {
    format!("quorate-tail/1\n{}", seal.text(Word::Seal, cx.origin()))
}

/// Whether a piece has the kind of peer signature that this sequencer's role requires.
pub(super) fn is_signed(piece: &Piece, is_standby: bool, tail: &Tail, cx: &Context) -> bool {
    let is_valid = |text: String| is_signed_by_peer(&text, &piece.signature, tail, cx);
    is_valid(piece.seal.text(Word::Seal, cx.origin()))
        || !is_standby && is_valid(tail_text(&piece.seal, cx))
}

/// Signs the records in `first..next` as a piece, and returns it with their outcomes.
pub(super) fn sign_piece(
    first: Position,
    next: Position,
    leads: bool,
    peer: &Peer,
    tail: &Tail,
    base: &Reader,
    cx: &Context,
) -> Option<(Piece, Vec<Digest>)> {
    let (before, after) = (tail.chain().point(first)?, tail.chain().point(next)?);
    let range = || tail.chain().records_between(first, next);
    let leaves: Vec<_> = range().map(|record| record.leaf).collect();
    let hold = tail.chain().record(tail.settled().min(first))?.deadline;
    let end = range().map(|record| record.deadline).min().unwrap_or(hold);
    // The estimate is an upper bound, and a receipt must leave time to post its record.
    let clock = base.clock(cx).clamp(end.saturating_sub(FORCED_MS), end.saturating_sub(NOTICE_MS));
    let seal = Seal {
        epoch: base.layer().term,
        first: first.0,
        next: next.0,
        chain: after.chain,
        outcomes: merkle_root(&leaves),
        clock: clock.0,
        end: end.0,
        hold: hold.0,
        synced: cx.settings.synced && !(peer.is_unsynced() && base.is_paired()),
    };
    let signature = match leads {
        true => cx.sign(&seal, Word::Seal),
        false => cx.settings.key.sign(tail_text(&seal, cx).as_bytes()),
    };
    let records = range().map(|record| record.bytes.clone()).collect();
    let forced = range().filter_map(|record| record.forced.clone()).collect();
    Some((Piece { before: before.chain, first, records, forced, seal, signature }, leaves))
}

/// Returns evidence if the leader sealed another order for the same positions in this term.
pub(super) fn find_evidence(piece: &Piece, tail: &Tail, cx: &Context) -> Option<Evidence> {
    let (seal, sequencer) = (piece.seal, cx.settings.peer());
    let before = tail.seals().iter().find(|sealed| {
        let Seal { epoch: term, next, chain, .. } = sealed.seal;
        (term, next) == (seal.epoch, seal.next) && chain != seal.chain
    })?;
    let (_, signature) = before.signatures.iter().find(|(signer, _)| *signer == sequencer)?;
    let first = (before.seal, Word::Seal, *signature);
    Some(Evidence { sequencer, seals: [first, (seal, Word::Seal, piece.signature)] })
}
