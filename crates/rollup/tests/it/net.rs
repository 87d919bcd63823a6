//! Simulates two sequencers with their disks, link and clients, in virtual time from a seed.

use crate::{
    base::{TestBase, key},
    programs::{Files, Program},
};
use quorate_crypto::Role;
use quorate_proof::{Coverage, ReceivedResponse, SentRequest, content_digest, receipt::LayerSeats};
use quorate_proof::{
    Strict,
    receipt::{BatchAnswer, outcome_of, verify_final},
    tree::root_from_path,
};
use quorate_rollup::{
    chain::{Chain, ChainPoint},
    execute::Executor,
    keys::KeyTable,
    message::SignedStep,
    port::{
        Effect, Input, InstanceEvent, InstanceJob, InstanceProblem, PeerMessage, SoftAnswer, Ticket,
    },
    rules::LayerRules,
    sequencer::{Checkpoint, RequestStatus, Role as SequencerRole, Sequencer, Settings, WalRecord},
    thresholds::Thresholds,
    units::Position,
};
use quorate_service::{Kv, Rng, State, drive};
use quorate_types::{Digest, Refusal, Request, Salt, Wire as _};
use std::collections::{BTreeMap, VecDeque};

/// Returns the error code of a sequencer's program that does not start, given its version.
pub(crate) type StartProblem = fn(usize, Option<Digest>) -> Option<&'static str>;

/// A sequencer's machine.
struct Machine {
    sequencer: Option<Sequencer>,
    /// The writes that survive a crash, and those that a crash may lose.
    wal: Vec<WalRecord>,
    unsynced: VecDeque<(u64, WalRecord)>,
    checkpoint: Checkpoint,
    /// Grows with each start and crash, so that events for an earlier process are dropped.
    incarnation: u64,
}

enum Event {
    Input(usize, u64, Box<Input>),
    Synced(usize, u64, u64),
    Post { from: usize, start: u64, post: u64, path: &'static str, body: Vec<u8> },
    Read { from: usize, start: u64, entry: quorate_types::Index },
    Fetch { from: usize, start: u64, entry: quorate_types::Index },
    Force { from: usize, start: u64, ticket: Ticket, request: Box<Request> },
    Install { from: usize, start: u64 },
}

/// A request and its answer.
pub(crate) struct ClientRequest {
    pub(crate) request: Request,
    pub(crate) answer: Option<Result<Box<SoftAnswer>, Refusal>>,
    pub(crate) at: u64,
    pub(crate) answered_at: u64,
}

pub(crate) struct Network {
    pub(crate) now: u64,
    pub(crate) base: TestBase,
    /// Whether the base layer answers.
    pub(crate) base_up: bool,
    pub(crate) link_up: bool,
    thresholds: Thresholds,
    /// Whether each sequencer syncs its disk before it answers. Applies at its next start.
    pub(crate) synced: [bool; 2],
    /// The longest random delay of a post.
    pub(crate) post_ms_max: u64,
    /// The delay of the answer to a post.
    pub(crate) answer_ms: u64,
    /// How long the fetch of a state takes.
    pub(crate) fetch_ms: u64,
    machines: [Machine; 2],
    /// The sequencers' instances, if the service is a program.
    pub(crate) programs: [Program; 2],
    /// The files that each instance kept at its last switch.
    pub(crate) files: [Files; 2],
    /// The reason why each sequencer's program does not start, given its version.
    pub(crate) start_problem: StartProblem,
    /// The replicas have pruned the entries before this one.
    pub(crate) pruned: u64,
    /// The most batches that one sequencer had in flight.
    pub(crate) batches_in_flight: usize,
    /// How long each instance listens after its start but loses the requests that it gets.
    pub(crate) starting_ms: [u64; 2],
    events: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    pub(crate) rng: Rng,
    pub(crate) requests: BTreeMap<Ticket, ClientRequest>,
    pub(crate) logs: Vec<String>,
    /// The entries in which operators accept a difference.
    pub(crate) accepted: Vec<quorate_types::Index>,
    /// The number of times that the base layer accepted evidence.
    pub(crate) convicted: usize,
    /// Selects the messages between the sequencers that are lost.
    pub(crate) drops: fn(&PeerMessage) -> bool,
    /// The chain digest that was sealed, by sequencer, term and position.
    pub(crate) sealed: BTreeMap<(usize, u64, u64), Digest>,
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        Self::with(seed, false)
    }

