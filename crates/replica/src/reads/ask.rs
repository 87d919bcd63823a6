//! Forms the gateway's reads of one kind into batches, and repeats them or gives them up (rule
//! `read-falls-back`).
//!
//! # Rule `read-falls-back`
//!
//! If too many replicas refuse, differ or stay silent, the gateway orders the unchanged request.
//! Clients always accept the proof of an ordered request.

use super::{
    BYTES_MAX, IN_FLIGHT_MAX, READS_MAX, ReadBatch, ReadMessage, ReadReply, ReadSubmission,
    collect::{OwnAnswers, Replies},
    timeout,
};
use crate::{
    config::Config,
    message::Message,
    pipeline::Facts,
    port::{Effect, Effects, Reply},
};
use quorate_proof::ReadQuorum;
use quorate_protocol::{Protocol, To};
use quorate_types::{Moment, QueueUsage, ReplicaId, Slot, Time};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

const QUEUE_MAX: usize = 4_096;
const ATTEMPTS_MAX: u32 = 5;

/// While a peer starts, a batch that could still succeed waits this much longer for the others.
const SILENT_AFTER: Duration = Duration::from_millis(200);

/// For how long all reads are ordered after a timeout, and a route's after differing answers.
const TIMEOUT_PAUSE: Duration = Duration::from_secs(1);
const ROUTE_PAUSE: Duration = Duration::from_secs(60);
const PAUSED_ROUTES_MAX: usize = 1_024;

/// The wait for replicas that order their start probes. It doubles with each attempt.
const STARTING_WAIT: Duration = Duration::from_millis(10);

/// A peer whose last reply is this many ids old is not waited for if another attempt may succeed.
const SILENT_IDS: u64 = 32;

/// The longest wait for the clients that were just answered. Without it, batches of one read and
/// of all others would alternate, and each batch costs the same signatures.
const GATHER_MAX: Duration = Duration::from_millis(5);

/// For so long, a program's reads wait for the batch in flight. Between distant members, a
/// browser's connections would otherwise take turns, and each read would need two round trips.
const OVERLAP_AFTER: Duration = Duration::from_millis(10);

/// The slots that a `current` batch may name. Any is safe, because a replica that has executed more
/// replies `Past`.
#[derive(Clone, Copy)]
pub(super) struct Slots {
    /// The newest proposal. Other replicas are seldom past it.
    pub(super) newest: Slot,
    /// The last executed one, while the instance is slow with the next.
    pub(super) earlier: Option<Slot>,
}

/// A batch that has been sent.
struct Flight {
    reads: Vec<ReadSubmission>,
    until: Time,
    sent_at: Time,
    attempts: u32,
    id: u64,
    slot: Slot,
    /// When to try again if replicas are starting.
    retry_at: Time,
    replies: Replies,
}

enum FlightState {
    Waiting,
    Proven,
    Repeat(Slot),
    Failed,
}

pub(super) struct Asker {
    config: Arc<Config>,
    pub(super) timeout: Duration,
    is_current: bool,
    /// The reads that are in no batch yet, each with its deadline.
    queue: VecDeque<(ReadSubmission, Time)>,
    flights: Vec<Flight>,
    /// How many reads the next batch waits for, and until when.
    gather: (usize, Time),
    /// When the queued reads may be sent beside another batch.
    overlap_at: Option<Time>,
    /// The last id that was sent, and the last one to which each peer replied.
    id: u64,
    replied: BTreeMap<ReplicaId, u64>,
    /// The newest slot after which a batch had to be repeated with a later one.
    passed: Option<Slot>,
    paused_until: Time,
    paused_routes: BTreeMap<String, Time>,
}

impl Asker {
    pub(super) fn new(config: Arc<Config>, is_current: bool) -> Self {
        let queue = Default::default();
        let flights = Default::default();
        let replied = Default::default();
        let paused_until = Default::default();
        let paused_routes = Default::default();
        Self {
            timeout: timeout(&config, config.limits.request_timeout),
            config,
            is_current,
            queue,
            flights,
            gather: Default::default(),
            overlap_at: None,
            id: is_current.into(),
            replied,
            passed: None,
            paused_until,
            paused_routes,
        }
    }

    /// Returns 1 for the id of a `current` batch, and otherwise 0.
    pub(super) fn kind_of(id: u64) -> usize {
        usize::from(id % 2 == 1)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.flights.is_empty()
    }

