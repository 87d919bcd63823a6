//! Marks records as final. The quorum's order overrides the sequencer's own.

use super::{Role, Sequencer, storage::WalRecord};
use crate::{
    chain::ExecutedRecord,
    execute::Placement,
    layer::AHEAD_MS_MAX,
    message::BaseAnswer,
    port::{DerivedRecords, Effect},
    record::{chain_digest, merkle_root},
    units::{LocalTime, Position, SealRange as _},
};
use quorate_proof::receipt::{BatchAnswer, BatchProof};
use quorate_types::{Digest, Index};

impl Sequencer {
    /// Settles an executed batch, or reads the log if the batch does not continue the chain.
    pub(super) fn settle_or_read(&mut self, answer: &BaseAnswer, proof: BatchProof) {
        let (next, chain) = (Position(answer.layer.next), answer.layer.chain);
        if next <= self.settled {
            return;
        }
        let first = Position(answer.first);
        if first > self.settled || !self.chain.has(next, &chain) {
            return self.base.read(&mut self.cx);
        }
        self.base.advance(proof.facts.index.next());
        self.settle(first, answer.count, answer.outcomes, proof);
    }

    /// Settles `count` records from `first`, if their outcomes have the Merkle root `outcomes`.
    pub(super) fn settle(
        &mut self,
        first: Position,
        count: u64,
        outcomes: Digest,
        proof: BatchProof,
    ) {
        let next = first.saturating_add(count);
        if next <= self.settled || next > self.chain.tip().next {
            return;
        }
        if first < self.chain.start.next {
            // The checkpoint is inside this batch, so its first outcomes are gone. They were
            // compared with the quorum's before the checkpoint was written.
            return self.settle_through(next);
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX);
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
            self.cx.log(format!(
                "the outcomes at {positions} differ from the quorum's: this sequencer stops \
                 answering"
            ));
            self.step_down();
            self.role = Role::Broken;
            return;
        }
        self.persist(&WalRecord::Settled(Box::new(proof.clone()), self.base.cursor()));
        let entry = proof.facts.index;
        self.answers.settle(first, facts.into_iter(), proof);
        self.answers.mark_unconfirmed(unconfirmed.into_iter().map(Position));
        self.check_instance(first..next, entry);
        self.settle_through(next);
    }

    /// Marks all records before `next` as final.
    pub(super) fn settle_through(&mut self, next: Position) {
        self.settled = self.settled.max(next);
        let settled = self.settled;
        self.seals.retain(|sealed| sealed.seal.next() > settled);
        while self.ordered_at.front().is_some_and(|(position, _)| *position <= settled) {
            self.ordered_at.pop_front();
        }
        self.advance_checkpoint();
        self.cx.effects.push(Effect::Final(settled));
    }

    /// Adopts one page of a read. `next` is the first entry after it.
    pub(super) fn on_derived(&mut self, derived: Vec<DerivedRecords>, next: Index) {
        let tip = self.chain.tip();
        if !self.base.has_gap() && derived.into_iter().all(|derived| self.adopt_entry(derived)) {
            self.base.advance(next);
        }
        if self.role == Role::Leading && self.chain.tip() != tip {
            self.discard_pieces();
        }
    }

    /// Ends a read of the base layer's log, and rolls back the records that are void.
    pub(super) fn on_base_read(&mut self, derived: Vec<DerivedRecords>, answer: &BaseAnswer) {
        self.adopt_version(&answer.layer);
        self.on_derived(derived, self.base.cursor());
        let asked_at = self.base.end_read();
        if self.base.restart_after_gap(&mut self.cx) {
            return;
        }
        if self.role == Role::Broken {
            return;
        }
        self.adopt_state(answer, asked_at, self.base.cursor().0.checked_sub(1).map(Index));
        // Before this start, it may have sealed records in this term that its disk lost.
        self.closed_term.get_or_insert(self.base.layer().term);
        let (next, chain) = (Position(answer.layer.next), answer.layer.chain);
        match self.chain.point(next) {
            Some(point) if point.chain == chain => self.settle_through(next),
            _ if next <= self.settled => {}
            _ => {
                return self.base.read_again(&mut self.cx);
            }
        }
        self.base.note_reached();
        // A Byzantine peer's record may have a later deadline than those that follow it.
        let clock = self.base.layer().clock;
        if let Some(position) = self.find_in_tail(|record| record.deadline < clock) {
            self.roll_back(position);
        }
        match self.role {
            Role::Looking(_) => {
                self.role = Role::Looking(self.cx.now.0);
                self.peer.forget_tail_request();
            }
            Role::Following => self.request_records(),
            _ => {}
        }
    }

    /// Whether the deadline of the oldest record in the tail has passed.
    pub(super) fn is_void(&self) -> bool {
        self.tail_deadline() < self.base.layer().clock
    }

    /// Returns the position of the first record in the tail that matches.
    pub(super) fn find_in_tail(
        &self,
        matches: impl Fn(&ExecutedRecord) -> bool,
    ) -> Option<Position> {
        let record = self.chain.records_from(self.settled).find(|record| matches(record))?;
        Some(record.after.next - 1)
    }

    /// Adopts the records of one entry. Returns whether to continue with the next entry.
    fn adopt_entry(&mut self, derived: DerivedRecords) -> bool {
        let DerivedRecords { entry, records, first, proof } = derived;
        let count = records.len() as u64;
        let latest = latest_time(proof.as_ref());
        for (position, (bytes, forced)) in (first.0..).map(Position).zip(records) {
            if position < self.chain.start.next {
                continue;
            }
            let Some(before) = self.chain.point(position) else {
                self.cx.log(format!("the log has a gap before position {position}"));
                self.base.note_gap();
                return false;
            };
            if self.chain.has(position + 1, &chain_digest(&before.chain, &bytes)) {
                continue;
            }
            self.roll_back(position);
            let record = self.chain.executor.decode(&bytes);
            if record.is_some_and(|(record, _)| record.time.0 > latest) {
                self.persist(&WalRecord::Skipped(before, bytes.clone()));
                self.chain.push_skipped(bytes);
                continue;
            }
            let forced = forced.filter(|(entry, _)| !self.chain.has_forced(*entry));
            self.persist(&WalRecord::Base(before, bytes.clone(), forced.clone()));
            let execution = self.chain.push(bytes, forced);
            // An overdue request is in no batch, so a response to it would get no final receipt.
            if proof.is_some() {
                self.track(execution, None);
                self.trim_answers();
            }
        }
        self.base.advance(entry.next());
        match proof {
            Some(proof) if count > 0 => match BatchAnswer::parse(&proof.answer) {
                Some(answer) => self.settle(first, count, answer.outcomes, proof),
                None => {
                    self.persist(&WalRecord::Disputed(first, first + count));
                    self.answers.mark_unconfirmed(first.until(first + count));
                    self.settle_through(first + count);
                }
            },
            _ => self.settle_through(first + count),
        }
        self.role != Role::Broken
    }

    /// Adopts the state in an answer of the base layer, unless it is older than the known one.
    /// `asked_at` is `None` for an answer that the peer forwarded.
    pub(super) fn adopt_state(
        &mut self,
        answer: &BaseAnswer,
        asked_at: Option<LocalTime>,
        entry: Option<Index>,
    ) {
        self.base.date_answer(answer, asked_at, entry, &self.cx);
        self.adopt_version(&answer.layer);
        let Some(term) = self.base.adopt(answer, &self.cx) else { return };
        let (waiting, log_size) = (&self.base.layer().waiting, self.base.log_size());
        self.fetched
            .retain(|entry, _| entry.0 >= log_size || waiting.iter().any(|it| it.entry == *entry));
        if self.role == Role::Leading && self.base.layer().leader != Some(self.cx.settings.me) {
            self.cx.log("another sequencer leads now");
            self.step_down();
            self.base.read(&mut self.cx);
        } else if self.role == Role::Leading && self.base.layer().term != term {
            // The standby seals only in the newest term.
            self.reseal();
        }
    }
}

/// Returns the latest time that a record may have in the batch with this proof.
pub(super) fn latest_time(proof: Option<&BatchProof>) -> u64 {
    proof.map_or(u64::MAX, |proof| proof.facts.time.0.saturating_add(AHEAD_MS_MAX))
}
