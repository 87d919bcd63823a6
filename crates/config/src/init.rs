//! Creates a cluster's files: the policy, and each replica's keys, configuration and empty vote
//! log.
//!
//! ```text
//! DIR/policy.txt            the policy that clients verify against; written last
//! DIR/rK/quorate.toml       the configuration of replica K
//! DIR/rK/policy.txt         a copy of the policy, which the configuration must match
//! DIR/rK/keys/              its private keys and the common secret, mode 0600
//! DIR/rK/data/              all its other data
//! ```
//!
//! Each `rK` is self-contained, so it can be handed to the organisation that runs replica K. Only
//! this module creates an empty vote log, because a replica that finds none has lost its disk.

pub(crate) mod groups;
mod program;
mod sites;

pub use groups::GroupPlan;
pub use program::ProgramSetup;
pub(crate) use program::{PROGRAM_DIR, copy_inputs, copy_names, copy_program};
pub use sites::SitePlan;

pub use crate::config::PORT_STEP;

use crate::{
    answers::AnswerRules,
    config::{
        self, Config, ConfigError, ConfigFile, ListenTable, OrderingTable, SnapshotsTable,
        is_loopback,
    },
    data::DataFolder,
    joint_error::JointSetupError,
    member::{MemberFile, aggregate::EndorsedKey},
    secrets::{Secrets, save_common_secret},
};
use groups::Division;
use quorate_crypto::{CommonSecret, KeyError};
use quorate_gateway::Limits;
use quorate_ledger::{DiskError, WalError};
use quorate_proof::{ChainRules, sha256};
use quorate_protocol::EngineKind;
use quorate_replica::bodies::BODY_BYTES_MAX;
use quorate_system::{
    clock::wall_clock,
    files::{self, Staging},
};
use quorate_types::Chain;
use quorate_version::{FilesError, Mechanism};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// The request rules of a new chain.
pub(crate) const REQUEST_RULES: u32 = 1;

/// The hardening of a new chain.
pub(crate) const HARDENING: u32 = 2;

/// The name of the policy file, in the cluster's folder and in each replica's.
pub(crate) const POLICY_FILE: &str = "policy.txt";

/// The label under which a cluster's files are staged.
pub const STAGING_LABEL: &str = "cluster";

/// The placeholder for the replica's id in the address of its service instance.
pub const REPLICA_PLACEHOLDER: &str = "{i}";

/// The initial `copy.call_timeout_ms` for a program. When all replicas share a machine, a login
/// with a slow password hash takes seconds, and would time out on all of them.
pub const PROGRAM_CALL_TIMEOUT_MS: u64 = 5_000;

/// How much longer than for its call a request waits at a new gateway.
const ORDERING_MARGIN_MS: u64 = 5_000;

/// The description of a cluster to create.
#[derive(Clone, Debug)]
pub struct ClusterPlan {
    /// The number of replicas.
    pub replicas: u16,
    /// The cluster's folder, which is created if necessary.
    pub dir: PathBuf,
    /// The ordering engine.
    pub engine: EngineKind,
    /// The service's name or URL. In a URL, `{i}` is replaced by the replica's id.
    pub service: String,
    /// The program that the replicas run, if any. It overrides `service`.
    pub program: Option<ProgramSetup>,
    /// The first gateway's port. Replica i adds i for its gateway, 100 + i for its operations
    /// listener, and 200 + i for its links.
    pub port: u16,
    /// One host per replica, or one for all. An empty list means 127.0.0.1.
    pub hosts: Vec<String>,
    /// The service's public name.
    pub name: String,
    /// The parts of an HTTP program's responses that proofs cover.
    pub answers: AnswerRules,
    /// The sites.
    pub sites: SitePlan,
    /// The groups. With them, `replicas` counts those of one group.
    pub groups: GroupPlan,
    /// Whether members get keys for aggregate proofs.
    pub has_aggregates: bool,
    /// The destinations of the service's calls, if it has an outbox.
    pub outbox: Option<config::DestinationTables>,
}

