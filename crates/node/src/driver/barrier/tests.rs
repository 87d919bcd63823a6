use super::*;
use quorate_ledger::{DiskError, MemoryDisk, Owner};
use quorate_types::{Chain, ReplicaId};
use std::{
    sync::{
        atomic::{AtomicBool, AtomicU64},
        mpsc::{Receiver, Sender, channel},
    },
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(5);
const QUIET_PERIOD: Duration = Duration::from_millis(50);

/// A disk whose syncs wait for permission, and may be told to fail.
#[derive(Clone)]
struct SlowDisk {
    inner: MemoryDisk,
    permits: Arc<Mutex<Receiver<bool>>>,
    syncs: Arc<AtomicU64>,
}

impl Disk for SlowDisk {
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.inner.append(file, bytes)
    }

    fn sync(&self, file: &str) -> Result<(), DiskError> {
        let permitted = self.permits.lock().unwrap().recv().unwrap_or(true);
        self.syncs.fetch_add(1, Relaxed);
        if permitted {
            return self.inner.sync(file);
        }
        let source = std::io::Error::other("the disk is broken");
        Err(DiskError::from_io("sync", file, source))
    }

    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError> {
        self.inner.read(file, offset, out)
    }

    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError> {
        self.inner.truncate(file, length)
    }

    fn punch_hole(&self, file: &str, from: u64, to: u64) -> Result<(), DiskError> {
        self.inner.punch_hole(file, from, to)
    }

    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        self.inner.list()
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.inner.rename(from, to)
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        self.inner.remove(file)
    }
}

/// Reports each released action, and the code of a halt.
struct RecordingOutlet {
    released: Mutex<Sender<u32>>,
    halted: Mutex<Sender<&'static str>>,
    log_syncs: AtomicU64,
    log_broken: AtomicBool,
}

impl Outlet<u32> for RecordingOutlet {
    fn release(&self, action: u32) {
        self.released.lock().unwrap().send(action).unwrap();
    }

    fn sync_log(&self) -> bool {
        self.log_syncs.fetch_add(1, Relaxed);
        !self.log_broken.load(Relaxed)
    }

    fn halt(&self, code: &'static str, _reason: String) {
        self.halted.lock().unwrap().send(code).unwrap();
    }
}

struct Fixture {
    /// Dropped first, which unblocks a waiting sync, so that a failing test ends.
    permit: Sender<bool>,
    barrier: Barrier<u32, RecordingOutlet>,
    outlet: Arc<RecordingOutlet>,
    disk: SlowDisk,
    released: Receiver<u32>,
    halted: Receiver<&'static str>,
}

fn owner() -> Owner {
    Owner { chain: Chain::parse("0123456789abcdef").unwrap(), replica: ReplicaId(0) }
}

fn fixture() -> Fixture {
    let (permit, permits) = channel();
    let disk = SlowDisk {
        inner: MemoryDisk::new(),
        permits: Arc::new(Mutex::new(permits)),
        syncs: Arc::default(),
    };
    (0..8).for_each(|_| permit.send(true).unwrap());
    let wal = Wal::create(disk.clone(), owner()).unwrap();
    while disk.permits.lock().unwrap().try_recv().is_ok() {}
    disk.syncs.store(0, Relaxed);
    let ((released, r), (halted, h)) = (channel(), channel());
    let outlet = Arc::new(RecordingOutlet {
        released: Mutex::new(released),
        halted: Mutex::new(halted),
        log_syncs: AtomicU64::new(0),
        log_broken: AtomicBool::new(false),
    });
    let barrier = Barrier::start(wal, Arc::clone(&outlet), Arc::default()).unwrap();
    Fixture { barrier, outlet, disk, permit, released: r, halted: h }
}

fn persist(slot: u64) -> Step<u32> {
    Step::Persist { slot: Some(Slot(slot)), bytes: slot.to_be_bytes().to_vec() }
}

impl Fixture {
    fn pass<const N: usize>(&self, steps: [Step<u32>; N]) {
        let mut steps = Vec::from(steps);
        self.barrier.pass(&mut steps);
        assert!(steps.is_empty());
    }

    fn next(&self) -> u32 {
        self.released.recv_timeout(TIMEOUT).expect("released in time")
    }

    fn assert_nothing_released(&self) {
        assert!(
            self.released.recv_timeout(QUIET_PERIOD).is_err(),
            "something left before the sync"
        );
    }
}

