//! The machines of a fleet, and what is under way between them.

use super::{Answer, Incident, Load, Setting};
use crate::{
    charge,
    cluster::{Cluster, Tuning},
    cost::{Costs, Cpu, Work},
    describe::describe,
    keys::Signatures,
    process::{self, Act, Process, Sent, StartOptions, TimerName},
    rng::Rng,
    wires::{Hop, Stage, Wires},
};
use quorate_ledger::MemoryDisk;
use quorate_protocol::To;
use quorate_replica::{Reply, Ticket};
use quorate_types::{ReplicaId, Request, Salt, Time};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

/// 4 KiB appended and synced, at the median of the machine that the costs were measured on.
const FSYNC: Duration = Duration::from_micros(222);

/// What an entry costs a replica beside what the table has for it: memory that is in no cache, and
/// writing the log. Fitted to a real cluster (docs/performance.md, "Growth").
const ENTRY: Duration = Duration::from_micros(24);

/// When the first client begins: all instances have their first view by then.
const BEGIN: Time = Time(3_000_000_000);

/// Within so long all clients begin, so that they do not stay in step.
const RAMP: Duration = Duration::from_millis(400);

/// How many keys are written. What a write costs stands in the table, whichever it is.
const KEYS: u64 = 16;

struct Machine {
    process: Process,
    cpu: Cpu,
    /// What waits for the next round, and what is left of this one.
    inbox: VecDeque<Input>,
    round: VecDeque<Input>,
    is_busy: bool,
    busy: Duration,
    armed: BTreeMap<TimerName, u64>,
    sent: u64,
    incident: Option<Incident>,
}

enum Input {
    Deliver { from: ReplicaId, message: Arc<Sent> },
    Timer { timer: TimerName, armed: u64 },
    Worked,
    Unlinked(ReplicaId),
    Submit { ticket: Ticket, request: Box<Request> },
}

enum Event {
    Give { at: usize, input: Input },
    Done { at: usize, acts: Vec<Act> },
    Hop { link: (usize, usize), message: Arc<Sent>, bytes: u64, stage: Stage },
    Ask { at: usize },
    Befall { replica: ReplicaId, incident: Incident },
}

/// See the module.
pub(super) struct Fleet<'a> {
    setting: &'a Setting,
    costs: Costs,
    machines: Vec<Machine>,
    wires: Wires,
    now: Time,
    events: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    /// When each open request was asked.
    asked: BTreeMap<Ticket, Time>,
    answers: Vec<Answer>,
    messages: BTreeMap<&'static str, u64>,
}

impl<'a> Fleet<'a> {
    pub(super) fn start(setting: &'a Setting) -> Result<Self, String> {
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
        let cluster = Cluster::new(setting.replicas, setting.engine, Signatures::Macs, 0, tuning);
        let cluster = Arc::new(cluster.ok_or("no committee has that size")?);
        let n = usize::from(setting.replicas);
        let mut fleet = Self {
            setting,
            costs: Costs::measured(),
            machines: Vec::new(),
            wires: Wires::new(setting.network(), n, &mut Rng::new(1)),
            now: Time::default(),
            events: BTreeMap::new(),
            sequence: 0,
            asked: BTreeMap::new(),
            answers: Vec::new(),
            messages: BTreeMap::new(),
        };
        for me in cluster.committee.replicas() {
            let (disk, mut acts) = (MemoryDisk::new(), Vec::new());
            Process::format(&cluster, me, &disk)?;
            let (nonce, counter) = (me.0.into(), cluster.counter(me.0.into()));
            let options = StartOptions { disk, nonce, skew_ms: 0, counter, watch: None };
            let mut process = Process::start(&cluster, me, options, fleet.now, &mut acts)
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
            fleet.schedule(fleet.now, Event::Done { at: me.position(), acts });
        }
        for &(after, replica, incident) in &setting.incidents {
            let replica = Some(ReplicaId(replica)).filter(|it| cluster.committee.contains(*it));
            let replica = replica.ok_or("an incident befalls a replica that is not there")?;
            fleet.schedule(BEGIN.plus(after), Event::Befall { replica, incident });
        }
        Ok(fleet)
    }

