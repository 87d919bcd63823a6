//! The replica's side of its links with the sequencers.
//!
//! 1. It sends each new certificate, and repeats the newest, so that a sequencer notices silence.
//! 2. It passes orders and reads to its driver as jobs. Each sequencer has its own quota, so a
//!    Byzantine one starves neither the other nor the replica. Over the quota, an order is refused
//!    and any other request is dropped.
//! 3. It pins one snapshot per sequencer, and serves its pages.
//! 4. A job that outlives its link keeps its share of the quota, and its answer is dropped.

mod quota;

use super::wire::{FromReplica, PAGE_ENTRIES_MAX, ProvenEntry, ToReplica};
use quorate_replica::{
    Snapshot,
    checkpoints::{ANNOUNCED_MAX, PART_BYTES, PackedState},
    entries::lacks_exchange,
    sync::PAGE_BYTES_MAX,
};
use quorate_service::Cursor;
use quorate_types::{Index, LogItem, Refusal, Request, Slot, StableCertificate};
use quota::{Cost, Quota};
use std::{collections::BTreeMap, sync::Arc};

/// The most bytes of a program's checkpoint in one message.
pub const CHECKPOINT_PART_BYTES: u64 = PART_BYTES;

/// How often the newest certificate is repeated.
const REPEAT_MS: u64 = 250;

/// How long an unused snapshot stays pinned.
const PIN_MS: u64 = 30_000;

/// A snapshot takes the replica's own thread, so it counts as this many requests.
const SNAPSHOT_REQUESTS: i64 = 200;

/// The paths of the requests that only a replica's operator may submit.
const RESERVED_PREFIX: &str = "/.well-known/quorate/";

/// Identifies a [`Work`] until it is done.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Job(u64);

/// An event that a [`BaseServer`] handles. A `u8` is a sequencer's index in the policy.
#[derive(Debug)]
pub enum ServerInput {
    /// The link went up or down.
    Link(u8, bool),
    /// The sequencer sent a message.
    Message(u8, ToReplica),
    /// A job has ended, with its answer if there is one.
    Done(u8, Job, Option<FromReplica>),
    /// The replica has a new certificate, or has recovered its newest one.
    Certified(Arc<StableCertificate>),
    /// The result of [`ServerEffect::TakeSnapshot`]. It may never come.
    Snapshot(Arc<Snapshot>),
    /// The replica holds these checkpoints of its program.
    Checkpoints(Vec<PackedState>),
    /// Time has passed. It is due every 50 ms.
    Timer,
}

/// An action for the driver.
#[derive(Debug)]
pub enum ServerEffect {
    /// Send a message to a sequencer.
    Send(u8, FromReplica),
    /// Do a job for a sequencer, and always report [`ServerInput::Done`].
    Work(u8, Job, Work),
    /// Report the replica's certified state as soon as it has one.
    TakeSnapshot,
}

/// A job that needs the replica or its disk.
#[expect(clippy::large_enum_variant, reason = "each is started at once")]
#[derive(Debug)]
pub enum Work {
    /// Submit a request, and answer with [`FromReplica::Ordered`].
    Order {
        /// The id for the answer.
        id: u64,
        /// The request.
        request: Request,
    },
    /// Answer with [`read_entries`].
    ReadEntries {
        /// The first entry.
        from: Index,
        /// The first entry that is not wanted.
        until: u64,
    },
    /// Answer with [`read_signature`].
    ReadSignature(Index),
    /// Answer with up to [`CHECKPOINT_PART_BYTES`] of a checkpoint.
    ReadCheckpointPart {
        /// The checkpoint.
        state: PackedState,
        /// The part's offset.
        from: u64,
    },
    /// Answer with the program's secret.
    ReadSecret,
}

/// Serves all sequencers at one replica.
#[derive(Debug)]
pub struct BaseServer {
    sequencers: Vec<Served>,
    certificate: Option<Arc<StableCertificate>>,
    checkpoints: Vec<PackedState>,
    job_count: u64,
}

/// What the replica keeps for one sequencer.
#[derive(Debug, Default)]
struct Served {
    link: Option<Link>,
    quota: Quota,
    jobs: BTreeMap<Job, OpenJob>,
}

/// The state that ends with a link.
#[derive(Debug, Default)]
struct Link {
    /// The jobs up to this number were opened for earlier links.
    earlier_jobs: u64,
    repeat_at: u64,
    wants_snapshot: bool,
    /// The pinned snapshot, and when it was last used.
    pinned: Option<(Arc<Snapshot>, u64)>,
}

#[derive(Debug)]
struct OpenJob {
    cost: Cost,
    /// The answer if the job yields none. It lets the sequencer turn to another replica at once.
    failure: Option<FromReplica>,
}

