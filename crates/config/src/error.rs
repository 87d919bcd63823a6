//! The errors in a `quorate.toml` or a `sequencer.toml`.

use crate::answers::AnswerRulesError;
use quorate_proof::ChainRulesError;
use quorate_protocol::EngineKind;
use quorate_types::CommitteeError;
use std::{ops::RangeInclusive, path::PathBuf};

/// The reason why a configuration is invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {path}: {reason}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// The text is not TOML, lacks a field, or has an unknown field.
    #[error("{0}")]
    Syntax(String),
    /// A field has an invalid value.
    #[error("{field} = {value:?}: {reason}")]
    Value {
        /// The field's path, such as `members[2].vote`.
        field: String,
        /// The invalid value.
        value: String,
        /// The requirement that the value does not meet.
        reason: &'static str,
    },
    /// A number is outside its bounds.
    #[error("{field} = {value} is outside {}..={}", .bounds.start(), .bounds.end())]
    OutOfBounds {
        /// The field's path.
        field: &'static str,
        /// The invalid value.
        value: u64,
        /// The allowed range.
        bounds: RangeInclusive<u64>,
    },
    /// The gateway would refuse the settings.
    #[error("{0}")]
    Gateway(quorate_gateway::ConfigError),
    /// Two members have the same id.
    #[error("two members have the id {0}")]
    DuplicateId(u16),
    /// The members' ids have a gap.
    #[error("no member has the id {0}: ids count from 0 without gaps")]
    MissingId(u16),
    /// Two members have the same cosigner name.
    #[error("two members have the name {0:?}")]
    DuplicateName(String),
    /// Two members, or two listeners of one member, share an address.
    #[error("the address {0} is used twice")]
    DuplicateAddress(String),
    /// A public key appears twice.
    #[error("{first} and {second} are the same key; generate a separate key for each")]
    DuplicateKey {
        /// The first field that holds the key.
        first: String,
        /// The second field that holds the key.
        second: String,
    },
    /// No member has the id in `replica`.
    #[error("replica = {0}, but no member has that id")]
    NotAMember(u16),
    /// The members cannot form a quorum.
    #[error("no quorum can form: {0}")]
    Quorum(CommitteeError),
    /// The members do not form valid sites.
    #[error("{0}")]
    Sites(String),
    /// The groups are invalid, or do not suit another setting.
    #[error("{0}")]
    Groups(String),
    /// The engine is unknown.
    #[error("unknown engine {0:?}; this build has: {known}", known = engine_names())]
    UnknownEngine(String),
    /// The binary has no service of this name.
    #[error(
        "this program has no service {name:?}; it has {known}, and also accepts the \
         http://HOST:PORT of an HTTP program"
    )]
    UnknownService {
        /// The requested service.
        name: String,
        /// The services that the binary has.
        known: String,
    },
    /// `development` is set, but `name` is not a development name.
    #[error("development = true requires a name that ends in .localhost, not {0:?}")]
    NotForDevelopment(String),
    /// The members' keys do not form a valid policy.
    #[error("the members do not form a valid policy: {0}")]
    Policy(String),
    /// The answer rules in `[copy]` are invalid.
    #[error("[copy]: {0}")]
    AnswerRules(AnswerRulesError),
    /// The answer rules in the policy file are invalid.
    #[error("the policy {path}: {error}")]
    PolicyAnswers {
        /// The policy file.
        path: PathBuf,
        /// The underlying error.
        error: AnswerRulesError,
    },
    /// The policy file names chain rules that this build does not know.
    #[error("the policy {path}: {error}")]
    PolicyRules {
        /// The policy file.
        path: PathBuf,
        /// The underlying error.
        error: ChainRulesError,
    },
    /// The answer rules in `[copy]` differ from the policy's.
    #[error("the answer rules differ: the policy says: {policy}; [copy] says: {configured}")]
    AnswersDiffer {
        /// The rules in the policy.
        policy: String,
        /// The rules in `[copy]`.
        configured: String,
    },
    /// The configuration produces a different policy than the one the replica was created with.
    #[error(
        "{location} has the policy {expected}, but `name`, `members` and `[copy]` produce the \
         policy {configured}"
    )]
    PolicyDiffers {
        /// The place that names the expected policy: a file, or entry 0 of the log.
        location: String,
        /// The digest of the expected policy.
        expected: String,
        /// The digest of the policy that the configuration produces.
        configured: String,
    },
    /// A setting of layer 2 differs from the one with which the chain was created.
    #[error(
        "`{field}` is {configured} here, but {policy} in the chain's policy. With layer 2 it is \
         fixed when the chain is created: undo the change, or create a new chain"
    )]
    LayerRulesDiffer {
        /// The field's path.
        field: &'static str,
        /// The value in the configuration.
        configured: String,
        /// The value in the policy.
        policy: String,
    },
    /// The file configures a sequencer, where a replica's is needed.
    #[error("this file configures a sequencer, but a replica's quorate.toml is needed here")]
    IsSequencer,
    /// A sequencer's configuration is invalid.
    #[error("{0}")]
    Sequencer(String),
    /// The data folder that a `sequencer.toml` names is missing.
    #[error("the folder {} that `data` names does not exist", .0.display())]
    SequencerData(PathBuf),
    /// A sequencer's key is not the one that the others expect.
    #[error("{0}")]
    SequencerKey(String),
    /// A policy chain is invalid.
    #[error(transparent)]
    Chain(#[from] quorate_proof::PolicyChainError),
    /// A key, policy, URL or configuration that a sequencer's file names cannot be used.
    #[error("{message}")]
    Referenced {
        /// The code of the underlying error.
        code: &'static str,
        /// The underlying error, which names what cannot be used.
        message: String,
    },
}