    /// Creates a network whose service is a program, or a Rust service.
    pub(crate) fn with(seed: u64, is_program: bool) -> Self {
        Self::on(seed, TestBase::new(is_program), Thresholds::MAX)
    }

    /// Creates a network on this base layer, with these thresholds.
    pub(crate) fn on(seed: u64, base: TestBase, thresholds: Thresholds) -> Self {
        let mut digest = Digest::ZERO;
        digest.0[..8].copy_from_slice(&seed.to_be_bytes());
        let machine = || Machine {
            sequencer: None,
            wal: Vec::new(),
            unsynced: VecDeque::new(),
            checkpoint: Checkpoint::start(),
            incarnation: 0,
        };
        let mut net = Self {
            now: 0,
            base,
            thresholds,
            synced: [true; 2],
            programs: [0, 1].map(Program::new),
            base_up: true,
            link_up: true,
            machines: [machine(), machine()],
            starting_ms: [0; 2],
            files: Default::default(),
            start_problem: |_, _| None,
            pruned: 0,
            batches_in_flight: 0,
            events: BTreeMap::new(),
            sequence: 0,
            rng: Rng::new(digest),
            requests: BTreeMap::new(),
            logs: Vec::new(),
            accepted: Vec::new(),
            convicted: 0,
            post_ms_max: 20,
            answer_ms: 10,
            fetch_ms: 10,
            drops: |_| false,
            sealed: BTreeMap::new(),
        };
        net.boot(0);
        net.boot(1);
        net
    }

    pub(crate) fn sequencer(&self, number: usize) -> &Sequencer {
        self.machines[number].sequencer.as_ref().expect("the sequencer is running")
    }

    pub(crate) fn is_running(&self, number: usize) -> bool {
        self.machines[number].sequencer.is_some()
    }

    /// Leaves a stopped sequencer only what a backup has.
    pub(crate) fn restore_backup(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        (machine.wal, machine.checkpoint) = (Vec::new(), machine.checkpoint.clone().without_log());
    }

    /// The position of a sequencer's checkpoint.
    pub(crate) fn checkpoint(&self, number: usize) -> u64 {
        self.machines[number].checkpoint.point.next.0
    }

    /// The checkpoint on a sequencer's disk.
    pub(crate) fn snapshot(&self, number: usize) -> Checkpoint {
        self.machines[number].checkpoint.clone()
    }

    /// The synced part of a sequencer's write-ahead log.
    pub(crate) fn disk(&mut self, number: usize) -> &mut Vec<WalRecord> {
        &mut self.machines[number].wal
    }

    /// Starts a sequencer from its disk.
    pub(crate) fn boot(&mut self, number: usize) {
        let settings = Settings {
            me: u8::try_from(number).unwrap(),
            sequencers: LayerSeats::parse(self.base.policy.text()).unwrap(),
            policy: self.base.policy.clone(),
            key: key(Role::Client, u8::try_from(number).unwrap()),
            synced: self.synced[number],
            thresholds: self.thresholds,
            start_timeout: std::time::Duration::from_secs(8),
        };
        let machine = &mut self.machines[number];
        machine.incarnation += 1;
        let (checkpoint, wal) = (machine.checkpoint.clone(), machine.wal.clone());
        let executor = executor(self.base.hosted.is_some());
        let mut sequencer = Sequencer::new(settings, executor, checkpoint, wal);
        let mut out = Vec::new();
        sequencer.start(self.now, &mut out);
        machine.sequencer = Some(sequencer);
        self.apply(number, out);
        self.connect();
    }

