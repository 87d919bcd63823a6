//! Handles the base layer's answers. The quorum's order overrides the sequencer's own.

use super::{
    Sequencer,
    leader::{clients::SEAL_TIMEOUT_MS, upgrade::UpgradeProgress},
    poster::PostKind,
    role::{Role, RoleState},
    storage::WalRecord,
};
use crate::{
    keys::KeyWindow,
    layer::{LayerState, SkipReason, Step, Upgrade},
    layered,
    message::BaseAnswer,
    port::{DerivedRecords, Effect, PeerMessage},
    record::chain_digest,
    taken::TakenRequests,
    units::{LocalTime, Position},
};
use quorate_proof::receipt::{BatchAnswer, BatchProof};
use quorate_service::State;
use quorate_types::{Digest, Index};

impl Sequencer {
    /// Settles an executed batch, or reads the log if the batch does not continue the chain.
    pub(super) fn settle_or_read(&mut self, answer: &BaseAnswer, proof: BatchProof) {
        let (next, chain) = (Position(answer.layer.next), answer.layer.chain);
        if next <= self.tail.settled() {
            return;
        }
        let first = Position(answer.first);
        if first > self.tail.settled() || !self.tail.chain().has(next, &chain) {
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
        if next <= self.tail.settled() || next > self.tail.next() {
            return;
        }
        if first < self.tail.chain().start.next {
            // The checkpoint is inside this batch, so its first outcomes are gone. They were
            // compared with the quorum's before the checkpoint was written.
            return self.settle_through(next);
        }
        let entry = proof.facts.index;
        if !self.tail.accept_batch(first..next, outcomes, proof, &self.base, &mut self.cx) {
            self.step_down();
            self.role = RoleState::Broken;
            return;
        }
        self.instance.on_final(first..next, entry, self.role.leads(), &self.tail, &mut self.cx);
        self.settle_through(next);
    }

    /// Marks all records before `next` as final.
    fn settle_through(&mut self, next: Position) {
        self.tail.mark_final(next);
        self.instance.advance_checkpoint(&mut self.tail, &self.base, &mut self.cx);
        self.cx.effects.push(Effect::Final(self.tail.settled()));
    }

    /// Adopts one page of a read. `next` is the first entry after it.
    pub(super) fn on_derived(&mut self, derived: Vec<DerivedRecords>, next: Index) {
        let tip = self.tail.chain().tip();
        if !self.base.has_gap() && derived.into_iter().all(|derived| self.adopt_entry(derived)) {
            self.base.advance(next);
        }
        if self.role.leads() && self.tail.chain().tip() != tip {
            self.as_leader(|leader, parts| leader.pieces().discard(parts));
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
        if self.role.kind() == Role::Broken {
            return;
        }
        self.adopt_state(answer, asked_at, self.base.cursor().0.checked_sub(1).map(Index));
        self.tail.close_first_term(&self.base);
        let (next, chain) = (Position(answer.layer.next), answer.layer.chain);
        match self.tail.chain().point(next) {
            Some(point) if point.chain == chain => self.settle_through(next),
            _ if next <= self.tail.settled() => {}
            _ => {
                return self.base.read_again(&mut self.cx);
            }
        }
        self.base.note_reached();
        // A Byzantine peer's record may have a later deadline than those that follow it.
        let clock = self.base.layer().clock;
        if let Some(position) = self.tail.find(|record| record.deadline < clock) {
            self.roll_back(position);
        }
        match self.role.kind() {
            Role::Looking(_) => {
                self.role = RoleState::Looking(self.cx.now);
                self.peer.forget_tail_request();
            }
            Role::Following => self.request_records(),
            _ => {}
        }
    }

    /// Adopts the records of one entry. Returns whether to continue with the next entry.
    fn adopt_entry(&mut self, derived: DerivedRecords) -> bool {
        let DerivedRecords { entry, records, first, proof } = derived;
        let count = records.len() as u64;
        for (position, (bytes, forced)) in (first.0..).map(Position).zip(records) {
            if position < self.tail.chain().start.next {
                continue;
            }
            let Some(before) = self.tail.chain().point(position) else {
                self.cx.log(format!("the log has a gap before position {position}"));
                self.base.note_gap();
                return false;
            };
            if self.tail.chain().has(position + 1, &chain_digest(&before.chain, &bytes)) {
                continue;
            }
            self.roll_back(position);
            if self.tail.append_final(before, bytes, forced, proof.as_ref(), &mut self.cx) {
                self.trim_answers();
            }
        }
        self.base.advance(entry.next());
        match proof {
            Some(proof) if count > 0 => match BatchAnswer::parse(&proof.answer) {
                Some(answer) => self.settle(first, count, answer.outcomes, proof),
                None => {
                    self.tail.persist(&WalRecord::Disputed(first, first + count), &mut self.cx);
                    self.tail.mark_unconfirmed(first.until(first + count));
                    self.settle_through(first + count);
                }
            },
            _ => self.settle_through(first + count),
        }
        self.role.kind() != Role::Broken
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
        let Some(term) = self.base.adopt(answer) else { return };
        self.fetcher.keep_waiting(&self.base);
        if self.role.leads() && self.base.layer().leader != Some(self.cx.settings.me) {
            self.cx.log("another sequencer leads now");
            self.step_down();
            self.base.read(&mut self.cx);
        } else if self.role.leads() && self.base.layer().term != term {
            // The standby seals only in the newest term.
            self.as_leader(|leader, parts| leader.pieces().reseal(parts));
        }
    }

    /// Continues from the replicas' map before the entry `cursor`. Records that continue it stay.
    pub(super) fn install(&mut self, state: State, cursor: Index) {
        let waiting = layered::waiting_requests(&state).into_iter().map(|(entry, _)| entry);
        let installed = layered::split(state, KeyWindow::of(&self.cx.settings.policy));
        let point = installed.point;
        installed.upgrade.into_iter().for_each(|upgrade| self.adopt_upgrade(upgrade));
        self.instance.on_install(point);
        self.base.note_install(cursor);
        if point.next <= self.tail.settled() || self.tail.chain().has(point.next, &point.chain) {
            return self.settle_through(point.next);
        }
        self.cx.log(format!("installed the replicas' state at position {}", point.next));
        if self.role.leads() {
            self.step_down();
        }
        // The state's keys show which of these requests were executed. The rest is ordered again.
        self.roll_back(self.tail.settled());
        self.tail.jump_to(
            point,
            installed.service,
            installed.keys,
            TakenRequests::before(cursor, waiting),
        );
        self.instance.restore();
        self.fetcher.clear();
        self.cx.effects.push(Effect::Installed(Box::new(self.tail.checkpoint(&self.base))));
        self.settle_through(point.next);
    }

    /// Removes the records at `next` and later, and queues their requests to be ordered again.
    pub(super) fn roll_back(&mut self, next: Position) {
        let Some(undone) = self.tail.rewind(next, &self.base) else { return };
        self.role.roll_back();
        self.instance.roll_back(next);
        if let Some(clients) = self.role.clients() {
            clients.refuse_from(next, &mut self.cx);
        }
        if undone.is_empty() {
            return;
        }
        self.cx.log(format!("{} requests are ordered again", undone.len()));
        self.offers.push_undone(next, undone);
    }

    /// Handles the base layer's answer to a post.
    pub(super) fn on_answer(&mut self, number: u64, answer: &BaseAnswer, proof: BatchProof) {
        let Some(post) = self.poster.take(number, &self.cx) else { return };
        self.adopt_state(answer, Some(post.since), Some(proof.facts.index));
        if self.cx.now - post.since > SEAL_TIMEOUT_MS {
            // The standby may have waited for the base layer, too.
            if let Some(clients) = self.role.clients() {
                clients.end_seal_wait();
            }
        }
        let reached = if answer.count > 0 { answer.first } else { answer.layer.next };
        if Position(reached) > self.tail.settled() {
            // The peer posted, or the replicas executed forced requests themselves.
            self.base.read(&mut self.cx);
        }
        match (post.kind, answer.skipped) {
            (PostKind::Batch { first, next, .. }, None) => {
                self.poster.pace(&post, first, next, &self.tail, &self.cx);
                self.cx.send(PeerMessage::Settled(Box::new(proof.clone())));
                self.settle_or_read(answer, proof);
            }
            (PostKind::Batch { next, term, .. }, Some(skip)) => {
                self.on_batch_skipped(term, next, skip);
            }
            (PostKind::Step(Step::Upgrade(_)), Some(skip)) => self.on_upgrade_skipped(skip),
            (PostKind::Step(Step::Yield(_)), skipped) => {
                self.handover.on_answer(skipped.is_none(), &self.cx);
                if skipped.is_none() {
                    self.send_hello();
                }
            }
            (PostKind::Step(Step::Lead), None) => self.begin_leading(),
            (PostKind::Step(Step::Lead), Some(SkipReason::Conflict)) => {
                self.base.read(&mut self.cx)
            }
            (PostKind::Step(step), skipped) => {
                if matches!(step, Step::Pair(_)) && skipped == Some(SkipReason::Ended) {
                    // The peer may be banned, so ask it again only after a long pause.
                    self.peer.postpone_pairing(&self.cx);
                }
                if skipped.is_some() {
                    self.poster.pause(&self.cx);
                }
            }
        }
        self.as_leader(|leader, parts| leader.fetch_forced(parts));
    }

    fn on_batch_skipped(&mut self, term: u64, next: Position, skip: SkipReason) {
        self.poster.pause(&self.cx);
        match skip {
            SkipReason::Early => {}
            // The seal's term or pair has ended. The leader seals the tail again in each term.
            SkipReason::Ended => self.tail.drop_seal(term, next),
            SkipReason::Known | SkipReason::Conflict | SkipReason::Late => {
                self.base.read(&mut self.cx)
            }
            SkipReason::Malformed | SkipReason::Unsigned => {
                self.cx.log(format!("the base layer skipped a batch: {skip}"));
                self.base.read(&mut self.cx);
            }
        }
    }

    fn on_upgrade_skipped(&mut self, skip: SkipReason) {
        match skip {
            SkipReason::Early => {
                self.as_leader(|leader, _| leader.note_upgrade(UpgradeProgress::Early))
            }
            SkipReason::Malformed => {
                self.as_leader(|leader, _| leader.note_upgrade(UpgradeProgress::Unsupported));
                let version = self.tail.chain().rules.version();
                self.cx.log(format!(
                    "the replicas do not know version {version} of layer 2: upgrade them, then \
                     restart this sequencer"
                ));
            }
            _ => self.base.read(&mut self.cx),
        }
    }

    /// Adopts the version in a state of the base layer, if it is new.
    pub(super) fn adopt_version(&mut self, layer: &LayerState) {
        if let Some(state) = layer.upgraded {
            self.adopt_upgrade(state.upgrade);
        }
    }

    fn adopt_upgrade(&mut self, upgrade: Upgrade) {
        if self.tail.chain().upgrade == Some(upgrade) {
            return;
        }
        let tip = self.tail.chain().tip();
        self.switch_version(upgrade);
        self.tail.persist(&WalRecord::Upgraded(upgrade), &mut self.cx);
        let Upgrade { version, since } = upgrade;
        self.cx.log(format!("version {version} of layer 2 applies from position {since}"));
        if self.role.follows() && self.tail.chain().tip() != tip {
            self.request_records();
        }
    }

    /// Applies an upgrade, and rolls back the records that were executed under the wrong version.
    pub(super) fn switch_version(&mut self, upgrade: Upgrade) {
        self.roll_back(Position(upgrade.since).max(self.tail.settled()));
        self.tail.set_upgrade(upgrade);
    }
}
