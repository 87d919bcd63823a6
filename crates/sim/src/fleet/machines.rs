//! The event loop of a load run.

use super::{Answer, FleetConfig, Incident, LoadReport, wan::WanQueues};
use crate::{
    charge,
    cluster::{Cluster, CommitteeSize, Tuning},
    cost::{Costs, Cpu, Work},
    describe::describe,
    keys::Signatures,
    process::{self, Action, PeerMessage, Process, StartOptions, TimerName},
    rng::Rng,
    transport::{Hop, Stage, Transport},
};
use quorate_ledger::MemoryDisk;
use quorate_protocol::To;
use quorate_replica::{Input as ReplicaInput, Reply, Ticket};
use quorate_types::{ReplicaId, Request, Salt, Time};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

/// The median time to append and sync 4 KiB on the machine where the costs were measured.
const FSYNC: Duration = Duration::from_micros(222);

/// The cost of an entry beyond the cost table: cache misses, and writing the log. It was fitted to
/// a real cluster.
const ENTRY_COST: Duration = Duration::from_micros(24);

/// When the first client starts. All engine instances have entered their first view by then.
const BEGIN: Time = Time(3_000_000_000);

/// The period over which the clients start, so that they do not run in lockstep.
const RAMP: Duration = Duration::from_millis(400);

/// The number of keys written. The cost of a write does not depend on its key.
const KEYS: u64 = 16;

struct Machine {
    process: Process,
    cpu: Cpu,
    /// The inputs for the next round, and the remaining inputs of the current one.
    inbox: VecDeque<Input>,
    round: VecDeque<Input>,
    is_busy: bool,
    busy: Duration,
    armed: BTreeMap<TimerName, u64>,
    sent: u64,
    incident: Option<Incident>,
}

enum Input {
    Deliver { from: ReplicaId, message: Arc<PeerMessage> },
    Timer { timer: TimerName, armed: u64 },
    DiskDone,
    LinkDown(ReplicaId),
    Submit { ticket: Ticket, request: Box<Request> },
}

enum Event {
    Input { index: usize, input: Input },
    Done { index: usize, actions: Vec<Action> },
    Hop { link: (usize, usize), message: Arc<PeerMessage>, bytes: u64, stage: Stage },
    Request { index: usize },
    Incident { replica: ReplicaId, incident: Incident },
}

/// The machines, links and clients of a load run.
pub(super) struct Fleet<'a> {
    setting: &'a FleetConfig,
    costs: Costs,
    machines: Vec<Machine>,
    transport: Transport,
    now: Time,
    events: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    /// When each unanswered request was sent.
    sent_at: BTreeMap<Ticket, Time>,
    answers: Vec<Answer>,
    messages: BTreeMap<&'static str, u64>,
    wan_queues: WanQueues,
    wan_messages: BTreeMap<&'static str, u64>,
    wan_bytes: BTreeMap<&'static str, u64>,
}

