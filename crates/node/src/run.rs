//! Assembles a replica from its configuration, runs it, and stops it.

mod descriptors;

use crate::{
    api::{
        backend::{Node, NodeParts},
        published::PublishedLog,
        sequencers::SequencerPoller,
    },
    cometbft::{CometBft, CometBftStatus},
    counter::CounterProcess,
    driver::{
        barrier::Barrier,
        fault_filter::FaultFilter,
        outlet::Outlet,
        replies::Replies,
        thread::{Driver, DriverParts},
    },
    error::{RunError, fatal::Fatal},
    inbox::{Inbox, Notice},
    link::{Links, Peer, tls::Identity},
    peers::{
        carrier::{self, BodyCarrier},
        checkpoints::Checkpoints,
        dispatch::Dispatcher,
        faults::Faults,
        pages::PageSender,
        secret_shares::SecretShares,
    },
    status::{
        BarrierMetrics, NodeStatus, disk_use::DiskUse, evidence::Evidence,
        reachability::Reachability,
    },
    storage::{
        keys::{load_keys, membership, verifier},
        log_writer::LogWriter,
        pruning::Pruner,
        recovery::{self, OpenedLedger},
        snapshots::SnapshotSaver,
    },
};
use quorate_config::{Config, data::DataFolder, is_development_name, settings::SharedSettings};
use quorate_crypto::{
    CounterKeys, Domain, KeyLock, Membership, ReplicaKeys, counter::CounterBackend as _,
};
use quorate_gateway::{Gateway, GatewayConfig, Limits, Tls, serve_operations};
use quorate_host::{CallHistory, Host, InstanceSnapshots, ResetMethod, ServiceInstance, Unbatcher};
use quorate_ledger::{FileDisk, LogReader};
use quorate_proof::{ChainRules, Coverage};
use quorate_protocol::{Engine, EngineKind, Protocol};
use quorate_replica::{
    AssembleError, EngineOptions, ExecutionRules, Message, Record, Recovered, Replica, assemble,
};
use quorate_service::Service;
use quorate_system::signals::end_signal;
use quorate_types::{FaultModel, PublicKey, Signature, UnixMillis};
use std::{
    io::Read as _,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::{
    net::TcpListener, runtime::Runtime, sync::watch, task::JoinHandle as Task, time::timeout,
};
use tracing::{info, warn};

/// The time that the gateway gets beyond its grace period, and the driver for its last writes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How often the files of the TLS certificate are checked for changes.
const CERTIFICATE_PERIOD: Duration = Duration::from_secs(2);

/// The options of [`run`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// End when standard input ends, and when the parent process dies.
    pub with_parent: bool,
}

/// Runs one replica until SIGTERM or SIGINT, or until its parent ends if `with_parent` is set. The
/// caller handles SIGHUP for its log. `service` comes from [`Config::service`].
///
/// # Errors
/// [`RunError`] when it cannot start, and when it has to halt. The process should then end
/// with exit code 1.
pub fn run(
    config: Config,
    service: Box<dyn Service>,
    options: &RunOptions,
) -> Result<(), RunError> {
    descriptors::raise_limit();
    use_small_pages();
    let runtime = Runtime::new().map_err(|error| RunError::new("runtime", error))?;
    let (stop, stopped) = watch::channel(false);
    if options.with_parent {
        end_with_parent(stop.clone())?;
    }
    let fatal = Fatal::default();
    let ended = runtime.block_on(async {
        let running = Running::start(config, service, &fatal, stopped).await?;
        let signal = end_signal().map_err(|error| RunError::new("runtime", error))?;
        tokio::select! {
            () = signal => {}
            () = shutdown(stop.subscribe()) => {}
            () = fatal.halted() => {}
        }
        if let Some(reason) = fatal.reason() {
            Fatal::force_exit_later(1);
            return Err(reason);
        }
        info!("stopping");
        let _ = stop.send(true);
        running.stop().await;
        fatal.reason().map_or(Ok(()), Err)
    });
    runtime.shutdown_timeout(Duration::from_millis(200));
    ended
}

