//! Serves the sequencers of layer 2 over their links. [`BaseServer`] makes the decisions.
//!
//! The server has a thread of its own, because a page of a snapshot takes a while to build. Its
//! reads of the disk and its orders run on the runtime.

mod removals;

use crate::{
    api::backend::{Node, blocking},
    error::{RunError, fatal::Fatal},
    inbox::Notice,
    link::duplex::{LinkEvent, Outbox},
    peers::{
        checkpoints::Checkpoints,
        sequencers::{ServerEvent, ServerFeed},
    },
    tasks,
    tasks::Tasks,
};
use quorate_gateway::{codes, wait_for_response};
use quorate_host::{ResetMethod, agreed::read_program_secret};
use quorate_ledger::{FileDisk, LogReader};
use quorate_rollup::base::{
    server::{BaseServer, CHECKPOINT_PART_BYTES, ServerEffect, ServerInput, Work},
    wire::{FromReplica, ToReplica},
};
use quorate_store::states::KeptStates;
use quorate_types::{Proven, Refusal, Request};
use removals::Removals;
use std::{
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// The interval of [`ServerInput::Timer`].
const PERIOD: Duration = Duration::from_millis(50);

/// How often the packed states of the service's program are listed.
const STATES_PERIOD: Duration = Duration::from_secs(2);

/// Starts the server's thread, which runs until the epoch ends.
pub(crate) fn start(
    node: &Node,
    log: LogReader<FileDisk>,
    checkpoints: Option<Arc<Checkpoints>>,
    feed: ServerFeed,
    events: Receiver<ServerEvent>,
    fatal: &Fatal,
) -> Result<(), RunError> {
    if let Some(states) = node.kept_states() {
        tasks::spawn(list_states(states, feed.clone()));
    }
    let sequencers = node.config.layer2().len();
    let server = Server {
        server: BaseServer::new(sequencers),
        outboxes: (0..sequencers).map(|_| None).collect(),
        removals: Removals::new(node.config.policies(), log),
        node: node.clone(),
        checkpoints,
        feed,
        tasks: Tasks::current(),
        started: Instant::now(),
    };
    fatal.spawn("sequencers", move || server.run(&events)).map(drop)
}

async fn list_states(states: KeptStates, feed: ServerFeed) {
    loop {
        let states = states.clone();
        if let Ok(states) = blocking(move || states.offered()).await {
            feed.send(ServerInput::Checkpoints(states));
        }
        sleep(STATES_PERIOD).await;
    }
}

struct Server {
    server: BaseServer,
    /// The connection of each sequencer whose link is up.
    outboxes: Vec<Option<Outbox<FromReplica>>>,
    removals: Removals,
    checkpoints: Option<Arc<Checkpoints>>,
    node: Node,
    feed: ServerFeed,
    tasks: Tasks,
    started: Instant,
}

impl Server {
    fn run(mut self, events: &Receiver<ServerEvent>) {
        let mut timer = Instant::now() + PERIOD;
        while !self.tasks.has_ended() {
            match events.recv_timeout(timer.saturating_duration_since(Instant::now())) {
                Ok(ServerEvent::Input(input)) => self.handle(input),
                Ok(ServerEvent::Link(sequencer, event)) => self.on_link(sequencer, event),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if Instant::now() >= timer {
                timer = Instant::now() + PERIOD;
                self.handle(ServerInput::Timer);
            }
        }
    }

    fn on_link(&mut self, sequencer: u8, event: LinkEvent<ToReplica, FromReplica>) {
        match event {
            LinkEvent::Up(outbox, _charge) => {
                self.outboxes[usize::from(sequencer)] = Some(outbox);
                self.handle(ServerInput::Link(sequencer, true));
            }
            LinkEvent::Message(..) if self.removals.is_dismissed(sequencer) => {}
            LinkEvent::Message(message, _charge) => {
                if let ToReplica::AskCheckpointPart { state, .. } = &message
                    && let Some(checkpoints) = &self.checkpoints
                {
                    checkpoints.keep_for(sequencer, *state);
                }
                self.handle(ServerInput::Message(sequencer, message));
            }
            LinkEvent::Down => {
                self.outboxes[usize::from(sequencer)] = None;
                self.handle(ServerInput::Link(sequencer, false));
            }
        }
    }

    fn handle(&mut self, input: ServerInput) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut effects = Vec::new();
        self.server.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                ServerEffect::Send(sequencer, message) => {
                    if let Some(Some(outbox)) = self.outboxes.get_mut(usize::from(sequencer)) {
                        outbox.send(message);
                    }
                }
                ServerEffect::Work(sequencer, job, work) => {
                    let (node, feed) = (self.node.clone(), self.feed.clone());
                    self.tasks.spawn(async move {
                        feed.send(ServerInput::Done(sequencer, job, node.perform(work).await));
                    });
                }
                ServerEffect::TakeSnapshot => self.node.inbox.notify(Notice::TakeSnapshot),
            }
        }
    }
}

impl Node {
    /// Performs work for a sequencer. Returns `None` if this replica lacks what was asked for.
    async fn perform(&self, work: Work) -> Option<FromReplica> {
        match work {
            Work::Order { id, request } => {
                let result = self.order_for_sequencer(request).await.map_err(Into::into);
                Some(FromReplica::Ordered { id, result })
            }
            Work::ReadEntries { from, until } => {
                self.read_log(move |log| log.proven_entries(from, until)).await.ok()?
            }
            Work::ReadSignature(entry) => {
                self.read_log(move |log| log.client_signature(entry)).await.ok()?
            }
            Work::ReadCheckpointPart { state, from } => {
                let states = self.kept_states()?;
                let read = move || states.read_part(&state, from, CHECKPOINT_PART_BYTES);
                let bytes = blocking(read).await.ok()?.ok()?;
                Some(FromReplica::CheckpointPart { state, from, bytes })
            }
            Work::ReadSecret => {
                let keys = self.kept_states().map(|_| self.config.keys())?;
                let secret = blocking(move || read_program_secret(&keys)).await.ok()?.ok()?;
                Some(FromReplica::Secret(secret))
            }
        }
    }

    async fn order_for_sequencer(&self, request: Request) -> Result<Proven, Refusal> {
        // Admission would refuse it too, but only after the body was sent to all replicas.
        let bytes_max = self.config.file().limits.body_bytes_max;
        if request.body.len() > bytes_max {
            return Err(
                codes::BODY_TOO_LARGE.refusal(format!("the body exceeds {bytes_max} bytes"))
            );
        }
        let limit = self.config.file().limits.certify_timeout_for(request.body.len());
        let late = || {
            let detail = format!("no certified response within {} ms", limit.as_millis());
            codes::CERTIFY_TIMEOUT.refusal(detail)
        };
        Ok(wait_for_response(limit, || self.busy_until(), self.submit(request))
            .await
            .ok_or_else(late)??
            .proven)
    }

    /// Returns the store of the service's program, if the replica runs one.
    fn kept_states(&self) -> Option<KeptStates> {
        let ResetMethod::Program(plan) = self.config.instance()?.reset.as_ref()? else {
            return None;
        };
        Some(plan.store().states())
    }
}
