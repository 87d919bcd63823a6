//! What the standby checks before it seals, so that it can keep each promise without the leader.
//!
//! | it checks | or else the leader could |
//! |---|---|
//! | `end`, `hold`, `clock` and `stored` of the seal | have a receipt promise something else |
//! | the records continue what the base layer has | have another order sealed than it posted |
//! | a new record's deadline is a notice period away | let it pass before the standby posts |
//! | no forced request is due before that deadline | have the replicas fill its position |
//! | its time lags by less than a finality window | execute a signed request that has expired |
//! | the records since the last seal make one piece | get a seal for what fits in no batch |
//!
//! The standby takes records that it does not seal, because they may become final all the same. A
//! leader that gets no seal goes on alone.
//!
//! A seal is written together with its records, and is sent only once both are on the disk.

use super::{Kept, Member, Role};
use crate::{
    answers::Sealed,
    chain::Link,
    layer::{FORCED_MS, LEASE_MS, NOTICE_MS, WINDOW_MS},
    port::{Effect, PeerMessage},
    thresholds::Thresholds,
};
use quorate_proof::receipt::{Seal, Word};
use quorate_types::Signature;
use std::{collections::VecDeque, sync::Arc};

/// How many of the leader's seals wait to be checked, or to be on the disk.
const WAITING_MAX: usize = 8_192;

/// How long one post may take.
const POST_MS: u64 = NOTICE_MS / 2;

/// The standby's work in progress.
#[derive(Debug, Default)]
pub(super) struct Sealing {
    /// The leader's seals, and when each came.
    waiting: VecDeque<(Sealed, u64)>,
    /// Its own signatures, each with the write that it waits for.
    signed: VecDeque<(u64, Seal, Signature)>,
    /// The position behind the records that it has checked, or has ordered itself.
    pub(super) checked: u64,
}

impl Sealing {
    fn has_room(&self) -> bool {
        let leaves: usize = self.waiting.iter().map(|(sealed, _)| sealed.leaves.len()).sum();
        self.waiting.len() + self.signed.len() < WAITING_MAX
            && leaves as u64 <= 2 * Thresholds::MAX.tail_records
    }

    /// Gives up the work in progress.
    pub(super) fn cancel(&mut self) {
        self.waiting.clear();
        self.signed.clear();
    }
}

enum Verdict {
    Seal,
    /// The order can be sealed without the outcomes.
    Doubt,
    Refuse(&'static str),
    /// The seal is of a term or a pair that is over.
    Ignore,
    Wait,
}

impl Member {
    /// Takes a seal of the leader over records that were just executed here.
    pub(super) fn queue_seal(&mut self, sealed: Sealed, out: &mut Vec<Effect>) {
        if let Some(fault) = self.seal_fault(&sealed.seal) {
            out.push(refusal(&sealed.seal, fault));
        } else if self.sealing.has_room() {
            self.sealing.waiting.push_back((sealed, self.now));
        }
    }

    /// Seals what passes the checks.
    pub(super) fn seal_checked(&mut self, out: &mut Vec<Effect>) {
        while self.role == Role::Following
            && let Some((sealed, since)) = self.sealing.waiting.pop_front()
        {
            match self.verdict(&sealed.seal, since, out) {
                Verdict::Seal => self.seal(sealed, out),
                Verdict::Doubt => out.push(Effect::Tell(PeerMessage::Doubt(sealed.seal))),
                Verdict::Refuse(fault) => out.push(refusal(&sealed.seal, fault)),
                Verdict::Ignore => {}
                Verdict::Wait => return self.sealing.waiting.push_front((sealed, since)),
            }
        }
    }

    /// Sends the seals that are on the disk.
    pub(super) fn acknowledge(&mut self, out: &mut Vec<Effect>) {
        while let Some(&(written, seal, signature)) = self.sealing.signed.front()
            && written <= self.persisted
        {
            self.sealing.signed.pop_front();
            if self.role == Role::Following && seal.epoch == self.layer.epoch {
                out.push(Effect::Tell(PeerMessage::Ack { seal, signature }));
            }
        }
    }

    fn seal(&mut self, mut sealed: Sealed, out: &mut Vec<Effect>) {
        let (seal, signature) = (sealed.seal, self.sign(&sealed.seal, Word::Seal));
        sealed.by.push((self.settings.me, signature));
        self.persist_as(&Kept::Seal(seal, sealed.by.clone()), true, out);
        self.sealing.signed.push_back((self.written, seal, signature));
        self.sealing.checked = self.sealing.checked.max(seal.next);
        let sealed = Arc::new(sealed);
        self.answers.seal(&sealed);
        let mut later = self.seals.iter().rev().take_while(|it| it.seal.next >= seal.next);
        let is_kept = later.any(|it| (it.seal.epoch, it.seal.next) == (seal.epoch, seal.next));
        if !is_kept && seal.next > self.settled {
            self.seals.push_back(sealed);
        }
    }

