//! The parts of a replica's driver that layer 2 adds: its server for the sequencers, its ticks, and
//! its instance of a program.

use super::{
    links::Message,
    replica_instance::ReplicaInstance,
    run::{Event, Run},
};
use crate::world::{
    self, answer,
    machine::Input,
    machine_id::MachineId,
    process::{Action, Process},
};
use quorate_replica::{Input as ReplicaInput, Reply, Ticket, checkpoints::ProgramSecret};
use quorate_rollup::{
    base::{
        server::{
            BaseServer, CHECKPOINT_PART_BYTES, Job, ServerEffect, ServerInput, Work, read_entries,
            read_signature,
        },
        wire::FromReplica,
    },
    ticker::{Ticker, tick},
};
use quorate_types::{Call, Index, Proven, Refusal, ReplicaId, Request, Salt, Slot};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub(super) const SECRET: ProgramSecret = ProgramSecret { secret: [7; 32], hash_seed: 7 };

const SERVER_TIMER_MS: u64 = 50;

/// How long a gateway waits for a certified answer.
const ORDER_TIMEOUT_MS: u64 = 10_000;

/// Who waits for the answer to a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Submitter {
    Sequencer { id: u8, job: Job, order: u64 },
    Client { operation: usize },
    Ticker,
    Nobody,
}

#[expect(clippy::large_enum_variant, reason = "each is in a boxed event")]
#[derive(Debug)]
pub(super) enum ReplicaTask {
    ServerTimer,
    TickerTimer,
    Work(u8, Job, Work),
    Timeout(Ticket),
}

pub(super) struct ReplicaDriver {
    /// The incarnation of the machine's process, while one runs.
    pub(super) incarnation: Option<u64>,
    server: BaseServer,
    ticker: Ticker,
    submitters: BTreeMap<Ticket, Submitter>,
    wants_snapshot: bool,
    /// `None` for a Rust service.
    instance: Option<ReplicaInstance>,
}

impl ReplicaDriver {
    pub(super) fn new(replica: ReplicaId, instance: Option<ReplicaInstance>) -> Self {
        let (server, ticker) = (BaseServer::new(2), Ticker::new(replica));
        let submitters = BTreeMap::new();
        Self { incarnation: None, server, ticker, submitters, wants_snapshot: false, instance }
    }
}

impl Run {
    fn process(&self, replica: ReplicaId) -> Option<&Process> {
        self.base.machines[replica.position()].process.as_ref()
    }

    /// Follows what the replicas did in the last event.
    pub(super) fn follow_replicas(&mut self) {
        loop {
            self.read_log();
            self.base.cluster.committee.replicas().for_each(|it| self.follow_process(it));
            let actions = self.base.outbox.replace(Vec::new()).unwrap_or_default();
            if actions.is_empty() {
                return;
            }
            for (machine, action) in actions {
                let replica = self.base.replica_of(machine);
                match action {
                    Action::Reply { ticket, reply } => self.on_reply(replica, ticket, reply),
                    Action::Call { slot, calls } => self.call_instance(replica, slot, &calls),
                    Action::Certified(certificate) => {
                        self.update_instance(replica, certificate.head.size);
                        self.serve(replica, ServerInput::Certified(certificate));
                    }
                    _ => {}
                }
            }
        }
    }

    /// Notices a crash or a start, and passes on a snapshot that the server waits for.
    fn follow_process(&mut self, replica: ReplicaId) {
        let machine = &self.base.machines[replica.position()];
        let incarnation = machine.process.as_ref().map(|_| machine.incarnation);
        let driver = &mut self.replicas[replica.position()];
        if driver.wants_snapshot
            && driver.incarnation == incarnation
            && let Some(state) =
                machine.process.as_ref().and_then(|it| it.replica().certified_state())
        {
            driver.wants_snapshot = false;
            return self.serve(replica, ServerInput::Snapshot(Arc::new(state)));
        }
        if driver.incarnation == incarnation {
            return;
        }
        let instance = driver.instance.as_ref().map(|_| ReplicaInstance::new(&self.policy));
        *driver = ReplicaDriver { incarnation, ..ReplicaDriver::new(replica, instance) };
        self.trace(|| {
            format!("*** {replica} {}", if incarnation.is_some() { "starts" } else { "stops" })
        });
        let stable = self.process(replica).and_then(|it| it.replica().stable().cloned());
        self.update_instance(replica, stable.as_ref().map_or(0, |it| it.head.size));
        stable.into_iter().for_each(|it| self.serve(replica, ServerInput::Certified(it)));
        self.schedule_task(replica, SERVER_TIMER_MS, ReplicaTask::ServerTimer);
        self.schedule_task(replica, SERVER_TIMER_MS, ReplicaTask::TickerTimer);
        self.update_links();
    }

