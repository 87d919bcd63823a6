//! The format that all files share: a header that names the owner, and frames with checksums.
//!
//! Header, 56 bytes, little-endian: magic `QRTE`, kind (1 byte), flags (1), format version (2),
//! chain (16), replica (2), two zero bytes, number (8), number of the oldest file still needed (8),
//! length of the previous file (8), CRC-32 of the first 52 bytes. Unused fields are zero.
//!
//! Frame: payload length (4), CRC-32 (4), payload. The CRC covers the frame's position, a context
//! and the payload, so a frame that was copied or moved to another position is invalid.

use crate::disk::{Disk, DiskError, read_array};
use quorate_types::{Chain, ReplicaId};

/// The length of a file header.
pub(crate) const HEADER_BYTES: usize = 56;
/// The length of a frame without its payload.
pub(crate) const FRAME_BYTES: usize = 8;

const MAGIC: &[u8; 4] = b"QRTE";
const VERSION: u16 = 2;
/// The version of a pruned log's mark. Builds without pruning refuse it.
const PRUNED_VERSION: u16 = 3;
/// The version of the mark once wide groups of certificates are freed. 0.5.0 refuses it.
const SPARSE_VERSION: u16 = 4;
/// The version of the mark once exchanges may refer to earlier bodies. 0.8.0 refuses it. Its flags
/// say what the earlier versions did.
const REFERENCES_VERSION: u16 = 5;
const PRUNED_FLAG: u8 = 1;
const SPARSE_FLAG: u8 = 2;

/// The owner of a data folder. A folder of another chain or replica is refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Owner {
    /// The chain.
    pub chain: Chain,
    /// The replica.
    pub replica: ReplicaId,
}

impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "replica {} of chain {}", self.replica, self.chain)
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[repr(u8)]
pub(crate) enum FileKind {
    Wal = 1,
    Entries = 2,
    Exchanges = 3,
    Certificates = 4,
    Mark = 5,
    Snapshot = 6,
    Archive = 7,
    Pruned = 8,
    Seals = 9,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Header {
    pub(crate) kind: FileKind,
    pub(crate) flags: u8,
    pub(crate) owner: Owner,
    /// For a mark: whether exchanges may be missing from the log.
    pub(crate) pruned: bool,
    /// For a mark: whether wide groups of certificates may be missing too.
    pub(crate) sparse: bool,
    /// For a mark: whether exchanges may refer to earlier bodies.
    pub(crate) references: bool,
    /// For a segment, snapshot or archive file: the number that identifies it.
    pub(crate) number: u64,
    /// For a segment: the oldest segment that was still needed when this one was started.
    pub(crate) oldest_needed: u64,
    /// For a segment: the length of the previous segment, all of which is durable.
    pub(crate) previous_length: u64,
}

/// The reason why a header is refused.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum HeaderError {
    /// The header is too short, or its checksum is wrong.
    Damaged,
    /// The format version is unknown.
    Version(u16),
    /// The header is valid but names another owner.
    Foreign(Owner),
}

impl Header {
    pub(crate) fn new(kind: FileKind, owner: Owner) -> Self {
        Self {
            kind,
            flags: 0,
            owner,
            pruned: false,
            sparse: false,
            references: false,
            number: 0,
            oldest_needed: 0,
            previous_length: 0,
        }
    }

