//! One machine: a process with its disk and its cores.
//!
//! If the plan has no CPU costs, a process handles each input at once. Otherwise the worker pool
//! verifies the input, the input waits for the protocol thread, and the resulting actions are
//! performed when that thread has finished. A crash discards the inputs that still wait.

use crate::{
    faults::{adversary::Adversary, disks::DiskState, plan::Plan, watch::CrashWatch},
    world::{
        Event, World, charge,
        cluster::{Cluster, SharedCounter},
        cost::{Cpu, Work},
        instance::SimulatedInstance,
        machine_id::MachineId,
        process::{Action, PageRequest, PeerMessage, Process, TimerName},
        rng::Rng,
    },
};
use quorate_crypto::ProvenRecord;
use quorate_ledger::MemoryDisk;
use quorate_proof::PolicyChain;
use quorate_replica::{
    Input as ReplicaInput, Ticket,
    epochs::Stance,
    reads::{ReadInput, ReadSubmission},
};
use quorate_types::{ReplicaId, Request, Response, Slot};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

/// Separates the random streams of service instances from all others.
const INSTANCE_STREAM: u64 = 0x6265_7369_6465;

/// How long a Byzantine peer delays a handshake.
const LATE_HANDSHAKE: Duration = Duration::from_secs(2);

pub(crate) struct Machine {
    pub(crate) disk: MemoryDisk,
    pub(crate) disk_state: DiskState,
    /// The cluster as its files describe it. They outlast a lost disk.
    pub(crate) configured: Arc<Cluster>,
    /// The cluster in the epoch of its last process.
    pub(crate) cluster: Arc<Cluster>,
    /// The trusted counter, which lasts as long as the machine has power.
    pub(crate) counter: SharedCounter,
    /// The counters of the epochs from 1 on.
    pub(crate) later_counters: Vec<SharedCounter>,
    counters_lost: u64,
    pub(crate) process: Option<Process>,
    /// Holds the crash watch while no process runs.
    pub(crate) watch: Option<Box<CrashWatch>>,
    /// Numbers the machine's processes. Events for an earlier process are dropped.
    pub(crate) incarnation: u64,
    pub(crate) armed: BTreeMap<TimerName, u64>,
    pub(crate) skew_ms: i64,
    pub(crate) ready: bool,
    /// Whether the process could vote at the last check.
    pub(crate) could_vote: bool,
    /// The slot at which the running state transfer began.
    pub(crate) transfer: Option<Slot>,
    pub(crate) adversary: Option<Adversary>,
    /// The service instance, if the service runs outside the replica.
    pub(crate) instance: Option<SimulatedInstance>,
    /// `None` if the plan has no CPU costs.
    cpu: Option<Cpu>,
    /// Inputs that are verified but not handled yet.
    waiting: VecDeque<Input>,
    /// Whether the protocol thread is handling an input.
    is_busy: bool,
}

/// An input to a process.
#[derive(Debug)]
pub(crate) enum Input {
    Deliver { from: ReplicaId, message: Arc<PeerMessage> },
    Timer { timer: TimerName, armed: u64 },
    DiskDone,
    Saved,
    Page(PageRequest),
    Record(Arc<ProvenRecord>),
    Link { peer: ReplicaId, up: bool },
    RoundTrip { peer: ReplicaId, time: Duration },
    Submit { ticket: Ticket, request: Box<Request>, operation: Option<usize> },
    Read(ReadSubmission),
    Approve(Stance),
    Policies { peer: ReplicaId, stable: Slot, policies: Option<Arc<PolicyChain>> },
    ReadsAnswered { id: u64, answers: Vec<Option<Response>> },
    Abandon { ticket: Ticket },
    Answered { slot: Slot, answers: Vec<Option<Response>> },
    Returned(quorate_replica::instance::Return),
}

