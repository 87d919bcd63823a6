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
//! | module | job |
//! |---|---|
//! | `worker` | runs the thread; [`Host`] is its handle |
//! | `call_queue` | holds the calls that wait, and returns their answers |
//! | `restore` | tracks the instance's state, and restores it from the log |
//! | `history`, `reset` | read the log as calls; reset an instance |
//! | `state_loss` | lists the reasons why an instance's state is unknown |
//! | `snapshots`, `snapshot_store` | take, store and load snapshots of the instance's state |
//! | `own_program` | starts and switches the program, if the replica runs it itself |
//! | `replay_program` | runs a program with checkpoints for `audit` and `doctor` |
//! | `version_schedule` | knows which version of the program executes which entries |
//! | `urls` | chooses the URL under which an instance sees a request |
//! | `epochs` | tells what later members have changed |
//! | `full_disk` | withholds calls from a program whose disk is nearly full |
//! | `crashing_requests` | remembers the requests that crash the instance |
//! | `review`, `findings` | decide about a replay that differs from the log, and describe it |
//! | `switch_time` | tells how long requests wait for a checkpoint or a deployment |
//! | `checkpoint_status` | tells what the comparison of checkpoints has found |
//! | `fetch_wait` | holds a replay back while a fetched state may replace it |
//! | `metrics` | publishes the instance's state for status pages and metrics |
//! | `pacing` | slows a replay down where it has differed before |
//! | `progress` | estimates how long a replay will still take |
//! | `layer2` | puts layer 2 in front of the instance, on a chain with sequencers |
//! | `batch_answers` | describes the requests of a batch that the instance answers differently |
//! | `read_host`, [`route`] | run a second instance for unordered reads; name its routes |
//! | `read_batch` | lets that instance answer a batch of reads in parallel |
//! | `sequencer_host` | runs a sequencer's instance; [`SequencerHost`] is its handle |
//! | `instance`, `in_flight`, `connection` | send one call to the instance over HTTP |
//! | `coding`, `json`, `git` | normalize compressed bodies, JSON and Git's responses |
//! | `foreign_text` | names response headers that are not ASCII |
//! | `body_rules` | replaces values that cannot agree, such as durations |
//! | `listener` | lists listening sockets, which show a restart and an open port |
//! | [`program`] | starts the instance in a sandbox, if the replica runs the program itself |
//! | [`agreed`] | gives the programs of all replicas the same time and randomness |

pub mod agreed;
mod body_rules;
mod call;
mod epochs;
#[cfg(test)]
mod fake;
mod json;
mod layer2;
mod listener;
pub mod program;
mod reads;
mod restore;
pub mod route;
mod status;
mod switching;
mod worker;

pub use body_rules::{BodyRule, BodyRules};
pub use call::{
    foreign_text::header_warnings,
    instance::{CallRules, NoAnswer, REPLAY_TIMEOUT_FACTOR, ServiceInstance},
    urls::client_url,
};
pub use epochs::{LaterEpoch, LaterEpochs};
pub use json::canonical_json;
pub use layer2::{
    Unbatcher,
    sequencer_host::{HostEvent, SequencerHost},
};
pub use reads::read_host::{READ_ROUTE_WRITES, ReadHost};
pub use restore::{
    history::CallHistory,
    replay_program::ReplayProgram,
    reset::ResetMethod,
    review::ReviewPlan,
    snapshots::{InstanceSnapshotPlan, InstanceSnapshots},
};
pub use status::{
    checkpoint_status::{CheckpointStatus, Compared},
    full_disk::DiskMargin,
    metrics::{InstanceMetrics, InstanceProblem, InstanceState, write_metrics},
    pacing::PAUSE_MAX,
    state_loss::DEPLOY_MISSING,
    switch_time::SwitchTime,
};
pub use worker::{AnswerCallback, Host, HostParts};

use quorate_replica::instance::FIRST_INDEX;
