//! Silent disk faults: lost, forgotten and misdirected writes, and bit rot. Every read returns the
//! written data or an error. At worst, the tail of the write-ahead log is missing.

use crate::{
    support::{certificate, item, items, owner},
    wal::{append, records},
};
use quorate_ledger::{
    Log, LogError, MemoryDisk, SnapshotError, Snapshots, Wal, WalError, WalRecord,
    memory_disk::InjectedFault,
};
use quorate_types::{Index, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// The write faults that report success.
const SILENT_FAULTS: [InjectedFault; 3] =
    [InjectedFault::LostWrite, InjectedFault::ForgottenWrite, InjectedFault::MisdirectedWrite];

/// The number of runs with each outcome.
type Outcomes = BTreeMap<&'static str, u64>;

fn count_outcome(counts: &mut Outcomes, outcome: &'static str) {
    *counts.entry(outcome).or_default() += 1;
}

/// Writes groups of records, with rotations that drop the oldest. Returns the number of records,
/// and the first record of each of the last two groups.
fn write_votes(disk: &MemoryDisk) -> Result<(u64, [u64; 2]), WalError> {
    let mut wal = Wal::create(disk.clone(), owner())?;
    let mut count = 0;
    let mut last = [0; 2];
    for group in 0..12 {
        last = [last[1], count];
        append(&mut wal, count..count + 1 + group % 4 * 9);
        count += 1 + group % 4 * 9;
        wal.sync()?;
        if group % 5 == 4 {
            wal.rotate(Slot(count / 3))?;
        }
    }
    Ok((count, last))
}

/// Opens the log and checks it. `count` records were synced, and those from `last` on may be lost.
fn check_votes(disk: &MemoryDisk, count: u64, last: u64, counts: &mut Outcomes) {
    let found = match Wal::open(disk.clone(), owner()) {
        Ok(found) => found,
        Err(error) => {
            assert!(error.is_fatal(), "{error}");
            return count_outcome(counts, error.code());
        }
    };
    if !found.is_complete {
        return count_outcome(counts, "lost");
    }
    let end = found.records.last().map_or(0, |record| number(record) + 1);
    let start = end - found.records.len() as u64;
    assert_eq!(found.records, records(start..end), "the records are unchanged and in order");
    assert!(start == 0 || start < count / 3, "needed records are missing before {start}");
    match end {
        _ if end == count => count_outcome(counts, "complete"),
        _ => {
            assert!(end >= last, "too much is missing: {end} of {last}..{count}");
            count_outcome(counts, "rolled-back");
        }
    }
}

/// Returns the number from which [`crate::wal::record`] built a record.
fn number(found: &WalRecord) -> u64 {
    (0..).find(|&n| records(n..n + 1) == [found.clone()]).unwrap()
}

#[test]
fn a_silent_write_fault_in_the_wal_is_detected_or_loses_only_the_tail() {
    let appends = {
        let disk = MemoryDisk::new();
        write_votes(&disk).unwrap();
        disk.counts().appends
    };
    let mut counts = Outcomes::new();
    for (fault, successes) in
        SILENT_FAULTS.into_iter().flat_map(|it| (0..appends).map(move |n| (it, n)))
    {
        let disk = MemoryDisk::new();
        disk.inject_after(successes, fault);
        let (count, last) = write_votes(&disk).unwrap();
        // A misdirected write is lost, and also damages the bytes that it overwrites.
        let last = last[usize::from(fault != InjectedFault::MisdirectedWrite)];
        assert_eq!(disk.take_fault_counts().keys().collect::<Vec<_>>(), [&fault.name()]);
        for damaged_disk in (0..4).map(|seed| disk.crash(seed)).chain([disk.fork()]) {
            check_votes(&damaged_disk, count, last, &mut counts);
        }
    }
    let outcomes: BTreeSet<_> = counts.keys().copied().collect();
    assert_eq!(outcomes, ["corrupt-log", "rolled-back", "complete"].into(), "{counts:?}");
}

#[test]
fn bit_rot_in_the_wal_is_detected_or_loses_only_the_last_group() {
    let mut counts = Outcomes::new();
    let disk = MemoryDisk::new();
    let (count, last) = write_votes(&disk).unwrap();
    for seed in 0..600 {
        let damaged_disk = disk.fork();
        damaged_disk.flip_random_bit(seed).unwrap();
        check_votes(&damaged_disk, count, last[1], &mut counts);
    }
    assert!(counts["corrupt-log"] > 300 && counts.contains_key("rolled-back"), "{counts:?}");
}

/// Writes a log of more than two tiles, with certificates and marks.
fn write_log(disk: &MemoryDisk) -> Result<(), LogError> {
    let mut log = Log::open(disk.clone(), owner())?.log;
    for group in 0..12 {
        let size = log.size();
        log.append(&items(size..size + 50))?;
        log.put_certificate(&certificate(size + 50, group + 1))?;
        if group % 3 == 1 {
            log.sync()?;
        }
    }
    Ok(())
}

/// Opens the log and reads everything. Each read must return correct data or an error.
fn check_log(disk: &MemoryDisk, counts: &mut Outcomes) {
    let log = match Log::open(disk.clone(), owner()) {
        Ok(opened) => opened.log,
        Err(error) => {
            assert!(error.is_fatal(), "{error}");
            return count_outcome(counts, error.code());
        }
    };
    let reader = log.reader();
    let mut damaged = false;
    for n in 0..log.size() {
        match reader.item(Index(n)) {
            Ok(found) => assert_eq!(found, Some(item(n))),
            Err(_) => damaged = true,
        }
    }
    for slot in 0..14 {
        match reader.certificate_from(Slot(slot)) {
            Ok(found) => {
                let size = found.as_ref().map_or(1, |found| found.head.size);
                let is_correct = found.is_none() || found == Some(certificate(size, size / 50));
                assert!(is_correct, "slot {slot}: {found:?}");
            }
            Err(_) => damaged = true,
        }
    }
    damaged |= reader.verify().is_err();
    count_outcome(counts, if damaged { "damaged" } else { "intact" });
}

#[test]
fn a_silent_write_fault_in_the_log_never_yields_wrong_data() {
    let appends = {
        let disk = MemoryDisk::new();
        write_log(&disk).unwrap();
        disk.counts().appends
    };
    let mut counts = Outcomes::new();
    for (fault, successes) in
        SILENT_FAULTS.into_iter().flat_map(|it| (0..appends).map(move |n| (it, n)))
    {
        let disk = MemoryDisk::new();
        disk.inject_after(successes, fault);
        write_log(&disk).unwrap();
        check_log(&disk.fork(), &mut counts);
        check_log(&disk.crash(successes), &mut counts);
    }
    let outcomes: Vec<_> = counts.keys().copied().collect();
    assert_eq!(outcomes, ["corrupt-log", "damaged", "intact"], "{counts:?}");
}

#[test]
fn bit_rot_in_the_log_never_yields_wrong_data() {
    let disk = MemoryDisk::new();
    write_log(&disk).unwrap();
    let mut counts = Outcomes::new();
    for seed in 0..150 {
        let damaged_disk = disk.fork();
        damaged_disk.flip_random_bit(seed).unwrap();
        check_log(&damaged_disk, &mut counts);
    }
    assert!(counts["damaged"] > 0 && counts["intact"] > 0, "{counts:?}");
}

/// Saves four snapshots of a few chunks each. Two of them are kept.
fn write_snapshots(disk: &MemoryDisk) -> Result<(), SnapshotError> {
    let mut snapshots = Snapshots::new(disk.clone(), owner());
    for slot in 1..5 {
        snapshots.save(Slot(slot), &manifest(slot), (0..5).map(|n| chunk(slot, n)))?;
    }
    Ok(())
}

fn manifest(slot: u64) -> Vec<u8> {
    vec![slot as u8; 90]
}

fn chunk(slot: u64, n: u64) -> Vec<u8> {
    (0..300 + 77 * n).map(|byte| (slot * 31 + n * 7 + byte) as u8).collect()
}

#[test]
fn a_silent_write_fault_or_bit_rot_loses_at_most_one_snapshot() {
    let appends = {
        let disk = MemoryDisk::new();
        write_snapshots(&disk).unwrap();
        disk.counts().appends
    };
    let writes = SILENT_FAULTS.into_iter().flat_map(|it| (0..appends).map(move |n| (Some(it), n)));
    let mut newest = Outcomes::new();
    for (fault, n) in writes.chain((0..200).map(|n| (None, n))) {
        let disk = MemoryDisk::new();
        fault.into_iter().for_each(|fault| disk.inject_after(n, fault));
        write_snapshots(&disk).unwrap();
        let damaged_disk = disk.crash(n);
        if fault.is_none() {
            damaged_disk.flip_random_bit(n).unwrap();
        }
        let found = Snapshots::new(damaged_disk, owner()).newest().unwrap();
        let Some(snapshot) = found.snapshot else {
            count_outcome(&mut newest, "none");
            continue;
        };
        let slot = snapshot.slot().0;
        assert_eq!(snapshot.manifest(), manifest(slot));
        assert_eq!(snapshot.chunks(), 5);
        for n in 0..5 {
            assert_eq!(snapshot.chunk(n as usize).unwrap(), Some(chunk(slot, n)));
        }
        let skipped = found.warnings.len() as u64;
        assert_eq!(slot + skipped, 4, "{fault:?} {n} {:?}", found.warnings);
        count_outcome(&mut newest, if slot == 4 { "newest" } else { "the one before" });
    }
    assert_eq!(newest.keys().copied().collect::<Vec<_>>(), ["newest", "the one before"]);
}
