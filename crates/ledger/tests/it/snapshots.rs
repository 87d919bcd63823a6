//! Saves are atomic, two snapshots are kept, and the older one replaces a damaged newer one.

use crate::support::owner;
use quorate_ledger::{
    Disk, FileDisk, MemoryDisk, Owner, Snapshot, SnapshotError, Snapshots,
    memory_disk::InjectedFault,
};
use quorate_types::{ReplicaId, Slot};

fn file_name(slot: u64) -> String {
    format!("snapshot-{slot:016x}")
}

fn manifest(slot: u64) -> Vec<u8> {
    format!("manifest of {slot}").into()
}

fn chunks(slot: u64) -> Vec<Vec<u8>> {
    (0..4).map(|n| vec![(slot + n) as u8; (n * 11) as usize]).collect()
}

fn save(disk: &MemoryDisk, slot: u64) -> Result<(), SnapshotError> {
    Snapshots::new(disk.clone(), owner()).save(Slot(slot), &manifest(slot), chunks(slot))
}

fn newest(disk: &MemoryDisk) -> (Option<u64>, usize) {
    let loaded = Snapshots::new(disk.clone(), owner()).newest().unwrap();
    if let Some(snapshot) = &loaded.snapshot {
        assert_is_saved(snapshot);
    }
    (loaded.snapshot.map(|snapshot| snapshot.slot().0), loaded.warnings.len())
}

fn assert_is_saved(snapshot: &Snapshot<impl Disk>) {
    let slot = snapshot.slot().0;
    assert_eq!(snapshot.manifest(), manifest(slot));
    assert_eq!(snapshot.chunks(), 4);
    let read: Vec<_> = (0..4).map(|n| snapshot.chunk(n).unwrap().unwrap()).collect();
    assert_eq!(read, chunks(slot));
    assert_eq!(snapshot.chunk(4).unwrap(), None);
}

#[test]
fn the_newest_of_two_kept_snapshots_is_found() {
    let disk = MemoryDisk::new();
    assert_eq!(newest(&disk), (None, 0));
    for slot in [3, 300, 20_000, 20_001] {
        save(&disk, slot).unwrap();
        assert_eq!(newest(&disk), (Some(slot), 0));
    }
    let files: Vec<_> = disk.list().unwrap().into_iter().map(|(name, _)| name).collect();
    assert_eq!(files, [file_name(20_000), file_name(20_001)]);
}

#[test]
fn snapshots_work_on_a_file_disk() {
    let folder = tempfile::tempdir().unwrap();
    let snapshots = || Snapshots::new(FileDisk::open(folder.path()).unwrap(), owner());
    for slot in 1..5 {
        snapshots().save(Slot(slot), &manifest(slot), chunks(slot)).unwrap();
    }
    let loaded = snapshots().newest().unwrap();
    assert_is_saved(&loaded.snapshot.unwrap());
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
}

#[test]
fn a_snapshot_may_have_no_chunks() {
    let disk = MemoryDisk::new();
    let mut snapshots = Snapshots::new(disk, owner());
    snapshots.save(Slot(1), b"", [b""; 0]).unwrap();
    let snapshot = snapshots.newest().unwrap().snapshot.unwrap();
    assert_eq!((snapshot.manifest(), snapshot.chunks()), (&b""[..], 0));
    assert_eq!(snapshot.chunk(0).unwrap(), None);
}

#[test]
fn a_damaged_snapshot_is_skipped_with_a_warning() {
    let disk = MemoryDisk::new();
    save(&disk, 5).unwrap();
    save(&disk, 6).unwrap();
    let bytes = disk.bytes(&file_name(6)).unwrap();
    for byte in 0..bytes.len() {
        let flipped = disk.fork();
        flipped.flip(&file_name(6), byte as u64, (byte % 8) as u8);
        assert_eq!(newest(&flipped), (Some(5), 1), "bit of byte {byte} flipped");
        let cut = disk.fork();
        cut.set_file(&file_name(6), &bytes[..byte]);
        assert_eq!(newest(&cut), (Some(5), 1), "cut at {byte}");
    }
    let longer = disk.fork();
    longer.set_file(&file_name(6), [&bytes[..], b"more"].concat());
    assert_eq!(newest(&longer), (Some(6), 0), "bytes after the end frame are ignored");
}

#[test]
fn a_damaged_snapshot_is_not_kept_instead_of_an_intact_one() {
    let disk = MemoryDisk::new();
    save(&disk, 5).unwrap();
    save(&disk, 6).unwrap();
    disk.flip(&file_name(6), 60, 0);
    let mut snapshots = Snapshots::new(disk.clone(), owner());
    assert_eq!(snapshots.newest().unwrap().snapshot.unwrap().slot(), Slot(5));
    snapshots.save(Slot(7), &manifest(7), chunks(7)).unwrap();
    let files: Vec<_> = disk.list().unwrap().into_iter().map(|(name, _)| name).collect();
    assert_eq!(files, [file_name(5), file_name(7)]);
}