/// A running replica.
struct Running {
    inbox: Arc<Inbox>,
    log: Arc<LogWriter>,
    driver: JoinHandle<()>,
    serving: [Task<()>; 2],
    grace: Duration,
    /// Set in development clusters, which stop the counter too and so leave nothing behind.
    counter: Option<CounterProcess>,
    _lock: KeyLock,
}

impl Running {
    async fn start(
        config: Config,
        service: Box<dyn Service>,
        fatal: &Fatal,
        stopped: watch::Receiver<bool>,
    ) -> Result<Self, RunError> {
        let (keys, lock) = load_keys(&config)?;
        let listen = config.file().listen;
        let tls = config.tls().map(Tls::load).transpose();
        let tls = tls.map_err(|error| RunError::new(error.code(), error))?;
        let gateway_listener = bind(listen.gateway).await?;
        let operations_listener = bind(listen.operations).await?;
        let replica_listener = bind(listen.replica).await?;
        let (request, response) = service.coverage();
        let coverage = Coverage { request, response };
        let Assembled { node, log, driver, counter } =
            Assembled::new(&config, service, &coverage, &keys, replica_listener, fatal)?;
        let inbox = Arc::clone(&node.inbox);
        let counter = counter.filter(|_| config.file().development);
        let limits = config.file().limits.clone();
        let allowed =
            descriptors::connection_limits(config.committee().n(), limits.connections_max);
        let gateway_config = GatewayConfig {
            aliases: config.file().aliases.clone(),
            cors_origins: config.file().cors_origins.clone(),
            public_urls: config.public_urls().to_vec(),
            chain: config.rules(),
            coverage,
            internal_paths: config.instance().map_or(Vec::new(), |it| it.reserved_paths.clone()),
            limits: Limits { connections_max: allowed.gateway, ..limits.clone() },
            ..GatewayConfig::new(config.file().name.clone())
        };
        let gateway = Gateway::new(&gateway_config, node.clone())
            .map_err(|error| RunError::new("config-value", error))?;
        let _ = node.counters.set(gateway.counters());
        tokio::spawn(node.clone().refuse_without_quorum());
        tokio::spawn(node.clone().log_first_start());
        tokio::spawn(crate::api::ticks::order_ticks(node.clone()));
        if let Some(tls) = &tls {
            tokio::spawn(tls.clone().watch(CERTIFICATE_PERIOD));
        }
        let grace = limits.shutdown_grace();
        let limits = Limits { connections_max: allowed.operations, ..limits };
        let operations =
            serve_operations(operations_listener, limits, node, shutdown(stopped.clone()));
        let serving = [
            tokio::spawn(async move {
                match tls {
                    Some(tls) => gateway.serve_tls(gateway_listener, tls, shutdown(stopped)).await,
                    None => gateway.serve(gateway_listener, shutdown(stopped)).await,
                }
            }),
            tokio::spawn(operations),
        ];
        info!(replica = %config.me(), gateway = %listen.gateway, "running");
        Ok(Self { inbox, log, driver, serving, grace, counter, _lock: lock })
    }

    /// Lets open requests finish, stops the replica, and makes the log durable.
    async fn stop(self) {
        let serving = async {
            for task in self.serving {
                let _ = task.await;
            }
        };
        if timeout(self.grace + SHUTDOWN_TIMEOUT, serving).await.is_err() {
            warn!("connections were cut off");
        }
        self.inbox.notify(Notice::Stop);
        let last = tokio::task::spawn_blocking(move || {
            let _ = self.driver.join();
            // After this sync, the next start need not scan the log's tail.
            if let Err(error) = self.log.sync() {
                warn!(%error, code = error.code(), "the log was not synced at the end");
            }
        });
        if timeout(SHUTDOWN_TIMEOUT, last).await.is_err() {
            warn!("the last writes did not finish in time");
        }
        if let Some(counter) = self.counter {
            counter.end();
        }
    }
}

/// All parts of a replica except its HTTP listeners.
struct Assembled {
    node: Node,
    log: Arc<LogWriter>,
    driver: JoinHandle<()>,
    counter: Option<CounterProcess>,
}

