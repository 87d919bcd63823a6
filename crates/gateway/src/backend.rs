//! What the gateway asks of the replica behind it: its questions, and the shapes of the answers.

use bytes::Bytes;
use quorate_proof::Policy;
use quorate_types::{Index, Proven, Refusal, Request};
use serde::{Deserialize, Serialize};
use std::{future::Future, path::PathBuf};

/// The replica, as the gateway sees it. A clone is a handle to the same replica.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Has the request ordered, executed and certified.
    ///
    /// May take for ever: the gateway gives up after `Limits::certify_timeout_ms` and drops the
    /// future, which must free what waited for the answer but never un-orders the request.
    ///
    /// # Errors
    /// A [`Refusal`] when the replica did not take the request: overloaded (503), not ready (503),
    /// a wrong client signature (401), the same key still running (409), a malformed request (400).
    fn submit(&self, request: Request) -> impl Future<Output = Result<Submitted, Refusal>> + Send;

    /// Reads something that the replica publishes, below `/.well-known/quorate/`.
    ///
    /// # Errors
    /// A [`Refusal`]: 404 for what is not there (yet), 403 for an exchange that the operator does
    /// not show, 503 while it cannot be read.
    fn fetch(&self, resource: Fetch) -> impl Future<Output = Result<Fetched, Refusal>> + Send;

    /// How the replica is.
    fn status(&self) -> impl Future<Output = Status> + Send;

    /// The policy that its proofs are of. Without one they keep a line for each cosignature.
    fn policy(&self) -> Option<&Policy> {
        None
    }
}

/// A certified answer and how long it took.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Submitted {
    /// The response with its proof.
    pub proven: Proven,
    /// For `Server-Timing`.
    pub timing: Timing,
}

/// Where the time of a request went, in microseconds. All zero for a retry answered from the log.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Timing {
    /// From submission to commit.
    pub order_us: u64,
    /// Execution of the request's slot.
    pub exec_us: u64,
    /// From execution to a quorum of cosignatures.
    pub sign_us: u64,
}

/// Something that a replica publishes.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Fetch {
    /// The policy text, the trust root.
    Policy,
    /// The C2SP tlog-proof text of an entry, with a head that covers it.
    Proof(Index),
    /// Request, response and salt of an entry, for callers whom the operator allows.
    Exchange(Index),
    /// What the state digest of the slot that ends with an entry holds of the engine's own state.
    Engine(Index),
    /// The newest certified head as a C2SP checkpoint.
    Checkpoint,
    /// A C2SP tile of hashes: `level` 0 to 63, tile number `n`, `width` 1 to 256 hashes, of which
    /// 256 make a full one.
    Tile {
        /// 0 holds leaf hashes, each level above one hash for 256 below.
        level: u8,
        /// Which tile of its level.
        n: u64,
        /// How many hashes of it; 256 for a full tile.
        width: u16,
    },
    /// A C2SP entry bundle: `width` entries (256: full) from entry `256 * n` on.
    Entries {
        /// Which bundle.
        n: u64,
        /// How many entries of it; 256 for a full bundle.
        width: u16,
    },
}

/// What was fetched.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Fetched {
    /// Its media type.
    pub content_type: &'static str,
    /// Its bytes.
    pub body: Bytes,
}

