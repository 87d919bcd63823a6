//! Two separate kinds of time: a replica's local monotonic time, and Unix time.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{fmt, time::Duration};

/// Nanoseconds since the driver started. This time is local and monotonic, and is never sent.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Time(pub u64);

impl Time {
    /// Adds a duration, saturating at the maximum.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Unix time in milliseconds: a wall clock's reading, or the time agreed for a slot.
#[derive(
    BorshDeserialize,
    BorshSerialize,
    Clone,
    Copy,
    Debug,
    Default,
    Eq,
    Hash,
    Ord,
    PartialEq,
    PartialOrd,
)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// Returns the time in whole seconds, the unit of cosignature timestamps.
    #[must_use]
    pub fn seconds(self) -> u64 {
        self.0 / 1000
    }

    /// Returns the absolute difference from another time.
    #[must_use]
    pub fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }
}

/// The time of an input, by the local monotonic clock and by the wall clock.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Moment {
    /// The local monotonic time.
    pub now: Time,
    /// The wall-clock time.
    pub clock: UnixMillis,
}

impl From<Time> for Moment {
    /// Assumes that the wall clock started at zero together with the local clock.
    fn from(now: Time) -> Self {
        Self { now, clock: UnixMillis(now.0 / 1_000_000) }
    }
}

impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
