//! `quorate.toml`: the one source of truth about a replica and its cluster.
//!
//! [`ConfigFile`] is the text, field by field, and the source of `docs/configuration.md`.
//! [`Config`] is made from it by [`Config::load`] alone, and holds only what can work: a committee
//! that forms a quorum, members with distinct names and keys, addresses that parse. Nothing later
//! checks any of that again.

mod counter;
mod error;
mod instance;
mod layer2;
mod log;
mod public_urls;
mod replay_table;
mod service;

pub use counter::counter_lock_beside;
pub use error::ConfigError;
pub use instance::{InstancePlan, InstanceTable, PROGRAM, RestoreMode, is_outside};
pub use log::LogTable;
pub use replay_table::chain_limits;
pub use service::service_named;

use crate::{
    answers::AnswerRules,
    member::{Member, MemberFile, parse_members},
};
use quorate_gateway::{Limits, TlsFiles};
use quorate_host::{
    Reset, ReviewPlan, Rules,
    program::{ProgramPlan, versions::Versions},
};
use quorate_ledger::Owner;
use quorate_proof::{
    ChainRules, Origin, Policy, PublicUrl, digest_value, flat_policy,
    receipt::{LayerMember, layer_lines},
    sha256,
};
use quorate_protocol::EngineKind;
use quorate_types::{Chain, Committee, Digest, ReplicaId, plain_text};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

/// The most bytes of one frame on a link between replicas. It limits `ordering.window`.
pub const FRAME_BYTES_MAX: usize = 24 << 20;

/// The highest `copy.start_wait_ms`.
pub const START_WAIT_MS_MAX: u64 = 3_600_000;

/// The file in `keys/` that shows that the keys have voted.
pub(crate) const VOTED_FILE: &str = "voted.txt";

