//! The status of a replica, as `/status` serves it.

mod activity;
mod audience;
mod problems;
mod sequencer;

pub use activity::{Activity, CheckpointVotes, LastReport, RunningRehearsal};
pub use audience::{HIDDEN_VARIABLES, hide_variables};
pub use problems::Problem;
pub use quorate_system::warning::{Audience, ProgramWarning};
pub use sequencer::{SequencerDifference, SequencerInstance, SequencerReport};

use serde::{Deserialize, Serialize};

/// A replica's status, which `/status` serves and `quorate status` prints.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Status {
    /// This replica's id.
    pub replica: u16,
    /// Its name in the policy, which begins with its organisation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The number of replicas.
    pub replicas: u16,
    /// The chain's origin, `NAME/quorate/CHAIN/MODEL`.
    pub origin: String,
    /// How often the members have changed.
    #[serde(default)]
    pub epoch: u64,
    /// The IDs of the open proposals to change them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proposals: Vec<String>,
    /// The ordering engine (`pbft`).
    pub engine: String,
    /// The service's name (`kv`).
    pub service: String,
    /// The name of the chain's [`quorate_proof::Trust`]: `bft`, `hybrid` or `ring`.
    pub fault_model: String,
    /// Whether the policy's keys are for development.
    pub development: bool,
    /// Whether a request sent here would be ordered.
    pub ready: bool,
    /// The reason why the replica is not ready.
    pub reason: Option<String>,
    /// The reason's code, for `quorate explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason_code: Option<String>,
    /// What the operator must fix, although the replica may be ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// The engine's view.
    pub view: u64,
    /// The primary of that view.
    pub primary: u16,
    /// The last slot that this replica executed.
    pub height: u64,
    /// The number of slots above `height` that are known to be certified elsewhere.
    pub lag: u64,
    /// The other replicas, in order.
    pub peers: Vec<PeerStatus>,
    /// The newest certified head.
    pub last_head: Option<LastHead>,
    /// The replicas that signed something wrong, and those whose service instances gave no response
    /// or one that differs from the agreed one.
    pub divergent: Vec<DivergentReplica>,
    /// The evidence that the operator has acknowledged, which stays on record.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledged: Vec<DivergentReplica>,
    /// How far the agreed time is ahead of this replica's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreed_time_ahead_ms: Option<u64>,
    /// This replica's service instance, if the service is a separate program.
    #[serde(rename = "copy", default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceStatus>,
    /// The state of deployments. It is absent until the first version is proposed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment: Option<DeploymentStatus>,
    /// What the members and their instances are doing.
    #[serde(flatten)]
    pub activity: Activity,
    /// The policy's rules about responses, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<AnswerStatus>,
    /// The exchanges that the log retains, if retention is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogStatus>,
    /// Each replica's lane, if the engine lets every replica propose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lanes: Vec<LaneSummary>,
    /// The sites in order, if the engine has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<SiteStatus>,
    /// This replica's group, if the chain has groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The first entry of that group, if it comes from a split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_since: Option<u64>,
    /// The service's calls to other services, if it has an outbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outbox: Option<OutboxStatus>,
    /// For operators: the program's mail, once it has written any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mail: Option<MailStatus>,
    /// All groups, in order. `quorate status --output json` asks each group, and adds `answers` and
    /// `ready` (whether any of its gateways responds, or is ready), `error` (the code if none
    /// responds), `requests_per_second` (the growth of its log) and `version` (that of its program,
    /// which only a local development chain shows).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupGateways>,
    /// The status of layer 2, if the replica knows the sequencers' gateways.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer2: Option<Layer2Status>,
    /// The version of the software.
    pub version: String,
    /// This replica's operations listener, as a URL.
    pub operations: Option<String>,
    /// Whether reasons and the hashes of versions are left out, because the reader is no operator.
    /// A hash could confirm a guessed password. So `copy.version`, `copy.rules.first_version` and
    /// `deployment.version` are then absent, each accepted version is empty, and zeros follow
    /// `env-file-` and `bundle-` in `agree`. Reasons that quote nothing stay: a wrong clock, a
    /// stalled or full disk, and an expired certificate.
    #[serde(rename = "public", default)]
    pub is_public: bool,
}

/// The status of the lane in which one replica proposes.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LaneSummary {
    /// The replica that owns the lane.
    pub owner: u16,
    /// The lane's current view, or the view that it is changing to.
    pub view: u64,
    /// The lane's leader. It is absent during a view change.
    pub leader: Option<u16>,
    /// The number of the lane's batches and no-ops that the log has processed.
    pub batches: u64,
    /// The number of further batches that are ordered only after the lane has decided them.
    pub probation: u64,
}

