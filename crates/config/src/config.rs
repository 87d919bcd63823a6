//! Defines and checks `quorate.toml`, which describes a replica or a sequencer, and its cluster.
//!
//! [`ConfigFile`] mirrors the text. The doc comments of its fields and tables are what
//! `quorate explain --keys` prints, so they are written for operators. After you change one, run
//! `QUORATE_UPDATE=1 cargo test -p quorate-config reference`.
//!
//! [`Config`] holds only valid settings: a committee that can form a quorum, members with distinct
//! names and keys, and addresses that parse.

mod bounds;
mod counter;
mod development;
pub(crate) mod epochs;
pub(crate) mod groups;
pub(crate) mod halves;
mod instance;
mod layer2;
mod log;
mod mail;
pub(crate) mod outbox;
pub(crate) mod participation;
pub(crate) mod paths;
mod policy;
pub(crate) mod public_urls;
mod replay_table;
mod secret;
mod service;
mod sites;

pub use crate::error::ConfigError;
pub use bounds::PORT_STEP;
pub use bounds::body_bytes_max;
pub use counter::counter_lock_path;
pub use development::is_development_name;
pub use epochs::MembershipConfig;
pub use groups::GroupsTable;
pub use instance::{
    InstancePlan, InstanceTable, PROGRAM_SERVICE, RestoreMode, ShareVersions, is_external,
};
pub use layer2::{Layer2Membership, LinkPeer, SequencerTable};
pub use log::LogTable;
pub use mail::{MailTable, RelayUrl};
pub use outbox::{DestinationKind, DestinationTable, DestinationTables, OutboxTable};
pub use participation::Participation;
pub use replay_table::chain_limits;
pub use service::create_service;
pub use sites::WAN_DELAY_MS_MAX;

use crate::{
    answers::AnswerRules,
    error::invalid,
    kind::FileKind,
    member::{Member, MemberFile, override_addresses, parse_members},
};
use bounds::{
    check_bounds, check_cometbft_ports, check_gateway, check_listen, check_name, check_range,
};
use policy::build_policy;
use quorate_gateway::{Limits, TlsFiles};
use quorate_host::{CallRules, LaterEpochs, ResetMethod, ReviewPlan, program::ProgramPlan};
use quorate_ledger::Owner;
use quorate_proof::{
    ChainRules, Hardening, Policy, PolicyChain, PolicyTree, PublicUrl, RequestRules,
    receipt::{LayerMember, LayerSeats},
};
use quorate_protocol::EngineKind;
use quorate_replica::bodies::BODY_BYTES_MAX;
use quorate_rollup::thresholds::Thresholds;
use quorate_types::{Chain, Committee, ReplicaId, plain_text};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The longest `limits.certify_timeout_ms`.
pub(crate) const CERTIFY_TIMEOUT_MS_MAX: u64 = 600_000;

