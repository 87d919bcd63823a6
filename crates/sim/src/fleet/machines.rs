//! The event loop of a load run.

use super::{
    Answer, FleetConfig, Incident, LoadReport,
    calendar::Calendar,
    groups::{self, BlockDelays},
    machine::{FSYNC, Input, Machine},
    wan::WanQueues,
    weight::Weight,
};
use crate::{
    reports::describe::describe,
    world::{
        answer::prove_certified,
        charge,
        process::{self, Action, PeerMessage},
        rng::Rng,
        transport::{Hop, Stage, Transport},
    },
};
use quorate_crypto::ProvenRecord;
use quorate_proof::{GroupId, ReadKind};
use quorate_protocol::To;
use quorate_replica::{Reply, Ticket, reads::ReadSubmission};
use quorate_types::{Index, Request, Slot, Time};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// When the first client starts. All engine instances have entered their first view by then.
const BEGIN: Time = Time(3_000_000_000);
const SATURATED_BEGIN: Time = Time(500_000_000);

/// The period over which the clients start, so that they do not run in lockstep.
const RAMP: Duration = Duration::from_millis(400);

/// The number of keys written. The cost of a write does not depend on its key.
const KEYS: u64 = 16;

enum Event {
    Input { index: usize, input: Input },
    Done { index: usize, actions: Vec<Action> },
    Hop { link: (usize, usize), input: Input, bytes: u64, stage: Stage },
    Request { index: usize },
    Incident { index: usize, incident: Incident },
}

/// The machines, links and clients of a load run.
pub(super) struct Fleet<'a> {
    setting: &'a FleetConfig,
    machines: Vec<Machine>,
    transport: Transport,
    now: Time,
    begin: Time,
    events: Calendar<Event>,
    sequence: u64,
    /// When each unanswered request was sent.
    sent_at: BTreeMap<Ticket, Time>,
    answers: Vec<Answer>,
    /// The machine that passed each unanswered request to another group.
    callers: BTreeMap<Ticket, usize>,
    delays: BlockDelays,
    messages: BTreeMap<&'static str, u64>,
    wan_queues: WanQueues,
    wan_messages: BTreeMap<&'static str, u64>,
    wan_bytes: BTreeMap<&'static str, u64>,
}

impl<'a> Fleet<'a> {
    pub(super) fn start(setting: &'a FleetConfig) -> Result<Self, String> {
        let clusters = groups::clusters(setting).ok_or("no committee has that size")?;
        let n = clusters.iter().map(|it| it.committee.n()).sum();
        let mut fleet = Self {
            setting,
            machines: Vec::new(),
            transport: Transport::new(setting.network(), n, &mut Rng::new(1)),
            now: Time::default(),
            begin: if setting.warm_up.is_some() { SATURATED_BEGIN } else { BEGIN },
            events: Calendar::new(),
            sequence: 0,
            sent_at: BTreeMap::new(),
            answers: Vec::new(),
            callers: BTreeMap::new(),
            delays: BlockDelays::default(),
            messages: BTreeMap::new(),
            wan_queues: WanQueues::default(),
            wan_messages: BTreeMap::new(),
            wan_bytes: BTreeMap::new(),
        };
        for cluster in &clusters {
            for me in cluster.committee.replicas() {
                let (index, mut actions) = (fleet.machines.len(), Vec::new());
                fleet.machines.push(Machine::start(
                    cluster,
                    me,
                    Weight::of(setting),
                    &mut actions,
                )?);
                // The papers' experiments have no program, and keep the timeouts that they set.
                if setting.program.is_some() {
                    for peer in cluster.committee.replicas().filter(|peer| *peer != me) {
                        let time = fleet.transport.round_trip(me.position(), peer.position());
                        let input = quorate_replica::Input::RoundTrip { peer, time };
                        fleet.machines[index].process.handle(fleet.now, input, &mut actions);
                    }
                }
                fleet.schedule(fleet.now, Event::Done { index, actions });
            }
        }
        for &(after, replica, incident) in &setting.incidents {
            let index = Some(usize::from(replica)).filter(|it| *it < n);
            let index = index.ok_or("an incident names an unknown replica")?;
            fleet.schedule(fleet.begin.plus(after), Event::Incident { index, incident });
        }
        Ok(fleet)
    }