impl ClusterPlan {
    /// Counts the replicas of all groups. The hosts of the largest group serve every group.
    fn as_one_cluster(&self, division: &Division<'_>) -> Self {
        let replicas = u16::try_from(division.ids().count()).unwrap_or(u16::MAX).max(self.replicas);
        let is_per_group = division.ids().max().is_some_and(|it| it + 1 == self.hosts.len());
        let hosts = match is_per_group {
            true => division.ids().map(|id| self.hosts[id].clone()).collect(),
            false => self.hosts.clone(),
        };
        Self { replicas, hosts, ..self.clone() }
    }

    /// Returns a plan for four replicas of the key-value service, for tests.
    pub fn example(folder: &Path) -> Self {
        Self {
            replicas: 4,
            dir: folder.join("cluster"),
            engine: EngineKind::Pbft,
            service: "kv".to_owned(),
            program: None,
            port: 7400,
            hosts: Vec::new(),
            name: "dev.localhost".to_owned(),
            answers: AnswerRules::default(),
            sites: SitePlan::default(),
            groups: GroupPlan::default(),
            has_aggregates: false,
            outbox: None,
        }
    }
}

/// The files of a new cluster.
#[derive(Clone, Debug)]
pub struct CreatedCluster {
    /// The policy file.
    pub policy: PathBuf,
    /// The configuration file of each replica.
    pub configs: Vec<PathBuf>,
    /// The configurations whose gateways listen beyond loopback, and so need a certificate.
    pub exposed: Vec<PathBuf>,
}

/// The reason why a cluster could not be created.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// One of the cluster's files already exists.
    #[error("{} already exists; init never overwrites", .0.display())]
    Exists(PathBuf),
    /// The replicas' ports would overlap or exceed 65,535.
    #[error(
        "{replicas} replicas do not fit at port {port}: use at most {PORT_STEP} replicas, and no \
         port above 65535"
    )]
    Ports {
        /// The requested number of replicas.
        replicas: u16,
        /// The first port.
        port: u16,
    },
    /// The number of hosts is not 0, 1 or the number of replicas.
    #[error("{hosts} hosts for {replicas} replicas: give no host, one for all, or one for each")]
    Hosts {
        /// The number of hosts.
        hosts: usize,
        /// The requested number of replicas.
        replicas: u16,
    },
    /// All replicas would share one service instance.
    #[error("all replicas would share the instance at {0}: use {{i}} for the replica's id")]
    SharedInstance(String),
    /// The program's files cannot be copied.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The resulting configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The member files do not form a cluster.
    #[error(transparent)]
    Joint(#[from] JointSetupError),
    /// A key could not be generated, read or written.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The vote log could not be created.
    #[error(transparent)]
    Ledger(#[from] WalError),
    /// A file could not be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file or folder.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl InitError {
    /// Returns the stable code for `quorate explain`.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Exists(_) => "init-exists",
            Self::Ports { .. } => "init-ports",
            Self::Hosts { .. } => "init-hosts",
            Self::SharedInstance(_) => "init-one-copy",
            Self::Files(error) => error.code(),
            Self::Config(error) => error.code(),
            Self::Joint(error) => error.code(),
            Self::Key(error) => error.code(),
            Self::Ledger(error) => error.code(),
            Self::Write { path, source } => {
                DiskError::from_io("write", &path.to_string_lossy(), source.kind().into()).code()
            }
        }
    }
}

/// Creates a cluster's files. It never overwrites a file.
///
/// # Errors
/// [`InitError`]. A failed call leaves no files behind.
pub fn init(plan: &ClusterPlan) -> Result<CreatedCluster, InitError> {
    init_with_layer2(plan, &[])
}

