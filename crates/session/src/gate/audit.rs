//! Records who voted for what.
//!
//! | file | holds |
//! |---|---|
//! | `commit`, `audit_log` | the audit log, and what is synced before a commit |
//! | `log_folder`, `memory` | the log's files, and what each carries over to the next |
//! | `summary` | reading and checking those files |
//! | `idempotency_keys` | one effect per `Idempotency-Key` |
//! | `signed`, `relay` | signatures on votes, and the relay that creates them |
//!
//! # Rule `log-before-execution`
//!
//! Votes are written before execution, and are on disk before a commit or another irreversible
//! effect. After a crash, the gate asks PostgreSQL for each open commit's outcome.

pub(super) mod audit_log;
pub(super) mod commit;
pub(super) mod idempotency_keys;
pub(super) mod log_folder;
pub(super) mod memory;
pub(super) mod relay;
pub(super) mod signed;
pub(super) mod summary;
