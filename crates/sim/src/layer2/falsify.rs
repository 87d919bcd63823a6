//! Random changes to numbers, digests and encodings.

use crate::world::rng::Rng;
use quorate_proof::sha256;
use quorate_types::{Digest, Wire};

/// How often a change of an encoding is tried, because most break it.
const TRIES_MAX: usize = 8;

/// Returns another number: a neighbour, one that is some seconds away, or an extreme one.
pub(super) fn number(rng: &mut Rng, number: u64) -> u64 {
    match rng.below(10) {
        0 => 0,
        1 => u64::MAX - rng.below(2),
        2 | 3 => number.wrapping_add(1),
        4 | 5 => number.wrapping_sub(1),
        6 | 7 => number.saturating_add(rng.range(2, 15_000)),
        _ => number.saturating_sub(rng.range(2, 15_000)),
    }
}

pub(super) fn digest(rng: &mut Rng) -> Digest {
    sha256(&rng.draw_bytes())
}

/// Changes any field of a value, through its encoding. Returns `None` if that keeps failing.
pub(super) fn any_field<T: Wire>(rng: &mut Rng, value: &T) -> Option<T> {
    let original = value.to_wire();
    (0..TRIES_MAX).find_map(|_| {
        let mut bytes = original.clone();
        // Numbers come first in most messages, and they have eight bytes after a tag of one.
        let at =
            if rng.permille(400) { 1 + 8 * rng.below(3) } else { rng.below(bytes.len() as u64) };
        let rest = bytes.get_mut(usize::try_from(at).ok()?..)?;
        match rest.first_chunk_mut() {
            Some(chunk) if rng.permille(600) => {
                *chunk = number(rng, u64::from_le_bytes(*chunk)).to_le_bytes();
            }
            _ => *rest.first_mut()? ^= 1 << rng.below(8),
        }
        T::from_wire(&bytes, usize::MAX).ok().filter(|_| bytes != original)
    })
}
