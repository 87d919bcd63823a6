//! Brings a replica back after it fell behind, restarted or lost its disk.

pub mod bootstrap;
pub(crate) mod candidates;
mod catch_up;
pub mod entries;
pub mod rejoin;
pub mod snapshot;
pub mod sync;
