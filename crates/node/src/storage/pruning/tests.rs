use super::*;
use quorate_config::LogTable;
use quorate_ledger::{Log, Seal, archive::parts};
use quorate_proof::EntryKind;
use quorate_types::{
    Cosignature, Digest, Epoch, Exchange, Head, LogItem, Opening, Request, Response, Salt, Slot,
    StableCertificate, StateRecord,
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
        Self::ending_at(millis(since_epoch()).0, table, service)
    }

    fn ending_at(now: u64, table: LogTable, service: &str) -> Self {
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
            let time = if index < ENTRIES / 2 { now - 2 * DAY } else { now - 1000 };
            log.append(&[item(index, time)]).unwrap();
            if index % 10 == 9 {
                let size = index + 1;
                log.put_seal(Seal { size, signatures: Digest([1; 32]) }).unwrap();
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
    let now = millis(since_epoch()).0;
    let pruned = |end| Fixture::ending_at(end, table(Some(1), None), "kv").prune([90, 95]);
    assert_eq!([now - 365 * DAY, now + 365 * DAY].map(pruned), [50, 0]);
}
