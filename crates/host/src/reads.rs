//! Runs a second instance, for reads that are not ordered.

mod read_batch;
pub(super) mod read_host;
