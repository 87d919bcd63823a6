//! A deterministic simulator around the production pipeline.
//!
//! The production engine, replica and ledger run on one thread, in virtual time, under faults drawn
//! from a seed. The simulator takes the role of the node's driver, so that code runs unchanged. A
//! seed always gives the same run, so a failing seed is a bug report. Comments cite rules by name;
//! `docs/internals/rules.md` lists them.
//!
//! | file | contents |
//! |---|---|
//! | [`sites`] | the plans of replicas in sites |
//! | `ordering_group` | the ordering group of the engine `ring`, with its faults and checks |
//! | [`rng`] | the seeded random number generator |
//! | [`machine_id`] | machines, and which replica runs on each |
//! | [`keys`] | MACs or real signatures |
//! | [`cluster`] | the policy, limits and configuration of the replicas |
//! | `process` | one replica's process: pipeline, ledger and fsync barrier |
//! | `recovery`, `halt` | what a process reads at start, and why it stops |
//! | [`disks`], [`counters`] | faults of disks and of trusted counters |
//! | `leaders` | Byzantine leaders, and the check that no correct leader is replaced |
//! | [`watch`], [`crash_points`] | crashes after each write, message and answer |
//! | [`network`], [`regions`] | link settings: delay, bandwidth, loss, duplication, clogs |
//! | `transport` | messages in flight: queues, ordering, cuts |
//! | `machine` | a process with its disk and its cores |
//! | [`cost`], `charge`, [`calibrate`] | CPU costs: their table, their use, their measurement |
//! | [`fleet`] | throughput and latency under load |
//! | `adversary` | how a Byzantine replica alters its messages |
//! | [`plan`], [`roles`] | the faults of a seed, and the faulty replicas |
//! | [`instance`], `instance_calls` | simulated service instances, and calls to them |
//! | [`client`] | clients that retry at any gateway, and some that misbehave |
//! | `answer`, `gateways` | how a gateway writes an answer, and how a client checks it |
//! | [`world`] | the event loop |
//! | [`reference_log`] | the log that every correct replica must match |
//! | [`bounds`] | the check of queue and table limits |
//! | `wrong_service` | a service that gives wrong results |
//! | [`witness`] | checks of the signatures and accusations of correct replicas |
//! | `verdict`, [`check`] | when a run is over, and the final checks |
//! | [`linearizability`] | a check of the clients' history by an independent checker |
//! | [`model`] | a model of the service and of at-most-once execution |
//! | [`violation`], [`outcome`] | the result of a run |
//! | [`journal`], [`describe`], [`diagram`] | traces and sequence diagrams |
//! | [`scenario`], `plain` | named plans, and plans as text |
//! | [`minimise`] | shrinking a failing plan |
//! | [`swarm`] | running many seeds |
//! | [`layer2`] | two sequencers in front of the replicas |
//! | `bugs` | searching for seeded bugs (feature `seeded-bugs`) |

mod adversary;
mod answer;
pub mod bounds;
#[cfg(feature = "seeded-bugs")]
pub mod bugs;
pub mod calibrate;
mod charge;
pub mod check;
pub mod client;
pub mod cluster;
pub mod cost;
pub mod counters;
pub mod crash_points;
pub mod describe;
pub mod diagram;
pub mod disks;
pub mod fleet;
mod gateways;
mod halt;
pub mod instance;
mod instance_calls;
pub mod journal;
pub mod keys;
pub mod layer2;
mod leaders;
pub mod linearizability;
mod machine;
pub mod machine_id;
pub mod minimise;
pub mod model;
pub mod network;
mod ordering_group;
pub mod outcome;
mod plain;
pub mod plan;
mod process;
mod readers;
mod recovery;
pub mod reference_log;
pub mod regions;
pub mod rng;
pub mod roles;
pub mod scenario;
pub mod sites;
pub mod swarm;
mod transport;
mod verdict;
pub mod violation;
pub mod watch;
pub mod witness;
pub mod world;
mod wrong_service;

pub use adversary::Behaviour;
pub use keys::Signatures;
pub use outcome::Outcome;
pub use plan::Plan;
pub use violation::{Check, Failure, Violation};
pub use world::{record, run};