pub use quorate_protocol::ordering::FRAME_BYTES_MAX;
pub(crate) use quorate_protocol::ordering::window_max;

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
    /// With 1, the service and the proof name a request's signer, and a signature can forbid
    /// unsigned headers. Chains created by 0.3.0 or earlier lack it. Fixed.
    pub request_rules: Option<u32>,
    /// The version of the stricter rules, mainly against a faulty gateway or primary. Chains
    /// created by 0.4.0 or earlier lack it. Fixed.
    pub hardening: Option<u32>,
    /// This replica's `id` in `[[members]]`. Required, except in a sequencer's file.
    pub replica: Option<u16>,
    /// Only in a sequencer's file, in place of `replica`: its position in `layer2`.
    pub sequencer: Option<u8>,
    /// Only in a sequencer's file: whether responses wait until both sequencers have synced their
    /// disks. Otherwise a request can be lost if both lose power.
    pub synced: Option<bool>,
    /// `pbft`, or `dqpbft`, in which every replica proposes. `linear-pbft` and `linear-dqpbft` are
    /// their variants for large clusters (`docs/modes/large.md`). With trusted counters
    /// (`docs/modes/trusted-counters.md`), 2f+1 replicas suffice: `hybster` and `dqhybster`, or
    /// `linear-hybster` and `destiny`, which send votes through a collector. `cometbft` runs beside
    /// each replica, 100 ports above `listen.replica`. `steward` divides the replicas into sites
    /// (`docs/modes/sites.md`). `ring` has an ordering group (`docs/modes/ring.md`). Fixed.
    #[serde(default = "default_engine")]
    pub engine: String,
    /// `kv`, `cart`, a Rust service in the binary, `program` (see `copy.run`), or the
    /// `http://HOST:PORT` of an instance that you run. Shared, except for the address.
    #[serde(default = "default_service")]
    pub service: String,
    /// Lets the replica's user inject faults, and deploy without a signature. While all gateways
    /// are local, they also publish the logged requests and responses. Requires a `name` under
    /// `.localhost`.
    #[serde(default)]
    pub development: bool,
    /// Development only: how long the replica delays what it sends to `wan_peers`, up to 1,000.
    pub wan_delay_ms: Option<u64>,
    /// The ids of the replicas that `wan_delay_ms` applies to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wan_peers: Vec<u16>,
    /// Set by `init --member`, which creates no vote log. A replica without one asks the others
    /// whether this is the first start, which needs all of them, or a lost disk. Shared.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bootstrap: bool,
    /// Layer 2's sequencers, each as `NAME KEY` with its seal key in hex. They order all requests,
    /// including those sent to a replica. `join` appends ` removed` to former ones. Fixed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layer2: Vec<String>,
    /// The URLs of the sequencers' gateways, in the same order. Used only to show their status.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sequencers: Vec<String>,
    /// The highest version to which a sequencer may raise layer 2. Without it, any version that the
    /// build knows is allowed. Fixed.
    pub layer2_rules: Option<u32>,
    /// Each `HOST[:PORT]` that the gateway accepts besides `name` and those of the public URLs.
    /// Any other gets 421.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The URLs that clients use, the main one first. The service sees the one used in `Host`,
    /// `Forwarded` and `X-Forwarded-*`. Empty means `name` and the gateways in `[[members]]` and
    /// `[[layer2_sequencers]]`. Shared. An edit that changes the URL of a stored request is
    /// refused; add one with `propose renew --public-url`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_urls: Vec<String>,
    /// The origins of other sites whose pages may call the service, with their visitors' cookies,
    /// such as `https://app.example`. `any` allows every web page, without cookies. `*` is ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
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
    /// Calls to other services.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outbox: OutboxTable,
    /// Your own mail server.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mail: MailTable,
    /// A sequencer's size limits.
    pub thresholds: Option<Thresholds>,
    /// The groups of the chain.
    pub groups: Option<GroupsTable>,
    /// Written by `join`: the group that this member has joined, if that comes from a split.
    pub joined_group: Option<String>,
    /// Written by `join`: the id under which this member's data was created, if that is not
    /// `replica`.
    pub data_id: Option<u16>,
    /// Like `groups.cacert`, for a cluster that was created without groups and splits later.
    pub groups_cacert: Option<PathBuf>,
    /// Likewise for `groups.incidental`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups_incidental: Vec<String>,
    /// Link addresses by member name, such as `"org-e.example/r2" = "10.0.0.5:7600"`. They override
    /// those that the members have published.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: BTreeMap<String, String>,
    /// All replicas.
    pub members: Vec<MemberFile>,
    /// The sequencers' addresses and TLS keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layer2_sequencers: Vec<SequencerTable>,
}

/// Sets the limits on bodies that a file of a chain with `rules = 2` leaves out.
fn set_default_body_limits(limits: &mut Limits, has_layer2: bool, is_set: impl Fn(&str) -> bool) {
    if !is_set("body_bytes_max") {
        // The limit is shared, so a chain that was created with 8 MiB must keep it.
        limits.body_bytes_max = if has_layer2 { 8 << 20 } else { BODY_BYTES_MAX };
    }
    if !is_set("in_flight_body_bytes_max") {
        limits.in_flight_body_bytes_max = 16 * limits.body_bytes_max.clamp(4 << 20, 16 << 20);
    }
}

impl ConfigFile {
    /// Parses the text, and fills in the limits whose defaults depend on the chain.
    pub(crate) fn parse(text: &str) -> Result<Self, ConfigError> {
        let syntax =
            |error: toml::de::Error| ConfigError::Syntax(error.to_string().trim_end().to_owned());
        let mut file: Self = toml::from_str(text).map_err(syntax)?;
        let table: toml::Table = toml::from_str(text).map_err(syntax)?;
        let is_set = |name: &str| table.get("limits").and_then(|limits| limits.get(name)).is_some();
        if ChainRules::of_number(file.rules) == Some(ChainRules::V2) {
            set_default_body_limits(&mut file.limits, !file.layer2.is_empty(), is_set);
            layer2::raise_body_limits(&mut file);
        }
        Ok(file)
    }

