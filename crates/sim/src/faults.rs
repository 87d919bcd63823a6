//! What goes wrong in a run, and the plans that say when.
//!
//! | file | contents |
//! |---|---|
//! | [`sites`] | the plans of replicas in sites |
//! | [`disks`], [`counters`] | faults of disks and of trusted counters |
//! | `leaders` | Byzantine leaders, and the check that no correct leader is replaced |
//! | [`burst`] | more requests than the links can carry |
//! | [`watch`] | a crash after one chosen step |
//! | `adversary` | how a Byzantine replica alters its messages |
//! | [`plan`], [`roles`] | the faults of a seed, and the faulty replicas |
//! | `wrong_service` | a service that gives wrong results |
//! | [`scenario`], `plain` | named plans, and plans as text |

pub(crate) mod adversary;
pub mod burst;
pub mod counters;
pub mod disks;
pub(crate) mod leaders;
pub mod members;
pub(crate) mod plain;
pub mod plan;
pub mod roles;
pub mod scenario;
pub mod sites;
pub(crate) mod splits;
pub mod watch;
pub(crate) mod wrong_service;