#[test]
fn nothing_leaves_before_the_record_it_follows_is_durable() {
    let fixture = fixture();
    fixture.pass([Step::Release(1), persist(1), Step::Release(2)]);
    assert_eq!(fixture.next(), 1, "a step before the record needs no sync");
    fixture.assert_nothing_released();
    // The driver continues. Later steps keep their order, with or without records.
    fixture.pass([Step::Release(3)]);
    fixture.pass([persist(2), Step::Release(4), persist(3), Step::Release(5)]);
    fixture.assert_nothing_released();
    fixture.permit.send(true).unwrap();
    assert_eq!((fixture.next(), fixture.next()), (2, 3));
    fixture.assert_nothing_released();
    fixture.permit.send(true).unwrap();
    assert_eq!((fixture.next(), fixture.next()), (4, 5));
    assert_eq!(fixture.disk.syncs.load(Relaxed), 2, "one sync serves all that waited");
}

#[test]
fn without_records_everything_leaves_at_once() {
    let fixture = fixture();
    fixture.pass([Step::Release(1), Step::Release(2)]);
    assert_eq!(fixture.released.try_iter().collect::<Vec<_>>(), [1, 2]);
    assert_eq!(fixture.disk.syncs.load(Relaxed), 0);
}

#[test]
fn after_a_failed_sync_nothing_leaves_any_more_and_the_process_ends() {
    let fixture = fixture();
    fixture.pass([persist(1), Step::Release(1)]);
    fixture.permit.send(false).unwrap();
    assert_eq!(fixture.halted.recv_timeout(TIMEOUT), Ok("fsync-failed"));
    fixture.pass([Step::Release(2), persist(2), Step::Release(3)]);
    fixture.assert_nothing_released();
    assert_eq!(fixture.disk.syncs.load(Relaxed), 1, "a failed sync is not tried again");
}

#[test]
fn all_records_are_durable_when_the_barrier_is_dropped() {
    let fixture = fixture();
    (1..=20).for_each(|slot| fixture.pass([persist(slot)]));
    (0..40).for_each(|_| fixture.permit.send(true).unwrap());
    let disk = fixture.disk.clone();
    drop(fixture.barrier);
    let opened = Wal::open(disk, owner()).unwrap();
    let slots: Vec<_> = opened.records.iter().map(|record| record.slot.unwrap().0).collect();
    assert_eq!(slots, (1..=20).collect::<Vec<_>>());
    assert!(opened.is_complete);
}

#[test]
fn the_log_is_synced_before_the_write_ahead_log_forgets() {
    let fixture = fixture();
    (0..40).for_each(|_| fixture.permit.send(true).unwrap());
    fixture.pass([persist(1), Step::Release(1), Step::Forget { below: Slot(2) }]);
    fixture.pass([persist(2), Step::Release(2)]);
    assert_eq!((fixture.next(), fixture.next()), (1, 2));
    assert_eq!(fixture.outlet.log_syncs.load(Relaxed), 1);
}

#[test]
fn a_full_disk_holds_everything_back_until_there_is_room() {
    let fixture = fixture();
    (0..40).for_each(|_| fixture.permit.send(true).unwrap());
    fixture.disk.inner.limit_space(Some(0));
    fixture.pass([persist(1), Step::Release(1)]);
    fixture.assert_nothing_released();
    fixture.disk.inner.limit_space(None);
    assert_eq!(fixture.next(), 1);
    assert!(fixture.halted.try_recv().is_err());
}

#[test]
fn a_note_delays_nothing_and_is_written_in_order() {
    let fixture = fixture();
    fixture.pass([Step::Note { slot: None, bytes: b"note".to_vec() }, Step::Release(1)]);
    assert_eq!(fixture.next(), 1);
    fixture.pass([persist(1), Step::Release(2)]);
    fixture.assert_nothing_released();
    (0..8).for_each(|_| fixture.permit.send(true).unwrap());
    assert_eq!(fixture.next(), 2);
    assert_eq!(fixture.disk.syncs.load(Relaxed), 1);
    let disk = fixture.disk.clone();
    drop(fixture.barrier);
    let opened = Wal::open(disk, owner()).unwrap();
    let slots: Vec<_> = opened.records.iter().map(|record| record.slot).collect();
    assert_eq!(slots, [None, Some(Slot(1))]);
}

#[test]
fn nothing_is_forgotten_and_nothing_leaves_when_the_log_cannot_be_synced() {
    let fixture = fixture();
    (0..40).for_each(|_| fixture.permit.send(true).unwrap());
    fixture.outlet.log_broken.store(true, Relaxed);
    let forget = Step::Forget { below: Slot(2) };
    fixture.pass([persist(1), Step::Release(1), forget, Step::Release(2)]);
    assert_eq!(fixture.next(), 1);
    fixture.assert_nothing_released();
    let disk = fixture.disk.clone();
    drop(fixture.barrier);
    let opened = Wal::open(disk, owner()).unwrap();
    let slots: Vec<_> = opened.records.iter().map(|record| record.slot).collect();
    assert_eq!(slots, [Some(Slot(1))], "the records can restore lost entries");
}
