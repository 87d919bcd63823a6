//! Assembles a sequencer of layer 2 from its configuration, runs it, and stops it.
//!
//! The sequencer itself (`quorate_rollup::node`) does no I/O. One thread feeds it, and never waits
//! for a disk, a peer or its program. HTTP, TLS, decoding and the checks of clients'
//! signatures run on the runtime's threads.
//!
//! | module | job |
//! |---|---|
//! | `front` | serves the gateway and the operations listener |
//! | `report` | formats the status and the metrics |
//! | `thread` | runs the sequencer, and carries out its effects |
//! | `waiters` | holds the clients that wait for a final receipt |
//! | `links` | connects to the replicas and to the other sequencer |
//! | `disk` | recovers the data folder, and writes the log and the snapshots |
//! | `events` | queues events for the thread, within a budget |

mod disk;
mod events;
mod front;
mod links;
mod replay_watch;
mod report;
mod thread;
mod waiters;

use crate::{
    error::{RunError, fatal::Fatal},
    process::{
        Ended, RunOptions, SHUTDOWN_TIMEOUT, Stopping, bind, check_confinement, descriptors, drain,
        load_certificate, run_until_stopped,
    },
    status::disk_use::DiskUse,
    storage::{keys::lock_seal_key, sequencer_backup},
};
use events::Events;
use front::{Front, FrontParts};
use links::{LinkParts, Links};
use quorate_config::{SequencerConfig, SequencerProgram};
use quorate_crypto::{KeyLock, SecretKey};
use quorate_gateway::{GatewayConfig, Limits, SequencerGateway, serve_sequencer_operations};
use quorate_host::{HostEvent, SequencerHost, agreed::read_program_secret};
use quorate_rollup::{
    execute::Executor,
    node::{NodeInput, NodeSettings, SequencerNode},
    sequencer::Settings,
};
use quorate_service::Service;
use quorate_system::files;
use quorate_types::Digest;
use std::{path::PathBuf, sync::Arc, thread::JoinHandle, time::Duration};
use thread::{Driver, DriverParts};
use tokio::{
    sync::watch,
    task::JoinHandle as Task,
    task::block_in_place,
    time::{sleep, timeout},
};
use tracing::{info, warn};

/// How often a removed sequencer checks whether its tail is final.
const LEAVE_POLL_PERIOD: Duration = Duration::from_millis(200);

/// Runs one sequencer until SIGTERM or SIGINT, or until its parent ends if `with_parent` is set.
/// `service` is `None` if the service is a program.
///
/// # Errors
/// [`RunError`] when it cannot start, and when it has to halt. The process should then end
/// with exit code 1.
pub fn run_sequencer(
    config: SequencerConfig,
    service: Option<Box<dyn Service>>,
    options: &RunOptions,
) -> Result<Ended, RunError> {
    let (fatal, mut ended) = (Fatal::of("sequencer"), Ended::Stopped);
    let start = async |stopping| Running::start(config, service, &fatal, stopping).await;
    let serve = async |running: &mut Running| match running.follow_epochs().await {
        Ok(reason) => ended = reason,
        Err(RunError { code, message }) => fatal.halt(code, message),
    };
    run_until_stopped(options, &fatal, start, serve, Running::stop)?;
    Ok(ended)
}

/// A running sequencer.
struct Running {
    config: watch::Sender<SequencerConfig>,
    links: Links,
    events: Events,
    driver: JoinHandle<()>,
    host: Option<SequencerHost>,
    serving: Vec<Task<()>>,
    grace: Duration,
    _lock: KeyLock,
}

