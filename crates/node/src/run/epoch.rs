//! Starts and stops the parts of a replica's process that live for one epoch.

use super::{
    lasting::Lasting,
    links::{PeerServices, start_links},
    replica::{VoteTrust, fault_filter, replica},
};
use crate::{
    api::{
        backend::{Node, NodeParts},
        base_server,
        outbox::Deliveries,
        probes::order_probes,
        published::PublishedLog,
        router::Router,
        sequencers::SequencerPoller,
        ticks::order_ticks,
    },
    cometbft::{CometBft, CometBftStatus},
    counter::CounterProcess,
    driver::{
        barrier::Barrier,
        outlet::{Action, AppendHook, Outlet},
        read_instance::ReadInstance,
        thread::{Driver, DriverParts},
    },
    error::RunError,
    inbox::{Inbox, Notice},
    other_groups::{followed::Followed, sibling},
    peers::{carrier::BodyCarrier, pages::PageSender},
    program::{
        checkpoints::vote_for_checkpoints, mail::send_mail, ticks::tick_for_timers,
        unused_versions::delete_unused_versions,
    },
    status::{NodeStatus, disk_use::DiskUse, evidence::Evidence, reachability::Reachability},
    storage::{
        keys::{membership, verifier},
        log_writer::LogWriter,
    },
    tasks::{self, Tasks},
};
use quorate_config::Config;
use quorate_crypto::ReplicaKeys;
use quorate_ledger::{FileDisk, Wal};
use quorate_protocol::{Engine, EngineKind, Protocol};
use quorate_replica::{Handover, Recovered, Replica};
use quorate_service::Service;
use std::{
    sync::{Arc, OnceLock},
    thread::JoinHandle,
};

/// The open vote log, and what the disk holds.
pub(super) type Votes = (Wal<FileDisk>, Recovered<<Engine as Protocol>::Record>);

/// What an epoch begins with.
pub(super) struct Beginning {
    pub(super) service: Box<dyn Service>,
    pub(super) votes: Votes,
    /// The state and the status of an earlier epoch in this process.
    pub(super) previous: Option<(Handover, Arc<NodeStatus>)>,
}

pub(super) struct RunningEpoch {
    pub(super) node: Node,
    pub(super) counter: Option<CounterProcess>,
    driver: JoinHandle<Replica<Engine>>,
    tasks: Tasks,
}

impl RunningEpoch {
    pub(super) fn start(
        config: &Config,
        lasting: &Lasting,
        beginning: Beginning,
    ) -> Result<Self, RunError> {
        Tasks::new().enter(|| {
            let epoch = Self::assemble(config, lasting, beginning)?;
            tasks::spawn(epoch.node.clone().refuse_without_quorum());
            tasks::spawn(epoch.node.clone().log_first_start());
            tasks::spawn(epoch.node.clone().log_problems());
            tasks::spawn(epoch.node.clone().follow_proposals());
            tasks::spawn(order_ticks(epoch.node.clone()));
            tasks::spawn(order_probes(epoch.node.clone()));
            tasks::spawn(vote_for_checkpoints(epoch.node.clone()));
            tasks::spawn(tick_for_timers(epoch.node.clone()));
            tasks::spawn(send_mail(epoch.node.clone(), lasting.keys.cosigner()));
            tasks::spawn(delete_unused_versions(epoch.node.clone(), lasting.reader.clone()));
            let Node(parts) = &epoch.node;
            if let Some(deliveries) = parts.deliveries.clone() {
                tasks::spawn(deliveries.run(epoch.node.clone()));
            }
            if let Some(followed) = parts.followed.clone().filter(|_| parts.rounds.is_some()) {
                tasks::spawn(followed.follow_all());
            }
            if let Some((group, followed)) =
                parts.ordering_group.as_ref().zip(parts.followed.as_ref())
            {
                let replies = parts.replies.clone();
                let status = parts.status.clone();
                group.start(followed, &parts.inbox, move |refusal| {
                    replies.end(refusal);
                    let _ = status.epoch.replaced.set(());
                });
                tasks::spawn(sibling::release_log(followed.clone(), parts.pruning.clone()));
            }
            Ok(epoch)
        })
    }

    /// Returns the replica once all its effects are carried out, unless it has panicked.
    pub(super) async fn stop(self) -> Option<Replica<Engine>> {
        self.node.inbox.notify(Notice::Stop);
        let replica = tokio::task::spawn_blocking(|| self.driver.join().ok()).await;
        self.tasks.end().await;
        replica.ok()?
    }

