//! A sequencer's size limits. Tests make them small, to reach them.
//!
//! They are local, so the two sequencers may differ. Limits that determine answers belong to the
//! chain instead: see [`KeyWindow`](crate::keys::KeyWindow).

use serde::{Deserialize, Serialize};

/// The largest body of a request or a response.
pub const BODY_BYTES_MAX: usize = 32 << 20;
/// The largest body that a new record holds itself. A larger one goes through the forced queue.
pub const INLINE_BYTES_MAX: usize = 1 << 20;

/// The largest record that a sequencer accepts. A batch must fit into one request of the base
/// layer, and a tail from an earlier build may hold bodies of 4 MiB.
pub const RECORD_BYTES_MAX: usize = (4 << 20) + (128 << 10);

/// `[thresholds]` in a sequencer's configuration. Each default is also the highest value.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Thresholds {
    /// Bytes of records after which a checkpoint is written, and the write-ahead log is rotated.
    pub checkpoint_bytes: u64,
    /// The number of records after which a checkpoint is written.
    pub checkpoint_records: u64,
    /// The most bytes of records under one seal. A larger record is a piece of its own.
    pub piece_bytes: u64,
    /// The most records under one seal.
    pub piece_records: u64,
    /// The most bytes of records in a batch of several pieces.
    pub batch_bytes: u64,
    /// The size of the tail, in bytes, at which new requests are refused.
    pub tail_bytes: u64,
    /// The number of records in the tail at which new requests are refused.
    pub tail_records: u64,
    /// The most answers that are kept for retries.
    pub answers_kept: u64,
    /// The most batches whose final receipts are kept.
    pub batches_kept: u64,
}

/// A threshold that is zero, or above its default.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("thresholds.{name} is {value}; it must be 1 to {max}")]
pub struct OutOfRange {
    name: &'static str,
    value: u64,
    max: u64,
}

impl Thresholds {
    /// The defaults. A standby enforces the limits for pieces and for the tail on its leader.
    pub const MAX: Self = Self {
        checkpoint_bytes: 32 << 20,
        checkpoint_records: 65_536,
        piece_bytes: 1 << 20,
        piece_records: 4_096,
        batch_bytes: 2 << 20,
        tail_bytes: 256 << 20,
        tail_records: 100_000,
        answers_kept: 65_536,
        batches_kept: 8_192,
    };

    /// Checks that each threshold is in its range.
    pub fn check(&self) -> Result<(), OutOfRange> {
        let mut all = self.named().into_iter().zip(Self::MAX.named());
        all.try_for_each(|((name, value), (_, max))| {
            (1..=max).contains(&value).then_some(()).ok_or(OutOfRange { name, value, max })
        })
    }

    /// Whether all thresholds have their defaults.
    pub fn is_default(&self) -> bool {
        *self == Self::MAX
    }

    /// Whether this many records, of this total size, fit under one seal.
    #[must_use]
    pub fn is_piece(&self, records: u64, bytes: u64) -> bool {
        records <= 1 || records <= self.piece_records && bytes <= self.piece_bytes
    }

    fn named(&self) -> [(&'static str, u64); 9] {
        [
            ("checkpoint_bytes", self.checkpoint_bytes),
            ("checkpoint_records", self.checkpoint_records),
            ("piece_bytes", self.piece_bytes),
            ("piece_records", self.piece_records),
            ("batch_bytes", self.batch_bytes),
            ("tail_bytes", self.tail_bytes),
            ("tail_records", self.tail_records),
            ("answers_kept", self.answers_kept),
            ("batches_kept", self.batches_kept),
        ]
    }
}

impl Default for Thresholds {
    fn default() -> Self {
        Self::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_threshold_outside_its_range_is_named() {
        assert_eq!(Thresholds::MAX.check(), Ok(()));
        for piece_records in [0, 4_097] {
            let error = Thresholds { piece_records, ..Thresholds::MAX }.check().unwrap_err();
            let expected =
                format!("thresholds.piece_records is {piece_records}; it must be 1 to 4096");
            assert_eq!(error.to_string(), expected);
        }
    }
}
