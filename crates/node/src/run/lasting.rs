//! The parts of a replica's process that outlast its epochs: the log, its threads and the
//! instances.

use super::{epoch::Votes, replica::replica_config};
use crate::{
    api::router,
    error::{RunError, fatal::Fatal},
    inbox::{Inbox, Notice},
    peers::checkpoints::Checkpoints,
    process::{
        check_confinement,
        descriptors::{ConnectionLimits, connection_limits},
    },
    status::BarrierMetrics,
    storage::{
        keys::load_keys,
        log_writer::LogWriter,
        pruning::{PrunedEpoch, Pruner, PruningStatus},
        recovery::{self, OpenedLedger},
        replay_settings::ReplaySettings,
        snapshots::SnapshotSaver,
    },
};
use quorate_config::{Config, data::DataFolder};
use quorate_crypto::{KeyLock, ReplicaKeys};
use quorate_gateway::Tls;
use quorate_host::{
    CallHistory, Host, InstanceSnapshots, LaterEpochs, ReadHost, ResetMethod, ServiceInstance,
    Unbatcher,
    rehearsal::{RehearsalParts, Rehearser},
};
use quorate_ledger::{FileDisk, LogReader};
use quorate_proof::Coverage;
use quorate_protocol::{Engine, Protocol};
use quorate_replica::{ExecutionRules, Record, Recovered};
use quorate_types::{Slot, StableCertificate};
use std::sync::Arc;
use tokio::{net::TcpListener, sync::watch};

pub(super) struct Lasting {
    pub(super) keys: ReplicaKeys,
    pub(super) coverage: Coverage,
    pub(super) connections: ConnectionLimits,
    pub(super) fatal: Fatal,
    pub(super) log: Arc<LogWriter>,
    pub(super) reader: LogReader<FileDisk>,
    pub(super) saver: SnapshotSaver,
    pub(super) pruning: Arc<PruningStatus>,
    pub(super) pruned_epoch: watch::Sender<PrunedEpoch>,
    pub(super) host: Option<Arc<Host>>,
    pub(super) read_host: Option<Arc<ReadHost>>,
    pub(super) rehearser: Option<Arc<Rehearser<FileDisk>>>,
    pub(super) metrics: Arc<BarrierMetrics>,
    pub(super) tls: Option<Tls>,
    /// Where the instance's answers go, for the slots after the one given.
    answers_to: watch::Sender<Option<(Slot, Arc<Inbox>)>>,
    epochs: LaterEpochs,
    link_listener: std::net::TcpListener,
    _lock: KeyLock,
}

impl Lasting {
    pub(super) fn open(
        config: &Config,
        (keys, lock): (ReplicaKeys, KeyLock),
        coverage: Coverage,
        link_listener: TcpListener,
        tls: Option<Tls>,
        fatal: &Fatal,
    ) -> Result<(Self, Votes), RunError> {
        let OpenedLedger { wal, log, snapshots, recovered } = recovery::open(config)?;
        let (reader, log) = (log.reader(), Arc::new(LogWriter::new(log)));
        let (answers_to, receiver) = watch::channel(None::<(Slot, Arc<Inbox>)>);
        let host = start_host(config, &coverage, &reader, &recovered, receiver, fatal)?;
        let read_host =
            start_read_host(config, host.as_ref(), history(config, &coverage, &reader), fatal)?;
        let rehearser = rehearser(config, host.as_ref(), history(config, &coverage, &reader));
        let (pruned_epoch, epoch) = watch::channel(PrunedEpoch::of(config));
        let pruner = Pruner::new(config, &log, &reader, recovered.snapshot.as_deref(), epoch);
        let pruning = pruner.status();
        let saver = SnapshotSaver::start(snapshots, Arc::clone(&log), pruner, fatal.clone());
        let lasting = Self {
            keys,
            coverage,
            fatal: fatal.clone(),
            connections: connection_limits(
                config.committee().n(),
                router::connections(config),
                config.file().limits.connections_max,
            ),
            log,
            reader,
            saver: saver.map_err(RunError::no_thread)?,
            pruning,
            pruned_epoch,
            host: host.map(Arc::new),
            read_host: read_host.map(Arc::new),
            rehearser: rehearser.map(Arc::new),
            metrics: Arc::default(),
            answers_to,
            epochs: config.later_epochs().clone(),
            link_listener: link_listener
                .into_std()
                .map_err(|error| RunError::new("listen", error))?,
            tls,
            _lock: lock,
        };
        Ok((lasting, (wal, recovered)))
    }

    /// Loads the keys that an epoch lists, if this member has rotated them.
    pub(super) fn update_keys(&mut self, config: &Config) -> Result<(), RunError> {
        if config.own_member().map(|it| it.keys) != Some(self.keys.public()) {
            (self.keys, self._lock) = load_keys(config)?;
        }
        quorate_config::joint::change::rotation::erase_older_tls_keys(config);
        Ok(())
    }