impl Assembled {
    fn new(
        config: &Config,
        service: Box<dyn Service>,
        coverage: &Coverage,
        keys: &ReplicaKeys,
        listener: TcpListener,
        fatal: &Fatal,
    ) -> Result<Self, RunError> {
        let OpenedLedger { wal, log, snapshots, recovered } = recovery::open(config)?;
        let (me, membership) = (config.me(), membership(config));
        let (committee, trust) = (membership.committee, VoteTrust::of(config)?);
        let replica = replica(config, &membership, keys, service, coverage.clone(), &trust)?;
        let inbox = Arc::new(Inbox::new(committee.n(), config.file().ordering.waiting_max));
        let metrics = Arc::new(BarrierMetrics::default());
        let (evidence, reader) = (Evidence::open(&config.data()), log.reader());
        let host = start_host(config, coverage, &reader, &recovered, &inbox)?;
        let instance = host.as_ref().map(|host| Arc::clone(host.metrics()));
        let reachable = Reachability::new(me, committee);
        let status = Arc::new(NodeStatus::new(Arc::clone(&metrics), evidence, instance, reachable));
        status.recovered(recovered.certificate.as_deref());
        let PeerServices { links, faults, carrier, pages, checkpoints } =
            start_links(config, &membership, keys, listener, &inbox, &status, &reader)?;
        let log = Arc::new(LogWriter::new(log));
        let (cometbft, health) = start_cometbft(config, keys, &inbox, &carrier, &log)?.unzip();
        let pruner = Pruner::new(config, &log, &reader, recovered.snapshot.as_deref(), checkpoints);
        let pruning = pruner.status();
        let saver = SnapshotSaver::start(snapshots, Arc::clone(&log), pruner, fatal.clone());
        let replies = Arc::new(Replies::default());
        let outlet = Outlet {
            me,
            committee,
            log: Arc::clone(&log),
            inbox: Arc::clone(&inbox),
            faults: Arc::clone(&faults),
            replies: Arc::clone(&replies),
            snapshots: saver.map_err(thread_failed)?,
            fatal: fatal.clone(),
            pages,
            host,
            counter: trust.counter.clone(),
            cometbft,
            metrics: Arc::clone(&metrics),
            voted_marker: config.voted_marker(),
        };
        if !recovered.lost {
            outlet.mark_voted();
        }
        let barrier = Barrier::start(wal, Arc::new(outlet), metrics).map_err(thread_failed)?;
        let driver = Driver::new(DriverParts {
            me,
            replica,
            inbox: Arc::clone(&inbox),
            carrier: Arc::clone(&carrier),
            barrier,
            verifier: verifier(&membership)?,
            domain: trust.domain,
            status: Arc::clone(&status),
            filter: fault_filter(config, keys, Arc::clone(&faults)),
        });
        let driver = spawn_driver(driver, recovered, fatal)?;
        let node = Node(Arc::new(NodeParts {
            config: config.clone(),
            inbox,
            carrier,
            replies,
            published: PublishedLog::new(config, keys.cosigner(), reader),
            pruning,
            status,
            vote_signer: keys.vote_signer(),
            links,
            faults,
            cometbft: health,
            sequencers: SequencerPoller::start(config),
            counters: OnceLock::new(),
            disk_use: DiskUse::of(config.data()),
        }));
        Ok(Self { node, log, driver, counter: trust.counter })
    }
}

fn replica(
    config: &Config,
    membership: &Membership,
    keys: &ReplicaKeys,
    service: Box<dyn Service>,
    coverage: Coverage,
    trust: &VoteTrust,
) -> Result<Replica<Engine>, RunError> {
    let options = EngineOptions {
        kind: config.engine(),
        view_timeout: config.file().ordering.view_timeout(),
        domain: trust.domain.clone(),
        counter: trust.key,
        endorsement: trust.endorsement,
    };
    let own = replica_config(config, coverage);
    let replica = assemble(membership, own, options, service, keys.vote_signer(), keys.cosigner());
    replica.map_err(|error| match error {
        AssembleError::Keys(_) => RunError::new("config-policy", error),
        AssembleError::NoCounter => RunError::new("counter-start", error),
    })
}