/// The text of `quorate.toml`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// The chain: sixteen lower-case hex digits, the same at all members, drawn by `init`.
    pub chain: String,
    /// NAME, the public authority that all replicas serve. It stands in every proof. A name that
    /// ends in `.localhost` is for development.
    pub name: String,
    /// Unix milliseconds at which the chain begins: the time of its first entry, the same at all
    /// members.
    pub genesis_ms: u64,
    /// The rules by which requests are admitted, executed and written down, the same at all members
    /// and fixed with the chain. A chain that names none has the first.
    #[serde(default = "default_rules", skip_serializing_if = "is_default_rules")]
    pub rules: u32,
    /// Which member this replica is, from 0.
    pub replica: u16,
    /// The ordering engine: `pbft`, or `dqpbft`, in which every replica proposes. With a trusted
    /// counter beside each replica, which makes 2f+1 of them enough (docs/trusted-counters.md), the
    /// same are called `hybster` and `dqhybster`; and `linear-hybster` and `destiny` where votes go
    /// through a collector, for many replicas. `cometbft` is a program beside each replica, which
    /// listens at the port 100 above that of `listen.replica`. All replicas of a cluster have the
    /// same, for ever.
    #[serde(default = "default_engine")]
    pub engine: String,
    /// The service: `kv`, `cart`, a name under which the binary that runs the replica brings a
    /// service in Rust, `program` for an HTTP program that this replica runs an instance of (`run`
    /// in `[copy]`), or `http://HOST:PORT` of an instance that runs beside it.
    #[serde(default = "default_service")]
    pub service: String,
    /// Whether this is a cluster for development, with fault injection on its operations
    /// listeners and exchanges open to everyone. NAME must then end in `.localhost`.
    #[serde(default)]
    pub development: bool,
    /// Whether the members made their files by themselves (`init --member`), which gives no replica
    /// a vote log. One that finds none then asks all others whether this is the first start, for
    /// which all must be up, or a lost disk. The same at all members.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bootstrap: bool,
    /// The members of layer 2, who may lead as its sequencers, each as `NAME KEY` with the key in
    /// hex; the same at all members, and fixed with the chain. With them, requests are executed in
    /// the order of a sequencer, and those that reach a gateway of a replica wait for it. An empty
    /// list is a chain without layer 2.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layer2: Vec<String>,
    /// The gateways of those members, as `http://HOST:PORT`, in the same order. The replica asks
    /// them how they are and shows it to its operator; nothing else depends on them. Each
    /// operator's own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sequencers: Vec<String>,
    /// Further authorities under which clients may reach a gateway, beside NAME; a request for any
    /// other is answered 421.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The URLs under which clients reach the service, such as `https://shop.example`, the usual
    /// one first; the same at all members. The service sees the one that a client used as its own,
    /// in `Host`, `Forwarded` and `X-Forwarded-Host`, `-Port` and `-Proto`. An empty list is NAME
    /// and the members' gateways, by IP address and by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_urls: Vec<String>,
    /// Web origins, such as `https://app.example`, whose pages may send requests and read answers
    /// (CORS). `*` is all of them: a page gets nothing that another client would not get, and
    /// browsers send no cookies along. An empty list is none. Each operator's own.
    #[serde(default = "default_cors_origins")]
    pub cors_origins: Vec<String>,
    /// The user as which the trusted counter runs, where the engine has one. A replica that is not
    /// root starts it through `sudo` (docs/trusted-counters.md). Each operator's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counter_user: Option<String>,
    /// The socket of a trusted counter that runs on its own (`quorate counter --socket`), relative
    /// to this file. The replica then starts none. Each operator's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counter_socket: Option<PathBuf>,
    /// The key file of that counter's identity (`quorate keygen --counter`), which its user alone
    /// should be able to read; relative to this file. Each operator's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counter_identity: Option<PathBuf>,
    /// The public halves of all counters' identities in hex, in the order of `members`; the same at
    /// all members. Without them each replica is believed that a new key is its counter's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counter_identities: Vec<String>,
    /// The folder of this replica's private keys, relative to this file.
    #[serde(default = "default_keys")]
    pub keys: PathBuf,
    /// The folder of everything else that this replica keeps, relative to this file. Removing it
    /// is a lost disk.
    #[serde(default = "default_data")]
    pub data: PathBuf,
    /// The policy that this replica was made for, relative to this file. What `members` and
    /// `[copy]` make must be this very text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<PathBuf>,
    /// Where this replica listens.
    pub listen: ListenTable,
    /// The gateway's certificate. Without it the gateway speaks plain HTTP, which `quorate start`
    /// refuses beyond the loopback unless it is told `--insecure-http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsTable>,
    /// How requests are ordered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ordering: OrderingTable,
    /// When snapshots are taken.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshots: SnapshotsTable,
    /// What is kept of the log.
    #[serde(default, skip_serializing_if = "is_default")]
    pub log: LogTable,
    /// What the gateway accepts, waits for and holds at most.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Limits,
    /// The instance of the service, where that is a URL.
    #[serde(rename = "copy", default, skip_serializing_if = "is_default")]
    pub instance: InstanceTable,
    /// All replicas, this one included, ids from 0 without gaps.
    pub members: Vec<MemberFile>,
}

/// Where a replica listens, each as `IP:PORT`.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ListenTable {
    /// HTTP for clients.
    pub gateway: SocketAddr,
    /// HTTP for operators: `/livez`, `/readyz`, `/metrics`, `/status`, `/ui`. Keep it on loopback.
    pub operations: SocketAddr,
    /// Links from the other replicas.
    pub replica: SocketAddr,
}

/// The operator's certificate, of any authority. Both files are looked at every two seconds: what
/// is renewed is used from the next connection on, and what cannot be used is refused with a
/// warning while the old certificate stays.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TlsTable {
    /// The certificate and those that lead from it to its authority, in PEM; relative to this file.
    pub certificate: PathBuf,
    /// Its private key, in PEM; relative to this file. Not one of the replica's own keys.
    pub key: PathBuf,
}

