//! The event loop, which interleaves the events of layer 2 with those of the replicas.
//!
//! After the faults end, every request must get a final answer, and the correct sequencers must
//! have all records. A last request must then get a receipt from all of them.

use super::{
    byzantine_sequencer::{ByzantineSequencer, MOVE_MS},
    clients::Clients,
    faults::Health,
    links::{Link, LinkId, Message},
    order::Order,
    plan::{Fault, FaultKind, Plan},
    promises::Promises,
    replica_instance::ReplicaInstance,
    replicas::{ReplicaDriver, ReplicaTask},
    sequencers::{SequencerMachine, SequencerTask},
    service::HashChains,
};
use crate::{
    checks::violation::Check,
    reports::outcome::Outcome,
    search::swarm::catch_panic,
    world::{World, cluster::Cluster, keys::ClientSigner, rng::Rng},
};
use quorate_crypto::{Role as KeyRole, SecretKey};
use quorate_proof::{
    ChainRules, Policy, PolicyChain,
    receipt::{LayerMember, layer_lines, layer_members},
    sha256,
};
use quorate_replica::replay::StatedBounds;
use quorate_rollup::{Layered, rules::LayerRules, sequencer::Role, thresholds::BODY_BYTES_MAX};
use quorate_service::Service;
use quorate_types::{Proven, ReplicaId, Time};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How often the run checks whether it has settled, after the faults have ended.
const CHECK_MS: u64 = 100;

/// The most events that may wait, and the most in a run. Messages that multiply exceed them.
const QUEUED_MAX: usize = 5_000;
const EVENTS_MAX: u64 = 300_000;

#[derive(Debug)]
pub(super) enum Event {
    Sequencer { id: u8, incarnation: u64, task: SequencerTask },
    Replica { replica: ReplicaId, incarnation: u64, task: ReplicaTask },
    Deliver { generation: u64, message: Message },
    LinkChanged { id: LinkId, generation: u64 },
    Request,
    Retry { operation: usize, attempt: u64 },
    Fault(Fault),
    EndFault(u8, FaultKind),
    ByzantineMove,
    Heal,
    Check,
}

pub(super) struct Run {
    pub(super) plan: Plan,
    /// The replicas, the time, and the run's outcome.
    pub(super) base: World,
    pub(super) policy: Arc<Policy>,
    pub(super) keys: [SecretKey; 2],
    pub(super) client_signer: ClientSigner,
    pub(super) rng: Rng,
    queue: BTreeMap<(Time, u64), Box<Event>>,
    /// Numbers events and tickets.
    sequence: u64,
    pub(super) replicas: Vec<ReplicaDriver>,
    pub(super) sequencers: [SequencerMachine; 2],
    pub(super) health: [Health; 2],
    pub(super) links: BTreeMap<LinkId, Link>,
    pub(super) clients: Clients,
    pub(super) order: Order,
    pub(super) promises: Promises,
    pub(super) byzantine: Option<ByzantineSequencer>,
    /// The answer that the Byzantine replica may replay.
    pub(super) last_proven: Option<Proven>,
    /// The last request, once everything else has settled.
    probe: Option<usize>,
    is_over: bool,
    /// The trace, if the run is traced.
    pub(super) lines: Option<Vec<String>>,
}

/// Runs a plan to its end. A panic is a failure. `checked` counts the situations that it reached.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    Run::new(plan, None).finish().0
}

/// Runs a plan to its end, and also returns the lines of its trace.
#[must_use]
pub fn run_traced(plan: Plan) -> (Outcome, Vec<String>) {
    let lines = vec![format!("{plan:?}")];
    Run::new(plan, Some(lines)).finish()
}

/// Builds the replicas of a chain with these sequencers.
fn cluster(plan: &Plan, keys: &[SecretKey; 2]) -> Cluster {
    let crate::Plan { n, engine, signatures, seed, tuning, .. } = plan.base;
    let mut cluster = Cluster::new(n, engine, signatures, seed, tuning)
        .expect("every engine runs on four replicas");
    let sequencers =
        [0, 1].map(|id| LayerMember { name: format!("s{id}"), key: keys[id].public() });
    let rules = LayerRules { version_max: None, checkpoint_positions: plan.checkpoint_positions() };
    let bounds =
        StatedBounds { window: tuning.replay_window, signed_max: tuning.replay_signed_max };
    let lines = [
        ChainRules::NEWEST.policy_line(),
        &layer_lines(&sequencers),
        &rules.lines(),
        &bounds.line(),
    ];
    let text = lines.concat() + cluster.policy.text();
    cluster.policy = Policy::parse(&text).expect("the lines are comments");
    cluster.policies = PolicyChain::of(cluster.policy.clone()).expect("it names no epoch").into();
    cluster.limits.body_max = BODY_BYTES_MAX;
    cluster.instances = plan.is_program();
    cluster.service = layered_service;
    cluster
}

