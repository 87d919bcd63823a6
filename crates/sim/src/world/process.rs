//! One replica's process: the pipeline, its ledger, and the fsync barrier.
//!
//! The process replaces the production driver and keeps the same promise: no effect that follows a
//! record leaves before the record is durable. It also handles disk errors like that driver. On a
//! full or read-only disk it holds all effects and retries, but skips a snapshot or a certificate.
//! Any other error ends the process.

use crate::{
    faults::watch::{CrashSite, CrashWatch},
    world::{
        cluster::{Cluster, SharedCounter},
        halt::{Halt, StorageFailure},
        recovery::Opened,
    },
};
use quorate_crypto::{
    Claims as _, Counter, Delivery, Domain, ForgedMessage, Inbound, ProvenRecord, Verifier,
    counter::{CertifyRequest, CounterBackend as _, CounterCertificate, CounterError},
    verify_one,
};
use quorate_ledger::{Log, LogError, LogReader, MemoryDisk, Seal, Snapshots, Wal};
use quorate_proof::PolicyChain;
use quorate_protocol::{
    To,
    orderer::{FromOrderer, ToOrderer},
    wire::RingRequest,
};
use quorate_replica::{
    Comparison, Effect, Handover, Input, Message, Replica, Reply, Signatures, Snapshot, Submission,
    Ticket, Timer,
    entries::{EntriesRequest, answer},
    epochs::departure::{PeersAhead, may_leave},
    reads::{ReadInput, ReadSubmission},
};
use quorate_types::{
    Call, Digest, Index, LogItem, ReplicaId, Request as HttpRequest, Slot, StableCertificate, Time,
    Wire,
};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The engine under test.
pub(crate) type Engine = quorate_protocol::Engine;
/// A message between simulated replicas.
pub(crate) type PeerMessage = Message<<Engine as quorate_protocol::Protocol>::Message>;
/// Identifies a timer.
pub(crate) type TimerName = Timer<<Engine as quorate_protocol::Protocol>::Timer>;

/// How many snapshots may wait while another is being saved. A later one replaces a skipped one.
const SAVES_WAITING_MAX: usize = 1;

/// About how many writes a snapshot takes, for its log, its chunks and its name.
const SNAPSHOT_WRITES: u64 = 30;

/// The number of stages of a group of records: not written, not synced, or durable.
const GROUP_WRITES: u64 = 3;

/// About how many writes any other operation takes at most.
const FRONT_WRITES: u64 = 24;

/// An action that a process asks the simulator to perform.
#[derive(Debug)]
pub(crate) enum Action {
    /// Deliver a message.
    Send { to: To, message: Box<PeerMessage> },
    /// Set a timer, or cancel it if `after` is `None`.
    Timer { timer: TimerName, after: Option<std::time::Duration> },
    /// Start a disk operation, and call [`Process::on_disk_done`] when it ends.
    Disk(DiskWork),
    /// Start saving a snapshot, and call [`Process::on_snapshot_saved`] when that ends.
    Save,
    /// Start reading a page of the log, and call [`Process::serve_page`] when that ends.
    Page(PageRequest),
    /// Send a request to the ordering group.
    Order(RingRequest),
    /// Answer a client.
    Reply { ticket: Ticket, reply: Reply },
    /// Have the service instance execute these calls, in order.
    Call { slot: Slot, calls: Arc<Vec<Call>> },
    /// Let the service instance execute the next slot's calls early.
    CallAhead(quorate_replica::instance::Hint),
    /// End the wait of a returning instance for partners.
    Resume { slot: Slot, may_execute: bool },
    /// Have the read instance answer these calls.
    ReadCalls(ReadCalls),
    /// A slot's outcome is agreed. `kept_up` says for each call whether the instance matched it.
    Agreed { slot: Slot, kept_up: Vec<bool> },
    /// The replica learned how the instance of `replica` compares with a slot's outcome.
    Heard { slot: Slot, replica: ReplicaId, heard: Comparison },
    /// Items were appended to the log.
    Appended { from: Index, items: Arc<Vec<LogItem>> },
    /// A certificate was stored.
    Certified(Arc<StableCertificate>),
    /// The snapshot of this certificate was saved.
    Saved(Arc<StableCertificate>),
    /// The replica became ready to serve clients, or stopped being ready.
    Ready(bool),
    /// A peer delivered a message whose signatures do not verify.
    Forged(ForgedMessage),
    /// The replica accuses a peer.
    Accuse(quorate_protocol::Accusation),
    /// The process stopped by itself.
    Halt(Halt),
    /// The process has stored a longer chain, and has ended.
    EndEpoch(Arc<PolicyChain>),
    /// The process crashes here, because its [`CrashWatch`] says so.
    Die,
}

