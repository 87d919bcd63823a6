//! Tests the ledger's public interface: recovery after every truncation, bit flip and fault.

mod archive;
mod bodies;
mod disk;
mod log;
mod log_faults;
mod prune;
mod rotation;
mod silent_faults;
mod snapshots;
mod support;
mod tiles;
mod wal;
mod wal_faults;
