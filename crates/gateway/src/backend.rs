//! The interface from a gateway to its replica.

use crate::Status;
use bytes::Bytes;
use quorate_proof::repeated::Withheld;
use quorate_proof::{GroupId, Policy, ReadKind};
use quorate_types::{Index, Proven, Refusal, Request};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

/// The replica behind a gateway. A clone is a handle to the same replica.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Submits a request to be ordered, executed and certified.
    ///
    /// The future may never complete. The gateway drops it after `Limits::certify_timeout_ms`.
    /// Dropping it must free the state that waits for the response, but never cancels the request.
    ///
    /// # Errors
    /// A [`Refusal`] if the replica does not accept the request: it is overloaded or not ready
    /// (503), the client's signature is wrong (401), a request with the same key is in progress
    /// (409), or the request is malformed (400).
    fn submit(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<TimedResponse, Refusal>> + Send;

    /// Answers a read without ordering it, with a read proof. After `None`, it is submitted.
    fn read(
        &self,
        _request: &Request,
        _kind: ReadKind,
    ) -> impl Future<Output = Option<Proven>> + Send {
        std::future::ready(None)
    }

    /// Reads a resource that the replica publishes under `/.well-known/quorate/`.
    ///
    /// # Errors
    /// A [`Refusal`]: 404 if the resource does not exist (yet), 403 for an exchange that the
    /// operator does not publish, 503 if it cannot be read now.
    fn fetch(
        &self,
        resource: Resource,
    ) -> impl Future<Output = Result<ResourceBody, Refusal>> + Send;

    /// Completes once [`Resource::Checkpoint`] has more than this many entries, which may be never.
    fn wait_for_head(&self, _size: u64) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Returns when the instances last executed requests, or when their restart for a checkpoint or
    /// a deployment ends at the latest. A request's timeout counts from then.
    fn busy_until(&self) -> Option<std::time::Instant> {
        None
    }

    /// Returns whether this proves that a request was not executed, and a full slot was the cause.
    fn was_withheld(&self, _proven: &Proven) -> bool {
        false
    }

    /// Returns the replica's status.
    fn status(&self) -> impl Future<Output = Status> + Send;

    /// Returns the policy for the replica's proofs. Without it, the gateway cannot compact a
    /// proof's cosignatures into one line.
    fn policy(&self) -> Option<Arc<Policy>> {
        None
    }

    /// Returns a response's proof with one signature for all cosigners, if the replica can build
    /// that.
    fn aggregate(&self, _proof: &str) -> impl Future<Output = Option<String>> + Send {
        std::future::ready(None)
    }

    /// Returns the group that must serve a request, unless this replica does.
    ///
    /// # Errors
    /// A [`Refusal`] if no group may serve it.
    fn route(&self, _request: &Request) -> Result<Option<GroupId>, Refusal> {
        Ok(None)
    }

    /// Gets a verified response from the group that [`Self::route`] named. The implementation needs
    /// its own timeout. `hops` counts the gateways that have passed the request on, with this one.
    ///
    /// # Errors
    /// A [`Refusal`] if no verified response arrived.
    fn forward(
        &self,
        group: GroupId,
        _request: Request,
        _hops: u8,
        _read: Option<ReadKind>,
    ) -> impl Future<Output = Result<Proven, Refusal>> + Send {
        std::future::ready(Err(
            crate::codes::GROUP_WRONG.refusal(format!("ask a gateway of {group}"))
        ))
    }
}

/// A certified response, and how long it took.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TimedResponse {
    /// The response with its proof.
    pub proven: Proven,
    /// The values for `Server-Timing`.
    pub timing: Timing,
}

/// The duration of each stage of a request. All are zero for a retry answered from the log.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Timing {
    /// The time from submission to commit.
    pub order_us: u64,
    /// The time to execute the request's slot.
    pub exec_us: u64,
    /// The time from execution until a quorum has cosigned.
    pub sign_us: u64,
}

/// Identifies a resource that a replica publishes.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Resource {
    /// The text of the policy, which is the root of trust.
    Policy,
    /// The policies of all epochs, with the proofs between them.
    Policies,
    /// The same with only the proofs that a client of one group needs.
    PoliciesOf(GroupId),
    /// The open changes of members.
    Proposals,
    /// The signed list of the replicas' link addresses and TLS keys, for sequencers.
    Peers,
    /// The C2SP tlog-proof text of an entry, with a head that covers it.
    Proof(Index),
    /// The request, response and salt of an entry, for callers that the operator allows.
    Exchange(Index),
    /// The engine's part of the state digest, for the slot that ends with this entry.
    Engine(Index),
    /// The newest certified head as a C2SP checkpoint.
    Checkpoint,
    /// A C2SP tile of hashes.
    Tile {
        /// The level, 0 to 63. Level 0 has leaf hashes. Each higher hash covers 256 below it.
        level: u8,
        /// The tile's number within its level.
        n: u64,
        /// The number of hashes, from 1 to 256 for a full tile.
        width: u16,
    },
    /// A C2SP entry bundle, which starts at entry `256 * n`.
    Entries {
        /// The bundle's number.
        n: u64,
        /// The number of entries, which is 256 for a full bundle.
        width: u16,
    },
}

/// The body of a published resource.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ResourceBody {
    /// The media type.
    pub content_type: &'static str,
    /// The bytes.
    pub body: Bytes,
}

