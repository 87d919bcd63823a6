//! The mark file, which records how much of the log is durable.

use super::{LogError, MARK, reader::Shared};
use crate::{
    disk::{Disk, DiskError, read_exactly, replace_atomically},
    format::{
        FRAME_BYTES, FileKind, HEADER_BYTES, Header, HeaderError, Owner, frame_crc, push_frame,
        u32_at, u64_at,
    },
};
use quorate_types::Digest;

const MARK_TEMPORARY: &str = "log-mark.new";
const MARK_BYTES: usize = 72;

/// A durable prefix of the log. All of it was synced before the mark was written.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct SyncMark {
    pub(super) size: u64,
    pub(super) entries_end: u64,
    pub(super) exchanges_end: u64,
    pub(super) certificates: u64,
    pub(super) certificates_end: u64,
    pub(super) root: Digest,
}

impl SyncMark {
    /// Returns the mark of an empty log, which covers only the headers.
    pub(super) fn empty() -> Self {
        let header = HEADER_BYTES as u64;
        Self {
            size: 0,
            entries_end: header,
            exchanges_end: header,
            certificates: 0,
            certificates_end: header,
            root: quorate_proof::tree::empty_root(),
        }
    }

    fn to_payload(self) -> Vec<u8> {
        let mut payload = Vec::with_capacity(MARK_BYTES);
        for number in [
            self.size,
            self.entries_end,
            self.exchanges_end,
            self.certificates,
            self.certificates_end,
        ] {
            payload.extend_from_slice(&number.to_le_bytes());
        }
        payload.extend_from_slice(&self.root.0);
        payload
    }

    fn parse(frame: &[u8]) -> Option<Self> {
        let payload = frame.get(FRAME_BYTES..).filter(|payload| payload.len() == MARK_BYTES)?;
        let valid = u32_at(frame, 0) as usize == MARK_BYTES
            && u32_at(frame, 4) == frame_crc(0, b"mark", payload);
        let root = Digest(payload.get(40..)?.try_into().ok()?);
        valid.then(|| Self {
            size: u64_at(payload, 0),
            entries_end: u64_at(payload, 8),
            exchanges_end: u64_at(payload, 16),
            certificates: u64_at(payload, 24),
            certificates_end: u64_at(payload, 32),
            root,
        })
    }

    /// Replaces the mark file, atomically and durably.
    pub(super) fn write<D: Disk>(self, shared: &Shared<D>) -> Result<(), LogError> {
        let pruned = shared.pruned().below > 0;
        let header = Header { pruned, ..Header::new(FileKind::Mark, shared.owner) };
        let mut bytes = header.to_bytes().to_vec();
        push_frame(&mut bytes, 0, b"mark", &self.to_payload());
        replace_atomically(&shared.disk, MARK_TEMPORARY, MARK, &bytes, |error| {
            shared.record_fsync_failure(&error)
        })
    }

    /// Returns the mark, and whether it says that the log is pruned. A damaged or missing mark
    /// yields `None`, and recovery then checks the log from the start.
    pub(super) fn read<D: Disk>(disk: &D, owner: Owner) -> Result<(Option<Self>, bool), LogError> {
        let header = match Header::read(disk, MARK, FileKind::Mark, owner) {
            Err(DiskError::Missing { .. }) => return Ok((None, false)),
            header => header?,
        };
        let header = match header {
            Ok(header) => header,
            Err(HeaderError::Damaged) => return Ok((None, false)),
            Err(error) => return Err(LogError::from_header_error(error, MARK, owner)),
        };
        let frame = read_exactly(disk, MARK, HEADER_BYTES as u64, FRAME_BYTES + MARK_BYTES)?;
        Ok((frame.as_deref().and_then(Self::parse), header.pruned))
    }
}