/// Creates a cluster with these sequencers, given in the format of `layer2` in `quorate.toml`.
/// Their gateways use the first replica's host, and the ports after those of the replicas.
pub fn init_with_layer2(
    plan: &ClusterPlan,
    layer2: &[String],
) -> Result<CreatedCluster, InitError> {
    let groups = plan.groups.place(plan.replicas, plan.engine)?;
    let division = Division::new(&plan.groups, groups, plan.engine)?;
    let plan = &plan.as_one_cluster(&division);
    let hosts = check_plan(plan)?;
    check_absent(
        &plan.dir,
        (0..plan.replicas).map(|it| division.label(it)).chain([POLICY_FILE.to_owned()]),
    )?;
    let secrets =
        (0..plan.replicas).map(|_| Secrets::generate()).collect::<Result<Vec<_>, KeyError>>()?;
    let mut files = config_files(plan, &hosts, &secrets, &division)?;
    let ports = (plan.port + plan.replicas..).take(layer2.len());
    let host = hosts.first().map(|host| bracketed(host)).unwrap_or_default();
    let sequencers: Vec<_> = ports.map(|port| format!("http://{host}:{port}")).collect();
    for file in files.iter_mut().filter(|_| !layer2.is_empty()) {
        add_layer2(file, layer2.to_vec(), sequencers.clone());
        file.public_urls = config::public_urls::all_urls(file);
    }
    let staging = begin_staging(&plan.dir)?;
    let folder = |file: &ConfigFile| staging.path().join(division.label(file.number()));
    let configs = files
        .iter()
        .map(|file| Config::check(division.narrow(file, &folder(file))?, folder(file)))
        .collect::<Result<Vec<_>, _>>()?;
    let first = files.first().ok_or(InitError::Ports { replicas: 0, port: plan.port })?;
    let policy = division.policy(first, &folder(first))?;
    let members: Vec<_> = configs.iter().zip(&secrets).collect();
    for group in members.chunk_by(|a, b| a.0.policy().group() == b.0.policy().group()) {
        // This process generated all shares, so the replicas need not exchange them later.
        let secret = CommonSecret::from_shares(group.iter().map(|(_, secrets)| &secrets.share));
        for (config, secrets) in group {
            make_folder(config.folder())?;
            secrets.save(&config.keys())?;
            save_common_secret(&secret, &config.keys())?;
            DataFolder::create(config)?;
            if config.instance().is_some() {
                copy_program(plan, config.folder())?;
                copy_inputs(plan, config.folder(), config.folder())?;
            }
            write_new(&config.folder().join(POLICY_FILE), policy.text())?;
            write_new(&config.folder().join("quorate.toml"), &config_text(config.file()))?;
        }
    }
    write_new(&staging.path().join(POLICY_FILE), policy.text())?;
    commit_staging(staging, &plan.dir)?;
    let policy = plan.dir.join(POLICY_FILE);
    let path = |config: &Config| plan.dir.join(config.label()).join("quorate.toml");
    let exposed = configs.iter().filter(|config| config.is_exposed()).map(path).collect();
    Ok(CreatedCluster { policy, configs: configs.iter().map(path).collect(), exposed })
}

/// Adds layer 2 to the configuration of a new chain: the sequencers' keys, and their gateways.
pub(crate) fn add_layer2(file: &mut ConfigFile, layer2: Vec<String>, gateways: Vec<String>) {
    (file.layer2, file.sequencers) = (layer2, gateways);
    // With layer 2, a file that does not state this limit has a lower one.
    file.limits.body_bytes_max = BODY_BYTES_MAX;
}

fn check_plan(plan: &ClusterPlan) -> Result<Vec<String>, InitError> {
    plan.check_sites()?;
    // CometBFT needs one more port, above that of the links.
    let steps = if plan.engine == EngineKind::CometBft { 3 } else { 2 };
    let last = u32::from(plan.port) + steps * u32::from(PORT_STEP) + u32::from(plan.replicas);
    if plan.port == 0 || plan.replicas > PORT_STEP || last > 1 << 16 {
        return Err(InitError::Ports { replicas: plan.replicas, port: plan.port });
    }
    let n = usize::from(plan.replicas);
    let hosts = match &plan.hosts[..] {
        [] => vec!["127.0.0.1".to_owned(); n],
        [host] => vec![host.clone(); n],
        all if all.len() == n => all.to_vec(),
        all => return Err(InitError::Hosts { hosts: all.len(), replicas: plan.replicas }),
    };
    let is_external = plan.program.is_none() && config::is_external(&plan.service);
    if plan.replicas > 1 && is_external && !plan.service.contains(REPLICA_PLACEHOLDER) {
        return Err(InitError::SharedInstance(plan.service.clone()));
    }
    Ok(hosts)
}

