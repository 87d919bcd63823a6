//! Runs one replica or one sequencer as a process: sockets, timers, disk and metrics.
//!
//! The replica itself (`quorate_replica`) does no I/O. One thread feeds it, and never waits for a
//! disk or a peer. All other threads put inputs into its inbox, or carry out its effects in order.
//!
//! ```text
//!  links --> inbox --> driver (Replica::handle) --> barrier --> links, log, gateway, snapshots
//!  gateway --^  timers --^                          (fsync)
//! ```
//!
//! Each module uses only the modules below it.
//!
//! | module | job |
//! |---|---|
//! | [`mod@run`] | assembles a replica from its configuration, and stops it |
//! | `sequencer` | runs a sequencer of layer 2: [`run_sequencer`] |
//! | `process` | starts and stops a process, and opens its listeners |
//! | `program` | deploys versions of the service's program, and votes for its checkpoints |
//! | `api` | serves the gateway and the operations listener |
//! | `driver` | runs the replica, and carries out its effects once its records are durable |
//! | [`cometbft`] | runs CometBFT, if that is the ordering engine |
//! | `ordering_group` | sends polls to the ordering group, if the engine is `ring` |
//! | `other_groups` | builds the client for the gateways of other groups |
//! | `storage` | recovers the data folder, saves snapshots, prunes the log, makes a [`backup`] |
//! | [`record`] | describes the entries of a log, for a search |
//! | `peers` | handles the frames that replicas exchange |
//! | `inbox` | queues inputs for the driver, with a bound for each peer |
//! | `status` | collects status, readiness, metrics and evidence |
//! | [`counter`] | runs the trusted counter, if the engine needs one |
//! | `link` | connects to peers over TLS |
//! | `tasks` | ends the tasks of an epoch together |
//! | `error` | reports why a process did not start or has stopped |
//! | [`codes`] | explains the error codes of this crate, `quorate_config` and `quorate_host` |
//!
//! Comments cite rules by name. `docs/internals/rules.md` lists them.

mod api;
pub mod codes;
pub mod cometbft;
pub mod counter;
mod driver;
mod error;
mod inbox;
mod link;
mod ordering_group;
mod other_groups;
mod peers;
mod process;
mod program;
pub mod record;
pub mod run;
mod sequencer;
mod status;
mod storage;
mod tasks;

pub use api::{acceptance::sign_acceptance, published::exchange_json};
pub use error::RunError;
pub use other_groups::followed::Followed;
pub use program::deploy::{sign_version, sign_version_with};
pub use run::{Ended, RunOptions, run};
pub use sequencer::run_sequencer;
pub use status::evidence::{EvidenceFile, evidence_in};
pub use storage::{
    backup,
    notes::changed_settings,
    replay_settings::{ProgramWaits, ReplaySettings},
    sequencer_backup,
};
