//! The records, their answers and their seals, whatever the sequencer's role.
//!
//! Records join at the tip. They leave the tail when they become final, or are rolled back.

use super::{
    checkpoint::Checkpoint,
    context::{Context, Settings},
    reader::Reader,
    storage::WalRecord,
};
use crate::{
    answers::{AnswerCache, CachedAnswer, SealedRecords},
    chain::{Chain, ChainPoint, ExecutedRecord, Execution},
    execute::{Executor, Placement},
    keys::{KeyTable, KeyWindow},
    layer::{AHEAD_MS_MAX, Upgrade},
    message::BaseAnswer,
    port::{Effect, Piece},
    record::{ClaimedRecord, RecordRequest, RequestId, chain_digest, encode_exactly, merkle_root},
    rules::LayerRules,
    taken::TakenRequests,
    units::{LayerTime, LocalTime, Position, SealRange as _},
};
use bytes::Bytes;
use quorate_proof::receipt::{BatchProof, Seal};
use quorate_service::State;
use quorate_types::{Digest, Index, Request, Response, Signature, UnixMillis};
use std::{collections::VecDeque, ops::Range, sync::Arc};

/// How many times the usual number of records the chain keeps for an instance that lags.
const LAG_FACTOR: u64 = 4;

/// The chain, and what is known about its records that are not final.
#[derive(Debug)]
pub(crate) struct Tail {
    chain: Chain,
    answers: AnswerCache,
    /// The first position that is not final.
    settled: Position,
    /// The seals that cover records in the tail, oldest first.
    seals: VecDeque<Arc<SealedRecords>>,
    /// For each record in the tail, oldest first: the position after it, and when it was ordered.
    ordered_at: VecDeque<(Position, LocalTime)>,
    /// It may seal only in terms after this one. `None` until it has read the base layer.
    closed_term: Option<u64>,
    /// Whether the leader has reported diverging records, and the log was read since. It outlasts
    /// the standby's role, which ends for that read.
    has_diverged: bool,
    /// Whether it keeps sealed records that the leader lacks. It catches up once they are resolved.
    keeps_sealed_tail: bool,
    /// The number of writes that were requested, and the number that are on disk.
    written: u64,
    persisted: u64,
    /// The position after the records that this sequencer has checked or ordered.
    checked: Position,
}

