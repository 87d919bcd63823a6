//! Chooses the next post, and handles the base layer's answers.

use super::{Role, Sequencer, defects::tail_defect, poster::PostKind, upgrade::UpgradeProgress};
use crate::{
    layer::{FINALITY_MS, LEASE_MS, NOTICE_MS, SLOT_MS_MAX, SkipReason, Step},
    message::BaseAnswer,
    port::{Effect, PeerMessage},
    units::Position,
};
use quorate_proof::receipt::BatchProof;

/// The longest time without a post, during which the leader's clock drifts from the agreed time.
const IDLE_MS_MAX: u64 = 3_600_000;

/// The age of the tail at which the standby posts it too.
const POST_TIMEOUT_MS: u64 = 1_500;

/// How long answers wait for the seal of a standby that is not silent.
const SEAL_TIMEOUT_MS: u64 = 2_000;

impl Sequencer {
    /// Sends the next post, if there is one.
    pub(super) fn post_next(&mut self) {
        if self.poster.is_paused(&self.cx) || self.role == Role::Broken {
            return;
        }
        if !self.poster.is_idle() {
            return self.post_more();
        }
        // Post what the pair sealed once the leader is late, or the pair has ended. The peer cannot
        // prevent this, either by silence or by making this sequencer read the base layer.
        if self.role != Role::Leading
            && (!self.base.is_paired() || self.tail.age_ms(&self.cx) > POST_TIMEOUT_MS)
        {
            self.poster.post_batch(&self.tail, &self.base, &mut self.cx);
        }
        if self.role == Role::Leading && self.instance.is_repairing() {
            // A repair's read lasts as long as the download of the files.
            self.handover.yield_if_down(
                &mut self.poster,
                &self.instance,
                &self.tail,
                &self.base,
                &mut self.cx,
            );
        }
        if !self.poster.is_idle() || self.base.is_reading() {
            return;
        }
        match self.role {
            Role::Claiming => {
                let is_free =
                    self.base.layer().leader.is_none_or(|leader| leader == self.cx.settings.me);
                let may_lead = is_free || self.base.layer().clock >= self.base.layer().lease_end;
                let step = if may_lead { Step::Lead } else { Step::Tick };
                self.poster.post_step(step, Vec::new(), &self.tail, &self.base, &mut self.cx);
            }
            Role::Leading => self.post_as_leader(),
            Role::Following => self.post_as_standby(),
            // With no leader, only the log shows that a version has replaced the missing one.
            Role::Looking(_) if self.instance.lacks_version() => {
                self.base.poll_log_size(false, &mut self.cx);
                if self.base.is_stale() {
                    self.base.read(&mut self.cx);
                }
            }
            Role::Looking(_) | Role::Broken => {}
        }
    }

    fn is_seal_overdue(&self) -> bool {
        self.unsealed_since.is_some_and(|since| self.cx.now.since(since) > SEAL_TIMEOUT_MS)
    }

    fn post_as_standby(&mut self) {
        self.base.poll_log_size(true, &mut self.cx);
        let is_quiet = self.cx.now.since(self.base.answered_at()) > POST_TIMEOUT_MS;
        let is_late = is_quiet && self.tail.age_ms(&self.cx) > POST_TIMEOUT_MS;
        if is_late || self.base.is_stale() || self.peer.term() > self.base.layer().term {
            self.poster.pause(&self.cx);
            self.poster.post_step(Step::Tick, Vec::new(), &self.tail, &self.base, &mut self.cx);
        }
    }

    fn post_as_leader(&mut self) {
        if self.tail.is_void(&self.base) {
            // Reading the base layer drops the void tail, so that it does not block posts forever.
            return self.base.read(&mut self.cx);
        }
        let has_tail = self.tail.next() > self.tail.settled();
        if has_tail || !self.is_upgrading() {
            self.post_tail_or_pairing();
        } else if let Some(step) = self.upgrade_step() {
            self.poster.post_step(step, Vec::new(), &self.tail, &self.base, &mut self.cx);
        }
        if !self.poster.is_idle() {
            return;
        }
        // Each slot advances the layer clock only a little, so a waiting leader posts ticks.
        let waits = has_tail || self.is_upgrading() || !self.base.layer().waiting.is_empty();
        let pause = if waits { SLOT_MS_MAX } else { IDLE_MS_MAX };
        if self.base.is_stale() || self.cx.now.since(self.base.answered_at()) >= pause {
            self.poster.post_step(Step::Tick, Vec::new(), &self.tail, &self.base, &mut self.cx);
        } else {
            self.base.poll_log_size(false, &mut self.cx);
        }
    }

