//! A repeated body is stored once, and for exactly as long as a kept entry has it.

use crate::support::{certificate, item, open_log};
use proptest::prelude::*;
use quorate_ledger::{Disk as _, Log, LogError, MemoryDisk, Repeats, Seal};
use quorate_types::{Digest, Index, LogItem};
use std::{ops::Range, sync::Arc};

const EXCHANGES: &str = "log-exchanges";
const REPEATS: Repeats = Repeats { bytes_min: 16, window: 8 };
const FILE: &[u8] = b"the whole text of a file";

/// Returns an item whose request has the path `/private/N/`.
fn download(n: u64, body: &[u8]) -> LogItem {
    let mut exchange = item(1).exchange.unwrap();
    Arc::make_mut(&mut exchange.request).path = format!("/private/{n}/");
    exchange.response.body = body.to_vec().into();
    LogItem { exchange: Some(exchange), ..item(n) }
}

fn downloads(range: Range<u64>, body: &[u8]) -> Vec<LogItem> {
    range.map(|n| download(n, body)).collect()
}

fn open(disk: &MemoryDisk) -> Log<MemoryDisk> {
    let mut log = open_log(disk);
    log.allow_references(REPEATS).unwrap();
    log
}

fn copies(disk: &MemoryDisk, text: &[u8]) -> usize {
    disk.bytes(EXCHANGES).unwrap().windows(text.len()).filter(|window| *window == text).count()
}

fn prune(log: &mut Log<MemoryDisk>, size: u64) -> Result<(), LogError> {
    log.put_seal(Seal { size, signatures: Digest::ZERO })?;
    log.sync()?;
    log.prune_point().prune(size)?;
    free(log)
}

fn free(log: &Log<MemoryDisk>) -> Result<(), LogError> {
    while log.reclaimer().free()? {}
    Ok(())
}

/// Asserts that both ways of reading yield the kept part of these items.
#[track_caller]
fn assert_keeps(log: &Log<MemoryDisk>, items: &[LogItem]) {
    let reader = log.reader();
    let first = reader.pruned_below() as usize;
    assert_eq!(reader.verified_items().unwrap()[first..], items[first..]);
    for (index, expected) in (0..).zip(items).skip(first) {
        assert_eq!(reader.item(Index(index)).unwrap().as_ref(), Some(expected));
    }
}

#[test]
fn a_body_is_stored_once_in_each_window_after_the_mark_has_allowed_that() {
    let (disk, items) = (MemoryDisk::new(), downloads(0..20, FILE));
    let mut log = open_log(&disk);
    log.append(&items[..2]).unwrap();
    disk.limit_space(Some(0));
    assert!(log.allow_references(REPEATS).is_err());
    disk.limit_space(None);
    log.append(&items[2..4]).unwrap();
    assert_eq!(copies(&disk, FILE), 4);

    log.allow_references(REPEATS).unwrap();
    log.append(&items[4..7]).unwrap();
    log.append(&items[7..]).unwrap();
    assert_eq!(copies(&disk, FILE), 6, "entries 4 and 13 have it whole");
    let mut log = open_log(&disk);
    assert_keeps(&log, &items);
    prune(&mut log, 5).unwrap();
    assert_eq!(disk.bytes("log-mark").unwrap()[5..7], [1, 5], "pruned, and of version 5");
    assert_keeps(&open_log(&disk), &items);
}

#[test]
fn another_body_with_the_same_checksum_is_stored_whole() {
    // The checksum of any text that ends with its own checksum is the same.
    let forge = |text: &[u8]| [text, &crc32fast::hash(text).to_le_bytes()].concat();
    let (one, other) = (forge(b"a file of one user"), forge(b"a file of another."));
    assert_eq!(crc32fast::hash(&one), crc32fast::hash(&other));
    let items = [download(0, &one), download(1, &other), download(2, &one)];
    let mut log = open(&MemoryDisk::new());
    log.append(&items[..2]).unwrap();
    log.append(&items[2..]).unwrap();
    assert_keeps(&log, &items);
}

#[test]
fn a_long_body_is_compared_up_to_its_end() {
    let forge = |end: &[u8]| {
        let text = [&vec![7; 300_000], end].concat();
        [&text[..], &crc32fast::hash(&text).to_le_bytes()].concat()
    };
    let bodies = [forge(b"one's end"), forge(b"one's end"), forge(b"other end")];
    let items = Vec::from_iter((0..).zip(&bodies).map(|(n, body)| download(n, body)));
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    items.chunks(1).for_each(|item| log.append(item).unwrap());
    assert_eq!([copies(&disk, b"one's end"), copies(&disk, b"other end")], [1, 1]);
    assert_keeps(&log, &items);
}