/// The status of layer 2, as its sequencers report it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Layer2Status {
    /// The leader's name. It is absent if no sequencer claims to lead.
    pub leader: Option<String>,
    /// The leader's term.
    #[serde(rename = "epoch")]
    pub term: u64,
    /// Whether a standby also has every response.
    pub paired: bool,
    /// The number of filled positions.
    pub soft: u64,
    /// The number of positions that a quorum has executed.
    #[serde(rename = "final")]
    pub settled: u64,
    /// The size of the requests at the remaining positions.
    pub unposted_bytes: u64,
    /// How long the oldest of those requests has waited.
    pub oldest_pending_ms: u64,
    /// The sequencers.
    #[serde(rename = "members")]
    pub sequencers: Vec<SequencerStatus>,
}

/// The status of a sequencer of layer 2.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SequencerStatus {
    /// The sequencer's name in the policy.
    pub name: String,
    /// The URL of its gateway.
    pub url: String,
    /// `leading`, `standby` or a transitional role. It is absent if the sequencer does not respond.
    pub role: Option<String>,
    /// The reason why the sequencer's status could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl SequencerStatus {
    /// The `error` until the first attempt to reach the sequencer has ended.
    pub const NOT_ASKED: &str = "not asked yet";
}

/// The mail that waits at one member.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MailStatus {
    /// How many mails wait. Each recipient counts.
    pub waiting: u64,
    /// The age of the oldest of them.
    pub oldest_seconds: u64,
    /// How many mails of the last five days it has given up, and no member has noted as sent.
    pub given_up: u64,
    /// By replica id: how many mails of the last five days each member has noted as sent.
    pub sent: Vec<u64>,
    /// This member's last failure since its last success. It may quote the relay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The calls that wait in a service's outbox.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct OutboxStatus {
    /// The agreed destinations.
    pub destinations: Vec<DestinationStatus>,
    /// What was wrong with the response to the last poll.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ProgramWarning>,
}

/// The calls that wait for one destination.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DestinationStatus {
    /// The destination's name.
    pub name: String,
    /// How many calls the service lists, up to 128.
    pub listed: usize,
    /// For how long this replica has known the oldest of them.
    pub oldest_seconds: u64,
    /// Whether this operator adds credentials to its calls.
    #[serde(default)]
    pub credentials: bool,
    /// The last error of one of them, or else this replica's last failure since its last success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ProgramWarning>,
}

/// The exchanges that a replica's log retains.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LogStatus {
    /// The first entry whose request and response are retained.
    pub kept_from: u64,
    /// The days after which the replica erases a request, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erase_after_days: Option<u64>,
    /// The reason why the log retains more than is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The reason's code, for `quorate explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// The status of another replica, as this one sees it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PeerStatus {
    /// The peer's id.
    pub id: u16,
    /// Its name in the policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether the link to the peer is up.
    pub connected: bool,
    /// The URL of the peer's operations listener, if known.
    pub operations: Option<String>,
    /// The lowest round trip that a handshake with the peer has measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_ms: Option<u64>,
}

/// The newest certified head.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LastHead {
    /// The number of entries in the log.
    pub size: u64,
    /// The RFC 6962 root, in base64.
    pub root: String,
    /// The agreed time, in Unix milliseconds.
    pub time: u64,
}

/// The status of a replica's service instance.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct InstanceStatus {
    /// The instance's URL, or `private://ADDRESS:PORT` in a network of its own, which no client
    /// can reach. The public gets the configured `service` instead.
    pub url: String,
    /// `in-step`, `restoring`, `stopped` or `fenced`.
    #[serde(rename = "standing")]
    pub state: String,
    /// The log position of the next request to execute. It is absent if stopped or fenced.
    pub next: Option<u64>,
    /// About how long the replay of a restoring instance will still take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<u64>,
    /// Whether the program is restarting for a checkpoint or a deployment, or did so in the last 35
    /// s.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub switching: bool,
    /// The reason why the instance is not in step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The reason's code, for `quorate explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The program's version as 64 hex digits, if the replica runs the program itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The difference between replay and log that keeps the instance from serving, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub difference: Option<DifferenceStatus>,
    /// The status of the program's sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxStatus>,
    /// The rules of the program's version. Releases that know no such rules omit this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<ProgramRules>,
}

/// The rules under which a program runs, and what its checkpoints may lose.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ProgramRules {
    /// The names of the rules, as in `quorate deploy --agree`.
    pub agree: Vec<String>,
    /// The newest edition that this member's release knows.
    #[serde(default)]
    pub edition_max: u8,
    /// What is replaced in response bodies, as options of `quorate deploy`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replace: Vec<String>,
    /// The hash of the version that executed the start of the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_version: Option<String>,
    /// The hash of that version's files alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_files: Option<String>,
    /// At a replica: the entries between the running version's checkpoints, or 0 for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_entries: Option<u64>,
    /// At a replica: the entry before which its newest checkpoint or deployment was taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_checkpoint: Option<u64>,
    /// Whether the running version has any files.
    #[serde(default)]
    pub has_files: bool,
    /// At a replica: whether it sends decided versions to members that lack them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_versions: bool,
    /// What the operator should fix.
    pub warnings: Vec<ProgramWarning>,
}