impl<'a> Fleet<'a> {
    pub(super) fn start(setting: &'a FleetConfig) -> Result<Self, String> {
        let tuning = Tuning {
            window: 128,
            replay_window: 600_000,
            replay_signed_max: 1 << 20,
            snapshot_bytes: 1 << 40,
            snapshot_lag: 20_000,
            kept: None,
            batch_items_max: setting.batch,
            view_timeout: setting.view_timeout,
        };
        let wan = setting.wan.as_ref().filter(|_| setting.engine.has_sites());
        let sites = wan.and_then(|wan| u16::try_from(wan.sizes.len()).ok());
        let size = CommitteeSize { sites, ..setting.replicas.into() };
        let cluster = Cluster::new(size, setting.engine, Signatures::Macs, 0, tuning);
        let cluster = Arc::new(cluster.ok_or("no committee has that size")?);
        let n = usize::from(setting.replicas);
        let mut fleet = Self {
            setting,
            costs: Costs::measured(),
            machines: Vec::new(),
            transport: Transport::new(setting.network(), n, &mut Rng::new(1)),
            now: Time::default(),
            events: BTreeMap::new(),
            sequence: 0,
            sent_at: BTreeMap::new(),
            answers: Vec::new(),
            messages: BTreeMap::new(),
            wan_queues: WanQueues::default(),
            wan_messages: BTreeMap::new(),
            wan_bytes: BTreeMap::new(),
        };
        for me in cluster.committee.replicas() {
            let (disk, mut actions) = (MemoryDisk::new(), Vec::new());
            Process::format(&cluster, me, &disk)?;
            let (nonce, counter) = (me.0.into(), cluster.counter(me.0.into()));
            let options = StartOptions { disk, nonce, skew_ms: 0, counter, watch: None };
            let mut process = Process::start(&cluster, me, options, fleet.now, &mut actions)
                .map_err(|_| "a replica does not start")?;
            process.discard_writes();
            fleet.machines.push(Machine {
                process,
                cpu: Cpu::new(Costs::measured()),
                inbox: VecDeque::new(),
                round: VecDeque::new(),
                is_busy: true,
                busy: Duration::ZERO,
                armed: BTreeMap::new(),
                sent: 0,
                incident: None,
            });
            fleet.schedule(fleet.now, Event::Done { index: me.position(), actions });
        }
        for &(after, replica, incident) in &setting.incidents {
            let replica = Some(ReplicaId(replica)).filter(|it| cluster.committee.contains(*it));
            let replica = replica.ok_or("an incident names an unknown replica")?;
            fleet.schedule(BEGIN.plus(after), Event::Incident { replica, incident });
        }
        Ok(fleet)
    }

    /// Runs until enough requests are answered or the time is up.
    pub(super) fn run(mut self) -> Result<LoadReport, String> {
        while self.events.first_key_value().is_some_and(|((time, _), _)| *time <= BEGIN) {
            self.step()?;
        }
        self.now = BEGIN;
        self.messages.clear();
        self.wan_messages.clear();
        self.wan_bytes.clear();
        for machine in &mut self.machines {
            (machine.sent, machine.busy) = (0, Duration::ZERO);
        }
        let living =
            (0..self.machines.len()).rev().filter(|index| self.machines[*index].is_alive());
        let (living, clients) = (living.collect::<Vec<_>>(), self.setting.clients);
        for (client, index) in living.into_iter().cycle().take(clients).enumerate() {
            let begins = self.now.plus(RAMP.mul_f64(client as f64 / clients as f64));
            let index = self.setting.wan.as_ref().map_or(index, |wan| wan.gateway_of(client));
            self.schedule(begins, Event::Request { index });
        }
        let end = BEGIN.plus(self.setting.time_max);
        while self.answers.len() < self.setting.requests && self.now < end {
            self.step()?;
        }
        let ran = self.now.since(BEGIN).as_secs_f64();
        let busy = self.machines.iter().map(|machine| machine.busy.as_secs_f64() / ran);
        Ok(LoadReport {
            busiest: busy.fold(0.0, f64::max),
            sent_bytes: self.machines.iter().map(|machine| machine.sent).collect(),
            answers: self.answers,
            messages: self.messages,
            wan_messages: self.wan_messages,
            wan_bytes: self.wan_bytes,
            statuses: self.machines.iter().map(|it| it.process.replica().status()).collect(),
        })
    }

    fn step(&mut self) -> Result<(), String> {
        let ((time, _), event) =
            self.events.pop_first().ok_or("the simulation ran out of events")?;
        self.now = time;
        match event {
            Event::Input { index, input } => self.submit_input(index, input),
            Event::Done { index, actions } if self.machines[index].is_alive() => {
                self.perform(index, actions)?;
                self.handle_next(index);
            }
            Event::Done { .. } => {}
            Event::Hop { link, message, bytes, stage } => {
                match self.transport.hop(self.now, link.0, link.1, bytes, stage) {
                    Some(hop) => self.schedule_hop(link, message, bytes, hop),
                    None => {
                        self.submit_input(link.1, Input::Deliver { from: replica(link.0), message })
                    }
                }
            }
            Event::Request { index } => self.send_request(index),
            Event::Incident { replica, incident } => {
                self.machines[replica.position()].incident = Some(incident);
                if incident == Incident::Killed {
                    (0..self.machines.len())
                        .for_each(|index| self.submit_input(index, Input::LinkDown(replica)));
                }
            }
        }
        Ok(())
    }