impl Tail {
    pub(super) fn new(settings: &Settings, executor: Executor, checkpoint: Checkpoint) -> Self {
        let Checkpoint {
            point,
            state,
            keys: (first, blocks),
            cursor: _,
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
        Self {
            chain,
            answers: AnswerCache::new(settings.thresholds, batches),
            settled: point.next,
            seals: VecDeque::new(),
            ordered_at: VecDeque::new(),
            closed_term: None,
            has_diverged: false,
            keeps_sealed_tail: false,
            written: 0,
            persisted: 0,
            checked: Position(0),
        }
    }

    pub(super) fn answers(&self) -> &AnswerCache {
        &self.answers
    }

    pub(super) fn chain(&self) -> &Chain {
        &self.chain
    }

    pub(super) fn checked(&self) -> Position {
        self.checked
    }

    pub(super) fn closed_term(&self) -> Option<u64> {
        self.closed_term
    }

    pub(super) fn persisted(&self) -> u64 {
        self.persisted
    }

    pub(super) fn seals(&self) -> &VecDeque<Arc<SealedRecords>> {
        &self.seals
    }

    pub(super) fn settled(&self) -> Position {
        self.settled
    }

    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// The position of the next record.
    pub(super) fn next(&self) -> Position {
        self.chain.tip().next
    }

    /// The time of the next record.
    pub(super) fn next_time(&self, base: &Reader, cx: &Context) -> UnixMillis {
        base.agreed_time(cx).max(self.chain.tip().time)
    }

    /// Returns the position and fingerprint of an executed request.
    pub(super) fn lookup(
        &self,
        id: &RequestId,
        base: &Reader,
        cx: &Context,
    ) -> Option<(Position, RequestId)> {
        let (position, fingerprint) = self.chain.keys.find(id, self.next_time(base, cx))?;
        Some((Position(position), fingerprint))
    }

    pub(super) fn age_ms(&self, cx: &Context) -> u64 {
        self.ordered_at.front().map_or(0, |(_, since)| cx.now.since(*since))
    }

    /// Whether the tail has as many records or bytes as the configuration allows.
    pub(super) fn is_at_threshold(&self, cx: &Context) -> bool {
        let thresholds = cx.settings.thresholds;
        self.next().since(self.settled) >= thresholds.tail_records
            || self.chain.bytes_from(self.settled) >= thresholds.tail_bytes
    }

    /// The deadline of the first record that is not final.
    pub(super) fn deadline(&self) -> LayerTime {
        self.chain.record(self.settled).map_or(LayerTime::MAX, |record| record.deadline)
    }

    /// Whether the deadline of the oldest record in the tail has passed.
    pub(super) fn is_void(&self, base: &Reader) -> bool {
        self.deadline() < base.layer().clock
    }

    /// Returns the earliest due time of the forced requests that still wait at `position`.
    pub(super) fn first_due(&self, position: Position, base: &Reader) -> LayerTime {
        let waiting = base.layer().waiting.iter();
        let untaken =
            waiting.filter(|forced| !self.chain.has_forced_before(forced.entry, position));
        untaken.map(|forced| forced.due).min().unwrap_or(LayerTime::MAX)
    }

    /// Returns the position of the first record in the tail that matches.
    pub(super) fn find(&self, matches: impl Fn(&ExecutedRecord) -> bool) -> Option<Position> {
        let record = self.chain.records_from(self.settled).find(|record| matches(record))?;
        Some(record.after.next - 1)
    }

    /// Like [`Self::persist`], but an urgent write is synced at once.
    pub(super) fn persist_as(&mut self, record: &WalRecord, urgent: bool, cx: &mut Context) {
        self.written += 1;
        let (number, position) = (self.written, self.next());
        cx.effects.push(Effect::Persist {
            number,
            position,
            urgent,
            bytes: encode_exactly(record),
        });
    }

    /// Writes a record with the next sync. Afterwards, `self.written` is the write's number.
    pub(super) fn persist(&mut self, record: &WalRecord, cx: &mut Context) {
        self.persist_as(record, false, cx);
    }

    pub(super) fn on_persisted(&mut self, number: u64) {
        self.persisted = self.persisted.max(number);
    }

    pub(super) fn forget_writes(&mut self) {
        self.written = 0;
    }

    /// Notes the time of the record that was just appended, and caches its answer.
    fn track(&mut self, execution: Execution, instance_response: Option<Response>, cx: &Context) {
        let Execution { outcome, id, salt, response } = execution;
        let (position, time) = (Position(outcome.place), outcome.time);
        self.ordered_at.push_back((position + 1, cx.now));
        if let Some(response) = response.or(instance_response) {
            let (leaf, chain) = (outcome.leaf(), self.chain.tip().chain);
            let answer = CachedAnswer { id, time, salt, leaf, chain, response, sealed: None };
            self.answers.insert(position, answer);
        }
    }

    /// Appends a record that this sequencer has ordered.
    pub(super) fn append(
        &mut self,
        record: ClaimedRecord,
        forced: Option<(Index, Request)>,
        response: Option<Response>,
        cx: &Context,
    ) {
        let execution =
            self.chain.push_decoded(record.0.encode_with(record.1), Some(&record), forced);
        self.track(execution, response, cx);
    }

    /// Appends a record that the base layer executed. Returns whether it may have cached an answer.
    pub(super) fn append_final(
        &mut self,
        before: ChainPoint,
        bytes: Bytes,
        forced: Option<(Index, Request)>,
        proof: Option<&BatchProof>,
        cx: &mut Context,
    ) -> bool {
        let record = self.chain.executor.decode(&bytes);
        if record.is_some_and(|(record, _)| record.time.0 > latest_time(proof)) {
            self.persist(&WalRecord::Skipped(before, bytes.clone()), cx);
            self.chain.push_skipped(bytes);
            return false;
        }
        let forced = forced.filter(|(entry, _)| !self.chain.has_forced(*entry));
        self.persist(&WalRecord::Base(before, bytes.clone(), forced.clone()), cx);
        let execution = self.chain.push(bytes, forced);
        // An overdue request is in no batch, so a response to it would get no final receipt.
        if proof.is_some() {
            self.track(execution, None, cx);
        }
        proof.is_some()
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
        cx: &Context,
    ) -> Vec<Digest> {
        let (first, known) = (self.next(), piece.records.len() - new.len());
        for (bytes, record) in piece.records.iter().skip(known).zip(new) {
            let forced = match record.as_ref().map(|(record, _)| &record.request) {
                Some(RecordRequest::Forced(named)) => {
                    piece.forced.iter().find(|(entry, _)| entry == named)
                }
                _ => None,
            };
            let execution =
                self.chain.push_decoded(bytes.clone(), record.as_ref(), forced.cloned());
            self.track(execution, None, cx);
        }
        self.chain.records_from(first).map(|record| record.leaf).collect()
    }

    pub(super) fn cache_answer(&mut self, position: Position, answer: CachedAnswer) {
        self.answers.insert(position, answer);
    }

    pub(super) fn mark_unconfirmed(&mut self, positions: impl IntoIterator<Item = Position>) {
        self.answers.mark_unconfirmed(positions);
    }

    /// Shrinks the cache, but keeps the answers from `awaited` on.
    pub(super) fn trim_answers(&mut self, awaited: Position) {
        self.answers.trim(awaited);
    }

    /// Notes a deployment whose record is before the checkpoint.
    pub(super) fn note_deployment(&mut self, next: Position, deployment: Option<Digest>) {
        self.chain.deployments.extend(deployment.map(|version| (next, version)));
    }

    pub(super) fn set_rules(&mut self, rules: LayerRules) {
        self.chain.rules = rules;
    }

    pub(super) fn set_upgrade(&mut self, upgrade: Upgrade) {
        self.chain.upgrade = Some(upgrade);
    }

    /// Whether the sequencer may seal in the newest term that it knows.
    pub(super) fn may_seal(&self, base: &Reader) -> bool {
        self.closed_term.is_some_and(|closed| closed < base.layer().term)
    }

    pub(super) fn close_first_term(&mut self, base: &Reader) {
        // Before this start, it may have sealed records in this term that its disk lost.
        self.closed_term.get_or_insert(base.layer().term);
    }

    pub(super) fn note_checked(&mut self, end: Position) {
        self.checked = self.checked.max(end);
    }

    /// Keeps the seal of one of the leader's own pieces, which has all its signatures.
    pub(super) fn add_leader_seal(&mut self, sealed: Arc<SealedRecords>, cx: &mut Context) {
        self.answers.seal(&sealed);
        self.persist(&WalRecord::Seal(sealed.seal, sealed.signatures.clone()), cx);
        self.seals.push_back(sealed);
    }

    /// Keeps a seal that the standby has just signed, and syncs it.
    pub(super) fn add_standby_seal(&mut self, sealed: SealedRecords, cx: &mut Context) {
        let seal = sealed.seal;
        self.note_checked(seal.next());
        let sealed = Arc::new(sealed);
        self.answers.seal(&sealed);
        let mut later = self.seals.iter().rev().take_while(|kept| kept.seal.next >= seal.next);
        let is_kept =
            later.any(|kept| (kept.seal.epoch, kept.seal.next) == (seal.epoch, seal.next));
        // A leader that repeats its pieces must not fill the disk.
        if !is_kept && seal.next() > self.settled {
            self.persist_as(&WalRecord::Seal(seal, sealed.signatures.clone()), true, cx);
            self.seals.push_back(sealed);
        }
    }

    pub(super) fn drop_seal(&mut self, term: u64, next: Position) {
        self.seals.retain(|sealed| (sealed.seal.epoch, sealed.seal.next()) != (term, next));
    }

    /// Whether the tail has records that both may have sealed. They may be dropped only after their
    /// deadline. A Byzantine peer can seal this sequencer's pieces in secret, so those count too
    /// while the pair's seals are valid.
    fn has_sealed_tail(&self, base: &Reader) -> bool {
        let mut seals = self.seals.iter().filter(|sealed| sealed.seal.next() > self.settled);
        let has_pair = base.is_paired() || base.layer().clock < base.layer().notice_end;
        let has_signed = has_pair && self.checked > self.settled;
        !self.is_void(base) && (has_signed || seals.any(|sealed| sealed.signatures.len() > 1))
    }

    /// Notes that the leader has other records. Returns whether that is news.
    pub(super) fn note_divergence(&mut self) -> bool {
        !std::mem::replace(&mut self.has_diverged, true)
    }

    /// Returns whether the tail may give way to the leader's records. If not, it is kept.
    pub(super) fn resolve_divergence(&mut self, base: &Reader) -> bool {
        self.keeps_sealed_tail = self.has_sealed_tail(base);
        self.has_diverged &= self.keeps_sealed_tail;
        !self.keeps_sealed_tail
    }

    /// Returns `true` once, when a tail that was kept has no sealed records left.
    pub(super) fn release_kept(&mut self, base: &Reader) -> bool {
        let is_resolved = self.keeps_sealed_tail && !self.has_sealed_tail(base);
        self.keeps_sealed_tail &= !is_resolved;
        is_resolved
    }

    /// Removes the records at `next` and later, if there are any. Returns their requests.
    pub(super) fn rewind(
        &mut self,
        next: Position,
        base: &Reader,
    ) -> Option<Vec<(Request, LayerTime)>> {
        if next >= self.next() {
            return None;
        }
        let undone = self.chain.rewind(next)?;
        // Only a later term may fill these positions again, or one term would have two orders.
        self.closed_term = self.closed_term.map(|_| base.layer().term);
        self.answers.rewind(next);
        self.checked = self.checked.min(next);
        self.seals.retain(|sealed| sealed.seal.next() <= next);
        self.ordered_at.retain(|(position, _)| *position <= next);
        Some(undone)
    }

    /// Keeps a batch's proof. Returns `false` if the quorum's outcomes differ from those here.
    pub(super) fn accept_batch(
        &mut self,
        positions: Range<Position>,
        outcomes: Digest,
        proof: BatchProof,
        base: &Reader,
        cx: &mut Context,
    ) -> bool {
        let Range { start: first, end: next } = positions;
        let count = usize::try_from(next - first).unwrap_or(usize::MAX);
        let answer = BaseAnswer::parse(&proof.answer);
        let unconfirmed = answer.and_then(|answer| answer.unconfirmed).unwrap_or_default();
        let leaf = |position, record: &ExecutedRecord| match unconfirmed.binary_search(&position) {
            Ok(_) => Placement { position, time: record.after.time }.outcome(Digest::ZERO).leaf(),
            Err(_) => record.leaf,
        };
        let records = self.chain.records_from(first).take(count);
        let facts: Vec<_> = records
            .map(|record| (leaf(record.after.next.0 - 1, record), record.after.time, record.salt))
            .collect();
        let leaves: Vec<_> = facts.iter().map(|(leaf, ..)| *leaf).collect();
        if leaves.len() != count || merkle_root(&leaves) != outcomes {
            let positions = format!("positions {first} to {}", next.saturating_sub(1));
            cx.log(format!(
                "the outcomes at {positions} differ from the quorum's: this sequencer stops \
                 answering"
            ));
            return false;
        }
        self.persist(&WalRecord::Settled(Box::new(proof.clone()), base.cursor()), cx);
        self.answers.settle(first, facts.into_iter(), proof);
        self.mark_unconfirmed(unconfirmed.into_iter().map(Position));
        true
    }

    pub(super) fn mark_final(&mut self, next: Position) {
        self.settled = self.settled.max(next);
        let settled = self.settled;
        self.seals.retain(|sealed| sealed.seal.next() > settled);
        while self.ordered_at.front().is_some_and(|(position, _)| *position <= settled) {
            self.ordered_at.pop_front();
        }
    }

    /// Drops the records before the instance's files. An instance that lags far must fetch the
    /// replicas' files instead, so the checkpoint is always at a position for which they have some.
    fn follow_kept_files(&mut self, distance: u64, kept: Position) -> bool {
        let start = self.chain.start.next;
        let target = match self.settled.since(start) > distance.saturating_mul(LAG_FACTOR) {
            true => Position(self.settled.0 / distance * distance),
            false => kept,
        };
        let point = self.chain.point(target).filter(|_| start < target && target <= self.settled);
        point.map(|point| self.chain.drop_before(point)).is_some()
    }

    /// Moves the checkpoint forward, and returns whether it moved. An instance needs the records
    /// from `needed` on, and has files at `kept`.
    pub(super) fn drop_final(&mut self, needed: Position, kept: Position, cx: &Context) -> bool {
        let (thresholds, start) = (cx.settings.thresholds, self.chain.start.next);
        match self.chain.rules.checkpoint_positions {
            _ if !self.chain.executor.is_program() => self.chain.settle(self.settled, &thresholds),
            Some(distance) => self.follow_kept_files(distance, kept),
            None => {
                let waits = needed >= start && !self.chain.exceeds(LAG_FACTOR, &thresholds);
                self.chain.settle(
                    if waits { needed.min(self.settled) } else { self.settled },
                    &thresholds,
                )
            }
        }
    }

    pub(super) fn checkpoint(&self, base: &Reader) -> Checkpoint {
        let (point, state) = (self.chain.start, self.chain.start_state.clone());
        let keys = &self.chain.keys;
        let blocks = keys.first_block()..point.next.0.div_ceil(keys.window.block_size());
        let keys = (keys.first_block(), blocks.map(|number| keys.block(number)).collect());
        let (batches, upgrade) = (self.answers.to_save(point.next), self.chain.upgrade);
        let signed = self.chain.keys.signed.within(0..point.next.0);
        let taken = self.chain.taken.clone();
        Checkpoint { point, state, keys, cursor: base.cursor(), batches, upgrade, signed, taken }
    }

    /// Continues from the replicas' state.
    pub(super) fn jump_to(
        &mut self,
        point: ChainPoint,
        state: State,
        keys: KeyTable,
        taken: TakenRequests,
    ) {
        self.chain.jump_to(point, state, keys);
        self.chain.taken = taken;
    }

    /// Marks a seal's records as checked. Returns whether the chain has them.
    pub(super) fn recover_checked(&mut self, seal: &Seal) -> bool {
        let has_records = self.chain.has(seal.next(), &seal.chain);
        if has_records {
            self.note_checked(seal.next());
        }
        has_records
    }

    pub(super) fn recover_seal(&mut self, seal: Seal, signatures: Vec<(u8, Signature)>) {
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

    pub(super) fn recover_skipped(&mut self, before: ChainPoint, bytes: Bytes) {
        if self.chain.tip() == before {
            self.chain.push_skipped(bytes);
        }
    }

    pub(super) fn recover_final(
        &mut self,
        before: ChainPoint,
        bytes: Bytes,
        forced: Option<(Index, Request)>,
    ) {
        if self.chain.tip() == before {
            self.chain.push(bytes, forced);
        }
    }

    pub(super) fn check_invariants(&self) {
        let tip = self.next();
        assert!(self.chain.start.next <= self.settled, "the checkpoint is final");
        assert!(self.settled <= tip, "every final position is filled");
        assert!(self.checked <= tip, "a rollback forgets the checks");
        assert!(self.seals.back().is_none_or(|it| it.seal.next() <= tip), "and the seals");
        assert!(self.ordered_at.back().is_none_or(|it| it.0 <= tip), "and the ages");
        assert!(self.ordered_at.front().is_none_or(|it| it.0 > self.settled), "only the tail ages");
    }
}

/// Returns the latest time that a record may have in the batch with this proof.
pub(super) fn latest_time(proof: Option<&BatchProof>) -> u64 {
    proof.map_or(u64::MAX, |proof| proof.facts.time.0.saturating_add(AHEAD_MS_MAX))
}
