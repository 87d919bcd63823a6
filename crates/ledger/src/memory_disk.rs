//! In-memory storage with fault injection, for tests and the simulator.
//!
//! It tracks separately what a process reads and what survives a power loss. A seed alone decides
//! which unsynced bytes survive [`MemoryDisk::crash`], so a failure can be reproduced.
//!
//! | fault | injected by |
//! |---|---|
//! | one operation fails, or wrongly reports success | [`MemoryDisk::inject_after`] |
//! | lost and torn writes at a power loss | [`MemoryDisk::crash`] |
//! | bit rot in synced bytes | [`MemoryDisk::flip_random_bit`], [`MemoryDisk::flip`] |
//! | full disk | [`MemoryDisk::limit_space`] |
//! | read-only disk | [`MemoryDisk::set_read_only`] |
//! | syncs that report success but do nothing | [`MemoryDisk::ignore_syncs`] |
//! | a stop between two operations | [`MemoryDisk::stop_after`] |
//! | wiped disk | [`MemoryDisk::new`] |
//!
//! [`MemoryDisk::take_fault_counts`] reports which faults occurred. The caller models latency.

mod fault;
mod file_data;

pub use fault::{DiskFaultCounts, InjectedFault};

use crate::disk::{Disk, DiskError};
use fault::FaultPlan;
use file_data::{FileData, SECTOR_BYTES};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A folder in memory.
///
/// A clone is another handle to the same folder. [`Self::crash`] and [`Self::fork`] create
/// independent folders. Both are cheap, because bytes are copied only on write.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Arc<Mutex<Folder>>);

#[derive(Clone, Debug, Default)]
struct Folder {
    inodes: BTreeMap<u64, FileData>,
    next_inode: u64,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    unsynced_names: Vec<NameChange>,
    faults: FaultPlan,
    counts: OperationCounts,
    fault_counts: DiskFaultCounts,
}

/// A name change that the next sync makes durable.
#[derive(Clone, Debug)]
enum NameChange {
    Create(String, u64),
    Rename(String, String),
    Remove(String),
}

/// The number of operations of each kind.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct OperationCounts {
    /// Appends, failed ones included.
    pub appends: u64,
    /// Bytes appended.
    pub bytes: u64,
    /// Syncs, failed ones included.
    pub syncs: u64,
    /// Reads.
    pub reads: u64,
    /// Write operations that [`MemoryDisk::stop_after`] allowed.
    pub writes: u64,
}

impl MemoryDisk {
    /// Creates an empty folder without faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a new folder, without faults, that holds what a power loss would leave now.
    ///
    /// A prefix of the unsynced name changes survives. For each file, the seed picks which unsynced
    /// bytes survive: all (one time in eight), none, any prefix, or any subset of the sectors, with
    /// zeros, garbage or older bytes in the others. An unsynced truncation may or may not survive.
    /// Bytes of a failed sync or a forgotten write become zeros, or the file ends before them.
    #[must_use]
    pub fn crash(&self, seed: u64) -> Self {
        let folder = self.lock();
        let mut rng = SplitMix64(seed);
        let mut names = folder.durable_names.clone();
        let survivors = rng.below(folder.unsynced_names.len() + 1);
        let mut torn = survivors < folder.unsynced_names.len();
        for change in &folder.unsynced_names[..survivors] {
            change.apply(&mut names);
        }
        let mut left = Folder {
            next_inode: folder.next_inode,
            durable_names: names.clone(),
            names,
            ..Folder::default()
        };
        for id in left.names.values() {
            if let Some(data) = folder.inodes.get(id) {
                let survived = data.crash(&mut rng);
                torn |= data.differs(&survived);
                left.inodes.insert(*id, survived);
            }
        }
        if torn {
            left.fault_counts.insert("disk-torn", 1);
        }
        Self(Arc::new(Mutex::new(left)))
    }