fn config_files(
    plan: &ClusterPlan,
    hosts: &[String],
    secrets: &[Secrets],
    division: &Division<'_>,
) -> Result<Vec<ConfigFile>, InitError> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(KeyError::Randomness)?;
    let chain = derive_chain(secrets, &random);
    let development = config::is_development_name(&plan.name);
    let members: Vec<_> = (0..plan.replicas)
        .zip(hosts)
        .zip(secrets)
        .map(|((id, host), secrets)| {
            member_entry(plan, id, &division.label(id), host, secrets, development)
        })
        .collect();
    let genesis_ms = wall_clock().0;
    let aliases = aliases(plan, hosts);
    let cluster = NewCluster { chain, genesis_ms, aliases, members, bootstrap: false };
    let file = |(replica, host): (u16, &String)| {
        config_file(plan, &cluster, replica, plan.port + replica, host)
    };
    Ok((0..plan.replicas).zip(hosts).map(file).collect())
}

/// The settings that all members of a new cluster share, besides those in the plan.
pub(crate) struct NewCluster {
    pub(crate) chain: Chain,
    pub(crate) genesis_ms: u64,
    pub(crate) aliases: Vec<String>,
    pub(crate) members: Vec<MemberFile>,
    pub(crate) bootstrap: bool,
}

/// Returns the configuration of the replica whose gateway is at `host` and `port`.
pub(crate) fn config_file(
    plan: &ClusterPlan,
    cluster: &NewCluster,
    replica: u16,
    port: u16,
    host: &str,
) -> ConfigFile {
    let n = u16::try_from(cluster.members.len()).unwrap_or(u16::MAX);
    let first_site = cluster.members.first().and_then(|it| it.site.as_ref());
    let in_first =
        cluster.members.iter().filter(|it| it.site.is_some() && it.site.as_ref() == first_site);
    ConfigFile {
        chain: cluster.chain.to_string(),
        name: plan.name.clone(),
        genesis_ms: cluster.genesis_ms,
        rules: ChainRules::NEWEST.number(),
        request_rules: Some(REQUEST_RULES),
        hardening: Some(HARDENING),
        replica: Some(replica),
        sequencer: None,
        synced: None,
        engine: plan.engine.name().to_owned(),
        service: match plan.program {
            Some(_) => config::PROGRAM_SERVICE.to_owned(),
            None => plan.service.replace(REPLICA_PLACEHOLDER, &replica.to_string()),
        },
        development: config::is_development_name(&plan.name),
        wan_delay_ms: plan.sites.delay_ms,
        wan_peers: plan.wan_peers(replica),
        bootstrap: cluster.bootstrap,
        layer2: Vec::new(),
        sequencers: Vec::new(),
        layer2_rules: None,
        aliases: cluster.aliases.clone(),
        cors_origins: Vec::new(),
        counter_user: None,
        counter_socket: None,
        counter_identity: None,
        counter_identities: Vec::new(),
        policy: Some(POLICY_FILE.into()),
        public_urls: Vec::new(),
        addresses: Default::default(),
        groups_cacert: None,
        joined_group: None,
        data_id: None,
        groups_incidental: Vec::new(),
        keys: "keys".into(),
        data: "data".into(),
        listen: listen_table(port, host),
        tls: None,
        ordering: OrderingTable {
            window: OrderingTable::default().window.min(config::window_max(n)),
            view_timeout_ms: plan.view_timeout_ms(u16::try_from(in_first.count()).unwrap_or(n)),
            ..OrderingTable::default()
        },
        snapshots: SnapshotsTable::default(),
        log: config::LogTable::default(),
        limits: limits(plan),
        instance: program::instance_table(plan),
        outbox: config::OutboxTable { destinations: plan.outbox.clone(), ..Default::default() },
        mail: config::MailTable::default(),
        thresholds: None,
        groups: None,
        members: cluster.members.clone(),
        layer2_sequencers: Vec::new(),
    }
}