/// How a replica is: what `quorate status` prints and `/status` serves, by these names.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Status {
    /// This replica's number.
    pub replica: u16,
    /// How many replicas there are.
    pub replicas: u16,
    /// The chain's origin, `NAME/quorate/CHAIN/MODEL`.
    pub origin: String,
    /// The ordering engine (`pbft`).
    pub engine: String,
    /// The service's name (`kv`).
    pub service: String,
    /// `bft` or `hybrid`.
    pub fault_model: String,
    /// Whether the policy's keys are for development.
    pub development: bool,
    /// Whether a request sent here would be ordered.
    pub ready: bool,
    /// Why not, when not.
    pub reason: Option<String>,
    /// The reason's code, of which `quorate explain` tells more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason_code: Option<String>,
    /// The engine's view.
    pub view: u64,
    /// The replica that leads it.
    pub primary: u16,
    /// The last slot that this replica executed.
    pub height: u64,
    /// How many slots it knows to be certified elsewhere above its own height.
    pub lag: u64,
    /// The other replicas, in order.
    pub peers: Vec<Peer>,
    /// The newest certified head.
    pub last_head: Option<LastHead>,
    /// Replicas that signed something wrong, with the evidence, and those whose instances of the
    /// service answered otherwise than was agreed on, or not at all.
    pub divergent: Vec<Divergent>,
    /// Evidence that the operator has seen to, which stays on record.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledged: Vec<Divergent>,
    /// By how many milliseconds the time that the replicas agreed on is ahead of this one's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreed_time_ahead_ms: Option<u64>,
    /// This replica's instance of the service, where that runs outside.
    #[serde(rename = "copy", default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceStatus>,
    /// New versions of the service's program; none before the first was proposed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment: Option<DeploymentStatus>,
    /// The rules about answers that the policy holds; none where it says nothing of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<AnswerStatus>,
    /// What the log keeps of requests and answers, where that is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogStatus>,
    /// Each replica's lane, where every replica proposes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lanes: Vec<Lane>,
    /// How layer 2 is, where the replica knows its members' gateways.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer2: Option<Layer2Status>,
    /// The version of the software.
    pub version: String,
    /// This replica's operations listener, as a URL.
    pub operations: Option<String>,
}

/// The lane in which one replica proposes.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Lane {
    /// Whose it is.
    pub owner: u16,
    /// The view that it is in, or on its way to.
    pub view: u64,
    /// Who leads it; none while its view changes.
    pub leader: Option<u16>,
    /// How many of its batches and no-ops the log has passed.
    pub batches: u64,
    /// How many more are ordered only after the lane has decided on them.
    pub probation: u64,
}

/// How layer 2 is, by its members' own word.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Layer2Status {
    /// The name of who leads; none where nobody says so.
    pub leader: Option<String>,
    /// The leader's run.
    #[serde(rename = "epoch")]
    pub epoch: u64,
    /// Whether a standby has every answer, too.
    pub paired: bool,
    /// How many places are filled.
    pub soft: u64,
    /// How many of them a quorum executed.
    #[serde(rename = "final")]
    pub settled: u64,
    /// How many bytes the requests in the others have.
    pub unposted_bytes: u64,
    /// For how many milliseconds the oldest of them waits.
    pub oldest_pending_ms: u64,
    /// The members.
    #[serde(rename = "members")]
    pub members: Vec<SequencerStatus>,
}

/// A member of layer 2.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SequencerStatus {
    /// Its name in the policy.
    pub name: String,
    /// Its gateway.
    pub url: String,
    /// What it does: `leading`, `standby` or something in between; none where it does not answer.
    pub role: Option<String>,
}

/// What a replica's log keeps of requests and answers.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LogStatus {
    /// The first entry whose request and answer are kept.
    pub kept_from: u64,
    /// Why more is kept than the configuration says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The reason's code, of which `quorate explain` tells more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// Another replica, as this one sees it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Peer {
    /// Its number.
    pub id: u16,
    /// Whether a link to it is up.
    pub connected: bool,
    /// Its operations listener as a URL, where known.
    pub operations: Option<String>,
}

/// The newest certified head.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LastHead {
    /// How many entries the log has.
    pub size: u64,
    /// The RFC 6962 root, in base64.
    pub root: String,
    /// The agreed time, in Unix milliseconds.
    pub time: u64,
}

/// A replica's instance of a service that runs outside.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InstanceStatus {
    /// Where it is.
    pub url: String,
    /// `in-step`, `restoring`, `stopped` or `fenced`.
    #[serde(rename = "standing")]
    pub standing: String,
    /// The place of the log before which it executed every request; none if stopped or fenced.
    pub next: Option<u64>,
    /// Why it is out of step; none while it is in step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The code of that reason, for `quorate explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The version of its program, where the replica runs that itself: 64 hex digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// How its replay differs from the log, while that keeps it from serving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub difference: Option<DifferenceStatus>,
    /// What the sandbox of that program enforces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxStatus>,
}