/// How requests are ordered. The same at all members.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct OrderingTable {
    /// How many slots may be in progress above the stable one.
    pub window: u64,
    /// The most requests in one slot.
    pub batch_requests_max: usize,
    /// The most bytes of requests in one slot; one larger request goes alone.
    pub batch_bytes_max: usize,
    /// How many slots the primary has in progress at most, but for full ones. Requests wait 40 ms
    /// for one in progress, and, while none is, for as many others as the last one had: for twice
    /// as long as it took, 50 ms at most.
    pub pipeline: usize,
    /// The most requests that wait to be ordered; above it gateways answer 503.
    pub waiting_max: usize,
    /// Milliseconds after which a primary that orders nothing is suspected; doubled at each view
    /// change without progress.
    pub view_timeout_ms: u64,
    /// For tests, in development clusters: for how many entries an idempotency key is remembered,
    /// in place of 600,000. It is written into the policy, so set it before the first start, and
    /// leave `policy` out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_window: Option<u64>,
    /// For tests, in the same way: how many signed requests the replay table holds, in place of
    /// 1,048,576.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_table_max: Option<u64>,
}

impl Default for OrderingTable {
    fn default() -> Self {
        Self {
            window: 128,
            batch_requests_max: 512,
            batch_bytes_max: 2 << 20,
            pipeline: 8,
            waiting_max: 16_384,
            view_timeout_ms: 800,
            key_window: None,
            replay_table_max: None,
        }
    }
}

impl OrderingTable {
    /// [`Self::view_timeout_ms`].
    #[must_use]
    pub fn view_timeout(&self) -> Duration {
        Duration::from_millis(self.view_timeout_ms)
    }
}

/// When snapshots are taken. The same at all members.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotsTable {
    /// Bytes of requests executed between two snapshots, at least.
    pub every_bytes: u64,
    /// Entries from which on a replica that lags installs a snapshot instead of executing them.
    pub install_lag: u64,
}