    pub(crate) fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(MAGIC);
        bytes[4] = self.kind as u8;
        bytes[5] = self.flags;
        let version = if self.references {
            bytes[5] =
                (u8::from(self.pruned) * PRUNED_FLAG) | (u8::from(self.sparse) * SPARSE_FLAG);
            REFERENCES_VERSION
        } else if self.sparse {
            SPARSE_VERSION
        } else if self.pruned {
            PRUNED_VERSION
        } else {
            VERSION
        };
        bytes[6..8].copy_from_slice(&version.to_le_bytes());
        bytes[8..24].copy_from_slice(self.owner.chain.as_bytes());
        bytes[24..26].copy_from_slice(&self.owner.replica.0.to_le_bytes());
        bytes[28..36].copy_from_slice(&self.number.to_le_bytes());
        bytes[36..44].copy_from_slice(&self.oldest_needed.to_le_bytes());
        bytes[44..52].copy_from_slice(&self.previous_length.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..52]);
        bytes[52..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Parses a header, and checks its kind and owner.
    pub(crate) fn parse(bytes: &[u8], kind: FileKind, owner: Owner) -> Result<Self, HeaderError> {
        let bytes = bytes.get(..HEADER_BYTES).ok_or(HeaderError::Damaged)?;
        if &bytes[..4] != MAGIC || u32_at(bytes, 52) != crc32fast::hash(&bytes[..52]) {
            return Err(HeaderError::Damaged);
        }
        let version = u16::from_le_bytes([bytes[6], bytes[7]]);
        let is_mark = bytes[4] == FileKind::Mark as u8;
        let missing = match version {
            VERSION => 0,
            PRUNED_VERSION if is_mark => PRUNED_FLAG,
            SPARSE_VERSION if is_mark => PRUNED_FLAG | SPARSE_FLAG,
            REFERENCES_VERSION if is_mark => bytes[5],
            version => return Err(HeaderError::Version(version)),
        };
        let chain = std::str::from_utf8(&bytes[8..24])
            .ok()
            .and_then(|chain| Chain::parse(chain).ok())
            .ok_or(HeaderError::Damaged)?;
        let replica = ReplicaId(u16::from_le_bytes([bytes[24], bytes[25]]));
        let found = Owner { chain, replica };
        if found != owner {
            return Err(HeaderError::Foreign(found));
        }
        if bytes[4] != kind as u8 {
            return Err(HeaderError::Damaged);
        }
        Ok(Self {
            kind,
            flags: bytes[5],
            owner,
            pruned: missing & PRUNED_FLAG != 0,
            sparse: missing & SPARSE_FLAG != 0,
            references: version == REFERENCES_VERSION,
            number: u64_at(bytes, 28),
            oldest_needed: u64_at(bytes, 36),
            previous_length: u64_at(bytes, 44),
        })
    }

    /// Reads and checks a file's header.
    pub(crate) fn read<D: Disk>(
        disk: &D,
        file: &str,
        kind: FileKind,
        owner: Owner,
    ) -> Result<Result<Self, HeaderError>, DiskError> {
        let bytes = read_array::<HEADER_BYTES>(disk, file, 0)?;
        Ok(bytes.map_or(Err(HeaderError::Damaged), |bytes| Self::parse(&bytes, kind, owner)))
    }
}

/// Computes a frame's checksum. It covers `position` and `context`, so frames cannot be swapped.
fn frame_crc(position: u64, context: &[u8], payload: &[u8]) -> u32 {
    let length = 8 + context.len() + payload.len();
    let mut short = [0; 64];
    if let Some(bytes) = short.get_mut(..length) {
        // Most chunks of a small state are empty, and one hash call is faster than three.
        let (start, rest) = bytes.split_at_mut(8);
        start.copy_from_slice(&position.to_le_bytes());
        rest[..context.len()].copy_from_slice(context);
        rest[context.len()..].copy_from_slice(payload);
        return crc32fast::hash(bytes);
    }
    let mut crc = crc32fast::Hasher::new();
    crc.update(&position.to_le_bytes());
    crc.update(context);
    crc.update(payload);
    crc.finalize()
}

/// Appends a frame to a buffer.
pub(crate) fn push_frame(out: &mut Vec<u8>, position: u64, context: &[u8], payload: &[u8]) {
    out.reserve(FRAME_BYTES + payload.len());
    write_frame(out, position, context, |out| out.extend_from_slice(payload));
}

/// Like [`push_frame`], for a payload that is encoded in place.
pub(crate) fn write_frame(
    out: &mut Vec<u8>,
    position: u64,
    context: &[u8],
    push_payload: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_BYTES]);
    push_payload(out);
    let (header, payload) = out[start..].split_at_mut(FRAME_BYTES);
    // Callers bound payloads far below 4 GiB.
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&frame_crc(position, context, payload).to_le_bytes());
}

/// Returns the payload if `frame` is exactly one frame with a correct length and checksum.
pub(crate) fn frame_payload<'a>(
    frame: &'a [u8],
    position: u64,
    context: &[u8],
) -> Option<&'a [u8]> {
    let payload = frame.get(FRAME_BYTES..)?;
    let valid = u32_at(frame, 0) as usize == payload.len()
        && u32_at(frame, 4) == frame_crc(position, context, payload);
    valid.then_some(payload)
}

/// Reads a little-endian `u32` at `offset`. Returns 0 if it is out of bounds.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let slice = bytes.get(offset..offset + 4).and_then(|slice| slice.try_into().ok());
    slice.map_or(0, u32::from_le_bytes)
}

/// Reads a little-endian `u64` at `offset`. Returns 0 if it is out of bounds.
pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    let slice = bytes.get(offset..offset + 8).and_then(|slice| slice.try_into().ok());
    slice.map_or(0, u64::from_le_bytes)
}
