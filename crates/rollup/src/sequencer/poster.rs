//! Posts batches and steps to the base layer.
//!
//! One step, or up to two batches, are in flight at a time. Their bytes are sent again until the
//! base layer answers (rule `base-errors-delay-posts`), and the answers arrive in order.
//!
//! # Rule `base-errors-delay-posts`
//!
//! Base layer errors delay posts, but not ordering, until `bounded-tail` applies.

use super::{capacity::Capacity, context::Context, reader::Reader, tail::Tail};
use crate::{
    answers::SealedRecords,
    layer::{AHEAD_MS_MAX, Step},
    message::{BATCH_RECORDS_MAX, Batch, SignedStep},
    port::Effect,
    record::encode_exactly,
    thresholds::{RECORD_BYTES_MAX, Thresholds},
    units::{LocalTime, Position, SealRange as _},
};
use bytes::Bytes;
use quorate_types::{Digest, Signature};
use std::{collections::VecDeque, sync::Arc};

/// The pause after a post that changed nothing.
const PAUSE_MS: u64 = 100;
/// A batch of at least this many records delays the next post. Under load, fewer and larger batches
/// cost the replicas less time.
const LARGE_BATCH_RECORDS: u64 = 32;
/// That delay is one millisecond for every two records, within these bounds. So it grows to the
/// upper one only above 2,000 requests per second.
const PACE_MS: (u64, u64) = (100, 400);
/// The delay after a smaller batch, if more records were ordered meanwhile. A client that waits for
/// each final receipt is not delayed.
const SMALL_PACE_MS: u64 = 30;
/// This long before a deadline, and in a notice period, batches have their full size. They may then
/// disturb the replicas, but they need the fewest slots, and so the least time on the layer clock.
const URGENT_MS: u64 = 6_000;

/// A post in flight.
#[derive(Debug)]
pub(super) struct Post {
    number: u64,
    pub(super) since: LocalTime,
    pub(super) kind: PostKind,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum PostKind {
    Batch { first: Position, next: Position, term: u64 },
    Step(Step),
}

/// The posts in flight, and their pace.
#[derive(Debug)]
pub(crate) struct Poster {
    /// The posts in flight, oldest first.
    posts: VecDeque<Post>,
    post_count: u64,
    post_after: LocalTime,
    capacity: Capacity,
}

impl Poster {
    pub(super) fn new() -> Self {
        Self {
            posts: VecDeque::new(),
            post_count: 0,
            post_after: LocalTime(0),
            capacity: Capacity::new(),
        }
    }

    pub(super) fn sealable_bytes(&self) -> u64 {
        self.capacity.sealable_bytes()
    }

    /// The configured thresholds, with the pieces and batches that the replicas can take now.
    pub(super) fn thresholds(&self, tail: &Tail, cx: &Context) -> Thresholds {
        let configured = cx.settings.thresholds;
        let batch_bytes = self.capacity.batch_bytes(tail.chain().bytes_from(tail.settled()));
        Thresholds {
            piece_bytes: configured.piece_bytes.min(batch_bytes),
            batch_bytes: configured.batch_bytes.min(batch_bytes),
            ..configured
        }
    }

    fn has_full_batch(&self, first: Position, tail: &Tail, cx: &Context) -> bool {
        tail.chain().bytes_from(first) >= self.thresholds(tail, cx).batch_bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.posts.is_empty()
    }

    pub(super) fn is_paused(&self, cx: &Context) -> bool {
        cx.now < self.post_after
    }

    pub(super) fn pause(&mut self, cx: &Context) {
        self.post_after = cx.now + PAUSE_MS;
    }

    pub(super) fn is_tail_full(&self, tail: &Tail, cx: &Context) -> bool {
        tail.is_at_threshold(cx)
            || tail.chain().bytes_from(tail.settled()) >= self.capacity.tail_bytes()
    }

    pub(super) fn post(
        &mut self,
        kind: PostKind,
        path: &'static str,
        body: Bytes,
        cx: &mut Context,
    ) {
        self.post_count += 1;
        self.posts.push_back(Post { number: self.post_count, since: cx.now, kind });
        cx.effects.push(Effect::Post { post: self.post_count, path, body });
    }

    pub(super) fn post_step(
        &mut self,
        step: Step,
        mut signatures: Vec<(u8, Signature)>,
        tail: &Tail,
        base: &Reader,
        cx: &mut Context,
    ) {
        let sequencer = cx.settings.me;
        let (next, chain) = match (step, tail.chain().point(tail.settled())) {
            (Step::Lead | Step::Upgrade(_) | Step::Yield(_), Some(point)) => {
                (point.next.0, point.chain)
            }
            (Step::Tick, _) => (base.log_size().saturating_sub(1), Digest::ZERO),
            _ => (0, Digest::ZERO),
        };
        let term = base.layer().term;
        let mut signed = SignedStep { step, sequencer, term, next, chain, signatures: Vec::new() };
        let text = signed.text(cx.origin());
        signatures.push((sequencer, cx.settings.key.sign(text.as_bytes())));
        signed.signatures = signatures;
        self.post(PostKind::Step(step), "step", encode_exactly(&signed), cx);
    }

