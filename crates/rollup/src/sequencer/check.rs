//! The standby's checks before it seals, which let it keep each promise without the leader
//! (rule `standby-checks-seals`).
//!
//! | it checks that | otherwise the leader could |
//! |---|---|
//! | the seal's `end`, `hold`, `clock` and `stored` are right | make a false promise in a receipt |
//! | the records continue the base layer's chain | post one order and have another one sealed |
//! | a new record's deadline is a notice period away | let it pass before the standby posts |
//! | no forced request is due before that deadline | have the replicas fill its position |
//! | its time lags by less than a finality window | execute a signed request that has expired |
//! | the base layer would not skip them because of a switch | get a seal that no batch can use |
//! | the records since the last seal form one piece | get a seal for records that fit in no batch |
//! | the replicas can execute the tail in time | get more sealed than the standby can post |
//!
//! The standby keeps records that it does not seal, because they may still become final. A leader
//! that gets no seal continues alone. The standby sends a seal only once the seal and its records
//! are on disk (rule `durable-seals`).

use super::{Role, Sequencer, defects::switch_defect};
use crate::{
    answers::SealedRecords,
    chain::ExecutedRecord,
    layer::{FINALITY_MS, FORCED_MS, LEASE_MS, NOTICE_MS},
    port::PeerMessage,
    thresholds::{RECORD_BYTES_MAX, Thresholds},
    units::{LayerTime, LocalTime, Position, SealRange as _},
};
use quorate_proof::receipt::{Seal, Word};
use quorate_types::Signature;
use std::collections::VecDeque;

/// The most seals that wait to be checked or written.
const WAITING_MAX: usize = 8_192;

/// How long one post may take.
const POST_MS: u64 = NOTICE_MS / 2;

/// The standby's work in progress.
#[derive(Debug, Default)]
pub(super) struct Sealing {
    /// The leader's seals, each with its arrival time.
    waiting: VecDeque<(SealedRecords, LocalTime)>,
    /// The standby's signatures, each with the number of the write that it waits for.
    signed: VecDeque<(u64, Seal, Signature)>,
}

impl Sealing {
    pub(super) fn has_room(&self) -> bool {
        let leaves: usize = self.waiting.iter().map(|(sealed, _)| sealed.leaves.len()).sum();
        self.waiting.len() + self.signed.len() < WAITING_MAX
            && leaves as u64 <= 2 * Thresholds::MAX.tail_records
    }

    pub(super) fn cancel(&mut self) {
        self.waiting.clear();
        self.signed.clear();
    }
}

enum Verdict {
    Seal,
    /// The standby can seal the order, but not the outcomes.
    Unconfirmed,
    Refuse(&'static str),
    /// The seal's term or pair has ended.
    Ignore,
    Wait,
}

impl Sequencer {
    /// Queues the leader's seal for records that the standby has just executed.
    pub(super) fn queue_seal(&mut self, sealed: SealedRecords) {
        if let Some(reason) = self.seal_defect(&sealed.seal) {
            self.log_refusal(&sealed.seal, reason);
        } else if self.sealing.has_room() {
            self.sealing.waiting.push_back((sealed, self.cx.now));
        }
    }

    /// Signs the queued seals that pass the checks.
    pub(super) fn seal_checked(&mut self) {
        while self.role == Role::Following
            && let Some((sealed, since)) = self.sealing.waiting.pop_front()
        {
            match self.verdict(&sealed.seal, since) {
                Verdict::Seal => self.seal(sealed),
                Verdict::Unconfirmed => self.cx.send(PeerMessage::Unconfirmed(sealed.seal)),
                Verdict::Refuse(reason) => self.log_refusal(&sealed.seal, reason),
                Verdict::Ignore => {}
                Verdict::Wait => return self.sealing.waiting.push_front((sealed, since)),
            }
        }
    }

    /// Sends the seals that are on disk.
    pub(super) fn acknowledge(&mut self) {
        while let Some(&(written, seal, signature)) = self.sealing.signed.front()
            && written <= self.tail.persisted()
        {
            self.sealing.signed.pop_front();
            if self.role == Role::Following && seal.epoch == self.base.layer().term {
                self.cx.send(PeerMessage::Ack { seal, signature });
            }
        }
    }

    pub(super) fn seal(&mut self, mut sealed: SealedRecords) {
        let (seal, signature) = (sealed.seal, self.cx.sign(&sealed.seal, Word::Seal));
        sealed.signatures.push((self.cx.settings.me, signature));
        self.tail.add_standby_seal(sealed, &mut self.cx);
        self.sealing.signed.push_back((self.tail.written(), seal, signature));
    }

