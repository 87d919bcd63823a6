//! The files' times at the end of a packed state. Correct replicas may differ in them, so they are
//! not hashed. A fetcher accepts a time only if it lies between those of two correct replicas.

use super::PART_BYTES;

/// How a packed state with times begins. Their number follows, in eight bytes.
pub const TIMED_MAGIC: [u8; 24] = *b"quorate-instance-state/2";

/// The same, for a state whose hash covers each file's hash in place of its bytes.
pub const BY_FILE_MAGIC: [u8; 24] = *b"quorate-instance-state/3";

/// How much of a packed state [`times_offset`] needs.
pub const HEAD_BYTES: usize = TIMED_MAGIC.len() + 8;

/// The most bytes of whole times in one part.
pub(super) const TIMES_PART_BYTES: u64 = PART_BYTES - PART_BYTES % FileTime::BYTES as u64;

/// A modification time, encoded so that its bytes sort as times do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct FileTime(pub [u8; Self::BYTES]);

impl FileTime {
    /// The length of the encoding.
    pub const BYTES: usize = 12;

    /// Encodes seconds since 1970, and nanoseconds.
    #[must_use]
    pub fn new(seconds: i64, nanoseconds: i64) -> Self {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&(seconds ^ i64::MIN).to_be_bytes());
        bytes[8..].copy_from_slice(&nanoseconds.to_be_bytes()[4..]);
        Self(bytes)
    }

    /// Returns the seconds and nanoseconds. Any bytes give a valid time.
    #[must_use]
    pub fn parts(self) -> (i64, i64) {
        let [seconds @ .., a, b, c, d] = self.0;
        let nanoseconds = u32::from_be_bytes([a, b, c, d]).min(999_999_999);
        (i64::from_be_bytes(seconds) ^ i64::MIN, nanoseconds.into())
    }
}

/// Returns where the times begin in a packed state of this length, or that length if it has none.
#[must_use]
pub fn times_offset(head: &[u8], bytes: u64) -> u64 {
    let count = head
        .strip_prefix(&TIMED_MAGIC)
        .or(head.strip_prefix(&BY_FILE_MAGIC))
        .and_then(<[u8]>::first_chunk);
    let length = count.and_then(|it| u64::from_le_bytes(*it).checked_mul(FileTime::BYTES as u64));
    let offset = length.and_then(|length| bytes.checked_sub(length));
    offset.filter(|offset| *offset >= HEAD_BYTES as u64).unwrap_or(bytes)
}

/// Merges the equally long parts of several replicas. Returns `None` unless, for every file, f + 1
/// of them name at most one time, and f + 1 name at least that time.
pub(super) fn agree(parts: &[&[u8]], f: usize) -> Option<Vec<u8>> {
    let mut agreed = Vec::new();
    for start in (0..parts.first()?.len()).step_by(FileTime::BYTES) {
        let mut named: Vec<_> =
            parts.iter().filter_map(|it| it.get(start..start + FileTime::BYTES)).collect();
        named.sort_unstable();
        let highest = named.iter().nth_back(f)?;
        agreed.extend_from_slice(named.get(f).filter(|lowest| *lowest <= highest)?);
    }
    Some(agreed)
}
