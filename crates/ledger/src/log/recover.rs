//! Opens the log: keeps the intact records, truncates the rest, and rebuilds derived files.

use super::{
    CERTIFICATE_INDEX, CERTIFICATES, CertificateTip, END_BYTES, ENTRIES, ENTRY_BYTES_MAX,
    ENTRY_ENDS, EXCHANGE_BYTES_MAX, EXCHANGE_ENDS, EXCHANGES, HASH_BYTES, INDEX_ROW_BYTES, Log,
    LogError, OpenedLog, Shared, TILES,
    bodies::{KnownBodies, StoredBody},
    mark::SyncMark,
    prune::{self, PrunedPrefix},
    reader::{IndexRow, corrupt, read_index_row, record_ends},
    tip::{PendingWrites, Tip, truncate_derived},
};
use crate::{
    buffered_reader::BufferedReader,
    disk::{Disk, DiskError, read_exactly, truncate_file},
    format::{FileKind, HEADER_BYTES, Header, HeaderError, Owner, frame_payload},
    tile::hashes_in_level,
};
use quorate_types::{Slot, StableCertificate, Wire};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// The number of entries whose derived bytes are written together.
const WRITE_BATCH_ENTRIES: usize = 1024;
const TEMPORARY: &str = "log.new";
/// The most bytes after the mark that opening the log rewrites.
const REWRITE_BYTES_MAX: usize = 256 << 20;

pub(super) fn open<D: Disk>(disk: D, owner: Owner) -> Result<OpenedLog<D>, LogError> {
    let (stored, header) = SyncMark::read(&disk, owner)?;
    let mark = stored.unwrap_or_else(SyncMark::empty);
    let shared = Arc::new(Shared::new(disk, owner));
    shared.has_references.store(header.references, Ordering::Release);
    prune::open(&shared, header.pruned, stored.map(|mark| mark.size), mark.exchanges_end)?;
    for (file, kind, durable_length) in [
        (ENTRIES, FileKind::Entries, mark.entries_end),
        (EXCHANGES, FileKind::Exchanges, mark.exchanges_end),
        (CERTIFICATES, FileKind::Certificates, mark.certificates_end),
    ] {
        ensure_header(&shared, file, kind, durable_length)?;
        rewrite_unsynced(&shared, file, durable_length)?;
    }
    let before = primary_bytes(&shared.disk)?;
    let (tip, rebuilt_entries) = recover_entries(&shared.disk, &mark, shared.pruned())?;
    let (certificates, rebuilt_index) = recover_certificates(&shared.disk, &mark)?;
    let after = primary_bytes(&shared.disk)?;
    shared.size.store(tip.frontier.size(), Ordering::Release);
    shared.load_seals(tip.frontier.size())?;
    shared.certificates.store(certificates.count, Ordering::Release);
    let durable_size = Arc::new(AtomicU64::new(mark.size));
    Ok(OpenedLog {
        log: Log {
            shared,
            tip,
            bodies: KnownBodies::default(),
            certificates,
            durable_size,
            needs_trim: false,
        },
        truncated_bytes: before - after,
        rebuilt: rebuilt_entries || rebuilt_index,
    })
}

/// Checks a primary file's header, or writes and syncs a missing one. The header thus survives any
/// power loss that tears the records after it.
fn ensure_header<D: Disk>(
    shared: &Shared<D>,
    file: &'static str,
    kind: FileKind,
    durable_length: u64,
) -> Result<(), LogError> {
    let disk = &shared.disk;
    let owner = shared.owner;
    let length = file_length(disk, file)?;
    if length < durable_length && durable_length > HEADER_BYTES as u64 {
        return Err(corrupt(file, 0, "the file is shorter than when it was last synced"));
    }
    if length > 0 {
        match Header::read(disk, file, kind, owner)? {
            Ok(_) => return Ok(()),
            // Records are written only after the header is durable, so this file never had any.
            Err(HeaderError::Damaged) if length <= HEADER_BYTES as u64 => {}
            Err(error) => return Err(LogError::from_header_error(error, file, owner)),
        }
    }
    truncate_file(disk, file, 0)?;
    disk.append(file, &Header::new(kind, owner).to_bytes())?;
    disk.sync(file).map_err(|error| shared.record_fsync_failure(&error))
}

