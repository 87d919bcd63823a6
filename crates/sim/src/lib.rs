//! A deterministic simulator around the production pipeline.
//!
//! The production engine, replica and ledger run on one thread, in virtual time, under faults drawn
//! from a seed. The simulator takes the role of the node's driver, so that code runs unchanged. A
//! seed always gives the same run, so a failing seed is a bug report. Comments cite rules by name;
//! `docs/internals/rules.md` lists them.
//!
//! | folder | contents |
//! |---|---|
//! | [`world`] | the event loop, and the machines, links and clients that it drives |
//! | [`faults`] | what goes wrong in a run, and the plans that say when |
//! | [`checks`] | what must hold during a run, and at its end |
//! | [`reports`] | a run's result, trace and diagram |
//! | [`search`] | many runs that look for a failure, and the shrinking of one |
//! | [`fleet`] | throughput and latency under load |
//! | [`layer2`] | two sequencers in front of the replicas |

pub mod checks;
pub mod faults;
pub mod fleet;
pub mod layer2;
pub mod reports;
pub mod search;
pub mod world;

pub use checks::violation::{Check, Failure, Violation};
pub use faults::{adversary::Behaviour, plan::Plan};
pub use reports::outcome::Outcome;
pub use world::{keys::Signatures, record, run};
