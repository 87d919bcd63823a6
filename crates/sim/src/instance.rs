//! A service that runs outside, and the copy of it beside each machine.
//!
//! An instance is the key-value service with a state of its own. It executes what it is given in
//! the order of the log, and does what a node's host does with `restore = "replay"`: whenever it
//! may not hold the state before a call, it is fed from its process's log. Who gives the answers of
//! a bad instance to its replica need not lie: nobody is accused for what an instance does.
//!
//! | habit | what its replica gets |
//! |---|---|
//! | [`InstanceFault::Lies`] | answers of its own invention |
//! | [`InstanceFault::SpeaksA`], [`InstanceFault::SpeaksB`] | the right answers, in words that others may share |
//! | [`InstanceFault::Silent`] | nothing |
//! | [`InstanceFault::ByTurns`] | now nothing, now everything late, now what is right |
//! | [`InstanceFault::Dies`] | nothing from the middle of a slot on |
//! | [`InstanceFault::Forgets`] | answers of an empty service, until it is noticed |
//! | [`InstanceFault::Unfit`] | answers that are too long, or that no proof can cover |

use crate::{cluster::Cluster, model::Tolerance, plan::Plan, rng::Rng};
use quorate_proof::{ChainRules, Entry};
use quorate_replica::{execute, was_called};
use quorate_service::{Context, Kv, Service, State};
use quorate_types::{
    Call, Digest, Index, LogItem, ReplicaId, Request, Response, Slot, Time, UnixMillis,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long an instance takes for one call, in milliseconds, at most.
const CALL_MS_MAX: u64 = 20;

/// How long a slow one does: less than a host waits.
const SLOW_MS_MAX: u64 = 1_500;

/// How long it takes to be fed an entry.
const REPLAY_TIME: Duration = Duration::from_micros(100);

/// How many slots a turn lasts at most.
const PHASE_SLOTS_MAX: u64 = 6;

/// How a bad instance behaves.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum InstanceFault {
    /// Its answers are random.
    Lies,
    /// Its answers end otherwise than others'.
    SpeaksA,
    /// The same, with another end.
    SpeaksB,
    /// It never answers.
    Silent,
    /// It is slow, or silent, or well, by turns.
    ByTurns,
    /// It dies in the middle of a slot, now and then.
    Dies,
    /// It loses its state without a word, now and then.
    Forgets,
    /// Its answers are too long or cannot be covered, now and then.
    Unfit,
}

impl InstanceFault {
    /// All of them.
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

    /// Under what it is counted what it really did.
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

    /// Whether two such instances can give one and the same wrong answer.
    fn can_agree_on_wrong_answer(self) -> bool {
        matches!(self, Self::SpeaksA | Self::SpeaksB | Self::Forgets | Self::Unfit)
    }
}

/// A service that runs outside, and how its instances behave.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Instances {
    /// Those that are not sound.
    #[serde(rename = "habits", default, with = "crate::plain")]
    pub faults: BTreeMap<ReplicaId, InstanceFault>,
}

impl Instances {
    /// Draws how the instances of `n` replicas behave: in four seeds of five the faulty replicas'
    /// alone are bad, in the others anybody's are, two pairs that speak differently among them.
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

/// Whose instances may be bad, as far as it is known: for what holds while no more than f are.
#[derive(Clone, Debug, Default)]
pub struct InstanceHealth {
    n: u16,
    f: usize,
    faults: BTreeMap<ReplicaId, InstanceFault>,
    faulty: BTreeSet<ReplicaId>,
    /// Those that could not be fed, because a disk could not be read.
    unrestored: BTreeSet<ReplicaId>,
}

impl InstanceHealth {
    /// That of a plan. Whatever a faulty replica's instance is, its reports are not to be counted
    /// on.
    #[must_use]
    pub fn of(plan: &Plan) -> Self {
        let faults = plan.instances.iter().flat_map(|instances| instances.faults.clone()).collect();
        let faulty = plan.roles.faulty.iter().chain(plan.roles.byzantine.keys());
        let faulty = faulty.chain(&plan.roles.twins).copied().collect();
        Self { n: plan.n, f: plan.faults_max(), faults, faulty, unrestored: BTreeSet::new() }
    }