impl Default for SnapshotsTable {
    fn default() -> Self {
        Self { every_bytes: 32 << 20, install_lag: 20_000 }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn default_rules() -> u32 {
    ChainRules::default().number()
}

fn is_default_rules(rules: &u32) -> bool {
    *rules == default_rules()
}

fn default_engine() -> String {
    "pbft".to_owned()
}

pub(crate) fn default_cors_origins() -> Vec<String> {
    vec!["*".to_owned()]
}

fn default_service() -> String {
    "kv".to_owned()
}

fn default_keys() -> PathBuf {
    "keys".into()
}

fn default_data() -> PathBuf {
    "data".into()
}

/// A configuration that was checked. See the module.
#[derive(Clone, Debug)]
pub struct Config {
    file: ConfigFile,
    folder: PathBuf,
    chain: Chain,
    rules: ChainRules,
    engine: EngineKind,
    committee: Committee,
    members: Vec<Member>,
    policy: Policy,
    layer2: Vec<LayerMember>,
    counter_identities: Vec<quorate_types::PublicKey>,
    instance: Option<InstancePlan>,
    public_urls: Vec<PublicUrl>,
}

/// A text as it was written, however an editor saved it since.
pub(crate) fn read_text(path: &Path) -> Result<String, ConfigError> {
    let bytes = std::fs::read(path).map_err(|error| unreadable(path, &error))?;
    plain_text(&bytes).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, reason: &dyn fmt::Display) -> ConfigError {
    ConfigError::Unreadable { path: path.to_owned(), reason: reason.to_string() }
}

impl Config {
    /// Reads and checks a file.
    ///
    /// # Errors
    /// [`ConfigError`]: the first thing in it that cannot work.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = read_text(path)?;
        let path = std::path::absolute(path).map_err(|error| unreadable(path, &error))?;
        let folder = path.parent().unwrap_or(Path::new("/")).to_owned();
        let config = Self::parse(&text, folder)?;
        config.check_policy()?;
        Ok(config)
    }

    /// Compares the policy that this configuration makes with the one that it names.
    fn check_policy(&self) -> Result<(), ConfigError> {
        let Some(name) = &self.file.policy else { return Ok(()) };
        let path = self.folder.join(name);
        let text = read_text(&path)?;
        if text == self.policy.text() {
            return Ok(());
        }
        ChainRules::of_policy(&text)
            .map_err(|error| ConfigError::PolicyRules { path: path.clone(), error })?;
        let answers = AnswerRules::of_policy(&text)
            .map_err(|error| ConfigError::PolicyAnswers { path: path.clone(), error })?;
        let location = path.display().to_string();
        Err(self.mismatch_error(location, &sha256(text.as_bytes()), Some(&answers)))
    }

    /// Compares the policy that this configuration makes with the one that entry 0 of the log
    /// names. Of that one only the digest is known; a policy without rules about answers is
    /// recognised by it.
    pub fn check_genesis(&self, expected: &Digest) -> Result<(), ConfigError> {
        if *expected == self.policy.digest() {
            return Ok(());
        }
        let no_rules = AnswerRules::default();
        let plain_policy = build_policy(
            &self.file,
            self.chain,
            self.rules,
            self.committee,
            &self.members,
            &no_rules,
            &self.layer2,
        )?;
        let answers = (plain_policy.digest() == *expected).then_some(&no_rules);
        Err(self.mismatch_error("what entry 0 of the log names".to_owned(), expected, answers))
    }

    fn mismatch_error(
        &self,
        location: String,
        expected: &Digest,
        answers: Option<&AnswerRules>,
    ) -> ConfigError {
        let configured = self.file.instance.answers();
        match answers.filter(|answers| **answers != configured) {
            Some(answers) => ConfigError::AnswersDiffer {
                policy: answers.to_string(),
                configured: configured.to_string(),
            },
            None => ConfigError::PolicyDiffers {
                location,
                expected: digest_value(expected),
                configured: digest_value(&self.policy.digest()),
            },
        }
    }

    /// Checks a text; `folder` is what its paths are relative to.
    ///
    /// # Errors
    /// [`ConfigError`]: the first thing in it that cannot work.
    pub fn parse(text: &str, folder: PathBuf) -> Result<Self, ConfigError> {
        let syntax =
            |error: toml::de::Error| ConfigError::Syntax(error.to_string().trim_end().to_owned());
        let mut file: ConfigFile = toml::from_str(text).map_err(syntax)?;
        let table: toml::Table = toml::from_str(text).map_err(syntax)?;
        let is_set = |name: &str| table.get("limits").and_then(|limits| limits.get(name)).is_some();
        if ChainRules::of_number(file.rules) == Some(ChainRules::V2) {
            let (body_max, limits) = (body_bytes_max(&file), &mut file.limits);
            if !is_set("body_bytes_max") {
                limits.body_bytes_max = body_max;
            }
            if !is_set("in_flight_body_bytes_max") {
                limits.in_flight_body_bytes_max =
                    16 * limits.body_bytes_max.clamp(4 << 20, 16 << 20);
            }
            layer2::raise_body_limits(&mut file);
        }
        Self::check(file, folder)
    }

    /// Checks what a file says; `folder` is what its paths are relative to.
    ///
    /// # Errors
    /// [`ConfigError`]: the first thing in it that cannot work.
    pub fn check(file: ConfigFile, folder: PathBuf) -> Result<Self, ConfigError> {
        let chain = Chain::parse(&file.chain.to_ascii_lowercase())
            .map_err(|_| invalid("chain", &file.chain, "sixteen lower-case hex digits"))?;
        let rules = ChainRules::of_number(file.rules)
            .ok_or_else(|| invalid("rules", file.rules.to_string(), "1 or 2 in this build"))?;
        check_name(&file.name)?;
        if file.bootstrap && rules == ChainRules::V1 {
            let reason = "only where `rules` is 2 or more: earlier releases do not know it";
            return Err(invalid("bootstrap", "true", reason));
        }
        if file.development && !is_development_name(&file.name) {
            return Err(ConfigError::NotForDevelopment(file.name));
        }
        let Some(engine) = EngineKind::named(&file.engine) else {
            return Err(ConfigError::UnknownEngine(file.engine));
        };
        let instance = instance::instance_plan(&file, &folder)?;
        if instance.is_none() && !quorate_service::services::is_name(&file.service) {
            let reason = "the name of a service, or http://HOST:PORT of an HTTP program";
            return Err(invalid("service", file.service, reason));
        }
        public_urls::check_aliases(&file.aliases)?;
        public_urls::check_origins(&file.cors_origins)?;
        let public_urls = public_urls::resolve(&file)?;
        check_listen(&file.listen)?;
        check_bounds(&file)?;
        file.log.check(&quorate_replica::Limits::of(rules), file.development)?;
        let members = parse_members(&file.members)?;
        // parse_members refuses more members than an id can name.
        let n = u16::try_from(members.len()).unwrap_or(u16::MAX);
        let committee = Committee::new(n, engine.fault_model()).map_err(ConfigError::Quorum)?;
        let bounds = 4..=window_max(n).min(counter::window_max(engine));
        if !bounds.contains(&file.ordering.window) {
            let (field, value) = ("ordering.window", file.ordering.window);
            return Err(ConfigError::OutOfBounds { field, value, bounds });
        }
        if !committee.contains(ReplicaId(file.replica)) {
            return Err(ConfigError::NotAMember(file.replica));
        }
        let answers = file.instance.answers();
        let layer2 = layer2::parse_sequencers(&file)?;
        let policy = build_policy(&file, chain, rules, committee, &members, &answers, &layer2)?;
        Ok(Self {
            counter_identities: counter::parse_identities(&file, engine)?,
            file,
            folder,
            chain,
            rules,
            engine,
            committee,
            members,
            policy,
            layer2,
            instance,
            public_urls,
        })
    }

    /// What the file says.
    #[must_use]
    pub fn file(&self) -> &ConfigFile {
        &self.file
    }

    /// The chain.
    #[must_use]
    pub fn chain(&self) -> Chain {
        self.chain
    }

    /// The rules that the chain follows.
    #[must_use]
    pub fn rules(&self) -> ChainRules {
        self.rules
    }

    /// Who this replica is.
    #[must_use]
    pub fn me(&self) -> ReplicaId {
        ReplicaId(self.file.replica)
    }

    /// Whose the data folder's files are: each names its chain and replica, and is refused by any
    /// other.
    #[must_use]
    pub fn owner(&self) -> Owner {
        Owner { chain: self.chain, replica: self.me() }
    }

    /// The ordering engine.
    #[must_use]
    pub fn engine(&self) -> EngineKind {
        self.engine
    }

    /// The committee.
    #[must_use]
    pub fn committee(&self) -> Committee {
        self.committee
    }

    /// The members, by id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The policy that clients check answers by.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// The members of layer 2; none where the chain has none.
    #[must_use]
    pub fn layer2(&self) -> &[LayerMember] {
        &self.layer2
    }

    /// The URLs under which clients reach the service, the usual one first.
    #[must_use]
    pub fn public_urls(&self) -> &[PublicUrl] {
        &self.public_urls
    }

    /// The instance of the service, where that runs outside.
    pub fn instance(&self) -> Option<&InstancePlan> {
        self.instance.as_ref()
    }

    /// The first version of the program that the replica runs as its instance of the service, in
    /// this folder instead of its own.
    #[must_use]
    pub fn program_in(&self, home: PathBuf) -> Option<ProgramPlan> {
        match &self.instance.as_ref()?.reset {
            Some(Reset::Program(plan)) => {
                let first = Versions::beside(&plan.home).first_known(plan);
                Some(ProgramPlan { home, ..first })
            }
            _ => None,
        }
    }

    /// How the instances of the service are called, where it runs outside.
    #[must_use]
    pub fn instance_rules(&self) -> Option<Rules> {
        let instance = self.instance.as_ref()?;
        Some(Rules {
            authority: self.file.name.clone(),
            public_urls: self.public_urls.clone(),
            chain: self.rules,
            coverage: instance.answers.coverage(),
            volatile: instance.answers.volatile_fields.iter().cloned().collect(),
            canonical_json: instance.answers.canonical_json,
            body_max: self.file.limits.body_bytes_max,
            call_timeout: instance.call_timeout,
            own_paths: instance.own_paths.clone(),
        })
    }

    /// Returns the settings for a replay of the instance that differs from the log.
    #[must_use]
    pub fn review_plan(&self) -> ReviewPlan {
        ReviewPlan {
            policy: self.policy.clone(),
            needed: self.committee.quorum(),
            wait_max: Duration::from_millis(self.file.instance.start_timeout_ms),
            data: self.data(),
        }
    }

    /// The folder that relative paths begin in.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The folder of the private keys.
    #[must_use]
    pub fn keys(&self) -> PathBuf {
        self.folder.join(&self.file.keys)
    }

    /// The file beside the keys that tells that they have voted, in a cluster that begins by asking
    /// all members whether any has.
    pub fn voted_note(&self) -> Option<PathBuf> {
        self.file.bootstrap.then(|| self.keys().join(VOTED_FILE))
    }

    /// Where the gateway's certificate lies, if it has one.
    #[must_use]
    pub fn tls(&self) -> Option<TlsFiles> {
        let TlsTable { certificate, key } = self.file.tls.as_ref()?;
        let (certificate, key) = (self.folder.join(certificate), self.folder.join(key));
        Some(TlsFiles { certificate, key })
    }

    /// Whether clients reach the gateway from elsewhere by plain HTTP.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        self.file.tls.is_none() && !self.file.listen.gateway.ip().is_loopback()
    }

