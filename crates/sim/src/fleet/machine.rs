//! One replica of a load run: its thread, and what its work costs.

use super::{Incident, weight::Weight};
use crate::world::{
    charge,
    cluster::Cluster,
    cost::{Costs, Cpu, Operation, Work},
    process::{Action, PeerMessage, Process, StartOptions, TimerName},
};
use quorate_crypto::{Claim, Claims as _, ProvenRecord};
use quorate_ledger::MemoryDisk;
use quorate_proof::GroupId;
use quorate_replica::{Input as ReplicaInput, Ticket, reads::ReadSubmission};
use quorate_types::{ReplicaId, Request, Response, Slot, Time};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

/// The median time to append and sync 4 KiB on the machine where the costs were measured.
pub(super) const FSYNC: Duration = Duration::from_micros(222);

/// The cost of an entry beyond the cost table: cache misses, and writing the log. It was fitted to
/// a real cluster.
pub(super) const ENTRY_COST: Duration = Duration::from_micros(24);

pub(super) struct Machine {
    pub(super) cluster: Arc<Cluster>,
    pub(super) me: ReplicaId,
    pub(super) process: Process,
    cpu: Cpu,

    weight: Weight,
    /// The inputs for the next round, and the remaining inputs of the current one.
    pub(super) inbox: VecDeque<Input>,
    pub(super) round: VecDeque<Input>,
    pub(super) is_busy: bool,
    pub(super) busy: Duration,
    pub(super) armed: BTreeMap<TimerName, u64>,
    pub(super) sent: u64,
    pub(super) incident: Option<Incident>,
    /// The last slot that the instance has got, and when it will have executed that.
    pub(super) executing: (Slot, Time),
}

pub(super) enum Input {
    /// An answer of the ordering group.
    Record(Arc<ProvenRecord>),
    /// Another group's answer. The gateway's threads verify it, which is not modelled.
    Relayed(Ticket),
    Deliver {
        from: ReplicaId,
        message: Arc<PeerMessage>,
    },
    Timer {
        timer: TimerName,
        armed: u64,
    },
    DiskDone,
    /// The instance has executed this many calls of a slot.
    Answered(Slot, usize),
    LinkDown(ReplicaId),
    Read(ReadSubmission),
    Submit {
        ticket: Ticket,
        request: Box<Request>,
    },
}

impl Machine {
    pub(super) fn start(
        cluster: &Arc<Cluster>,
        me: ReplicaId,
        weight: Weight,
        actions: &mut Vec<Action>,
    ) -> Result<Self, String> {
        let disk = MemoryDisk::new();
        Process::format(cluster, me, &disk)?;
        let (nonce, counter) = (me.0.into(), cluster.counter(me.0.into()));
        let options = StartOptions {
            handover: None,
            later_counters: Vec::new(),
            disk,
            nonce,
            skew_ms: 0,
            counter,
            watch: None,
        };
        let mut process = Process::start(cluster, me, options, Time::default(), actions)
            .map_err(|_| "a replica does not start")?;
        process.discard_writes();
        Ok(Self {
            cluster: Arc::clone(cluster),
            me,
            process,
            cpu: Cpu::new(Costs::measured()),
            weight,
            inbox: VecDeque::new(),
            round: VecDeque::new(),
            is_busy: true,
            busy: Duration::ZERO,
            armed: BTreeMap::new(),
            sent: 0,
            incident: None,
            executing: Default::default(),
        })
    }

    pub(super) fn group(&self) -> GroupId {
        self.cluster.policy.group().unwrap_or(GroupId::ROOT)
    }

    /// Handles the next input, if there is one. Returns how long that takes, and what follows.
    pub(super) fn handle_next(&mut self, now: Time) -> Option<(Duration, Vec<Action>)> {
        let mut work = if self.round.is_empty() { self.begin_round() } else { Work::default() };
        self.is_busy = !self.round.is_empty();
        let input = self.round.pop_front()?;
        let actions = self.handle(now, input, &mut work);
        let mut entries = 0;
        for action in &actions {
            charge::add_action(self.me, action, &mut work);
            let Action::Appended { items, .. } = action else { continue };
            entries += u32::try_from(items.len()).unwrap_or(u32::MAX);
            // The ordering group verifies polls as it executes them.
            let requests = items.iter().filter_map(|it| Some(&*it.exchange.as_ref()?.request));
            for (_, request) in requests.filter_map(quorate_groups::parse_request) {
                let mut claims = Vec::new();
                request.claims(self.process.domain(), &mut claims);
                charge::verify(&mut self.cpu, &claims, &mut work);
            }
        }
        let weight = u32::from(self.weight.requests);
        work.add(Operation::Execute, u64::from(entries * (weight - 1)));
        let slower = if let Some(Incident::Slowed(times)) = self.incident { times } else { 1 };
        let duration = (Costs::measured().of(&work) + ENTRY_COST * entries * weight) * slower;
        self.busy += duration;
        Some((duration, actions))
    }

    pub(super) fn is_alive(&self) -> bool {
        !matches!(self.incident, Some(Incident::Killed | Incident::Hangs))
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
                work.add(Operation::HashByte, self.weight.missing_bytes(&message));
                self.process.deliver_unchecked(
                    now,
                    from,
                    Arc::unwrap_or_clone(message),
                    &mut actions,
                );
            }
            Input::Timer { timer, armed } if self.armed.get(&timer) == Some(&armed) => {
                *work += charge::step(None);
                self.armed.remove(&timer);
                self.process.handle(now, ReplicaInput::Timer(timer), &mut actions);
            }
            Input::Deliver { .. } | Input::Timer { .. } | Input::Relayed(_) => {}
            Input::Record(record) => {
                *work += charge::step(None);
                charge::verify(&mut self.cpu, &[Claim::Ordered(Arc::clone(&record))], work);
                self.process.on_record(now, record, &mut actions);
            }
            Input::DiskDone => self.process.on_disk_done(&mut actions),
            Input::Answered(slot, count) => {
                *work += charge::step(None);
                let answers = vec![Some(Response::new(204)); count];
                self.process.handle(now, ReplicaInput::Answered { slot, answers }, &mut actions);
            }
            Input::LinkDown(peer) => {
                self.process.handle(now, ReplicaInput::Link { peer, up: false }, &mut actions)
            }
            Input::Read(read) => {
                *work += charge::step(None);
                self.process.read(now, read, &mut actions);
            }
            Input::Submit { ticket, request } => {
                work.add(Operation::Step, self.weight.requests.into());
                self.process.submit(now, ticket, *request, &mut actions);
            }
        }
        actions
    }
}
