//! What cannot work in a `quorate.toml`.

use crate::answers::AnswerRulesError;
use quorate_proof::ChainRulesError;
use quorate_protocol::EngineKind;
use quorate_types::CommitteeError;
use std::{ops::RangeInclusive, path::PathBuf};

/// Why a configuration cannot work.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {path}: {reason}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system said.
        reason: String,
    },
    /// The text is not TOML, lacks a field, or has one that nobody knows.
    #[error("{0}")]
    Syntax(String),
    /// A field's value is not what the field takes.
    #[error("{field} = {value:?}: {reason}")]
    Value {
        /// The field, as a path (`members[2].vote`).
        field: String,
        /// What it holds.
        value: String,
        /// What it should hold.
        reason: &'static str,
    },
    /// A number is outside its bounds.
    #[error("{field} = {value} is outside {}..={}", .bounds.start(), .bounds.end())]
    OutOfBounds {
        /// The field, as a path.
        field: &'static str,
        /// What it holds.
        value: u64,
        /// What is allowed.
        bounds: RangeInclusive<u64>,
    },
    /// Two members have one id.
    #[error("two members have the id {0}")]
    DuplicateId(u16),
    /// An id below the number of members has no member.
    #[error("no member has the id {0}: ids count from 0 without gaps")]
    MissingId(u16),
    /// Two members have one cosigner name.
    #[error("two members have the name {0:?}")]
    DuplicateName(String),
    /// Two members, or two uses of one member, share an address.
    #[error("the address {0} is used twice")]
    DuplicateAddress(String),
    /// One public key stands in two places.
    #[error("{first} and {second} are one key; every key has one use")]
    DuplicateKey {
        /// Where it stands.
        first: String,
        /// Where it stands again.
        second: String,
    },
    /// `replica` is the id of no member.
    #[error("replica = {0} is the id of no member")]
    NotAMember(u16),
    /// The members cannot form a quorum.
    #[error("no quorum can form: {0}")]
    Quorum(CommitteeError),
    /// The engine is unknown.
    #[error("unknown engine {0:?}; this build has: {known}", known = engine_names())]
    UnknownEngine(String),
    /// The program has no such service.
    #[error(
        "this program has no service {name:?}; it has {known}, and takes http://HOST:PORT of an \
         HTTP program"
    )]
    UnknownService {
        /// The service.
        name: String,
        /// Those that the program has.
        known: String,
    },
    /// Development features under a name that is not for development.
    #[error("development = true under the name {0:?}, which does not end in .localhost")]
    NotForDevelopment(String),
    /// The members' keys make no policy.
    #[error("the members make no valid policy: {0}")]
    Policy(String),
    /// Rules about answers that cannot be kept.
    #[error("[copy]: {0}")]
    AnswerRules(AnswerRulesError),
    /// The policy's rules about answers cannot be read.
    #[error("the policy {path}: {error}")]
    PolicyAnswers {
        /// The policy.
        path: PathBuf,
        /// What is wrong in it.
        error: AnswerRulesError,
    },
    /// The policy names rules of the chain that this build does not know.
    #[error("the policy {path}: {error}")]
    PolicyRules {
        /// The policy.
        path: PathBuf,
        /// What is wrong in it.
        error: ChainRulesError,
    },
    /// The rules about answers are not those of the policy.
    #[error("the policy says of answers: {policy}; [copy] says: {configured}")]
    AnswersDiffer {
        /// What the policy says.
        policy: String,
        /// What `[copy]` says.
        configured: String,
    },
    /// Members and `[copy]` make another policy than the replica was made for.
    #[error(
        "{location} is the policy {expected}; `name`, `members` and `[copy]` make the policy {configured}"
    )]
    PolicyDiffers {
        /// Where the policy is named.
        location: String,
        /// Its digest.
        expected: String,
        /// The digest of what the configuration makes.
        configured: String,
    },
}

fn engine_names() -> String {
    EngineKind::ALL.map(EngineKind::name).join(", ")
}

impl From<AnswerRulesError> for ConfigError {
    fn from(error: AnswerRulesError) -> Self {
        Self::AnswerRules(error)
    }
}

impl ConfigError {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "config-unreadable",
            Self::Syntax(_) => "config-syntax",
            Self::Value { .. } => "config-value",
            Self::OutOfBounds { .. } => "config-out-of-bounds",
            Self::DuplicateId(_) => "config-duplicate-id",
            Self::MissingId(_) => "config-missing-id",
            Self::DuplicateName(_) => "config-duplicate-name",
            Self::DuplicateAddress(_) => "config-duplicate-address",
            Self::DuplicateKey { .. } => "config-duplicate-key",
            Self::NotAMember(_) => "config-not-a-member",
            Self::Quorum(_) => "config-no-quorum",
            Self::UnknownEngine(_) => "config-unknown-engine",
            Self::UnknownService { .. } => "config-unknown-service",
            Self::NotForDevelopment(_) => "config-not-for-development",
            Self::Policy(_) => "config-policy",
            Self::AnswerRules(_) => "config-value",
            Self::PolicyAnswers { error, .. } => error.code(),
            Self::PolicyRules { error, .. } => error.code(),
            Self::AnswersDiffer { .. } => "config-answers-differ",
            Self::PolicyDiffers { .. } => "config-policy-differs",
        }
    }
}