    fn post_batch_from(&mut self, first: Position, tail: &Tail, base: &Reader, cx: &mut Context) {
        let Some(before) = tail.chain().point(first) else { return };
        let end = |sealed: &&Arc<SealedRecords>| sealed.seal.next();
        let postable =
            || tail.seals().iter().filter(|sealed| end(sealed) > first && base.is_postable(sealed));
        // During a notice period no seal is postable, and every input comes this far.
        let Some(shortest) = postable().min_by_key(end) else { return };
        let is_urgent = shortest.seal.epoch != base.layer().term
            || tail.deadline() < base.clock(cx) + URGENT_MS;
        let thresholds = if is_urgent { cx.settings.thresholds } else { self.thresholds(tail, cx) };
        let batch_end = batch_end(first, thresholds.batch_bytes, tail, base);
        // Take the longest batch within the limits, or else the shortest one.
        let longest = postable().filter(|sealed| end(sealed) <= batch_end).rev().max_by_key(end);
        let sealed = longest.unwrap_or(shortest);
        let (seal, signatures) = (sealed.seal, sealed.signatures.clone());
        let count = usize::try_from(seal.next() - first).unwrap_or(usize::MAX);
        let bytes = tail.chain().bytes_between(first, seal.next());
        if count > BATCH_RECORDS_MAX || bytes > RECORD_BYTES_MAX as u64 {
            // Older builds sealed a whole tail at once. The replicas would always refuse that.
            return;
        }
        let latest = base.layer().agreed_time.0.saturating_add(AHEAD_MS_MAX);
        if tail.chain().point(seal.next()).is_some_and(|point| point.time.0 > latest) {
            // The replicas might skip records that are too far ahead, so wait for the agreed time.
            return;
        }
        let records = tail.chain().records_between(first, seal.next());
        let records = records.map(|record| record.bytes.clone()).collect();
        let batch = Batch { first: first.0, before: before.chain, seal, signatures, records };
        let kind = PostKind::Batch { first, next: seal.next(), term: seal.epoch };
        self.post(kind, "batch", encode_exactly(&batch), cx);
    }

    pub(super) fn post_batch(&mut self, tail: &Tail, base: &Reader, cx: &mut Context) {
        if tail.seals().is_empty() {
            return;
        }
        // The base layer may have more records than this sequencer has read.
        let first = tail.settled().max(Position(base.layer().next));
        if first == tail.settled() || tail.chain().has(first, &base.layer().chain) {
            self.post_batch_from(first, tail, base, cx);
        }
    }

    /// Posts the records after the batch in flight, if that is slow or a full batch waits. None
    /// follows a batch that begins after a gap, which is filled only once no post is in flight.
    pub(super) fn post_second_batch(&mut self, tail: &Tail, base: &Reader, cx: &mut Context) {
        let [Post { since, kind: PostKind::Batch { first, next, .. }, .. }] =
            self.posts.make_contiguous()
        else {
            return;
        };
        let (since, first, next) = (*since, *first, *next);
        let is_due =
            cx.now.since(since) >= pace_ms(next - first) || self.has_full_batch(next, tail, cx);
        if is_due
            && !base.is_reading()
            && (first..=next).contains(&tail.settled().max(Position(base.layer().next)))
        {
            self.post_batch_from(next, tail, base, cx);
        }
    }

    /// Removes a post that was answered.
    pub(super) fn take(&mut self, number: u64, cx: &Context) -> Option<Post> {
        let post = self.posts.remove(self.posts.iter().position(|post| post.number == number)?)?;
        if matches!(post.kind, PostKind::Step(_)) {
            self.capacity.on_step(cx.now - post.since);
        }
        Some(post)
    }

    /// Sets the time of the next post, after a batch that was executed.
    pub(super) fn pace(
        &mut self,
        post: &Post,
        first: Position,
        next: Position,
        tail: &Tail,
        cx: &Context,
    ) {
        self.capacity.on_batch(
            next - first,
            tail.chain().bytes_between(first, next),
            cx.now - post.since,
        );
        if self.has_full_batch(next, tail, cx) {
            self.post_after = cx.now;
        } else if next - first >= LARGE_BATCH_RECORDS {
            self.post_after = post.since + pace_ms(next - first);
        } else if tail.next() > next {
            self.post_after = post.since + SMALL_PACE_MS;
        }
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.posts.iter().is_sorted_by_key(|it| it.number), "posts keep their order");
    }
}

/// Returns the end of the longest batch from `first` that is within the limits.
fn batch_end(first: Position, bytes_max: u64, tail: &Tail, base: &Reader) -> Position {
    let records = tail.chain().records_from(first).take(BATCH_RECORDS_MAX);
    let fits = |next: &Position| tail.chain().bytes_between(first, *next) <= bytes_max;
    // One late record would make the base layer skip those before it too.
    let timely = records.take_while(|record| record.deadline >= base.layer().clock);
    timely.map(|record| record.after.next).take_while(fits).last().unwrap_or(first)
}

/// Returns how long a batch of this many records delays the next one.
fn pace_ms(records: u64) -> u64 {
    (records / 2).clamp(PACE_MS.0, PACE_MS.1)
}