    /// Simulates a power failure, which loses some or all of the unsynced writes.
    pub(crate) fn kill(&mut self, number: usize) {
        let survives = self.rng.below(3);
        let machine = &mut self.machines[number];
        machine.sequencer = None;
        machine.incarnation += 1;
        let survives = usize::try_from(survives).unwrap().min(machine.unsynced.len());
        machine.wal.extend(machine.unsynced.drain(..survives).map(|(_, record)| record));
        machine.unsynced.clear();
        self.connect();
    }

    /// Kills a sequencer, and removes all its data.
    pub(crate) fn lose_disk(&mut self, number: usize) {
        self.kill(number);
        (self.machines[number].wal, self.machines[number].checkpoint) =
            (Vec::new(), Checkpoint::start());
        self.files[number] = Files::default();
    }

    /// Reports the link's state to both ends.
    pub(crate) fn connect(&mut self) {
        let both = self.machines.iter().all(|machine| machine.sequencer.is_some());
        for number in 0..2 {
            self.input(number, 1, Input::Link(both && self.link_up));
        }
    }

    /// Intercepts the batches on their way to the base layer. Returns each with its post's number,
    /// oldest first.
    pub(crate) fn take_batches(&mut self) -> Vec<(u64, Vec<u8>)> {
        let mut batches = Vec::new();
        self.events.retain(|_, event| {
            let Event::Post { post, path: "batch", body, .. } = event else { return true };
            batches.push((*post, std::mem::take(body)));
            false
        });
        batches.sort();
        batches
    }