    fn post_tail_or_pairing(&mut self) {
        let term = self.base.layer().term;
        if self.base.is_paired() && self.peer.is_silent(&self.cx) {
            self.cx.log("the standby is silent: continuing alone");
            return self.poster.post_step(
                Step::Drop,
                Vec::new(),
                &self.tail,
                &self.base,
                &mut self.cx,
            );
        }
        if self.base.is_paired() && self.is_seal_overdue() {
            self.cx.log("the standby does not seal: continuing alone");
            self.peer.postpone_pairing(&self.cx);
            return self.poster.post_step(
                Step::Drop,
                Vec::new(),
                &self.tail,
                &self.base,
                &mut self.cx,
            );
        }
        if self.base.is_paired() {
            self.poster.post_batch(&self.tail, &self.base, &mut self.cx);
            self.handover.yield_if_down(
                &mut self.poster,
                &self.instance,
                &self.tail,
                &self.base,
                &mut self.cx,
            );
        }
        let may_pair = self.peer.may_pair(&self.cx);
        if self.poster.is_idle() && may_pair && (self.base.is_paired() || self.is_tail_fresh()) {
            if let Some(signature) = self.peer.take_consent(term) {
                let other = self.cx.settings.peer();
                return self.poster.post_step(
                    Step::Pair(other),
                    vec![(other, signature)],
                    &self.tail,
                    &self.base,
                    &mut self.cx,
                );
            }
            if !self.base.is_paired() {
                self.peer.ask_to_pair(term, &mut self.cx);
            }
        }
        if !self.base.is_paired() {
            self.poster.post_batch(&self.tail, &self.base, &mut self.cx);
        }
    }

    /// Whether a new standby would seal the tail, with time left to drop one that does not. The
    /// leader posts an older tail alone before it pairs.
    fn is_tail_fresh(&self) -> bool {
        self.tail.chain().record(self.tail.settled()).is_none_or(|first| {
            first.deadline >= self.base.clock(&self.cx) + SEAL_TIMEOUT_MS + NOTICE_MS + LEASE_MS
                && first.after.time.0.saturating_add(FINALITY_MS / 2)
                    >= self.base.agreed_time(&self.cx).0
        })
    }

    /// Handles the base layer's answer to a post.
    pub(super) fn on_answer(&mut self, number: u64, answer: &BaseAnswer, proof: BatchProof) {
        let Some(post) = self.poster.take(number) else { return };
        self.adopt_state(answer, Some(post.since), Some(proof.facts.index));
        if self.cx.now - post.since > SEAL_TIMEOUT_MS {
            // The standby may have waited for the base layer, too.
            self.unsealed_since = None;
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
        self.fetch_forced();
    }

    fn begin_leading(&mut self) {
        let is_chosen =
            self.base.layer().leader == Some(self.cx.settings.me) && self.tail.may_seal(&self.base);
        if self.role != Role::Claiming || !is_chosen {
            return;
        }
        if Position(self.base.layer().next) > self.tail.settled() {
            // A forced request that was executed meanwhile would look like a defect of the tail.
            return self.base.read(&mut self.cx);
        }
        if let Some((position, defect)) = tail_defect(&self.tail, &self.base) {
            // Only a Byzantine peer orders such records, and this sequencer sealed none of them.
            self.cx.log(format!("the records from position {position} are dropped: {defect}"));
            return self.roll_back(position);
        }
        self.role = Role::Leading;
        self.peer.forget_claim();
        self.instance.on_leading();
        self.upgrade = UpgradeProgress::Untried;
        self.forced.clear();
        self.cx.log(format!("leading in term {}", self.base.layer().term));
        self.send_hello();
        self.reseal();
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

    /// Fetches the forced requests that the leader does not have yet.
    fn fetch_forced(&mut self) {
        if self.role != Role::Leading {
            return;
        }
        let waiting: Vec<_> =
            self.base.layer().waiting.iter().map(|waiting| waiting.entry).collect();
        self.forced.retain(|entry| waiting.contains(entry));
        if self.backpressure().is_some() {
            return;
        }
        for entry in waiting {
            if self.forced.insert(entry) {
                self.cx.effects.push(Effect::FetchForced(entry));
                if self.peer.is_following() {
                    self.cx.send(PeerMessage::Expect(entry));
                }
            }
        }
    }

    /// Posts a second batch, unless a step may be due, which must wait for all answers.
    fn post_more(&mut self) {
        let needs_step = match self.base.is_paired() {
            true => {
                self.peer.is_silent(&self.cx)
                    || self.is_seal_overdue()
                    || self.peer.consent().is_some()
            }
            false => self.peer.is_following(),
        };
        if !needs_step && self.role == Role::Leading {
            self.poster.post_second_batch(&self.tail, &self.base, &mut self.cx);
        }
    }
}
