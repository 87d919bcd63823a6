//! Pruning drops exchanges and keeps all entries provable, even across a crash.

use crate::support::{
    certificate, item, items, leaves, log_of, naive_path, naive_root, open_log, owner,
};
use quorate_ledger::{Disk, FileDisk, Log, MemoryDisk, Seal};
use quorate_types::{Digest, Index, LogItem};

const MARK: &str = "log-mark";
const PRUNED: &str = "log-pruned";

fn seal(size: u64) -> Seal {
    Seal { size, signatures: Digest([size as u8; 32]) }
}

/// Returns a durable log of 300 items with a certificate for each, and seals at 100, 200 and 290.
fn log(disk: &MemoryDisk) -> Log<MemoryDisk> {
    let mut log = log_of(disk, 300);
    for size in 1..=300 {
        assert!(log.put_certificate(&certificate(size, size)).unwrap());
    }
    [100, 200, 290].into_iter().for_each(|size| log.put_seal(seal(size)).unwrap());
    log.sync().unwrap();
    log
}

fn free<D: Disk>(log: &Log<D>) {
    while log.reclaimer().free().unwrap() {}
}

/// Returns the expected item `n` of a log that keeps exchanges from `below` on.
fn kept(n: u64, below: u64) -> LogItem {
    let LogItem { entry, exchange, opening } = item(n);
    match n >= below {
        true => LogItem { entry, exchange, opening },
        false => {
            LogItem { entry, exchange: None, opening: if n + 1 == below { opening } else { None } }
        }
    }
}

/// Asserts that the log has all entries and proofs, and the exchanges from `below` on.
#[track_caller]
fn assert_pruned(log: &Log<MemoryDisk>, size: u64, below: u64) {
    let reader = log.reader();
    assert_eq!((reader.size(), reader.pruned_below()), (size, below));
    let expected: Vec<_> = (0..size).map(|n| kept(n, below)).collect();
    assert!(reader.verified_items().unwrap() == expected);
    let one_by_one = (0..size).map(|n| reader.item(Index(n)).unwrap().unwrap());
    assert!(one_by_one.eq(expected));
    assert_eq!(reader.root(size).unwrap(), Some(naive_root(&leaves(size))));
    for n in 0..size.min(300) {
        let covering = reader.certificate_covering(Index(n)).unwrap().unwrap();
        let distance = covering.head.size - n;
        assert!(distance == 1 || (below > 0 && distance <= 64), "{n}: {distance}");
        assert_eq!(covering, certificate(covering.head.size, covering.head.size));
        let before = reader.certificate_up_to(n + 1).unwrap().map_or(0, |it| it.head.size);
        assert!(before == n + 1 || (below > 0 && before <= n && before + 64 > n), "{n}");
    }
    let path = reader.path(Index(3), size).unwrap().unwrap();
    assert_eq!(path, naive_path(3, &leaves(size)));
}

#[test]
fn pruning_drops_exchanges_before_a_seal_and_keeps_all_entries_and_proofs() {
    let disk = MemoryDisk::new();
    let mut log = log(&disk);
    let before = log.reader().exchange_bytes().unwrap();
    assert_eq!(log.prune_point().prune(99).unwrap(), 0, "there is no earlier seal");
    assert_eq!(log.prune_point().prune(250).unwrap(), 200);
    assert_eq!(log.prune_point().prune(150).unwrap(), 200, "pruning is never undone");
    assert_pruned(&log, 300, 200);
    free(&log);
    assert_pruned(&log, 300, 200);
    assert!(log.reader().exchange_bytes().unwrap() < before / 2);
    let zeros = disk.bytes("log-exchanges").unwrap().iter().filter(|byte| **byte == 0).count();
    assert!(zeros as u64 > before / 2, "{zeros} of {before}");
    let certificates = disk.bytes("log-certificates").unwrap();
    let zeros = certificates.iter().filter(|byte| **byte == 0).count();
    assert!(zeros > certificates.len() / 2, "{zeros} of {}", certificates.len());
    log.append(&items(300..310)).unwrap();
    drop(log);
    assert_pruned(&open_log(&disk), 310, 200);

    // The derived files are rebuilt without the pruned exchanges.
    for file in ["log-entries-ends", "log-exchanges-ends", "log-tiles-0"] {
        disk.remove(file).unwrap();
    }
    let log = open_log(&disk);
    assert_pruned(&log, 310, 200);
    assert_eq!(log.reader().seal_after(100), Some(seal(200)));
    assert_eq!(log.reader().seal_up_to(289), Some(seal(200)));
}

#[test]
fn pruning_raises_the_format_version_so_that_older_builds_refuse_the_folder() {
    let disk = MemoryDisk::new();
    let log = log(&disk);
    let version = || disk.bytes(MARK).unwrap()[6];
    assert_eq!(version(), 2);
    log.prune_point().prune(200).unwrap();
    assert_eq!(version(), 3);
}

#[test]
fn after_a_power_loss_pruning_at_worst_has_to_be_repeated() {
    for stop in 0..60 {
        let disk = MemoryDisk::new();
        let mut log = log(&disk);
        log.append(&items(300..303)).unwrap();
        disk.stop_after(stop);
        let step = |below| -> Result<(), quorate_ledger::LogError> {
            log.prune_point().prune(below)?;
            while log.reclaimer().free()? {}
            Ok(())
        };
        let done = step(100).and_then(|()| step(200)).is_ok();
        for restarted in [disk.fork(), disk.crash(stop), disk.crash(stop + 1000)] {
            let log = open_log(&restarted);
            let size = log.size();
            let below = log.reader().pruned_below();
            assert!((300..=303).contains(&size), "{size}");
            assert!([0, 100, 200].contains(&below) && (!done || below == 200), "{below}");
            assert_pruned(&log, size, below);
            log.prune_point().prune(200).unwrap();
            free(&log);
            assert_pruned(&open_log(&restarted), size, 200);
        }
    }
}

