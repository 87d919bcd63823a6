use super::*;
use quorate_config::LogTable;
use quorate_ledger::{Log, Seal, archive::parts};
use quorate_proof::{Entry, EntryKind, state_digest};
use quorate_replica::{Signatures, reads::probe, signatures::record_of};
use quorate_types::{
    Cosignature, Digest, Epoch, Exchange, Head, LogItem, Opening, Request, Response, Salt, Slot,
    StableCertificate, StateRecord, UnixMillis,
};
use std::fs;

const ENTRIES: u64 = 100;
const DAY: u64 = 24 * 60 * 60 * 1000;

/// Builds an entry with an exchange of 1 KB. Every tenth entry ends a slot.
fn item(index: u64, time: u64) -> LogItem {
    let digest = Digest([7; 32]);
    let kind = if index == 0 { EntryKind::Policy(digest) } else { EntryKind::Exchange(digest) };
    let time = UnixMillis(time + index);
    let entry = Entry { index: Index(index), epoch: Epoch(0), time, state: digest, kind };
    let request = Request {
        method: "PUT".to_owned(),
        path: "/".to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: vec![1; 1000].into(),
        salt: Salt([0; 16]),
        signature: None,
    };
    let exchange = Exchange { request: Arc::new(request), response: Response::new(204) };
    let slot = Slot(index / 10);
    let opening = Opening { slot, service: digest, table: digest, engine: digest };
    let entry =
        Entry { state: state_digest(&record_of(&entry, &opening, Signatures::NONE)), ..entry };
    LogItem {
        entry: entry.text(),
        exchange: (index > 0).then_some(exchange),
        opening: (index % 10 == 9).then_some(opening),
    }
}

fn certificate(size: u64) -> StableCertificate {
    let digest = Digest([7; 32]);
    StableCertificate {
        head: Head { size, root: digest },
        cosignatures: Vec::<Cosignature>::new(),
        last_entry: String::new(),
        path: Vec::new(),
        record: StateRecord {
            slot: Slot(size / 10),
            next_index: Index(size),
            epoch: Epoch(0),
            time: UnixMillis(size),
            service: digest,
            replay: digest,
            engine: digest,
        },
    }
}

/// A log of a hundred entries, ten per slot. The first half is two days old.
struct Fixture {
    folder: tempfile::TempDir,
    pruner: Pruner,
}

impl Fixture {
    fn new(table: LogTable, service: &str) -> Self {
        Self::ending_at(wall_clock().0, table, service)
    }

    fn ending_at(now: u64, table: LogTable, service: &str) -> Self {
        let time = |index| if index < ENTRIES / 2 { now - 2 * DAY } else { now - 1000 };
        Self::of_items(|index| item(index, time(index)), 10, table, service)
    }

    fn of_items(
        item: impl Fn(u64) -> LogItem,
        sealed: u64,
        table: LogTable,
        service: &str,
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let example = quorate_config::ClusterPlan::example(folder.path());
        let plan = quorate_config::ClusterPlan { service: service.to_owned(), ..example };
        let created = quorate_config::init(&plan).unwrap();
        let mut file = Config::load(&created.configs[0]).unwrap().file().clone();
        file.log = table;
        file.snapshots.install_lag = 5;
        let config = Config::check(file, folder.path().to_owned()).unwrap();
        let disk = FileDisk::open(folder.path().join("log")).unwrap();
        let mut log = Log::open(disk, config.owner()).unwrap().log;
        for index in 0..ENTRIES {
            log.append(&[item(index)]).unwrap();
            if index % sealed == sealed - 1 {
                let size = index + 1;
                log.put_seal(Seal { size, signatures: Signatures::NONE.digest() }).unwrap();
                assert!(log.put_certificate(&certificate(size)).unwrap());
            }
        }
        log.sync().unwrap();
        let reader = log.reader();
        let pruner = Pruner::new(
            &config,
            &Arc::new(LogWriter::new(log)),
            &reader,
            None,
            watch::channel(PrunedEpoch::of(&config)).1,
        );
        Self { folder, pruner }
    }

    /// Records snapshots of these sizes, prunes until nothing is left to do, and returns the index.
    fn prune(&mut self, saved: [u64; 2]) -> u64 {
        saved.into_iter().for_each(|size| self.pruner.saved(size));
        for _ in 0..50 {
            self.pruner.step().unwrap();
        }
        self.pruner.reader.pruned_below()
    }
}

fn table(keep_days: Option<u64>, keep_bytes: Option<u64>) -> LogTable {
    LogTable { keep_days, keep_bytes, keep_entries: Some(10), ..LogTable::default() }
}

#[test]
fn exchanges_above_the_limits_are_pruned_unless_they_are_needed() {
    let mut by_bytes = Fixture::new(table(None, Some(1 << 16)), "kv");
    assert_eq!(by_bytes.prune([20, 90]), 20, "a restart may need the older snapshot");
    assert_eq!(by_bytes.prune([90, 95]), 40, "64 KB are some sixty entries");
    let mut by_age = Fixture::new(table(Some(1), None), "kv");
    assert_eq!(by_age.prune([90, 95]), 50);
    let mut by_both = Fixture::new(table(Some(3), Some(1 << 16)), "kv");
    assert_eq!(by_both.prune([90, 95]), 40);
    let mut unlimited = Fixture::new(table(None, None), "kv");
    assert_eq!(unlimited.prune([90, 95]), 0);
    let retries = LogTable { keep_entries: None, ..table(Some(1), Some(1 << 16)) };
    assert_eq!(Fixture::new(retries, "kv").prune([90, 95]), 0, "a retry may ask for its answer");
}

