//! Records who voted for what.
//!
//! | file | holds |
//! |---|---|
//! | `commit`, `audit_log` | the audit log, and what is synced before a commit |
//! | `idempotency_keys` | one effect per `Idempotency-Key` |
//! | `signed`, `relay` | signatures on votes, and the relay that creates them |

pub(super) mod audit_log;
pub(super) mod commit;
pub(super) mod idempotency_keys;
pub(super) mod relay;
pub(super) mod signed;