    fn submit_input(&mut self, index: usize, input: Input) {
        let machine = &mut self.machines[index];
        match input {
            _ if !machine.is_alive() => return,
            // The disk has its own thread, so its result does not wait for the next round.
            Input::DiskDone => machine.round.push_front(input),
            input => machine.inbox.push_back(input),
        }
        if !machine.is_busy {
            self.handle_next(index);
        }
    }

    /// Handles the machine's next input, if there is one.
    fn handle_next(&mut self, index: usize) {
        let (now, machine) = (self.now, &mut self.machines[index]);
        let mut work =
            if machine.round.is_empty() { machine.begin_round() } else { Work::default() };
        machine.is_busy = !machine.round.is_empty();
        let Some(input) = machine.round.pop_front() else { return };
        let actions = machine.handle(now, input, &mut work);
        let mut entries = 0;
        for action in &actions {
            charge::add_action(replica(index), action, &mut work);
            if let Action::Appended { items, .. } = action {
                entries += u32::try_from(items.len()).unwrap_or(u32::MAX);
            }
        }
        let slower = if let Some(Incident::Slowed(times)) = machine.incident { times } else { 1 };
        let duration = (self.costs.of(&work) + ENTRY_COST * entries) * slower;
        machine.busy += duration;
        self.schedule(now.plus(duration), Event::Done { index, actions });
    }

    fn schedule(&mut self, time: Time, event: Event) {
        self.sequence += 1;
        self.events.insert((time, self.sequence), event);
    }

    /// Sends a client's next request to its gateway.
    fn send_request(&mut self, index: usize) {
        self.sequence += 1;
        let number = self.sequence;
        let mut salt = [0; 16];
        salt[..8].copy_from_slice(&number.to_be_bytes());
        let request = Box::new(Request {
            method: "PUT".to_owned(),
            path: format!("/kv/{:016}", number % KEYS),
            query: "?".to_owned(),
            fields: vec![("content-type".to_owned(), "application/octet-stream".to_owned())],
            body: vec![b'q'; self.setting.payload].into(),
            salt: Salt(salt),
            signature: None,
        });
        self.sent_at.insert(Ticket(number), self.now);
        let input = Input::Submit { ticket: Ticket(number), request };
        self.submit_input(index, input);
    }

    fn perform(&mut self, index: usize, actions: Vec<Action>) -> Result<(), String> {
        for action in actions {
            match action {
                Action::Send { to, message } => self.send_message(index, &to, &Arc::from(message)),
                Action::Timer { timer, after } => {
                    self.sequence += 1;
                    let armed = self.sequence;
                    let Some(after) = after else {
                        self.machines[index].armed.remove(&timer);
                        continue;
                    };
                    self.machines[index].armed.insert(timer, armed);
                    let input = Input::Timer { timer, armed };
                    self.schedule(self.now.plus(after), Event::Input { index, input });
                }
                Action::Disk(work) => {
                    let duration = match work {
                        _ if self.setting.wan.is_some() => Duration::ZERO,
                        process::DiskWork::Write => Duration::ZERO,
                        process::DiskWork::Sync | process::DiskWork::Wait => FSYNC,
                    };
                    let input = Input::DiskDone;
                    self.schedule(self.now.plus(duration), Event::Input { index, input });
                }
                Action::Reply { ticket, reply: Reply::Certified(_) | Reply::Earlier(_) } => {
                    if let Some(sent_at) = self.sent_at.remove(&ticket) {
                        let (at, took) = (self.now.since(BEGIN), self.now.since(sent_at));
                        self.answers.push(Answer { at, latency: took, gateway: index });
                        self.send_request(index);
                    }
                }
                Action::Reply { reply, .. } => return Err(format!("a request got {reply:?}")),
                Action::Halt(halt) => return Err(format!("a replica halted: {halt:?}")),
                _ => {}
            }
        }
        Ok(())
    }

