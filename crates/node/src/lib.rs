//! The tokio driver: sockets, timers, disk, configuration, metrics.
//!
//! One thread runs the replica and never waits for a disk or a peer; everything else hands it
//! things, or takes things from it, in order.
//!
//! ```text
//!  links --> inbox --> driver (Replica::handle) --> barrier --> links, log, gateway, snapshots
//!  gateway --^  timers --^                          (fsync)
//! ```
//!
//! | file | holds |
//! |---|---|
//! | [`config`], [`member`] | `quorate.toml` |
//! | [`mod@init`] | what makes a cluster's files |
//! | [`joint`], `shared` | a cluster of several organisations, and what all members have alike |
//! | [`files`], `secrets` | files that are whole and stay, and those of `keys/` |
//! | [`mod@run`] | one replica, from its configuration to its end |
//! | [`answers`] | what proofs cover of answers, as the policy says it |
//! | [`backup`] | what is certified, copied out of a data folder and into a new one |
//! | `recovery`, `data` | the data folder, and what it held at start |
//! | `descriptors` | who gets how many of the process's file descriptors |
//! | `link` | authenticated bytes to and from peers |
//! | `carrier` | large bodies, beside the messages that hold them |
//! | `common` | how replicas come to the secret that they have in common |
//! | `peers`, `inbox` | what waits for the driver, bounded and fair |
//! | [`counter`] | the trusted counter, where the engine needs one |
//! | `driver` | the thread that runs the replica |
//! | `barrier` | nothing leaves before what it rests on is durable |
//! | `patience` | waiting for room on a full disk |
//! | `outlet`, `replies`, `snapshots`, `pages` | where effects go |
//! | `pruning` | what the log no longer keeps |
//! | `deploy` | new versions of the program that is this replica's instance |
//! | `backend`, `published`, `standing` | the replica as gateway and operators see it |
//! | `ticks` | ticks for forced requests of layer 2 |
//! | `sequencers` | how the members of layer 2 are, for operators |
//! | `reach`, `readiness` | whether it could order a request, and why not |
//! | [`cometbft`] | the program CometBFT, where it is the ordering engine |
//! | [`host`] | this replica's instance of a service that runs outside |
//! | `faults`, `edge` | faults that operators of development clusters inject |
//! | `evidence` | what proves that others did wrong, and what the operator saw to |
//! | `exposition`, `disk_use` | metrics as text; how much of the disk is taken |
//! | `fatal` | the end that cannot be masked |
//! | [`codes`] | every error code of this crate, explained |

pub mod answers;
mod backend;
pub mod backup;
mod barrier;
mod carrier;
mod checkpoints;
pub mod codes;
pub mod cometbft;
mod common;
pub mod config;
pub mod counter;
mod data;
mod deploy;
mod descriptors;
mod disk_use;
mod driver;
mod edge;
mod evidence;
mod exposition;
mod fatal;
mod faults;
pub mod files;
pub mod host;
mod inbox;
pub mod init;
pub mod joint;
mod link;
pub mod member;
mod outlet;
mod pages;
mod patience;
mod peers;
mod pruning;
mod published;
mod reach;
mod readiness;
mod recovery;
mod replies;
pub mod run;
mod secrets;
mod sequencers;
mod shared;
mod snapshots;
mod standing;
mod ticks;

pub use answers::{AnswerRules, AnswerRulesError};
pub use config::{Config, ConfigError, ConfigFile};
pub use data::changed_settings;
pub use deploy::sign_version;
pub use evidence::{EvidenceFile, evidence_in};
pub use init::{InitError, Made, Plan, init, init_with_layer2};
pub use joint::{Joined, JointError, NewMember, join, new_member};
pub use member::{Member, MemberFile};
pub use published::exchange_json;
pub use run::{RunError, RunOptions, run};
