//! Reads a disk when a process starts, in the same way as production.

use crate::world::{cluster::Cluster, halt::Halt, process::Engine};
use quorate_ledger::{
    Disk, DiskError, Log, LogError, MemoryDisk, Repeats, SnapshotError, Snapshots, Wal, policies,
};
use quorate_proof::PolicyTree;
use quorate_replica::{Recovered, Snapshot, entries::executable};
use quorate_types::{Index, ReplicaId, Wire};
use std::sync::Arc;

/// The largest record that a simulated log may hold, in bytes.
const RECORD_MAX: usize = 1 << 26;

/// The code with which a removed member refuses to start.
pub(crate) const RETIRED: &str = "retired";

/// The opened ledger, and the state recovered from it.
pub(crate) struct Opened {
    /// The cluster in the newest epoch that the disk knows.
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) me: ReplicaId,
    pub(crate) wal: Wal<MemoryDisk>,
    pub(crate) log: Log<MemoryDisk>,
    pub(crate) snapshots: Snapshots<MemoryDisk>,
    pub(crate) recovered: Recovered<<Engine as quorate_protocol::Protocol>::Record>,
}

impl Opened {
    pub(crate) fn open(
        configured: &Arc<Cluster>,
        me: ReplicaId,
        disk: &MemoryDisk,
        nonce: u64,
    ) -> Result<Self, Halt> {
        let owner = configured.owner(me);
        probe(disk)?;
        let cluster = read_epoch(configured, me, disk)?;
        let me =
            cluster.find(me, configured).ok_or_else(|| Halt::new(RETIRED, "it is no member"))?;
        let votes = Wal::open(disk.clone(), owner).map_err(|e| Halt::new(e.code(), e))?;
        let mut log = Log::open(disk.clone(), owner).map_err(|e| Halt::new(e.code(), e))?.log;
        let mut snapshots = Snapshots::new(disk.clone(), owner);
        let reader = log.reader();
        let snapshot = read_snapshot(&mut snapshots)?
            .filter(|snapshot| snapshot.certificate.head.size <= log.size());
        let base = snapshot.as_ref().map_or(1, |snapshot| snapshot.certificate.head.size);
        let coded = |error: LogError| Halt::new(error.code(), error);
        let items = reader.items(Index(base)).map_err(coded)?;
        let mut items = items.collect::<Result<Vec<_>, _>>().map_err(coded)?;
        let executable = executable(&items);
        if executable < items.len() {
            items.truncate(executable);
            log.truncate_to(base + executable as u64).map_err(coded)?;
        }
        // Simulated bodies are tiny, and runs are short.
        log.allow_references(Repeats { bytes_min: 1, window: 8 }).map_err(coded)?;
        let certificate = reader.certificate_within().map_err(coded)?.map(Arc::new);
        let record = |bytes: &[u8]| {
            Wire::from_wire(bytes, RECORD_MAX).map_err(|error| Halt::new("corrupt-log", error))
        };
        let records = votes.records.iter().map(|it| record(&it.bytes)).collect::<Result<_, _>>()?;
        let recovered = Recovered {
            records,
            lost: !votes.is_complete,
            has_voted: false,
            log_size: log.size(),
            snapshot,
            items,
            certificate,
            nonce: quorate_proof::sha256(&nonce.to_be_bytes()),
        };
        Ok(Self { cluster, me, wal: votes.wal, log, snapshots, recovered })
    }
}

/// Checks that the disk is writable, so that a failure shows now and not at the first vote.
fn probe(disk: &MemoryDisk) -> Result<(), Halt> {
    const NAME: &str = "probe";
    let written = disk.append(NAME, &[0; 4096]).and_then(|()| disk.sync(NAME));
    let removed = match disk.remove(NAME) {
        Err(DiskError::Missing { .. }) => Ok(()),
        removed => removed,
    };
    written.and(removed).map_err(|error| Halt::new(error.code(), error))
}

fn read_snapshot(snapshots: &mut Snapshots<MemoryDisk>) -> Result<Option<Arc<Snapshot>>, Halt> {
    let coded = |error: SnapshotError| Halt::new(error.code(), error);
    let newest = snapshots.newest().map_err(coded)?.snapshot;
    let Some(saved) = newest else { return Ok(None) };
    let chunks = saved.all_chunks().map_err(coded)?;
    let snapshot = Snapshot::read(saved.manifest(), &chunks)
        .map_err(|error| Halt::new("corrupt-snapshot", error))?;
    Ok(Some(Arc::new(snapshot)))
}

fn read_epoch(
    configured: &Arc<Cluster>,
    me: ReplicaId,
    disk: &MemoryDisk,
) -> Result<Arc<Cluster>, Halt> {
    let text = policies::read(disk).map_err(|error| Halt::new(error.code(), error))?;
    let Some(text) = text else { return Ok(configured.clone()) };
    let stored = PolicyTree::parse(&text, &configured.verifier())
        .map_err(|error| Halt::new(error.code(), error))?;
    Ok(configured.at(configured.branch_of(me, &stored).unwrap_or(&configured.policies)))
}
