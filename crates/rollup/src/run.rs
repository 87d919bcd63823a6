//! A member with sockets and a disk.
//!
//! | file | holds |
//! |---|---|
//! | this | the loop around [`Member::handle`], and the handle for those who ask |
//! | [`base`] | the base layer: posts, and what it executed |
//! | `acceptances` | the differences in a replay that operators have accepted |
//! | `race` | asks several replicas, so that no single one delays an answer |
//! | [`disk`] | writes in order, one sync for all that wait, checkpoints |
//! | `checkpoint` | the file of a checkpoint |
//! | [`link`] | the connection to the other member |

mod acceptances;
pub mod base;
mod checkpoint;
pub mod disk;
pub mod link;
mod race;

use crate::{
    accusation::Computed,
    execute::Executor,
    member::{Fate, Member, MemberStatus, Settings},
    message::Evidence,
    port::{Effect, Input, SoftAnswer},
    record::RequestId,
};
use acceptances::Accepted;
use base::Base;
use disk::{Disk, DiskFailure, Write};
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

/// How often a member looks around.
const PERIOD: Duration = Duration::from_millis(20);

/// The most inputs that wait for the member.
const WAITING_MAX: usize = 65_536;

/// What a member needs beside its settings.
pub struct Parts {
    /// Who it is.
    pub settings: Settings,
    /// The service.
    pub executor: Executor,
    /// Where jobs for its instance go, if it runs outside. There is one at a time.
    pub instance: Option<mpsc::Sender<InstanceJob>>,
    /// Where its records lie.
    pub data: PathBuf,
    /// The replicas' gateways.
    pub base: Base,
    /// Where the other member connects, if this one has the lower position.
    pub listener: TcpListener,
    /// Where the other member listens.
    pub peer: String,
}

/// What a member asks of its instance of a service that runs outside.
#[derive(Debug)]
pub enum InstanceJob {
    /// Go back to the beginning, and tell when that is done.
    Restart(oneshot::Sender<()>),
    /// Execute a request.
    Call {
        /// The request.
        call: Call,
        /// Whether it has no place yet. Else it must get through, and has more time.
        is_first: bool,
        /// Dropped where there is no answer.
        reply: oneshot::Sender<Response>,
    },
}

/// A question, or something that happened.
#[expect(clippy::large_enum_variant, reason = "each is handled at once")]
#[derive(Debug)]
pub(crate) enum Event {
    Input(Input),
    Ask(Box<Request>, oneshot::Sender<Result<Box<SoftAnswer>, Refusal>>),
    Fate(RequestId, oneshot::Sender<Fate>),
    WaitFinal(RequestId, oneshot::Sender<Fate>),
    Computed(u64, oneshot::Sender<Option<Computed>>),
    Status(oneshot::Sender<MemberStatus>),
    /// The disk refuses: nothing may be said any more.
    Failed(DiskFailure),
}

/// For those who ask. A clone is a handle to the same member.
#[derive(Clone, Debug)]
pub struct Handle(mpsc::Sender<Event>);

impl Handle {
    /// Has a request ordered, executed and promised.
    ///
    /// # Errors
    /// A [`Refusal`] where the member did not take it.
    pub async fn ask(&self, request: Request) -> Result<Box<SoftAnswer>, Refusal> {
        self.question(|reply| Event::Ask(Box::new(request), reply)).await.unwrap_or_else(|| {
            let detail = "the sequencer is stopping; try again with the same Idempotency-Key";
            Err(Refusal::new(503, "layer2-not-leading", detail).retry_after(1))
        })
    }

    /// What became of a request.
    pub async fn fate(&self, id: RequestId) -> Fate {
        self.question(|reply| Event::Fate(id, reply)).await.unwrap_or(Fate::Unknown)
    }

    /// What became of a request that was answered softly, as soon as the quorum executed it.
    pub async fn wait_final(&self, id: RequestId) -> Option<Fate> {
        self.question(|reply| Event::WaitFinal(id, reply)).await
    }

