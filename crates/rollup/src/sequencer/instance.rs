//! The sequencer's instance of a program.
//!
//! An instance is slow and cannot undo a request, so the chain does not wait for it. Each record
//! carries a claim, and the instance executes the records later and compares its answers.
//!
//! - The leader calls its instance *before* a request gets a position. So a request that crashes
//!   the instance is never ordered.
//! - The standby seals the outcomes that its instance confirmed. For other records it seals only
//!   the order, and their clients wait for the quorum.
//! - An instance that executed a request which is not in the chain restarts, and replays the
//!   records since its last switch.

use super::{
    Role, Sequencer, not_leading, offers::Expiry, repair::Repair, replay::Replay,
    unconfirmed::Unconfirmed,
};
use crate::{
    answers::CachedAnswer,
    chain::ChainPoint,
    execute::Placement,
    port::{Effect, InstanceEvent, InstanceJob, InstanceProblem, Ticket},
    record::RequestId,
    units::{LocalTime, Position},
};
use quorate_types::{Call, Digest, Index, Refusal, Request, Response};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

/// The most client requests that wait for the instance, and how long each may wait.
const WAITING_MAX: usize = 1_024;
const WAIT_TIMEOUT_MS: u64 = 10_000;

/// How long the standby waits for its instance before it seals only the order.
const CONFIRM_TIMEOUT_MS: u64 = 500;

/// The shortest time between two restores for answers that the quorum did not confirm.
const RESTORE_INTERVAL_MS: u64 = 60_000;
/// The pause after a failed start doubles from the first value to the second.
const START_PAUSE_MS: (u64, u64) = (250, 2_000);
/// The time after which an instance that is not in step counts as down.
pub(super) const DOWN_MS: u64 = 2_000;
/// The code of a program whose files this sequencer lacks.
const DEPLOY_MISSING: &str = "deploy-missing";

/// The origin of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    /// A waiting client.
    Client(Ticket),
    /// A record that was rolled back.
    Offer(Expiry),
    /// This entry of the base layer's log.
    Forced(Index),
}

/// The state of the program's instance.
#[derive(Debug)]
pub(super) struct Instance {
    /// The first position that it has not executed, or `None` if its state is unknown.
    pub(super) executed: Option<Position>,
    /// The position from which it starts, with the files that it kept.
    pub(super) kept: Position,
    version: Option<Digest>,
    /// The reason why the last start failed. The instance then passes only records without a call.
    problem: Option<InstanceProblem>,
    /// The earliest time for another start, and the pause that led to it.
    start_after: (LocalTime, u64),
    /// When the instance was last in step. `None` before the first input.
    in_step_at: Option<LocalTime>,
    /// When its last start ended.
    started_at: LocalTime,
    pub(super) job: Option<Job>,
    /// The requests that have no position yet, each with its arrival time.
    waiting: VecDeque<(Source, Request, LocalTime)>,
    /// The decided deployments that have no position yet, by their log entries.
    pub(super) deployments: BTreeMap<Index, Request>,
    /// The positions in the tail at which its answer differed from the claim.
    mismatches: BTreeSet<Position>,
    /// The earliest time at which an unconfirmed answer may cause another restore.
    restore_after: LocalTime,
    pub(super) replay: Replay,
    pub(super) repair: Repair,
    pub(super) unconfirmed: Unconfirmed,
}

/// The status of a sequencer's instance, for operators.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InstanceStatus {
    /// Whether it runs, and has executed all final records.
    pub is_in_step: bool,
    /// Whether it has not been in step for so long that a leader would yield.
    pub is_down: bool,
    /// The first position that it has not executed, if its state is known.
    pub next: Option<u64>,
    /// The version of the program.
    pub version: Option<Digest>,
    /// The reason why the program does not serve.
    pub problem: Option<InstanceProblem>,
    /// Whether it knows of a decided version that has not begun here.
    pub is_deployment_pending: bool,
    /// How many of its answers as the leader the replicas have not confirmed since its start.
    pub unconfirmed: u64,
}