    fn assemble(
        config: &Config,
        lasting: &Lasting,
        beginning: Beginning,
    ) -> Result<Self, RunError> {
        let Beginning { service, votes: (wal, recovered), previous } = beginning;
        let Lasting { keys, coverage, fatal, log, reader, .. } = lasting;
        let followed = Followed::open(config)?;
        let trust = VoteTrust::of(config)?;
        let mut membership = membership(config);
        membership.ordering = followed.as_ref().and_then(|it| it.ordering_policy());
        let mut replica = replica(config, &membership, keys, service, coverage.clone(), &trust)?;
        let mut status = node_status(config, lasting);
        if let Some((handover, previous)) = previous {
            replica.resume(handover);
            status = status.after(&previous);
        }
        status.recovered(recovered.certificate.as_deref());
        let status = Arc::new(status);
        let inbox = lasting.enter(config);
        let PeerServices { links, faults, carrier, pages, secret, server } =
            start_links(config, lasting, &inbox, &status)?;
        let (cometbft, health) = start_cometbft(config, keys, &inbox, &carrier, log)?.unzip();
        let outgoing = lasting.connections.outgoing;
        let node = Node(Arc::new(NodeParts {
            config: config.clone(),
            policy: Arc::new(config.policy().clone()),
            ordering_group: config.ordering_policy().map(|_| Arc::default()),
            inbox,
            carrier,
            replies: Arc::default(),
            secret,
            published: PublishedLog::new(config, keys.cosigner(), lasting.reader.clone()),
            pruning: Arc::clone(&lasting.pruning),
            rehearser: lasting.rehearser.clone(),
            later_vote: tokio::sync::Notify::new(),
            status,
            vote_signer: keys.vote_signer(),
            links,
            faults,
            cometbft: health,
            sequencers: SequencerPoller::start(config),
            counters: OnceLock::new(),
            proposals: Default::default(),
            aggregates: Default::default(),
            deliveries: Deliveries::new(config, keys.cosigner()),
            mail: Default::default(),
            disk_use: DiskUse::of(config.data()),
            tls: lasting.tls.clone(),
            covered: coverage.request.clone(),
            router: followed.as_ref().and_then(|groups| Router::start(groups, outgoing)),
            followed,
            rounds: crate::other_groups::rounds(config)?,
        }));
        let sequencers = server.as_ref().map(|(feed, _)| feed.clone());
        let outlet = outlet(&node, lasting, pages);
        let counter = trust.counter.clone();
        let outlet = Outlet { counter, cometbft, sequencers: sequencers.clone(), ..outlet };
        let driver = Driver::new(DriverParts {
            me: config.me(),
            replica,
            inbox: Arc::clone(&node.inbox),
            carrier: Arc::clone(&node.carrier),
            barrier: start_barrier(wal, outlet, recovered.lost)?,
            verifier: verifier(&membership)?,
            domain: trust.domain,
            status: Arc::clone(&node.status),
            filter: fault_filter(config, keys, Arc::clone(&node.faults)),
            sequencers,
        });
        let driver = fatal.spawn("replica", move || driver.run(recovered))?;
        if let Some((feed, events)) = server {
            base_server::start(&node, reader.clone(), lasting.checkpoints(), feed, events, fatal)?;
        }
        Ok(Self { node, counter: trust.counter, driver, tasks: Tasks::current() })
    }
}

/// Connects the destinations that every engine has.
fn outlet(node: &Node, lasting: &Lasting, pages: PageSender) -> Outlet {
    Outlet {
        me: node.config.me(),
        committee: node.config.committee(),
        epoch: node.config.policies().epoch(),
        status: Arc::clone(&node.status),
        log: Arc::clone(&lasting.log),
        inbox: Arc::clone(&node.inbox),
        faults: Arc::clone(&node.faults),
        replies: Arc::clone(&node.replies),
        snapshots: lasting.saver.clone(),
        fatal: lasting.fatal.clone(),
        pages,
        host: lasting.host.clone(),
        read_instance: ReadInstance {
            host: lasting.read_host.clone(),
            inbox: Arc::clone(&node.inbox),
        },
        ordering_group: node.ordering_group.clone(),
        metrics: Arc::clone(&lasting.metrics),
        voted_marker: node.config.voted_marker(),
        on_append: node
            .deliveries
            .clone()
            .map(|it| -> AppendHook { Box::new(move |from, items| it.on_append(from, items)) }),
        counter: None,
        cometbft: None,
        sequencers: None,
    }
}

fn node_status(config: &Config, lasting: &Lasting) -> NodeStatus {
    let instance = lasting.host.as_ref().map(|host| Arc::clone(host.metrics()));
    let reachable = Reachability::new(config.me(), config.committee());
    let evidence = Evidence::open(&config.data())
        .under(config.policies(), |key| Some(config.member_that_had(key)?.id.0));
    NodeStatus::new(Arc::clone(&lasting.metrics), evidence, instance, reachable)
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

/// Starts CometBFT, if it is the ordering engine. A learner needs none.
fn start_cometbft(
    config: &Config,
    keys: &ReplicaKeys,
    inbox: &Arc<Inbox>,
    carrier: &Arc<BodyCarrier>,
    log: &Arc<LogWriter>,
) -> Result<Option<(CometBft, Arc<CometBftStatus>)>, RunError> {
    if config.engine() != EngineKind::CometBft || config.joining().is_some() {
        return Ok(None);
    }
    let inbox = Arc::clone(inbox);
    let notices = move |notice| inbox.notify(Notice::CometBft(notice));
    CometBft::start(config, keys, Arc::clone(carrier), Arc::clone(log), notices).map(Some)
}