    /// An instance could not be fed.
    pub fn mark_unrestored(&mut self, owner: ReplicaId) {
        self.unrestored.insert(owner);
    }

    /// Whether nothing can be said of a replica's answers.
    #[must_use]
    pub fn is_bad(&self, owner: ReplicaId) -> bool {
        self.faults.contains_key(&owner)
            || self.faulty.contains(&owner)
            || self.unrestored.contains(&owner)
    }

    /// What answers may be, with so many bad instances.
    #[must_use]
    pub fn tolerance(&self) -> Tolerance {
        let f = self.f;
        let bad = (0..self.n).map(ReplicaId).filter(|it| self.is_bad(*it)).count();
        let shares = |fault: &InstanceFault| fault.can_agree_on_wrong_answer();
        let wrong =
            |it: &ReplicaId| self.faulty.contains(it) || self.faults.get(it).is_some_and(shares);
        let wrong = (0..self.n).map(ReplicaId).filter(wrong).count();
        // With trusted counters a bad instance and a late report are enough.
        let has_small_quorum = usize::from(self.n) <= 3 * f;
        Tolerance { no_agreement: bad > f || has_small_quorum && bad > 0, wrong_answers: wrong > f }
    }
}

/// What an instance came to with the calls of a slot.
#[derive(Debug)]
pub struct CallResult {
    /// A response or nothing for each call.
    pub answers: Vec<Option<Response>>,
    /// When all of them are there.
    pub at: Time,
    /// What it did on the way, by name.
    pub injected: Vec<&'static str>,
    /// Whether the log did not give what stands before the calls.
    pub restore_failed: bool,
}

/// What a log has at a place.
#[derive(Debug)]
pub enum LogLookup {
    /// This.
    Item(Box<LogItem>),
    /// Nothing yet.
    PastEnd,
    /// The disk does not give it.
    Unreadable,
}

/// How an instance that takes turns is just now.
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
    /// Whether it holds the state before that entry.
    in_sync: bool,
    /// The slot that it was given last, and of which it does not know what was agreed.
    pending_slot: Option<Slot>,
    busy_until: Time,
    phase: (Phase, u64),
}

impl std::fmt::Debug for SimulatedInstance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { fault, next, in_sync, pending_slot, .. } = self;
        write!(f, "ServiceCopy({fault:?}, next {next}, in step {in_sync}, given {pending_slot:?})")
    }
}

impl SimulatedInstance {
    /// One that was never started.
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

    /// Its replica's process starts: what the instance went through meanwhile, nobody knows.
    pub fn begin_incarnation(&mut self) {
        (self.in_sync, self.pending_slot) = (false, None);
        self.busy_until = Time::default();
    }

    /// What was agreed about a slot. It says something about this instance only where this process
    /// gave it the slot.
    pub fn agreed(&mut self, slot: Slot, kept_up: &[bool]) {
        if self.pending_slot == Some(slot) {
            self.pending_slot = None;
            self.in_sync &= kept_up.iter().all(|kept| *kept);
        }
    }

    /// Executes a slot's calls, after what the log has before them.
    pub fn call(
        &mut self,
        cluster: &Cluster,
        now: Time,
        slot: Slot,
        calls: &[Call],
        log: impl Fn(Index) -> LogLookup,
    ) -> CallResult {
        // Nobody said what became of the slot before: perhaps it was agreed on otherwise.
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
            // It dies before it answers, but after it did what was asked.
            down = position >= dies_at;
            let answer = self.apply_fault(answer, cluster, &mut result);
            result.answers.push(Some(answer).filter(|_| !down));
        }
        // One that gave no answer may have executed the call, or not.
        self.in_sync &= !down;
        self.busy_until = result.at;
        result
    }

    /// Whether it answers nothing this time.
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

    /// Brings it to the state before the first call; `false` if the log does not tell.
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
                // What stands between belongs to the same slot, and no instance executes it.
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

    /// The answer as it leaves the instance.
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
