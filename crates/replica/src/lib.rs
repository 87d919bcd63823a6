//! The pipeline around one ordering engine, sans-IO.
//!
//! A request goes through the files of this crate in this order, and each stage's type can be made
//! by that stage alone, so that an answer without a quorum's proof does not compile:
//!
//! | file | turns | into |
//! |---|---|---|
//! | [`admit`] | a [`admit::Proposal`] | [`admit::Admitted`]: correct replicas accept it |
//! | `batch` | admitted requests | a batch, when this replica leads |
//! | `judge` | a proposed batch | whether the engine may vote for it |
//! | [`order`] | a batch, by the engine | [`order::Ordered`]: decided, in slot order |
//! | `instances`, [`outcome`], [`answers`] | a slot's calls | answers, where the service runs outside |
//! | [`execute`] | an ordered slot | [`execute::Executed`]: responses, and the new state's root |
//! | [`deploy`] | an operator's word for a new program | the version that instances run |
//! | [`record`] | an executed slot | [`record::Recorded`]: entries, and the log's head after them |
//! | `collect`, [`certify`] | a recorded slot | [`certify::Certified`]: a quorum cosigned the head |
//!
//! Beside the stream stand [`replay`] (at most once), [`signatures`] (what no exchange covers),
//! [`snapshot`], [`sync`] (state transfer), [`entries`] (of what others pruned), [`rejoin`] (a
//! lost disk) and [`bootstrap`] (the first start); `held` says how much each keeps, and may keep.
//! [`difference`] compares a replayed answer with the log, [`retries`] says when a replay is tried
//! again, and [`acceptance`] says which differences operators have accepted.
//! [`bodies`] carries large bodies between replicas; `candidates` says when a state is saved.
//! [`replica`] holds them together: [`Replica::handle`] takes an [`Input`] and pushes [`Effect`]s;
//! [`port`] says what both are. Nothing here reads a clock, a file or a socket, so the simulator
//! runs the very same code.

mod assemble;
pub mod bodies;
pub mod config;
pub mod message;
mod outcomes;
mod pipeline;
pub mod port;
mod quota;
mod recovery;
pub mod replica;
pub mod status;
#[cfg(test)]
mod tests;

pub use outcomes::{acceptance, answers, deploy, difference, outcome, retries};
pub use pipeline::{admit, certify, execute, order, record, replay, signatures};
pub use recovery::{bootstrap, entries, rejoin, snapshot, sync};

pub use answers::{departure, was_called};
pub use assemble::{AssembleError, EngineOptions, assemble};
pub use certify::{Certified, wrong_result_holds};
pub use config::{Config, Limits};
pub use deploy::Deployments;
pub use execute::{Diverged, Execution, Rules};
pub use message::Message;
pub use outcome::double_report_holds;
pub use port::{Effect, Heard, Input, Record, Recovered, Reply, Submission, Ticket, Timer};
pub use replica::Replica;
pub use signatures::Signatures;
pub use snapshot::Snapshot;
pub use status::ReplicaStatus;