fn fault_filter(config: &Config, keys: &ReplicaKeys, faults: Arc<Faults>) -> FaultFilter {
    FaultFilter {
        me: config.me(),
        committee: config.committee(),
        domain: Domain::new(config.policy().origin_text()),
        signer: keys.vote_signer(),
        cosigner: keys.cosigner(),
        faults,
    }
}

fn spawn_driver(
    driver: Driver,
    recovered: Recovered<<Engine as Protocol>::Record>,
    fatal: &Fatal,
) -> Result<JoinHandle<()>, RunError> {
    let guard = PanicGuard(fatal.clone());
    let run = move || {
        let _guard = guard;
        driver.run(recovered);
    };
    thread::Builder::new().name("replica".into()).spawn(run).map_err(thread_failed)
}

/// Halts the process if the driver panics, so that it does not keep running without its replica.
struct PanicGuard(Fatal);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.halt("panic", "the replica's thread broke an invariant; see the log".to_owned());
        }
    }
}

fn thread_failed(error: std::io::Error) -> RunError {
    RunError::new("runtime", format!("no thread could be started: {error}"))
}

async fn bind(address: SocketAddr) -> Result<TcpListener, RunError> {
    TcpListener::bind(address).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            let (port, ip) = (address.port(), address.ip());
            let remedy = "stop the process that uses it, or change `[listen]`";
            RunError::new("port-in-use", format!("port {port} on {ip} is in use; {remedy}"))
        }
        _ => RunError::new("listen", format!("cannot listen on {address}: {error}")),
    })
}

/// Starts CometBFT, if it is the ordering engine.
fn start_cometbft(
    config: &Config,
    keys: &ReplicaKeys,
    inbox: &Arc<Inbox>,
    carrier: &Arc<BodyCarrier>,
    log: &Arc<LogWriter>,
) -> Result<Option<(CometBft, Arc<CometBftStatus>)>, RunError> {
    if config.engine() != EngineKind::CometBft {
        return Ok(None);
    }
    let inbox = Arc::clone(inbox);
    let notices = move |notice| inbox.notify(Notice::CometBft(notice));
    CometBft::start(config, keys, Arc::clone(carrier), Arc::clone(log), notices).map(Some)
}

/// Starts the host of this replica's service instance, if the service is an external program.
fn start_host(
    config: &Config,
    coverage: &Coverage,
    reader: &LogReader<FileDisk>,
    recovered: &Recovered<<Engine as Protocol>::Record>,
    inbox: &Arc<Inbox>,
) -> Result<Option<Host>, RunError> {
    let Some(instance) = config.instance() else { return Ok(None) };
    let Some(rules) = config.instance_rules() else { return Ok(None) };
    if matches!(instance.reset, Some(ResetMethod::Program(_))) {
        check_confinement(config)?;
    }
    let replica_rules = ExecutionRules::from(&replica_config(config, coverage.clone()));
    // With only genesis and no vote, the instance was never called. If a disk turns out to be lost,
    // the replica tells the host.
    let is_vote = |record: &Record<_>| !matches!(record, Record::Disks(_));
    let may_be_first = !recovered.lost || config.file().bootstrap && !recovered.has_voted;
    let is_at_genesis =
        recovered.log_size <= 1 && !recovered.records.iter().any(is_vote) && may_be_first;
    let inbox = Arc::clone(inbox);
    let snapshots = instance.snapshots.clone().map(|plan| -> Result<_, RunError> {
        let disk = DataFolder::open_instance_snapshots(&config.data())
            .map_err(|error| RunError::new(error.code(), error))?;
        Ok(InstanceSnapshots::new(plan, disk, config.owner(), config.committee().n()))
    });
    let host = Host::start(quorate_host::HostParts {
        instance: ServiceInstance::new(instance.endpoint.clone(), rules),
        layer2: Unbatcher::of(config.policy(), coverage),
        history: CallHistory { reader: reader.clone(), rules: replica_rules },
        reset: instance.reset.clone(),
        snapshots: snapshots.transpose()?,
        review: config.review_plan(),
        is_at_genesis,
        on_answers: Arc::new(move |slot, answers| inbox.notify(Notice::Answered { slot, answers })),
    });
    host.map(Some).map_err(thread_failed)
}

