//! The driver, which connects a sequencer to sockets and a disk.
//!
//! | module | contents |
//! |---|---|
//! | this one | the loop around [`Sequencer::handle`], and the [`Handle`] for callers |
//! | [`base`] | the client that posts to the base layer and reads its log |
//! | `acceptances` | the replay differences that operators have accepted |
//! | `race` | requests to several replicas, so that no single one delays an answer |
//! | [`disk`] | the writer thread, with group commit |
//! | `checkpoint` | the checkpoint file |
//! | [`link`] | the connection to the other sequencer |

mod acceptances;
pub mod base;
mod checkpoint;
pub mod disk;
pub mod link;
mod race;

use crate::{
    accusation::QuorumOutcome,
    execute::Executor,
    message::Evidence,
    port::{Effect, Input, SoftAnswer},
    record::RequestId,
    sequencer::{RequestStatus, Sequencer, SequencerStatus, Settings},
};
use acceptances::AcceptanceReader;
use base::BaseClient;
use disk::{DiskFailure, Job};
use link::Link;
use quorate_client::RequestSigner;
use quorate_types::{Call, Refusal, Request, Response, Wire as _};
use std::{
    collections::HashMap,
    path::PathBuf,
    time::{Duration, Instant},
};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    time::MissedTickBehavior,
};
use tracing::{info, warn};

/// The interval of [`Input::Timer`].
const PERIOD: Duration = Duration::from_millis(20);

/// The most events that wait for the sequencer.
const WAITING_MAX: usize = 65_536;

/// Everything that [`start`] needs.
pub struct DriverParts {
    /// The sequencer's settings.
    pub settings: Settings,
    /// The service.
    pub executor: Executor,
    /// The channel to the instance, if the service is a program. It gets one job at a time.
    pub instance: Option<mpsc::Sender<InstanceJob>>,
    /// The data directory.
    pub data: PathBuf,
    /// The client for the base layer.
    pub base: BaseClient,
    /// The listener for the other sequencer. Only sequencer 0 accepts connections.
    pub listener: TcpListener,
    /// The other sequencer's address.
    pub peer: String,
}

/// A job for a program's instance.
#[derive(Debug)]
pub enum InstanceJob {
    /// Restart with an empty state, and report when that is done.
    Restart(oneshot::Sender<()>),
    /// Execute a request.
    Call {
        /// The request.
        call: Call,
        /// Whether the request has no position yet. A replayed request gets more time.
        is_ahead: bool,
        /// Dropped if the instance does not answer.
        reply: oneshot::Sender<Response>,
    },
}

/// An input for the sequencer, or a query about it.
#[expect(clippy::large_enum_variant, reason = "each is handled at once")]
#[derive(Debug)]
pub(crate) enum Event {
    Input(Input),
    Request(Box<Request>, oneshot::Sender<Result<Box<SoftAnswer>, Refusal>>),
    RequestStatus(RequestId, oneshot::Sender<RequestStatus>),
    WaitFinal(RequestId, oneshot::Sender<RequestStatus>),
    QuorumOutcome(u64, oneshot::Sender<Option<QuorumOutcome>>),
    Status(oneshot::Sender<SequencerStatus>),
    /// The disk failed, so the sequencer must send nothing more.
    Failed(DiskFailure),
}

/// A handle for calling a running sequencer. Clones share the sequencer.
#[derive(Clone, Debug)]
pub struct Handle(mpsc::Sender<Event>);

impl Handle {
    /// Orders and executes a request, and returns its soft answer.
    ///
    /// # Errors
    /// A [`Refusal`] if the sequencer gives no soft answer.
    pub async fn submit(&self, request: Request) -> Result<Box<SoftAnswer>, Refusal> {
        self.query(|reply| Event::Request(Box::new(request), reply)).await.unwrap_or_else(|| {
            let detail = "the sequencer is stopping; try again with the same Idempotency-Key";
            Err(Refusal::new(503, "layer2-not-leading", detail).retry_after(1))
        })
    }

    /// Returns the progress of a request.
    pub async fn request_status(&self, id: RequestId) -> RequestStatus {
        self.query(|reply| Event::RequestStatus(id, reply)).await.unwrap_or(RequestStatus::Unknown)
    }

    /// Waits until the quorum has executed a request that got a soft answer.
    pub async fn wait_final(&self, id: RequestId) -> Option<RequestStatus> {
        self.query(|reply| Event::WaitFinal(id, reply)).await
    }

