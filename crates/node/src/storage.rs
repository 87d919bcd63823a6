//! A replica's files: its log, snapshots, keys and backups.
//!
//! | module | job |
//! |---|---|
//! | `recovery` | reads the data folder at the start |
//! | `notes` | distinguishes a changed setting from a lost disk |
//! | `keys` | loads the replica's keys |
//! | `log_writer` | shares the log between threads |
//! | `full_disk` | retries a write until the disk accepts it |
//! | `snapshots` | saves snapshots on a thread of its own |
//! | `pruning` | drops old exchanges from the log |
//! | `backup` | copies the certified data out of a data folder, and into a new one |

pub mod backup;
pub(crate) mod full_disk;
pub(crate) mod keys;
pub(crate) mod log_writer;
pub(crate) mod notes;
pub(crate) mod pruning;
pub(crate) mod recovery;
pub(crate) mod snapshots;