    /// Returns the value of `{i}`: a replica's id, or a sequencer's position after the replicas.
    pub(crate) fn number(&self) -> u16 {
        let position = self.members.len() + usize::from(self.sequencer.unwrap_or(0));
        self.data_id.or(self.replica).unwrap_or(u16::try_from(position).unwrap_or(u16::MAX))
    }
}

/// The addresses that the replica or sequencer listens on.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ListenTable {
    /// HTTP for clients.
    pub gateway: SocketAddr,
    /// HTTP for operators, such as `/metrics` and `/ui`. Keep it on loopback.
    pub operations: SocketAddr,
    /// Links from replicas and sequencers.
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
    /// How long the primary may order nothing before replicas suspect it: 50 ms to 10 minutes.
    /// Distance raises it up to fourfold, and each view change without progress doubles it. With
    /// sites, `init --wan-rtt` computes it.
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
    EngineKind::default().name().to_owned()
}

/// Returns the engine of this name, or an error that lists the known ones.
pub fn engine_named(name: &str) -> Result<EngineKind, ConfigError> {
    EngineKind::from_name(name).ok_or_else(|| ConfigError::UnknownEngine(name.to_owned()))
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
    policies: Arc<PolicyChain>,
    /// The file as the operator wrote it, if a membership config overrides it.
    local: Option<Arc<ConfigFile>>,
    membership: Option<Arc<MembershipConfig>>,
    participation: Participation,
    later_epochs: LaterEpochs,
    /// The policies of all groups, once their file is read.
    bundle: Option<Policy>,
    /// The chains of all groups. It is `None` until the policy file was read.
    tree: Option<Arc<PolicyTree>>,
    layer2: LayerSeats,
    sequencer_links: Vec<LinkPeer>,
    counter_identities: Vec<quorate_types::PublicKey>,
    instance: Option<InstancePlan>,
    destinations: Option<BTreeMap<String, quorate_replica::outbox::Destination>>,
    relay: Option<RelayUrl>,
    public_urls: Vec<PublicUrl>,
}

/// Reads a text file, and undoes what an editor may have changed: a BOM, CRLF or UTF-16.
pub(crate) fn read_text(path: &Path) -> Result<String, ConfigError> {
    let bytes = std::fs::read(path).map_err(|error| unreadable(path, &error))?;
    plain_text(&bytes).map_err(|error| unreadable(path, &error))
}

/// Returns the absolute path of the folder that holds a file.
pub(crate) fn folder_of(path: &Path) -> Result<PathBuf, ConfigError> {
    let path = std::path::absolute(path).map_err(|error| unreadable(path, &error))?;
    Ok(path.parent().unwrap_or(Path::new("/")).to_owned())
}

pub(crate) fn unreadable(path: &Path, reason: &dyn fmt::Display) -> ConfigError {
    ConfigError::Unreadable { path: path.to_owned(), reason: reason.to_string() }
}