    fn schedule(&mut self, after: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now + after, self.sequence), event);
    }

    fn input(&mut self, number: usize, after: u64, input: Input) {
        let start = self.machines[number].incarnation;
        self.schedule(after, Event::Input(number, start, Box::new(input)));
    }

    /// Sends a `PUT` with a fresh idempotency key to a sequencer, and returns its ticket.
    pub(crate) fn put(&mut self, number: usize) -> Ticket {
        let request = self.request((self.requests.len() + 1).to_string().into());
        self.send(number, request)
    }

    /// Builds a `PUT` with a fresh idempotency key.
    pub(crate) fn request(&mut self, body: Vec<u8>) -> Request {
        let path = format!("/kv/{}", self.rng.below(20));
        let mut request = drive::request("PUT", &path, body);
        request.salt = Salt(self.rng.bytes());
        let key = format!("\"{:032x}\"", u128::from_be_bytes(self.rng.bytes()));
        request.fields.push(("idempotency-key".to_owned(), key));
        request
    }

    /// Sends a forced request to the base layer, and returns the path of its answer.
    pub(crate) fn force(&mut self, path: &str) -> String {
        let mut request = drive::request("PUT", path, "forced");
        request.salt = Salt(self.rng.bytes());
        self.base.order(self.now, request).0.field("location").unwrap().to_owned()
    }

    /// Returns the status of a `GET` at the base layer.
    pub(crate) fn base_status(&mut self, path: &str) -> u16 {
        self.base.order(self.now, drive::request("GET", path, "")).0.status
    }

    /// Runs until a condition is true. Panics after one virtual minute.
    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        let began = self.now;
        while !condition(self) {
            let statuses =
                || [0, 1].map(|id| self.is_running(id).then(|| self.sequencer(id).status()));
            assert!(
                self.now - began < 60_000,
                "timed out waiting for {what:?}: {:?} {:#?}",
                statuses(),
                self.logs
            );
            self.run(200);
        }
    }

    /// Whether a pair exists, and all its records are final.
    pub(crate) fn is_settled(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let [one, other] = [leader, 1 - leader].map(|id| self.sequencer(id).status());
        one.paired
            && other.role == SequencerRole::Following
            && one.term == other.term
            && [one.settled, other.soft, other.settled] == [one.soft; 3]
    }

    pub(crate) fn send(&mut self, number: usize, request: Request) -> Ticket {
        let ticket = self.requests.len() as u64 + 1;
        let client =
            ClientRequest { request: request.clone(), answer: None, at: self.now, answered_at: 0 };
        self.requests.insert(ticket, client);
        self.input(number, 0, Input::Request { ticket, request });
        ticket
    }

    /// Advances time, with a timer input for both sequencers every 20 ms.
    pub(crate) fn run(&mut self, for_ms: u64) {
        let until = self.now + for_ms;
        while self.now < until {
            let next = (self.now / 20 + 1) * 20;
            while let Some(entry) = self.events.first_entry() {
                if entry.key().0 > next.min(until) {
                    break;
                }
                let ((at, _), event) = entry.remove_entry();
                self.now = self.now.max(at);
                self.dispatch(event);
            }
            self.now = next.min(until);
            for number in 0..2 {
                self.handle(number, Input::Timer);
            }
        }
    }

    /// Runs one sequencer, while the other one is paused but still seems to lead.
    pub(crate) fn run_only(&mut self, number: usize, for_ms: u64) {
        let paused = self.machines[1 - number].sequencer.take();
        let status = paused.as_ref().expect("the sequencer is running").status();
        let hello =
            PeerMessage::Hello { term: status.term, leading: true, next: Position(status.soft) };
        self.handle(number, Input::Message(hello));
        self.run(for_ms);
        self.machines[1 - number].sequencer = paused;
    }

    pub(crate) fn handle(&mut self, number: usize, input: Input) {
        let Some(sequencer) = &mut self.machines[number].sequencer else { return };
        let mut out = Vec::new();
        sequencer.handle(self.now, input, &mut out);
        self.apply(number, out);
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Input(number, start, input) => {
                if self.machines[number].incarnation == start {
                    self.handle(number, *input);
                }
            }
            Event::Synced(number, start, written) => {
                let machine = &mut self.machines[number];
                if machine.incarnation != start {
                    return;
                }
                while machine.unsynced.front().is_some_and(|(at, _)| *at <= written) {
                    machine.wal.extend(machine.unsynced.pop_front().map(|(_, record)| record));
                }
                self.handle(number, Input::Persisted(written));
            }
            // The driver resends a post until it is answered.
            event if !self.base_up => self.schedule(50, event),
            Event::Post { from, start, post, path, body } => {
                let (answer, proof) = self.base.post(self.now, path, &body);
                if self.machines[from].incarnation == start {
                    let (answer, proof) = (Box::new(answer), Box::new(proof));
                    self.input(from, self.answer_ms, Input::PostAnswered { post, answer, proof });
                }
            }
            Event::Force { from, start, ticket, request } => {
                assert_eq!(self.base.order(self.now, *request).0.status, 202);
                if self.machines[from].incarnation == start {
                    self.input(from, 10, Input::Forced(ticket, Ok(())));
                }
            }
            Event::Install { from, start } if self.machines[from].incarnation == start => {
                let (state, entry, files) = self.base.snapshot();
                if files.next >= self.files[from].next {
                    self.files[from] = files;
                }
                self.input(from, 5, Input::Install(state, entry));
                self.schedule(10, Event::Read { from, start, entry });
            }
            Event::Install { .. } => {}
            Event::Read { from, start, entry } if entry.0 < self.pruned => {
                self.schedule(0, Event::Install { from, start })
            }
            Event::Read { from, start, entry } => {
                let tick = SignedStep::anonymous_tick();
                let (answer, _) = self.base.post(self.now, "step", &tick.to_wire());
                if self.machines[from].incarnation == start {
                    let derived = self.base.read(entry);
                    self.input(from, 10, Input::BaseRead(derived, Box::new(answer)));
                }
            }
            Event::Fetch { from, start, entry } => {
                let request = self.base.forced(self.now, entry);
                if self.machines[from].incarnation == start {
                    self.input(from, 10, Input::Fetched(entry, request));
                }
            }
        }
    }

    fn apply(&mut self, number: usize, effects: Vec<Effect>) {
        let start = self.machines[number].incarnation;
        for effect in effects {
            self.check_seal(number, &effect);
            match effect {
                Effect::Answer(ticket, answer) => {
                    let client = self.requests.get_mut(&ticket).expect("the ticket exists");
                    assert!(client.answer.is_none(), "a request is answered once");
                    (client.answer, client.answered_at) = (Some(answer), self.now);
                }
                Effect::Persist { number: written, bytes, urgent, .. } => {
                    let record = WalRecord::from_wire(&bytes, usize::MAX).unwrap();
                    self.machines[number].unsynced.push_back((written, record));
                    let after = if urgent { 1 + self.rng.below(4) } else { 200 };
                    self.schedule(after, Event::Synced(number, start, written));
                }
                Effect::Send(message) => self.deliver(1 - number, message),
                Effect::Post { post, path, body } => {
                    let after = 5 + self.rng.below(self.post_ms_max);
                    let body = body.to_vec();
                    let is_batch = |event: &&Event| match event {
                        Event::Post { from, path, .. } => (*from, *path) == (number, "batch"),
                        _ => false,
                    };
                    let earlier = self.events.values().filter(is_batch).count();
                    self.batches_in_flight =
                        self.batches_in_flight.max(earlier + usize::from(path == "batch"));
                    self.schedule(after, Event::Post { from: number, start, post, path, body });
                }

                Effect::Convict(evidence) => {
                    let (answer, _) = self.base.post(self.now, "convict", &evidence.to_wire());
                    self.convicted += usize::from(answer.skipped.is_none());
                }
                Effect::Log(line) | Effect::Warn(line) => {
                    self.logs.push(format!("{} s{number}: {line}", self.now))
                }
                Effect::Checkpoint(checkpoint) | Effect::Installed(checkpoint) => {
                    let machine = &mut self.machines[number];
                    machine.wal.extend(machine.unsynced.drain(..).map(|(_, record)| record));
                    machine.checkpoint = *checkpoint;
                }
                Effect::Instance(job) => self.run_instance(number, job),
                Effect::Final(_) => {}
                query => self.ask_base(number, query),
            }
        }
    }

    fn ask_base(&mut self, from: usize, query: Effect) {
        let start = self.machines[from].incarnation;
        match query {
            Effect::ReadLogSize => {
                let size = self.base_up.then(|| self.base.size());
                self.input(from, 10, Input::LogSize(size));
            }
            Effect::FetchForced(entry) => self.schedule(10, Event::Fetch { from, start, entry }),
            Effect::ReadBase(entry) => self.schedule(10, Event::Read { from, start, entry }),
            Effect::ReadState(_) => self.schedule(self.fetch_ms, Event::Install { from, start }),
            Effect::Force(ticket, request) => {
                self.schedule(10, Event::Force { from, start, ticket, request: Box::new(request) })
            }
            Effect::ReadHistory(entry) if entry.0 < self.pruned => {}
            Effect::ReadHistory(entry) => {
                let next = quorate_types::Index(self.base.size().min(entry.0 + 5));
                let mut derived = self.base.read(entry);
                derived.retain(|records| records.entry < next);
                self.input(from, 10, Input::History(derived, next));
            }
            Effect::ReadAcceptance(entry) => {
                self.input(from, 10, Input::Acceptance(entry, self.accepted.contains(&entry)))
            }
            other => panic!("{other:?} is no query"),
        }
    }

    fn run_instance(&mut self, number: usize, job: InstanceJob) {
        let (after, event) = match job {
            InstanceJob::Restart => {
                let Files { next, version, .. } = self.files[number];
                self.programs[number] = Program::resume(number, &self.files[number]);
                self.programs[number].ready_at = self.now + self.starting_ms[number];
                let problem = (self.start_problem)(number, version)
                    .map(|code| InstanceProblem { code, reason: String::new() });
                (self.rng.below(900), InstanceEvent::Restarted { next, version, problem })
            }
            InstanceJob::Call { call, .. } => (
                self.rng.below(5),
                InstanceEvent::Answered(self.programs[number].call_at(self.now, &call)),
            ),
            InstanceJob::Switch { next, version, .. } => {
                assert!(
                    next.0 <= self.base.layer.next,
                    "an instance switches only at a final position"
                );
                if next > self.files[number].next {
                    self.files[number] = self.programs[number].switch(next, version);
                }
                (self.rng.below(20), InstanceEvent::Switched)
            }
        };
        self.input(number, after, Input::Instance(event));
    }

    /// Asserts that no sequencer signs two orders for one position in one term.
    fn check_seal(&mut self, number: usize, effect: &Effect) {
        let seal = match effect {
            Effect::Answer(_, Ok(answer)) => answer.receipt.seal,
            Effect::Send(PeerMessage::Ack { seal, .. }) => *seal,
            Effect::Send(PeerMessage::Piece(piece)) if self.leads(number) => piece.seal,
            _ => return,
        };
        let first = self.sealed.entry((number, seal.epoch, seal.next)).or_insert(seal.chain);
        assert_eq!(*first, seal.chain, "s{number} sealed two orders: {:#?}", self.logs);
    }

    fn leads(&self, number: usize) -> bool {
        self.is_running(number) && self.sequencer(number).status().role == SequencerRole::Leading
    }

    fn deliver(&mut self, to: usize, message: PeerMessage) {
        if self.link_up && self.is_running(0) && self.is_running(1) && !(self.drops)(&message) {
            self.input(to, 1, Input::Message(message));
        }
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        (0..2).find(|number| self.leads(*number))
    }

    /// Returns the soft answers so far.
    pub(crate) fn soft(&self) -> impl Iterator<Item = (&ClientRequest, &SoftAnswer)> {
        self.requests.values().filter_map(|client| match &client.answer {
            Some(Ok(answer)) => Some((client, &**answer)),
            _ => None,
        })
    }

    /// Asserts that each soft answer of a pair is final as promised, and returns their number.
    pub(crate) fn check_promises(&self) -> usize {
        let leader = self.leader().expect("somebody leads");
        let (mut count, mut verified) = (0, None);
        for (client, answer) in self.soft() {
            if answer.receipt.second.is_none() {
                continue;
            }
            let progress = self.sequencer(leader).request_status(&answer.id);
            let RequestStatus::Final(receipt) = progress else {
                panic!("{} at {} is {progress:?}\n{:#?}", answer.id, client.answered_at, self.logs);
            };
            assert_eq!(
                receipt.place, answer.receipt.place,
                "the position changed: {:#?}",
                self.logs
            );
            let exchange = exchange(&client.request, answer);
            // Check the signatures of only one batch, but the Merkle path of every receipt.
            let exchange = (&exchange.0, &exchange.1);
            let policy = &self.base.policy;
            let signers = verified.get_or_insert_with(|| {
                verify_final(policy, &Strict, exchange, &receipt).unwrap().verdict.signers
            });
            assert_eq!(*signers, 3);
            let at = (receipt.place, receipt.time, receipt.salt);
            let leaf = outcome_of(policy, exchange, at).unwrap().0.leaf();
            let batch = BatchAnswer::parse(&receipt.batch.answer).unwrap();
            let root = root_from_path(&leaf, at.0 - batch.first, batch.count, &receipt.path);
            assert_eq!(root, Some(batch.outcomes));
            count += 1;
        }
        count
    }
}

fn executor(is_program: bool) -> Executor {
    match is_program {
        true => Executor::for_program(Coverage::default(), "dev.localhost"),
        false => Executor::new(Box::new(Kv), "dev.localhost"),
    }
}

/// Returns a chain on which a test executes the records of a Byzantine leader.
pub(crate) fn empty_chain(is_program: bool) -> Chain {
    let (rules, keys) = (LayerRules::default(), KeyTable::default());
    Chain::new(executor(is_program), rules, ChainPoint::START, State::new(), keys)
}

/// Returns the request and response as the client saw them.
pub(crate) fn exchange(request: &Request, answer: &SoftAnswer) -> (SentRequest, ReceivedResponse) {
    let Request { method, path, query, fields, body, .. } = request.clone();
    let sent = SentRequest { method, path, query, fields, body };
    let response = answer.response.clone();
    let mut fields = response.fields;
    fields.push(("content-digest".to_owned(), content_digest(&response.body)));
    fields.push(("quorate-soft".to_owned(), answer.receipt.value()));
    (sent, ReceivedResponse { status: response.status, fields, body: response.body })
}