fn layered_service(cluster: &Cluster) -> Box<dyn Service> {
    let sequencers = layer_members(cluster.policy.text()).expect("the policy names its sequencers");
    Box::new(Layered::new(Box::new(HashChains), sequencers, Arc::new(cluster.policy.clone())))
}

impl Run {
    fn new(plan: Plan, lines: Option<Vec<String>>) -> Self {
        let mut rng = Rng::new(plan.base.seed ^ 0x7365_7175_656e_6365);
        let keys =
            [(); 2].map(|()| SecretKey::from_seed(KeyRole::Client, &sha256(&rng.draw_bytes()).0));
        let mut base = World::new(cluster(&plan, &keys), plan.base.clone());
        base.outbox = Some(Vec::new());
        base.reference_log.drop_model();
        let (policy, is_program) = (Arc::new(base.cluster.policy.clone()), plan.is_program());
        let driver = |id| ReplicaDriver::new(id, is_program.then(|| ReplicaInstance::new(&policy)));
        let byzantine = plan.byzantine.map(|byzantine| {
            let key = keys[usize::from(byzantine.id)].clone();
            ByzantineSequencer::new(byzantine, key, policy.clone(), is_program, rng.fork())
        });
        Self {
            replicas: base.cluster.committee.replicas().map(driver).collect(),
            client_signer: base.cluster.keys.client(0),
            order: Order::new(&policy, is_program),
            plan,
            base,
            policy,
            keys,
            rng,
            queue: BTreeMap::new(),
            sequence: 0,
            sequencers: Default::default(),
            health: Default::default(),
            links: BTreeMap::new(),
            clients: Clients::default(),
            promises: Promises::default(),
            byzantine,
            last_proven: None,
            probe: None,
            is_over: false,
            lines,
        }
    }

    fn finish(mut self) -> (Outcome, Vec<String>) {
        if let Err(panic) = catch_panic(|| self.run_events()) {
            self.fail(Check::Panic, panic);
        }
        let mut outcome = std::mem::take(&mut self.base.outcome);
        outcome.entries = self.order.log.len() as u64;
        let failures = outcome.failures.iter().map(|failure| format!("!!! {failure}"));
        let lines = self.lines.map(|lines| lines.into_iter().chain(failures).collect());
        (outcome, lines.unwrap_or_default())
    }

    fn run_events(&mut self) {
        self.schedule_plan();
        while !self.is_over && self.base.outcome.failures.is_empty() {
            let Some(next) = self.queue.first_entry() else { return };
            let (at, sequence) = *next.key();
            if self.base.next_event_at().is_some_and(|base_at| base_at <= at) {
                self.base.handle_next_event();
            } else {
                let event = *next.remove();
                self.base.count_event(at, sequence);
                self.step(event);
            }
            self.follow_replicas();
            let (queued, events) = (self.queue.len(), self.base.outcome.events);
            if queued > QUEUED_MAX || events > EVENTS_MAX {
                self.fail(Check::Bounds, format!("{queued} events wait after {events} others"));
            }
        }
    }