    fn schedule_task(&mut self, replica: ReplicaId, after_ms: u64, task: ReplicaTask) {
        if let Some(incarnation) = self.replicas[replica.position()].incarnation {
            self.schedule(after_ms, Event::Replica { replica, incarnation, task });
        }
    }

    pub(super) fn run_replica_task(&mut self, replica: ReplicaId, task: ReplicaTask) {
        match task {
            ReplicaTask::ServerTimer => {
                self.serve(replica, ServerInput::Timer);
                self.schedule_task(replica, SERVER_TIMER_MS, ReplicaTask::ServerTimer);
            }
            ReplicaTask::TickerTimer => self.tick_if_due(replica),
            ReplicaTask::Work(id, job, Work::Order { id: order, request }) => {
                self.submit(replica, request, Submitter::Sequencer { id, job, order });
            }
            ReplicaTask::Work(id, job, work) => {
                let answer = self.read(replica, work);
                self.serve(replica, ServerInput::Done(id, job, answer));
            }
            ReplicaTask::Timeout(ticket) => {
                if self.replicas[replica.position()].submitters.contains_key(&ticket) {
                    self.drive(replica, |process, now, actions| {
                        process.handle(now, ReplicaInput::Abandon(ticket), actions);
                    });
                    let refusal = Refusal::new(504, "certify-timeout", "no certified response");
                    self.on_reply(replica, ticket, Reply::Refused(refusal));
                }
            }
        }
    }

    fn tick_if_due(&mut self, replica: ReplicaId) {
        let (now, Some(log)) = (self.now_ms(), self.process(replica).map(Process::log)) else {
            return;
        };
        let ticker = &mut self.replicas[replica.position()].ticker;
        if ticker.is_due(now, log.size(), |index| log.exchange(index).ok()??) {
            let salt = Salt(self.rng.draw_bytes());
            return self.submit(replica, tick(salt), Submitter::Ticker);
        }
        let pause_ms = ticker.pause_ms();
        self.schedule_task(replica, pause_ms, ReplicaTask::TickerTimer);
    }