    /// Returns an independent copy with all bytes, durable or not, and without faults. The next
    /// process finds this state if this one is killed and the machine keeps running.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut folder = self.lock().clone();
        folder.faults = FaultPlan::default();
        folder.counts = OperationCounts::default();
        folder.fault_counts = DiskFaultCounts::new();
        Self(Arc::new(Mutex::new(folder)))
    }

    /// Limits the free space to `bytes`; `None` lifts the limit. An append that exceeds it writes
    /// what fits and fails with [`DiskError::Full`]. Truncating and removing files frees space.
    pub fn limit_space(&self, bytes: Option<u64>) {
        self.lock().faults.space = bytes;
    }

    /// Sets whether writes fail with [`DiskError::ReadOnly`].
    pub fn set_read_only(&self, read_only: bool) {
        self.lock().faults.read_only = read_only;
    }

    /// Sets whether syncs report success but do nothing, as on a disk that does not flush its
    /// cache. The next real sync of a file makes all of it durable.
    pub fn ignore_syncs(&self, ignored: bool) {
        self.lock().faults.ignores_syncs = ignored;
    }

    /// Allows this many more write operations (all but reading and listing), and then fails all
    /// others without effect, as if the machine had stopped. Together with [`Self::crash`], this
    /// lets a test visit every crash point.
    pub fn stop_after(&self, operations: u64) {
        self.lock().faults.writes_until_stop = Some(operations);
    }

    /// Injects `fault` once, after `successes` more operations of its kind. Replaces a pending
    /// fault of the same kind.
    pub fn inject_after(&self, successes: u64, fault: InjectedFault) {
        self.lock().faults.planned.insert(fault, successes);
    }

    /// Clears all pending faults and limits, and makes the disk writable again.
    pub fn heal(&self) {
        self.lock().faults = FaultPlan::default();
    }

    /// Flips one durable bit that the seed picks. Returns its file, or `None` if nothing is
    /// durable.
    pub fn flip_random_bit(&self, seed: u64) -> Option<String> {
        let mut rng = SplitMix64(seed);
        let mut folder = self.lock();
        let synced = |id: &u64| folder.inodes.get(id).map_or(0, |data| data.synced);
        let files = folder.names.iter().map(|(name, id)| (name.clone(), synced(id)));
        let candidates: Vec<_> = files.filter(|(_, synced)| *synced > 0).collect();
        let (file, synced) = candidates.get(rng.below(candidates.len()))?.clone();
        let byte = rng.below(synced);
        let bit = rng.below(8);
        if let Some(data) = folder.data_mut(&file) {
            data.flip(byte, u8::try_from(bit).unwrap_or(0));
        }
        folder.count_fault("disk-rot");
        Some(file)
    }

    /// Flips one bit durably, like bit rot. Does nothing beyond the file's end.
    pub fn flip(&self, file: &str, byte: u64, bit: u8) {
        let mut folder = self.lock();
        if let Some(data) = folder.data_mut(file) {
            data.flip(usize::try_from(byte).unwrap_or(usize::MAX), bit);
        }
    }

    /// Returns a file's bytes as a process reads them.
    #[must_use]
    pub fn bytes(&self, file: &str) -> Option<Vec<u8>> {
        self.lock().data_mut(file).map(|data| data.bytes.to_vec())
    }

    /// Sets a file's bytes durably, ignoring all faults.
    pub fn set_file(&self, file: &str, bytes: impl Into<Vec<u8>>) {
        let mut folder = self.lock();
        let id = folder.create(file);
        folder.durable_names.insert(file.to_owned(), id);
        folder.inodes.insert(id, FileData::durable(bytes.into()));
    }

    /// Returns the number of operations so far.
    #[must_use]
    pub fn counts(&self) -> OperationCounts {
        self.lock().counts
    }

    /// Returns and resets the counts of the faults that occurred.
    #[must_use]
    pub fn take_fault_counts(&self) -> DiskFaultCounts {
        std::mem::take(&mut self.lock().fault_counts)
    }

    fn lock(&self) -> MutexGuard<'_, Folder> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Folder {
    fn data_mut(&mut self, file: &str) -> Option<&mut FileData> {
        self.names.get(file).and_then(|id| self.inodes.get_mut(id))
    }

    fn existing(&mut self, file: &str) -> Result<&mut FileData, DiskError> {
        self.data_mut(file).ok_or_else(|| DiskError::Missing { file: file.to_owned() })
    }

    /// Counts a write operation, and fails if the disk is stopped or read-only.
    fn begin_write(&mut self, operation: &'static str, file: &str) -> Result<(), DiskError> {
        match &mut self.faults.writes_until_stop {
            Some(0) => return Err(eio(operation, file)),
            Some(left) => *left -= 1,
            None => {}
        }
        self.counts.writes += 1;
        if self.faults.read_only {
            self.count_fault("disk-read-only");
            return Err(DiskError::ReadOnly { file: file.to_owned() });
        }
        Ok(())
    }

    fn count_fault(&mut self, name: &'static str) {
        *self.fault_counts.entry(name).or_default() += 1;
    }

    /// Appends `bytes` to a file, as changed by `fault`.
    fn write(&mut self, id: u64, bytes: &[u8], fault: Option<InjectedFault>) {
        let mut rng = SplitMix64(self.counts.appends ^ self.counts.bytes.rotate_left(32));
        let Some(data) = self.inodes.get_mut(&id) else { return };
        match fault {
            Some(InjectedFault::WriteError) => data.append(&bytes[..rng.below(bytes.len())]),
            Some(InjectedFault::ForgottenWrite) => data.append_lost(bytes, true),
            Some(InjectedFault::LostWrite) => data.append_lost(bytes, false),
            Some(InjectedFault::MisdirectedWrite) => {
                data.append_lost(bytes, false);
                let targets: Vec<u64> = self.names.values().copied().collect();
                let target = match rng.below(2) {
                    0 => id,
                    _ => targets.get(rng.below(targets.len())).copied().unwrap_or(id),
                };
                if let Some(data) = self.inodes.get_mut(&target) {
                    let sectors = data.bytes.len() / SECTOR_BYTES + 1;
                    data.overwrite(rng.below(sectors) * SECTOR_BYTES, bytes);
                }
            }
            _ => data.append(bytes),
        }
    }

    fn release_space(&mut self, bytes: usize) {
        if let Some(space) = &mut self.faults.space {
            *space += bytes as u64;
        }
    }

    /// Returns a file's inode, and creates the file if it does not exist.
    fn create(&mut self, file: &str) -> u64 {
        if let Some(id) = self.names.get(file) {
            return *id;
        }
        let id = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(id, FileData::default());
        self.change_names(NameChange::Create(file.to_owned(), id));
        id
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    fn sync_names(&mut self) {
        if self.unsynced_names.is_empty() {
            return;
        }
        for change in self.unsynced_names.drain(..) {
            change.apply(&mut self.durable_names);
        }
        debug_assert_eq!(
            self.durable_names, self.names,
            "the durable names match the visible names"
        );
        // Drop the inodes that a rename or removal left without a name.
        if self.inodes.len() > self.names.len() {
            let alive: BTreeSet<u64> = self.names.values().copied().collect();
            self.inodes.retain(|id, _| alive.contains(id));
        }
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Create(name, id) => {
                names.insert(name.clone(), *id);
            }
            Self::Rename(from, to) => {
                if let Some(id) = names.remove(from) {
                    names.insert(to.clone(), id);
                }
            }
            Self::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

fn eio(operation: &'static str, file: &str) -> DiskError {
    /// EIO on Linux.
    const EIO: i32 = 5;
    DiskError::from_io(operation, file, io::Error::from_raw_os_error(EIO))
}

impl Disk for MemoryDisk {
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let mut folder = self.lock();
        folder.counts.appends += 1;
        folder.begin_write("append", file)?;
        let id = folder.create(file);
        let space = folder.faults.space.unwrap_or(u64::MAX);
        let fitting = bytes.len().min(usize::try_from(space).unwrap_or(usize::MAX));
        folder.counts.bytes += fitting as u64;
        if let Some(space) = &mut folder.faults.space {
            *space -= fitting as u64;
        }
        let drawn = folder.faults.next_append_fault();
        let fault = if bytes.is_empty() { None } else { drawn };
        folder.write(id, &bytes[..fitting], fault);
        if let Some(fault) = fault {
            folder.count_fault(fault.name());
        }
        if fault == Some(InjectedFault::WriteError) {
            return Err(eio("append", file));
        }
        if fitting < bytes.len() {
            folder.count_fault("disk-full");
            return Err(DiskError::Full { file: file.to_owned() });
        }
        Ok(())
    }

    fn sync(&self, file: &str) -> Result<(), DiskError> {
        let mut folder = self.lock();
        folder.counts.syncs += 1;
        folder.begin_write("sync", file)?;
        folder.existing(file)?;
        if folder.faults.fires(InjectedFault::SyncError) {
            folder.count_fault(InjectedFault::SyncError.name());
            folder.existing(file)?.drop_unsynced();
            return Err(eio("sync", file));
        }
        if folder.faults.ignores_syncs {
            folder.count_fault("fsync-ignored");
            return Ok(());
        }
        folder.existing(file)?.sync();
        folder.sync_names();
        Ok(())
    }

    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError> {
        let mut folder = self.lock();
        folder.counts.reads += 1;
        if folder.faults.fires(InjectedFault::ReadError) {
            folder.count_fault(InjectedFault::ReadError.name());
            return Err(eio("read", file));
        }
        let data = folder.existing(file)?;
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(data.bytes.len());
        let available = &data.bytes[from..];
        let read = available.len().min(out.len());
        out[..read].copy_from_slice(&available[..read]);
        Ok(read)
    }

    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError> {
        let mut folder = self.lock();
        folder.begin_write("truncate", file)?;
        let data = folder.existing(file)?;
        let before = data.bytes.len();
        data.truncate(usize::try_from(length).unwrap_or(usize::MAX));
        let freed = before - data.bytes.len();
        folder.release_space(freed);
        Ok(())
    }

    fn punch_hole(&self, file: &str, from: u64, to: u64) -> Result<(), DiskError> {
        let mut folder = self.lock();
        folder.begin_write("free", file)?;
        let to_offset = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let freed = folder.existing(file)?.punch_hole(to_offset(from), to_offset(to));
        folder.release_space(freed);
        Ok(())
    }

    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        let folder = self.lock();
        let length = |id| folder.inodes.get(id).map_or(0, |data| data.bytes.len() as u64);
        Ok(folder.names.iter().map(|(name, id)| (name.clone(), length(id))).collect())
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut folder = self.lock();
        folder.begin_write("rename", from)?;
        folder.existing(from)?;
        folder.change_names(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        let mut folder = self.lock();
        folder.begin_write("remove", file)?;
        let freed = folder.existing(file)?.bytes.len();
        folder.release_space(freed);
        folder.change_names(NameChange::Remove(file.to_owned()));
        Ok(())
    }
}

/// A small seeded random number generator.
struct SplitMix64(u64);

impl SplitMix64 {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    fn below(&mut self, bound: usize) -> usize {
        match bound as u64 {
            0 => 0,
            bound => usize::try_from(self.next() % bound).unwrap_or(0),
        }
    }
}