impl Running {
    async fn start(
        config: SequencerConfig,
        service: Option<Box<dyn Service>>,
        fatal: &Fatal,
        stopping: Stopping,
    ) -> Result<Self, RunError> {
        let (seal, link_key) = config.load_keys().map_err(|it| RunError::new(it.code(), it))?;
        let lock = lock_seal_key(&config, &seal)?;
        let tls = config.tls.clone().map(load_certificate).transpose()?;
        let clients = bind(config.gateway).await?;
        let link_port = links::bind_port(&config).await?;
        let operators = match config.operations {
            Some(address) => Some(bind(address).await?),
            None => None,
        };
        let executor = executor(&config, service)?;
        let allowed = descriptors::connection_limits(
            config.committee.n(),
            0,
            config.gateway_config.limits.connections_max,
        );
        let limits = config.gateway_config.limits.clone();
        let gateway_config = GatewayConfig {
            coverage: executor.coverage().clone(),
            limits: Limits { connections_max: allowed.gateway, ..limits.clone() },
            ..config.gateway_config.clone()
        };
        gateway_config.check().map_err(|error| RunError::new("config-value", error))?;
        let signatures = executor.signatures().clone();
        let (events, driver, host) = start_driver(&config, executor, seal.clone(), fatal)?;
        let parts =
            LinkParts { key: link_key, events: events.clone(), signatures: signatures.clone() };
        let links = Links::start(&config, link_port, parts)?;
        let newest = watch::Sender::new(config.clone());
        let front = Front::new(FrontParts {
            events: events.clone(),
            name: config.sequencers.all[usize::from(config.me)].name.clone(),
            config: newest.subscribe(),
            versions: host.as_ref().map(SequencerHost::versions),
            disk_margin: host.as_ref().map(SequencerHost::disk).unwrap_or_default(),
            disk_use: DiskUse::of(config.data.clone()),
            policy: config.policy,
            seal,
            signatures,
        });
        let gateway = SequencerGateway::new(&gateway_config, front.clone())
            .map_err(|error| RunError::new("config-value", error))?;
        let (grace, stopped) = (limits.shutdown_grace(), stopping.clone().wait());
        let mut serving = vec![tokio::spawn(async move {
            match tls {
                Some(tls) => gateway.serve_tls(clients, tls, stopped).await,
                None => gateway.serve(clients, stopped).await,
            }
        })];
        serving.extend(operators.map(|listener| {
            let limits = Limits { connections_max: allowed.operations, ..limits };
            tokio::spawn(serve_sequencer_operations(listener, limits, front, stopping.wait()))
        }));
        info!(sequencer = config.me, gateway = %config.gateway, "running");
        Ok(Self { config: newest, links, events, driver, host, serving, grace, _lock: lock })
    }

    /// Follows changes of members until one removes this sequencer, and its tail is final.
    async fn follow_epochs(&mut self) -> Result<Ended, RunError> {
        let mut config = self.config.borrow().clone();
        while !config.is_removed() {
            let chain = self.links.chain_after(config.policies.epoch()).await;
            let next = config.with_chain(chain).map_err(|it| RunError::new(it.code(), it))?;
            let path = next.chain_file();
            block_in_place(|| files::write(&path, next.policies.text())).map_err(|error| {
                RunError::new("disk-failed", format!("{}: {error}", path.display()))
            })?;
            info!(epoch = next.policies.epoch().0, "the members have changed");
            self.config.send_replace(next.clone());
            self.links.enter(&config, &next).await?;
            config = next;
        }
        info!("this sequencer was removed; it stays until its last records are final");
        while self.events.status().await.is_some_and(|it| it.sequencer.soft > it.sequencer.settled)
        {
            sleep(LEAVE_POLL_PERIOD).await;
        }

        Ok(Ended::Retired(config.policies.epoch()))
    }

    /// Lets open requests finish, stops the sequencer and its program, and syncs its log.
    async fn stop(self) {
        drain(self.serving, self.grace).await;
        self.events.stop();
        let last = tokio::task::spawn_blocking(move || self.driver.join());
        if timeout(SHUTDOWN_TIMEOUT, last).await.is_err() {
            warn!("the last writes did not finish in time");
        }
        if let Some(host) = self.host
            && timeout(SHUTDOWN_TIMEOUT, host.stop()).await.is_err()
        {
            warn!("the service's program did not stop in time");
        }
    }
}