pub(crate) fn invalid(
    field: impl Into<String>,
    value: impl Into<String>,
    reason: &'static str,
) -> ConfigError {
    ConfigError::Value { field: field.into(), value: value.into(), reason }
}

fn engine_names() -> String {
    EngineKind::ALL.map(EngineKind::name).join(", ")
}

impl ConfigError {
    /// Returns the stable code for `quorate explain`.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "config-unreadable",
            Self::Syntax(_) => "config-syntax",
            Self::Value { .. } | Self::AnswerRules(_) | Self::Gateway(_) => "config-value",
            Self::OutOfBounds { .. } => "config-out-of-bounds",
            Self::DuplicateId(_) => "config-duplicate-id",
            Self::MissingId(_) => "config-missing-id",
            Self::DuplicateName(_) => "config-duplicate-name",
            Self::DuplicateAddress(_) => "config-duplicate-address",
            Self::DuplicateKey { .. } => "config-duplicate-key",
            Self::NotAMember(_) => "config-not-a-member",
            Self::Quorum(_) => "config-no-quorum",
            Self::Sites(_) => "config-sites",
            Self::Groups(_) => "config-groups",
            Self::UnknownEngine(_) => "config-unknown-engine",
            Self::UnknownService { .. } => "config-unknown-service",
            Self::NotForDevelopment(_) => "config-not-for-development",
            Self::Policy(_) => "config-policy",
            Self::PolicyAnswers { error, .. } => error.code(),
            Self::PolicyRules { error, .. } => error.code(),
            Self::AnswersDiffer { .. } => "config-answers-differ",
            Self::PolicyDiffers { .. } | Self::LayerRulesDiffer { .. } => "config-policy-differs",
            Self::IsSequencer => "config-is-sequencer",
            Self::Sequencer(_) | Self::SequencerData(_) => "sequencer-config",
            Self::SequencerKey(_) => "sequencer-key",
            Self::Referenced { code, .. } => code,
            Self::Chain(error) => error.code(),
        }
    }

    /// Returns advice on what to do, if the message has none.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::SequencerData(_) => {
                Some("correct `data`; if the sequencer has lost its disk, create the folder empty")
            }
            _ => None,
        }
    }
}
