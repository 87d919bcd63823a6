//! Simulates layer 2: two production sequencers in front of four production replicas.
//!
//! The replicas run in a [`World`](crate::world), with its network, disks, faults and checks. This
//! module adds the sequencers, their links and their clients to the same virtual time. All
//! signatures are real, because a sequencer accepts no others.
//!
//! | file | contents |
//! |---|---|
//! | [`plan`] | what a seed determines |
//! | `run` | the event loop, and the end of a run |
//! | `service` | the service, in Rust and as a program |
//! | `replicas` | the replicas' servers for sequencers, and their ticks |
//! | `replica_instance` | layer 2 in front of a program, at a replica |
//! | `sequencers` | the driver of a sequencer |
//! | `store` | a sequencer's write-ahead log and checkpoints |
//! | `host` | a sequencer's instance of a program |
//! | `links` | the sequencers' links |
//! | `clients` | requests, retries, and the verification of receipts |
//! | `faults` | the injection of faults, and which sequencer can keep a promise |
//! | `falsify` | random changes to numbers and encodings |
//! | `byzantine_replica`, `byzantine_sequencer` | how they alter and invent messages |
//! | `order` | the order that the replicas executed |
//! | `promises` | the check of receipts and seals against that order |
//! | `trace` | the lines of a trace |
//! | [`swarm`] | running many seeds |

mod byzantine_replica;
mod byzantine_sequencer;
mod clients;
mod falsify;
mod faults;
mod host;
mod links;
mod order;
pub mod plan;
mod promises;
mod replica_instance;
mod replicas;
mod run;
mod sequencers;
mod service;
mod store;
pub mod swarm;
mod trace;

pub use plan::Plan;
pub use run::{run, run_traced};