impl Machine {
    pub(crate) fn new(
        id: MachineId,
        replica: ReplicaId,
        cluster: &Arc<Cluster>,
        plan: &Plan,
        rng: &mut Rng,
    ) -> Self {
        let skew_max = plan.skew_ms_max;
        let normal_skew = i64::try_from(rng.range(0, 2 * skew_max)).unwrap_or(0)
            - i64::try_from(skew_max).unwrap_or(0);
        let adversary = plan.roles.byzantine.get(&replica).map(|behaviours| {
            let (behaviours, deceived) = (behaviours.clone(), plan.roles.deceived.clone());
            Adversary::new(replica, cluster.clone(), behaviours, deceived, rng.fork())
        });
        // A separate stream keeps plans without instances unchanged.
        let instance = plan.instances.as_ref().map(|instances| {
            let seed = plan.seed ^ INSTANCE_STREAM.rotate_left(u32::from(id.0));
            SimulatedInstance::new(
                instances.faults.get(&replica).copied(),
                instances.counts_reads,
                Rng::new(seed),
            )
            .with_outage(instances.outage.get(&replica).copied())
        });
        Self {
            disk: MemoryDisk::new(),
            disk_state: DiskState::default(),
            configured: cluster.clone(),
            cluster: cluster.clone(),
            counter: cluster.counter(id.0.into()),
            counters_lost: 0,
            later_counters: later_counters(cluster, id.0.into(), plan.changes.len()),
            process: None,
            watch: None,
            incarnation: 0,
            armed: BTreeMap::new(),
            skew_ms: plan.roles.clocks.get(&replica).copied().unwrap_or(normal_skew),
            ready: false,
            could_vote: true,
            transfer: None,
            adversary,
            instance,
            cpu: (!plan.costs.is_free()).then(|| Cpu::new(plan.costs.clone())),
            waiting: VecDeque::new(),
            is_busy: false,
        }
    }

    /// Replaces the trusted counter after a power loss. The new counter has another key.
    pub(crate) fn lose_counter(&mut self, id: MachineId, cluster: &Cluster) {
        self.counters_lost += 1;
        let number = self.counters_lost << 16 | u64::from(id.0);
        self.counter = cluster.counter(number);
        self.later_counters = later_counters(cluster, number, self.later_counters.len());
    }

    /// Discards everything left from the previous process, before a new one starts. The instance
    /// outlives a change of members without a restart.
    pub(crate) fn begin_incarnation(&mut self, is_restart: bool) {
        self.incarnation += 1;
        self.armed.clear();
        self.waiting.clear();
        self.is_busy = false;
        if is_restart && let Some(instance) = &mut self.instance {
            instance.begin_incarnation();
        }
        if let Some(cpu) = &mut self.cpu {
            cpu.reset();
        }
    }
}

impl World {
    /// Passes an input to a machine's process, at once or when its cores are free.
    pub(crate) fn submit_input(&mut self, id: MachineId, input: Input) {
        let machine = &mut self.machines[id.position()];
        let (Some(process), incarnation) = (&machine.process, machine.incarnation) else { return };
        let Some(cpu) = &mut machine.cpu else {
            let mut actions = std::mem::take(&mut self.actions);
            self.handle(id, input, &mut actions);
            self.perform(id, &mut actions);
            self.actions = actions;
            return;
        };
        let work = verification_work(cpu, process, &input);
        let verified = cpu.verify(self.now, &work);
        if verified > self.now {
            self.schedule(verified, Event::Verified { id, incarnation, input });
        } else {
            self.on_verified(id, incarnation, input);
        }
    }

    /// Tells a new process what its handshakes would measure. A Byzantine peer answers them late.
    pub(crate) fn report_round_trips(&mut self, id: MachineId) {
        let (committee, me) = (self.cluster_of(id).committee, self.id_of(id));
        for peer in committee.replicas().filter(|peer| *peer != me) {
            let holder = self.cluster_of(id).holder(peer);
            let Some(other) = self.layout.machines_of(holder).next() else { continue };
            let mut time = self.transport.round_trip(id.position(), other.position());
            if self.is_byzantine(holder) {
                time += LATE_HANDSHAKE;
            }
            self.submit_input(id, Input::RoundTrip { peer, time });
        }
    }

    /// Queues an input that the worker pool has verified.
    pub(crate) fn on_verified(&mut self, id: MachineId, incarnation: u64, input: Input) {
        let machine = &mut self.machines[id.position()];
        if machine.incarnation == incarnation {
            machine.waiting.push_back(input);
            if machine.is_busy {
                return self.outcome.count_injected("cpu-wait");
            }
            self.handle_next(id);
        }
    }

    /// Performs the actions of a finished input, and starts the next input.
    pub(crate) fn on_done(&mut self, id: MachineId, incarnation: u64, mut actions: Vec<Action>) {
        if self.machines[id.position()].incarnation == incarnation {
            self.machines[id.position()].is_busy = false;
            self.perform(id, &mut actions);
            self.handle_next(id);
        }
    }

