//! One replica: the pipeline around an ordering engine, without I/O.
//!
//! [`Replica::handle`] takes an [`Input`] and pushes [`Effect`]s; [`port`] defines both. No code
//! here reads a clock, a file or a socket, so the simulator runs the same code as a node.
//! [`assemble()`] builds a replica from a membership.
//!
//! [`Replica`] only dispatches. Each of its parts has private state and checks its own invariants:
//!
//! | part | in | owns |
//! |---|---|---|
//! | `Demand` | `pipeline/demand` | the primary, the proposer, waiting requests and their timeouts |
//! | `Distances` | `distance` | the links that are down, and the round trips to the peers |
//! | `ClockWatch` | `clock` | the evidence that this replica's clock is wrong |
//! | `Judge` | `pipeline/judge` | verdicts on proposals, and the window's reserve for outcomes |
//! | `Voter` | `pipeline/order` | the engine, and whether this replica may vote |
//! | `Log` | `pipeline/log` | decided slots, the replicated state, the Merkle log, certificates |
//! | `Collectors` | `pipeline/collect` | the receivers of this replica's cosignatures |
//! | `Outcomes` | `outcomes/` | calls to the service instance, and outcome reports |
//! | `Reads` | [`reads`] | the reads that are answered without ordering |
//! | `Epochs` | [`epochs`] | approvals of a change of members, and the end of the epoch |
//! | `Recovery` | `recovery/` | peers' progress, state transfer, snapshots, rejoin, bootstrap |
//!
//! A request passes these stages of `pipeline/` in order. Only a stage can create its own output
//! type, so a response without a quorum's proof does not compile.
//!
//! | stage | turns | into |
//! |---|---|---|
//! | [`admit`] | a [`admit::Proposal`] | [`admit::Admitted`]: every correct replica accepts it |
//! | `batch` | admitted requests | a batch, if this replica is the proposer |
//! | `judge` | a proposed batch | a verdict for the engine |
//! | [`order`] | a batch, through the engine | [`order::Ordered`]: decided, in slot order |
//! | [`execute`] | an ordered slot | [`execute::Executed`]: responses, and the new state's root |
//! | [`record`] | an executed slot | [`record::Recorded`]: entries, and the log's new head |
//! | `collect`, [`certify`] | a recorded slot | [`certify::Certified`]: a quorum cosigned the head |
//!
//! Execution uses [`replay`] to run each request at most once, and [`signatures`] to protect the
//! clients' signatures. [`message`] defines what replicas send each other, and `quota` limits what
//! a peer may request. The driver runs three protocols beside the replica: [`bodies`] transfers
//! large bodies, [`checkpoints`] a program's files, and [`shares`] the common secret's parts.
//! It compresses the largest messages by [`packing`], delivers the calls in an [`outbox`] and a
//! program's [`mail`], and orders [`ticks`] for its timers.
//! [`instance`] tells it whether the state of the service's instance can be trusted.
//! Rules that comments cite by name are in `docs/internals/rules.md`.
//!
//! # Rule `no-forged-answer`
//!
//! With at most f Byzantine replicas, on any network, no two correct replicas execute different
//! requests at one position, and no verifier accepts a wrong response.
//!
//! # Rule `no-lost-answer`
//!
//! A request with a proof took effect once, in log order. It survives f faulty replicas, including
//! lost disks, and a power failure of all replicas.
//!
//! # Rule `stop-and-explain`
//!
//! A replica that cannot mask a fault, such as its own corrupt log or a failed sync, stops and
//! gives the reason. It never answers wrongly.

mod assemble;
pub mod bodies;
pub mod checkpoints;
mod clock;
pub mod config;
mod distance;
pub mod epochs;
pub mod instance;
pub mod mail;
pub mod message;
pub mod outbox;
mod outcomes;
pub mod packing;
mod pipeline;
pub mod port;
mod quota;
pub mod reads;
mod recovery;
pub mod replica;
pub mod shares;
pub mod status;
#[cfg(test)]
mod tests;
pub mod ticks;

pub use outcomes::{
    RETURN_WAIT_MAX, acceptance, answers, deploy, difference, outcome, retries, shed,
};
pub use pipeline::{admit, certify, execute, order, record, replay, signatures};
pub use recovery::{bootstrap, entries, rejoin, snapshot, sync};

pub use answers::{differing_answer, was_called};
pub use assemble::{AssembleError, EngineOptions, assemble};
pub use certify::{Certified, is_valid_wrong_result};
pub use config::{Config, Limits};
pub use deploy::Deployments;
pub use distance::{RoundTrips, opening_time};
pub use execute::{Diverged, Execution, ExecutionRules};
pub use message::Message;
pub use outcome::is_valid_double_report;
pub use pipeline::log::Handover;
pub use pipeline::sites::SiteLink;
pub use port::{Comparison, Effect, Input, Record, Recovered, Reply, Submission, Ticket, Timer};
pub use replica::Replica;
pub use signatures::Signatures;
pub use snapshot::Snapshot;
pub use status::ReplicaStatus;