    /// The quorum's outcome at a place, where the member knows it.
    pub async fn computed(&self, place: u64) -> Option<Computed> {
        self.question(|reply| Event::Computed(place, reply)).await.flatten()
    }

    /// How the member stands; none while it stops.
    pub async fn status(&self) -> Option<MemberStatus> {
        self.question(Event::Status).await
    }

    async fn question<T>(&self, event: impl FnOnce(oneshot::Sender<T>) -> Event) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.0.send(event(reply)).await.ok()?;
        answer.await.ok()
    }
}

/// The member's loop.
pub struct Running {
    member: Member,
    began: Instant,
    events: mpsc::Receiver<Event>,
    disk: Disk,
    link: Link,
    instance: Option<mpsc::Sender<InstanceJob>>,
    base: Base,
    /// Signs requests for forced requests with the seal key.
    signer: RequestSigner,
    accepted: Accepted,
    inbox: mpsc::Sender<Event>,
    data: PathBuf,
    tickets: HashMap<u64, oneshot::Sender<Result<Box<SoftAnswer>, Refusal>>>,
    next_ticket: u64,
    waiting: Vec<(RequestId, oneshot::Sender<Fate>)>,
}

/// Starts a member: its handle, and its loop, which is to be run.
///
/// # Errors
/// [`DiskFailure`] where its folder cannot be used.
pub fn start(parts: Parts) -> Result<(Handle, Running), DiskFailure> {
    let Parts { settings, executor, instance, data, base, listener, peer } = parts;
    let (inbox, events) = mpsc::channel(WAITING_MAX);
    let owner = disk::owner(&settings);
    let opened = Disk::open(&data, owner, settings.synced, inbox.clone())?;
    let link = Link::start(&settings, listener, peer, inbox.clone());
    let key = settings.key.clone();
    let signer = RequestSigner::new(key.public(), move |message| key.sign(message));
    let accepted = Accepted::new(quorate_proof::Policy::clone(&settings.policy));
    let member = Member::new(settings, executor, opened.checkpoint, opened.kept);
    let running = Running {
        member,
        began: Instant::now(),
        events,
        disk: opened.disk,
        link,
        instance,
        base,
        signer,
        accepted,
        inbox: inbox.clone(),
        data,
        tickets: HashMap::new(),
        next_ticket: 0,
        waiting: Vec::new(),
    };
    Ok((Handle(inbox), running))
}

impl Running {
    /// Runs until its disk fails, or for ever.
    pub async fn run(mut self) -> DiskFailure {
        let mut period = tokio::time::interval(PERIOD);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut out = Vec::new();
        self.member.start(0, &mut out);
        loop {
            for effect in std::mem::take(&mut out) {
                self.carry_out(effect);
            }
            let event = tokio::select! {
                event = self.events.recv() => event,
                _ = period.tick() => Some(Event::Input(Input::Time)),
            };
            let Some(event) = event else { return DiskFailure::stopped() };
            if let Err(failure) = self.take(event, &mut out) {
                return failure;
            }
            // What waits is taken together, so that it shares seals and writes.
            for _ in 0..256 {
                let Ok(event) = self.events.try_recv() else { break };
                if let Err(failure) = self.take(event, &mut out) {
                    return failure;
                }
            }
        }
    }

