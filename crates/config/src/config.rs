//! Defines and checks `quorate.toml`, which describes a replica and its cluster.
//!
//! [`ConfigFile`] mirrors the text. The doc comments of its fields and tables become
//! `docs/reference/configuration.md`, so they are written for operators. [`Config`] holds only
//! valid settings: a committee that can form a quorum, members with distinct names and keys, and
//! addresses that parse.

mod counter;
mod error;
mod instance;
mod layer2;
mod log;
mod public_urls;
mod replay_table;
mod service;

pub use counter::counter_lock_path;
pub use error::ConfigError;
pub use instance::{InstancePlan, InstanceTable, PROGRAM_SERVICE, RestoreMode, is_external};
pub use log::LogTable;
pub use replay_table::chain_limits;
pub use service::create_service;

use crate::{
    answers::AnswerRules,
    init::PORT_STEP,
    member::{Member, MemberFile, parse_members},
};
use quorate_gateway::{GatewayConfig, Limits, TlsFiles, limits::HEADER_LINES_MAX};
use quorate_host::{
    CallRules, ResetMethod, ReviewPlan,
    program::{ProgramPlan, versions::ProgramVersions},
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
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

/// The maximum size of a frame on a link between replicas. It limits `ordering.window`.
pub const FRAME_BYTES_MAX: usize = 24 << 20;

/// The maximum of `copy.start_wait_ms`.
pub const START_WAIT_MS_MAX: u64 = 3_600_000;

/// The marker file in `keys/` that shows that the keys have voted.
pub(crate) const VOTED_FILE: &str = "voted.txt";

/// The keys of `quorate.toml`. A *shared* key must be equal on all replicas. A *fixed* key is
/// shared and can never change. Paths are relative to the file.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// The chain's id: 16 hex digits, chosen by `init`. Fixed.
    pub chain: String,
    /// The service's public `HOST[:PORT]`, which every proof names. Names under `.localhost` are
    /// for development. Fixed.
    pub name: String,
    /// The time of the chain's first entry, in Unix milliseconds. Fixed.
    pub genesis_ms: u64,
    /// The version of the rules for admitting, executing and logging requests: 1 or 2. Fixed.
    #[serde(default = "default_rules", skip_serializing_if = "is_default_rules")]
    pub rules: u32,
    /// This replica's `id` in `[[members]]`.
    pub replica: u16,
    /// `pbft`, or `dqpbft`, in which every replica proposes. With [trusted
    /// counters](../operate/trusted-counters.md), 2f+1 replicas suffice: `hybster` and `dqhybster`,
    /// or `linear-hybster` and `destiny`, which send votes through a collector. `cometbft` runs
    /// beside each replica, 100 ports above `listen.replica`. Fixed.
    #[serde(default = "default_engine")]
    pub engine: String,
    /// `kv`, `cart`, a Rust service in the binary, `program` (see `copy.run`), or the
    /// `http://HOST:PORT` of an instance that you run. Shared, except for the address.
    #[serde(default = "default_service")]
    pub service: String,
    /// Enables fault injection on the operations listener, and makes logged requests and responses
    /// public. Requires a `name` under `.localhost`.
    #[serde(default)]
    pub development: bool,
    /// Set by `init --member`, which creates no vote log. A replica without one asks the others
    /// whether this is the first start, which needs all of them, or a lost disk. Shared.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bootstrap: bool,
    /// Layer 2's sequencers (2 to 8), each as `NAME KEY` with a hex key. They order all requests,
    /// including those sent to a replica. Fixed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layer2: Vec<String>,
    /// The sequencers' gateways, as `http://HOST:PORT`, in the same order. Used only to show their
    /// status.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sequencers: Vec<String>,
    /// Each `HOST[:PORT]` that the gateway accepts besides `name`. Any other gets 421.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The URLs that clients use, the main one first. The service sees the one used in `Host`,
    /// `Forwarded` and `X-Forwarded-*`. Empty means `name` and the members' gateways. Shared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_urls: Vec<String>,
    /// The origins that CORS allows, such as `https://app.example`. With `*`, browsers send no
    /// cookies, so pages get only what any client gets.
    #[serde(default = "default_cors_origins")]
    pub cors_origins: Vec<String>,
    /// The user that runs the trusted counter. A replica that is not root uses `sudo`.
    pub counter_user: Option<String>,
    /// The socket of a standalone counter (`quorate counter --socket`). The replica then starts
    /// none.
    pub counter_socket: Option<PathBuf>,
    /// The counter's identity key (`quorate keygen --counter`). Only the counter's user should be
    /// able to read it.
    pub counter_identity: Option<PathBuf>,
    /// All counters' public identity keys in hex, in member order. Without them, a replica can fake
    /// its counter. It must list the same keys on all replicas, but the links do not compare it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counter_identities: Vec<String>,
    /// The folder of the private keys.
    #[serde(default = "default_keys")]
    pub keys: PathBuf,
    /// The folder of all other data. Removing it is the same as losing the disk.
    #[serde(default = "default_data")]
    pub data: PathBuf,
    /// A policy file, which must equal the policy that this configuration produces.
    pub policy: Option<PathBuf>,
    /// The listen addresses.
    pub listen: ListenTable,
    /// The gateway's certificate.
    pub tls: Option<TlsTable>,
    /// The settings for ordering requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ordering: OrderingTable,
    /// The settings for snapshots.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshots: SnapshotsTable,
    /// The settings for pruning the log.
    #[serde(default, skip_serializing_if = "is_default")]
    pub log: LogTable,
    /// The gateway's limits and timeouts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Limits,
    /// The settings of the service instance.
    #[serde(rename = "copy", default, skip_serializing_if = "is_default")]
    pub instance: InstanceTable,
    /// All replicas, including this one.
    pub members: Vec<MemberFile>,
}

