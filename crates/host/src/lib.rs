//! Runs one instance of an HTTP service beside a replica, and keeps it in step with the log.
//!
//! A dedicated thread owns the instance, because an instance answers one call at a time and may be
//! slow. The replica hands a slot's calls to [`Host`] and receives the answers through a callback,
//! so it never waits. While replicas compare those answers, the instance executes the next slot.
//!
//! The host cannot read an instance's state. It knows that state only while the instance has
//! answered every call, and the replicas have agreed on each answer. An instance is in one of four
//! states ([`InstanceState`]):
//!
//! - **in step**: it has executed every request up to a position in the log. It executes what it
//!   missed of the log, and then new calls.
//! - **restoring**: its state is unknown, and the host resets it or loads a snapshot. Calls wait
//!   for a while, and then get no answer. A layer 2 whose program does not start shows this state
//!   too, but answers the entries that need no program.
//! - **stopped**: its replay has differed from the log in several attempts. Calls get no answer
//!   until a quorum of operators accepts the difference, or the replica or the instance restarts.
//! - **fenced**: its state is unknown, and the host cannot restore it. Calls get no answer.
//!
//! The state becomes unknown when a call gets no answer, when an answer is not the agreed one, and
//! when this process starts, because the instance may have executed calls that were never logged.
//!
//! Each module uses only those after it.
//!
//! | module | job |
//! |---|---|
//! | `worker` | runs the thread; [`Host`] is its handle |
//! | [`rehearsal`] | tries a switch on a copy of the data, before the replica votes for it |
//! | `reads` | runs a second instance for unordered reads |
//! | `restore` | brings the instance in step with the log, and decides when to keep its files |
//! | `layer2` | runs a sequencer's instance, and batches at a replica |
//! | `switching` | stops a program so that it saves, and checks stored files before a start |
//! | `status` | holds what operators see, and the reasons why a state is unknown |
//! | `call` | sends one request, and normalizes its response |
//! | [`program`] | runs a program in its sandbox, with files from its store |
//! | [`agreed`] | gives the programs of all replicas the same time and randomness |
//! | `listeners`, `epochs` | find an instance's sockets; tell what later members have changed |

pub mod agreed;
mod call;
mod epochs;
#[cfg(test)]
mod fake;
mod layer2;
mod listeners;
pub mod program;
mod reads;
pub mod rehearsal;
mod restore;
mod status;
mod switching;
mod worker;

pub use call::{
    foreign_text::header_warnings,
    instance::{CallRules, NoAnswer, REPLAY_TIMEOUT_FACTOR, ServiceInstance},
    urls::client_url,
};
pub use epochs::{LaterEpoch, LaterEpochs};
pub use layer2::{
    Unbatcher,
    sequencer_host::{HostEvent, SequencerHost},
};
pub use reads::read_host::{READ_ROUTE_WRITES, ReadHost};
pub use restore::{
    AnswerCallback, HostParts, ReturnCallback,
    checkpoint_rule::{CheckpointKind, CheckpointVote, CheckpointVoters},
    history::CallHistory,
    replay_program::ReplayProgram,
    reset::ResetMethod,
    review::ReviewPlan,
    snapshots::{InstanceSnapshotPlan, InstanceSnapshots},
};
pub use status::{
    checkpoint_status::{CheckpointStatus, Compared},
    failed_calls::{FAILURES_OF_OUTAGE, FailedCalls},
    full_disk::DiskMargin,
    metrics::{InstanceMetrics, InstanceProblem, InstanceState, write_metrics},
    pacing::PAUSE_MAX,
    state_loss::DEPLOY_MISSING,
    switch_time::SwitchTime,
    timer_status::TimerStatus,
    vote_status::{CHECKPOINT_HELD, ERASURE_NEEDS_CHECKPOINT},
};
pub use worker::Host;
