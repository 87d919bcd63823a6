//! A replica's files: its log, snapshots, keys and backups.
//!
//! | module | job |
//! |---|---|
//! | `recovery` | reads the data folder at the start |
//! | `notes` | distinguishes a changed setting from a lost disk |
//! | `replay_settings` | refuses an edit that would change what old requests did |
//! | `keys` | loads and locks keys |
//! | `log_writer` | shares the log between threads |
//! | `full_disk` | retries a write until the disk accepts it |
//! | `snapshots` | saves snapshots on a thread of its own |
//! | `pruning` | drops old exchanges from the log |
//! | `backup` | copies the certified data out of a data folder, and into a new one |
//! | `sequencer_backup` | does the same with a sequencer's final data |

pub mod backup;
pub(crate) mod full_disk;
pub(crate) mod keys;
pub(crate) mod log_writer;
pub(crate) mod notes;
pub(crate) mod pruning;
pub(crate) mod recovery;
pub(crate) mod replay_settings;
pub mod sequencer_backup;
pub(crate) mod snapshots;