/// A batch of reads from the state after `size` entries.
#[derive(Debug)]
pub(crate) struct ReadCalls {
    pub(crate) id: u64,
    pub(crate) size: u64,
    pub(crate) calls: Vec<Call>,
}

/// A disk operation that takes time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum DiskWork {
    Write,
    /// A write and an fsync.
    Sync,
    /// A pause before the next try on a disk that has no space.
    Wait,
}

/// A peer's request for a page of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRequest {
    pub(crate) to: ReplicaId,
    pub(crate) question: EntriesRequest,
}

pub(crate) struct StartOptions {
    /// The state of the previous epoch's replica, if the process goes on.
    pub(crate) handover: Option<Handover>,
    pub(crate) disk: MemoryDisk,
    /// Distinguishes this start from all others.
    pub(crate) nonce: u64,
    /// The wall clock's error, in milliseconds.
    pub(crate) skew_ms: i64,
    pub(crate) counter: SharedCounter,
    pub(crate) later_counters: Vec<SharedCounter>,
    /// Counts the process's crash points, if it is watched.
    pub(crate) watch: Option<Box<CrashWatch>>,
}

/// A running process.
pub(crate) struct Process {
    me: ReplicaId,
    cluster: Arc<Cluster>,
    verifier: Verifier,
    /// The chain that proves the end of its epoch, while it must stay.
    later: Option<Arc<PolicyChain>>,
    peers_ahead: PeersAhead,
    replica: Replica<Engine>,
    wal: Wal<MemoryDisk>,
    log: Log<MemoryDisk>,
    snapshots: Snapshots<MemoryDisk>,
    disk: MemoryDisk,
    queue: VecDeque<Effect<Engine>>,
    /// An empty buffer for the effects of an input, kept to reuse its allocation.
    effects: Vec<Effect<Engine>>,
    /// The running disk operation. No effect leaves until it ends.
    busy: Option<Busy>,
    /// How many effects at the queue's front are covered by a finished fsync.
    released: usize,
    /// Whether the disk time for the effect at the queue's front has passed.
    waited: bool,
    /// The snapshot being saved, followed by those that wait.
    saving: VecDeque<Arc<Snapshot>>,
    /// The log's size at the newest saved snapshot of this process.
    saved: u64,
    /// The first entry that must not be pruned.
    prune_limit: u64,
    /// Whether unsynced writes also take time.
    slow: bool,
    /// Whether writes take their time but store nothing.
    discards: bool,
    skew_ms: i64,
    domain: Domain,
    counter: SharedCounter,
    /// Requests to the trusted counter, with its answers, that the replica has not received yet.
    attested: VecDeque<(CertifyRequest, Result<CounterCertificate, CounterError>)>,
    now: Time,
    watch: Option<Box<CrashWatch>>,
    ended: bool,
}

/// The running disk operation.
#[derive(Clone, Copy, Debug)]
enum Busy {
    /// A group of records, and how many effects at the queue's front it covers.
    Group(usize),
    /// The effect at the queue's front.
    Front,
}