    /// Goes on until enough is answered, or the time is over.
    pub(super) fn run(mut self) -> Result<Load, String> {
        while self.events.first_key_value().is_some_and(|((at, _), _)| *at <= BEGIN) {
            self.step()?;
        }
        self.now = BEGIN;
        self.messages.clear();
        for machine in &mut self.machines {
            (machine.sent, machine.busy) = (0, Duration::ZERO);
        }
        let living = (0..self.machines.len()).rev().filter(|at| self.machines[*at].lives());
        let (living, clients) = (living.collect::<Vec<_>>(), self.setting.clients);
        for (client, at) in living.into_iter().cycle().take(clients).enumerate() {
            let begins = self.now.plus(RAMP.mul_f64(client as f64 / clients as f64));
            self.schedule(begins, Event::Ask { at });
        }
        let end = BEGIN.plus(self.setting.time_max);
        while self.answers.len() < self.setting.requests && self.now < end {
            self.step()?;
        }
        let ran = self.now.since(BEGIN).as_secs_f64();
        let busy = self.machines.iter().map(|machine| machine.busy.as_secs_f64() / ran);
        Ok(Load {
            busiest: busy.fold(0.0, f64::max),
            sent_bytes: self.machines.iter().map(|machine| machine.sent).collect(),
            answers: self.answers,
            messages: self.messages,
        })
    }

    fn step(&mut self) -> Result<(), String> {
        let ((at, _), event) = self.events.pop_first().ok_or("nothing happens any more")?;
        self.now = at;
        match event {
            Event::Give { at, input } => self.give(at, input),
            Event::Done { at, acts } if self.machines[at].lives() => {
                self.carry_out(at, acts)?;
                self.take_turn(at);
            }
            Event::Done { .. } => {}
            Event::Hop { link, message, bytes, stage } => {
                match self.wires.hop(self.now, link, bytes, stage) {
                    Some(hop) => self.fly(link, message, bytes, hop),
                    None => self.give(link.1, Input::Deliver { from: replica(link.0), message }),
                }
            }
            Event::Ask { at } => self.ask(at),
            Event::Befall { replica, incident } => {
                self.machines[replica.position()].incident = Some(incident);
                if incident == Incident::Killed {
                    (0..self.machines.len()).for_each(|at| self.give(at, Input::Unlinked(replica)));
                }
            }
        }
        Ok(())
    }

    fn give(&mut self, at: usize, input: Input) {
        let machine = &mut self.machines[at];
        match input {
            _ if !machine.lives() => return,
            // The disk has a thread of its own, which waits for no round.
            Input::Worked => machine.round.push_front(input),
            input => machine.inbox.push_back(input),
        }
        if !machine.is_busy {
            self.take_turn(at);
        }
    }

    /// The thread turns to the next input, if there is one.
    fn take_turn(&mut self, at: usize) {
        let (now, machine) = (self.now, &mut self.machines[at]);
        let mut work =
            if machine.round.is_empty() { machine.begin_round() } else { Work::default() };
        machine.is_busy = !machine.round.is_empty();
        let Some(input) = machine.round.pop_front() else { return };
        let acts = machine.handle(now, input, &mut work);
        let mut entries = 0;
        for act in &acts {
            charge::act(replica(at), act, &mut work);
            if let Act::Appended { items, .. } = act {
                entries += u32::try_from(items.len()).unwrap_or(u32::MAX);
            }
        }
        let slower = if let Some(Incident::Slowed(times)) = machine.incident { times } else { 1 };
        let took = (self.costs.of(&work) + ENTRY * entries) * slower;
        machine.busy += took;
        self.schedule(now.plus(took), Event::Done { at, acts });
    }

