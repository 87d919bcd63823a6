//! Posts batches and steps to the base layer, and handles its answers.
//!
//! One step, or up to two batches, are in flight at a time. Their bytes are sent again until the
//! base layer answers (rule `base-errors-delay-posts`), and the answers arrive in order.

use super::{Role, Sequencer, defects::tail_defect, upgrade::UpgradeProgress};
use crate::{
    answers::SealedRecords,
    layer::{AHEAD_MS_MAX, FINALITY_MS, LEASE_MS, NOTICE_MS, SLOT_MS_MAX, SkipReason, Step},
    message::{BATCH_RECORDS_MAX, BaseAnswer, Batch, SignedStep},
    port::{Effect, PeerMessage},
    record::encode_exactly,
    thresholds::RECORD_BYTES_MAX,
    units::{LocalTime, Position, SealRange as _},
};
use bytes::Bytes;
use quorate_proof::receipt::BatchProof;
use quorate_types::{Digest, Signature};
use std::sync::Arc;

/// The longest time without a post, during which the leader's clock drifts from the agreed time.
const IDLE_MS_MAX: u64 = 3_600_000;

/// The age of the tail at which the standby posts it too.
const POST_TIMEOUT_MS: u64 = 1_500;

/// The pause after a post that changed nothing.
const PAUSE_MS: u64 = 100;

/// How long answers wait for the seal of a standby that is not silent.
const SEAL_TIMEOUT_MS: u64 = 2_000;

/// A batch of at least this many records delays the next post. Under load, fewer and larger batches
/// cost the replicas less time.
const LARGE_BATCH_RECORDS: u64 = 32;

/// That delay is one millisecond for every two records, within these bounds. So it grows to the
/// upper one only above 2,000 requests per second.
const PACE_MS: (u64, u64) = (100, 400);
/// The delay after a smaller batch, if more records were ordered meanwhile. A client that waits for
/// each final receipt is not delayed.
const SMALL_PACE_MS: u64 = 30;

/// The time in which the replicas must be able to execute the whole tail. With the age at which the
/// leader stops ordering, it stays below the finality window.
const DRAIN_MS: u64 = 3_000;
/// The limit for the tail's size before a batch has shown the replicas' speed, and its least value.
pub(super) const DRAINABLE_BYTES_FIRST: u64 = 16 << 20;
const DRAINABLE_BYTES_MIN: u64 = 2 << 20;
/// The time of a smaller batch says little about the speed per byte.
const MEASURED_BYTES_MIN: u64 = 512 << 10;