/// The addresses that the replica listens on.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ListenTable {
    /// HTTP for clients.
    pub gateway: SocketAddr,
    /// HTTP for operators, such as `/metrics` and `/ui`. Keep it on loopback.
    pub operations: SocketAddr,
    /// Links from the other replicas.
    pub replica: SocketAddr,
}

/// The gateway's certificate. Without one, `quorate start` needs `--insecure-http` to listen beyond
/// loopback. The replica checks both files every two seconds. It uses a renewed certificate for new
/// connections, and ignores an invalid one with a warning.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TlsTable {
    /// The certificate chain, in PEM.
    pub certificate: PathBuf,
    /// Its private key, in PEM. Do not use a key from `keys`.
    pub key: PathBuf,
}

/// All keys are shared. `pipeline`, `waiting_max` and `view_timeout_ms` may differ while operators
/// change them.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct OrderingTable {
    /// The maximum slots in progress above the stable slot: 4 to 4,096, fewer in large clusters or
    /// with trusted counters.
    pub window: u64,
    /// The maximum requests per batch: 1 to 10,000.
    pub batch_requests_max: usize,
    /// The maximum batch size: 64 KiB to 8 MiB. A larger request gets its own batch.
    pub batch_bytes_max: usize,
    /// The number of undecided batches at which the primary proposes only full ones: 1 to 1,024.
    /// Below it, requests wait up to 50 ms to fill a batch.
    pub pipeline: usize,
    /// The maximum requests waiting to be ordered (503): 1 to 1,000,000.
    pub waiting_max: usize,
    /// How long the primary may order nothing before replicas suspect it: 50 ms to 10 minutes. Each
    /// view change without progress doubles it.
    pub view_timeout_ms: u64,
    /// Development only: for how many entries an idempotency key is remembered, up to the usual
    /// 600,000. It changes the policy, so set it before the first start and omit `policy`.
    pub key_window: Option<u64>,
    /// Like `key_window`: how many signed requests the replay table holds, up to the usual
    /// 1,048,576.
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
    /// Returns [`Self::view_timeout_ms`] as a duration.
    pub fn view_timeout(&self) -> Duration {
        Duration::from_millis(self.view_timeout_ms)
    }
}

/// Both keys are shared, but may differ while operators change them.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotsTable {
    /// The minimum size of the requests executed between snapshots: 64 KiB to 1 TiB.
    pub every_bytes: u64,
    /// A replica that lags by this many entries installs a snapshot instead of executing them. At
    /// least 1.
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

/// A validated configuration, with the committee, policy and other values derived from it.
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

/// Reads a text file, and undoes what an editor may have changed: a BOM, CRLF or UTF-16.
pub(crate) fn read_text(path: &Path) -> Result<String, ConfigError> {
    let bytes = std::fs::read(path).map_err(|error| unreadable(path, &error))?;
    plain_text(&bytes).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, reason: &dyn fmt::Display) -> ConfigError {
    ConfigError::Unreadable { path: path.to_owned(), reason: reason.to_string() }
}

