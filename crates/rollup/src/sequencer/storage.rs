//! The records of a sequencer's write-ahead log, and recovery from them.

use super::{
    Role, Sequencer,
    check::Sealing,
    checkpoint::Checkpoint,
    context::{Context, Settings},
    handover::Handover,
    instance::Instance,
    large::LargeRequests,
    offers::Offers,
    peer::Peer,
    post::DRAINABLE_BYTES_FIRST,
    reader::Reader,
    replay::Replay,
    upgrade::UpgradeProgress,
};
use crate::{
    answers::{AnswerCache, SealedRecords},
    chain::{Chain, ChainPoint},
    execute::Executor,
    keys::{KeyTable, KeyWindow},
    layer::Upgrade,
    port::{Effect, Piece},
    record::{encode_exactly, fold_digest},
    rules::LayerRules,
    units::{LocalTime, Position, SealRange as _},
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::{BatchAnswer, BatchProof, Seal};
use quorate_types::{Index, Request, Signature};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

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
        let Checkpoint {
            point,
            state,
            keys: (first, blocks),
            cursor,
            batches,
            upgrade,
            signed,
            taken,
        } = checkpoint;
        let mut keys = KeyTable::starting_at(KeyWindow::of(&settings.policy), first);
        keys.allow_rewind_to(point.next.0);
        blocks.iter().for_each(|block| keys.load(block));
        keys.rewind(point.next.0);
        keys.signed.load(signed);
        let mut chain = Chain::new(executor, LayerRules::of(&settings.policy), point, state, keys);
        (chain.upgrade, chain.taken) = (upgrade, taken);
        let mut sequencer = Self {
            base: Reader::new(cursor),
            answers: AnswerCache::new(settings.thresholds, batches),
            instance: Instance::new(Replay::new(settings.start_timeout)),
            role: Role::Looking(0),
            chain,
            upgrade: UpgradeProgress::default(),
            settled: point.next,
            peer: Peer::default(),
            uncut: 0,
            pending: VecDeque::new(),
            has_diverged: false,
            history: None,
            large: LargeRequests::default(),
            handover: Handover::default(),
            keeps_sealed_tail: false,
            tickets: BTreeMap::new(),
            seals: VecDeque::new(),
            ordered_at: VecDeque::new(),
            written: 0,
            persisted: 0,
            posts: VecDeque::new(),
            post_count: 0,
            drainable_bytes: DRAINABLE_BYTES_FIRST,
            post_after: LocalTime(0),
            forced: BTreeSet::new(),
            offers: Offers::default(),
            held: VecDeque::new(),
            sealing: Sealing::default(),
            closed_term: None,
            fetching: BTreeSet::new(),
            fetched: BTreeMap::new(),
            unsealed_since: None,
            cx: Context { settings, now: LocalTime(0), effects: Vec::new() },
        };
        for record in wal {
            sequencer.recover(record);
        }
        // Recovery discards its effects, so none of its writes happened.
        sequencer.written = 0;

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
                self.recover_checked(&seal);
            }
            WalRecord::Received(piece) => self.recover_records(*piece),
            WalRecord::Seal(seal, signatures) => self.recover_seal(seal, signatures),
            WalRecord::Upgraded(upgrade) => self.switch_version(upgrade),
            WalRecord::Settled(proof, cursor) => {
                self.base.advance(cursor);
                if let Some(answer) = BatchAnswer::parse(&proof.answer) {
                    let BatchAnswer { first, count, outcomes, .. } = answer;
                    self.settle(Position(first), count, outcomes, *proof);
                }
            }
            WalRecord::Disputed(first, next) => self.answers.mark_unconfirmed(first.until(next)),
            WalRecord::Skipped(before, bytes) => {
                self.roll_back(before.next);
                if self.chain.tip() == before {
                    self.chain.push_skipped(bytes);
                }
            }
            WalRecord::Base(before, bytes, forced) => {
                self.roll_back(before.next);
                if self.chain.tip() == before {
                    self.chain.push(bytes, forced);
                }
            }
        }
    }

    fn recover_records(&mut self, piece: Piece) {
        let Some(piece) = self.after_checkpoint(piece) else { return };
        // A piece that was sealed again does not undo later records.
        if let Some(known) = self.known_outcomes(&piece) {
            self.execute_piece(&piece, self.decode_piece(&piece, known.len()));
            return;
        }
        self.roll_back(piece.first);
        if self.chain.tip().chain == piece.before {
            self.execute_piece(&piece, self.decode_piece(&piece, 0));
        }
    }

    /// Marks a seal's records as checked. Returns whether the chain has them.
    fn recover_checked(&mut self, seal: &Seal) -> bool {
        let has_records = self.chain.has(seal.next(), &seal.chain);
        if has_records {
            self.sealing.checked = self.sealing.checked.max(seal.next());
        }
        has_records
    }

    fn recover_seal(&mut self, seal: Seal, signatures: Vec<(u8, Signature)>) {
        if !self.recover_checked(&seal) {
            return;
        }
        let leaves =
            self.chain.records_between(seal.first(), seal.next()).map(|record| record.leaf);
        let sealed = Arc::new(SealedRecords { seal, leaves: leaves.collect(), signatures });
        // Without its first outcomes a seal yields no receipt, but it can still be posted.
        if seal.first() >= self.chain.start.next {
            self.answers.seal(&sealed);
        }
        self.seals.push_back(sealed);
    }

    /// Returns the part of a piece after the checkpoint.
    fn after_checkpoint(&self, mut piece: Piece) -> Option<Piece> {
        let start = self.chain.start;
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

    /// Writes a record with the next sync. Afterwards, `self.written` is the write's number.
    pub(super) fn persist(&mut self, record: &WalRecord) {
        self.persist_as(record, false);
    }

    /// Like [`Self::persist`], but an urgent write is synced at once.
    pub(super) fn persist_as(&mut self, record: &WalRecord, urgent: bool) {
        self.written += 1;
        let (number, position) = (self.written, self.chain.tip().next);
        self.cx.effects.push(Effect::Persist {
            number,
            position,
            urgent,
            bytes: encode_exactly(record),
        });
    }
}