    fn handle_next(&mut self, id: MachineId) {
        let machine = &mut self.machines[id.position()];
        if machine.is_busy {
            return;
        }
        let Some(input) = machine.waiting.pop_front() else { return };
        let message = match &input {
            Input::Deliver { message, .. } => Some(&**message),
            _ => None,
        };
        let mut work = charge::step(message);
        let mut actions = Vec::new();
        self.handle(id, input, &mut actions);
        let (replica, now) = (self.replica_of(id), self.now);
        actions.iter().for_each(|action| charge::add_action(replica, action, &mut work));
        // The checks must see these actions even if the process crashes before it finishes.
        let happened =
            |action: &mut Action| matches!(action, Action::Appended { .. } | Action::Certified(_));
        let mut happened: Vec<Action> = actions.extract_if(.., happened).collect();
        self.perform(id, &mut happened);
        let machine = &mut self.machines[id.position()];
        let done = machine.cpu.as_mut().map_or(now, |cpu| cpu.handle(now, &work));
        let incarnation = machine.incarnation;
        machine.is_busy = true;
        self.schedule(done, Event::Done { id, incarnation, actions });
    }

    fn handle(&mut self, id: MachineId, input: Input, actions: &mut Vec<Action>) {
        let misbehaves = self.is_adversary_active();
        let (now, machine) = (self.now, &mut self.machines[id.position()]);
        let Some(process) = &mut machine.process else { return };
        match input {
            Input::Deliver { from, message } => {
                if let Some(adversary) = &mut machine.adversary {
                    adversary.observe(&message);
                    if misbehaves && adversary.ignores(process.replica().engine(), &message) {
                        return;
                    }
                }
                process.deliver(now, from, Arc::unwrap_or_clone(message), actions);
            }
            Input::Timer { timer, armed } => {
                // An earlier input may have cancelled or reset the timer.
                if machine.armed.get(&timer) == Some(&armed) {
                    machine.armed.remove(&timer);
                    process.handle(now, ReplicaInput::Timer(timer), actions);
                }
            }
            Input::DiskDone => process.on_disk_done(actions),
            Input::Saved => process.on_snapshot_saved(actions),
            Input::Record(record) => process.on_record(now, record, actions),
            Input::Page(page) => process.serve_page(page, actions),
            Input::Link { peer, up } => {
                self.outcome.count_injected(if up { "link-up" } else { "link-down" });
                process.handle(now, ReplicaInput::Link { peer, up }, actions);
            }
            Input::RoundTrip { peer, time } => {
                process.handle(now, ReplicaInput::RoundTrip { peer, time }, actions);
            }
            Input::Submit { .. } | Input::Read(_) if process.is_learner() => {}
            Input::Submit { ticket, request, operation } => {
                let accepted = process.submit(now, ticket, *request, actions);
                let Some(operation) = operation else { return };
                if !accepted && !self.history[operation].is_valid {
                    self.outcome.count_checked("wrong-signature-refused");
                }
                self.note_request(operation, id, accepted);
            }
            Input::Answered { slot, answers } => {
                process.handle(now, ReplicaInput::Answered { slot, answers }, actions)
            }
            Input::Returned(back) => process.handle(now, ReplicaInput::Returned(back), actions),
            Input::ReadsAnswered { id, answers } => process.handle(
                now,
                ReplicaInput::Read(ReadInput::Answered { id, answers }),
                actions,
            ),
            Input::Approve(stance) => process.handle(now, ReplicaInput::Approve(stance), actions),
            Input::Policies { peer, stable, policies } => {
                process.on_later_epoch((peer, stable), policies, actions)
            }
            Input::Read(read) => process.read(now, read, actions),
            Input::Abandon { ticket } => {
                self.outcome.count_injected("client-abandons");
                process.handle(now, ReplicaInput::Abandon(ticket), actions);
            }
        }
    }
}

/// Returns the worker pool's work for an input.
fn verification_work(cpu: &mut Cpu, process: &Process, input: &Input) -> Work {
    match input {
        Input::Deliver { from, message } => charge::receive(cpu, process, *from, message),
        Input::Submit { request, .. } => charge::accept_request(cpu, process.domain(), request),
        _ => Work::default(),
    }
}

fn later_counters(cluster: &Cluster, number: u64, count: usize) -> Vec<SharedCounter> {
    (1..).take(count).map(|epoch: u64| cluster.counter(epoch << 48 | number)).collect()
}