impl BaseServer {
    /// Creates the server for a chain with this many sequencers.
    pub fn new(sequencers: usize) -> Self {
        let sequencers = (0..sequencers).map(|_| Served::default()).collect();
        Self { sequencers, certificate: None, checkpoints: Vec::new(), job_count: 0 }
    }

    /// Handles one input. `now` is in milliseconds and never decreases.
    pub fn handle(&mut self, now: u64, input: ServerInput, out: &mut Vec<ServerEffect>) {
        match input {
            ServerInput::Link(sequencer, is_up) => self.on_link(sequencer, is_up, out),
            ServerInput::Message(sequencer, message) => self.serve(now, sequencer, message, out),
            ServerInput::Done(sequencer, job, answer) => self.on_done(sequencer, job, answer, out),
            ServerInput::Certified(new) => {
                if self.certificate.as_ref().is_none_or(|old| old.head.size < new.head.size) {
                    self.certificate = Some(new);
                    self.links().for_each(|(_, link)| link.repeat_at = now);
                }
            }
            ServerInput::Snapshot(snapshot) => {
                for (sequencer, link) in self.links().filter(|(_, link)| link.wants_snapshot) {
                    (link.wants_snapshot, link.pinned) = (false, Some((snapshot.clone(), now)));
                    let message = FromReplica::Snapshot(snapshot.certificate.clone());
                    out.push(ServerEffect::Send(sequencer, message));
                }
            }
            ServerInput::Checkpoints(states) => self.on_checkpoints(states, out),
            ServerInput::Timer => {
                for (_, link) in self.links() {
                    link.pinned.take_if(|(_, used_at)| now.saturating_sub(*used_at) >= PIN_MS);
                }
            }
        }
        self.send_certificates(now, out);
    }

    fn links(&mut self) -> impl Iterator<Item = (u8, &mut Link)> {
        let all = (0..=u8::MAX).zip(&mut self.sequencers);
        all.filter_map(|(sequencer, served)| Some((sequencer, served.link.as_mut()?)))
    }

    fn send_certificates(&mut self, now: u64, out: &mut Vec<ServerEffect>) {
        let Some(certificate) = self.certificate.clone() else { return };
        for (sequencer, link) in self.links().filter(|(_, link)| link.repeat_at <= now) {
            link.repeat_at = now.saturating_add(REPEAT_MS);
            out.push(ServerEffect::Send(sequencer, FromReplica::Certificate(certificate.clone())));
        }
    }

    fn on_link(&mut self, sequencer: u8, is_up: bool, out: &mut Vec<ServerEffect>) {
        let Some(served) = self.sequencers.get_mut(usize::from(sequencer)) else { return };
        served.link = is_up.then(|| Link { earlier_jobs: self.job_count, ..Link::default() });
        if is_up && !self.checkpoints.is_empty() {
            let message = FromReplica::Checkpoints(self.checkpoints.clone());
            out.push(ServerEffect::Send(sequencer, message));
        }
    }

    fn on_checkpoints(&mut self, mut states: Vec<PackedState>, out: &mut Vec<ServerEffect>) {
        states.sort_unstable_by(|a, b| b.cmp(a));
        states.truncate(ANNOUNCED_MAX);
        if states != self.checkpoints {
            for (sequencer, _) in self.links() {
                out.push(ServerEffect::Send(sequencer, FromReplica::Checkpoints(states.clone())));
            }
            self.checkpoints = states;
        }
    }

    fn serve(&mut self, now: u64, sequencer: u8, message: ToReplica, out: &mut Vec<ServerEffect>) {
        let Some(served) = self.sequencers.get_mut(usize::from(sequencer)) else { return };
        let Some(link) = &mut served.link else { return };
        let mut send = |message| out.push(ServerEffect::Send(sequencer, message));
        let requests = if message == ToReplica::AskSnapshot { SNAPSHOT_REQUESTS } else { 1 };
        if !served.quota.take_requests(now, requests) {
            if let ToReplica::Order { id, .. } = message {
                send(over_quota(id));
            }
            return;
        }
        let work = match message {
            ToReplica::Order { id, request } if request.path.starts_with(RESERVED_PREFIX) => {
                let detail = format!("a sequencer cannot order requests under {RESERVED_PREFIX}");
                return send(refuse(id, Refusal::new(404, "not-found", detail)));
            }
            ToReplica::Order { id, request } => Work::Order { id, request },
            ToReplica::AskEntries { from, until } => Work::ReadEntries { from, until },
            ToReplica::AskSignature(entry) => Work::ReadSignature(entry),
            ToReplica::AskCheckpointPart { state, from } => {
                if from >= state.bytes || !self.checkpoints.contains(&state) {
                    return;
                }
                Work::ReadCheckpointPart { state, from }
            }
            ToReplica::AskSecret => Work::ReadSecret,
            ToReplica::AskSnapshot => {
                link.wants_snapshot = true;
                return out.push(ServerEffect::TakeSnapshot);
            }
            ToReplica::AskState { slot, from } => {
                return served.read_state(now, slot, from).into_iter().for_each(send);
            }
            ToReplica::AskCurrent(id) => {
                return self.certificate.iter().for_each(|_| send(FromReplica::Current(id)));
            }
        };
        self.job_count += 1;
        out.extend(served.open(sequencer, Job(self.job_count), work));
    }