/// Lets the gateway wait as long as the program may take.
fn limits(plan: &ClusterPlan) -> Limits {
    let (defaults, call_ms) =
        (Limits::default(), plan.program.as_ref().and_then(|it| it.call_timeout_ms));
    let mut program_ms = call_ms.unwrap_or_default();
    if plan.program.as_ref().is_some_and(|program| program.rules().has(Mechanism::Settle)) {
        let call_ms = call_ms.unwrap_or(PROGRAM_CALL_TIMEOUT_MS);
        program_ms = call_ms.saturating_mul(u64::from(quorate_host::program::SETTLE_FACTOR) + 1);
    }
    let needed_ms = program_ms.saturating_add(ORDERING_MARGIN_MS);
    let certify_timeout_ms =
        needed_ms.clamp(defaults.certify_timeout_ms, config::CERTIFY_TIMEOUT_MS_MAX);
    Limits { certify_timeout_ms, ..defaults }
}

/// Derives the chain's id from the members' keys and a random value.
fn derive_chain(secrets: &[Secrets], random: &[u8; 32]) -> Chain {
    let mut bytes = b"quorate-chain/1".to_vec();
    for secrets in secrets {
        let public = secrets.keys.public();
        for key in [public.vote, public.cosign, public.log, public.tls] {
            bytes.extend_from_slice(&key.0);
        }
    }
    bytes.extend_from_slice(random);
    Chain::of(&sha256(&bytes))
}

fn member_entry(
    plan: &ClusterPlan,
    id: u16,
    label: &str,
    host: &str,
    secrets: &Secrets,
    development: bool,
) -> MemberFile {
    let address_at =
        |step: u16| format!("{}:{}", bracketed(host), plan.port + step * PORT_STEP + id);
    let keys = secrets.keys.public();
    let scheme = if is_loopback(host) { "http" } else { "https" };
    MemberFile {
        renews: None,
        aggregate: plan.has_aggregates.then(|| EndorsedKey::of(&secrets.keys.cosign).to_string()),
        counter_identity: None,
        id,
        name: format!("{}/{label}", plan.name),
        site: plan.site_name(id),
        address: address_at(2),
        gateway: format!("{scheme}://{}", address_at(0)),
        operations: (development && is_loopback(host)).then(|| format!("http://{}", address_at(1))),
        vote: keys.vote.to_string(),
        cosign: keys.cosign.to_string(),
        log: keys.log.to_string(),
        tls: keys.tls.to_string(),
        share: Some(secrets.share.hash().to_string()),
    }
}

/// Returns each gateway's address, and the public name with each gateway's port.
fn aliases(plan: &ClusterPlan, hosts: &[String]) -> Vec<String> {
    let mut aliases = Vec::new();
    for (port, host) in (plan.port..).zip(hosts) {
        aliases.push(format!("{}:{port}", bracketed(host)));
        aliases.push(format!("{}:{port}", config::without_port(&plan.name)));
        if is_loopback(host) {
            aliases.push(format!("localhost:{port}"));
        }
    }
    aliases.sort_unstable();
    aliases.dedup();
    aliases
}