    /// The folder to which pruned exchanges are written, if any.
    #[must_use]
    pub fn archive(&self) -> Option<PathBuf> {
        Some(self.folder.join(self.file.log.archive.as_ref()?))
    }

    /// The folder of the data.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.folder.join(&self.file.data)
    }
}

/// The widest window whose view changes fit into one frame of a link, at most 4,096.
///
/// A new view carries the reports of a quorum, each with a certificate of a quorum for every slot
/// that a report may speak of.
pub(crate) fn window_max(n: u16) -> u64 {
    use quorate_protocol::ordering::VIEW_CHANGE_WINDOWS;
    const BALLOT_BYTES: u64 = 66;
    const SLOT_BYTES: u64 = 128;
    let quorum = u64::from(n) * 2 / 3 + 1;
    let slot = quorum * (quorum * BALLOT_BYTES + SLOT_BYTES) * VIEW_CHANGE_WINDOWS;
    (FRAME_BYTES_MAX as u64 / slot.max(1)).clamp(4, 4096)
}

/// Whether a NAME is for development.
#[must_use]
pub fn is_development_name(name: &str) -> bool {
    let host = without_port(name);
    host == "localhost" || host.ends_with(".localhost")
}

/// The host of an authority.
pub(crate) fn without_port(authority: &str) -> &str {
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
    if port.bytes().all(|byte| byte.is_ascii_digit()) { host } else { authority }
}