/// An operator's request to its replica to accept differences.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NewAcceptance {
    /// The entry whose response may differ.
    pub entry: u64,
    /// The parts that may differ, separated by commas.
    pub differs: String,
    /// The last of the later entries that may differ in the same parts.
    pub through: u64,
    /// The methods of those later entries.
    pub methods: Vec<String>,
    /// The prefix of their paths.
    pub path: String,
    /// A signature by the replica's vote key, as in [`NewVersion`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

/// The result of a [`NewAcceptance`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RecordedAcceptance {
    /// The log entry that records the acceptance.
    pub entry: u64,
}

/// The JSON body of `POST /deploy` at the operations listener, which `quorate deploy` sends. The
/// response is a [`StagedVersion`]. With `accept`, the replica rehearses first, without a time
/// limit. A refusal has a code such as `deploy-drops-data`, `deploy-not-starting`,
/// `deploy-untested`, `deploy-missing` or `deploy-outdated`. With `again`, `run` must be empty, and
/// `files` and the readiness settings absent.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NewVersion {
    /// The program's command line.
    pub run: String,
    /// The directory with the program's files, which the replica must be able to read.
    pub files: Option<PathBuf>,
    /// The archive with the root whose hash `run` names. The replica must be able to read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root: Option<PathBuf>,
    /// The file with the variables whose hash `run` names. The replica must be able to read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env_file: Option<PathBuf>,
    /// The file with the bundle whose hash `run` names. The replica must be able to read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<PathBuf>,
    /// The archives of the further images that `run` names. The replica must be able to read them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, PathBuf>,
    /// The texts of the dump scripts whose hashes `run` names, unless they are built in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scripts: Vec<String>,
    /// Overrides `copy.ready_output` for this version. An empty text disables it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_output: Option<String>,
    /// Overrides `copy.start_wait_ms` for this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_wait_ms: Option<u64>,
    /// Asks for a copy of the running version, instead of `run` and `files`. This is the hash that
    /// the copy must have, or empty for the first operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub again: Option<String>,
    /// The files and folders that may go or be hidden, although the program seems to use them as
    /// data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discard: Vec<String>,
    /// The first lines of `run` under which other members run the program. They only help to find
    /// a decided version by its hash, so no signature covers them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hints: Vec<String>,
    /// Whether to vote without first keeping what the running version did at its start, and even if
    /// the replica lacks a decided version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchecked: bool,
    /// Whether the operator accepts the version. Otherwise the replica only stores it.
    pub accept: bool,
    /// A signature by the replica's vote key or the sequencer's seal key, so that other users of
    /// the machine cannot act as the operator. Development clusters do not need it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

impl NewVersion {
    /// How many [`Self::hints`] a replica tries.
    pub const HINTS_MAX: usize = 4;

    /// The most bytes of one hint. A Byzantine member chooses what its status shows.
    pub const HINT_BYTES_MAX: usize = 40 << 10;
}

/// Returns the refusal for a retry that may be another client's request. It names no value.
#[must_use]
pub fn withheld_refusal(cause: &Withheld) -> Refusal {
    let header = match cause {
        Withheld::Credentials(_first) => "Authorization or Cookie",
        Withheld::Header(name) => name,
    };
    crate::codes::ANSWER_WITHHELD.refusal(format!(
        "a request with this Idempotency-Key has taken effect, but had another {header}; a retry \
         must repeat its credentials, unless its random key begins with `secret-`"
    ))
}

/// The result of a [`NewVersion`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct StagedVersion {
    /// The version: a hash of the command line and the files, as 64 hex digits.
    pub version: String,
    /// Whether the replica did not have it before.
    pub is_new: bool,
    /// Whether the service runs this version, or the log names it and this replica lacked it.
    pub is_running: bool,
    /// Whether accepting it takes back this operator's acceptance of another version.
    #[serde(default)]
    pub withdraws: bool,
    /// What a switch to it would remove from the program's folder.
    #[serde(default)]
    pub removes: RemovedFiles,
    /// For a version from a Compose file: what it changes, without any secret value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
    /// The changed variables among those that a database reads only at its first start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_passwords: Vec<String>,
    /// What becomes of the running version's start, if that version had executed no request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<UnusedStart>,
    /// What the rehearsal before the replica's vote has shown, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rehearsal: Option<Rehearsal>,
    /// If `again` is a vote for a checkpoint: the votes so far, or else the last entry before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<crate::DeploymentStatus>,
    /// If the version has an operators' command: what is known of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<CommandRun>,
}

/// An operators' command at one replica.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct CommandRun {
    /// The number of its deployment.
    pub number: u64,
    /// Its exit status, if it has run here and its output is still there.
    pub status: Option<u8>,
    /// The end of that output.
    pub output: String,
    /// Whether more came before that.
    pub is_cut: bool,
}

/// A rehearsal after which the replica has voted.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Rehearsal {
    /// How many requests still show written data after the switch.
    pub requests: u64,
    /// Why the data could not be checked, if it could not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub untested: Option<String>,
    /// What was left out, or has changed without counting as a loss.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// What has failed, but is no reason to refuse this deployment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<crate::ProgramWarning>,
}

/// What becomes of the start of a version that has executed no request, and of its migrations.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnusedStart {
    /// The replica has ordered a request, so the start stays.
    Kept,
    /// It is dropped, because the deployment returns to the version that served last.
    TakenBack,
    /// It is dropped, because the version does not run.
    Failed,
    /// It is dropped, because the operator has passed `--unchecked`.
    Unchecked,
}

/// The files of the running version that a new one lacks, and that the program has not changed.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct RemovedFiles {
    /// Their number.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
    /// The paths of the first few.
    pub first: Vec<String>,
}