    fn send_message(&mut self, from: usize, to: &To, message: &Arc<PeerMessage>) {
        let receivers: Vec<usize> = match to {
            To::All => (0..self.machines.len()).collect(),
            To::Group(group) => group.iter().map(|it| usize::from(it.0)).collect(),
            To::One(one) => vec![usize::from(one.0)],
        };
        let (bytes, kind) = (charge::length(message), describe(message).kind);
        if let Some(Incident::Withholds(kinds)) = self.machines[from].incident
            && kinds.split(' ').any(|it| it == kind)
        {
            return;
        }
        for to in receivers {
            if to == from || !self.machines[to].is_alive() {
                continue;
            }
            *self.messages.entry(kind).or_default() += 1;
            self.machines[from].sent += bytes;
            if let Some(link) = self.setting.wan.as_ref().and_then(|wan| wan.between(from, to)) {
                *self.wan_messages.entry(kind).or_default() += 1;
                *self.wan_bytes.entry(kind).or_default() += bytes;
                let input = Input::Deliver { from: replica(from), message: message.clone() };
                let arrival = self.wan_queues.send(self.now, link, bytes);
                self.schedule(arrival, Event::Input { index: to, input });
            } else if let [Some(hop), _] = self.transport.send(self.now, from, to, bytes) {
                self.schedule_hop((from, to), message.clone(), bytes, hop);
            }
        }
    }

    fn schedule_hop(
        &mut self,
        link: (usize, usize),
        message: Arc<PeerMessage>,
        bytes: u64,
        hop: Hop,
    ) {
        let Hop { at: time, stage } = hop;
        self.schedule(time, Event::Hop { link, message, bytes, stage });
    }
}

impl Machine {
    fn is_alive(&self) -> bool {
        self.incident != Some(Incident::Killed)
    }

    /// Starts a round with the waiting inputs that the replica wants, and verifies them together.
    fn begin_round(&mut self) -> Work {
        let Self { process, inbox, round, cpu, .. } = self;
        round.extend(inbox.drain(..).filter(|input| match input {
            Input::Deliver { from, message } => process.replica().wants(*from, message),
            _ => true,
        }));
        let messages = round.iter().filter_map(|input| match input {
            Input::Deliver { message, .. } => Some(&**message),
            _ => None,
        });
        charge::round(cpu, process.domain(), messages)
    }

    fn handle(&mut self, now: Time, input: Input, work: &mut Work) -> Vec<Action> {
        let mut actions = Vec::new();
        match input {
            Input::Deliver { from, message } if self.process.replica().wants(from, &message) => {
                *work += charge::step(Some(&message));
                self.process.deliver(now, from, Arc::unwrap_or_clone(message), &mut actions);
            }
            Input::Timer { timer, armed } if self.armed.get(&timer) == Some(&armed) => {
                *work += charge::step(None);
                self.armed.remove(&timer);
                self.process.handle(now, ReplicaInput::Timer(timer), &mut actions);
            }
            Input::Deliver { .. } | Input::Timer { .. } => {}
            Input::DiskDone => self.process.on_disk_done(&mut actions),
            Input::LinkDown(peer) => {
                self.process.handle(now, ReplicaInput::Link { peer, up: false }, &mut actions)
            }
            Input::Submit { ticket, request } => {
                *work += charge::step(None);
                self.process.submit(now, ticket, *request, &mut actions);
            }
        }
        actions
    }
}

fn replica(index: usize) -> ReplicaId {
    ReplicaId(u16::try_from(index).unwrap_or(u16::MAX))
}