#[test]
fn a_log_that_is_truncated_into_its_pruned_prefix_grows_again() {
    for stop in 0..40 {
        let disk = MemoryDisk::new();
        let mut log = log(&disk);
        log.prune_point().prune(200).unwrap();
        free(&log);
        disk.stop_after(stop);
        let done = log.truncate_to(150).is_ok();
        let restarted = if done { disk.fork() } else { disk.crash(stop) };
        let mut log = open_log(&restarted);
        let size = log.size();
        assert!(size == 300 || size == 150, "{size}");
        log.truncate_to(150).unwrap();
        assert_pruned(&log, 150, 150);
        assert_eq!(log.reader().seal_after(100), None);
        log.append(&items(150..160)).unwrap();
        log.sync().unwrap();
        free(&log);
        assert_pruned(&log, 160, 150);
        assert_pruned(&open_log(&restarted), 160, 150);
    }
}

#[test]
fn a_pruned_log_without_an_intact_pruned_file_is_refused() {
    let disk = MemoryDisk::new();
    log(&disk).prune_point().prune(200).unwrap();
    let intact = disk.bytes(PRUNED).unwrap();
    for offset in 0..intact.len() {
        disk.flip(PRUNED, offset as u64, 3);
        let error = Log::open(disk.clone(), owner()).unwrap_err();
        let code = error.code();
        assert!(
            ["corrupt-log", "unknown-format", "foreign-data"].contains(&code),
            "{offset}: {error}"
        );
        disk.set_file(PRUNED, intact.clone());
    }
    disk.remove(PRUNED).unwrap();
    assert_eq!(Log::open(disk, owner()).unwrap_err().code(), "corrupt-log");
}

#[test]
fn a_torn_seal_is_skipped() {
    let disk = MemoryDisk::new();
    drop(log(&disk));
    let length = disk.bytes("log-seals").unwrap().len() as u64;
    for cut in 1..100 {
        let disk = disk.fork();
        disk.truncate("log-seals", length - cut).unwrap();
        let mut log = open_log(&disk);
        let last = log.reader().seal_up_to(300).map(|seal| seal.size);
        assert_eq!(last, [Some(200), Some(100), None][(cut as usize - 1) / 48]);
        log.put_seal(seal(295)).unwrap();
        assert_eq!(open_log(&disk).reader().seal_up_to(300), Some(seal(295)));
    }
}

#[test]
fn a_seal_between_others_lets_the_log_be_pruned_there() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Log::open(FileDisk::open(dir.path()).unwrap(), owner()).unwrap().log;
    let mut log = open();
    log.append(&Vec::from_iter((0..10).map(item))).unwrap();
    [2, 8].into_iter().for_each(|size| log.put_seal(seal(size)).unwrap());
    [5, 5, 11].into_iter().for_each(|size| log.insert_seal(seal(size)).unwrap());
    log.put_seal(seal(9)).unwrap();
    log.sync().unwrap();
    assert_eq!(log.prune_point().prune(7).unwrap(), 5);
    let reader = open().reader();
    let sizes = std::iter::successors(reader.seal_after(0), |last| reader.seal_after(last.size));
    assert_eq!(Vec::from_iter(sizes), [2, 5, 8, 9].map(seal));
}

#[test]
fn pruning_frees_space_on_a_file_disk() {
    use std::os::unix::fs::MetadataExt as _;
    let dir = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(dir.path()).unwrap();
    let mut log = Log::open(disk, owner()).unwrap().log;
    let mut large = item(1);
    large.exchange.as_mut().unwrap().response.body = vec![7; 1 << 20].into();
    log.append(&[item(0), large, item(2), item(3)]).unwrap();
    log.put_seal(seal(3)).unwrap();
    log.sync().unwrap();
    let allocated = || dir.path().join("log-exchanges").metadata().unwrap().blocks() * 512;
    assert!(allocated() > 1 << 20);
    log.prune_point().prune(3).unwrap();
    free(&log);
    assert!(allocated() < 1 << 17, "{}", allocated());
    assert_eq!(log.reader().item(Index(3)).unwrap(), Some(item(3)));
}

#[test]
fn a_long_prefix_keeps_few_certificates_and_says_so_before_it_frees_them() {
    let disk = MemoryDisk::new();
    let mut log = log_of(&disk, 1_200);
    (1..=1_200).for_each(|size| assert!(log.put_certificate(&certificate(size, size)).unwrap()));
    [500, 1_100].into_iter().for_each(|size| log.put_seal(seal(size)).unwrap());
    log.sync().unwrap();
    for (below, version, covering) in [(500, 3, [64, 513, 1_025]), (1_100, 4, [512, 1_024, 1_088])]
    {
        log.prune_point().prune(below).unwrap();
        assert_eq!(disk.bytes(MARK).unwrap()[6], version);
        free(&log);
        let reader = open_log(&disk.fork()).reader();
        reader.verify().unwrap();
        let size_of = |index| reader.certificate_covering(Index(index)).unwrap().unwrap().head.size;
        assert_eq!([0, 512, 1_024].map(size_of), covering);
        assert!((0..1_200).all(|size| reader.certificate_up_to(size).is_ok()));
    }
    let bytes = disk.bytes("log-certificates").unwrap();
    assert!(bytes[100..bytes.len() / 3].iter().all(|byte| *byte == 0));
}
