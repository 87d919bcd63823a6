//! Assembles a replica from its configuration, runs it, and stops it.

pub use crate::process::{Ended, RunOptions};

use crate::{
    api::{
        backend::{Node, NodeParts},
        base_server,
        published::PublishedLog,
        router::{self, Router},
        sequencers::SequencerPoller,
    },
    cometbft::{CometBft, CometBftStatus},
    counter::CounterProcess,
    driver::read_instance::ReadInstance,
    driver::{
        barrier::Barrier,
        fault_filter::FaultFilter,
        outlet::{Action, Outlet},
        replies::Replies,
        thread::{Driver, DriverParts},
    },
    error::{RunError, fatal::Fatal},
    inbox::{Inbox, Notice},
    link::{Links, Peer, epochs::EpochHandshake, tls::Identity},
    ordering_group::OrderingGroup,
    peers::{
        carrier::{self, BodyCarrier},
        checkpoints::Checkpoints,
        dispatch::Dispatcher,
        faults::Faults,
        pages::PageSender,
        secret_copies::SecretCopies,
        secret_shares::SecretShares,
        sequencers::{ServerEvent, ServerFeed},
    },
    process::{
        SHUTDOWN_TIMEOUT, Stopping, bind, check_confinement, descriptors, drain, load_certificate,
        run_until_stopped,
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
use quorate_config::{Config, data::DataFolder, settings::SharedSettings};
use quorate_crypto::{
    CounterKeys, Domain, KeyLock, Membership, ReplicaKeys, counter::CounterBackend as _,
};
use quorate_gateway::{Gateway, GatewayConfig, Limits, serve_operations};
use quorate_host::{CallHistory, Host, InstanceSnapshots, ResetMethod, ServiceInstance, Unbatcher};
use quorate_ledger::{FileDisk, LogReader, Wal};
use quorate_proof::{ChainRules, Coverage};
use quorate_protocol::{Engine, EngineKind, Protocol};
use quorate_replica::{
    AssembleError, EngineOptions, ExecutionRules, Message, Record, Recovered, Replica, assemble,
    epochs::EpochRules,
};
use quorate_service::Service;
use quorate_types::{PublicKey, Signature, StableCertificate, UnixMillis};
use std::{
    sync::{Arc, OnceLock, mpsc::Receiver},
    thread::JoinHandle,
    time::Duration,
};
use tokio::{net::TcpListener, task::JoinHandle as Task, time::timeout};
use tracing::{info, warn};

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
) -> Result<Ended, RunError> {
    let (fatal, replies) = (Fatal::default(), Arc::new(Replies::default()));
    let start =
        async |stopping| Running::start(config, service, &fatal, replies.clone(), stopping).await;
    run_until_stopped(options, &fatal, start, Running::stop, replies.ended())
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
        replies: Arc<Replies>,
        stopping: Stopping,
    ) -> Result<Self, RunError> {
        let (keys, lock) = load_keys(&config)?;
        let listen = config.file().listen;
        let tls = config.tls().map(load_certificate).transpose()?;
        let gateway_listener = bind(listen.gateway).await?;
        let operations_listener = bind(listen.operations).await?;
        let replica_listener = bind(listen.replica).await?;
        let (request, response) = service.coverage();
        let coverage = Coverage { request, response };
        let Assembled { node, log, driver, counter } =
            Assembled::new(&config, service, &coverage, &keys, replica_listener, fatal, replies)?;
        let inbox = Arc::clone(&node.inbox);
        let counter = counter.filter(|_| config.file().development);
        let limits = config.file().limits.clone();
        let allowed = descriptors::connection_limits(
            config.committee().n(),
            router::connections(&config),
            limits.connections_max,
        );
        let gateway_config = GatewayConfig {
            aliases: config.file().aliases.clone(),
            cors_origins: config.file().cors_origins.clone(),
            public_urls: config.public_urls().to_vec(),
            chain: config.rules(),
            requests: config.request_rules(),
            coverage,
            internal_paths: config.instance().map_or(Vec::new(), |it| it.internal_paths.clone()),
            limits: Limits { connections_max: allowed.gateway, ..limits.clone() },
            ..GatewayConfig::new(config.file().name.clone())
        };
        let gateway = Gateway::new(&gateway_config, node.clone())
            .map_err(|error| RunError::new("config-value", error))?;
        let _ = node.counters.set(gateway.counters());
        tokio::spawn(node.clone().refuse_without_quorum());
        tokio::spawn(node.clone().log_first_start());
        tokio::spawn(node.clone().follow_proposals());
        tokio::spawn(crate::api::ticks::order_ticks(node.clone()));
        let grace = limits.shutdown_grace();
        let limits = Limits { connections_max: allowed.operations, ..limits };
        let operations =
            serve_operations(operations_listener, limits, node, stopping.clone().wait());
        let serving = [
            tokio::spawn(async move {
                match tls {
                    Some(tls) => gateway.serve_tls(gateway_listener, tls, stopping.wait()).await,
                    None => gateway.serve(gateway_listener, stopping.wait()).await,
                }
            }),
            tokio::spawn(operations),
        ];
        info!(replica = %config.me(), gateway = %listen.gateway, "running");
        Ok(Self { inbox, log, driver, serving, grace, counter, _lock: lock })
    }

    /// Lets open requests finish, stops the replica, and makes the log durable.
    async fn stop(self) {
        drain(self.serving, self.grace).await;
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
        replies: Arc<Replies>,
    ) -> Result<Self, RunError> {
        let OpenedLedger { wal, log, snapshots, recovered } = recovery::open(config)?;
        let (me, membership, metrics) = (config.me(), membership(config), Arc::default());
        let (committee, trust) = (membership.committee, VoteTrust::of(config)?);
        let replica = replica(config, &membership, keys, service, coverage.clone(), &trust)?;
        let inbox = Arc::new(Inbox::new(committee.n(), config.file().ordering.waiting_max));
        let (reader, history) = (log.reader(), history(config, coverage, &log.reader()));
        let host = start_host(config, coverage, &reader, &recovered, &inbox)?;
        let status = node_status(config, &metrics, host.as_ref(), recovered.certificate.as_deref());
        let PeerServices { links, faults, carrier, pages, checkpoints, server } =
            start_links(config, &membership, keys, listener, &inbox, &status, &reader)?;
        let log = Arc::new(LogWriter::new(log));
        let (cometbft, health) = start_cometbft(config, keys, &inbox, &carrier, &log)?.unzip();
        let pruner = Pruner::new(config, &log, &reader, recovered.snapshot.as_deref(), checkpoints);
        let pruning = pruner.status();
        let saver = SnapshotSaver::start(snapshots, Arc::clone(&log), pruner, fatal.clone());
        let ordering_group = OrderingGroup::start(config, &inbox)?;
        let outlet = Outlet {
            me,
            committee,
            log: Arc::clone(&log),
            inbox: Arc::clone(&inbox),
            faults: Arc::clone(&faults),
            replies: Arc::clone(&replies),
            snapshots: saver.map_err(RunError::no_thread)?,
            fatal: fatal.clone(),
            pages,
            read_instance: ReadInstance::start(config, host.as_ref(), history, &inbox)?,
            host,
            counter: trust.counter.clone(),
            cometbft,
            ordering_group: ordering_group.clone(),
            metrics,
            voted_marker: config.voted_marker(),
            sequencers: server.as_ref().map(|(feed, _)| feed.clone()),
        };
        let driver = Driver::new(DriverParts {
            me,
            replica,
            inbox: Arc::clone(&inbox),
            carrier: Arc::clone(&carrier),
            barrier: start_barrier(wal, outlet, recovered.lost)?,
            verifier: verifier(&membership)?,
            domain: trust.domain,
            status: Arc::clone(&status),
            filter: fault_filter(config, keys, Arc::clone(&faults)),
            sequencers: server.as_ref().map(|(feed, _)| feed.clone()),
        });
        let driver = fatal.spawn("replica", move || driver.run(recovered))?;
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
            ordering_group,
            sequencers: SequencerPoller::start(config),
            counters: OnceLock::new(),
            proposals: Default::default(),
            disk_use: DiskUse::of(config.data()),
            router: Router::start(config)?,
            rounds: crate::other_groups::rounds(config)?,
        }));
        server.map(|(feed, events)| base_server::start(&node, feed, events, fatal)).transpose()?;
        Ok(Self { node, log, driver, counter: trust.counter })
    }
}

