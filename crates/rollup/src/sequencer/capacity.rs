//! Learns from the times of batches how much the replicas can take (rule `bounded-tail`).
//!
//! A longer tail would break the leader's promises. A larger batch would delay the replicas' votes,
//! because it is one request, which they cannot cut.
//!
//! # Rule `bounded-tail`
//!
//! The leader promises only what it can post in time. It answers 503 with `Retry-After` while its
//! tail is too old or near its deadline, or stays too large for 2 s. It sizes the tail and its
//! batches by the replicas' measured speed.

/// The time in which the replicas must be able to execute the whole tail. With the age at which the
/// leader stops ordering, it stays below the finality window.
const DRAIN_MS: u64 = 3_000;
/// That time while batches are small. The standby posts an older tail too, which doubles the load.
const SLOW_DRAIN_MS: u64 = 1_000;
/// How much longer than the quickest batch a full one should take.
const BATCH_MS: u64 = 200;
/// A batch takes at least this part of the tail, because each costs time on the layer clock.
const TAIL_PARTS: u64 = 12;

/// The limits before any batch was timed, and their least values.
const TAIL_BYTES_FIRST: u64 = 256 << 10;
const TAIL_BYTES_MIN: u64 = 64 << 10;
const BATCH_BYTES_FIRST: u64 = 32 << 10;
const BATCH_BYTES_MIN: u64 = 16 << 10;

/// A standby rarely posts, and its leader may know of more speed. So its limit is generous.
const SEALABLE_BYTES_FIRST: u64 = 16 << 20;
const SEALABLE_BYTES_MIN: u64 = 2 << 20;

/// The time of a smaller batch says little about the speed per byte, unless it is slow.
const MEASURED_BYTES_MIN: u64 = 512 << 10;

#[derive(Debug)]
pub(super) struct Capacity {
    tail_bytes: u64,
    batch_bytes: u64,
    sealable_bytes: u64,
    /// How long a batch takes without a queue.
    quickest_ms: u64,
    /// How long the quickest step took, which only distance explains.
    step_ms: Option<u64>,
}

impl Capacity {
    pub(super) fn new() -> Self {
        Self {
            tail_bytes: TAIL_BYTES_FIRST,
            batch_bytes: BATCH_BYTES_FIRST,
            sealable_bytes: SEALABLE_BYTES_FIRST,
            quickest_ms: u64::MAX,
            step_ms: None,
        }
    }

    /// The size of the tail at which a leader holds requests back.
    pub(super) fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    /// The size of the tail at which a standby stops sealing.
    pub(super) fn sealable_bytes(&self) -> u64 {
        self.sealable_bytes
    }

    /// The size of a batch, while the tail has this size.
    pub(super) fn batch_bytes(&self, tail_bytes: u64) -> u64 {
        self.batch_bytes.max(tail_bytes / TAIL_PARTS)
    }

    /// Learns from a step, which is small.
    pub(super) fn on_step(&mut self, elapsed_ms: u64) {
        self.step_ms = Some(self.step_ms.unwrap_or(elapsed_ms).min(elapsed_ms));
        self.quickest_ms = self.quickest_ms.min(elapsed_ms);
    }

    /// Learns from a batch that was executed.
    pub(super) fn on_batch(&mut self, records: u64, bytes: u64, elapsed_ms: u64) {
        // The path may have become longer, so the smallest batches measure it again.
        let is_smallest = records <= 1 || bytes <= BATCH_BYTES_MIN;
        self.quickest_ms = if is_smallest { elapsed_ms } else { self.quickest_ms.min(elapsed_ms) };
        let bytes_in = |time_ms: u64| bytes.saturating_mul(time_ms) / elapsed_ms.max(1);
        let target_ms = self.quickest_ms.saturating_add(BATCH_MS).min(DRAIN_MS / 2);
        let drain_ms =
            if bytes >= MEASURED_BYTES_MIN { DRAIN_MS } else { SLOW_DRAIN_MS.max(2 * target_ms) };
        let (tail_bytes, mut batch_bytes) = (bytes_in(drain_ms), bytes_in(target_ms));
        if self.step_ms.is_some_and(|step_ms| elapsed_ms <= step_ms + step_ms / 4 + BATCH_MS / 2) {
            // No queue shows. With distant replicas, the ratio alone might never add a record.
            batch_bytes = batch_bytes.max(bytes.saturating_mul(5) / 2);
        }
        if bytes >= MEASURED_BYTES_MIN {
            self.sealable_bytes = tail_bytes.max(SEALABLE_BYTES_MIN);
        }
        if bytes >= MEASURED_BYTES_MIN || elapsed_ms + BATCH_MS / 2 > target_ms {
            (self.tail_bytes, self.batch_bytes) = (TAIL_BYTES_MIN, BATCH_BYTES_MIN);
        }
        // A link may pass a short burst faster than it can sustain.
        self.tail_bytes = self.tail_bytes.max(tail_bytes.min(bytes.saturating_mul(4 * TAIL_PARTS)));
        self.batch_bytes = self.batch_bytes.max(batch_bytes.min(bytes.saturating_mul(4)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn post_batches(capacity: &mut Capacity, round_trip_ms: u64, bytes_per_ms: u64) {
        capacity.on_step(round_trip_ms);
        for _ in 0..20 {
            let records = (capacity.batch_bytes(0).min(2 << 20) / 20_000).max(1);
            let bytes = records * 20_000;
            capacity.on_batch(records, bytes, round_trip_ms + bytes / bytes_per_ms);
        }
    }

    #[test]
    fn batches_grow_on_a_fast_link_at_any_distance() {
        for round_trip_ms in [1, 700] {
            let mut capacity = Capacity::new();
            post_batches(&mut capacity, round_trip_ms, 100_000);
            assert!(
                capacity.batch_bytes(0) >= 2 << 20 && capacity.tail_bytes() >= 7 << 20,
                "{capacity:?}"
            );
        }
    }

    #[test]
    fn the_limits_follow_a_link_that_slows_down() {
        let mut capacity = Capacity::new();
        post_batches(&mut capacity, 20, 100_000);
        post_batches(&mut capacity, 20, 200);
        assert!((35_000..65_000).contains(&capacity.batch_bytes(0)), "{capacity:?}");
        assert!((160_000..200_000).contains(&capacity.tail_bytes()), "{capacity:?}");
    }
}