    fn schedule_plan(&mut self) {
        self.base.schedule_initial_events();
        (0..2).for_each(|id| self.start_sequencer(id));
        for (at, count) in self.plan.bursts.clone() {
            (0..count).for_each(|_| self.schedule(at, Event::Request));
        }
        for (at, fault) in self.plan.faults.clone() {
            self.schedule(at, Event::Fault(fault));
        }
        self.schedule(MOVE_MS, Event::ByzantineMove);
        // The faults that last until the healing end first.
        self.schedule_at(self.plan.base.healed.plus(Duration::from_millis(1)), Event::Heal);
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Sequencer { id, incarnation, task } => {
                if self.machine(id).running_incarnation() == Some(incarnation) {
                    self.run_sequencer_task(id, task);
                }
            }
            Event::Replica { replica, incarnation, task } => {
                if self.replicas[replica.position()].incarnation == Some(incarnation) {
                    self.run_replica_task(replica, task);
                }
            }
            Event::Deliver { generation, message } => self.deliver(generation, message),
            Event::LinkChanged { id, generation } => self.announce_link(id, generation),
            Event::Request => self.begin_operation(),
            Event::Retry { operation, attempt } => self.retry(operation, attempt),
            Event::Fault(fault) => self.inject(fault),
            Event::EndFault(id, kind) => self.end_fault(id, kind),
            Event::ByzantineMove => self.make_byzantine_move(),
            Event::Heal => {
                self.trace(|| "*** the faults end".to_owned());
                if let Some(byzantine) = self.byzantine.take() {
                    self.crash_sequencer(byzantine.id, false);
                    self.base.outcome.injected.extend(byzantine.injected);
                }
                self.check_progress();
            }
            Event::Check => self.check_progress(),
        }
    }

    fn check_progress(&mut self) {
        self.schedule(CHECK_MS, Event::Check);
        self.lapse_promises();
        let probe = self.probe.and_then(|probe| self.clients.operations[probe].answer.as_ref());
        let has_all_signers = probe
            .is_some_and(|answer| answer.receipt.second.is_some() || self.plan.byzantine.is_some());
        match self.obstacle() {
            None if has_all_signers => self.end(),
            obstacle if self.base.now > self.plan.base.end => {
                let obstacle = obstacle.unwrap_or_else(|| "no receipt has both seals".to_owned());
                let statuses = self.sequencers.each_ref().map(|it| it.status().cloned());
                self.fail(Check::Progress, format!("{obstacle}: {statuses:?}"));
            }
            None => self.probe = Some(self.begin_probe()),
            Some(_) => {}
        }
    }

    /// Returns what has not settled yet.
    fn obstacle(&self) -> Option<String> {
        if let Some(number) = self.clients.operations.iter().position(|it| !it.is_done) {
            return Some(format!("request {number} has no final answer"));
        }
        let is_awaited = self.promises.open.iter().any(|it| it.awaited_since.is_some());
        if is_awaited || !self.order.forced.is_empty() {
            return Some("a promise or a forced request is open".to_owned());
        }
        let (layer, next) = (&self.order.layer, self.order.next());
        let is_settled = |id: u8| {
            let role = if layer.leader == Some(id) { Role::Leading } else { Role::Following };
            self.sequencers[usize::from(id)].status().is_some_and(|status| {
                (status.role, status.soft, status.settled) == (role, next, next)
                    && status.paired == self.plan.byzantine.is_none()
                    && status.instance.as_ref().is_none_or(|instance| instance.is_in_step)
            })
        };
        let unsettled = (0..2).find(|id| self.plan.is_correct(*id) && !is_settled(*id));
        unsettled.map(|id| format!("s{id} has not settled at position {next}"))
    }

    fn end(&mut self) {
        self.is_over = true;
        self.base.check_bounds();
        for id in (0..2).filter(|id| self.plan.is_correct(*id)).collect::<Vec<_>>() {
            if let Err(error) = self.check_disk(id) {
                self.fail(Check::Bounds, format!("the write-ahead log of s{id}: {error}"));
            }
        }
        self.check_final_receipts(self.order.layer.leader.unwrap_or(0));
        let mut processes = self.base.machines.iter().filter_map(|it| it.process.as_ref());
        if processes.any(|process| process.log().pruned_below() > 0) {
            self.count("pruned_logs");
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.base.now.0 / 1_000_000
    }

    pub(super) fn new_ticket(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    pub(super) fn schedule(&mut self, after_ms: u64, event: Event) {
        self.schedule_at(self.base.now.plus(Duration::from_millis(after_ms)), event);
    }

    pub(super) fn schedule_at(&mut self, at: Time, event: Event) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), Box::new(event));
    }

    pub(super) fn count(&mut self, situation: &'static str) {
        self.base.outcome.count_checked(situation);
    }

    pub(super) fn fail(&mut self, check: Check, reason: String) {
        self.base.fail(check.broken(reason));
    }
}