/// Returns the listen addresses for `host`. A host that is not loopback may be a name, or an
/// address of no local interface, so the replica listens on all interfaces. The operations listener
/// always stays on loopback.
fn listen_table(port: u16, host: &str) -> ListenTable {
    let address: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
    let address = match address {
        _ if host == "localhost" => Ipv4Addr::LOCALHOST.into(),
        Some(address) if address.is_loopback() => address,
        Some(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        // A name may have either family, and this address takes both.
        Some(IpAddr::V6(_)) | None => Ipv6Addr::UNSPECIFIED.into(),
    };
    // In a local cluster, this must match the members' `operations` URLs.
    let loopback = if address.is_loopback() { address } else { Ipv4Addr::LOCALHOST.into() };
    ListenTable {
        gateway: SocketAddr::new(address, port),
        operations: SocketAddr::new(loopback, port + PORT_STEP),
        replica: SocketAddr::new(address, port + 2 * PORT_STEP),
    }
}

pub(crate) fn bracketed(host: &str) -> String {
    host.parse::<Ipv6Addr>().map_or_else(|_| host.to_owned(), |address| format!("[{address}]"))
}

const FIRST_VERSION_NOTE: &str = "\n[copy]\n\
    # `run`, `agree`, `files`, `root` and `env_file` describe the first version. Do not change\n\
    # them: `quorate deploy` installs later versions.\nrun = ";

/// Returns the text of a new configuration.
pub(crate) fn config_text(file: &ConfigFile) -> String {
    config_text_with(file, !file.layer2.is_empty())
}

pub(crate) fn config_text_with(file: &ConfigFile, states_body_limit: bool) -> String {
    let role = if file.sequencer.is_some() { "sequencer" } else { "replica" };
    // Only these limits are written, so that the others keep the defaults that follow from them.
    let mut limits = String::new();
    if states_body_limit {
        limits += &format!("body_bytes_max = {}\n", file.limits.body_bytes_max);
    }
    if file.limits.certify_timeout_ms != Limits::default().certify_timeout_ms {
        limits += &format!("certify_timeout_ms = {}\n", file.limits.certify_timeout_ms);
    }
    if !limits.is_empty() {
        limits.insert_str(0, "\n[limits]\n");
    }
    let mut written = ConfigFile { limits: Limits::default(), ..file.clone() };
    if file.sequencer.is_some() {
        // A sequencer gets its versions only from its operator.
        written.instance.share_versions = None;
    }
    // Serialising these plain fields cannot fail. A replica would refuse an empty file.
    let text = toml::to_string(&written);
    format!(
        "# The configuration of one {role}. Omitted settings have their defaults.\n\
         # `quorate explain --keys` lists them all.\n\n{}{limits}",
        text.unwrap_or_default().replacen("\n[copy]\nrun = ", FIRST_VERSION_NOTE, 1)
    )
}

pub(crate) fn begin_staging(dir: &Path) -> Result<Staging, InitError> {
    Staging::begin(dir, STAGING_LABEL).map_err(unwritable(dir))
}

/// Checks that `dir` has none of these files, after cleaning up any interrupted run.
pub(crate) fn check_absent(
    dir: &Path,
    names: impl IntoIterator<Item = impl AsRef<Path>>,
) -> Result<(), InitError> {
    Staging::recover(dir, STAGING_LABEL).map_err(unwritable(dir))?;
    let mut paths = names.into_iter().map(|name| dir.join(name));
    let existing = paths.find(|path| path.symlink_metadata().is_ok());
    existing.map_or(Ok(()), |path| Err(InitError::Exists(path)))
}

pub(crate) fn commit_staging(staging: Staging, dir: &Path) -> Result<(), InitError> {
    staging.commit().map_err(unwritable(dir))
}

fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> InitError {
    move |source| InitError::Write { path: path.to_owned(), source }
}

fn make_folder(path: &Path) -> Result<(), InitError> {
    files::make_folder(path).map_err(unwritable(path))
}

pub(crate) fn write_new(path: &Path, text: &str) -> Result<(), InitError> {
    let written = files::write_new(path, text).and_then(|()| {
        // It has the command line, and the hash of the variables.
        let is_private = path.ends_with("quorate.toml");
        if is_private {
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o600))
        } else {
            Ok(())
        }
    });
    written.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => InitError::Exists(path.to_owned()),
        _ => InitError::Write { path: path.to_owned(), source },
    })
}