/// Locks a counter. Poisoning is harmless, because no holder panics in the middle of a change.
pub(crate) fn locked(counter: &Mutex<Counter>) -> MutexGuard<'_, Counter> {
    counter.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Process {
    /// Creates the files of a new replica.
    pub(crate) fn format(
        cluster: &Cluster,
        me: ReplicaId,
        disk: &MemoryDisk,
    ) -> Result<(), String> {
        Wal::create(disk.clone(), cluster.owner(me)).map(|_| ()).map_err(|e| e.to_string())
    }

    /// Starts a process from the contents of a disk. On failure, returns the reason that production
    /// would give (`None` if the process crashed while starting), and the crash watch.
    pub(crate) fn start(
        cluster: &Arc<Cluster>,
        me: ReplicaId,
        options: StartOptions,
        now: Time,
        actions: &mut Vec<Action>,
    ) -> Result<Self, (Option<Halt>, Option<Box<CrashWatch>>)> {
        let StartOptions { handover, disk, nonce, skew_ms, counter, later_counters, mut watch } =
            options;
        let before = watch.as_mut().map(|watch| watch.begin(&disk));
        let opened = Opened::open(cluster, me, &disk, nonce);
        let dies = match (&mut watch, before) {
            (Some(watch), Some(before)) => watch.end(CrashSite::Start, &disk, before),
            _ => false,
        };
        let Opened { cluster, me, wal, log, snapshots, mut recovered } = match opened {
            Ok(opened) => opened,
            Err(_) if dies => return Err((None, watch)),
            Err(halt) => return Err((Some(halt), watch)),
        };
        let domain = cluster.own_domain();
        let counter = later_counters
            .into_iter()
            .take(cluster.policies.proofs().count())
            .next_back()
            .unwrap_or(counter);
        let key = locked(&counter).key();
        let mut process = Self {
            me,
            cluster: cluster.clone(),
            verifier: cluster.verifier(),
            later: None,
            peers_ahead: PeersAhead::new(),
            replica: cluster.replica(me, &domain, key),
            wal,
            log,
            snapshots,
            disk,
            queue: VecDeque::new(),
            effects: Vec::new(),
            busy: None,
            released: 0,
            waited: false,
            saving: VecDeque::new(),
            saved: 0,
            prune_limit: u64::MAX,
            slow: false,
            discards: false,
            skew_ms,
            domain,
            counter,
            attested: VecDeque::new(),
            now,
            watch,
            ended: false,
        };
        if let Some(handover) = handover {
            (recovered.snapshot, recovered.items) = (None, Vec::new());
            process.replica.resume(handover);
        }
        if dies {
            process.end(Action::Die, actions);
        } else {
            process.handle(now, Input::Start(Box::new(recovered)), actions);
        }
        Ok(process)
    }

    /// Returns the state, if the log holds all of its entries.
    pub(crate) fn hand_over(self) -> Option<Handover> {
        let is_stored = self.replica.execution()?.record().next_index.0 <= self.log.size();
        Some(self.replica.hand_over().filter(|_| is_stored)?.1)
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Ends the epoch with a chain from a peer.
    pub(crate) fn on_later_epoch(
        &mut self,
        (peer, stable): (ReplicaId, Slot),
        policies: Option<Arc<PolicyChain>>,
        actions: &mut Vec<Action>,
    ) {
        let known = self.peers_ahead.entry(peer).or_default();
        *known = stable.max(*known);
        self.leave_epoch(policies);
        self.flush(actions);
    }

    fn leave_epoch(&mut self, policies: Option<Arc<PolicyChain>>) {
        self.later = policies.into_iter().chain(self.later.take()).max_by_key(|it| it.epoch());
        if let Some(chain) = &self.later
            && (may_leave(self.me, self.cluster.epoch(), chain, &self.peers_ahead)
                || self
                    .cluster
                    .at(chain)
                    .find(self.cluster.holder(self.me), &self.cluster)
                    .is_some())
            && !self.queue.iter().any(|it| matches!(it, Effect::EndEpoch(_)))
        {
            self.queue.push_back(Effect::EndEpoch(chain.clone()));
        }
    }

    pub(crate) fn is_learner(&self) -> bool {
        !self.cluster.committee.contains(self.me)
    }

    pub(crate) fn replica(&self) -> &Replica<Engine> {
        &self.replica
    }

    /// Returns the domain in which this process verifies votes.
    pub(crate) fn domain(&self) -> &Domain {
        &self.domain
    }

    /// Returns how many effects wait behind an fsync.
    pub(crate) fn queued(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn log(&self) -> LogReader<MemoryDisk> {
        self.log.reader()
    }

    /// Returns the disk, which outlives the process.
    pub(crate) fn disk(&self) -> &MemoryDisk {
        &self.disk
    }

    /// Handles a message without verifying it. This is for load runs, in which nobody forges any.
    pub(crate) fn deliver_unchecked(
        &mut self,
        now: Time,
        via: ReplicaId,
        message: PeerMessage,
        actions: &mut Vec<Action>,
    ) {
        let signer = message.signer().unwrap_or(via);
        // This message makes no claims.
        let blank = Inbound { via, message: PeerMessage::Forward(Vec::new()) };
        if let Ok(blank) = verify_one(&self.verifier, &self.domain, blank) {
            let message = blank.message.map(|_| message);
            self.handle(now, Input::Deliver(Delivery { signer, via, message }), actions);
        }
    }

    /// Verifies and handles a message, if the replica wants it.
    pub(crate) fn deliver(
        &mut self,
        now: Time,
        from: ReplicaId,
        message: PeerMessage,
        actions: &mut Vec<Action>,
    ) {
        if !self.replica.wants(from, &message) {
            return;
        }
        let inbound = Inbound { via: from, message };
        match verify_one(&self.verifier, &self.domain, inbound) {
            Ok(delivery) => self.handle(now, Input::Deliver(delivery), actions),
            Err(forged) => actions.push(Action::Forged(forged)),
        }
    }

    /// Verifies and handles an answer of the ordering group.
    pub(crate) fn on_record(
        &mut self,
        now: Time,
        message: Arc<ProvenRecord>,
        actions: &mut Vec<Action>,
    ) {
        match verify_one(&self.verifier, &self.domain, Inbound { via: self.me, message }) {
            Ok(it) => {
                self.handle(now, Input::FromOrderer(FromOrderer::Record(it.message)), actions)
            }
            Err(forged) => actions.push(Action::Forged(forged)),
        }
    }

    /// Submits a read without ordering at this gateway.
    pub(crate) fn read(&mut self, now: Time, read: ReadSubmission, actions: &mut Vec<Action>) {
        self.handle(now, Input::Read(ReadInput::Submit(vec![read])), actions);
    }

    /// Submits a client's request at this gateway. Returns `false` if its signature is wrong. A
    /// real gateway answers such a request with 401, and does not submit it.
    pub(crate) fn submit(
        &mut self,
        now: Time,
        ticket: Ticket,
        request: HttpRequest,
        actions: &mut Vec<Action>,
    ) -> bool {
        let inbound = Inbound { via: self.me, message: Arc::new(request) };
        let verified = verify_one(&self.verifier, &self.domain, inbound);
        let Ok(delivery) = verified else { return false };
        let submission = Submission { ticket, request: delivery.message };
        self.handle(now, Input::Submit(vec![submission]), actions);
        true
    }

    /// Sets the wall clock's error.
    pub(crate) fn set_skew(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
    }

    /// Sets whether unsynced writes also take time.
    pub(crate) fn set_slow_disk(&mut self, slow: bool) {
        self.slow = slow;
    }

    /// Keeps the exchanges from this entry on, because a program's instance may replay them.
    pub(crate) fn set_prune_limit(&mut self, entry: u64) {
        self.prune_limit = entry;
    }

    /// Stops storing writes. This is for long runs of many replicas that never restart.
    pub(crate) fn discard_writes(&mut self) {
        self.discards = true;
    }

    /// Finishes or retries the running disk operation.
    pub(crate) fn on_disk_done(&mut self, actions: &mut Vec<Action>) {
        match self.busy.take() {
            Some(Busy::Group(covered)) => {
                let synced = self.watched(CrashSite::Persist, |it| Ok(it.wal.sync()?));
                if !self.succeeded(synced, Busy::Group(covered), actions) {
                    return;
                }
                self.released = covered;
            }
            Some(Busy::Front) => self.waited = true,
            None => {}
        }
        self.flush(actions);
    }

    /// Saves the next snapshot. Production does this on a separate thread.
    pub(crate) fn on_snapshot_saved(&mut self, actions: &mut Vec<Action>) {
        let Some(snapshot) = self.saving.pop_front() else { return };
        match self.save(&snapshot) {
            Ok(()) => actions.push(Action::Saved(snapshot.certificate.clone())),
            // The previous snapshot is still valid, and so is the write-ahead log after it.
            Err(StorageFailure::NoSpace) => {}
            Err(StorageFailure::Fatal(halt)) => return self.end(Action::Halt(halt), actions),
            Err(StorageFailure::Dies) => return self.end(Action::Die, actions),
        }
        if !self.saving.is_empty() {
            actions.push(Action::Save);
        }
    }

    fn save(&mut self, snapshot: &Snapshot) -> Result<(), StorageFailure> {
        self.watched(CrashSite::Snapshot, |it| {
            it.log.sync()?;
            let (manifest, chunks) = (snapshot.manifest(), snapshot.chunks());
            it.snapshots.save(snapshot.slot(), &manifest, chunks)?;
            it.prune(snapshot.frontier.size())
        })
    }

    /// Prunes the exchanges that neither the previous snapshot nor a retry needs.
    fn prune(&mut self, saved: u64) -> Result<(), StorageFailure> {
        let older = std::mem::replace(&mut self.saved, saved);
        if let Some(kept) = self.cluster.tuning.kept {
            let up_to = older.min(self.log.size().saturating_sub(kept)).min(self.prune_limit);
            self.log.prune_point().prune(up_to)?;
            while self.log.reclaimer().free()? {}
        }
        Ok(())
    }

    /// Sends a page of the log to the peer that asked, if the page can be read.
    pub(crate) fn serve_page(&mut self, request: PageRequest, actions: &mut Vec<Action>) {
        let reader = self.log.reader();
        let item = |index| reader.item(index).ok().flatten();
        let path = |index, size| reader.path(index, size).ok().flatten();
        let seal = |position| {
            let Seal { size, signatures } = reader.seal_after(position)?;
            Some((size, Signatures::from_digest(signatures)))
        };
        if let Some(answer) = answer(request.question, item, path, seal) {
            self.send(To::One(request.to), Box::new(Message::Sync(answer)), actions);
        }
    }

    pub(crate) fn take_watch(&mut self) -> Option<Box<CrashWatch>> {
        self.watch.take()
    }

    /// Crashes with disk operations in flight. The two random numbers decide how many of their
    /// writes still reach the disk.
    pub(crate) fn die(&mut self, snapshot_writes: u64, front_writes: u64) {
        self.watch = None;
        if let Some(snapshot) = self.saving.pop_front() {
            self.disk.stop_after(snapshot_writes % SNAPSHOT_WRITES);
            let _ = self.save(&snapshot);
        }
        match (self.busy, self.queue.pop_front()) {
            (Some(Busy::Group(_)), _) => {
                self.disk.stop_after(front_writes % GROUP_WRITES);
                let _ = self.wal.sync();
            }
            (Some(Busy::Front), Some(effect)) => {
                self.disk.stop_after(front_writes % FRONT_WRITES);
                let _ = self.store(&effect);
            }
            _ => {}
        }
        self.ended = true;
    }

    /// Passes an input to the replica, and performs its effects.
    pub(crate) fn handle(&mut self, now: Time, input: Input<Engine>, actions: &mut Vec<Action>) {
        if self.ended {
            return;
        }
        self.now = now;
        let clock = Cluster::clock(now, self.skew_ms);
        self.replica.handle(now, clock, input, &mut self.effects);
        // With debug assertions, `Replica::handle` has already checked them. Load runs have no time
        // for more.
        if !cfg!(debug_assertions) && !self.discards {
            self.replica.check_invariants();
        }
        // A seeded bug must get past the invariants, so that it tests the simulator's checks.
        if !quorate_types::bug::is_any_seeded() && !self.discards {
            self.replica.engine().check_invariants();
        }
        let mut end = None;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Timer { timer, after } => actions.push(Action::Timer { timer, after }),
                Effect::Accuse(accusation) => actions.push(Action::Accuse(accusation)),
                Effect::Ready(ready) => actions.push(Action::Ready(ready)),
                Effect::View { .. } => {}
                Effect::EndEpoch(chain) => end = Some(chain),
                effect => self.queue.push_back(effect),
            }
        }
        if end.is_some() {
            self.leave_epoch(end);
        }
        self.flush(actions);
    }

    /// Performs effects, and passes the trusted counter's answers back without delay.
    fn flush(&mut self, actions: &mut Vec<Action>) {
        self.perform(actions);
        while let Some((request, answer)) = self.attested.pop_front() {
            self.handle(self.now, Input::Attested { request, answer }, actions);
        }
    }

    /// Performs effects until one needs disk time, and starts that disk operation.
    fn perform(&mut self, actions: &mut Vec<Action>) {
        while !self.ended
            && self.busy.is_none()
            && let Some(effect) = self.queue.pop_front()
        {
            let durable = self.released > 0;
            if matches!(effect, Effect::Persist { .. }) && !durable {
                self.queue.push_front(effect);
                return self.begin_group(actions);
            }
            if let Some(work) = self.disk_work(&effect).filter(|_| !self.waited) {
                self.queue.push_front(effect);
                self.busy = Some(Busy::Front);
                return actions.push(Action::Disk(work));
            }
            // A note in a synced group is already in the write-ahead log.
            if !(durable && matches!(effect, Effect::Note { .. })) {
                let stored = self.store(&effect);
                if matches!(stored, Err(StorageFailure::NoSpace)) {
                    self.queue.push_front(effect);
                    self.succeeded(stored, Busy::Front, actions);
                    return;
                }
                if !self.succeeded(stored, Busy::Front, actions) {
                    return;
                }
                self.emit(effect, actions);
            }
            self.waited = false;
            self.released = self.released.saturating_sub(1);
        }
    }

    /// Appends the queued records and starts one fsync for all of them. Stops at a change of
    /// segments, which treats the records before and after it differently.
    fn begin_group(&mut self, actions: &mut Vec<Action>) {
        let mut last = 0;
        for (position, effect) in self.queue.iter().enumerate() {
            match effect {
                Effect::Forget { .. }
                | Effect::Rejoined
                | Effect::SyncLog
                | Effect::EndEpoch(_) => break,
                Effect::Persist { slot, record } | Effect::Note { slot, record } => {
                    if !self.discards
                        && let Err(error) = self.wal.append(*slot, &record.to_wire())
                    {
                        let halt = Halt::new(error.code(), error);
                        return self.end(Action::Halt(halt), actions);
                    }
                    last = position + 1;
                }
                _ => {}
            }
        }
        self.busy = Some(Busy::Group(last));
        actions.push(Action::Disk(DiskWork::Sync));
    }

    /// Returns the disk operation for an effect, if it takes noticeable time.
    fn disk_work(&self, effect: &Effect<Engine>) -> Option<DiskWork> {
        match effect {
            Effect::Forget { .. } | Effect::Rejoined | Effect::SyncLog | Effect::EndEpoch(_) => {
                Some(DiskWork::Sync)
            }
            Effect::Append { .. } | Effect::Certify(_) | Effect::Truncate { .. } => {
                self.slow.then_some(DiskWork::Write)
            }
            _ => None,
        }
    }

    /// Returns whether an operation succeeded. If the disk had no space, `busy` is retried later.
    fn succeeded(
        &mut self,
        result: Result<(), StorageFailure>,
        busy: Busy,
        actions: &mut Vec<Action>,
    ) -> bool {
        match result {
            Ok(()) => return true,
            Err(StorageFailure::NoSpace) => {
                self.busy = Some(busy);
                actions.push(Action::Disk(DiskWork::Wait));
            }
            Err(StorageFailure::Fatal(halt)) => self.end(Action::Halt(halt), actions),
            Err(StorageFailure::Dies) => self.end(Action::Die, actions),
        }
        false
    }

    fn end(&mut self, last_action: Action, actions: &mut Vec<Action>) {
        self.ended = true;
        self.queue.clear();
        actions.push(last_action);
    }

    /// Performs the part of an effect that writes to the disk.
    fn store(&mut self, effect: &Effect<Engine>) -> Result<(), StorageFailure> {
        match effect {
            _ if self.discards => Ok(()),
            Effect::Note { slot, record } => {
                self.wal.append(*slot, &record.to_wire())?;
                self.pass(CrashSite::Note)
            }
            Effect::Rejoined => self.watched(CrashSite::Rejoined, |it| {
                it.log.sync()?;
                Ok(it.wal.mark_rejoined()?)
            }),
            Effect::SyncLog => self.watched(CrashSite::EndEpoch, |it| Ok(it.log.sync()?)),
            Effect::EndEpoch(policies) => {
                self.watched(CrashSite::EndEpoch, |it| Ok(it.log.put_policies(policies)?))
            }
            Effect::Forget { below } => self.watched(CrashSite::Forget, |it| {
                it.log.sync()?;
                Ok(it.wal.rotate(*below)?)
            }),
            Effect::Append { from, items } => {
                let size = self.log.size();
                if from.0 != size {
                    let reason = format!("the log has {size} entries, but the append is at {from}");
                    return Err(StorageFailure::Fatal(Halt::new("log-gap", reason)));
                }
                self.watched(CrashSite::Append, |it| Ok(it.log.append(items)?))
            }
            Effect::Truncate { size } => self.watched(CrashSite::Truncate, |it| {
                // A truncation is never retried, so a lack of space is fatal too.
                let fatal = |error: LogError| StorageFailure::Fatal(Halt::new(error.code(), error));
                it.log.truncate_to(*size).map_err(fatal)
            }),
            Effect::Certify(certificate) => self.watched(CrashSite::Certify, |it| {
                match it.log.put_certificate(certificate) {
                    Err(error) if error.is_fatal() => Err(error.into()),
                    // The next certificate covers this one's entries too.
                    _ => Ok(()),
                }
            }),
            Effect::Seal { size, signatures } if self.cluster.tuning.kept.is_some() => {
                let seal = Seal { size: *size, signatures: signatures.digest() };
                Ok(self.log.put_seal(seal)?)
            }
            _ => Ok(()),
        }
    }

    /// Performs the part of an effect that does not write to the disk.
    fn emit(&mut self, effect: Effect<Engine>, actions: &mut Vec<Action>) {
        match effect {
            Effect::Append { from, items } => actions.push(Action::Appended { from, items }),
            Effect::Certify(certificate) => actions.push(Action::Certified(certificate)),
            // A snapshot is skipped if too many are waiting.
            Effect::Snapshot(snapshot) if self.saving.len() <= SAVES_WAITING_MAX => {
                self.saving.push_back(snapshot);
                if self.saving.len() == 1 {
                    actions.push(Action::Save);
                }
            }
            Effect::Send { to, message } => self.send(to, Box::new(message), actions),
            Effect::Attest(request) => {
                let answer = locked(&self.counter).certify(&request);
                self.attested.push_back((request, answer));
            }
            Effect::ToOrderer(ToOrderer::Ring(request)) => actions.push(Action::Order(request)),
            Effect::Call { slot, calls } => actions.push(Action::Call { slot, calls }),
            Effect::CallAhead(hint) => actions.push(Action::CallAhead(hint)),
            Effect::Resume { slot, may_execute } => {
                actions.push(Action::Resume { slot, may_execute })
            }
            Effect::ReadCalls { id, size, calls } => {
                actions.push(Action::ReadCalls(ReadCalls { id, size, calls }))
            }
            Effect::Agreed { slot, matched: kept_up } => {
                actions.push(Action::Agreed { slot, kept_up })
            }
            Effect::Compared { slot, replica, comparison: heard } => {
                actions.push(Action::Heard { slot, replica, heard });
            }
            Effect::SendPage { to, request: question } => {
                actions.push(Action::Page(PageRequest { to, question }))
            }
            Effect::Reply { ticket, reply } => {
                actions.push(Action::Reply { ticket, reply });
                if self.pass(CrashSite::Reply).is_err() {
                    self.end(Action::Die, actions);
                }
            }
            Effect::EndEpoch(policies) => self.end(Action::EndEpoch(policies), actions),
            Effect::Halt(reason) => self.end(Action::Halt(Halt::new("halted", reason)), actions),
            _ => {}
        }
    }

    /// Sends a message. A watched process may crash between two receivers.
    fn send(&mut self, to: To, message: Box<PeerMessage>, actions: &mut Vec<Action>) {
        let Some(watch) = &mut self.watch else {
            return actions.push(Action::Send { to, message });
        };
        let mut receivers = self.cluster.receivers(self.me, &to);
        let (reached, dies) = watch.pass(CrashSite::Send, receivers.len() as u64);
        receivers.truncate(usize::try_from(reached).unwrap_or(usize::MAX));
        actions.push(Action::Send { to: To::Group(receivers.into()), message });
        if dies {
            self.end(Action::Die, actions);
        }
    }

    /// Passes a crash point.
    fn pass(&mut self, site: CrashSite) -> Result<(), StorageFailure> {
        let dies = self.watch.as_mut().is_some_and(|watch| watch.pass(site, 1).1);
        if dies { Err(StorageFailure::Dies) } else { Ok(()) }
    }

    /// Performs disk operations, each of which is a crash point.
    fn watched(
        &mut self,
        site: CrashSite,
        operation: impl FnOnce(&mut Self) -> Result<(), StorageFailure>,
    ) -> Result<(), StorageFailure> {
        let Some(before) = self.watch.as_mut().map(|watch| watch.begin(&self.disk)) else {
            return operation(self);
        };
        let result = operation(self);
        let dies = self.watch.as_mut().is_some_and(|it| it.end(site, &self.disk, before));
        if dies { Err(StorageFailure::Dies) } else { result }
    }

    /// Returns the slot and digest of the replicated state, for comparing replicas.
    pub(crate) fn state(&self) -> Option<(quorate_types::Slot, Digest)> {
        let record = self.replica.execution()?.record();
        Some((record.slot, quorate_proof::state_digest(record)))
    }
}
