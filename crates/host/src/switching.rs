//! What replicas and sequencers both do to stop a program, and to start it from kept files.

pub(super) mod file_checks;
