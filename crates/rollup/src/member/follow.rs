//! The standby: it executes what the leader ordered.

use super::{Kept, Member, Role, not_leading, order::root};
use crate::{
    answers::{Answered, Sealed},
    layer::Step,
    message::{Answer, Evidence, Signed},
    port::{Copied, Effect, PeerMessage},
    record::{Asked, chained},
    thresholds::{RECORD_BYTES_MAX, Thresholds},
};
use quorate_proof::{
    Strict,
    receipt::{BatchProof, Word},
};
use quorate_types::{Digest, Signature};

impl Member {
    /// Becomes the standby of the other member.
    pub(super) fn follow(&mut self, out: &mut Vec<Effect>) {
        self.step_down(out);
        self.role = Role::Following;
        self.want(out);
    }

    pub(super) fn want(&mut self, out: &mut Vec<Effect>) {
        if self.reading.is_some() || !self.vouching.is_empty() {
            // It asks when it has the base layer's answer.
            return;
        }
        let tip = self.chain.tip();
        out.push(Effect::Tell(PeerMessage::Want { next: tip.next, chain: tip.chain }));
    }

    pub(super) fn greeted(
        &mut self,
        (epoch, leading, next): (u64, bool, u64),
        out: &mut Vec<Effect>,
    ) {
        (self.peer.leading, self.peer.next) = (leading, Some(next));
        self.peer.epoch = epoch;
        if !leading {
            return;
        }
        if self.role == Role::Leading && epoch > self.layer.epoch {
            // The base layer decided while this member was cut off.
            self.step_down(out);
            self.read_base(out);
        }
    }

    /// The leader's side: sends a standby what it lacks, and everything from now on.
    pub(super) fn catch_up(&mut self, next: u64, chain: &Digest, out: &mut Vec<Effect>) {
        let leads = self.role == Role::Leading;
        if self.chain.point(next).is_none_or(|point| point.chain != *chain) {
            self.peer.follows = false;
            out.push(Effect::Tell(PeerMessage::Differ));
            return;
        }
        self.peer.follows = leads;
        let groups = || self.groups.iter().filter(|_| leads);
        let grouped = groups().find(|group| !group.copied.records.is_empty());
        let ungrouped = self.chain.tip().next - if leads { self.open } else { 0 };
        let until = grouped.map_or(ungrouped, |group| group.copied.first);
        let mut from = next;
        while from < until {
            let next = self.chain.piece_end(from, until, &self.settings.thresholds);
            let Some((piece, _)) = self.piece(from, next) else { break };
            from = next;
            out.push(Effect::Tell(PeerMessage::Copy(piece)));
        }
        // Also those that the standby has: it seals them again, in this epoch.
        let again = groups().flat_map(|it| [Some(it.copied.clone()), it.order_alone()]).flatten();
        out.extend(again.map(|copied| Effect::Tell(PeerMessage::Copy(copied))));
    }

    /// The leader has other records than this member.
    pub(super) fn differs(&mut self, out: &mut Vec<Effect>) {
        if self.role != Role::Following {
            return;
        }
        if !std::mem::replace(&mut self.differed, true) {
            self.role = Role::Looking(self.now);
            self.read_base(out);
            return;
        }
        self.holds_on = self.is_bound();
        if self.holds_on {
            return;
        }
        self.differed = false;
        self.take_back(self.settled, out);
        self.want(out);
    }

    /// What was sealed for a leader is not given up before its deadline: it is posted instead.
    pub(super) fn is_bound(&self) -> bool {
        !self.is_void()
            && self.seals.iter().any(|it| it.by.len() > 1 && it.seal.next > self.settled)
    }

    /// Takes records back, and has their requests ordered again.
    pub(super) fn take_back(&mut self, next: u64, out: &mut Vec<Effect>) {
        if next >= self.chain.tip().next {
            return;
        }
        let Some(undone) = self.chain.rewind(next) else { return };
        // Places are filled anew in another epoch only: else this would be two orders in one.
        self.spent = self.spent.map(|_| self.layer.epoch);
        if self.role == Role::Leading {
            self.role = Role::Claiming;
        }
        self.answers.rewind(next);
        self.sealing.cancel();
        self.sealing.checked = self.sealing.checked.min(next);
        self.seals.retain(|sealed| sealed.seal.next <= next);
        self.ages.retain(|(place, _)| *place <= next);
        // Others will stand at these places: who waits asks again, under the same key.
        for ticket in self.tickets.split_off(&next).into_values().flatten() {
            out.push(Effect::Answer(ticket, Err(not_leading())));
        }
        self.reopen();
        if undone.is_empty() {
            return;
        }
        out.push(Effect::Note(format!("{} requests are ordered again", undone.len())));
        self.offers.push_undone(next, undone);
    }

    /// What not all have sealed goes into new groups.
    pub(super) fn reopen(&mut self) {
        self.groups.clear();
        let sealed = self.seals.iter().map(|sealed| sealed.seal.next).max();
        let sealed = sealed.unwrap_or(0).max(self.settled);
        self.open = self.chain.tip().next.saturating_sub(sealed);
    }