#[test]
fn bit_rot_after_loading_is_detected_per_chunk() {
    let disk = MemoryDisk::new();
    save(&disk, 5).unwrap();
    let snapshot = Snapshots::new(disk.clone(), owner()).newest().unwrap().snapshot.unwrap();
    let last = disk.bytes(&file_name(5)).unwrap().len() as u64 - 17;
    disk.flip(&file_name(5), last, 1);
    assert!(snapshot.chunk(2).unwrap().is_some());
    let error = snapshot.chunk(3).unwrap_err();
    assert_eq!(error.code(), "corrupt-snapshot");
    assert!(!error.is_fatal());
}

#[test]
fn snapshots_of_another_replica_are_refused() {
    let disk = MemoryDisk::new();
    save(&disk, 5).unwrap();
    let other = Owner { replica: ReplicaId(0), ..owner() };
    let error = Snapshots::new(disk, other).newest().unwrap_err();
    assert_eq!(error.code(), "foreign-data");
    assert!(error.is_fatal());
}

#[test]
fn a_save_is_atomic_at_every_crash_point() {
    let mut outcomes = std::collections::BTreeSet::new();
    for (stop, seed) in (0..16).flat_map(|stop| (0..20).map(move |seed| (stop, seed))) {
        let disk = MemoryDisk::new();
        save(&disk, 5).unwrap();
        save(&disk, 6).unwrap();
        disk.stop_after(stop);
        let saved = save(&disk, 7).is_ok();
        let crashed = disk.crash(seed);
        let (found, warnings) = newest(&crashed);
        assert_eq!(warnings, 0, "an interrupted save is not damage");
        assert!(found == Some(7) || (found == Some(6) && !saved));
        outcomes.insert((saved, found));
        save(&crashed, 8).unwrap();
        assert_eq!(newest(&crashed), (Some(8), 0));
        assert!(crashed.list().unwrap().len() <= 2);
    }
    assert_eq!(outcomes.len(), 3, "{outcomes:?}");
}

#[test]
fn a_full_or_read_only_disk_leaves_the_older_snapshots() {
    for space in 0..1000 {
        let disk = MemoryDisk::new();
        save(&disk, 5).unwrap();
        disk.limit_space(Some(space));
        let Err(error) = save(&disk, 6) else {
            assert!(space > 150);
            break;
        };
        assert_eq!(error.code(), "disk-full");
        assert!(!error.is_fatal());
        assert_eq!(newest(&disk), (Some(5), 0));
        disk.limit_space(None);
        save(&disk, 6).unwrap();
        assert_eq!(newest(&disk.crash(space)), (Some(6), 0));
    }
    let disk = MemoryDisk::new();
    save(&disk, 5).unwrap();
    disk.set_read_only(true);
    assert_eq!(save(&disk, 6).unwrap_err().code(), "read-only");
    assert_eq!(newest(&disk), (Some(5), 0));
}

#[test]
fn a_failed_fsync_is_fatal() {
    for successes in 0..2 {
        let disk = MemoryDisk::new();
        save(&disk, 5).unwrap();
        disk.inject_after(successes, InjectedFault::SyncError);
        let error = save(&disk, 6).unwrap_err();
        assert_eq!(error.code(), "fsync-failed");
        assert!(error.is_fatal());
        assert_eq!(newest(&disk.crash(1)).0, Some(5 + successes));
    }
}

/// The bytes after which a snapshot is synced.
const PORTION: usize = 256 << 10;

#[test]
fn a_large_chunk_is_synced_in_portions_too() {
    let disk = MemoryDisk::new();
    let chunk = vec![7; 4 * PORTION];
    save(&disk, 5).unwrap();
    let mut snapshots = Snapshots::new(disk.clone(), owner());
    let before = disk.counts().syncs;
    snapshots.save(Slot(6), b"large", [&chunk]).unwrap();
    assert_eq!(disk.counts().syncs - before, 4 + 2);
    let loaded = snapshots.newest().unwrap().snapshot.unwrap();
    assert!(loaded.all_chunks().unwrap() == [chunk]);
}

#[test]
fn a_long_snapshot_is_synced_in_portions_each_of_which_may_fail() {
    let long = || (0..40).map(|n| vec![n; PORTION / 8]);
    let disk = MemoryDisk::new();
    let save_long = || Snapshots::new(disk.clone(), owner()).save(Slot(6), b"long", long());
    save(&disk, 5).unwrap();
    let before = disk.counts().syncs;
    save_long().unwrap();
    let syncs = disk.counts().syncs - before;
    assert_eq!(syncs, 40 / 8 + 2, "one per portion, one for the rest, and one for the rename");
    for successes in 0..syncs {
        let disk = MemoryDisk::new();
        save(&disk, 5).unwrap();
        disk.inject_after(successes, InjectedFault::SyncError);
        let saved = Snapshots::new(disk.clone(), owner()).save(Slot(6), b"long", long());
        assert!(saved.unwrap_err().is_fatal());
        let loaded = Snapshots::new(disk.crash(1), owner()).newest().unwrap();
        let is_renamed = successes + 1 == syncs;
        assert_eq!(loaded.snapshot.unwrap().slot().0, if is_renamed { 6 } else { 5 });
    }
}