/// What the sandbox of a replica's program enforces on its system.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SandboxStatus {
    /// The kernel's Landlock ABI; 0 without Landlock.
    pub landlock_abi: u8,
    /// Whether the program's system calls are filtered.
    pub seccomp: bool,
    /// Whether the program has a root and a `/tmp` of its own.
    pub namespaces: bool,
    /// Why not, when not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespaces_reason: Option<String>,
    /// The names of the protections that hold.
    pub enforced: Vec<String>,
    /// Those that do not.
    pub not_enforced: Vec<SandboxGap>,
    /// What the program cannot do here that it can do with namespaces.
    pub restrictions: Vec<String>,
}

/// A protection that does not hold.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SandboxGap {
    /// Its name.
    pub name: String,
    /// What follows from that, and what it would take.
    pub reason: String,
}

/// The first entry that an instance's replay answers differently, and that is not accepted.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DifferenceStatus {
    /// The entry.
    pub entry: u64,
    /// The method of its request.
    pub method: String,
    /// The parts that differ: `status`, `headers`, `body` or `no-answer`.
    pub differs: Vec<String>,
    /// How they differ, without quoting the request or an answer.
    pub summary: String,
    /// How many later entries are known to differ too.
    pub later: u64,
    /// How many attempts have failed.
    pub attempts: u32,
    /// The command that accepts all of these differences.
    pub accept: String,
    /// The replicas whose operators accept the first one.
    pub accepted_by: Vec<u16>,
    /// How many must accept it.
    pub needed: usize,
    /// Acceptances before this entry are counted.
    pub checked: u64,
}

/// The differences that an operator accepts, as it gives them to its replica.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NewAcceptance {
    /// The entry whose answer may differ.
    pub entry: u64,
    /// The parts that may differ, separated by commas.
    pub differs: String,
    /// The last of the later entries that may differ in the same parts.
    pub through: u64,
    /// The methods of those later entries.
    pub methods: Vec<String>,
    /// What their paths begin with.
    pub path: String,
    /// A signature by the replica's vote key, as in [`NewVersion`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

/// What became of a [`NewAcceptance`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RecordedAcceptance {
    /// The entry of the log that holds it.
    pub entry: u64,
}

/// Which version of the service's program the replicas agreed on, and who accepts the next one.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct DeploymentStatus {
    /// How many deployments there were.
    pub count: u64,
    /// The version that the last one brought: 64 hex digits.
    pub version: Option<String>,
    /// The entry of the log that decided it.
    pub decided: Option<u64>,
    /// What replicas' operators accept as the next version.
    pub accepted: Vec<AcceptedVersion>,
    /// How many have to accept the same.
    pub needed: usize,
}

/// What one replica's operator accepts.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AcceptedVersion {
    /// The replica.
    pub replica: u16,
    /// The version: 64 hex digits.
    pub version: String,
}

/// A version of the service's program, as an operator gives it to the own replica.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NewVersion {
    /// Its command line.
    pub run: String,
    /// The folder of its files, which the replica must be able to read.
    pub files: Option<PathBuf>,
    /// `copy.ready_output` for this version, in place of the configured text. Empty for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_output: Option<String>,
    /// `copy.start_wait_ms` for this version, in place of the configured wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_wait_ms: Option<u64>,
    /// Whether the operator accepts it. Else the replica only takes it in.
    pub accept: bool,
    /// By the replica's vote key, so that nobody else on the machine speaks for the operator; not
    /// needed in development clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

/// What became of a [`NewVersion`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct TakenVersion {
    /// Its name, a hash over command line and files: 64 hex digits.
    pub version: String,
    /// Whether the replica did not have it before.
    pub is_new: bool,
    /// Whether it is the version that the service runs, or one of the log that this replica lacked.
    pub is_running: bool,
}

/// Rules about a service's answers, which all members share, by the names that they have in a
/// replica's configuration.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct AnswerStatus {
    /// Whether JSON contents are put into one spelling.
    pub canonical_json: bool,
    /// Response fields that are dropped.
    pub volatile_fields: Vec<String>,
    /// Further request fields that are covered.
    pub request_fields: Vec<String>,
    /// Further response fields that are covered.
    pub response_fields: Vec<String>,
}

/// A replica that provably diverged.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Divergent {
    /// Its number.
    pub id: u16,
    /// What convinces a third party, or names where it lies.
    pub evidence: serde_json::Value,
}
