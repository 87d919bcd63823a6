use super::*;
use quorate_proof::sha256;
use quorate_rollup::{chain::ChainPoint, sequencer::WalRecord};
use quorate_types::{Chain, Digest, Index, ReplicaId, Wire as _};
use std::{fs, path::PathBuf};

/// A data folder, and the threads that write to it.
struct Running {
    writer: DiskWriter,
    persisted: Receiver<u64>,
    /// The position of the snapshot that was recovered, and those of the records.
    recovered: (u64, Vec<u64>),
}

fn start_as(path: &Path, sequencer: u16, synced: bool) -> Result<Running, RunError> {
    let owner = Owner { chain: Chain::of(&Digest::ZERO), replica: ReplicaId(sequencer) };
    let (sender, persisted) = channel();
    let report = move |number| _ = sender.send(number);
    let (writer, found) = open(path, owner, synced, report, &Fatal::default())?;
    let position = |record: &WalRecord| match record {
        WalRecord::Skipped(before, _) => before.next.0,
        other => panic!("{other:?} was never written"),
    };
    let recovered = (found.checkpoint.point.next.0, found.records.iter().map(position).collect());
    Ok(Running { writer, persisted, recovered })
}

fn start(path: &Path) -> Result<Running, RunError> {
    start_as(path, 0, true)
}

/// Returns what a start recovers.
fn recover(path: &Path) -> Result<(u64, Vec<u64>), RunError> {
    let running = start(path)?;
    running.writer.close();
    Ok(running.recovered)
}

fn point(next: u64) -> ChainPoint {
    ChainPoint { next: Position(next), ..ChainPoint::START }
}

fn checkpoint(next: u64) -> Box<Checkpoint> {
    Box::new(Checkpoint { point: point(next), ..Checkpoint::start() })
}

fn record(position: u64) -> Job {
    let bytes = WalRecord::Skipped(point(position), Bytes::new()).to_wire().into();
    Job::Write { number: position + 1, position: Position(position + 1), urgent: true, bytes }
}

fn snapshot_file(path: &Path, next: u64) -> PathBuf {
    path.join(format!("snapshots/snapshot-{next:016x}"))
}

fn damage(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

impl Running {
    /// Performs jobs, of which the last is a write, and waits until that is reported.
    fn perform(&self, jobs: Vec<Job>) {
        let Some(&Job::Write { number, .. }) = jobs.last() else { panic!("no write to wait for") };
        self.writer.write(jobs, Vec::new());
        while self.persisted.recv_timeout(Duration::from_secs(60)).unwrap() < number {}
    }
}

/// Writes the records before position 41, with a snapshot at each multiple of ten.
fn write_history(path: &Path, synced: bool) {
    let running = start_as(path, 0, synced).unwrap();
    for position in 0..=40 {
        let is_due = position > 0 && position % 10 == 0;
        let snapshot = is_due.then(|| Job::Install(checkpoint(position)));
        running.perform(snapshot.into_iter().chain([record(position)]).collect());
    }
    running.writer.close();
}

#[test]
fn the_log_is_kept_from_the_older_snapshot_on_and_replaces_a_damaged_newer_one() {
    for synced in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        write_history(folder.path(), synced);
        let (snapshot, records) = recover(folder.path()).unwrap();
        assert_eq!((snapshot, records.last()), (40, Some(&40)));
        assert!((20..=30).contains(&records[0]), "{records:?}");
        damage(&snapshot_file(folder.path(), 40));
        assert_eq!(recover(folder.path()).unwrap(), (30, records));
    }
}

#[test]
fn records_whose_snapshots_are_damaged_or_gone_prevent_the_start() {
    let folder = tempfile::tempdir().unwrap();
    write_history(folder.path(), true);
    [30, 40].iter().for_each(|next| damage(&snapshot_file(folder.path(), *next)));
    let error = recover(folder.path()).unwrap_err();
    assert_eq!(error.code, "corrupt-snapshot");
    assert!(error.message.contains("snapshot-0000000000000028"), "{error}");
    fs::remove_dir_all(folder.path().join("snapshots")).unwrap();
    let error = recover(folder.path()).unwrap_err().message;
    assert!(error.contains("which is gone") && error.contains("move its files away"), "{error}");
}

#[test]
fn no_write_after_an_installation_is_reported_before_its_snapshot_exists() {
    let folder = tempfile::tempdir().unwrap();
    let running = start(folder.path()).unwrap();
    running.perform(vec![record(0), Job::Install(checkpoint(500)), record(500)]);
    assert!(snapshot_file(folder.path(), 500).exists());
    running.writer.close();
    assert_eq!(recover(folder.path()).unwrap(), (500, vec![0, 500]));
}

#[test]
fn the_state_of_a_checkpoint_is_kept_until_the_next_one_arrives() {
    let folder = tempfile::tempdir().unwrap();
    let running = start(folder.path()).unwrap();
    let (value, mut first) = (Bytes::from(vec![7; 100]), checkpoint(1));
    first.state.put("key", value.clone());
    running.perform(vec![Job::Install(first), record(1)]);
    assert!(!value.is_unique());
    running.perform(vec![Job::Install(checkpoint(2)), record(2)]);
    assert!(value.is_unique());
    running.writer.close();
}

#[test]
fn writes_that_are_not_urgent_survive_an_orderly_stop() {
    let folder = tempfile::tempdir().unwrap();
    let running = start_as(folder.path(), 0, false).unwrap();
    let Job::Write { number, position, bytes, .. } = record(0) else { unreachable!() };
    running.writer.write(vec![Job::Write { number, position, urgent: false, bytes }], Vec::new());
    running.writer.close();
    assert_eq!(recover(folder.path()).unwrap(), (0, vec![0]));
}

/// Returns the file `checkpoint` of an earlier release.
fn released_checkpoint(next: u64) -> Vec<u8> {
    let state = vec![(b"key".to_vec(), b"value".to_vec())];
    let stored = (point(next), Index(3), 0_u64, Vec::<Bytes>::new(), state).to_wire();
    [&b"quorate-layer2-state/1\n\0"[..], &sha256(&stored).0, &stored].concat()
}

#[test]
fn a_released_checkpoint_becomes_a_snapshot_wherever_an_earlier_attempt_ended() {
    let folder = tempfile::tempdir().unwrap();
    let (path, old) = (folder.path(), folder.path().join("checkpoint"));
    let partial = || {
        fs::remove_file(snapshot_file(path, 7)).unwrap();
        fs::write(path.join("snapshots/snapshot.new"), "half").unwrap();
    };
    // The attempt has not begun, has saved the snapshot, or has written a part of it.
    for leave in [&(|| ()) as &dyn Fn(), &|| (), &partial] {
        leave();
        fs::write(&old, released_checkpoint(7)).unwrap();
        assert_eq!(recover(path).unwrap(), (7, vec![]));
        assert!(!old.exists());
        assert_eq!(recover(path).unwrap(), (7, vec![]));
    }
}

#[test]
fn a_damaged_checkpoint_and_the_folder_of_another_sequencer_are_left_as_they_are() {
    let folder = tempfile::tempdir().unwrap();
    let old = folder.path().join("checkpoint");
    recover(folder.path()).unwrap();
    fs::write(&old, released_checkpoint(7)).unwrap();
    assert_eq!(start_as(folder.path(), 1, true).err().unwrap().code, "foreign-data");
    damage(&old);
    assert_eq!(recover(folder.path()).unwrap_err().code, "corrupt-log");
    assert!(old.exists() && !snapshot_file(folder.path(), 7).exists());
}