    /// Runs until enough requests are answered or the time is up.
    pub(super) fn run(mut self) -> Result<LoadReport, String> {
        while self.events.next_time().is_some_and(|time| time <= self.begin) {
            self.step()?;
        }
        self.now = self.begin;
        self.messages.clear();
        self.wan_messages.clear();
        self.wan_bytes.clear();
        for machine in &mut self.machines {
            (machine.sent, machine.busy) = (0, Duration::ZERO);
        }
        let serves = |it: &Machine| it.is_alive() && it.group() != GroupId::ORDER;
        let mut living: Vec<_> =
            (0..self.machines.len()).filter(|it| serves(&self.machines[*it])).collect();
        living.sort_by_key(|it| std::cmp::Reverse(self.machines[*it].me));
        let clients = self.setting.simulated(self.setting.clients);
        for (client, index) in living.into_iter().cycle().take(clients).enumerate() {
            let begins = self.now.plus(RAMP.mul_f64(client as f64 / clients as f64));
            let index = self.setting.wan.as_ref().map_or(index, |wan| wan.gateway_of(client));
            self.schedule(begins, Event::Request { index });
            if let Some((after, spared)) = self.setting.surge
                && self.setting.region(index) != spared
            {
                self.schedule(begins.plus(after), Event::Request { index });
            }
        }
        let warm_up = self.setting.warm_up.unwrap_or_default();
        self.run_for(warm_up)?;
        self.machines.iter_mut().for_each(|it| it.busy = Duration::ZERO);
        self.run_for(self.setting.time_max)?;
        let ran = self.now.since(self.begin.plus(warm_up)).as_secs_f64();
        let busy = self.machines.iter().map(|machine| machine.busy.as_secs_f64() / ran);
        Ok(LoadReport {
            busiest: busy.fold(0.0, f64::max),
            sent_bytes: self.machines.iter().map(|machine| machine.sent).collect(),
            answers: self.answers,
            weight: self.setting.weight,
            counted_time: self.setting.warm_up.map(|it| it..self.setting.time_max),
            block_delay: self.delays.upper_decile(),
            messages: self.messages,
            wan_messages: self.wan_messages,
            wan_bytes: self.wan_bytes,
            statuses: self.machines.iter().map(|it| it.process.replica().status()).collect(),
        })
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        let answers = self.setting.simulated(self.setting.requests);
        while self.answers.len() < answers && self.now < self.begin.plus(time) {
            self.step()?;
        }
        Ok(())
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
            Event::Hop { link, input, bytes, stage } => {
                match self.transport.hop(self.now, link.0, link.1, bytes, stage) {
                    Some(Hop { at, stage }) => {
                        self.schedule(at, Event::Hop { link, input, bytes, stage })
                    }
                    None => self.submit_input(link.1, input),
                }
            }
            Event::Request { index } => self.send_request(index),
            Event::Incident { index, incident } => {
                self.machines[index].incident = Some(incident);
                if incident == Incident::Killed {
                    let replica = self.machines[index].me;
                    self.peers(index, &To::All)
                        .into_iter()
                        .for_each(|it| self.submit_input(it, Input::LinkDown(replica)));
                }
            }
        }
        Ok(())
    }

    fn submit_input(&mut self, index: usize, input: Input) {
        let machine = &mut self.machines[index];
        match input {
            _ if !machine.is_alive() => return,
            Input::Relayed(ticket) => return self.on_answer(index, ticket),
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
        if let Some((duration, actions)) = self.machines[index].handle_next(self.now) {
            self.schedule(self.now.plus(duration), Event::Done { index, actions });
        }
    }

    fn schedule(&mut self, time: Time, event: Event) {
        self.sequence += 1;
        self.events.insert((time, self.sequence), event);
    }

    /// Sends a client's next request to its gateway.
    fn send_request(&mut self, index: usize) {
        let (number, own) = (self.sequence + 1, self.machines[index].group());
        let (tenant, group) = match self.setting.groups {
            Some(groups) => groups.draw_tenant(number, own),
            None => (format!("{:016}", number % KEYS), own),
        };
        let request = Weight::of(self.setting).write(&tenant);
        // The factor spreads the reads evenly over each hundred requests.
        let is_read =
            (self.answers.len() + self.sent_at.len()) * 61 % 100 < self.setting.read_percent.into();
        let ticket = if is_read {
            self.read(index, &request.path)
        } else {
            self.route(index, group, request)
        };
        self.sent_at.insert(ticket, self.now);
    }

    fn read(&mut self, index: usize, path: &str) -> Ticket {
        self.sequence += 1;
        let (ticket, request) =
            (Ticket(self.sequence), crate::world::readers::request(path, self.sequence));
        let kind = if self.setting.engine.has_sites() {
            ReadKind::After(Index(0))
        } else {
            ReadKind::Current
        };
        self.submit_input(
            index,
            Input::Read(ReadSubmission { ticket, kind, request: request.into() }),
        );
        ticket
    }

    /// Submits a request at a machine, or at its preferred gateway of another group.
    fn route(&mut self, from: usize, group: GroupId, mut request: Request) -> Ticket {
        self.sequence += 1;
        let (ticket, bytes) = (Ticket(self.sequence), request.bytes() as u64);
        request.salt.0[..8].copy_from_slice(&ticket.0.to_be_bytes());
        let first = self.machines.partition_point(|it| it.group() < group);
        let to =
            first + self.machines[from].me.position() % self.machines[first].cluster.committee.n();
        let input = Input::Submit { ticket, request: Box::new(request) };
        if to == from {
            self.submit_input(to, input);
        } else {
            self.callers.insert(ticket, from);
            self.transmit((from, to), "Request", input, bytes);
        }
        ticket
    }

    fn on_reply(&mut self, index: usize, ticket: Ticket, reply: &Reply) -> Result<(), String> {
        match (self.callers.remove(&ticket), reply) {
            (None, Reply::NotRead) => {
                let request = crate::world::readers::request("/kv/ordered", ticket.0).into();
                self.submit_input(index, Input::Submit { ticket, request });
            }
            (None, Reply::Certified(_) | Reply::Earlier(_) | Reply::Read(_)) => {
                self.on_answer(index, ticket)
            }
            (Some(caller), Reply::Certified(certified)) => {
                let machine = &self.machines[index];
                let answer = prove_certified(&machine.cluster, machine.me, certified);
                let bytes = borsh::object_length(&answer).unwrap_or(0) as u64;
                let input = if machine.group() == GroupId::ORDER {
                    let request = Request::clone(&certified.exchange().request);
                    Input::Record(Arc::new(ProvenRecord { request, answer }))
                } else {
                    Input::Relayed(ticket)
                };
                self.transmit((index, caller), "Response", input, bytes);
            }
            _ => return Err(format!("a request got {reply:?}")),
        }
        Ok(())
    }

    fn on_answer(&mut self, index: usize, ticket: Ticket) {
        if let Some(sent_at) = self.sent_at.remove(&ticket) {
            let (at, latency) = (self.now.since(self.begin), self.now.since(sent_at));
            self.answers.push(Answer { at, latency, gateway: index });
            self.send_request(index);
        }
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
                Action::Reply { ticket, reply } => self.on_reply(index, ticket, &reply)?,
                Action::Order(request) => {
                    let request = quorate_groups::request(self.machines[index].group(), &request);
                    self.route(index, GroupId::ORDER, request);
                }
                Action::Call { slot, calls } => {
                    let end = self.execute(index, slot, calls.len());
                    self.schedule(
                        end,
                        Event::Input { index, input: Input::Answered(slot, calls.len()) },
                    );
                }
                Action::CallAhead(hint) => _ = self.execute(index, hint.slot, hint.calls.len()),
                Action::Halt(halt) => return Err(format!("a replica halted: {halt:?}")),
                _ => {}
            }
        }
        Ok(())
    }

    /// Gives a machine's instance a slot, unless it has that already. Returns when it has answered.
    fn execute(&mut self, index: usize, slot: Slot, calls: usize) -> Time {
        let each = self.setting.program.map(|it| it.call_time).unwrap_or_default();
        let (last, end) = &mut self.machines[index].executing;
        *end = self.now.max(*end);
        if std::mem::replace(last, slot) != slot {
            *end = end.plus(each.mul_f64(calls as f64));
        }
        *end
    }

    /// Returns the machines that a message is for. In groups, copies leave in the ring's order.
    fn peers(&self, from: usize, to: &To) -> Vec<usize> {
        let Machine { cluster, me, .. } = &self.machines[from];
        let mut receivers = cluster.receivers(*me, to);
        receivers.sort_by_key(|it| self.setting.groups.is_some() && it < me);
        receivers.iter().map(|it| from - me.position() + it.position()).collect()
    }

    fn send_message(&mut self, from: usize, to: &To, message: &Arc<PeerMessage>) {
        let bytes =
            charge::packed_length(message) + Weight::of(self.setting).missing_bytes(message);
        let kind = describe(message).kind;
        if let Some(Incident::Withholds(kinds)) = self.machines[from].incident
            && kinds.split(' ').any(|it| it == kind)
        {
            return;
        }
        self.delays.note(self.now, &self.machines[from], message);
        for to in self.peers(from, to) {
            let input = Input::Deliver { from: self.machines[from].me, message: message.clone() };
            self.transmit((from, to), kind, input, bytes);
        }
    }

    fn transmit(
        &mut self,
        (from, to): (usize, usize),
        kind: &'static str,
        input: Input,
        bytes: u64,
    ) {
        if !self.machines[to].is_alive() {
            return;
        }
        *self.messages.entry(kind).or_default() += 1;
        self.machines[from].sent += bytes;
        if let Some(link) = self.setting.wan.as_ref().and_then(|wan| wan.between(from, to)) {
            *self.wan_messages.entry(kind).or_default() += 1;
            *self.wan_bytes.entry(kind).or_default() += bytes;
            let arrival = self.wan_queues.send(self.now, link, bytes);
            self.schedule(arrival, Event::Input { index: to, input });
        } else if let [Some(Hop { at, stage }), _] = self.transport.send(self.now, from, to, bytes)
        {
            self.schedule(at, Event::Hop { link: (from, to), input, bytes, stage });
        }
    }
}
