//! Stores a snapshot of the instance's state in one file, which is complete or absent.
//!
//! The state is opaque, so the file names its chain, its replica and its position in the log. A
//! digest over all of that detects corruption.

use borsh::BorshDeserialize as _;
use bytes::Bytes;
use quorate_ledger::{Disk, DiskError, Owner};
use quorate_proof::sha256;
use quorate_types::{Index, Wire as _};
use thiserror::Error;

const FILE: &str = "snapshot";
const UNFINISHED: &str = "snapshot.new";

/// The first bytes of the file, which name its format.
const MAGIC: &[u8; 24] = b"quorate-copy-snapshot/1\n";

/// The state of an instance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Snapshot {
    /// The instance had executed everything before this position.
    pub(crate) next: Index,
    /// The `Content-Type` that the instance gave the state.
    pub(crate) content_type: String,
    /// The state, as the instance sent it.
    pub(crate) state: Bytes,
}

/// The reason why the stored snapshot is unusable.
#[derive(Debug, Error)]
pub(crate) enum SnapshotError {
    /// The file is corrupt.
    #[error("the file is corrupt")]
    Damaged,
    /// The file belongs to another replica, and no signature vouches for it.
    #[error("it was taken by another replica")]
    Foreign,
    /// The file cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The folder that holds one replica's snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotStore<D> {
    disk: D,
    owner: Owner,
}

impl<D: Disk> SnapshotStore<D> {
    pub(crate) fn new(disk: D, owner: Owner) -> Self {
        Self { disk, owner }
    }

    /// Replaces the snapshot. A crash leaves the old one or the new one.
    pub(crate) fn save(&self, snapshot: &Snapshot) -> Result<(), DiskError> {
        self.remove_file(UNFINISHED)?;
        let body = self.encode(snapshot);
        let digest = sha256(&body);
        for part in [&MAGIC[..], &digest.0, &body] {
            self.disk.append(UNFINISHED, part)?;
        }
        self.disk.sync(UNFINISHED)?;
        self.disk.rename(UNFINISHED, FILE)?;
        self.disk.sync(FILE)
    }

    /// Reads the snapshot, if there is one.
    pub(crate) fn load(&self) -> Result<Option<Snapshot>, SnapshotError> {
        let files = self.disk.list()?;
        let Some((_, length)) = files.into_iter().find(|(name, _)| name == FILE) else {
            return Ok(None);
        };
        let mut bytes = vec![0; usize::try_from(length).map_err(|_| SnapshotError::Damaged)?];
        let read = self.disk.read(FILE, 0, &mut bytes)?;
        bytes.truncate(read);
        let rest = bytes.strip_prefix(MAGIC).ok_or(SnapshotError::Damaged)?;
        let (digest, body) = rest.split_at_checked(32).ok_or(SnapshotError::Damaged)?;
        if sha256(body).0 != digest {
            return Err(SnapshotError::Damaged);
        }
        self.decode(Bytes::copy_from_slice(body)).map(Some)
    }

    pub(crate) fn remove(&self) -> Result<(), DiskError> {
        self.remove_file(FILE)
    }

    fn remove_file(&self, name: &str) -> Result<(), DiskError> {
        match self.disk.remove(name) {
            Err(DiskError::Missing { .. }) => Ok(()),
            other => other,
        }
    }

    /// Encodes the chain and the replica. The length is the same for every owner.
    fn owner_bytes(&self) -> Vec<u8> {
        let mut owner = self.owner.chain.to_string().into_bytes();
        owner.extend_from_slice(&self.owner.replica.0.to_le_bytes());
        owner
    }

    fn encode(&self, Snapshot { next, content_type, state }: &Snapshot) -> Vec<u8> {
        let header = (*next, content_type.clone()).to_wire();
        [&self.owner_bytes()[..], &header, state].concat()
    }

    fn decode(&self, body: Bytes) -> Result<Snapshot, SnapshotError> {
        let owner = self.owner_bytes();
        let mut rest = body.get(owner.len()..).ok_or(SnapshotError::Damaged)?;
        if !body.starts_with(&owner) {
            return Err(SnapshotError::Foreign);
        }
        let header = <(Index, String)>::deserialize(&mut rest);
        let (next, content_type) = header.map_err(|_| SnapshotError::Damaged)?;
        Ok(Snapshot { next, content_type, state: body.slice_ref(rest) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_ledger::MemoryDisk;
    use quorate_types::{Chain, ReplicaId};

    fn store(disk: &MemoryDisk, replica: u16) -> SnapshotStore<MemoryDisk> {
        let chain = Chain::parse("5f2c9a17d0e84b63").unwrap();
        SnapshotStore::new(disk.clone(), Owner { chain, replica: ReplicaId(replica) })
    }

    fn snapshot(next: u64, state: &'static str) -> Snapshot {
        Snapshot { next: Index(next), content_type: "text/plain".to_owned(), state: state.into() }
    }

    #[test]
    fn the_newest_snapshot_survives_a_power_loss() {
        let disk = MemoryDisk::new();
        let store_2 = store(&disk, 2);
        assert_eq!(store_2.load().unwrap(), None);
        store_2.save(&snapshot(7, "seven")).unwrap();
        store_2.save(&snapshot(9, "")).unwrap();
        let after = disk.crash(1);
        assert_eq!(store(&after, 2).load().unwrap(), Some(snapshot(9, "")));
        assert!(matches!(store(&after, 3).load(), Err(SnapshotError::Foreign)));
        store_2.remove().unwrap();
        store_2.remove().unwrap();
        assert_eq!(store_2.load().unwrap(), None);
    }

    #[test]
    fn the_stored_format_does_not_change() {
        let store = store(&MemoryDisk::new(), 2);
        let stored = b"5f2c9a17d0e84b63\x02\0\x07\0\0\0\0\0\0\0\x0a\0\0\0text/plainseven";
        assert_eq!(store.encode(&snapshot(7, "seven")), stored);
        assert_eq!(store.decode(Bytes::from_static(stored)).unwrap(), snapshot(7, "seven"));
    }

    #[test]
    fn each_crash_leaves_the_old_or_the_new_snapshot() {
        let whole = MemoryDisk::new();
        store(&whole, 2).save(&snapshot(7, "seven")).unwrap();
        for operations in 0..8 {
            let disk = whole.fork();
            disk.stop_after(operations);
            let _ = store(&disk, 2).save(&snapshot(9, "nine"));
            for seed in 0..4 {
                let found = store(&disk.crash(seed), 2).load().unwrap().unwrap();
                assert!(found == snapshot(7, "seven") || found == snapshot(9, "nine"), "{found:?}");
            }
        }
    }

    #[test]
    fn truncation_and_corruption_are_detected() {
        let disk = MemoryDisk::new();
        store(&disk, 2).save(&snapshot(7, "seven")).unwrap();
        let length = disk.list().unwrap()[0].1;
        for at in 0..length {
            let cut = disk.fork();
            let corrupt = disk.fork();
            cut.truncate(FILE, at).unwrap();
            assert!(matches!(store(&cut, 2).load(), Err(SnapshotError::Damaged)), "cut at {at}");
            corrupt.flip(FILE, at, 0);
            assert!(matches!(store(&corrupt, 2).load(), Err(SnapshotError::Damaged)), "byte {at}");
        }
    }
}
