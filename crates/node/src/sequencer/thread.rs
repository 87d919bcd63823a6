//! The thread that runs the sequencer.
//!
//! In each round the thread takes the waiting events, feeds them to the sequencer one by one, and
//! carries out the effects. The writes of a round go to the disk together. The round's events stay
//! charged to their senders until then, so a slow disk pauses the links and the clients, and never
//! this thread.

use super::{
    disk::{DiskWriter, Job},
    events::{Answer, Event, NodeStatus, Query},
    replay_watch::ReplayWatch,
    waiters::Waiters,
};
use crate::{
    error::fatal::Fatal,
    link::duplex::{Charge, LinkEvent, Outbox},
};
use quorate_host::{SequencerHost, agreed::save_program_secret};
use quorate_replica::checkpoints::ProgramSecret;
use quorate_rollup::port::InstanceJob;
use quorate_rollup::{
    base::wire::{FromReplica, ToReplica},
    message::Evidence,
    node::{NodeEffect, NodeInput, SequencerNode},
    port::{PeerMessage, Ticket},
};
use quorate_system::files;
use quorate_types::ReplicaId;
use std::{
    collections::HashMap,
    mem::take,
    ops::ControlFlow,
    path::PathBuf,
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::oneshot};
use tracing::{info, warn};

/// The interval of [`NodeInput::Timer`].
const PERIOD: Duration = Duration::from_millis(20);

/// How often all waiting clients are checked. Some have left, and a request that was rolled back
/// may have an earlier position now.
const SWEEP_PERIOD: Duration = Duration::from_millis(500);

/// How many events a round takes.
const ROUND_EVENTS_MAX: usize = 256;

/// The components that a [`Driver`] connects.
pub(super) struct DriverParts {
    pub(super) node: SequencerNode,
    pub(super) disk: DiskWriter,
    pub(super) host: Option<SequencerHost>,
    /// The number of replicas.
    pub(super) replicas: usize,
    pub(super) evidence_file: PathBuf,
    /// The folder for the programs' secret, if the sequencer lacks it.
    pub(super) secret_folder: Option<PathBuf>,
    pub(super) fatal: Fatal,
}

/// Feeds events to the sequencer, and carries out its effects.
pub(super) struct Driver {
    parts: DriverParts,
    runtime: Handle,
    replay: ReplayWatch,
    started: Instant,
    /// The connections of the links that are up.
    replicas: Vec<Option<Outbox<ToReplica>>>,
    peer: Option<Outbox<PeerMessage>>,
    tickets: HashMap<Ticket, oneshot::Sender<Answer>>,
    last_ticket: Ticket,
    waiters: Waiters,
    effects: Vec<NodeEffect>,
    /// The writes of this round, and the charges of its events.
    jobs: Vec<Job>,
    charges: Vec<Charge>,
}

impl Driver {
    pub(super) fn new(parts: DriverParts) -> Self {
        Self {
            runtime: Handle::current(),
            replay: ReplayWatch::default(),
            started: Instant::now(),
            replicas: (0..parts.replicas).map(|_| None).collect(),
            peer: None,
            tickets: HashMap::new(),
            last_ticket: 0,
            waiters: Waiters::default(),
            effects: Vec::new(),
            jobs: Vec::new(),
            charges: Vec::new(),
            parts,
        }
    }

    /// Runs the sequencer until [`Event::Stop`], or until the process halts.
    pub(super) fn run(mut self, events: &Receiver<Event>) {
        self.started = Instant::now();
        self.parts.node.start(0, &mut self.effects);
        self.carry_out_all();
        let (mut timer, mut sweep) = (self.started + PERIOD, self.started + SWEEP_PERIOD);
        while self.parts.fatal.reason().is_none() {
            let flow = self.take_round(events, timer);
            let now = Instant::now();
            if now >= timer {
                timer = now + PERIOD;
                self.feed(NodeInput::Timer);
            }
            if now >= sweep {
                sweep = now + SWEEP_PERIOD;
                self.tickets.retain(|_, reply| !reply.is_closed());
                self.check_waiters(u64::MAX);
            }
            if let Some(host) = &self.parts.host {
                self.replay.check(self.parts.node.sequencer(), host);
            }
            self.parts.disk.write(take(&mut self.jobs), take(&mut self.charges));
            if flow.is_break() {
                return self.parts.disk.close();
            }
        }
    }