/// Rewrites the bytes that may not be durable, so that the next sync covers them. After a failed
/// fsync, the kernel treats pages as clean although they are not on the disk. A crash during the
/// rewrite may lose these bytes, but it could have lost them before too.
///
/// If the mark covers no record, even the header may not be durable. But if the mark was damaged,
/// the whole file may be durable. So the file is then replaced atomically, which loses nothing.
fn rewrite_unsynced<D: Disk>(shared: &Shared<D>, file: &str, durable: u64) -> Result<(), LogError> {
    let disk = &shared.disk;
    let marked = durable > HEADER_BYTES as u64;
    let from = if marked { durable } else { 0 };
    let unsynced =
        usize::try_from(file_length(disk, file)?.saturating_sub(from)).unwrap_or(usize::MAX);
    // A tail above the limit occurs only if the mark is damaged, and is not rewritten.
    if unsynced == 0 || unsynced > REWRITE_BYTES_MAX {
        return Ok(());
    }
    let Some(bytes) = read_exactly(disk, file, from, unsynced)? else { return Ok(()) };
    if marked {
        truncate_file(disk, file, from)?;
        return Ok(disk.append(file, &bytes)?);
    }
    shared.replace_file(TEMPORARY, file, &bytes)
}

fn file_length<D: Disk>(disk: &D, file: &str) -> Result<u64, DiskError> {
    let files = disk.list()?;
    Ok(files.into_iter().find(|(name, _)| name == file).map_or(0, |(_, length)| length))
}

/// Returns the total length of the primary files.
fn primary_bytes<D: Disk>(disk: &D) -> Result<u64, DiskError> {
    [ENTRIES, EXCHANGES, CERTIFICATES].into_iter().map(|file| file_length(disk, file)).sum()
}

/// Loads the marked prefix from the derived files, or rebuilds them, and then scans the entries
/// after the mark. Also returns whether the derived files were rebuilt.
fn recover_entries<D: Disk>(
    disk: &D,
    mark: &SyncMark,
    pruned: PrunedPrefix,
) -> Result<(Tip, bool), LogError> {
    if let Some(tip) = load_tip_at_mark(disk, mark)? {
        truncate_derived(disk, mark.size)?;
        return Ok((scan(disk, tip, mark, pruned)?, false));
    }
    truncate_derived(disk, 0)?;
    Ok((scan(disk, Tip::empty(), mark, pruned)?, true))
}

/// Loads the tip at the mark from the derived files. Returns `None` if they do not match the mark.
fn load_tip_at_mark<D: Disk>(disk: &D, mark: &SyncMark) -> Result<Option<Tip>, LogError> {
    let files = disk.list()?;
    let length = |file: &str| files.iter().find(|(name, _)| name == file).map_or(0, |(_, l)| *l);
    let ends_complete =
        [ENTRY_ENDS, EXCHANGE_ENDS].iter().all(|file| length(file) >= mark.size * END_BYTES);
    let tiles_complete = (0..)
        .zip(TILES)
        .all(|(level, file)| length(file) >= hashes_in_level(mark.size, level) * HASH_BYTES);
    if !ends_complete || !tiles_complete {
        return Ok(None);
    }
    if record_ends(disk, mark.size)? != (mark.entries_end, mark.exchanges_end) {
        return Ok(None);
    }
    let tip = Tip::load(disk, mark.size, mark.entries_end, mark.exchanges_end)?;
    Ok((tip.frontier.root() == mark.root).then_some(tip))
}