    fn schedule(&mut self, at: Time, event: Event) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), event);
    }

    /// A client at a gateway makes its next request.
    fn ask(&mut self, at: usize) {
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
        self.asked.insert(Ticket(number), self.now);
        let input = Input::Submit { ticket: Ticket(number), request };
        self.give(at, input);
    }

    fn carry_out(&mut self, at: usize, acts: Vec<Act>) -> Result<(), String> {
        for act in acts {
            match act {
                Act::Send { to, message } => self.post(at, &to, &Arc::from(message)),
                Act::Timer { timer, after } => {
                    self.sequence += 1;
                    let armed = self.sequence;
                    let Some(after) = after else {
                        self.machines[at].armed.remove(&timer);
                        continue;
                    };
                    self.machines[at].armed.insert(timer, armed);
                    let input = Input::Timer { timer, armed };
                    self.schedule(self.now.plus(after), Event::Give { at, input });
                }
                Act::Work(work) => {
                    let took = match work {
                        process::Work::Write => Duration::ZERO,
                        process::Work::Sync | process::Work::Wait => FSYNC,
                    };
                    let input = Input::Worked;
                    self.schedule(self.now.plus(took), Event::Give { at, input });
                }
                Act::Reply { ticket, reply: Reply::Certified(_) | Reply::Earlier(_) } => {
                    if let Some(asked) = self.asked.remove(&ticket) {
                        let took = self.now.since(asked);
                        self.answers.push(Answer { at: self.now.since(BEGIN), took, gateway: at });
                        self.ask(at);
                    }
                }
                Act::Reply { reply, .. } => return Err(format!("a request got {reply:?}")),
                Act::Halt(halt) => return Err(format!("a replica ends: {halt:?}")),
                _ => {}
            }
        }
        Ok(())
    }

    fn post(&mut self, from: usize, to: &To, message: &Arc<Sent>) {
        let receivers: Vec<usize> = match to {
            To::All => (0..self.machines.len()).collect(),
            To::Group(group) => group.iter().map(|it| usize::from(it.0)).collect(),
            To::One(one) => vec![usize::from(one.0)],
        };
        let (bytes, kind) = (charge::length(message), describe(message).kind);
        if self.machines[from].incident == Some(Incident::Withholds(kind)) {
            return;
        }
        for to in receivers {
            if to == from || !self.machines[to].lives() {
                continue;
            }
            *self.messages.entry(kind).or_default() += 1;
            self.machines[from].sent += bytes;
            if let [Some(hop), _] = self.wires.send(self.now, from, to, bytes) {
                self.fly((from, to), message.clone(), bytes, hop);
            }
        }
    }

    fn fly(&mut self, link: (usize, usize), message: Arc<Sent>, bytes: u64, hop: Hop) {
        let Hop { at, stage } = hop;
        self.schedule(at, Event::Hop { link, message, bytes, stage });
    }
}

impl Machine {
    fn lives(&self) -> bool {
        self.incident != Some(Incident::Killed)
    }

    /// Takes what waits and is wanted, and verifies it together.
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

    fn handle(&mut self, now: Time, input: Input, work: &mut Work) -> Vec<Act> {
        let mut acts = Vec::new();
        match input {
            Input::Deliver { from, message } if self.process.replica().wants(from, &message) => {
                *work += charge::step(Some(&message));
                self.process.deliver(now, from, Arc::unwrap_or_clone(message), &mut acts);
            }
            Input::Timer { timer, armed } if self.armed.get(&timer) == Some(&armed) => {
                *work += charge::step(None);
                self.armed.remove(&timer);
                self.process.fire(now, timer, &mut acts);
            }
            Input::Deliver { .. } | Input::Timer { .. } => {}
            Input::Worked => self.process.worked(&mut acts),
            Input::Unlinked(peer) => self.process.link(now, peer, false, &mut acts),
            Input::Submit { ticket, request } => {
                *work += charge::step(None);
                self.process.submit(now, ticket, *request, &mut acts);
            }
        }
        acts
    }
}

fn replica(at: usize) -> ReplicaId {
    ReplicaId(u16::try_from(at).unwrap_or(u16::MAX))
}
