//! The checks before signing that keep a Byzantine peer from getting an honest sequencer convicted.
//!
//! 1. **One order per term.** A sequencer seals only in the newest term that the base layer
//!    reported, and never in a term during which it started or rolled back.
//! 2. **Its outcomes are the quorum's.** Besides the records, two facts determine them: whether a
//!    forced request is waiting, and whether a record's time is too far ahead. A sequencer gets
//!    both from the base layer, never from its peer.

use super::{Role, Sequencer, context::Context, peer::Peer, reader::Reader, tail::Tail};
use crate::{
    layer::{AHEAD_MS_MAX, FORCED_MS, NOTICE_MS},
    message::Evidence,
    port::{Effect, Piece},
    record::{ClaimedRecord, RecordRequest, merkle_root},
    thresholds::INLINE_BYTES_MAX,
    units::Position,
};
use quorate_proof::{
    SignatureCheck as _,
    receipt::{Seal, Word},
};
use quorate_types::{Digest, Index, Request, Signature};

/// The most forced requests that are fetched, or kept, for the peer's records.
const FETCHED_MAX: usize = 256;

impl Sequencer {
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
                || self.tail.chain().has_forced(entry)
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

pub(super) fn is_signed_by_peer(
    text: &str,
    signature: &Signature,
    tail: &Tail,
    cx: &Context,
) -> bool {
    let cache = &tail.chain().executor.signatures().cache;
    let peer = cx.settings.sequencers.get(usize::from(cx.settings.peer()));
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
