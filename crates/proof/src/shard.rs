//! Groups, and the tenants that each one owns.
//!
//! Group `g10` owns the tenants whose SHA-256 begins with the bits 10. Its policy says where a
//! request names its tenant. A verifier accepts a response only from the owner, so a group whose
//! keys are stolen cannot answer for another (rule `owner-answers`).

use crate::{tenant::TenantRule, tree::sha256};
use std::{fmt, ops::Range};

const BITS_MAX: u32 = 32;

/// The number of values that the first bits of a hash can have.
const HASHES: u64 = 1 << BITS_MAX;

/// A group's name: `g` and up to 32 bits, or `order`. Groups sort as their names do.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct GroupId {
    /// The lowest hash that it owns.
    first: u64,
    bits: u32,
}

impl GroupId {
    /// The group that takes every request.
    pub const ROOT: Self = Self { first: 0, bits: 0 };

    /// The group that orders the blocks of the others. It owns no tenant.
    pub const ORDER: Self = Self { first: HASHES, bits: 0 };

    /// The most bits that splits give to a name. A bundle has no room for more groups, and this
    /// bounds how many a captured group can make others follow.
    pub const SPLITS_MAX: u32 = 10;

    /// Parses a name. `Display` reproduces it.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        if name == "order" {
            return Some(Self::ORDER);
        }
        name.strip_prefix('g')?.chars().try_fold(Self::ROOT, |Self { first, bits }, digit| {
            let bit = u64::from(digit.to_digit(2)?) << BITS_MAX.checked_sub(bits + 1)?;
            Some(Self { first: first | bit, bits: bits + 1 })
        })
    }

    /// Returns `count` groups with equal shares, if that is a power of two.
    #[must_use]
    pub fn equal_shares(count: u16) -> Option<Vec<Self>> {
        let bits = count.is_power_of_two().then(|| count.ilog2())?;
        Some(
            (0..count).map(|it| Self { first: u64::from(it) << (BITS_MAX - bits), bits }).collect(),
        )
    }

    /// Whether these groups are in order, and give every tenant exactly one owner.
    #[must_use]
    pub fn is_partition(groups: impl IntoIterator<Item = Self>) -> bool {
        let mut ranges = groups.into_iter().map(Self::hashes);
        ranges.try_fold(0, |next, it| (it.start == next).then_some(it.end)) == Some(HASHES)
    }

    /// The number of bits in the name. Each one halves the group's share.
    #[must_use]
    pub fn bits(self) -> u32 {
        self.bits
    }

    /// The two halves into which it splits.
    #[must_use]
    pub fn children(self) -> Option<[Self; 2]> {
        let bits = self.bits + 1;
        (self != Self::ORDER && bits <= Self::SPLITS_MAX)
            .then(|| [0, HASHES >> bits].map(|it| Self { first: self.first + it, bits }))
    }

    /// Whether it is the other group, or descends from it.
    #[must_use]
    pub fn is_within(self, other: Self) -> bool {
        self.bits >= other.bits && other.owns_hash(self.first)
    }

    /// Whether one of the two is within the other.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.is_within(other) || other.is_within(self)
    }

    fn hashes(self) -> Range<u64> {
        self.first..self.first + (HASHES >> self.bits)
    }

    /// Whether it owns a tenant. Letter case and leading zeros do not count, because many programs
    /// ignore them.
    #[must_use]
    pub fn owns(self, tenant: &[u8]) -> bool {
        self.owns_hash(hash(tenant))
    }

    pub(crate) fn owns_hash(self, hash: u64) -> bool {
        self.hashes().contains(&hash)
    }
}

pub(crate) fn hash(tenant: &[u8]) -> u64 {
    let folded: Vec<u8> =
        tenant.iter().skip_while(|it| **it == b'0').map(u8::to_ascii_lowercase).collect();
    let [a, b, c, d, ..] = sha256(&folded).0;
    u32::from_be_bytes([a, b, c, d]).into()
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::ORDER { "order" } else { "g" })?;
        (1..=self.bits).try_for_each(|bit| write!(f, "{}", self.first >> (BITS_MAX - bit) & 1))
    }
}

/// The requests that one of several groups serves.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Shard {
    /// The group.
    pub group: GroupId,
    /// Where requests name their tenant.
    pub rule: TenantRule,
}
