//! A sequencer's write-ahead log and checkpoints, in production's formats and order of writes.

use bytes::Bytes;
use quorate_ledger::{MemoryDisk, Owner, Snapshots, Wal};
use quorate_rollup::{
    sequencer::{Checkpoint, WalRecord},
    units::Position,
};
use quorate_types::{Slot, Wire as _};
use std::error::Error;

/// A failure of the disk. Only a crash causes one.
pub(super) type StoreError = Box<dyn Error>;

#[derive(Debug)]
pub(super) enum Job {
    Write {
        number: u64,
        position: Position,
        bytes: Bytes,
    },
    /// Saves a checkpoint in the background.
    Save(Box<Checkpoint>),
    /// Saves a checkpoint before any later write.
    Install(Box<Checkpoint>),
}

/// What a disk held at the start.
pub(super) struct Recovered {
    pub(super) checkpoint: Checkpoint,
    pub(super) records: Vec<WalRecord>,
    /// The position that the log's oldest record was written at.
    pub(super) oldest: Option<u64>,
}

pub(super) struct Store {
    wal: Wal<MemoryDisk>,
    snapshots: Snapshots<MemoryDisk>,
    pub(super) waiting: Vec<Job>,
    /// The checkpoint that is being saved. A later one replaces it.
    pub(super) saving: Option<Box<Checkpoint>>,
    saved: Position,
}

impl Store {
    pub(super) fn open(disk: &MemoryDisk, owner: Owner) -> Result<(Self, Recovered), StoreError> {
        let mut snapshots = Snapshots::new(disk.clone(), owner);
        let checkpoint = match snapshots.newest()?.snapshot {
            Some(saved) => Checkpoint::read(saved.manifest(), &saved.all_chunks()?)
                .ok_or("the checkpoint is malformed")?,
            None => Checkpoint::start(),
        };
        let opened = Wal::open(disk.clone(), owner)?;
        let oldest = opened.records.first().and_then(|record| record.slot).map(|slot| slot.0);
        let records = opened.records.iter().map(|it| WalRecord::from_wire(&it.bytes, usize::MAX));
        let (records, saved) = (records.collect::<Result<_, _>>()?, checkpoint.point.next);
        let store = Self { wal: opened.wal, snapshots, waiting: Vec::new(), saving: None, saved };
        Ok((store, Recovered { checkpoint, records, oldest }))
    }

    /// Performs the waiting jobs, and returns the number of the last write among them.
    pub(super) fn flush(&mut self) -> Result<Option<u64>, StoreError> {
        let mut last = None;
        for job in std::mem::take(&mut self.waiting) {
            match job {
                Job::Write { number, position, bytes } => {
                    self.wal.append(Some(Slot(position.0)), &bytes)?;
                    last = Some(number);
                }
                Job::Save(checkpoint) => self.saving = Some(checkpoint),
                Job::Install(checkpoint) => {
                    self.wal.sync()?;
                    self.saving = Some(checkpoint);
                    self.save()?;
                }
            }
        }
        self.wal.sync()?;
        Ok(last)
    }

    /// Saves the checkpoint, if there is one, and drops the records before the previous one.
    pub(super) fn save(&mut self) -> Result<(), StoreError> {
        let Some(checkpoint) = self.saving.take() else { return Ok(()) };
        let next = checkpoint.point.next;
        self.snapshots.save(Slot(next.0), &checkpoint.manifest(), checkpoint.chunks())?;
        Ok(self.wal.rotate(Slot(std::mem::replace(&mut self.saved, next).0))?)
    }
}