impl ProgramRules {
    /// Whether the program runs with the mechanism `trace`.
    #[must_use]
    pub fn is_traced(&self) -> bool {
        self.agree.iter().any(|it| it == "trace")
    }

    /// Whether the program is known to run without `trace`. A version without any rules is old, and
    /// has warnings. Without both, the member has no version yet.
    #[must_use]
    pub fn lacks_trace(&self) -> bool {
        // A version without any rules has this warning, and a missing one does not.
        let is_old = self.warnings.iter().any(|warning| warning.code == "program-old-folder-rules");
        let is_known = !self.agree.is_empty() || is_old;
        is_known && !self.is_traced()
    }
}

/// The protections that the sandbox of a replica's program enforces on this system.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SandboxStatus {
    /// The kernel's Landlock ABI version, or 0 without Landlock.
    pub landlock_abi: u8,
    /// Whether the program's system calls are filtered.
    pub seccomp: bool,
    /// Whether the program has its own root directory and `/tmp`.
    pub namespaces: bool,
    /// The reason why namespaces are unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespaces_reason: Option<String>,
    /// The names of the enforced protections.
    pub enforced: Vec<String>,
    /// The protections that are not enforced.
    pub not_enforced: Vec<SandboxGap>,
    /// The restrictions on the program that would not apply with namespaces.
    pub restrictions: Vec<String>,
}

/// A protection that the sandbox does not enforce.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SandboxGap {
    /// The protection's name.
    pub name: String,
    /// The consequence, and what is needed to enforce the protection.
    pub reason: String,
}

/// The first unaccepted difference between an instance's replay and the log.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DifferenceStatus {
    /// The index of the entry that differs.
    pub entry: u64,
    /// The method of its request.
    pub method: String,
    /// The parts that differ: `status`, `headers`, `body` or `no-answer`.
    pub differs: Vec<String>,
    /// A description of the difference, which quotes neither request nor response.
    pub summary: String,
    /// The number of later entries that are also known to differ.
    pub later: u64,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The command that accepts all of these differences.
    pub accept: String,
    /// The replicas whose operators accept the first difference.
    pub accepted_by: Vec<u16>,
    /// The number of replicas that must accept it.
    pub needed: usize,
    /// The entry before which all acceptances have been counted.
    pub checked: u64,
}

/// Where a group takes requests.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupGateways {
    /// The group's name.
    pub name: String,
    /// The URLs of its gateways, the preferred one first.
    pub gateways: Vec<String>,
    /// Why this replica could not pass the last request on to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarding_error: Option<String>,
}

/// A site, as one replica sees it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SiteStatus {
    /// Its name.
    pub name: String,
    /// Its replicas.
    pub replicas: Vec<u16>,
    /// For another site: the replica that represents this one, and the one that represents it.
    pub representatives: Option<[u16; 2]>,
    /// For another site: the size of the log that it last signed.
    pub entries: Option<u64>,
    /// For how long too few of its replicas have been reachable, if they are too few.
    pub silent_ms: Option<u64>,
}

/// The agreed version of the service's program, and the approvals for the next one.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct DeploymentStatus {
    /// The number of deployments so far.
    pub count: u64,
    /// The version of the last deployment, as 64 hex digits.
    pub version: Option<String>,
    /// The log entry that decided that deployment.
    pub decided: Option<u64>,
    /// The versions that operators accept as the next one.
    pub accepted: Vec<AcceptedVersion>,
    /// The number of replicas that must accept the same version.
    pub needed: usize,
    /// With sites, the number of sites that must each supply an equal part of those replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_sites: Option<usize>,
}

/// The version that one replica's operator accepts.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AcceptedVersion {
    /// The replica.
    pub replica: u16,
    /// The version, as 64 hex digits. It is empty for the public.
    pub version: String,
}

/// The rules about a service's responses, which all replicas share. The names are those of the
/// configuration.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct AnswerStatus {
    /// Whether JSON bodies are canonicalised.
    pub canonical_json: bool,
    /// The response headers that are dropped.
    pub volatile_fields: Vec<String>,
    /// The additional request headers that are covered.
    pub request_fields: Vec<String>,
    /// The additional response headers that are covered.
    pub response_fields: Vec<String>,
}

/// A replica that provably diverged, or whose service instance differed or was silent.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DivergentReplica {
    /// The replica's id.
    pub id: u16,
    /// Evidence that a third party can check, or a pointer to it.
    pub evidence: serde_json::Value,
}
