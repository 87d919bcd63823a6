//! Durable storage: the write-ahead log, the Merkle log with its exchanges, and snapshots.
//!
//! Three types store their data through the [`Disk`] trait. They share only the folder, so each can
//! run on its own thread:
//!
//! | type | holds | synced |
//! |---|---|---|
//! | [`Wal`] | votes and other records that a replica must not forget | once per group, on the request path |
//! | [`Log`], read through [`LogReader`] | entries as C2SP tiles, exchanges, certificates | before a snapshot |
//! | [`Snapshots`] | the replicated state at a stable slot | when saved |
//!
//! [`FileDisk`] is a folder in the file system, and [`MemoryDisk`] is one in memory, with fault
//! injection. [`archive`] copies ranges of the log into self-verifying files, and [`tile`] names
//! the log's tiles. The module `format` defines the header and the frames that all files share.
//!
//! # Write order
//!
//! 1. [`Wal::sync`] makes a vote's record durable before the vote is sent.
//! 2. [`Log::append`] writes a decided slot's items, without a sync, before the head is cosigned.
//!    Executing the synced payload and vote again yields the same cosignature.
//! 3. [`Log::sync`], then [`Snapshots::save`], then [`Wal::rotate`] up to the snapshot's slot.
//!
//! So after any crash, the snapshot and the write-ahead log restore a state that is at least as new
//! as any message sent. They also rebuild the entries that the log lost.
//!
//! # Errors
//!
//! Each error has a stable code, such as [`WalError::code`], and says whether the process must
//! exit. A failed fsync is always fatal, because a retry may report lost bytes as durable. Files
//! record their chain and replica, and a folder with another owner is refused.
//!
//! Comments cite rules by name; `docs/internals/rules.md` lists them.

pub mod archive;
mod buffered_reader;
pub mod disk;
mod encrypted;
pub mod file_disk;
mod format;
pub mod log;
pub mod memory_disk;
pub mod policies;
pub mod snapshots;
pub mod tile;
pub mod wal;

pub use disk::{Disk, DiskError};
pub use encrypted::{DiskKey, Encrypted};
pub use file_disk::FileDisk;
pub use format::Owner;
pub use log::{
    Log, LogError, LogItems, LogReader, OpenedLog, PrunePoint, Repeats, Seal, SpaceReclaimer,
    SyncPoint, first_match,
};
pub use memory_disk::MemoryDisk;
pub use snapshots::{LoadedSnapshot, Snapshot, SnapshotError, SnapshotWarning, Snapshots};
pub use tile::{TileKind, TilePath};
pub use wal::{RecoveredWal, Wal, WalError, WalRecord};
