//! Archive files are complete and self-verifying.

use crate::support::{certificate, item, leaves, log_of, naive_root, owner};
use quorate_ledger::{
    Disk, Log, MemoryDisk,
    archive::{self, ArchiveError, ArchivePart, ArchiveReader},
};
use quorate_types::{Head, Index, LogItem, StableCertificate};

/// Returns a log of 40 items, with a certificate for the real head after every tenth.
fn log() -> Log<MemoryDisk> {
    let mut log = log_of(&MemoryDisk::new(), 40);
    for size in [10, 20, 30, 40] {
        let head = Head { size, root: naive_root(&leaves(size)) };
        let stable = StableCertificate { head, ..certificate(size, size) };
        assert!(log.put_certificate(&stable).unwrap());
    }
    log
}

fn read(disk: &MemoryDisk, part: ArchivePart) -> Result<Vec<LogItem>, ArchiveError> {
    let verify = |_: &StableCertificate| Ok(());
    ArchiveReader::open_with(disk.clone(), part, owner().chain, verify)?.items().collect()
}

fn write_part(
    disk: &MemoryDisk,
    log: &Log<MemoryDisk>,
    first: u64,
    size_max: u64,
) -> Option<ArchivePart> {
    archive::write(&log.reader(), first, size_max, disk, "test").unwrap()
}

#[test]
fn files_hold_the_log_up_to_certified_heads() {
    let log = log();
    let disk = MemoryDisk::new();
    assert_eq!(write_part(&disk, &log, 0, 9), None, "no head is certified there");
    let first = write_part(&disk, &log, 0, 25).unwrap();
    assert_eq!(first, ArchivePart { first: 0, end: 20 });
    let second = write_part(&disk, &log, 20, 40).unwrap();
    assert_eq!(write_part(&disk, &log, 40, 40), None);
    assert_eq!(archive::parts(&disk).unwrap(), [first, second]);
    let items = [read(&disk, first).unwrap(), read(&disk, second).unwrap()].concat();
    assert_eq!(items, (0..40).map(item).collect::<Vec<_>>());
    assert_eq!(log.reader().index_reaching_bytes(Index(0), u64::MAX).unwrap(), Index(39));
    assert_eq!(log.reader().index_reaching_bytes(Index(3), 1).unwrap(), Index(3));
}

#[test]
fn a_gap_is_reported_by_its_entries_and_files_may_overlap() {
    let part = |first, end| ArchivePart { first, end };
    let order =
        |parts: &[ArchivePart]| archive::covering_parts(parts).map_err(|error| error.to_string());
    assert_eq!(order(&[part(5, 9), part(9, 12)]).unwrap(), [part(5, 9), part(9, 12)]);
    let overlapping = [part(0, 4), part(0, 9), part(2, 7), part(6, 12)];
    assert_eq!(order(&overlapping).unwrap(), [part(0, 9), part(6, 12)]);
    let missing = order(&[part(0, 4), part(7, 9), part(8, 12)]).unwrap_err();
    assert_eq!(missing, "no file holds the entries from 4 to 6");
    assert_eq!(order(&[]).unwrap(), []);
    for name in ["log-1-2.archive", "log-000000000002-000000000002.archive", "log-entries"] {
        assert_eq!(ArchivePart::parse(name), None, "{name}");
    }
    assert_eq!(ArchivePart::parse("log-000000000001-000000000002.archive"), Some(part(1, 2)));
}

#[test]
fn every_changed_byte_and_every_truncation_is_detected() {
    let log = log();
    let disk = MemoryDisk::new();
    let part = write_part(&disk, &log, 10, 20).unwrap();
    let file = part.to_string();
    let intact = disk.bytes(&file).unwrap();
    for offset in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1;
        disk.set_file(&file, bytes);
        let error = read(&disk, part).unwrap_err();
        assert!(error.to_string().contains(&file), "byte {offset}: {error}");
        disk.set_file(&file, &intact[..offset]);
        assert!(read(&disk, part).is_err(), "cut to {offset} bytes");
    }
    disk.set_file(&file, [&intact[..], b"more"].concat());
    assert!(read(&disk, part).is_err());
    let other = ArchivePart { first: 10, end: 21 };
    disk.set_file(&other.to_string(), intact);
    assert!(read(&disk, other).is_err(), "the file has the wrong name");
}

#[test]
fn a_power_loss_never_leaves_a_partial_file_under_its_final_name() {
    let log = log();
    for stop in 0..20 {
        let disk = MemoryDisk::new();
        write_part(&disk, &log, 0, 10);
        disk.stop_after(stop);
        let written = archive::write(&log.reader(), 10, 40, &disk, "test");
        let done = written.is_ok();
        for seed in 0..8 {
            let crashed = disk.crash(seed);
            let parts = archive::parts(&crashed).unwrap();
            parts.iter().for_each(|part| drop(read(&crashed, *part).unwrap()));
            assert!(!done || parts.len() == 2, "a successful write is durable");
        }
    }
}

#[test]
fn a_full_disk_leaves_no_partial_file_and_keeps_earlier_files() {
    let log = log();
    let disk = MemoryDisk::new();
    write_part(&disk, &log, 0, 10);
    disk.limit_space(Some(100));
    let error = archive::write(&log.reader(), 10, 40, &disk, "test").unwrap_err();
    assert_eq!(error.code(), "disk-full");
    assert_eq!(disk.list().unwrap().len(), 1);
    disk.limit_space(None);
    assert!(write_part(&disk, &log, 10, 40).is_some());
}