/// A post in flight.
#[derive(Debug)]
pub(super) struct Post {
    number: u64,
    since: LocalTime,
    kind: PostKind,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum PostKind {
    Batch { first: Position, next: Position, term: u64 },
    Step(Step),
}

/// Returns how long a batch of this many records delays the next one.
fn pace_ms(records: u64) -> u64 {
    (records / 2).clamp(PACE_MS.0, PACE_MS.1)
}

impl Sequencer {
    /// Sends the next post, if there is one.
    pub(super) fn post_next(&mut self) {
        if self.cx.now < self.post_after || self.role == Role::Broken {
            return;
        }
        if !self.posts.is_empty() {
            return self.post_second_batch();
        }
        // Post what the pair sealed once the leader is late, or the pair has ended. The peer cannot
        // prevent this, either by silence or by making this sequencer read the base layer.
        if self.role != Role::Leading
            && (!self.base.is_paired() || self.tail.age_ms(&self.cx) > POST_TIMEOUT_MS)
        {
            self.post_batch();
        }
        if self.role == Role::Leading && self.instance.is_repairing() {
            // A repair's read lasts as long as the download of the files.
            self.yield_if_down();
        }
        if !self.posts.is_empty() || self.base.is_reading() {
            return;
        }
        match self.role {
            Role::Claiming => {
                let is_free =
                    self.base.layer().leader.is_none_or(|leader| leader == self.cx.settings.me);
                let may_lead = is_free || self.base.layer().clock >= self.base.layer().lease_end;
                let step = if may_lead { Step::Lead } else { Step::Tick };
                self.post_step(step, Vec::new());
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

    /// Posts the records after the batch in flight, if that is slow or a full batch waits. A step
    /// must wait for all answers, so no batch follows while one may be due. Nor does one follow a
    /// batch that begins after a gap, because the gap is filled only once no post is in flight.
    fn post_second_batch(&mut self) {
        let [Post { since, kind: PostKind::Batch { first, next, .. }, .. }] =
            self.posts.make_contiguous()
        else {
            return;
        };
        let (since, first, next) = (*since, *first, *next);
        let needs_step = match self.base.is_paired() {
            true => {
                self.peer.is_silent(&self.cx)
                    || self.is_seal_overdue()
                    || self.peer.consent().is_some()
            }
            false => self.peer.is_following(),
        };
        let is_due = self.cx.now.since(since) >= pace_ms(next - first) || self.has_full_batch(next);
        if is_due
            && !needs_step
            && self.role == Role::Leading
            && !self.base.is_reading()
            && (first..=next).contains(&self.tail.settled().max(Position(self.base.layer().next)))
        {
            self.post_batch_from(next);
        }
    }

    fn has_full_batch(&self, first: Position) -> bool {
        self.tail.chain().bytes_from(first) >= self.cx.settings.thresholds.batch_bytes
    }

    fn is_seal_overdue(&self) -> bool {
        self.unsealed_since.is_some_and(|since| self.cx.now.since(since) > SEAL_TIMEOUT_MS)
    }

    fn post_as_standby(&mut self) {
        self.base.poll_log_size(true, &mut self.cx);
        let is_quiet = self.cx.now.since(self.base.answered_at()) > POST_TIMEOUT_MS;
        let is_late = is_quiet && self.tail.age_ms(&self.cx) > POST_TIMEOUT_MS;
        if is_late || self.base.is_stale() || self.peer.term() > self.base.layer().term {
            self.post_after = self.cx.now + PAUSE_MS;
            self.post_step(Step::Tick, Vec::new());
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
            self.post_step(step, Vec::new());
        }
        if !self.posts.is_empty() {
            return;
        }
        // Each slot advances the layer clock only a little, so a waiting leader posts ticks.
        let waits = has_tail || self.is_upgrading() || !self.base.layer().waiting.is_empty();
        let pause = if waits { SLOT_MS_MAX } else { IDLE_MS_MAX };
        if self.base.is_stale() || self.cx.now.since(self.base.answered_at()) >= pause {
            self.post_step(Step::Tick, Vec::new());
        } else {
            self.base.poll_log_size(false, &mut self.cx);
        }
    }

    fn post_tail_or_pairing(&mut self) {
        let term = self.base.layer().term;
        if self.base.is_paired() && self.peer.is_silent(&self.cx) {
            self.cx.log("the standby is silent: continuing alone");
            return self.post_step(Step::Drop, Vec::new());
        }
        if self.base.is_paired() && self.is_seal_overdue() {
            self.cx.log("the standby does not seal: continuing alone");
            self.peer.postpone_pairing(&self.cx);
            return self.post_step(Step::Drop, Vec::new());
        }
        if self.base.is_paired() {
            self.post_batch();
            self.yield_if_down();
        }
        let may_pair = self.peer.may_pair(&self.cx);
        if self.posts.is_empty() && may_pair && (self.base.is_paired() || self.is_tail_fresh()) {
            if let Some(signature) = self.peer.take_consent(term) {
                let other = self.cx.settings.peer();
                return self.post_step(Step::Pair(other), vec![(other, signature)]);
            }
            if !self.base.is_paired() {
                self.peer.ask_to_pair(term, &mut self.cx);
            }
        }
        if !self.base.is_paired() {
            self.post_batch();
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

    fn post_batch(&mut self) {
        if self.tail.seals().is_empty() {
            return;
        }
        // The base layer may have more records than this sequencer has read.
        let first = self.tail.settled().max(Position(self.base.layer().next));
        if first == self.tail.settled() || self.tail.chain().has(first, &self.base.layer().chain) {
            self.post_batch_from(first);
        }
    }

    fn post_batch_from(&mut self, first: Position) {
        let Some(before) = self.tail.chain().point(first) else { return };
        let end = |sealed: &&Arc<SealedRecords>| sealed.seal.next();
        let postable = || {
            self.tail
                .seals()
                .iter()
                .filter(|sealed| end(sealed) > first && self.base.is_postable(sealed))
        };
        // During a notice period no seal is postable, and every input comes this far.
        let Some(shortest) = postable().min_by_key(end) else { return };
        let batch_end = self.batch_end(first);
        // Take the longest batch within the limits, or else the shortest one.
        let longest = postable().filter(|sealed| end(sealed) <= batch_end).rev().max_by_key(end);
        let sealed = longest.unwrap_or(shortest);
        let (seal, signatures) = (sealed.seal, sealed.signatures.clone());
        let count = usize::try_from(seal.next() - first).unwrap_or(usize::MAX);
        let bytes = self.tail.chain().bytes_between(first, seal.next());
        if count > BATCH_RECORDS_MAX || bytes > RECORD_BYTES_MAX as u64 {
            // Older builds sealed a whole tail at once. The replicas would always refuse that.
            return;
        }
        let latest = self.base.layer().agreed_time.0.saturating_add(AHEAD_MS_MAX);
        if self.tail.chain().point(seal.next()).is_some_and(|point| point.time.0 > latest) {
            // The replicas might skip records that are too far ahead, so wait for the agreed time.
            return;
        }
        let records = self.tail.chain().records_between(first, seal.next());
        let records = records.map(|record| record.bytes.clone()).collect();
        let batch = Batch { first: first.0, before: before.chain, seal, signatures, records };
        let kind = PostKind::Batch { first, next: seal.next(), term: seal.epoch };
        self.post(kind, "batch", encode_exactly(&batch));
    }

    /// Returns the end of the longest batch from `first` that is within the limits.
    fn batch_end(&self, first: Position) -> Position {
        let records = self.tail.chain().records_from(first).take(BATCH_RECORDS_MAX);
        let bytes_max = self.cx.settings.thresholds.batch_bytes;
        let fits = |next: &Position| self.tail.chain().bytes_between(first, *next) <= bytes_max;
        // One late record would make the base layer skip those before it too.
        let timely = records.take_while(|record| record.deadline >= self.base.layer().clock);
        timely.map(|record| record.after.next).take_while(fits).last().unwrap_or(first)
    }

    pub(super) fn post_step(&mut self, step: Step, mut signatures: Vec<(u8, Signature)>) {
        let sequencer = self.cx.settings.me;
        let (next, chain) = match (step, self.tail.chain().point(self.tail.settled())) {
            (Step::Lead | Step::Upgrade(_) | Step::Yield(_), Some(point)) => {
                (point.next.0, point.chain)
            }
            (Step::Tick, _) => (self.base.log_size().saturating_sub(1), Digest::ZERO),
            _ => (0, Digest::ZERO),
        };
        let term = self.base.layer().term;
        let mut signed = SignedStep { step, sequencer, term, next, chain, signatures: Vec::new() };
        let text = signed.text(self.cx.origin());
        signatures.push((sequencer, self.cx.settings.key.sign(text.as_bytes())));
        signed.signatures = signatures;
        self.post(PostKind::Step(step), "step", encode_exactly(&signed));
    }

    fn post(&mut self, kind: PostKind, path: &'static str, body: Bytes) {
        self.post_count += 1;
        self.posts.push_back(Post { number: self.post_count, since: self.cx.now, kind });
        self.cx.effects.push(Effect::Post { post: self.post_count, path, body });
    }

    /// Handles the base layer's answer to a post.
    pub(super) fn on_answer(&mut self, number: u64, answer: &BaseAnswer, proof: BatchProof) {
        let index = self.posts.iter().position(|post| post.number == number);
        let Some(post) = index.and_then(|index| self.posts.remove(index)) else { return };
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
                self.note_speed(
                    self.tail.chain().bytes_between(first, next),
                    self.cx.now - post.since,
                );
                if self.has_full_batch(next) {
                    self.post_after = self.cx.now;
                } else if next - first >= LARGE_BATCH_RECORDS {
                    self.post_after = post.since + pace_ms(next - first);
                } else if self.tail.next() > next {
                    self.post_after = post.since + SMALL_PACE_MS;
                }
                self.cx.send(PeerMessage::Settled(Box::new(proof.clone())));
                self.settle_or_read(answer, proof);
            }
            (PostKind::Batch { next, term, .. }, Some(skip)) => {
                self.on_batch_skipped(term, next, skip);
            }
            (PostKind::Step(Step::Upgrade(_)), Some(skip)) => self.on_upgrade_skipped(skip),
            (PostKind::Step(Step::Yield(_)), skipped) => self.on_yield_answered(skipped.is_none()),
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
                    self.post_after = self.cx.now + PAUSE_MS;
                }
            }
        }
        self.fetch_forced();
    }

    /// Limits the tail by the replicas' speed, or an overloaded leader would break its promises.
    fn note_speed(&mut self, bytes: u64, elapsed_ms: u64) {
        if bytes >= MEASURED_BYTES_MIN {
            self.drainable_bytes = (bytes * DRAIN_MS / elapsed_ms.max(1)).max(DRAINABLE_BYTES_MIN);
        }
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
        self.post_after = self.cx.now + PAUSE_MS;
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
}