/// Refuses to run the service's program if it could read the replica's keys, except in development.
fn check_confinement(config: &Config) -> Result<(), RunError> {
    let code = "program-unconfined";
    let message = "this system has no Landlock or forbids it, so the service's program could read \
                   the replica's private keys";
    let sandbox = config.sandbox().map_err(|error| RunError::new("program-start", error))?;
    if sandbox.is_none_or(|sandbox| sandbox.landlock_abi > 0) {
        return Ok(());
    }
    if !is_development_name(&config.file().name) {
        return Err(RunError::new(code, message));
    }
    warn!(code, "{message}");
    Ok(())
}

/// How long requests wait for others, before and while a batch is ordered. CometBFT puts all
/// waiting batches into one block, so an earlier batch costs nothing and reaches the next block.
const COMETBFT_GATHER: Duration = Duration::from_millis(4);

fn replica_config(config: &Config, coverage: Coverage) -> quorate_replica::Config {
    let (ordering, snapshots) = (&config.file().ordering, &config.file().snapshots);
    let defaults = quorate_config::chain_limits(config.policy(), config.rules());
    let (gather_max, linger) = match config.engine() {
        EngineKind::CometBft => (COMETBFT_GATHER, COMETBFT_GATHER),
        _ => (defaults.gather_max, defaults.linger),
    };
    quorate_replica::Config {
        me: config.me(),
        committee: config.committee(),
        domain: Domain::new(config.policy().origin_text()),
        chain: config.chain(),
        policy: config.policy().digest(),
        genesis: UnixMillis(config.file().genesis_ms),
        rules: config.rules(),
        coverage,
        has_instances: config.instance().is_some(),
        has_lanes: config.engine().has_lanes(),
        has_collectors: config.engine().collects_cosignatures(config.committee().n()),
        bootstrap: config.file().bootstrap,
        window: ordering.window,
        limits: quorate_replica::Limits {
            body_max: config.file().limits.body_bytes_max,
            batch_items_max: ordering.batch_requests_max,
            batch_bytes_max: ordering.batch_bytes_max,
            pipeline: ordering.pipeline,
            waiting_max: ordering.waiting_max,
            waiting_per_peer_max: ordering.waiting_max.div_ceil(2),
            request_timeout: ordering.view_timeout(),
            snapshot_bytes: snapshots.every_bytes,
            snapshot_lag: snapshots.install_lag,
            gather_max,
            linger,
            ..defaults
        },
    }
}

/// The domain in which votes are verified, and the trusted counter if the engine needs one.
struct VoteTrust {
    domain: Domain,
    counter: Option<CounterProcess>,
    key: Option<PublicKey>,
    endorsement: Option<Signature>,
}

impl VoteTrust {
    fn of(config: &Config) -> Result<Self, RunError> {
        let origin = config.policy().origin_text();
        let domain = Domain::new(origin);
        if config.committee().model() == FaultModel::Bft {
            return Ok(Self { domain, counter: None, key: None, endorsement: None });
        }
        let failed = |reason| {
            let message = format!("the trusted counter does not start: {reason}");
            RunError::new("counter-start", message)
        };
        let mut counter = CounterProcess::for_config(config).map_err(failed)?;
        let key = counter.public_key().map_err(|error| failed(error.to_string()))?;
        info!(%key, uid = counter.uid(), "votes are certified by a trusted counter");
        let endorsement = Self::endorsement(config, &counter).map_err(failed)?;
        let domain =
            domain.with_counters(CounterKeys::new()).with_identities(config.counter_identities());
        Ok(Self { domain, counter: Some(counter), key: Some(key), endorsement })
    }

    fn endorsement(config: &Config, counter: &CounterProcess) -> Result<Option<Signature>, String> {
        let known = config.counter_identities().get(config.me().position());
        if known.is_none() && !config.file().development {
            warn!("without counter_identities, a replica that is taken over can fake its counter");
        }
        let Some(path) = config.counter_identity() else { return Ok(None) };
        let failed = |reason| format!("counter_identity, as the user {}: {reason}", counter.uid());
        let (identity, signature) = counter.endorse(&path).map_err(failed)?;
        match known.filter(|known| **known != identity) {
            Some(known) => Err(format!("it is {identity}, but counter_identities names {known}")),
            None => Ok(Some(signature)),
        }
    }
}