impl Config {
    /// Reads and checks a configuration file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = read_text(path)?;
        let path = std::path::absolute(path).map_err(|error| unreadable(path, &error))?;
        let folder = path.parent().unwrap_or(Path::new("/")).to_owned();
        let config = Self::parse(&text, folder)?;
        config.check_policy()?;
        Ok(config)
    }

    /// Checks that the file named by `policy` equals the policy that this configuration produces.
    fn check_policy(&self) -> Result<(), ConfigError> {
        let Some(name) = &self.file.policy else { return Ok(()) };
        let path = self.folder.join(name);
        let text = read_text(&path)?;
        if text == self.policy.text() {
            return Ok(());
        }
        ChainRules::of_policy(&text)
            .map_err(|error| ConfigError::PolicyRules { path: path.clone(), error })?;
        let answers = AnswerRules::from_policy(&text)
            .map_err(|error| ConfigError::PolicyAnswers { path: path.clone(), error })?;
        let location = path.display().to_string();
        Err(self.mismatch_error(location, &sha256(text.as_bytes()), Some(&answers)))
    }

    /// Checks that entry 0 of the log names the policy that this configuration produces.
    ///
    /// The entry holds only a digest. So the error can name differing answer rules only if the
    /// log's policy has none.
    pub fn check_genesis(&self, expected: &Digest) -> Result<(), ConfigError> {
        if *expected == self.policy.digest() {
            return Ok(());
        }
        let (text, no_rules) = (self.policy.text(), AnswerRules::default());
        let plain = text.strip_prefix(&self.file.instance.answers().policy_lines()).unwrap_or(text);
        let answers = (sha256(plain.as_bytes()) == *expected).then_some(&no_rules);
        Err(self.mismatch_error("entry 0 of the log".to_owned(), expected, answers))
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

    /// Parses and checks a configuration whose paths are relative to `folder`.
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

    /// Checks a parsed configuration whose paths are relative to `folder`.
    pub fn check(file: ConfigFile, folder: PathBuf) -> Result<Self, ConfigError> {
        let chain = Chain::parse(&file.chain.to_ascii_lowercase())
            .map_err(|_| invalid("chain", &file.chain, "expected 16 lower-case hex digits"))?;
        let rules = ChainRules::of_number(file.rules).ok_or_else(|| {
            invalid("rules", file.rules.to_string(), "this build supports 1 and 2")
        })?;
        check_name(&file.name)?;
        if file.bootstrap && rules == ChainRules::V1 {
            let reason = "requires `rules` of 2 or more, because earlier releases do not know it";
            return Err(invalid("bootstrap", "true", reason));
        }
        if file.development && !is_development_name(&file.name) {
            return Err(ConfigError::NotForDevelopment(file.name));
        }
        let Some(engine) = EngineKind::from_name(&file.engine) else {
            return Err(ConfigError::UnknownEngine(file.engine));
        };
        let instance = instance::instance_plan(&file, &folder)?;
        if instance.is_none() && !quorate_service::services::is_name(&file.service) {
            let reason = "expected a service's name, or the http://HOST:PORT of an HTTP program";
            return Err(invalid("service", file.service, reason));
        }
        public_urls::check_aliases(&file.aliases)?;
        public_urls::check_origins(&file.cors_origins)?;
        let public_urls = public_urls::resolve(&file)?;
        check_listen(&file.listen)?;
        check_bounds(&file)?;
        check_gateway(&file, rules)?;
        file.log.check(&quorate_replica::Limits::of(rules), file.development)?;
        let members = parse_members(&file.members)?;
        // `parse_members` has refused any number of members that does not fit.
        let n = u16::try_from(members.len()).unwrap_or(u16::MAX);
        let committee = Committee::new(n, engine.fault_model()).map_err(ConfigError::Quorum)?;
        let window_max = window_max(n).min(counter::window_max(engine));
        check_range("ordering.window", file.ordering.window, 4..=window_max)?;
        if !committee.contains(ReplicaId(file.replica)) {
            return Err(ConfigError::NotAMember(file.replica));
        }
        if engine == EngineKind::CometBft {
            check_cometbft_ports(&file)?;
        }
        let layer2 = layer2::parse_sequencers(&file)?;
        let policy = build_policy(&file, chain, rules, committee, &members, &layer2)?;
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

    /// Returns the parsed file.
    pub fn file(&self) -> &ConfigFile {
        &self.file
    }

    /// Returns the chain's id.
    pub fn chain(&self) -> Chain {
        self.chain
    }

    /// Returns the rules that the chain follows.
    pub fn rules(&self) -> ChainRules {
        self.rules
    }

    /// Returns this replica's id.
    pub fn me(&self) -> ReplicaId {
        ReplicaId(self.file.replica)
    }

    /// Returns the owner of the data folder. Each data file names its chain and replica, and any
    /// other replica refuses it.
    pub fn owner(&self) -> Owner {
        Owner { chain: self.chain, replica: self.me() }
    }

    /// Returns the ordering engine.
    pub fn engine(&self) -> EngineKind {
        self.engine
    }

    /// Returns the committee.
    pub fn committee(&self) -> Committee {
        self.committee
    }

    /// Returns the members, sorted by id.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the policy against which clients verify responses.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns layer 2's sequencers. The list is empty if the chain has no layer 2.
    pub fn layer2(&self) -> &[LayerMember] {
        &self.layer2
    }

    /// Returns the URLs that clients use, the main one first.
    pub fn public_urls(&self) -> &[PublicUrl] {
        &self.public_urls
    }

    /// Returns the settings of the service instance, if the service is an HTTP program.
    pub fn instance(&self) -> Option<&InstancePlan> {
        self.instance.as_ref()
    }

    /// Returns the plan for running the first version of the replica's program in another folder,
    /// `home`. Returns `None` if the replica runs no program.
    pub fn program_plan(&self, home: PathBuf) -> Option<ProgramPlan> {
        let plan = self.program()?;
        Some(ProgramPlan { home, ..ProgramVersions::beside(&plan.home).first_plan(plan) })
    }

    fn program(&self) -> Option<&ProgramPlan> {
        let ResetMethod::Program(plan) = self.instance.as_ref()?.reset.as_ref()? else {
            return None;
        };
        Some(plan)
    }

    /// Returns the rules for calling the service instance, if the service is an HTTP program.
    pub fn instance_rules(&self) -> Option<CallRules> {
        let instance = self.instance.as_ref()?;
        Some(CallRules {
            authority: self.file.name.clone(),
            public_urls: self.public_urls.clone(),
            chain: self.rules,
            coverage: instance.answers.coverage(),
            volatile: instance.answers.volatile_fields.iter().cloned().collect(),
            canonical_json: instance.answers.canonical_json,
            body_max: self.file.limits.body_bytes_max,
            call_timeout: instance.call_timeout,
            reserved_paths: instance.reserved_paths.clone(),
        })
    }

    /// Returns the settings for reviewing a replay that differs from the log.
    pub fn review_plan(&self) -> ReviewPlan {
        ReviewPlan {
            policy: self.policy.clone(),
            quorum: self.committee.quorum(),
            wait_max: Duration::from_millis(self.file.instance.start_timeout_ms),
            data_dir: self.data(),
        }
    }

    /// Returns the folder that the configuration's paths are relative to.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the folder of the private keys.
    pub fn keys(&self) -> PathBuf {
        self.folder.join(&self.file.keys)
    }

    /// Returns the path of the marker file that shows that the keys have voted. Only clusters with
    /// `bootstrap` use it.
    pub fn voted_marker(&self) -> Option<PathBuf> {
        self.file.bootstrap.then(|| self.keys().join(VOTED_FILE))
    }

    /// Returns the paths of the gateway's certificate and key, if it has them.
    pub fn tls(&self) -> Option<TlsFiles> {
        let TlsTable { certificate, key } = self.file.tls.as_ref()?;
        let (certificate, key) = (self.folder.join(certificate), self.folder.join(key));
        Some(TlsFiles { certificate, key })
    }

    /// Returns whether the gateway serves plain HTTP beyond loopback.
    pub fn is_exposed(&self) -> bool {
        self.file.tls.is_none() && !self.file.listen.gateway.ip().is_loopback()
    }

    /// Returns the folder that receives pruned exchanges, if any.
    pub fn archive(&self) -> Option<PathBuf> {
        Some(self.folder.join(self.file.log.archive.as_ref()?))
    }

    /// Returns the data folder.
    pub fn data(&self) -> PathBuf {
        self.folder.join(&self.file.data)
    }
}

/// Returns the largest window whose new-view message fits into one frame, at most 4,096.
///
/// A new-view message carries a quorum of view-change messages. Each of them has a quorum
/// certificate for every slot that it may cover.
pub(crate) fn window_max(n: u16) -> u64 {
    use quorate_protocol::ordering::VIEW_CHANGE_WINDOWS;
    const BALLOT_BYTES: u64 = 66;
    const SLOT_BYTES: u64 = 128;
    let quorum = u64::from(n) * 2 / 3 + 1;
    let slot = quorum * (quorum * BALLOT_BYTES + SLOT_BYTES) * VIEW_CHANGE_WINDOWS;
    (FRAME_BYTES_MAX as u64 / slot.max(1)).clamp(4, 4096)
}

/// Returns whether a service's public name is reserved for development.
pub fn is_development_name(name: &str) -> bool {
    let host = without_port(name);
    host == "localhost" || host.ends_with(".localhost")
}

/// Returns the host of an authority.
pub(crate) fn without_port(authority: &str) -> &str {
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
    if port.bytes().all(|byte| byte.is_ascii_digit()) { host } else { authority }
}

/// Builds a cluster's flat policy, with comment lines for the answer rules, the chain's rules,
/// layer 2 and the replay table.
fn build_policy(
    file: &ConfigFile,
    chain: Chain,
    rules: ChainRules,
    committee: Committee,
    members: &[Member],
    layer2: &[LayerMember],
) -> Result<Policy, ConfigError> {
    let origin = Origin { name: file.name.clone(), chain, model: committee.model() };
    let keys =
        members.iter().map(|Member { name, keys, .. }| (name.clone(), keys.cosign, keys.log));
    let keys: Vec<_> = keys.collect();
    let comments =
        file.instance.answers().policy_lines() + rules.policy_line() + &layer_lines(layer2);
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

/// Checks that `name` is a lower-case host name with an optional port.
fn check_name(name: &str) -> Result<(), ConfigError> {
    let is_allowed = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.' | b':')
    };
    let is_authority = name.parse::<http::uri::Authority>().is_ok();
    if name.is_empty() || name.len() > 253 || !name.bytes().all(is_allowed) || !is_authority {
        let reason = "expected a lower-case host name with an optional port, at most 253 bytes";
        return Err(invalid("name", name, reason));
    }
    Ok(())
}

fn check_listen(listen: &ListenTable) -> Result<(), ConfigError> {
    let addresses = [listen.gateway, listen.operations, listen.replica];
    for (i, address) in addresses.iter().enumerate() {
        if address.port() == 0 {
            return Err(invalid("listen", address.to_string(), "expected a port above 0"));
        }
        if addresses.iter().skip(i + 1).any(|other| other == address) {
            return Err(ConfigError::DuplicateAddress(address.to_string()));
        }
    }
    Ok(())
}

/// Runs the gateway's own check, so that the replica cannot fail on it later.
fn check_gateway(file: &ConfigFile, chain: ChainRules) -> Result<(), ConfigError> {
    let (aliases, cors_origins) = (file.aliases.clone(), file.cors_origins.clone());
    let (coverage, limits) = (file.instance.answers().coverage(), file.limits.clone());
    let defaults = GatewayConfig::new(&file.name);
    let gateway = GatewayConfig { aliases, cors_origins, chain, coverage, limits, ..defaults };
    gateway.check().map_err(ConfigError::Gateway)
}

/// Checks that CometBFT has a port [`PORT_STEP`] above each link port that this replica uses.
fn check_cometbft_ports(file: &ConfigFile) -> Result<(), ConfigError> {
    let port_max = u64::from(u16::MAX - PORT_STEP);
    check_range("the port of listen.replica", file.listen.replica.port().into(), 1..=port_max)?;
    let peers = file.members.iter().filter(|member| member.id != file.replica);
    let mut ports = peers.filter_map(|member| member.address.rsplit_once(':')?.1.parse().ok());
    ports.try_for_each(|port| check_range("the port of a member's address", port, 1..=port_max))
}

/// Returns the largest body that the cluster can carry.
fn body_bytes_max(file: &ConfigFile) -> usize {
    match file.rules {
        // With `rules = 1`, slots and links have no room for more.
        1 => 4 << 20,
        // A sequencer's batch includes the bodies of its requests.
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
        ("limits.header_lines_max", to_u64(limits.header_lines_max), 8..=to_u64(HEADER_LINES_MAX)),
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
    checks.into_iter().try_for_each(|(field, value, bounds)| check_range(field, value, bounds))
}

fn check_range(
    field: &'static str,
    value: u64,
    bounds: RangeInclusive<u64>,
) -> Result<(), ConfigError> {
    bounds.contains(&value).then_some(()).ok_or(ConfigError::OutOfBounds { field, value, bounds })
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
