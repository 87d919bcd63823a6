//! Speaks PostgreSQL's protocol with an instance's driver.
//!
//! | file | holds |
//! |---|---|
//! | `handshake`, `scram` | how an instance connects and authenticates |
//! | `connection` | its messages, in batches |
//! | `plan`, `reply`, `format` | from messages to an operation, and from its outcome to replies |
//! | `listen`, `cancel` | notifications and cancel requests |
//!
//! # Rule `instance-credentials`
//!
//! Each instance logs in to the gate with its own password (SCRAM-SHA-256).
//!
//! # Rule `equal-settings`
//!
//! Votes cover all settings except `application_name`. An instance whose startup settings
//! contradict those of f + 1 others is refused.

pub(super) mod cancel;
pub(super) mod connection;
pub(super) mod format;
pub(super) mod handshake;
pub(super) mod listen;
pub(super) mod plan;
pub(super) mod reply;
pub(super) mod scram;