/// The links to the peers, and the services that use them besides the replicas' protocol.
struct PeerServices {
    links: Links,
    faults: Arc<Faults>,
    carrier: Arc<BodyCarrier>,
    pages: PageSender,
    checkpoints: Option<Arc<Checkpoints>>,
}

/// Links this replica with the other replicas of `membership`, under its policy. The configuration
/// adds each one's address and TLS key.
fn start_links(
    config: &Config,
    membership: &Membership,
    keys: &ReplicaKeys,
    listener: TcpListener,
    inbox: &Arc<Inbox>,
    status: &Arc<NodeStatus>,
    log: &LogReader<FileDisk>,
) -> Result<PeerServices, RunError> {
    let failed = |error| RunError::new("key-unusable", format!("the TLS key: {error}"));
    let (committee, policy) = (membership.committee, membership.policy.digest());
    let settings = SharedSettings::from_config(config.file());
    let identity = Identity::new(config.chain(), &policy, settings, &keys.tls).map_err(failed)?;
    let others = committee.replicas().filter(|id| *id != config.me());
    let peers: Vec<_> = others
        .map(|id| &config.members()[id.position()])
        .map(|member| Peer { id: member.id, address: member.address.clone(), key: member.keys.tls })
        .collect();
    let (shares, checkpoints) = (SecretShares::open(config), Checkpoints::open(config));
    let carrier = BodyCarrier::new(carrier::CarrierParts {
        me: config.me(),
        committee,
        outlines: config.rules() >= ChainRules::V2,
        inbox: Arc::clone(inbox),
        malformed: status.metrics.messages_malformed.clone(),
        is_forward: |message| matches!(message, Message::Forward(_)),
        is_transfer: |message| matches!(message, Message::Sync(_)),
    });
    let receive = Arc::new(Dispatcher {
        carrier: Arc::clone(&carrier),
        inbox: Arc::clone(inbox),
        status: Arc::clone(status),
        shares: shares.clone(),
        checkpoints: checkpoints.clone(),
    });
    let links = Links::start(listener, &identity, &peers, receive).map_err(failed)?;
    if let Some(shares) = shares {
        tokio::spawn(shares.gather(links.clone()));
    }
    if let Some(checkpoints) = checkpoints.clone() {
        tokio::spawn(checkpoints.run(links.clone(), log.clone(), Arc::clone(status)));
    }
    let faults = Arc::new(Faults::new(links.clone()));
    let sender = Arc::clone(&faults);
    carrier.start(Box::new(move |to, frame| sender.send(to, frame)));
    let pages = PageSender::start(log.clone(), Arc::clone(&carrier), Arc::clone(&faults));
    Ok(PeerServices { links, faults, carrier, pages: pages.map_err(thread_failed)?, checkpoints })
}

/// Completes when the replica is to stop.
async fn shutdown(mut stopped: watch::Receiver<bool>) {
    // An error means that the sender is gone, so the process is ending.
    let _ = stopped.wait_for(|stop| *stop).await;
}

/// Ends this process with its parent. The kernel kills it when the parent's thread dies. It also
/// stops when the parent's pipe closes, which works where the first method does not.
fn end_with_parent(stop: watch::Sender<bool>) -> Result<(), RunError> {
    let signal = rustix::process::Signal::KILL;
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(signal)) {
        warn!(%error, "the kernel will not signal the parent's exit");
    }
    let watch = move || {
        let mut bytes = [0; 64];
        while matches!(std::io::stdin().lock().read(&mut bytes), Ok(1..)) {}
        let _ = stop.send(true);
    };
    thread::Builder::new().name("parent".into()).spawn(watch).map_err(thread_failed)?;
    Ok(())
}

/// Disables huge pages. The allocator touches its memory sparsely, so with pages of 2 MB the kernel
/// would clear and keep a third more memory than is used.
fn use_small_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        warn!(%error, "huge pages stay in use, which takes more memory");
    }
}