    fn take(&mut self, event: Event, out: &mut Vec<Effect>) -> Result<(), DiskFailure> {
        let input = match event {
            Event::Input(input) => input,
            Event::Ask(request, reply) => {
                self.next_ticket += 1;
                self.tickets.insert(self.next_ticket, reply);
                Input::Ask { ticket: self.next_ticket, request: *request }
            }
            Event::Fate(id, reply) => {
                let _ = reply.send(self.member.fate(&id));
                return Ok(());
            }
            Event::WaitFinal(id, reply) => {
                match self.member.fate(&id) {
                    fate @ (Fate::Final(_) | Fate::Unconfirmed) => _ = reply.send(fate),
                    _ => self.waiting.push((id, reply)),
                }
                return Ok(());
            }
            Event::Computed(place, reply) => {
                let _ = reply.send(self.member.computed(place));
                return Ok(());
            }
            Event::Status(reply) => {
                let _ = reply.send(self.member.status());
                return Ok(());
            }
            Event::Failed(failure) => return Err(failure),
        };
        let now = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.member.handle(now, input, out);
        Ok(())
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Answer(ticket, answer) => {
                if let Some(reply) = self.tickets.remove(&ticket) {
                    let _ = reply.send(answer);
                }
            }
            Effect::Persist { number, place, urgent, bytes } => {
                self.disk.write(Write { number, place, urgent, bytes });
            }
            Effect::Checkpoint(checkpoint) => self.disk.save(*checkpoint),
            Effect::Tell(message) => self.link.tell(message),
            Effect::Post { post, path, body } => self.ask_base(|base| async move {
                let (answer, proof) = base.post(path, body).await;
                Input::Based { post, answer, proof }
            }),
            Effect::Look => self.ask_base(|base| async move { Input::Looked(base.size().await) }),
            Effect::Fetch(entry) => {
                let signer = self.signer.clone();
                self.ask_base(|base| async move {
                    Input::Fetched(entry, base.forced(entry, signer).await)
                });
            }
            Effect::ReadBase(from) => self.ask_base(|base| async move {
                let (derived, answer) = base.read(from).await;
                Input::BaseRead(derived, answer)
            }),
            Effect::AskAccepted(entry) => {
                let accepted = self.accepted.clone();
                self.ask_base(|base| async move {
                    Input::Accepted(entry, accepted.has(&base, entry).await)
                });
            }
            Effect::Restart => {
                self.instruct(InstanceJob::Restart, |done| done.map(|()| Input::Restarted))
            }
            Effect::Call(call) => {
                let is_first = call.index.0 == self.member.status().soft;
                let job = |reply| InstanceJob::Call { call, is_first, reply };
                self.instruct(job, |answer| Some(Input::Called(answer)));
            }
            Effect::Convict(evidence) => self.convict(&evidence),
            Effect::Note(note) => info!(note, "layer 2"),
            Effect::Final(_) => self.tell_final(),
        }
    }

    /// Asks the base layer, and gives the member the answer.
    fn ask_base<F>(&self, question: impl FnOnce(Base) -> F)
    where
        F: Future<Output = Input> + Send + 'static,
    {
        let (answer, inbox) = (question(self.base.clone()), self.inbox.clone());
        tokio::spawn(async move { _ = inbox.send(Event::Input(answer.await)).await });
    }

    /// Gives the instance a job, and the member what came of it.
    fn instruct<T: Send + 'static>(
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

    /// Keeps the evidence for people, and has the base layer judge it.
    fn convict(&self, evidence: &Evidence) {
        let path = self.data.join("evidence.json");
        let kept = std::fs::write(&path, evidence.json());
        warn!(path = %path.display(), kept = kept.is_ok(), "the other member ordered two things");
        let (base, body) = (self.base.clone(), evidence.to_wire().into());
        tokio::spawn(async move { base.post("convict", body).await });
    }

    fn tell_final(&mut self) {
        for (id, reply) in std::mem::take(&mut self.waiting) {
            match self.member.fate(&id) {
                fate @ (Fate::Final(_) | Fate::Unconfirmed) => _ = reply.send(fate),
                _ if reply.is_closed() => {}
                _ => self.waiting.push((id, reply)),
            }
        }
    }
}

/// Says once in a while what goes wrong again and again.
pub(crate) fn warn_of(what: &str, error: &dyn std::fmt::Display) {
    warn!(%error, "{what}");
}