    /// Returns the quorum's outcome at a position, if the sequencer has it.
    pub async fn quorum_outcome(&self, position: u64) -> Option<QuorumOutcome> {
        self.query(|reply| Event::QuorumOutcome(position, reply)).await.flatten()
    }

    /// Returns the sequencer's status, or `None` if it is stopping.
    pub async fn status(&self) -> Option<SequencerStatus> {
        self.query(Event::Status).await
    }

    async fn query<T>(&self, event: impl FnOnce(oneshot::Sender<T>) -> Event) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.0.send(event(reply)).await.ok()?;
        answer.await.ok()
    }
}

/// The event loop of a sequencer.
pub struct Driver {
    sequencer: Sequencer,
    started_at: Instant,
    events: mpsc::Receiver<Event>,
    disk: std::sync::mpsc::Sender<Job>,
    link: Link,
    instance: Option<mpsc::Sender<InstanceJob>>,
    base: BaseClient,
    /// Signs the fetches of forced requests with the seal key.
    signer: RequestSigner,
    acceptances: AcceptanceReader,
    inbox: mpsc::Sender<Event>,
    data: PathBuf,
    tickets: HashMap<u64, oneshot::Sender<Result<Box<SoftAnswer>, Refusal>>>,
    next_ticket: u64,
    waiting: Vec<(RequestId, oneshot::Sender<RequestStatus>)>,
}

/// Recovers a sequencer, and returns its handle and its driver, which the caller must run.
pub fn start(parts: DriverParts) -> Result<(Handle, Driver), DiskFailure> {
    let DriverParts { settings, executor, instance, data, base, listener, peer } = parts;
    let (inbox, events) = mpsc::channel(WAITING_MAX);
    let (disk, checkpoint, records) = disk::open(&data, &settings, inbox.clone())?;
    let link = Link::start(&settings, listener, peer, inbox.clone());
    let key = settings.key.clone();
    let signer = RequestSigner::new(key.public(), move |message| key.sign(message));
    let acceptances = AcceptanceReader::new(quorate_proof::Policy::clone(&settings.policy));
    let driver = Driver {
        sequencer: Sequencer::new(settings, executor, checkpoint, records),
        started_at: Instant::now(),
        events,
        disk,
        link,
        instance,
        base,
        signer,
        acceptances,
        inbox: inbox.clone(),
        data,
        tickets: HashMap::new(),
        next_ticket: 0,
        waiting: Vec::new(),
    };
    Ok((Handle(inbox), driver))
}

impl Driver {
    /// Runs until the disk fails.
    pub async fn run(mut self) -> DiskFailure {
        let mut period = tokio::time::interval(PERIOD);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut out = Vec::new();
        self.sequencer.start(0, &mut out);
        loop {
            for effect in std::mem::take(&mut out) {
                self.apply(effect);
            }
            let first = tokio::select! {
                event = self.events.recv() => event,
                _ = period.tick() => Some(Event::Input(Input::Timer)),
            };
            let Some(first) = first else {
                let message = "the sequencer's event loop has ended".to_owned();
                return DiskFailure { code: "layer2-stopped", message };
            };
            if let Err(failure) = self.handle_waiting(first, &mut out) {
                return failure;
            }
        }
    }

    /// Handles an event and those that wait behind it, so that they share seals and writes.
    fn handle_waiting(&mut self, first: Event, out: &mut Vec<Effect>) -> Result<(), DiskFailure> {
        self.handle(first, out)?;
        for _ in 0..256 {
            let Ok(event) = self.events.try_recv() else { break };
            self.handle(event, out)?;
        }
        Ok(())
    }

    fn handle(&mut self, event: Event, out: &mut Vec<Effect>) -> Result<(), DiskFailure> {
        let now = u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        match event {
            Event::Input(input) => self.sequencer.handle(now, input, out),
            Event::Request(request, reply) => {
                self.next_ticket += 1;
                self.tickets.insert(self.next_ticket, reply);
                let input = Input::Request { ticket: self.next_ticket, request: *request };
                self.sequencer.handle(now, input, out);
            }
            Event::RequestStatus(id, reply) => _ = reply.send(self.sequencer.request_status(&id)),
            Event::WaitFinal(id, reply) => self.reply_when_final(id, reply),
            Event::QuorumOutcome(position, reply) => {
                _ = reply.send(self.sequencer.quorum_outcome(position))
            }
            Event::Status(reply) => _ = reply.send(self.sequencer.status()),
            Event::Failed(failure) => return Err(failure),
        }
        Ok(())
    }

    fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Answer(ticket, answer) => {
                if let Some(reply) = self.tickets.remove(&ticket) {
                    let _ = reply.send(answer);
                }
            }
            Effect::Persist { number, position, urgent, bytes } => {
                let _ = self.disk.send(Job::Write { number, position, urgent, bytes });
            }
            Effect::Checkpoint(checkpoint) => _ = self.disk.send(Job::Save(checkpoint)),
            Effect::Send(message) => self.link.send(message),
            Effect::Post { post, path, body } => self.spawn_request(|base| async move {
                let (answer, proof) = base.post(path, body).await;
                Input::PostAnswered { post, answer, proof }
            }),
            Effect::ReadLogSize => {
                self.spawn_request(|base| async move { Input::LogSize(base.size().await) })
            }
            Effect::FetchForced(entry) => {
                let signer = self.signer.clone();
                self.spawn_request(|base| async move {
                    Input::Fetched(entry, base.forced(entry, signer).await)
                });
            }
            Effect::ReadBase(from) => self.spawn_request(|base| async move {
                let (derived, answer) = base.read(from).await;
                Input::BaseRead(derived, answer)
            }),
            Effect::ReadAcceptance(entry) => {
                let acceptances = self.acceptances.clone();
                self.spawn_request(|base| async move {
                    Input::Acceptance(entry, acceptances.is_accepted(&base, entry).await)
                });
            }
            Effect::Restart => {
                self.submit_job(InstanceJob::Restart, |done| done.map(|()| Input::Restarted))
            }
            Effect::Call(call) => {
                let is_ahead = call.index.0 == self.sequencer.status().soft;
                let job = |reply| InstanceJob::Call { call, is_ahead, reply };
                self.submit_job(job, |answer| Some(Input::CallAnswered(answer)));
            }
            Effect::Convict(evidence) => self.convict(&evidence),
            Effect::Log(note) => info!(note, "layer 2"),
            Effect::Final(_) => {
                for (id, reply) in std::mem::take(&mut self.waiting) {
                    self.reply_when_final(id, reply);
                }
            }
        }
    }

    /// Spawns a request to the base layer, whose result becomes an input.
    fn spawn_request<F>(&self, query: impl FnOnce(BaseClient) -> F)
    where
        F: Future<Output = Input> + Send + 'static,
    {
        let (answer, inbox) = (query(self.base.clone()), self.inbox.clone());
        tokio::spawn(async move { _ = inbox.send(Event::Input(answer.await)).await });
    }

    /// Sends a job to the instance, whose result becomes an input.
    fn submit_job<T: Send + 'static>(
        &self,
        job: impl FnOnce(oneshot::Sender<T>) -> InstanceJob,
        input: fn(Option<T>) -> Option<Input>,
    ) {
        let ((reply, done), inbox) = (oneshot::channel(), self.inbox.clone());
        let Some(instance) = &self.instance else { return };
        let _ = instance.try_send(job(reply));
        tokio::spawn(async move {
            if let Some(input) = input(done.await.ok()) {
                let _ = inbox.send(Event::Input(input)).await;
            }
        });
    }

    /// Saves the evidence for the operator, and posts it to the base layer.
    fn convict(&self, evidence: &Evidence) {
        let path = self.data.join("evidence.json");
        let kept = std::fs::write(&path, evidence.to_json());
        warn!(path = %path.display(), kept = kept.is_ok(), "the peer sealed two different orders");
        let (base, body) = (self.base.clone(), evidence.to_wire().into());
        tokio::spawn(async move { base.post("convict", body).await });
    }

    fn reply_when_final(&mut self, id: RequestId, reply: oneshot::Sender<RequestStatus>) {
        match self.sequencer.request_status(&id) {
            status @ (RequestStatus::Final(_) | RequestStatus::Unconfirmed) => {
                _ = reply.send(status)
            }
            _ if reply.is_closed() => {}
            _ => self.waiting.push((id, reply)),
        }
    }
}

pub(crate) fn log_warning(context: &str, error: &dyn std::fmt::Display) {
    warn!(%error, "{context}");
}
