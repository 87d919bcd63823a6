//! The simulated service instance beside each machine.
//!
//! An instance is the key-value service with its own state. It executes calls in log order, and
//! behaves like a node's host with `restore = "replay"`: whenever its state may be wrong before a
//! call, it is restored from its process's log. A replica that reports the answers of a faulty
//! instance is not Byzantine, so no replica is accused for what its instance does.

use crate::{
    checks::model::Tolerance,
    faults::plan::Plan,
    world::{cluster::Cluster, rng::Rng},
};
use quorate_proof::{ChainRules, Entry};
use quorate_replica::{execute, was_called};
use quorate_service::{Context, Kv, Service, State};
use quorate_types::{
    Call, Digest, FaultModel, Index, LogItem, ReplicaId, Request, Response, Slot, Time, UnixMillis,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The longest time that a call takes, in milliseconds.
const CALL_MS_MAX: u64 = 20;

/// The same for a slow instance. It is below the host's timeout.
const SLOW_MS_MAX: u64 = 1_500;

/// The time to replay one entry.
const REPLAY_TIME: Duration = Duration::from_micros(100);

/// The longest phase, in slots.
const PHASE_SLOTS_MAX: u64 = 6;

/// How a faulty instance behaves.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum InstanceFault {
    /// It gives random answers.
    Lies,
    /// It appends `/a` to its answers, as other instances may do too.
    SpeaksA,
    /// It appends `/b` to its answers, as other instances may do too.
    SpeaksB,
    /// It never answers.
    Silent,
    /// It alternates between slow, silent and healthy phases.
    ByTurns,
    /// It sometimes crashes in the middle of a slot.
    Dies,
    /// It sometimes loses its state without reporting that.
    Forgets,
    /// It sometimes gives an answer that is too long, or that no proof can cover.
    Unfit,
}

impl InstanceFault {
    /// All faults.
    pub const ALL: [Self; 8] = [
        Self::Lies,
        Self::SpeaksA,
        Self::SpeaksB,
        Self::Silent,
        Self::ByTurns,
        Self::Dies,
        Self::Forgets,
        Self::Unfit,
    ];

    /// Returns the name under which occurrences are counted.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Lies => "copy-lies",
            Self::SpeaksA => "copy-speaks-a",
            Self::SpeaksB => "copy-speaks-b",
            Self::Silent => "copy-silent",
            Self::ByTurns => "copy-pauses",
            Self::Dies => "copy-dies",
            Self::Forgets => "copy-forgets",
            Self::Unfit => "copy-unfit",
        }
    }

    /// Returns whether two instances with this fault can give the same wrong answer.
    fn can_agree_on_wrong_answer(self) -> bool {
        matches!(self, Self::SpeaksA | Self::SpeaksB | Self::Forgets | Self::Unfit)
    }
}

/// The service instances of a plan.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Instances {
    /// The faulty instances, by replica.
    #[serde(rename = "habits", default, with = "crate::faults::plain")]
    pub faults: BTreeMap<ReplicaId, InstanceFault>,
}

impl Instances {
    /// Draws the faults of `n` instances. In four seeds of five, only faulty replicas have faulty
    /// instances. In the other seeds any replica may, and sometimes two groups answer differently.
    #[must_use]
    pub fn draw(rng: &mut Rng, n: u16, faulty: &BTreeSet<ReplicaId>) -> Self {
        let (within, pairs) = (rng.permille(800), rng.permille(300));
        let mut instances = Self::default();
        for replica in (0..n).map(ReplicaId) {
            let fault = rng.pick(&InstanceFault::ALL).copied().unwrap_or(InstanceFault::Lies);
            let chosen = rng.permille(if within { 700 } else { 450 });
            if !within && pairs {
                let variant = if replica.0 % 2 == 0 {
                    InstanceFault::SpeaksA
                } else {
                    InstanceFault::SpeaksB
                };
                instances.faults.insert(replica, variant);
            } else if chosen && (!within || faulty.contains(&replica)) {
                instances.faults.insert(replica, fault);
            }
        }
        instances
    }
}

/// Tracks which instances may be faulty, for the checks that assume at most f of them.
#[derive(Clone, Debug, Default)]
pub struct InstanceHealth {
    n: u16,
    /// The replicas in each site, and how many of them may be faulty.
    site_size: u16,
    f: usize,
    /// With trusted counters, one faulty instance and one late report prevent agreement.
    has_small_quorum: bool,
    faults: BTreeMap<ReplicaId, InstanceFault>,
    faulty: BTreeSet<ReplicaId>,
    /// The instances that could not be restored because a disk was unreadable.
    unrestored: BTreeSet<ReplicaId>,
}