/// The flat policy of a cluster: a quorum of its members, and what they do to answers.
pub(crate) fn build_policy(
    file: &ConfigFile,
    chain: Chain,
    rules: ChainRules,
    committee: Committee,
    members: &[Member],
    answers: &AnswerRules,
    layer2: &[LayerMember],
) -> Result<Policy, ConfigError> {
    let origin = Origin { name: file.name.clone(), chain, model: committee.model() };
    let keys: Vec<_> = members
        .iter()
        .map(|member| (member.name.clone(), member.keys.cosign, member.keys.log))
        .collect();
    let comments = answers.policy_lines() + rules.policy_line() + &layer_lines(layer2);
    let comments = comments + &replay_table::policy_line(file, rules)?;
    let text = comments + &flat_policy(&origin, &keys, committee.quorum());
    Policy::parse(&text).map_err(|error| ConfigError::Policy(error.to_string()))
}

pub(crate) fn invalid(
    field: impl Into<String>,
    value: impl Into<String>,
    reason: &'static str,
) -> ConfigError {
    ConfigError::Value { field: field.into(), value: value.into(), reason }
}

/// NAME is an authority: lower-case host characters, with or without a port.
pub(crate) fn check_name(name: &str) -> Result<(), ConfigError> {
    let is_allowed = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.' | b':')
    };
    let is_authority = name.parse::<http::uri::Authority>().is_ok();
    if name.is_empty() || name.len() > 253 || !name.bytes().all(is_allowed) || !is_authority {
        let reason = "a host name in lower case, of at most 253 bytes, with or without a port";
        return Err(invalid("name", name, reason));
    }
    Ok(())
}