#[test]
fn pruning_keeps_only_the_body_of_its_first_entry_after_a_power_loss_at_any_step() {
    let items = [downloads(0..6, FILE), downloads(6..9, b"short")].concat();
    for stop in 0.. {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        log.append(&items).unwrap();
        log.sync().unwrap();
        disk.stop_after(stop);
        let is_done = prune(&mut log, 3).and_then(|()| prune(&mut log, 6)).is_ok();
        for restarted in [disk.fork(), disk.crash(stop), disk.crash(stop + 1000)] {
            let mut log = open(&restarted);
            assert_keeps(&log, &items);
            if log.reader().pruned_below() <= 3 {
                prune(&mut log, 3).unwrap();
                assert_keeps(&log, &items);
                assert_eq!([copies(&restarted, b"/private/0/"), copies(&restarted, FILE)], [0, 1]);
            }
            prune(&mut log, 6).unwrap();
            assert_keeps(&log, &items);
            assert_eq!(copies(&restarted, FILE), 0);
        }
        if is_done {
            break;
        }
    }
}

#[test]
fn a_truncated_reference_that_returns_without_its_body_is_a_torn_tail() {
    let items = [download(0, FILE), download(1, b"short"), download(2, FILE)];
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.append(&items).unwrap();
    prune(&mut log, 1).unwrap();
    let before = ["log-entries", EXCHANGES].map(|file| (file, disk.bytes(file).unwrap()));
    log.truncate_to(2).unwrap();
    free(&log).unwrap();
    assert_eq!(copies(&disk, FILE), 0);
    for (file, bytes) in before {
        disk.append(file, &bytes[disk.bytes(file).unwrap().len()..]).unwrap();
    }
    assert_keeps(&open_log(&disk), &items[..2]);
}

#[test]
fn a_damaged_body_is_never_served_and_a_damaged_reference_stops_the_freeing() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.append(&downloads(0..2, FILE)).unwrap();
    log.sync().unwrap();
    let bytes = disk.bytes(EXCHANGES).unwrap();
    let flipped = |at: usize| {
        let copy = disk.fork();
        copy.flip(EXCHANGES, at as u64, 0);
        (open(&copy), copy)
    };
    let (log, _disk) = flipped(bytes.windows(FILE.len()).position(|it| it == FILE).unwrap());
    assert_eq!(log.reader().item(Index(1)).unwrap_err().code(), "corrupt-log");
    let (mut log, copy) = flipped(bytes.len() - 10);
    assert_eq!(prune(&mut log, 1).unwrap_err().code(), "corrupt-log");
    assert_eq!(copies(&copy, FILE), 1);
}

#[test]
fn the_size_of_an_archives_file_counts_repeated_bodies() {
    let mut log = open(&MemoryDisk::new());
    log.append(&downloads(0..8, &[7; 10_000])).unwrap();
    log.put_certificate(&certificate(8, 8)).unwrap();
    assert_eq!(log.reader().index_reaching_bytes(Index(0), 30_000).unwrap(), Index(7));
    assert_eq!(log.reader().index_reaching_restored_bytes(Index(0), 30_000).unwrap(), Index(3));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_file_has_a_body_exactly_while_a_kept_entry_does(
        steps in prop::collection::vec((0..9_u8, 0..6_u64), 1..60),
    ) {
        let body = |kind: u64| format!("the whole text of file {}.", kind % 4).into_bytes();
        let disk = MemoryDisk::new();
        let (mut log, mut items) = (open(&disk), Vec::new());
        for (step, number) in steps {
            let size = log.size();
            let earlier = size.saturating_sub(number);
            match step {
                0 => prune(&mut log, earlier).unwrap(),
                1 => log.truncate_to(earlier).unwrap(),
                2 => log = open(&disk),
                3 => {
                    disk.limit_space(Some(0));
                    log.append(&[download(size, &body(number))]).unwrap_err();
                    disk.limit_space(None);
                }
                _ => {
                    items.extend(downloads(size..size + number % 3, &body(number)));
                    log.append(&items[size as usize..]).unwrap();
                }
            }
            items.truncate(log.size() as usize);
            free(&log).unwrap();
            assert_keeps(&log, &items);
            let kept = items[log.reader().pruned_below() as usize..].iter();
            let kept = Vec::from_iter(kept.flat_map(|item| &item.exchange));
            for body in (0..4).map(body) {
                let is_kept = kept.iter().any(|exchange| exchange.response.body == body);
                prop_assert_eq!(copies(&disk, &body) > 0, is_kept);
            }
        }
    }
}

/// These files were written once, and must never change.
#[test]
fn a_stored_log_with_a_spared_body_opens_whole() {
    let disk = MemoryDisk::new();
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/references");
    for file in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        disk.set_file(file.file_name().to_str().unwrap(), std::fs::read(file.path()).unwrap());
    }
    let log = open_log(&disk);
    assert!(log.reader().has_references());
    assert_eq!((log.reader().pruned_below(), copies(&disk, FILE)), (3, 2));
    assert_keeps(&log, &downloads(0..12, FILE));
}
