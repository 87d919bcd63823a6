//! Newtypes for positions and for the two clocks, so that one cannot be used in place of another.
//!
//! Each has the Borsh encoding and the text of its `u64`. Counts and durations stay plain `u64`s.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::receipt::Seal;
use std::{fmt, ops};

macro_rules! units {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[derive(BorshDeserialize, BorshSerialize)]
        #[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
        pub struct $name(pub u64);

        impl $name {
            /// The highest value.
            pub const MAX: Self = Self(u64::MAX);

            /// Returns the distance from `earlier`, or 0 if that is not earlier.
            #[must_use]
            pub fn since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }

            /// Adds a distance, and stops at [`Self::MAX`].
            #[must_use]
            pub fn saturating_add(self, distance: u64) -> Self {
                Self(self.0.saturating_add(distance))
            }

            /// Subtracts a distance, and stops at 0.
            #[must_use]
            pub fn saturating_sub(self, distance: u64) -> Self {
                Self(self.0.saturating_sub(distance))
            }
        }

        impl ops::Add<u64> for $name {
            type Output = Self;
            fn add(self, distance: u64) -> Self {
                Self(self.0 + distance)
            }
        }

        impl ops::Sub<u64> for $name {
            type Output = Self;
            fn sub(self, distance: u64) -> Self {
                Self(self.0 - distance)
            }
        }

        impl ops::Sub for $name {
            type Output = u64;
            fn sub(self, earlier: Self) -> u64 {
                self.0 - earlier.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

units! {
    /// A position in the order of layer 2, from 0. Formats call it `place`.
    Position,
    /// A time on the replicated layer clock, in milliseconds.
    LayerTime,
    /// A time on a sequencer's own monotonic clock, in milliseconds.
    LocalTime,
}

impl Position {
    /// Returns the positions in `self..next`.
    pub fn until(self, next: Self) -> impl DoubleEndedIterator<Item = Self> {
        (self.0..next.0).map(Self)
    }
}

/// The positions of a [`Seal`], whose released fields are plain numbers.
pub(crate) trait SealRange {
    fn first(&self) -> Position;
    fn next(&self) -> Position;
}

impl SealRange for Seal {
    fn first(&self) -> Position {
        Position(self.first)
    }

    fn next(&self) -> Position {
        Position(self.next)
    }
}