fn node_status(
    config: &Config,
    metrics: &Arc<BarrierMetrics>,
    host: Option<&Host>,
    newest: Option<&StableCertificate>,
) -> Arc<NodeStatus> {
    let instance = host.map(|host| Arc::clone(host.metrics()));
    let reachable = Reachability::new(config.me(), config.committee());
    let evidence = Evidence::open(&config.data()).under(config.policies());
    let status = NodeStatus::new(Arc::clone(metrics), evidence, instance, reachable);
    status.recovered(newest);
    Arc::new(status)
}

fn start_barrier(
    wal: Wal<FileDisk>,
    outlet: Outlet,
    is_disk_lost: bool,
) -> Result<Barrier<Action, Outlet>, RunError> {
    if !is_disk_lost {
        outlet.mark_voted();
    }
    let metrics = Arc::clone(&outlet.metrics);
    Barrier::start(wal, Arc::new(outlet), metrics).map_err(RunError::no_thread)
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
        domain: Domain::of(config.policy()),
        signer: keys.vote_signer(),
        cosigner: keys.cosigner(),
        faults,
    }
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

fn history(
    config: &Config,
    coverage: &Coverage,
    reader: &LogReader<FileDisk>,
) -> CallHistory<FileDisk> {
    CallHistory {
        reader: reader.clone(),
        rules: ExecutionRules::from(&replica_config(config, coverage.clone())),
    }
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
        check_confinement(config.sandbox(), &config.file().name, "replica")?;
    }
    // With only genesis and no vote, the instance was never called. If a disk turns out to be lost,
    // the replica tells the host.
    let is_vote = |record: &Record<_>| !matches!(record, Record::Disks(_) | Record::Epoch { .. });
    let may_be_first = !recovered.lost || config.file().bootstrap && !recovered.has_voted;
    let is_at_genesis = recovered.log_size <= 1
        && !recovered.records.iter().any(is_vote)
        && may_be_first
        && config.membership().is_none();
    let inbox = Arc::clone(inbox);
    let snapshots = instance.snapshots.clone().map(|plan| -> Result<_, RunError> {
        let disk = DataFolder::open_instance_snapshots(&config.data())
            .map_err(|error| RunError::new(error.code(), error))?;
        Ok(InstanceSnapshots::new(plan, disk, config.owner(), config.committee().n()))
    });
    let host = Host::start(quorate_host::HostParts {
        instance: ServiceInstance::new(instance.endpoint.clone(), rules),
        layer2: Unbatcher::of(config.policy(), coverage),
        history: history(config, coverage, reader),
        reset: instance.reset.clone(),
        snapshots: snapshots.transpose()?,
        review: config.review_plan(),
        is_at_genesis,
        on_answers: Arc::new(move |slot, answers| inbox.notify(Notice::Answered { slot, answers })),
    });
    host.map(Some).map_err(RunError::no_thread)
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
        domain: Domain::of(config.policy()),
        chain: config.chain(),
        policy: config.policies().first().digest(),
        epochs: Some(EpochRules::of(config.policies().clone())),
        genesis: UnixMillis(config.file().genesis_ms),
        rules: config.rules(),
        requests: config.request_rules(),
        hardening: config.hardening(),
        coverage,
        has_instances: config.instance().is_some(),
        has_lanes: config.engine().has_lanes(),
        shard: config.policy().shard().cloned(),
        has_collectors: config.engine().collects_cosignatures(config.committee().n()),
        has_counters: config.engine().has_counters(),
        bootstrap: config.file().bootstrap,
        window: ordering.window,
        limits: quorate_replica::Limits {
            body_max: config.file().limits.body_bytes_max,
            batch_items_max: ordering.batch_requests_max,
            batch_bytes_max: ordering.batch_bytes_max,
            pipeline: ordering.pipeline,
            waiting_max: ordering.waiting_max,
            waiting_per_peer_max: ordering.waiting_max.div_ceil(2),
            read_call_timeout: config
                .instance_rules()
                .map(|it| it.call_timeout)
                .unwrap_or_default(),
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
        let domain = Domain::of(config.policy());
        if !config.engine().has_counters() {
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
    /// The events for the server of sequencers, if the chain has any.
    server: Option<(ServerFeed, Receiver<ServerEvent>)>,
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
    let (committee, policy) = (membership.committee, config.policy().digest());
    let bundle = config.policy().group().map(|_| config.pinned_policy().digest().to_string());
    let settings =
        SharedSettings::from_config(config.file()).with(bundle.map(|it| ("policy".to_owned(), it)));
    let identity = Identity::new(config.chain(), &policy, settings, &keys.tls).map_err(failed)?;
    let identity = identity.with_epochs(epoch_handshake(config, inbox, status)?);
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
    let secret = SecretCopies::open(config);
    let receive = Arc::new(Dispatcher {
        secret: secret.clone(),
        carrier: Arc::clone(&carrier),
        inbox: Arc::clone(inbox),
        status: Arc::clone(status),
        shares: shares.clone(),
        checkpoints: checkpoints.clone(),
    });
    let server = (!config.layer2().is_empty()).then(ServerFeed::new);
    let sequencers = server.iter().flat_map(|(feed, _)| feed.links(&config.sequencer_keys()));
    let links =
        Links::start(listener, &identity, &peers, sequencers.collect(), receive).map_err(failed)?;
    if let Some(secret) = secret {
        tokio::spawn(secret.fetch(links.clone()));
    }
    if let Some(shares) = shares {
        tokio::spawn(shares.gather(links.clone()));
    }
    if let Some(checkpoints) = checkpoints.clone() {
        tokio::spawn(checkpoints.run(links.clone(), log.clone(), Arc::clone(status)));
    }
    let faults = Arc::new(Faults::new(links.clone(), config));
    let sender = Arc::clone(&faults);
    carrier.start(Box::new(move |to, frame| sender.send(to, frame)));
    let pages = PageSender::start(log.clone(), Arc::clone(&carrier), Arc::clone(&faults));
    let pages = pages.map_err(RunError::no_thread)?;
    Ok(PeerServices { links, faults, carrier, pages, checkpoints, server })
}

fn epoch_handshake(
    config: &Config,
    inbox: &Arc<Inbox>,
    status: &Arc<NodeStatus>,
) -> Result<EpochHandshake, RunError> {
    let earlier = config.earlier_members().map_err(|error| RunError::new(error.code(), error))?;
    let removed = earlier.iter().filter(|it| config.member_with(&it.keys.cosign).is_none());
    let (inbox, status) = (Arc::clone(inbox), Arc::clone(status));
    Ok(EpochHandshake {
        policies: config.policies().clone(),
        former: removed.map(|it| it.keys.tls).collect(),
        stable_slot: Box::new(move || {
            status.latest().replica.map(|it| it.stable).unwrap_or_default()
        }),
        on_later: Box::new(move |chain| inbox.notify(Notice::LaterEpoch(chain.into()))),
    })
}