#[test]
fn nothing_is_pruned_before_it_is_archived() {
    let archive = Some("archive".into());
    let mut fixture = Fixture::new(LogTable { archive, ..table(Some(1), None) }, "kv");
    let path = fixture.folder.path().join("archive");
    fs::write(&path, "no folder").unwrap();
    assert_eq!(fixture.prune([90, 95]), 0);
    let obstacle = fixture.pruner.status().obstacle().unwrap();
    assert_eq!(obstacle.code, "archive-failed", "{obstacle:?}");
    fs::remove_file(&path).unwrap();
    assert_eq!(fixture.prune([90, 95]), 50);
    assert_eq!(fixture.pruner.status().obstacle(), None);
    let files = parts(&FileDisk::open(path).unwrap()).unwrap();
    assert_eq!(files.iter().map(|part| (part.first, part.end)).collect::<Vec<_>>(), [(0, 50)]);
}

#[test]
fn the_archive_of_another_chain_neither_counts_nor_is_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let table = LogTable { archive: Some(folder.path().to_owned()), ..table(Some(1), None) };
    assert_eq!(Fixture::new(table.clone(), "kv").prune([90, 95]), 50);
    let read = || fs::read(fs::read_dir(&folder).unwrap().next().unwrap().unwrap().path()).unwrap();
    let (before, mut other) = (read(), Fixture::new(table, "kv"));
    assert_eq!(other.prune([90, 95]), 0);
    assert_eq!(other.pruner.status().obstacle().unwrap().code, "archive-failed");
    assert_eq!(read(), before);
}

#[test]
fn a_log_that_fresh_instances_replay_is_not_pruned_and_the_status_says_why() {
    let mut fixture = Fixture::new(table(Some(1), None), "http://127.0.0.1:900{i}");
    assert_eq!(fixture.prune([90, 95]), 0);
    assert_eq!(fixture.pruner.status().obstacle().unwrap().code, "log-needed");
}

#[test]
fn neither_this_clock_nor_the_agreed_time_alone_makes_an_exchange_old() {
    let now = wall_clock().0;
    let pruned = |end| Fixture::ending_at(end, table(Some(1), None), "kv").prune([90, 95]);
    assert_eq!([now - 365 * DAY, now + 365 * DAY].map(pruned), [50, 0]);
}

#[test]
fn the_status_names_what_keeps_more_than_the_limits_allow_without_an_alert() {
    let reason = |table, saved| {
        let mut fixture = Fixture::new(table, "kv");
        fixture.prune(saved);
        assert_eq!(fixture.pruner.status().obstacle(), None);
        fixture.pruner.status().reason().map(|kept| kept.reason).unwrap_or_default()
    };
    let production = LogTable { keep_entries: None, ..table(Some(1), None) };
    assert!(reason(production, [0, 0]).contains("retries"));
    assert!(reason(table(Some(1), None), [20, 90]).contains("second newest snapshot"));
    assert_eq!(reason(table(Some(1), None), [90, 95]), "");
}

/// A log whose only seal is at its end, and whose entries have these ages in days, by their index.
fn erasing(age: impl Fn(u64) -> u64, is_probe: bool) -> Fixture {
    let now = wall_clock().0;
    let aged = |index| {
        let mut item = item(index, now - age(index) * DAY);
        if is_probe && let Some(exchange) = &mut item.exchange {
            exchange.request = Arc::new(probe(Salt([0; 16])));
        }
        item
    };
    Fixture::of_items(
        aged,
        ENTRIES,
        LogTable { erase_after_days: Some(5), ..LogTable::default() },
        "kv",
    )
}

#[test]
fn a_deadline_erases_exactly_the_overdue_requests_once_two_snapshots_follow_them() {
    let mut fixture = erasing(|index| [9, 6, 4, 0, 0][index as usize / 20], false);
    let mut errand = Errand { lacks_time: false, lacks_snapshot: true, last_slot: Some(Slot(3)) };
    assert_eq!((fixture.prune([0, 100]), fixture.pruner.status().errand()), (0, errand));
    // This snapshot still keeps their responses for retries.
    assert_eq!((fixture.prune([40, 100]), fixture.pruner.status().errand()), (40, errand));
    errand.lacks_snapshot = false;
    assert_eq!((fixture.prune([100, 100]), fixture.pruner.status().errand()), (40, errand));
}

#[test]
fn this_clock_alone_erases_nothing_and_asks_for_a_probe_unless_only_probes_are_overdue() {
    for is_probe in [false, true] {
        let mut fixture = erasing(|_| 6, is_probe);
        assert_eq!(fixture.prune([100, 100]), 0);
        let errand = Errand { lacks_time: !is_probe, ..Errand::default() };
        assert_eq!(fixture.pruner.status().errand(), errand);
    }
}

#[test]
fn a_program_keeps_overdue_requests_after_its_checkpoint() {
    let fixture = erasing(|index| if index < 40 { 6 } else { 0 }, false);
    let overdue = |vouched| {
        let (deadline, needed) = (fixture.pruner.deadline.as_ref(), Needed { saved: 100, vouched });
        let overdue =
            deadline.unwrap().overdue(&fixture.pruner.reader, wall_clock(), needed).unwrap();
        (overdue.below, overdue.lacks_checkpoint)
    };
    assert_eq!([20, 60].map(overdue), [(20, true), (40, false)]);
}