impl InstanceHealth {
    /// Returns the initial health of a plan. A faulty replica's outcome reports are unreliable,
    /// whatever its instance does.
    #[must_use]
    pub fn of(plan: &Plan) -> Self {
        let faults = plan.instances.iter().flat_map(|instances| instances.faults.clone()).collect();
        let faulty = plan.roles.faulty.iter().chain(plan.roles.byzantine.keys());
        let faulty = faulty.chain(&plan.roles.twins).copied().collect();
        let n = plan.sites.map_or(plan.layout().members(), |_| plan.n);
        let site_size = n / plan.sites.map_or(1, |sites| sites.count.max(1));
        // A change of members may shrink such a committee.
        let has_small_quorum = usize::from(plan.n) <= 3 * plan.faults_max()
            || plan.engine.fault_model() == FaultModel::Hybrid && !plan.changes.is_empty();
        Self {
            n,
            site_size,
            has_small_quorum,
            f: plan.faults_max(),
            faults,
            faulty,
            unrestored: BTreeSet::new(),
        }
    }

    /// Records that an instance could not be restored.
    pub fn mark_unrestored(&mut self, owner: ReplicaId) {
        self.unrestored.insert(owner);
    }

    /// Returns whether a replica's answers are unreliable.
    #[must_use]
    pub fn is_bad(&self, owner: ReplicaId) -> bool {
        self.faults.contains_key(&owner)
            || self.faulty.contains(&owner)
            || self.unrestored.contains(&owner)
    }

    /// Returns which answers the checks must tolerate with this many faulty instances.
    #[must_use]
    pub fn tolerance(&self) -> Tolerance {
        let f = self.f;
        let all: Vec<_> = (0..self.n).map(ReplicaId).collect();
        // These are the counts in each site, from the highest down.
        let counts = |test: &dyn Fn(&ReplicaId) -> bool| {
            let sites = all.chunks(self.site_size.max(1).into());
            let mut counts: Vec<_> =
                sites.map(|site| site.iter().filter(|it| test(it)).count()).collect();
            counts.sort_unstable_by(|a, b| b.cmp(a));
            counts
        };
        let bad = counts(&|it| self.is_bad(*it)).first().copied().unwrap_or(0);
        let shares = |fault: &InstanceFault| fault.can_agree_on_wrong_answer();
        let wrong =
            |it: &ReplicaId| self.faulty.contains(it) || self.faults.get(it).is_some_and(shares);
        // A wrong answer needs a majority of sites.
        let wrong = counts(&wrong);
        let wrong = wrong.get(wrong.len() / 2).copied().unwrap_or(0);

        Tolerance {
            no_agreement: bad > f || self.has_small_quorum && bad > 0,
            wrong_answers: wrong > f,
        }
    }
}

/// The result of passing a slot's calls to an instance.
#[derive(Debug)]
pub struct CallResult {
    /// One response or `None` per call.
    pub answers: Vec<Option<Response>>,
    /// When the last answer is ready.
    pub at: Time,
    /// The names of the faults and restores that occurred.
    pub injected: Vec<&'static str>,
    /// Whether the entries before the calls could not be read.
    pub restore_failed: bool,
}

/// The result of reading one index of the log.
#[derive(Debug)]
pub enum LogLookup {
    /// The item.
    Item(Box<LogItem>),
    /// The log ends before the index.
    PastEnd,
    /// The disk could not be read.
    Unreadable,
}

/// The current phase of an instance with [`InstanceFault::ByTurns`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Phase {
    #[default]
    Healthy,
    Slow,
    Silent,
}

/// The instance beside one machine.
pub struct SimulatedInstance {
    fault: Option<InstanceFault>,
    rng: Rng,
    state: State,
    /// The entry that it expects next.
    next: Index,
    /// Whether it has the correct state before that entry.
    in_sync: bool,
    /// The last slot that it executed, while the outcome is unknown.
    pending_slot: Option<Slot>,
    busy_until: Time,
    phase: (Phase, u64),
}

impl SimulatedInstance {
    /// Creates an instance that has not started yet.
    #[must_use]
    pub fn new(fault: Option<InstanceFault>, rng: Rng) -> Self {
        Self {
            fault,
            rng,
            state: State::new(),
            next: Index(1),
            in_sync: false,
            pending_slot: None,
            busy_until: Time::default(),
            phase: (Phase::Healthy, 0),
        }
    }

    /// Marks the state as unknown, because the replica's process has restarted.
    pub fn begin_incarnation(&mut self) {
        (self.in_sync, self.pending_slot) = (false, None);
        self.busy_until = Time::default();
    }

    /// Applies a slot's outcome, if the current process passed that slot to this instance.
    pub fn agreed(&mut self, slot: Slot, kept_up: &[bool]) {
        if self.pending_slot == Some(slot) {
            self.pending_slot = None;
            self.in_sync &= kept_up.iter().all(|kept| *kept);
        }
    }