    /// Waits until `deadline` for an event, and handles it with those that wait behind it.
    fn take_round(&mut self, events: &Receiver<Event>, deadline: Instant) -> ControlFlow<()> {
        let first = match events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(event) => event,
            Err(RecvTimeoutError::Timeout) => return ControlFlow::Continue(()),
            Err(RecvTimeoutError::Disconnected) => return ControlFlow::Break(()),
        };
        for event in std::iter::once(first).chain(events.try_iter()).take(ROUND_EVENTS_MAX) {
            match event {
                Event::Input(input) => {
                    if let NodeInput::Epoch(_, committee) = &input {
                        self.replicas = committee.replicas().map(|_| None).collect();
                    }
                    self.feed(input);
                }
                Event::Replica(replica, event) => self.on_replica_link(replica, event),
                Event::Peer(event) => self.on_peer_link(event),
                Event::Query(query, charge) => self.on_query(query, charge),
                Event::Stop => return ControlFlow::Break(()),
            }
        }
        ControlFlow::Continue(())
    }

    fn on_replica_link(&mut self, replica: ReplicaId, event: LinkEvent<FromReplica, ToReplica>) {
        match event {
            LinkEvent::Up(outbox, _charge) => {
                self.replicas[replica.position()] = Some(outbox);
                self.feed(NodeInput::ReplicaLink(replica, true));
            }
            LinkEvent::Message(message, charge) => {
                self.charges.push(charge);
                self.feed(NodeInput::Replica(replica, message));
            }
            LinkEvent::Down => {
                self.replicas[replica.position()] = None;
                self.feed(NodeInput::ReplicaLink(replica, false));
            }
        }
    }

    fn on_peer_link(&mut self, event: LinkEvent<PeerMessage, PeerMessage>) {
        match event {
            LinkEvent::Up(outbox, _charge) => {
                self.peer = Some(outbox);
                self.feed(NodeInput::PeerLink(true));
            }
            LinkEvent::Message(message, charge) => {
                self.charges.push(charge);
                self.feed(NodeInput::Peer(message));
            }
            LinkEvent::Down => {
                self.peer = None;
                self.feed(NodeInput::PeerLink(false));
            }
        }
    }

    fn on_query(&mut self, query: Query, charge: Charge) {
        let (node, sequencer) = (&self.parts.node, self.parts.node.sequencer());
        match query {
            Query::Request(request, reply) => {
                self.charges.push(charge);
                self.last_ticket += 1;
                self.tickets.insert(self.last_ticket, reply);
                self.feed(NodeInput::Request { ticket: self.last_ticket, request: *request });
            }
            Query::RequestStatus(id, reply) => _ = reply.send(sequencer.request_status(&id)),
            Query::WaitFinal(it, reply) => {
                self.waiters.add(it, sequencer.answer_status(&it.id, it.position), reply);
            }
            Query::QuorumOutcome(position, reply) => {
                let _ = reply.send(sequencer.quorum_outcome(position));
            }
            Query::Status(reply) => {
                let replicas_linked = node.linked_replicas();
                let _ = reply.send(NodeStatus { sequencer: sequencer.status(), replicas_linked });
            }
        }
    }

    fn feed(&mut self, input: NodeInput) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.parts.node.handle(now, input, &mut self.effects);
        self.carry_out_all();
    }

    fn carry_out_all(&mut self) {
        let mut effects = take(&mut self.effects);
        effects.drain(..).for_each(|effect| self.carry_out(effect));
        self.effects = effects;
    }

    fn carry_out(&mut self, effect: NodeEffect) {
        match effect {
            NodeEffect::Answer(ticket, answer) => {
                if let Some(reply) = self.tickets.remove(&ticket) {
                    let _ = reply.send(answer);
                }
            }
            NodeEffect::Persist { number, position, urgent, bytes } => {
                self.jobs.push(Job::Write { number, position, urgent, bytes });
            }
            NodeEffect::Checkpoint(checkpoint) => self.jobs.push(Job::Save(checkpoint)),
            NodeEffect::Installed(checkpoint) => self.jobs.push(Job::Install(checkpoint)),
            NodeEffect::ToPeer(message) => {
                if let Some(outbox) = &mut self.peer {
                    outbox.send(message);
                }
            }
            NodeEffect::ToReplica(replica, message) => {
                if let Some(Some(outbox)) = self.replicas.get_mut(replica.position()) {
                    outbox.send(message);
                }
            }
            NodeEffect::Instance(job) => {
                if matches!(job, InstanceJob::Restart) {
                    self.replay.on_restart();
                }
                self.with_host(|host| host.submit(job));
            }
            NodeEffect::WriteCheckpointPart { from, bytes } => {
                // The newest charge is that of the part's message. The host keeps it until the
                // part is written, so a slow disk pauses that link.
                let charge = self.charges.pop();
                self.with_host(|host| host.write_checkpoint_part(from, bytes, charge));
            }
            NodeEffect::AdoptCheckpoint(state) => {
                self.with_host(|host| host.adopt_checkpoint(state));
            }
            NodeEffect::SaveSecret(secret) => self.save_secret(secret),
            NodeEffect::SaveEvidence(evidence) => self.save_evidence(&evidence),
            NodeEffect::Final(next) => self.check_waiters(next.0),
            NodeEffect::Log(note) => info!(note, "layer 2"),
            NodeEffect::Warn(note) => warn!(note, "layer 2"),
        }
    }

    /// Only a sequencer whose service is a program has a host.
    fn with_host(&self, action: impl FnOnce(&SequencerHost)) {
        if let Some(host) = &self.parts.host {
            action(host);
        }
    }

    fn check_waiters(&mut self, next: u64) {
        let sequencer = self.parts.node.sequencer();
        self.waiters.check_before(next, |it| sequencer.answer_status(&it.id, it.position));
    }

    /// The replicas are asked for the secret only once per start, so a failure ends the process.
    fn save_secret(&mut self, secret: ProgramSecret) {
        let Some(folder) = self.parts.secret_folder.take() else { return };
        let fatal = self.parts.fatal.clone();
        self.runtime.spawn_blocking(move || {
            if let Err(error) = save_program_secret(&folder, &secret) {
                let message = format!("cannot save the programs' secret in {}", folder.display());
                fatal.halt("agreed-secret", format!("{message}: {error}"));
            }
        });
    }

    fn save_evidence(&self, evidence: &Evidence) {
        let (path, json) = (self.parts.evidence_file.clone(), evidence.to_json());
        self.runtime.spawn_blocking(move || {
            let (kept, path) = (files::write(&path, json).is_ok(), path.display());
            warn!(%path, kept, "the peer sealed two different orders");
        });
    }
}
