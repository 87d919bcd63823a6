//! What the quorum executed: it is the truth, whatever was ordered here.

use super::{Checkpoint, Kept, Member, Role, order::root};
use crate::{
    chain::{Link, Point},
    execute::At,
    layer::AHEAD_MS_MAX,
    message::Answer,
    port::{Derived, Effect},
    record::chained,
};
use quorate_proof::receipt::{BatchAnswer, BatchProof};
use quorate_types::{Digest, Salt, UnixMillis};

impl Member {
    /// The replicas executed a batch. Where that is not what comes next here, the log tells more.
    pub(super) fn proven(&mut self, answer: &Answer, proof: BatchProof, out: &mut Vec<Effect>) {
        let (next, chain) = (answer.layer.next, answer.layer.chain);
        if next <= self.settled {
            return;
        }
        if answer.first > self.settled || self.chain.point(next).is_none_or(|it| it.chain != chain)
        {
            return self.read_base(out);
        }
        self.cursor = self.cursor.max(proof.facts.index.next());
        self.settle((answer.first, answer.count, answer.outcomes), proof, out);
    }

    /// A batch is final: (the first place, how many, the root over their outcomes).
    pub(super) fn settle(
        &mut self,
        (first, count, outcomes): (u64, u64, Digest),
        proof: BatchProof,
        out: &mut Vec<Effect>,
    ) {
        let next = first.saturating_add(count);
        if next <= self.settled || next > self.chain.tip().next {
            return;
        }
        if first < self.chain.start().0.next {
            // The checkpoint lies inside this batch, so its first outcomes are gone. They were
            // compared with the quorum's before the checkpoint was written.
            return self.settled_through(next, out);
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let unconfirmed =
            Answer::parse(&proof.answer).and_then(|it| it.unconfirmed).unwrap_or_default();
        let leaf = |place, link: &Link| match unconfirmed.binary_search(&place) {
            Ok(_) => At { place, time: link.after.time }.outcome(Digest::ZERO).leaf(),
            Err(_) => link.leaf,
        };
        let facts: Vec<(Digest, UnixMillis, Salt)> = self
            .chain
            .links_from(first)
            .take(count)
            .map(|link| (leaf(link.after.next - 1, link), link.after.time, link.salt))
            .collect();
        let leaves: Vec<_> = facts.iter().map(|(leaf, ..)| *leaf).collect();
        if leaves.len() != count || root(&leaves) != outcomes {
            let places = format!("places {first} to {}", next.saturating_sub(1));
            out.push(Effect::Note(format!(
                "the quorum computed something else than this member at {places}: it answers \
                 nothing any more"
            )));
            self.step_down(out);
            self.role = Role::Broken;
            return;
        }
        self.persist(&Kept::Settled(Box::new(proof.clone()), self.cursor), out);
        let entry = proof.facts.index;
        self.answers.settle(first, facts.into_iter(), proof);
        self.answers.unconfirm(unconfirmed);
        self.judge_instance(first..next, entry, out);
        self.settled_through(next, out);
    }

    /// Everything before a place is final.
    pub(super) fn settled_through(&mut self, next: u64, out: &mut Vec<Effect>) {
        self.settled = self.settled.max(next);
        let settled = self.settled;
        self.seals.retain(|sealed| sealed.seal.next > settled);
        while self.ages.front().is_some_and(|(place, _)| *place <= settled) {
            self.ages.pop_front();
        }
        if self.chain.settle(settled, &self.settings.thresholds) {
            out.push(Effect::Checkpoint(Box::new(self.checkpoint())));
        }
        out.push(Effect::Final(settled));
    }

    /// What a restart goes on from.
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        let (at, state) = self.chain.start().clone();
        let keys = self.chain.keys();
        let blocks = keys.first_block()..at.next.div_ceil(keys.window().block());
        let keys = (keys.first_block(), blocks.map(|number| keys.block(number)).collect());
        let (batches, upgrade) = (self.answers.to_save(at.next), self.chain.upgrade());
        let signed = self.chain.keys().signed.within(0..at.next);
        Checkpoint { at, state, keys, cursor: self.cursor, batches, upgrade, signed }
    }

    /// Takes over what the base layer executed, and gives up what it never will.
    pub(super) fn adopt(&mut self, derived: Vec<Derived>, answer: &Answer, out: &mut Vec<Effect>) {
        self.take_version(&answer.layer, out);
        let asked = self.reading.take();
        let tip = self.chain.tip();
        for derived in derived {
            if !self.adopt_entry(derived, out) {
                return;
            }
        }
        if self.role == Role::Leading && self.chain.tip() != tip {
            self.reopen();
        }
        self.learn(answer, (asked, None), out);
        // Before this start it may have sealed what its disk does not hold.
        self.spent.get_or_insert(self.layer.epoch);
        let (next, chain) = (answer.layer.next, answer.layer.chain);
        match self.chain.point(next) {
            Some(point) if point.chain == chain => self.settled_through(next, out),
            _ if next <= self.settled => {}
            // It went on since it was read.
            _ => return self.read_base(out),
        }
        if self.is_void() {
            self.take_back(self.settled, out);
        }
        match self.role {
            Role::Looking(_) => (self.role, self.peer.wanted) = (Role::Looking(self.now), false),
            Role::Following => self.want(out),
            _ => {}
        }
    }

    /// Whether the oldest record that is not final can never be.
    pub(super) fn is_void(&self) -> bool {
        self.tail_deadline() < self.layer.clock
    }

    /// Whether reading can go on.
    fn adopt_entry(&mut self, derived: Derived, out: &mut Vec<Effect>) -> bool {
        let Derived { entry, records, first, proof } = derived;
        let count = records.len() as u64;
        let latest =
            proof.as_ref().map_or(u64::MAX, |it| it.facts.time.0.saturating_add(AHEAD_MS_MAX));
        for (place, (bytes, forced)) in (first..).zip(records) {
            if place < self.chain.start().0.next {
                continue;
            }
            let Some(before) = self.chain.point(place) else {
                out.push(Effect::Note(format!("the base layer's place {place} comes too soon")));
                return false;
            };
            let after = chained(&before.chain, &bytes);
            let has = |point: Point| point.chain == after;
            if self.chain.point(place + 1).is_some_and(has) {
                continue;
            }
            self.take_back(place, out);
            if self
                .chain
                .executor()
                .decode(&bytes)
                .is_some_and(|(record, _)| record.time.0 > latest)
            {
                self.persist(&Kept::Passed(before, bytes.clone()), out);
                self.chain.pass(bytes);
                continue;
            }
            let forced = forced.filter(|(entry, _)| !self.chain.has_forced(*entry));
            self.persist(&Kept::Base(before, bytes.clone(), forced.clone()), out);
            self.chain.push(bytes, forced);
        }
        self.cursor = self.cursor.max(entry.next());
        match proof {
            Some(proof) if count > 0 => match BatchAnswer::parse(&proof.answer) {
                Some(answer) => self.settle((first, count, answer.outcomes), proof, out),
                None => {
                    self.persist(&Kept::Disputed(first, first + count), out);
                    self.answers.unconfirm(first..first + count);
                    self.settled_through(first + count, out);
                }
            },
            _ => self.settled_through(self.settled.max(first + count), out),
        }
        self.role != Role::Broken
    }
}