    fn on_done(
        &mut self,
        sequencer: u8,
        job: Job,
        answer: Option<FromReplica>,
        out: &mut Vec<ServerEffect>,
    ) {
        let Some(served) = self.sequencers.get_mut(usize::from(sequencer)) else { return };
        let Some(OpenJob { cost, failure }) = served.jobs.remove(&job) else { return };
        served.quota.close(cost);
        let Some(answer) = answer.or(failure) else { return };
        if matches!(cost, Cost::Read) {
            served.quota.charge_bytes(encoded_bytes(&answer));
        }
        if served.link.as_ref().is_some_and(|link| job.0 > link.earlier_jobs) {
            out.push(ServerEffect::Send(sequencer, answer));
        }
    }
}

impl Served {
    /// Opens a job if the quota allows it. Otherwise it returns the refusal, if there is one.
    fn open(&mut self, sequencer: u8, job: Job, work: Work) -> Option<ServerEffect> {
        let (cost, failure) = match &work {
            Work::Order { id, request } => {
                let refusal = Refusal::new(503, "not-ready", "the request got no answer here");
                (Cost::Order(encoded_bytes(request)), Some(refuse(*id, refusal)))
            }
            Work::ReadEntries { from, .. } => {
                (Cost::Read, Some(FromReplica::Entries { from: *from, entries: Vec::new() }))
            }
            _ => (Cost::Read, None),
        };
        if !self.quota.open(cost) {
            let Work::Order { id, .. } = work else { return None };
            return Some(ServerEffect::Send(sequencer, over_quota(id)));
        }
        self.jobs.insert(job, OpenJob { cost, failure });
        Some(ServerEffect::Work(sequencer, job, work))
    }

    fn read_state(&mut self, now: u64, slot: Slot, from: Cursor) -> Option<FromReplica> {
        let (snapshot, used_at) = self.link.as_mut()?.pinned.as_mut()?;
        if snapshot.slot() != slot || !self.quota.may_read() {
            return None;
        }
        *used_at = now;
        let page = Box::new(snapshot.service.bounded_page(from, PAGE_BYTES_MAX)?);
        self.quota.charge_bytes(encoded_bytes(&page));
        Some(FromReplica::State { slot, from, page })
    }
}

fn refuse(id: u64, refusal: Refusal) -> FromReplica {
    FromReplica::Ordered { id, result: Err(refusal.into()) }
}

fn over_quota(id: u64) -> FromReplica {
    let detail = "this sequencer has too many requests at this replica";
    refuse(id, Refusal::new(503, "overloaded", detail))
}

fn encoded_bytes(value: &impl borsh::BorshSerialize) -> usize {
    borsh::object_length(value).unwrap_or(super::wire::MESSAGE_BYTES_MAX)
}

/// Reads one bounded page of the log. `item` returns the item at an index, and `proof` its proof
/// text. The page ends before the first entry that is pruned or has no proof yet. Returns
/// [`FromReplica::Pruned`] or `None`, respectively, if that is the first one.
pub fn read_entries(
    from: Index,
    until: u64,
    mut item: impl FnMut(Index) -> Option<LogItem>,
    mut proof: impl FnMut(Index) -> Option<String>,
) -> Option<FromReplica> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for index in (from.0..until.min(from.0.saturating_add(PAGE_ENTRIES_MAX))).map(Index) {
        let Some(item) = item(index) else { break };
        if lacks_exchange(&item) && index == from {
            return Some(FromReplica::Pruned(from));
        }
        let Some(proof) = (!lacks_exchange(&item)).then(|| proof(index)).flatten() else { break };
        let entry = ProvenEntry { entry: item.entry, exchange: item.exchange, proof };
        bytes += encoded_bytes(&entry);
        entries.push(entry);
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    (!entries.is_empty()).then_some(FromReplica::Entries { from, entries })
}

/// Returns the client's signature in an entry, or `None` if the log does not have the entry.
pub fn read_signature(entry: Index, item: Option<LogItem>) -> Option<FromReplica> {
    let item = item?;
    if lacks_exchange(&item) {
        return Some(FromReplica::Pruned(entry));
    }
    let signature = item.exchange.and_then(|exchange| exchange.request.signature.clone());
    Some(FromReplica::Signature(entry, signature))
}