    /// Executes a slot's calls, after replaying the log entries before them.
    pub fn call(
        &mut self,
        cluster: &Cluster,
        now: Time,
        slot: Slot,
        calls: &[Call],
        log: impl Fn(Index) -> LogLookup,
    ) -> CallResult {
        // If the previous slot's outcome is unknown, it may differ from this instance's answers.
        self.in_sync &= self.pending_slot.is_none();
        self.pending_slot = Some(slot);
        let mut result = CallResult {
            answers: Vec::new(),
            at: now.max(self.busy_until),
            injected: vec![],
            restore_failed: false,
        };
        let mut down = self.advance_phase(&mut result);
        if !down && !self.catch_up(cluster, calls, &mut result, log) {
            (down, result.restore_failed) = (true, true);
        }
        if self.decides_to(InstanceFault::Forgets, 150, &mut result) {
            self.state = State::new();
        }
        let dies = self.decides_to(InstanceFault::Dies, 150, &mut result);
        let dies_at = if dies { self.rng.below(calls.len() as u64) } else { u64::MAX };
        for (position, call) in (0..).zip(calls) {
            let slow = self.phase.0 == Phase::Slow;
            let ms = self.rng.range(1, if slow { SLOW_MS_MAX } else { CALL_MS_MAX });
            result.at = result.at.plus(Duration::from_millis(ms));
            if down {
                result.answers.push(None);
                continue;
            }
            let answer = self.execute(cluster, call.time, call.index, call.seed, &call.request);
            self.next = call.index.next();
            // It crashes after executing the call, but before answering.
            down = position >= dies_at;
            let answer = self.apply_fault(answer, cluster, &mut result);
            result.answers.push(Some(answer).filter(|_| !down));
        }
        // An instance that gave no answer may or may not have executed the call.
        self.in_sync &= !down;
        self.busy_until = result.at;
        result
    }

    /// Advances the phase by one slot, and returns whether the instance is silent in this slot.
    fn advance_phase(&mut self, result: &mut CallResult) -> bool {
        if self.fault == Some(InstanceFault::ByTurns) {
            if self.phase.1 == 0 {
                let phases = [Phase::Healthy, Phase::Slow, Phase::Silent];
                let phase = self.rng.pick(&phases).copied().unwrap_or_default();
                self.phase = (phase, self.rng.range(1, PHASE_SLOTS_MAX));
            }
            self.phase.1 -= 1;
            if self.phase.0 != Phase::Healthy {
                result.injected.push(InstanceFault::ByTurns.name());
            }
        }
        self.phase.0 == Phase::Silent || self.decides_to(InstanceFault::Silent, 1_000, result)
    }

    fn decides_to(&mut self, fault: InstanceFault, permille: u64, result: &mut CallResult) -> bool {
        let occurs = self.fault == Some(fault) && self.rng.permille(permille);
        result.injected.extend(occurs.then(|| fault.name()));
        occurs
    }

    /// Replays the log up to the first call. Returns `false` if the log is unreadable.
    fn catch_up(
        &mut self,
        cluster: &Cluster,
        calls: &[Call],
        result: &mut CallResult,
        log: impl Fn(Index) -> LogLookup,
    ) -> bool {
        let Some(first) = calls.first().map(|call| call.index) else { return true };
        if !self.in_sync || self.next > first {
            result.injected.push("copy-restored");
            (self.state, self.next) = (State::new(), Index(1));
        }
        self.in_sync = false;
        while self.next < first {
            let LogItem { entry, exchange, .. } = match log(self.next) {
                LogLookup::Item(item) => *item,
                // The remaining entries belong to the same slot, and no instance executes them.
                LogLookup::PastEnd => break,
                LogLookup::Unreadable => return false,
            };
            let Ok(Entry { index, time, .. }) = Entry::parse(&entry) else { return false };
            if let Some(exchange) = exchange.filter(|it| was_called(ChainRules::NEWEST, it)) {
                let seed = execute::seed(&cluster.chain, index, &exchange.request);
                self.execute(cluster, time, index, seed, &exchange.request);
            }
            self.next = self.next.next();
            result.at = result.at.plus(REPLAY_TIME);
        }
        (self.next, self.in_sync) = (first, true);
        true
    }

    fn execute(
        &mut self,
        cluster: &Cluster,
        time: UnixMillis,
        index: Index,
        seed: Digest,
        request: &Request,
    ) -> Response {
        let authority = cluster.domain.authority();
        Kv.handle(&mut Context::new(time, index, seed, authority, &mut self.state), request)
    }

    /// Alters an answer according to the instance's fault.
    fn apply_fault(
        &mut self,
        answer: Response,
        cluster: &Cluster,
        result: &mut CallResult,
    ) -> Response {
        if self.decides_to(InstanceFault::Lies, 700, result) {
            let body = format!("{:016x}", self.rng.draw());
            return Response::new(200).with_body("text/plain", body);
        }
        for (fault, suffix) in [(InstanceFault::SpeaksA, "/a"), (InstanceFault::SpeaksB, "/b")] {
            if self.decides_to(fault, 1_000, result) {
                let body = [&answer.body[..], suffix.as_bytes()].concat();
                return Response::new(200).with_body("text/plain", body);
            }
        }
        if self.decides_to(InstanceFault::Unfit, 300, result) {
            return match self.rng.permille(500) {
                true => {
                    let body = vec![b'x'; cluster.limits.body_max + 1];
                    Response::new(200).with_body("text/plain", body)
                }
                false => Response::new(200).with_field("etag", "\"\u{e9}\""),
            };
        }
        answer
    }
}