/// Reads the entries and exchanges after `tip`, writes their derived data, and truncates the files
/// after the last intact pair.
fn scan<D: Disk>(
    disk: &D,
    mut tip: Tip,
    mark: &SyncMark,
    pruned: PrunedPrefix,
) -> Result<Tip, LogError> {
    if tip.frontier.size() < pruned.below && file_length(disk, EXCHANGES)? < pruned.start {
        let reason = "the file is shorter than when it was pruned";
        return Err(corrupt(EXCHANGES, pruned.below, reason));
    }
    let mut entries = BufferedReader::new(disk, ENTRIES, tip.entries_end);
    let mut exchanges = BufferedReader::new(disk, EXCHANGES, tip.exchanges_end.max(pruned.start));
    let mut pending = PendingWrites::default();
    let mut pending_count = 0;
    loop {
        let index = tip.frontier.size();
        if index == mark.size && !matches_mark(&tip, mark) {
            return Err(corrupt(ENTRIES, index, "the entries differ from those last synced"));
        }
        let Some(entry) = next_entry(&mut entries)? else { break };
        if index < pruned.below {
            tip.push_pruned(entry, pruned.start, &mut pending);
        } else {
            let Some(frame) = exchanges.take_frame(EXCHANGE_BYTES_MAX)? else { break };
            let Some(exchange) = frame_payload(frame, index, entry) else { break };
            // A power loss can undo a truncation, after which the body was freed.
            if let (Some(body), _) = StoredBody::split(exchange)
                && index >= mark.size
                && body.read(disk)?.is_none()
            {
                break;
            }
            tip.push(entry, |out| out.extend_from_slice(exchange), &mut pending);
        }
        pending_count += 1;
        if pending_count == WRITE_BATCH_ENTRIES {
            std::mem::take(&mut pending).write_derived(disk)?;
            pending_count = 0;
        }
    }
    if tip.frontier.size() < mark.size {
        let reason = "a durable entry or its exchange is damaged";
        return Err(corrupt(ENTRIES, tip.frontier.size(), reason));
    }
    pending.write_derived(disk)?;
    tip.truncate_files(disk)?;
    Ok(tip)
}

fn matches_mark(tip: &Tip, mark: &SyncMark) -> bool {
    (tip.entries_end, tip.exchanges_end) == (mark.entries_end, mark.exchanges_end)
        && tip.frontier.root() == mark.root
}

/// Returns the next entry's text, if it is complete.
fn next_entry<'a, D: Disk>(
    reader: &'a mut BufferedReader<'_, D>,
) -> Result<Option<&'a [u8]>, LogError> {
    let Some(&[high, low]) = reader.peek(2)? else { return Ok(None) };
    let length = usize::from(u16::from_be_bytes([high, low]));
    debug_assert!(length <= ENTRY_BYTES_MAX);
    if length == 0 {
        return Ok(None);
    }
    Ok(reader.take(2 + length)?.map(|record| &record[2..]))
}

/// Checks the certificates after the mark, or all of them if their index is short, and truncates
/// the file after the last intact one. Also returns whether the index was rebuilt.
fn recover_certificates<D: Disk>(
    disk: &D,
    mark: &SyncMark,
) -> Result<(CertificateTip, bool), LogError> {
    let index_complete =
        file_length(disk, CERTIFICATE_INDEX)? >= mark.certificates * INDEX_ROW_BYTES;
    let indexed = if index_complete { mark.certificates.checked_sub(1) } else { None };
    let last = match indexed {
        None => IndexRow { size: 0, slot: 0, end: HEADER_BYTES as u64 },
        Some(last) => read_index_row(disk, last)?,
    };
    let mut tip = match last {
        IndexRow { size, slot, end } if index_complete && end == mark.certificates_end => {
            CertificateTip { count: mark.certificates, end, size, slot: Slot(slot) }
        }
        _ => CertificateTip { count: 0, end: HEADER_BYTES as u64, size: 0, slot: Slot(0) },
    };
    let rebuilt = tip.count < mark.certificates;
    truncate_file(disk, CERTIFICATE_INDEX, tip.count * INDEX_ROW_BYTES)?;
    let mut reader = BufferedReader::new(disk, CERTIFICATES, tip.end);
    let mut rows = Vec::new();
    while let Some(frame) = reader.take_frame(EXCHANGE_BYTES_MAX)? {
        let Some(certificate) = frame_payload(frame, tip.count, b"")
            .and_then(|payload| StableCertificate::from_wire(payload, EXCHANGE_BYTES_MAX).ok())
        else {
            break;
        };
        tip = CertificateTip {
            count: tip.count + 1,
            end: tip.end + frame.len() as u64,
            size: certificate.head.size,
            slot: certificate.slot(),
        };
        rows.extend([tip.size, tip.slot.0, tip.end].map(u64::to_le_bytes).concat());
    }
    if tip.count < mark.certificates {
        return Err(corrupt(CERTIFICATES, tip.count, "a durable certificate is damaged"));
    }
    if !rows.is_empty() {
        disk.append(CERTIFICATE_INDEX, &rows)?;
    }
    truncate_file(disk, CERTIFICATES, tip.end)?;
    Ok((tip, rebuilt))
}