    /// Records of the leader.
    pub(super) fn copy(&mut self, copied: Copied, out: &mut Vec<Effect>) {
        let (seal, tip) = (copied.seal, self.chain.tip());
        let takes = match self.role {
            Role::Following => seal.epoch >= self.layer.epoch,
            // A member that starts takes the other's tail before it leads.
            Role::Looking(_) => true,
            _ => false,
        };
        let count = copied.records.len() as u64;
        let is_whole =
            seal.first == copied.first && seal.first.checked_add(count) == Some(seal.next);
        let is_saved = seal.first < self.chain.start().0.next && seal.next <= self.settled;
        if !takes || !is_whole || is_saved || !self.is_signed(&copied) {
            return;
        }
        let Some(mut leaves) = self.known_part(&copied) else {
            if let Some(evidence) = self.evidence_in(&copied) {
                out.push(Effect::Convict(Box::new(evidence)));
            }
            if self.role == Role::Following {
                self.want(out);
            }
            return;
        };
        let known = leaves.len();
        if !self.has_room(&copied, known, out) || !self.vouches(&copied, known, out) {
            return;
        }
        self.peer.epoch = self.peer.epoch.max(seal.epoch);
        leaves.extend(self.execute_copied(&copied, known));
        let after = self.chain.point(seal.next).map(|point| point.chain);
        if (after, root(&leaves)) != (Some(seal.chain), seal.outcomes) {
            let note = "the sequencer claims another outcome than this member computes: not sealed";
            out.push(Effect::Note(note.to_owned()));
            self.take_back(tip.next, out);
            return;
        }
        if known < copied.records.len() {
            // The sync can wait for the seal, unless that waits for an instance.
            let is_urgent = self.chain.executor().is_outside();
            self.persist_as(&Kept::Taken(Box::new(copied.clone())), is_urgent, out);
        }
        if self.role == Role::Following {
            let sealed = Sealed { seal, leaves, by: vec![(self.other(), copied.signature)] };
            self.queue_seal(sealed, out);
        }
    }

    /// Whether the new records of a copy, and the tail with them, are within a leader's limits.
    fn has_room(&mut self, copied: &Copied, known: usize, out: &mut Vec<Effect>) -> bool {
        let sizes = || copied.records.iter().skip(known).map(|record| record.len());
        if sizes().any(|size| size > RECORD_BYTES_MAX) {
            out.push(Effect::Note("the other sequencer sent a record that is too long".to_owned()));
            return false;
        }
        let Thresholds { tail_records, tail_bytes, .. } = Thresholds::MAX;
        let bytes = self.chain.bytes_from(self.settled) + sizes().sum::<usize>() as u64;
        // A leader takes one more record as long as the tail is below its limits.
        let has_room = copied.seal.next.saturating_sub(self.settled) <= tail_records
            && bytes <= tail_bytes + RECORD_BYTES_MAX as u64;
        if !has_room {
            // More may be final than is known here.
            self.read_base(out);
        }
        has_room
    }

    /// What convicts the leader, if it sealed another order of the same places in one epoch.
    fn evidence_in(&self, copied: &Copied) -> Option<Evidence> {
        let (seal, member) = (copied.seal, self.other());
        let mut before = self.seals.iter().filter(|sealed| {
            let same = (sealed.seal.epoch, sealed.seal.next) == (seal.epoch, seal.next);
            same && sealed.seal.chain != seal.chain
        });
        let before = before.next()?;
        let (_, signature) = before.by.iter().find(|(by, _)| *by == member)?;
        let first = (before.seal, Word::Seal, *signature);
        Some(Evidence { member, seals: [first, (seal, Word::Seal, copied.signature)] })
    }

    /// The outcomes of those records of a copy that this member has, too. `None` where it has
    /// others, or lacks some before them.
    pub(super) fn known_part(&self, copied: &Copied) -> Option<Vec<Digest>> {
        let mut point = self.chain.point(copied.first)?;
        if point.chain != copied.before {
            return None;
        }
        let mut leaves = Vec::new();
        for (bytes, link) in copied.records.iter().zip(self.chain.links_from(copied.first)) {
            if chained(&point.chain, bytes) != link.after.chain {
                return None;
            }
            point = link.after;
            leaves.push(link.leaf);
        }
        Some(leaves)
    }

    /// Executes the records of a copy but for the first ones, which this member has.
    pub(super) fn execute_copied(&mut self, copied: &Copied, known: usize) -> Vec<Digest> {
        let mut leaves = Vec::with_capacity(copied.records.len());
        for bytes in copied.records.iter().skip(known) {
            let place = self.chain.tip().next;
            let record = self.chain.executor().decode(bytes);
            let named = match record.as_ref().map(|(record, _)| &record.asked) {
                Some(Asked::Forced(of)) => copied.forced.iter().find(|(entry, _)| entry == of),
                _ => None,
            };
            let named = named.cloned();
            let executed = self.chain.push_decoded(bytes.clone(), record.as_ref(), named);
            leaves.push(executed.outcome.leaf());
            self.ages.push_back((place + 1, self.now));
            let salt = self.chain.link(place).map(|link| link.salt);
            if let (Some(response), Some(salt)) = (executed.response, salt) {
                let (id, time) = (executed.id, executed.outcome.time);
                self.answers.keep(place, Answered { id, time, salt, response, sealed: None });
            }
        }
        leaves
    }

    /// The leader asks for this member's word as its standby.
    pub(super) fn agree(&mut self, epoch: u64, next: u64, chain: Digest, out: &mut Vec<Effect>) {
        if self.role != Role::Following || epoch < self.layer.epoch {
            return;
        }
        let (step, member) = (Step::Pair(self.settings.me), self.other());
        let signed = Signed { step, member, epoch, next, chain, signatures: Vec::new() };
        let signature: Signature = self.settings.key.sign(signed.text(self.origin()).as_bytes());
        out.push(Effect::Tell(PeerMessage::Agree { epoch, signature }));
    }

    /// The other member says that a batch is final, and proves it.
    pub(super) fn told_settled(&mut self, proof: BatchProof, out: &mut Vec<Effect>) {
        if proof.verify(&self.settings.policy, &Strict).is_ok()
            && let Some(answer) = Answer::parse(&proof.answer)
        {
            self.learn(&answer, (None, Some(proof.facts.index)), out);
            self.proven(&answer, proof, out);
        }
    }
}