impl Instance {
    pub(super) fn new(replay: Replay) -> Self {
        Self {
            executed: None,
            kept: Position(0),
            version: None,
            problem: None,
            start_after: (LocalTime(0), 0),
            in_step_at: None,
            started_at: LocalTime(0),
            job: None,
            waiting: VecDeque::new(),
            deployments: BTreeMap::new(),
            mismatches: BTreeSet::new(),
            restore_after: LocalTime(0),
            replay,
            repair: Repair::default(),
            unconfirmed: Unconfirmed::default(),
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    /// Forces a restart before the next call.
    pub(super) fn restore(&mut self) {
        self.executed = None;
    }

    /// Forces a restart if the instance got a record at `next` or later.
    pub(super) fn roll_back(&mut self, next: Position) {
        let in_flight = u64::from(matches!(self.job, Some(Job::Replay(_))));
        self.executed = self.executed.filter(|executed| *executed + in_flight <= next);
    }

    /// Whether the sequencer lacks the files of the version that must run.
    pub(super) fn lacks_version(&self) -> bool {
        self.problem.as_ref().is_some_and(|problem| problem.code == DEPLOY_MISSING)
    }

    /// Whether the instance executes a request that has no position yet.
    pub(super) fn is_ahead(&self) -> bool {
        matches!(self.job, Some(Job::Ahead(..)))
    }
}

#[derive(Debug)]
pub(super) enum Job {
    Restart,
    Switch,
    /// Executes a record.
    Replay(Call),
    /// Executes a request before it gets the position after this point.
    Ahead(Call, Source, ChainPoint),
}

impl Sequencer {
    /// Queues a request for the instance.
    pub(super) fn enqueue(&mut self, source: Source, request: Request) {
        if matches!(source, Source::Client(_)) && !self.instance.has_room() {
            return self.refuse(source, request, busy());
        }
        self.instance.waiting.push_back((source, request, self.cx.now));
    }

    fn refuse(&mut self, source: Source, request: Request, refusal: Refusal) {
        match source {
            Source::Client(ticket) => self.cx.effects.push(Effect::Answer(ticket, Err(refusal))),
            Source::Offer(expiry) => self.offers.push(request, expiry),
            Source::Forced(entry) => _ = self.forced.remove(&entry),
        }
    }

    /// Gives the instance its next job if it is idle.
    pub(super) fn drive_instance(&mut self) {
        if !self.tail.chain().executor.is_program() {
            return;
        }
        let (leads, now) = (self.role == Role::Leading, self.cx.now);
        while let Some(&(.., since)) = self.instance.waiting.front()
            && (!leads || now - since > WAIT_TIMEOUT_MS)
            && let Some((source, request, _)) = self.instance.waiting.pop_front()
        {
            self.refuse(source, request, if leads { busy() } else { not_leading() });
        }
        self.instance.replay.ask_acceptance(now, &mut self.cx.effects);
        self.order_deployment();
        self.drive_repair();
        while self.instance.job.is_none()
            && !self.instance.replay.has_difference()
            && self.step_instance()
        {}
        self.advance_checkpoint();
        if self.is_in_step() || self.instance.in_step_at.is_none() {
            self.instance.in_step_at = Some(now);
        }
    }

    /// Starts the idle instance's next job, or passes a record. Returns whether to continue.
    fn step_instance(&mut self) -> bool {
        let Some(next) = self.instance.executed else { return self.restart_instance() };
        // The kept files continue the base layer's chain, so this chain must have reached them.
        if self.instance.kept > self.tail.settled() || !self.prepare_history(next) {
            return false;
        }
        if next > self.instance.kept && self.instance_chain().switch_after(next - 1) == Some(next) {
            self.switch_if_final(next);
            return false;
        }
        let (has_record, call) =
            (next < self.instance_chain().tip().next, self.instance_chain().call(next));
        if has_record && call.is_none() {
            self.instance.executed = Some(next + 1);
            return true;
        }
        if self.instance.problem.is_some() {
            return self.cx.now >= self.instance.start_after.0 && self.restart_instance();
        }
        if !self.instance.replay.is_ready(self.cx.now) {
            return false;
        }
        if next >= self.tail.settled() {
            self.instance.replay.note_progress(self.tail.settled());
        }
        if let Some(call) = call {
            self.start_job(Job::Replay(call.clone()), InstanceJob::Call { call, is_ahead: false });
            return false;
        }
        // The quorum has yet to decide whether the instance or the claim is wrong.
        let is_undecided = self.instance.mismatches.range(self.tail.settled()..).next().is_some();
        let yields = self.base.is_paired() && self.instance.unconfirmed.pauses(self.cx.now);
        if is_undecided || yields || self.instance.repair.is_running() {
            return false;
        }
        let Some((source, request, _)) = self.instance.waiting.pop_front() else { return false };
        self.call_ahead(source, request);
        true
    }

    /// Returns `false`, because the instance is busy afterwards.
    fn restart_instance(&mut self) -> bool {
        self.instance.executed = None;
        self.start_job(Job::Restart, InstanceJob::Restart);
        false
    }

    pub(super) fn start_job(&mut self, job: Job, effect: InstanceJob) {
        self.instance.job = Some(job);
        self.cx.effects.push(Effect::Instance(effect));
    }

    /// Whether the instance runs, and has executed all final records.
    fn is_in_step(&self) -> bool {
        let Instance { executed, problem, replay, repair, .. } = &self.instance;
        problem.is_none()
            && !repair.is_running()
            && replay.is_ready(self.cx.now)
            && executed.is_some_and(|next| next >= self.tail.settled())
    }

    /// Whether the instance is in step, and has run for as long as another must be down. Both start
    /// together at first and at each switch, and the slower one is not down then.
    pub(super) fn is_established(&self) -> bool {
        self.is_in_step() && self.cx.now.since(self.instance.started_at) >= DOWN_MS
    }

    /// How long the instance has not been in step. A Rust service always is.
    pub(super) fn down_ms(&self) -> u64 {
        self.instance.in_step_at.map_or(0, |at| self.cx.now.since(at))
    }

    /// Whether the sequencer must not lead. One that lacks a version first gets time to yield.
    pub(super) fn is_stopped(&self) -> bool {
        self.instance.replay.fatal_difference().is_some()
            || self.instance.lacks_version() && self.down_ms() > 3 * DOWN_MS
    }

    pub(super) fn instance_status(&self) -> Option<InstanceStatus> {
        let is_deployment = |entry| {
            let request = self.fetched.get(&entry);
            request.is_some_and(|it| self.tail.chain().executor.deployed_version(it).is_some())
        };
        self.tail.chain().executor.is_program().then(|| InstanceStatus {
            is_in_step: self.is_in_step() && !self.instance.unconfirmed.is_suspect(self.cx.now),
            unconfirmed: self.instance.unconfirmed.total(),
            is_down: self.down_ms() >= DOWN_MS,
            next: self.instance.executed.map(|next| next.0),
            version: self.instance.version,
            problem: self
                .instance
                .problem
                .clone()
                .or(self.instance.unconfirmed.problem(self.cx.now)),
            is_deployment_pending: !self.instance.deployments.is_empty()
                || self.base.layer().waiting.iter().any(|forced| is_deployment(forced.entry))
                || self.tail.chain().deployments.keys().any(|next| *next > self.instance.kept),
        })
    }

    fn call_ahead(&mut self, source: Source, request: Request) {
        // The same request may have been ordered while this one waited.
        if !self.admit(source, &request) {
            return;
        }
        let at = Placement {
            position: self.tail.next().0,
            time: self.tail.next_time(&self.base, &self.cx),
        };
        if !self.tail.chain().admits(at.time, &request) {
            return self.order(source, request, at.time, None);
        }
        let call = self.tail.chain().executor.call(at, request);
        let job = Job::Ahead(call.clone(), source, self.tail.chain().tip());
        self.start_job(job, InstanceJob::Call { call, is_ahead: true });
    }

    pub(super) fn on_instance(&mut self, event: InstanceEvent) {
        match event {
            InstanceEvent::Restarted { next, version, problem } => {
                self.on_restarted(next, version, problem)
            }
            InstanceEvent::Answered(answer) => self.on_call_answered(answer),
            InstanceEvent::Switched => self.instance.job = None,
            InstanceEvent::Exited => self.instance.restore(),
        }
    }

    fn on_restarted(
        &mut self,
        next: Position,
        version: Option<Digest>,
        problem: Option<InstanceProblem>,
    ) {
        let instance = &mut self.instance;
        let pause = match problem {
            Some(_) => (2 * instance.start_after.1).clamp(START_PAUSE_MS.0, START_PAUSE_MS.1),
            None => 0,
        };
        (instance.executed, instance.kept, instance.job) = (Some(next), next, None);
        (instance.version, instance.start_after) = (version, (self.cx.now + pause, pause));
        instance.mismatches.clear();
        if problem.is_none() {
            instance.replay.begin(self.cx.now);
        }
        (instance.problem, instance.started_at) = (problem, self.cx.now);
    }

    /// Handles the instance's answer, or its failure to answer.
    fn on_call_answered(&mut self, answer: Option<Response>) {
        let executed = self.instance.executed.take();
        match (self.instance.job.take(), answer) {
            (Some(Job::Replay(call)), Some(answer)) => {
                self.instance.executed = executed.map(|position| position + 1);
                if executed.is_some() {
                    self.compare(&call, answer);
                }
            }
            (Some(Job::Ahead(call, source, tip)), Some(answer)) => {
                let request = Request::clone(&call.request);
                let is_trusted =
                    self.role == Role::Leading && !self.instance.replay.has_difference();
                if !is_trusted || executed.is_none() || tip != self.tail.chain().tip() {
                    return self.refuse(source, request, not_leading());
                }
                let result = self.tail.chain().executor.finish_call(&request, answer);
                self.order(source, request, call.time, Some(result));
                self.instance.executed = Some(self.tail.next());
            }
            (Some(Job::Ahead(_, Source::Client(ticket), _)), None) => {
                let detail = "the sequencer's instance gave no answer; nothing was ordered";
                self.cx
                    .effects
                    .push(Effect::Answer(ticket, Err(Refusal::new(502, "copies-silent", detail))));
            }
            // A forced request stays in `forced`, which leaves it to the replicas.
            _ => {}
        }
    }

    fn compare(&mut self, call: &Call, answer: Response) {
        let (position, time, request) = (Position(call.index.0), call.time, &call.request);
        let at = Placement { position: position.0, time };
        let (response, exchange) = self.tail.chain().executor.finish_call(request, answer);
        let leaf = at.outcome(exchange).leaf();
        let Some(record) = self.instance_chain().record(position) else { return };
        let (claimed, chain) = (record.leaf, record.after.chain);
        if claimed != leaf {
            // An overdue request that the replicas executed themselves has no claim.
            let has_claim = claimed != at.outcome(Digest::ZERO).leaf();
            if position >= self.tail.settled() {
                self.instance.mismatches.insert(position);
            } else if has_claim && !self.tail.answers().is_unconfirmed(position) {
                self.instance.replay.note_difference(position);
                let (method, path) = (&request.method, &request.path);
                self.cx.log(format!("position {position} differs: {method} {path:.120}"));
            }
        } else if self.tail.answers().get(position).is_none() {
            let (id, salt) = (RequestId::of(request), request.salt);
            let answer = CachedAnswer { id, time, salt, leaf, chain, response, sealed: None };
            self.tail.cache_answer(position, answer);
        }
    }

    /// Whether the instance has yet to execute a position.
    pub(super) fn is_unexecuted(&self, position: Position) -> bool {
        self.tail.chain().executor.is_program()
            && self.instance.executed.is_none_or(|next| next <= position)
    }

    /// Whether the instance gave the claimed answers. Returns `None` while they are still awaited.
    pub(super) fn confirms(&self, positions: Range<Position>, since: LocalTime) -> Option<bool> {
        if positions.is_empty() {
            return Some(true);
        }
        if self.instance.replay.has_difference() {
            return Some(false);
        }
        if self.is_unexecuted(positions.end - 1) {
            let is_late = self.cx.now.since(since) > CONFIRM_TIMEOUT_MS || self.down_ms() > DOWN_MS;
            return is_late.then_some(false);
        }
        let has_mismatch = self.instance.mismatches.range(positions.clone()).next().is_some();
        let mut settled = positions.start.until(positions.end.min(self.tail.settled()));
        Some(!has_mismatch && !settled.any(|position| self.tail.answers().is_unconfirmed(position)))
    }

    /// Compares the instance's verdicts on the claims in a final batch with the quorum's.
    pub(super) fn check_instance(&mut self, positions: Range<Position>, entry: Index) {
        if self.tail.chain().executor.is_program() {
            self.instance.replay.note_batch(positions.start, entry);
            for position in positions.start.until(positions.end) {
                if !self.tail.answers().is_unconfirmed(position) {
                    self.instance.unconfirmed.end_run();
                } else if self.role == Role::Leading {
                    self.instance.unconfirmed.add(self.cx.now);
                }
            }
        }
        let Some(executed) = self.instance.executed else { return };
        let later = self.instance.mismatches.split_off(&positions.end);
        let mismatches = std::mem::replace(&mut self.instance.mismatches, later);
        let confirmed = mismatches
            .range(positions.clone())
            .filter(|position| !self.tail.answers().is_unconfirmed(**position));
        confirmed.for_each(|position| self.instance.replay.note_difference(*position));
        let mut positions =
            positions.start.max(self.instance.kept).until(positions.end.min(executed));
        // The instance matched the claim but the quorum did not. The request may be
        // nondeterministic.
        let differs = |position: &Position| {
            !mismatches.contains(position) && self.tail.answers().is_unconfirmed(*position)
        };
        let Some(position) = positions.find(differs) else { return };
        self.cx.log(format!("the instance's answer at position {position} is not the quorum's"));
        if self.cx.now >= self.instance.restore_after {
            self.instance.restore_after = self.cx.now + RESTORE_INTERVAL_MS;
            self.instance.executed = None;
        } else {
            // The last restore did not help.
            self.suspect_files();
        }
    }
}

pub(super) fn busy() -> Refusal {
    let detail = "the sequencer's instance of the service is busy, or is being restored";
    Refusal::new(503, "layer2-behind", detail).retry_after(1)
}
