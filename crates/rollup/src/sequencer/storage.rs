//! The records of a sequencer's write-ahead log, and recovery from them.
//!
//! # Rule `base-decides-after-restart`
//!
//! A restarted sequencer reads the base layer to learn what was posted.

use super::{
    Sequencer,
    checkpoint::Checkpoint,
    context::{Context, Settings},
    fetcher::Fetcher,
    handover::Handover,
    held::HeldRequests,
    instance::Instance,
    offers::Offers,
    peer::Peer,
    poster::Poster,
    reader::Reader,
    role::RoleState,
    tail::Tail,
};
use crate::{
    chain::ChainPoint,
    execute::Executor,
    layer::Upgrade,
    port::{Effect, Piece},
    record::fold_digest,
    units::{LocalTime, Position},
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::{BatchAnswer, BatchProof, Seal};
use quorate_types::{Index, Request, Signature};

/// One record of the write-ahead log.
#[expect(clippy::large_enum_variant, reason = "each is written at once")]
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum WalRecord {
    /// Records that this sequencer may have sealed: its own as leader, and all records that a build
    /// without [`WalRecord::Received`] wrote.
    Created(Box<Piece>),
    /// A seal and its signatures.
    Seal(Seal, Vec<(u8, Signature)>),
    /// The proof of a final batch, and the first unread entry of the base layer's log.
    Settled(Box<BatchProof>, Index),
    /// A record that the base layer executed after this point.
    Base(ChainPoint, Bytes, Option<(Index, Request)>),
    /// A record after this point that the base layer skipped, because its time was too far ahead.
    Skipped(ChainPoint, Bytes),
    /// The positions in this half-open range are final, but the instances agreed on no answer.
    Disputed(Position, Position),
    /// Records from the peer. They count as checked once a [`WalRecord::Seal`] covers them.
    Received(Box<Piece>),
    /// The base layer raised the version.
    Upgraded(Upgrade),
}

impl Sequencer {
    /// Recovers a sequencer from its checkpoint and write-ahead log.
    pub fn new(
        settings: Settings,
        executor: Executor,
        checkpoint: Checkpoint,
        wal: impl IntoIterator<Item = WalRecord>,
    ) -> Self {
        let (cursor, tail) = (checkpoint.cursor, Tail::new(&settings, executor, checkpoint));
        let mut sequencer = Self {
            fetcher: Fetcher::default(),
            poster: Poster::new(),
            tail,
            base: Reader::new(cursor),
            instance: Instance::new(settings.start_timeout),
            role: RoleState::Looking(LocalTime(0)),
            peer: Peer::default(),
            handover: Handover::default(),
            offers: Offers::default(),
            held: HeldRequests::default(),
            cx: Context { settings, now: LocalTime(0), effects: Vec::new() },
        };
        for record in wal {
            sequencer.recover(record);
        }
        // Recovery discards its effects, so none of its writes happened.
        sequencer.tail.forget_writes();

        // Records that were replaced had been offered before the restart.
        sequencer.offers = Offers::default();
        sequencer
    }

    /// Starts the sequencer by reading the base layer (rule `base-decides-after-restart`).
    pub fn start(&mut self, now: u64, out: &mut Vec<Effect>) {
        self.cx.now = LocalTime(now);
        self.base.read(&mut self.cx);
        out.append(&mut self.cx.effects);
    }

    /// Applies a stored record, and discards its effects.
    pub(super) fn recover(&mut self, record: WalRecord) {
        self.apply_stored(record);
        self.cx.effects.clear();
        self.trim_answers();
    }

    fn apply_stored(&mut self, record: WalRecord) {
        match record {
            WalRecord::Created(piece) => {
                let seal = piece.seal;
                self.recover_records(*piece);
                self.tail.recover_checked(&seal);
            }
            WalRecord::Received(piece) => self.recover_records(*piece),
            WalRecord::Seal(seal, signatures) => self.tail.recover_seal(seal, signatures),
            WalRecord::Upgraded(upgrade) => self.switch_version(upgrade),
            WalRecord::Settled(proof, cursor) => {
                self.base.advance(cursor);
                if let Some(answer) = BatchAnswer::parse(&proof.answer) {
                    let BatchAnswer { first, count, outcomes, .. } = answer;
                    self.settle(Position(first), count, outcomes, *proof);
                }
            }
            WalRecord::Disputed(first, next) => self.tail.mark_unconfirmed(first.until(next)),
            WalRecord::Skipped(before, bytes) => {
                self.roll_back(before.next);
                self.tail.recover_skipped(before, bytes);
            }
            WalRecord::Base(before, bytes, forced) => {
                self.roll_back(before.next);
                self.tail.recover_final(before, bytes, forced);
            }
        }
    }

    fn recover_records(&mut self, piece: Piece) {
        let Some(piece) = after_checkpoint(piece, &self.tail) else { return };
        // A piece that was sealed again does not undo later records.
        if let Some(known) = self.tail.known_outcomes(&piece) {
            self.tail.execute_piece(&piece, self.tail.decode_piece(&piece, known.len()), &self.cx);
            return;
        }
        self.roll_back(piece.first);
        if self.tail.chain().tip().chain == piece.before {
            self.tail.execute_piece(&piece, self.tail.decode_piece(&piece, 0), &self.cx);
        }
    }

    /// Returns the checkpoint from which a restart would recover.
    pub fn checkpoint(&self) -> Checkpoint {
        self.tail.checkpoint(&self.base)
    }
}

/// Returns the part of a piece after the checkpoint.
fn after_checkpoint(mut piece: Piece, tail: &Tail) -> Option<Piece> {
    let start = tail.chain().start;
    let covered = usize::try_from(start.next.since(piece.first)).ok()?;
    if covered == 0 {
        return Some(piece);
    }
    if covered >= piece.records.len() {
        return None;
    }
    if fold_digest(piece.before, piece.records.drain(..covered).as_slice()) != start.chain {
        // The piece was rolled back before the checkpoint was taken.
        return None;
    }
    (piece.first, piece.before) = (start.next, start.chain);
    Some(piece)
}