    /// Returns the route of a path. A program's last segment is taken for an id.
    fn route<'a>(&self, path: &'a str) -> &'a str {
        path.rfind('/')
            .filter(|at| *at > 0 && self.config.has_instances)
            .map_or(path, |at| &path[..=at])
    }

    /// Queues a read. Returns `false` if it has to be ordered.
    pub(super) fn add(&mut self, now: Time, read: ReadSubmission) -> bool {
        let is_paused = now < self.paused_until
            || self.paused_routes.get(self.route(&read.request.path)).is_some_and(|it| now < *it);
        let is_taken = !is_paused && self.queue.len() < QUEUE_MAX;
        if self.queue.is_empty() && self.config.has_instances {
            self.overlap_at = Some(now.plus(OVERLAP_AFTER));
        }
        self.queue.extend(is_taken.then(|| (read, now.plus(self.timeout))));
        is_taken
    }

    pub(super) fn on_reply(&mut self, from: ReplicaId, id: u64, reply: ReadReply) {
        self.replied.insert(from, id.min(self.id));
        let is_long = matches!(&reply, ReadReply::Signed(digests, _) if digests.len() > READS_MAX);
        if let Some(flight) = self.flights.iter_mut().find(|it| it.id == id && !is_long) {
            flight.replies.add(from, reply);
        }
    }

    pub(super) fn on_own_answers(&mut self, id: u64, own: OwnAnswers) {
        if let Some(flight) = self.flights.iter_mut().find(|it| it.id == id) {
            flight.replies.set_own(own);
        }
    }

    pub(super) fn next_deadline(&self, now: Time, slow_at: Option<Time>) -> Option<Time> {
        let starting = self.flights.iter().filter(|it| it.replies.has(&ReadReply::Starting));
        let deadlines =
            self.flights.iter().map(|it| it.until).chain(self.queue.front().map(|it| it.1));
        let gathering = self.queue.front().map(|_| self.gather.1);
        deadlines
            .chain(gathering)
            .chain(self.queue.front().and(self.overlap_at))
            .chain(self.flights.first().and(slow_at))
            .chain(starting.flat_map(|it| [it.retry_at, it.retry_at.plus(SILENT_AFTER)]))
            .filter(|it| *it > now)
            .min()
    }

    /// Ends the batches that are decided. Returns the next one that it has sent to the peers.
    pub(super) fn poll<P: Protocol>(
        &mut self,
        at: Moment,
        slots: Slots,
        quorum: &ReadQuorum,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) -> Option<ReadBatch> {
        for number in (0..self.flights.len()).rev() {
            match self.state(number, at.now, slots, quorum, facts) {
                FlightState::Waiting => {}
                FlightState::Proven => {
                    let Flight { reads, replies, sent_at, .. } = self.flights.remove(number);
                    let until = at.now.plus(at.now.since(sent_at).min(GATHER_MAX));
                    self.gather = (READS_MAX.min(reads.len() + self.queue.len()), until);
                    replies.prove(&reads, facts.log, out);
                }
                FlightState::Repeat(next) => {
                    let Flight { reads, until, attempts, slot, replies, .. } =
                        self.flights.remove(number);
                    if replies.has(&ReadReply::Past) {
                        self.passed = self.passed.max(Some(slot));
                    }
                    return Some(self.send(at, reads, next, (attempts + 1, until), out));
                }
                FlightState::Failed => self.give_up(number, at.now, out),
            }
        }
        let is_paused = at.now < self.paused_until;
        let expired = self.queue.iter().take_while(|it| is_paused || it.1 <= at.now).count();
        out.extend(self.queue.drain(..expired).map(|it| not_read(&it.0)));
        let reads = self.next_batch(at.now, facts)?;
        // A site that is cut off never gets the newest proposal.
        let usual = if self.is_current { slots.newest } else { facts.log.executed() };
        let slot = self.earlier(slots).unwrap_or(usual);
        Some(self.send(at, reads, slot, (1, at.now.plus(self.timeout)), out))
    }

    /// Returns the slot that avoids a slow one, unless the others are known to be past it.
    fn earlier(&self, slots: Slots) -> Option<Slot> {
        slots.earlier.filter(|slot| Some(*slot) > self.passed)
    }

    fn state(
        &mut self,
        number: usize,
        now: Time,
        slots: Slots,
        quorum: &ReadQuorum,
        facts: Facts<'_>,
    ) -> FlightState {
        if self.flights[number].replies.verify(quorum, facts.log) {
            return FlightState::Proven;
        }
        let Flight { until, attempts, id, slot, retry_at, replies, .. } = &self.flights[number];
        let me = self.config.me;
        let is_past = replies.has(&ReadReply::Past);
        let is_starting = replies.has(&ReadReply::Starting);
        let may_repeat = (is_past || is_starting) && *attempts < ATTEMPTS_MAX;
        let may_sign = |replica: ReplicaId| {
            let is_silent = self.replied.get(&replica).unwrap_or(&0) + SILENT_IDS < *id;
            let is_asked = self.is_current || !self.config.committee.are_apart(me, replica);
            let is_awaited =
                is_asked && !facts.unreachable.contains(&replica) && !(is_silent && may_repeat);
            replies.agrees(replica).unwrap_or(is_awaited || replica == me)
        };
        let is_possible = may_sign(me)
            && quorum.is_met(self.is_current, |it| {
                u16::try_from(it).is_ok_and(|it| may_sign(ReplicaId(it)))
            });
        let timeout = if is_possible { SILENT_AFTER } else { Duration::ZERO };
        if now >= *until || !is_possible && !may_repeat {
            FlightState::Failed
        } else if may_repeat
            && (is_starting && now >= retry_at.plus(timeout)
                || !is_possible && is_past && slots.newest > *slot)
        {
            FlightState::Repeat(slots.newest)
        } else if let Some(earlier) = self.earlier(slots)
            && earlier < *slot
            && !(is_past || is_starting)
            && *attempts < ATTEMPTS_MAX
        {
            FlightState::Repeat(earlier)
        } else {
            FlightState::Waiting
        }
    }

    fn give_up<P: Protocol>(&mut self, number: usize, now: Time, out: &mut Effects<P>) {
        let Flight { reads, until, replies, .. } = self.flights.remove(number);
        if now >= until {
            self.paused_until = now.plus(TIMEOUT_PAUSE);
        }
        self.paused_routes.retain(|_, until| now < *until);
        for (position, read) in reads.iter().enumerate() {
            if replies.differs_at(position) && self.paused_routes.len() < PAUSED_ROUTES_MAX {
                self.paused_routes
                    .insert(self.route(&read.request.path).to_owned(), now.plus(ROUTE_PAUSE));
            }
            out.push(not_read(read));
        }
    }

    /// Takes the reads that this replica has reached, if they need not wait for another batch.
    fn next_batch(&mut self, now: Time, facts: Facts<'_>) -> Option<Vec<ReadSubmission>> {
        let gathered = if now < self.gather.1 { self.gather.0 } else { 1 };
        let may_go = self.flights.is_empty() || self.overlap_at.is_some_and(|it| it <= now);
        let needed = if may_go { gathered } else { READS_MAX };
        if self.flights.len() == IN_FLIGHT_MAX || self.queue.len() < needed {
            return None;
        }
        let end = facts.log.execution()?.record().next_index;
        let mut reads = Vec::new();
        let mut bytes = 0;
        self.queue.retain(|(read, _)| {
            let is_taken = reads.len() < READS_MAX
                && read.kind.floor() < end
                && bytes + read.request.bytes() <= BYTES_MAX;
            if is_taken {
                bytes += read.request.bytes();
                reads.push(read.clone());
            }
            !is_taken
        });
        Some(reads).filter(|it| !it.is_empty())
    }

    fn send<P: Protocol>(
        &mut self,
        at: Moment,
        reads: Vec<ReadSubmission>,
        slot: Slot,
        (attempts, until): (u32, Time),
        out: &mut Effects<P>,
    ) -> ReadBatch {
        self.id += 2;
        let Config { me, committee, .. } = &*self.config;
        let id = self.id;
        let requests = reads.iter().map(|it| it.request.clone()).collect();
        let batch = ReadBatch { id, is_current: self.is_current, slot, time: at.clock, requests };
        let to = match committee.has_sites() && !self.is_current {
            true => To::Group(
                committee.members_of(committee.site_of(*me)).filter(|it| it != me).collect(),
            ),
            false => To::All,
        };
        out.push(Effect::Send { to, message: Message::Read(ReadMessage::Ask(batch.clone())) });
        let retry_at = at.now.plus(STARTING_WAIT * (1 << attempts));
        self.flights.push(Flight {
            reads,
            until,
            sent_at: at.now,
            attempts,
            id,
            slot,
            retry_at,
            replies: Replies::new(*me),
        });
        batch
    }

    pub(super) fn queue_usage(&self) -> QueueUsage {
        let name = if self.is_current { "reads.current" } else { "reads.after" };
        QueueUsage::new(name, self.queue.len(), QUEUE_MAX as u64)
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.flights.len() <= IN_FLIGHT_MAX, "batches in flight are bounded");
        assert!(self.paused_routes.len() <= PAUSED_ROUTES_MAX, "paused routes are bounded");
    }
}

fn not_read<P: Protocol>(read: &ReadSubmission) -> Effect<P> {
    Effect::Reply { ticket: read.ticket, reply: Reply::NotRead }
}