    /// Passes an input to a replica's server, and performs its effects.
    pub(super) fn serve(&mut self, replica: ReplicaId, input: ServerInput) {
        let (now, mut effects) = (self.now_ms(), Vec::new());
        self.replicas[replica.position()].server.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                ServerEffect::Send(id, message) => {
                    if let Some(message) = self.falsify_from_replica(replica, message) {
                        self.send(Message::FromReplica(id, replica, message));
                    }
                }
                ServerEffect::Work(id, job, work) => {
                    self.schedule_task(replica, 1, ReplicaTask::Work(id, job, work));
                }
                ServerEffect::TakeSnapshot => {
                    self.replicas[replica.position()].wants_snapshot = true
                }
            }
        }
    }

    fn read(&self, replica: ReplicaId, work: Work) -> Option<FromReplica> {
        let process = self.process(replica)?;
        let (log, instance) = (process.log(), self.replicas[replica.position()].instance.as_ref());
        let item = |index: Index| log.item(index).ok()?;
        match work {
            Work::Order { .. } => None,
            Work::ReadEntries { from, until } => read_entries(from, until, item, |index| {
                answer::prove_entry(&self.base.cluster, replica, process, index).ok()
            }),
            Work::ReadSignature(entry) => read_signature(entry, item(entry)),
            Work::ReadCheckpointPart { state, from } => {
                let (_, file) = instance?.kept.iter().find(|(kept, _)| *kept == state)?;
                let rest = file.get(usize::try_from(from).ok()?..)?;
                let bytes = rest.chunks(usize::try_from(CHECKPOINT_PART_BYTES).ok()?).next()?;
                Some(FromReplica::CheckpointPart { state, from, bytes: bytes.to_vec() })
            }
            Work::ReadSecret => instance.map(|_| FromReplica::Secret(SECRET)),
        }
    }

    /// Submits a request at a replica's gateway. Nothing happens if the replica is down.
    pub(super) fn submit(&mut self, replica: ReplicaId, request: Request, submitter: Submitter) {
        let (ticket, mut is_accepted) = (Ticket(self.new_ticket()), true);
        self.replicas[replica.position()].submitters.insert(ticket, submitter);
        self.schedule_task(replica, ORDER_TIMEOUT_MS, ReplicaTask::Timeout(ticket));
        self.drive(replica, |process, now, actions| {
            is_accepted = process.submit(now, ticket, request, actions);
        });
        if !is_accepted {
            let refusal = Refusal::new(401, "signature-wrong", "the signature is wrong");
            self.on_reply(replica, ticket, Reply::Refused(refusal));
        }
    }

    fn drive(
        &mut self,
        replica: ReplicaId,
        step: impl FnOnce(&mut Process, quorate_types::Time, &mut Vec<Action>),
    ) {
        let (now, mut actions) = (self.base.now, Vec::new());
        if let Some(process) = &mut self.base.machines[replica.position()].process {
            step(process, now, &mut actions);
            self.base.perform(MachineId(replica.0), &mut actions);
        }
    }

    fn on_reply(&mut self, replica: ReplicaId, ticket: Ticket, reply: Reply) {
        let driver = &mut self.replicas[replica.position()];
        let pause_ms = driver.ticker.pause_ms();
        match driver.submitters.remove(&ticket) {
            Some(Submitter::Sequencer { id, job, order }) => {
                let result = self.prove(replica, reply).map_err(Into::into);
                let answer = FromReplica::Ordered { id: order, result };
                self.serve(replica, ServerInput::Done(id, job, Some(answer)));
            }
            Some(Submitter::Client { operation }) if !matches!(reply, Reply::Refused(_)) => {
                self.on_forced(operation);
            }
            Some(Submitter::Ticker) => {
                self.schedule_task(replica, pause_ms, ReplicaTask::TickerTimer);
            }
            Some(Submitter::Client { .. } | Submitter::Nobody) | None => {}
        }
    }

    fn prove(&self, replica: ReplicaId, reply: Reply) -> Result<Proven, Refusal> {
        let cluster = &self.base.cluster;
        match reply {
            Reply::Certified(new) => Ok(answer::prove_certified(cluster, replica, &new)),
            Reply::Earlier(index) => {
                let process = self.process(replica);
                let earlier =
                    process.and_then(|it| answer::prove_earlier(cluster, replica, it, index).ok());
                let pruned = || Refusal::new(410, "answer-pruned", "the answer was pruned");
                earlier.map(|(_, proven)| proven).ok_or_else(pruned)
            }
            Reply::Refused(refusal) => Err(refusal),
            Reply::Read(_) | Reply::NotRead => Err(Refusal::new(500, "not-ready", "not ordered")),
        }
    }

    fn call_instance(&mut self, replica: ReplicaId, slot: Slot, calls: &[Call]) {
        let driver = &mut self.replicas[replica.position()];
        let (Some(instance), Some(incarnation)) = (&mut driver.instance, driver.incarnation) else {
            return;
        };
        let answers = instance.call(&self.order.log, calls).into_iter().map(Some).collect();
        let (id, input) = (MachineId(replica.0), Input::Answered { slot, answers });
        let at = self.base.now.plus(Duration::from_millis(5));
        self.base.schedule(at, world::Event::Input { id, incarnation, input });
    }

    /// Lets an instance read the certified log, announces its checkpoints, and keeps their entries.
    fn update_instance(&mut self, replica: ReplicaId, size: u64) {
        let Some(instance) = &mut self.replicas[replica.position()].instance else { return };
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        instance.catch_up(self.order.log.get(..size).unwrap_or_default());
        let states: Vec<_> = instance.kept.iter().map(|(state, _)| *state).collect();
        if let Some(process) = &mut self.base.machines[replica.position()].process {
            process.set_prune_limit(states.first().map_or(0, |oldest| oldest.next.0));
        }
        self.serve(replica, ServerInput::Checkpoints(states));
    }
}