impl Config {
    /// Reads and checks a replica's configuration file. It refuses a sequencer's.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = read_text(path)?;
        Self::parse(&text, folder_of(path)?)?.in_newest_epoch()
    }

    /// Parses and checks a configuration whose paths are relative to `folder`.
    pub fn parse(text: &str, folder: PathBuf) -> Result<Self, ConfigError> {
        if FileKind::of(text).is_sequencer() {
            return Err(ConfigError::IsSequencer);
        }
        Self::check(ConfigFile::parse(text)?, folder)
    }

    /// Checks a parsed configuration whose paths are relative to `folder`.
    pub fn check(file: ConfigFile, folder: PathBuf) -> Result<Self, ConfigError> {
        if file.replica.is_none() && file.sequencer.is_some() {
            return Err(ConfigError::IsSequencer);
        }
        let config = Self::check_either(file, folder)?;
        match config.committee.contains(config.me()) {
            true => Ok(config),
            false => Err(ConfigError::NotAMember(config.me().0)),
        }
    }

    /// Checks a replica's or a sequencer's configuration. The result for a sequencer must stay in
    /// this crate, where it becomes a [`crate::SequencerConfig`].
    pub(crate) fn check_either(file: ConfigFile, folder: PathBuf) -> Result<Self, ConfigError> {
        layer2::check_role(&file)?;
        paths::check_all(&file, &folder)?;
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
        let engine = engine_named(&file.engine)?;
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
        let mut members = parse_members(&file.members)?;
        override_addresses(&mut members, &file.addresses)?;
        // `parse_members` has refused any number of members that does not fit.
        let n = u16::try_from(members.len()).unwrap_or(u16::MAX);
        let committee = Committee::new(n, engine.fault_model()).map_err(ConfigError::Quorum)?;
        let committee = sites::divide(committee, &file, &members, engine)?;
        let window_max = window_max(n).min(counter::window_max(engine));
        check_range("ordering.window", file.ordering.window, 4..=window_max)?;

        if engine == EngineKind::CometBft {
            check_cometbft_ports(&file)?;
        }
        let layer2 = layer2::parse_sequencers(&file)?;
        let policy = build_policy(&file, chain, rules, committee, &members, &layer2)?;
        Ok(Self {
            policies: Arc::new(PolicyChain::of(policy.clone())?),
            counter_identities: counter::parse_identities(&file, engine)?,
            destinations: outbox::parse_destinations(&file)?,
            relay: mail::parse_relay(&file)?,
            participation: Participation::Member(ReplicaId(file.replica.unwrap_or(file.number()))),
            sequencer_links: layer2::parse_links(&file, &members, &layer2)?,
            file,
            folder,
            chain,
            rules,
            engine,
            committee,
            members,
            policy,
            bundle: None,
            tree: None,
            local: None,
            membership: None,
            later_epochs: instance.as_ref().map(InstancePlan::later_epochs).unwrap_or_default(),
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

    /// Returns the chain's rules for signed requests.
    pub fn request_rules(&self) -> RequestRules {
        RequestRules::of_policy(self.policy.text())
    }

    /// Returns the chain's stricter rules.
    pub fn hardening(&self) -> Hardening {
        Hardening::of_policy(self.policy.text())
    }

    /// Returns this replica's id.
    pub fn me(&self) -> ReplicaId {
        match self.participation {
            Participation::Member(id) | Participation::Learner(id, _) => id,
            Participation::Retired | Participation::Unlisted => self.owner().replica,
        }
    }

    /// Returns the owner of the data folder. Each data file names its chain and replica, and any
    /// other replica refuses it.
    pub fn owner(&self) -> Owner {
        Owner { chain: self.chain, replica: ReplicaId(self.file.number()) }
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

    /// Returns the names of the sites, in order. The list is empty if the engine has none.
    pub fn site_names(&self) -> Vec<String> {
        sites::names(&self.members)
    }

    /// Returns the policy of this cluster, which with groups is only this group's.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// The policies from the first epoch to the current one.
    #[must_use]
    pub fn policies(&self) -> &Arc<PolicyChain> {
        &self.policies
    }

    /// The chain that clients follow. With groups, it starts at their bundle.
    #[must_use]
    pub fn pinned_chain(&self) -> Arc<PolicyTree> {
        self.tree.clone().unwrap_or_else(|| Arc::new(PolicyChain::clone(&self.policies).into()))
    }

    /// Returns layer 2's sequencers. The list is empty if the chain has no layer 2.
    pub fn layer2(&self) -> &[LayerMember] {
        &self.layer2.all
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
        Some(ProgramPlan { home, ..plan.first(&plan.store().versions()) })
    }

    /// Returns the program as it is configured, if the replica runs one.
    pub fn program(&self) -> Option<&ProgramPlan> {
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
            epochs: self.later_epochs.clone(),
            chain: self.rules,
            coverage: instance.answers.coverage(),
            volatile: instance.answers.volatile_fields.iter().cloned().collect(),
            canonical_json: instance.answers.canonical_json,
            body_max: self.file.limits.body_bytes_max,
            call_timeout: instance.call_timeout,
            reserved_paths: instance.reserved_paths.clone(),
            hardening: self.hardening(),
        })
    }

    /// Returns the settings for reviewing a replay that differs from the log.
    pub fn review_plan(&self) -> ReviewPlan {
        ReviewPlan {
            policy: self.policies.first().clone(),
            epochs: self.later_epochs.clone(),
            quorum: self.committee.quorum_min(),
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
        (self.file.bootstrap || self.begins_together()).then(|| self.keys().join(VOTED_FILE))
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

pub(crate) fn is_loopback(host: &str) -> bool {
    let address: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
    host == "localhost" || address.is_some_and(|address| address.is_loopback())
}

/// Returns the host of an authority.
pub(crate) fn without_port(authority: &str) -> &str {
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
    if port.bytes().all(|byte| byte.is_ascii_digit()) { host } else { authority }
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