fn check_listen(listen: &ListenTable) -> Result<(), ConfigError> {
    let addresses = [listen.gateway, listen.operations, listen.replica];
    for (i, address) in addresses.iter().enumerate() {
        if address.port() == 0 {
            return Err(invalid("listen", address.to_string(), "a port above 0"));
        }
        if addresses.iter().skip(i + 1).any(|other| other == address) {
            return Err(ConfigError::DuplicateAddress(address.to_string()));
        }
    }
    Ok(())
}

/// The longest body that a cluster can carry.
fn body_bytes_max(file: &ConfigFile) -> usize {
    match file.rules {
        // Slots and links of the first rules have no room for more.
        1 => 4 << 20,
        // A sequencer's batches hold their requests whole.
        _ if !file.layer2.is_empty() => 8 << 20,
        _ => quorate_replica::bodies::BODY_BYTES_MAX,
    }
}

fn check_bounds(file: &ConfigFile) -> Result<(), ConfigError> {
    let (ordering, limits) = (&file.ordering, &file.limits);
    let to_u64 = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
    let checks = [
        ("ordering.batch_requests_max", to_u64(ordering.batch_requests_max), 1..=10_000),
        ("ordering.batch_bytes_max", to_u64(ordering.batch_bytes_max), 64 << 10..=8 << 20),
        ("ordering.view_timeout_ms", ordering.view_timeout_ms, 50..=600_000),
        ("ordering.pipeline", to_u64(ordering.pipeline), 1..=1024),
        ("ordering.waiting_max", to_u64(ordering.waiting_max), 1..=1_000_000),
        ("snapshots.every_bytes", file.snapshots.every_bytes, 64 << 10..=1 << 40),
        ("snapshots.install_lag", file.snapshots.install_lag, 1..=1 << 40),
        ("copy.call_timeout_ms", file.instance.call_timeout_ms, 10..=600_000),
        ("copy.start_timeout_ms", file.instance.start_timeout_ms, 100..=3_600_000),
        ("copy.start_wait_ms", file.instance.start_wait_ms.unwrap_or(0), 0..=START_WAIT_MS_MAX),
        ("copy.checkpoint_entries", file.instance.checkpoint_entries.unwrap_or(10), 10..=1 << 40),
        ("copy.snapshot_entries", file.instance.snapshot_entries, 1..=1 << 40),
        ("copy.snapshot_bytes_max", to_u64(file.instance.snapshot_bytes_max), 1..=1 << 30),
        ("genesis_ms", file.genesis_ms, 1..=1 << 50),
        ("limits.body_bytes_max", to_u64(limits.body_bytes_max), 0..=to_u64(body_bytes_max(file))),
        ("limits.head_bytes_max", to_u64(limits.head_bytes_max), 1024..=48 << 10),
        ("limits.header_lines_max", to_u64(limits.header_lines_max), 8..=1000),
        ("limits.header_timeout_ms", limits.header_timeout_ms, 100..=600_000),
        ("limits.body_timeout_ms", limits.body_timeout_ms, 100..=600_000),
        ("limits.idle_timeout_ms", limits.idle_timeout_ms, 100..=3_600_000),
        ("limits.write_timeout_ms", limits.write_timeout_ms, 100..=600_000),
        ("limits.certify_timeout_ms", limits.certify_timeout_ms, 100..=600_000),
        ("limits.shutdown_grace_ms", limits.shutdown_grace_ms, 0..=9_000),
        ("limits.connections_max", to_u64(limits.connections_max), 1..=1_000_000),
        ("limits.in_flight_max", to_u64(limits.in_flight_max), 1..=1_000_000),
        ("limits.in_flight_per_client_max", to_u64(limits.in_flight_per_client_max), 1..=1_000_000),
        ("limits.in_flight_body_bytes_max", to_u64(limits.in_flight_body_bytes_max), 1..=1 << 40),
        ("limits.streams_max", u64::from(limits.streams_max), 1..=65_536),
        ("limits.inline_proof_bytes_max", to_u64(limits.inline_proof_bytes_max), 0..=64 << 10),
    ];
    for (field, value, bounds) in checks {
        if !bounds.contains(&value) {
            return Err(ConfigError::OutOfBounds { field, value, bounds });
        }
    }
    Ok(())
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