    fn verdict(&mut self, seal: &Seal, since: u64, out: &mut Vec<Effect>) -> Verdict {
        if seal.epoch > self.layer.epoch {
            // The base layer is asked for that term first.
            return if self.known.asked > since { Verdict::Ignore } else { Verdict::Wait };
        }
        let stands = self.may_seal() && self.is_paired() && self.layer.leader == Some(self.other());
        if !stands || seal.epoch < self.layer.epoch {
            return Verdict::Ignore;
        }
        let (next, chain) = (self.layer.next, self.layer.chain);
        if next > self.settled && self.chain.point(next).is_none_or(|it| it.chain != chain) {
            self.read_base(out);
            return Verdict::Wait;
        }
        let first = self.settled.max(next);
        match self.records_fault(first, seal) {
            Some(fault) if self.known.asked > since => return Verdict::Refuse(fault),
            Some(_) => {
                // The fault may lie in what is known here.
                self.known.is_stale = true;
                return Verdict::Wait;
            }
            None => {}
        }
        match self.confirms(seal.first..seal.next, since) {
            None => Verdict::Wait,
            Some(true) if self.can_post(first, seal.next) => Verdict::Seal,
            // The piece before this one may be doubted, and its order be sealed later.
            Some(_) if seal.first < seal.next => Verdict::Doubt,
            Some(_) => Verdict::Refuse("the records since the last seal are more than a piece"),
        }
    }

    /// What is wrong with the seal itself. One without outcomes is in no receipt, and one over
    /// final records promises nothing more.
    fn seal_fault(&self, seal: &Seal) -> Option<&'static str> {
        let Seal { first, next, clock, end, hold, synced, .. } = *seal;
        if synced && !self.settings.synced {
            return Some("it says `synced`, and this sequencer syncs later");
        }
        if !self.is_piece(first, next) {
            return Some("it covers more than a piece");
        }
        if first == next || next <= self.settled {
            return None;
        }
        let ends = self.chain.links_between(first, next).map(|link| link.end);
        if ends.min() != Some(end) {
            Some("its `end` is not the deadline of its records")
        } else if !(end.saturating_sub(FORCED_MS)..=end.saturating_sub(NOTICE_MS)).contains(&clock)
        {
            Some("its `clock` does not fit its deadline")
        } else if !self.is_hold(hold, first) {
            Some("its `hold` is not the deadline of the tail")
        } else {
            None
        }
    }

    /// The leader's tail may begin a little before or behind the one here, even before the
    /// checkpoint.
    fn is_hold(&self, hold: u64, first: u64) -> bool {
        let start = self.chain.start().0.next;
        let earliest = start.max(first.saturating_sub(Thresholds::MAX.tail_records));
        let is_before = |link: &Link| start > 0 && (self.layer.clock..link.end).contains(&hold);
        (earliest..=first).rev().filter_map(|place| self.chain.link(place)).any(|it| it.end == hold)
            || self.chain.link(start).is_some_and(is_before)
    }

    /// What is wrong with the records under a seal, in a tail that begins at `first`.
    fn records_fault(
        &self,
        first: u64,
        &Seal { first: sealed, next, .. }: &Seal,
    ) -> Option<&'static str> {
        let (from, clock) = (first.max(self.sealing.checked), self.clock());
        // Outcomes make a receipt, so their deadline counts even if the records were checked.
        if next <= first || from >= next && sealed == next {
            return None;
        }
        if clock + NOTICE_MS > self.layer.clock + FORCED_MS {
            return Some("a forced request that is not known here may be due");
        }
        if self.chain.link(first).is_some_and(|link| link.end < clock + POST_MS) {
            return Some("the deadline of the tail is too near");
        }
        self.chain.links_between(from, next).find_map(|link| {
            if link.end < clock + NOTICE_MS {
                Some("a deadline is less than a notice period away")
            } else if link.end > clock + FORCED_MS + LEASE_MS {
                Some("a deadline is too far away")
            } else if link.end > self.first_due(link.after.next - 1) {
                Some("a forced request is due before a deadline")
            } else if link.after.time.0.saturating_add(WINDOW_MS) < self.agreed_time().0 {
                Some("the time of a record lags by a finality window")
            } else {
                None
            }
        })
    }

    /// Whether a seal that ends at `next` is one piece away from what can be posted already.
    fn can_post(&self, first: u64, next: u64) -> bool {
        let mut before = self.seals.iter().rev().filter(|it| it.seal.next <= next);
        next <= first
            || self.is_piece(first, next)
            || before.any(|it| self.is_piece(it.seal.next, next) && self.counts(it))
    }

    fn is_piece(&self, first: u64, next: u64) -> bool {
        Thresholds::MAX.is_piece(next - first, self.chain.bytes_between(first, next))
    }
}

fn refusal(seal: &Seal, fault: &str) -> Effect {
    Effect::Note(format!("the records before position {} are not sealed: {fault}", seal.next))
}
