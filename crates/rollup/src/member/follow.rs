//! The standby: it executes what the leader ordered, and seals what it has on its own disk.

use super::{Kept, Member, Role, not_leading, order::Group, order::root};
use crate::{
    answers::{Answered, Sealed},
    layer::Step,
    message::{Answer, Evidence, Signed},
    port::{Copied, Effect, PeerMessage},
    record::{Asked, chained},
};
use quorate_proof::{
    Strict,
    receipt::{BatchProof, Seal, Word},
};
use quorate_types::{Digest, Signature};
use std::sync::Arc;

/// How many requests are offered to the leader in one message.
const OFFERS_MAX: usize = 8;

impl Member {
    /// Becomes the standby of the other member.
    pub(super) fn follow(&mut self, out: &mut Vec<Effect>) {
        self.step_down(out);
        self.role = Role::Following;
        self.hand_over_offers(out);
        self.want(out);
    }

    pub(super) fn want(&mut self, out: &mut Vec<Effect>) {
        if self.reading || !self.vouching.is_empty() {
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
        let (tip, in_groups) = (self.chain.tip().next, self.groups.front());
        let until = match in_groups {
            Some(group) if leads => group.copied.first,
            None if leads => tip - self.open,
            _ => tip,
        };
        let mut from = next;
        while from < until {
            let Some(piece) = self.piece(from, until) else { break };
            from = piece.seal.next;
            out.push(Effect::Tell(PeerMessage::Copy(piece)));
        }
        // Also those that the standby has: it seals them again, in this epoch.
        for group in self.groups.iter().filter(|_| leads) {
            out.push(Effect::Tell(PeerMessage::Copy(group.copied.clone())));
        }
    }

    /// Records that were answered already, under one seal.
    fn piece(&self, from: u64, until: u64) -> Option<Copied> {
        let before = self.chain.point(from)?;
        let (mut records, mut forced, mut leaves) = (Vec::new(), Vec::new(), Vec::new());
        let (mut after, mut end) = (before, u64::MAX);
        let next = self.chain.piece_end(from, until, &self.settings.thresholds);
        for link in self.chain.links_from(from).take_while(|link| link.after.next <= next) {
            records.push(link.bytes.clone());
            forced.extend(link.forced.clone());
            leaves.push(link.leaf);
            (after, end) = (link.after, end.min(link.end));
        }
        let seal = Seal {
            epoch: self.layer.epoch,
            first: from,
            next: after.next,
            chain: after.chain,
            outcomes: root(&leaves),
            clock: self.layer.clock,
            end,
            hold: end,
            synced: self.settings.synced,
        };
        let signature = match self.role {
            Role::Leading => self.sign(&seal, Word::Seal),
            _ => self.settings.key.sign(self.tail_text(&seal).as_bytes()),
        };
        Some(Copied { before: before.chain, first: from, records, forced, seal, signature })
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

    /// What was sealed for a leader is not given up before its hold: it is posted instead.
    pub(super) fn is_bound(&self) -> bool {
        self.bound.is_some_and(|bound| bound.next > self.settled && self.layer.clock <= bound.hold)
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
        self.offers.extend(undone);
        if self.role == Role::Following {
            self.hand_over_offers(out);
        }
    }

    fn hand_over_offers(&mut self, out: &mut Vec<Effect>) {
        let offers = Vec::from(std::mem::take(&mut self.offers));
        let parts = offers.chunks(OFFERS_MAX).map(|part| PeerMessage::Offer(part.to_vec()));
        out.extend(parts.map(Effect::Tell));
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
        if !takes || !is_whole || !self.is_signed(&copied) {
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
        if !self.vouches(&copied, known, out) {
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
            self.persist(&Kept::Group(Box::new(copied.clone())), out);
        }
        if self.role == Role::Following {
            let sealed = Sealed { seal, leaves, by: vec![(self.other(), copied.signature)] };
            self.groups.push_back(Group { sealed, copied, written: self.written, since: self.now });
        }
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

    /// Seals what is on the disk.
    pub(super) fn seal_stored(&mut self, out: &mut Vec<Effect>) {
        if self.role != Role::Following {
            return;
        }
        let (persisted, epoch) = (self.persisted, self.layer.epoch);
        // An epoch that the base layer has not told yet is asked for first.
        let is_due = |group: &Group| group.written <= persisted && group.sealed.seal.epoch <= epoch;
        let stands = self.may_seal() && self.is_paired() && self.layer.leader == Some(self.other());
        while let Some(Group { sealed: Sealed { seal, .. }, since, .. }) =
            self.groups.front().filter(|it| is_due(it))
            && let Some(is_confirmed) = self.confirms(seal.first..seal.next, *since)
        {
            let Some(Group { mut sealed, .. }) = self.groups.pop_front() else { break };
            if !stands || sealed.seal.epoch < epoch {
                continue;
            }
            if !is_confirmed {
                out.push(Effect::Tell(PeerMessage::Doubt(sealed.seal)));
                continue;
            }
            let signature = self.sign(&sealed.seal, Word::Seal);
            sealed.by.push((self.settings.me, signature));
            self.bound = Some(sealed.seal);
            out.push(Effect::Tell(PeerMessage::Ack { seal: sealed.seal, signature }));
            let sealed = Arc::new(sealed);
            self.answers.seal(&sealed);
            self.seals.push_back(sealed);
        }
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
            self.proven(&answer, proof, out);
        }
    }
}
