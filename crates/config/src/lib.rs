//! Reads and checks the configuration of a replica or a sequencer, and creates the files of a new
//! cluster.
//!
//! [`ConfigFile`] mirrors the text of the file. [`Config::load`] checks it once and returns a
//! [`Config`], which holds only valid settings, so no later code checks them again.
//! [`SequencerConfig::load`] does the same for a sequencer.
//!
//! [`init()`] creates the keys, configurations and policy of a whole cluster on one machine.
//! Several organisations use [`new_member`], [`new_sequencer`] and [`join`] instead, so that no key
//! leaves its owner.
//!
//! Reading a configuration never depends on creating a cluster.
//!
//! | module | job |
//! |---|---|
//! | `config` | defines the tables of `quorate.toml`, checks them, and derives the policy |
//! | `sequencer` | reads a sequencer's `quorate.toml` or `sequencer.toml` |
//! | [`member`] | parses one entry of `[[members]]` |
//! | [`answers`] | defines which parts of requests and responses the proofs cover |
//! | [`settings`] | lists the settings that must be equal on all replicas, and compares them |
//! | [`mod@init`] | creates a cluster's files |
//! | [`joint`] | creates one organisation's part of a cluster |
//! | `kind` | tells a replica's file from a sequencer's |
//! | `error`, `joint_error` | say why a configuration, or a set of member files, is invalid |
//! | [`secrets`] | writes and reads the private files in `keys/` |
//! | [`data`] | creates and opens a replica's data folder |

pub mod answers;
mod config;
pub mod data;
mod error;
pub mod init;
pub mod joint;
mod joint_error;
mod kind;
pub mod member;
pub mod secrets;
mod sequencer;
pub mod settings;

pub use answers::{AnswerRules, AnswerRulesError};
pub use config::{
    Config, ConfigError, ConfigFile, DestinationKind, DestinationTable, DestinationTables,
    FRAME_BYTES_MAX, GroupsTable, InstancePlan, InstanceTable, Layer2Membership, LinkPeer,
    ListenTable, LogTable, MailTable, MembershipConfig, OrderingTable, OutboxTable,
    PROGRAM_SERVICE, Participation, RelayUrl, RestoreMode, START_WAIT_MS_MAX, SequencerTable,
    ShareVersions, SnapshotsTable, TlsTable, WAN_DELAY_MS_MAX, body_bytes_max, chain_limits,
    counter_lock_path, create_service, engine_named, is_development_name, is_external,
};
pub use init::{
    ClusterPlan, CreatedCluster, GroupPlan, InitError, SitePlan, init, init_with_layer2,
};
pub use joint::{
    JoinedCluster, JointSetupError, MemberRole, NewMember, join, new_member, new_sequencer,
};
pub use member::{Member, MemberFile};
pub use sequencer::{ReplicaSource, SequencerConfig, SequencerFile, SequencerProgram};
