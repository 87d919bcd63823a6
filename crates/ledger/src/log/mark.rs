//! The mark file, which records how much of the log is durable.

use super::{LogError, MARK, read_optional_header, reader::Shared};
use crate::{
    disk::{Disk, read_exactly},
    format::{FRAME_BYTES, FileKind, HEADER_BYTES, Header, Owner, frame_payload, push_frame},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Wire};
use std::sync::atomic::Ordering;

const MARK_TEMPORARY: &str = "log-mark.new";
const MARK_BYTES: usize = 72;

/// A durable prefix of the log. All of it was synced before the mark was written.
///
/// Its Borsh encoding is stored, so the field order is fixed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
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

    /// Replaces the mark file, atomically and durably.
    pub(super) fn write<D: Disk>(self, shared: &Shared<D>) -> Result<(), LogError> {
        let pruned = shared.pruned().below > 0;
        let sparse = shared.pruned().wide_groups() > 0;
        let references = shared.has_references.load(Ordering::Acquire);
        let header =
            Header { pruned, sparse, references, ..Header::new(FileKind::Mark, shared.owner) };
        let mut bytes = header.to_bytes().to_vec();
        push_frame(&mut bytes, 0, b"mark", &self.to_wire());
        shared.replace_file(MARK_TEMPORARY, MARK, &bytes)
    }

    /// Returns the mark and its header. A damaged or missing mark yields `None`, and recovery then
    /// checks the log from the start.
    pub(super) fn read<D: Disk>(
        disk: &D,
        owner: Owner,
    ) -> Result<(Option<Self>, Header), LogError> {
        let Some(header) = read_optional_header(disk, MARK, FileKind::Mark, owner)? else {
            return Ok((None, Header::new(FileKind::Mark, owner)));
        };
        let frame = read_exactly(disk, MARK, HEADER_BYTES as u64, FRAME_BYTES + MARK_BYTES)?;
        let payload = frame.as_deref().and_then(|frame| frame_payload(frame, 0, b"mark"));
        Ok((payload.and_then(|payload| Self::from_wire(payload, MARK_BYTES).ok()), header))
    }
}