fn executor(
    config: &SequencerConfig,
    service: Option<Box<dyn Service>>,
) -> Result<Executor, RunError> {
    let name = &config.policy.origin().name;
    match (&config.program, service) {
        (Some(SequencerProgram { plan, rules, .. }), _) => {
            check_confinement(plan.sandbox_status(None).map(Some), name, "sequencer")?;
            Ok(Executor::for_program(rules.coverage.clone(), name).under(&config.policy))
        }
        (None, Some(service)) => Ok(Executor::new(service, name).under(&config.policy)),
        (None, None) => {
            let message = format!("this program has no service `{}`", config.service);
            Err(RunError::new("config-unknown-service", message))
        }
    }
}

/// Recovers the sequencer, and starts its thread, its disk and the host of its program.
fn start_driver(
    config: &SequencerConfig,
    executor: Executor,
    key: SecretKey,
    fatal: &Fatal,
) -> Result<(Events, JoinHandle<()>, Option<SequencerHost>), RunError> {
    let (events, queue) = Events::new();
    let owner = sequencer_backup::owner(config);
    let persisted = events.clone();
    let persisted = move |number| persisted.send(NodeInput::Persisted(number));
    let (disk, recovered) = disk::open(&config.data, owner, config.synced, persisted, fatal)?;
    let program = config.program.as_ref();
    let settings = Settings {
        me: config.me,
        sequencers: config.sequencers.clone(),
        policy: Arc::new(config.policies.newest().clone()),
        key,
        synced: config.synced,
        thresholds: config.thresholds,
        start_timeout: program.map_or(Duration::ZERO, |program| program.plan.start_timeout),
    };
    let mut nonce = Digest::ZERO;
    getrandom::fill(&mut nonce.0).map_err(|error| RunError::new("key-randomness", error))?;
    let secret_folder = program.and_then(folder_for_missing_secret);
    let node = NodeSettings {
        policies: config.policies.clone(),
        committee: config.committee,
        install_lag: config.install_lag,
        needs_secret: secret_folder.is_some(),
        nonce,
    };
    let node =
        SequencerNode::new(settings, node, executor, recovered.checkpoint, recovered.records);
    let host =
        program.map(|program| start_host(program.clone(), events.clone(), fatal)).transpose()?;
    let driver = Driver::new(DriverParts {
        node,
        disk,
        host: host.clone(),
        replicas: config.committee.n(),
        evidence_file: config.data.join("evidence.json"),
        secret_folder,
        fatal: fatal.clone(),
    });
    Ok((events, fatal.spawn("sequencer", move || driver.run(&queue))?, host))
}

/// Returns the folder for the programs' secret, if the sequencer must first get that secret from
/// the replicas. A program that is borrowed from a local replica uses that replica's folder.
fn folder_for_missing_secret(program: &SequencerProgram) -> Option<PathBuf> {
    let folder = &program.plan.agreed.as_ref()?.keys_dir;
    (program.versions_of.is_none() && read_program_secret(folder).is_err()).then(|| folder.clone())
}

fn start_host(
    program: SequencerProgram,
    events: Events,
    fatal: &Fatal,
) -> Result<SequencerHost, RunError> {
    let SequencerProgram { plan, rules, versions_of } = program;
    // The host's thread owns the callback, and so drops this guard if it panics.
    let guard = fatal.guard("instance");
    let on_event = move |event| {
        let _guard = &guard;
        events.send(match event {
            HostEvent::Instance(event) => NodeInput::Instance(event),
            HostEvent::Adopted(adopted) => NodeInput::Adopted(adopted),
        });
    };
    SequencerHost::start(plan, rules, versions_of, Arc::new(on_event))
        .map_err(|error| RunError::new("program-start", error))
}