    /// Lets the instances and the pruner work for an epoch's replica. Returns its inbox.
    pub(super) fn enter(&self, config: &Config) -> Arc<Inbox> {
        let inbox = Arc::new(Inbox::new(
            config.committee().ids_with_learners(),
            config.file().ordering.waiting_max,
        ));
        let base = config.policies().end().map(StableCertificate::slot).unwrap_or_default();
        self.answers_to.send_replace(Some((base, Arc::clone(&inbox))));
        ReplaySettings::note(config);
        self.epochs.set(config.later_epochs().get());
        // The new epoch may restart the program.
        self.host.iter().for_each(|host| host.on_log_grown());
        self.pruned_epoch.send_replace(PrunedEpoch::of(config));
        inbox
    }

    pub(super) fn checkpoints(&self) -> Option<Arc<Checkpoints>> {
        self.pruned_epoch.borrow().checkpoints.clone()
    }

    /// The port stays open between epochs, so peers wait instead of backing off.
    pub(super) fn link_listener(&self) -> Result<TcpListener, RunError> {
        self.link_listener
            .try_clone()
            .and_then(TcpListener::from_std)
            .map_err(|error| RunError::new("listen", error))
    }
}

fn start_read_host(
    config: &Config,
    first: Option<&Host>,
    history: CallHistory<FileDisk>,
    fatal: &Fatal,
) -> Result<Option<ReadHost>, RunError> {
    let routes = &config.file().instance.read_routes;
    let Some(plan) = config.program() else { return Ok(None) };
    if routes.is_empty() {
        ReadHost::remove_files(plan);
        return Ok(None);
    }
    let host = first.zip(config.instance_rules()).map(|(first, rules)| {
        ReadHost::start(
            history,
            rules,
            routes.clone(),
            Arc::clone(first.metrics()),
            fatal.guard("read-instance"),
        )
    });
    host.transpose().map_err(RunError::no_thread)
}

fn rehearser(
    config: &Config,
    host: Option<&Host>,
    history: CallHistory<FileDisk>,
) -> Option<Rehearser<FileDisk>> {
    Some(Rehearser::new(RehearsalParts {
        history,
        rules: config.instance_rules()?,
        plan: config.program()?.clone(),
        instance: Arc::clone(host?.metrics()),
    }))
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
    answers_to: watch::Receiver<Option<(Slot, Arc<Inbox>)>>,
    fatal: &Fatal,
) -> Result<Option<Host>, RunError> {
    let Some(instance) = config.instance() else { return Ok(None) };
    let Some(rules) = config.instance_rules() else { return Ok(None) };
    if matches!(instance.reset, Some(ResetMethod::Program(_))) {
        check_confinement(config.sandbox(None), &config.file().name, "replica")?;
    }
    // With only genesis and no vote, the instance was never called. If a disk turns out to be lost,
    // the replica tells the host.
    let is_vote = |record: &Record<_>| !matches!(record, Record::Disks(_) | Record::Epoch { .. });
    let may_be_first = !recovered.lost || config.file().bootstrap && !recovered.has_voted;
    let is_at_genesis = recovered.log_size <= 1
        && !recovered.records.iter().any(is_vote)
        && may_be_first
        && config.membership().is_none()
        && config.joining().is_none();
    let snapshots = instance.snapshots.clone().map(|plan| -> Result<_, RunError> {
        let disk = DataFolder::open_instance_snapshots(&config.data())
            .map_err(|error| RunError::new(error.code(), error))?;
        Ok(InstanceSnapshots::new(plan, disk, config.owner(), config.committee().n()))
    });
    let notify = move |slot: Slot, notice| {
        if let Some((_, inbox)) = answers_to.borrow().as_ref().filter(|it| it.0 < slot) {
            inbox.notify(notice);
        }
    };
    let notify_of_return = notify.clone();
    let parts = quorate_host::HostParts {
        layer2: Unbatcher::of(config.policies(), &rules),
        instance: ServiceInstance::new(instance.endpoint.clone(), rules),
        history: history(config, coverage, reader),
        reset: instance.reset.clone(),
        snapshots: snapshots.transpose()?,
        review: config.review_plan(),
        read_routes: config.file().instance.read_routes.clone(),
        is_at_genesis,
        on_answers: Arc::new(move |slot, answers| notify(slot, Notice::Answered { slot, answers })),
        on_return: Arc::new(move |back| notify_of_return(back.slot, Notice::Returned(back))),
    };
    Host::start(parts, fatal.guard("instance")).map(Some).map_err(RunError::no_thread)
}