    fn verdict(&mut self, seal: &Seal, since: LocalTime) -> Verdict {
        if seal.epoch > self.base.layer().term {
            // Wait until the base layer has been asked about that term.
            return if self.base.asked_at() > since { Verdict::Ignore } else { Verdict::Wait };
        }
        let is_standby = self.tail.may_seal(&self.base)
            && self.base.is_paired()
            && self.base.layer().leader == Some(self.cx.settings.peer());
        if !is_standby || seal.epoch < self.base.layer().term || self.instance.lacks_version() {
            return Verdict::Ignore;
        }
        let (next, chain) = (Position(self.base.layer().next), self.base.layer().chain);
        if next > self.tail.settled() && !self.tail.chain().has(next, &chain) {
            self.base.read(&mut self.cx);
            return Verdict::Wait;
        }
        let first = self.tail.settled().max(next);
        match self.records_defect(first, seal) {
            Some(reason) if self.base.asked_at() > since => return Verdict::Refuse(reason),
            Some(_) => {
                // The known state may be outdated, so refresh it before refusing.
                self.base.mark_stale();
                return Verdict::Wait;
            }
            None => {}
        }
        let postable_bytes = self.poster.drainable_bytes() + RECORD_BYTES_MAX as u64;
        let is_too_long = self.tail.chain().bytes_between(first, seal.next()) > postable_bytes;
        match self.instance.confirms(seal.first()..seal.next(), since, &self.tail, &self.cx) {
            None => Verdict::Wait,
            Some(true) if self.can_post(first, seal.next()) => match is_too_long {
                true => Verdict::Wait,
                false => Verdict::Seal,
            },
            // The previous piece may be unconfirmed, and get a seal for its order later.
            Some(_) if seal.first() < seal.next() => Verdict::Unconfirmed,
            Some(_) => Verdict::Refuse("the records since the last seal are more than a piece"),
        }
    }

    /// Returns what is wrong with the seal's own fields. A seal without outcomes is in no receipt,
    /// and a seal for final records promises nothing new.
    fn seal_defect(&self, seal: &Seal) -> Option<&'static str> {
        let (first, next) = (seal.first(), seal.next());
        let [clock, end, hold] = [seal.clock, seal.end, seal.hold].map(LayerTime);
        if seal.synced && !self.cx.settings.synced {
            return Some("it says `synced`, but this sequencer defers its syncs");
        }
        if !self.is_piece(first, next) {
            return Some("it covers more than a piece");
        }
        if first == next || next <= self.tail.settled() {
            return None;
        }
        let deadlines =
            self.tail.chain().records_between(first, next).map(|record| record.deadline);
        if deadlines.min() != Some(end) {
            Some("its `end` is not the deadline of its records")
        } else if !(end.saturating_sub(FORCED_MS)..=end.saturating_sub(NOTICE_MS)).contains(&clock)
        {
            Some("its `clock` does not fit its deadline")
        } else if !self.is_hold_valid(hold, first) {
            Some("its `hold` is not the deadline of the tail")
        } else {
            None
        }
    }

    /// Checks a seal's `hold`. The leader's tail may begin a little before or after the standby's,
    /// even before the checkpoint.
    fn is_hold_valid(&self, hold: LayerTime, first: Position) -> bool {
        let start = self.tail.chain().start.next;
        let earliest = start.max(first.saturating_sub(Thresholds::MAX.tail_records));
        let is_before = |record: &ExecutedRecord| {
            start > Position(0) && (self.base.layer().clock..record.deadline).contains(&hold)
        };
        // Both tails usually begin at the same record, which saves the search.
        let usual =
            Some(self.tail.settled()).filter(|settled| (earliest..=first).contains(settled));
        let positions = usual.into_iter().chain(earliest.until(first + 1).rev());
        let mut records = positions.filter_map(|position| self.tail.chain().record(position));
        records.any(|record| record.deadline == hold)
            || self.tail.chain().record(start).is_some_and(is_before)
    }

    /// Returns what is wrong with a seal's records, in a tail that begins at `first`.
    fn records_defect(&self, first: Position, seal: &Seal) -> Option<&'static str> {
        let next = seal.next();
        let (from, clock) = (first.max(self.tail.checked()), self.base.clock(&self.cx));
        // Outcomes yield receipts, so the tail's deadline matters even for checked records.
        if next <= first || from >= next && seal.first() == next {
            return None;
        }
        if let Some((_, defect)) = switch_defect(first, next, &self.tail, &self.base) {
            return Some(defect);
        }
        if clock + NOTICE_MS > self.base.layer().clock + FORCED_MS {
            return Some("an unknown forced request may be due");
        }
        if self.tail.chain().record(first).is_some_and(|record| record.deadline < clock + POST_MS) {
            return Some("the deadline of the tail is too close");
        }
        self.tail.chain().records_between(from, next).find_map(|record| {
            if record.deadline < clock + NOTICE_MS {
                Some("a deadline is less than a notice period away")
            } else if record.deadline > clock + FORCED_MS + LEASE_MS {
                Some("a deadline is too far away")
            } else if record.deadline > self.tail.first_due(record.after.next - 1, &self.base) {
                Some("a forced request is due before a deadline")
            } else if record.after.time.0.saturating_add(FINALITY_MS)
                < self.base.agreed_time(&self.cx).0
            {
                Some("the time of a record lags by a finality window")
            } else {
                None
            }
        })
    }

    /// Whether at most one piece lies between `next` and the records that can already be posted.
    fn can_post(&self, first: Position, next: Position) -> bool {
        let mut before = self.tail.seals().iter().rev().filter(|sealed| sealed.seal.next() <= next);
        next <= first
            || self.is_piece(first, next)
            || before.any(|sealed| {
                self.is_piece(sealed.seal.next(), next) && self.base.is_postable(sealed)
            })
    }

    fn is_piece(&self, first: Position, next: Position) -> bool {
        Thresholds::MAX.is_piece(next - first, self.tail.chain().bytes_between(first, next))
    }

    fn log_refusal(&mut self, seal: &Seal, reason: &str) {
        self.cx.log(format!("the records before position {} are not sealed: {reason}", seal.next));
    }
}
