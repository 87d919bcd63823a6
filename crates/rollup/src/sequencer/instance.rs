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
//! - An instance cannot undo a switch, which is a checkpoint or a new version. So it waits there
//!   until the position is final, and the leader orders nothing (rule `switch-at-final-position`).
//!   The kept files then replace all earlier records.

mod history;
mod repair;
pub(super) mod replay;
mod unconfirmed;

use super::{context::Context, offers::Expiry, reader::Reader, refusals::busy, tail::Tail};
use crate::{
    answers::CachedAnswer,
    chain::ChainPoint,
    execute::Placement,
    port::{DerivedRecords, Effect, InstanceEvent, InstanceJob, InstanceProblem, Ticket},
    record::RequestId,
    units::{LocalTime, Position},
};
use history::History;
use quorate_types::{Call, Digest, Index, Refusal, Request, Response};
use repair::Repair;
use replay::{Difference, Replay};
use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
    time::Duration,
};
use unconfirmed::Unconfirmed;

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
const DOWN_MS: u64 = 2_000;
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

/// A request that the instance executed before it had a position.
pub(super) struct AheadAnswer {
    pub(super) source: Source,
    pub(super) call: Call,
    /// `None` if the instance or the chain has changed meanwhile.
    pub(super) response: Option<Response>,
}

/// The state of the program's instance.
#[derive(Debug)]
pub(crate) struct Instance {
    /// The first position that it has not executed, or `None` if its state is unknown.
    executed: Option<Position>,
    /// The position from which it starts, with the files that it kept.
    kept: Position,
    version: Option<Digest>,
    /// The reason why the last start failed. The instance then passes only records without a call.
    problem: Option<InstanceProblem>,
    /// The earliest time for another start, and the pause that led to it.
    start_after: (LocalTime, u64),
    /// When the instance was last in step. `None` before the first input.
    in_step_at: Option<LocalTime>,
    /// When its last start ended.
    started_at: LocalTime,
    job: Option<Job>,
    /// The requests that have no position yet, each with its arrival time.
    waiting: VecDeque<(Source, Request, LocalTime)>,
    /// The positions in the tail at which its answer differed from the claim.
    mismatches: BTreeSet<Position>,
    /// The earliest time at which an unconfirmed answer may cause another restore.
    restore_after: LocalTime,
    replay: Replay,
    repair: Repair,
    unconfirmed: Unconfirmed,
    history: History,
}

/// The status of a sequencer's instance, for operators.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InstanceStatus {
    /// Whether it runs, and has executed all final records.
    pub is_in_step: bool,
    /// Whether it has answered a record differently that is not known to be final yet.
    pub has_mismatch: bool,
    /// The last entry with an accepted difference that it has passed since its start.
    pub accepted: Option<quorate_types::Index>,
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
    pub(super) fn new(start_timeout: Duration) -> Self {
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
            history: History::default(),
            mismatches: BTreeSet::new(),
            restore_after: LocalTime(0),
            replay: Replay::new(start_timeout),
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

    /// Returns the difference once every attempt to replay has failed.
    pub(super) fn fatal_difference(&self) -> Option<Difference> {
        self.replay.fatal_difference()
    }

    pub(super) fn is_repairing(&self) -> bool {
        self.repair.is_running()
    }

    /// Whether the instance runs, and has executed all final records.
    fn is_in_step(&self, tail: &Tail, cx: &Context) -> bool {
        let Instance { executed, problem, replay, repair, .. } = self;
        problem.is_none()
            && !repair.is_running()
            && replay.is_ready(cx.now)
            && executed.is_some_and(|next| next >= tail.settled())
    }

    /// Whether the instance is in step, and has run for as long as another must be down. Both start
    /// together at first and at each switch, and the slower one is not down then.
    pub(super) fn is_established(&self, tail: &Tail, cx: &Context) -> bool {
        self.is_in_step(tail, cx) && cx.now.since(self.started_at) >= DOWN_MS
    }

    /// How long the instance has not been in step. A Rust service always is.
    fn down_ms(&self, cx: &Context) -> u64 {
        self.in_step_at.map_or(0, |at| cx.now.since(at))
    }

    /// Whether the program is down, or seems to be wrong.
    pub(super) fn should_yield(&self, cx: &Context) -> bool {
        self.down_ms(cx) >= DOWN_MS || self.unconfirmed.is_suspect(cx.now)
    }

    /// Whether the sequencer must not lead. One that lacks a version first gets time to yield.
    pub(super) fn is_stopped(&self, cx: &Context) -> bool {
        self.fatal_difference().is_some() || self.lacks_version() && self.down_ms(cx) > 3 * DOWN_MS
    }

    /// Whether the instance has yet to execute a position.
    pub(super) fn is_unexecuted(&self, position: Position, tail: &Tail) -> bool {
        tail.chain().executor.is_program() && self.executed.is_none_or(|next| next <= position)
    }

    pub(super) fn status(
        &self,
        knows_deployment: bool,
        tail: &Tail,
        cx: &Context,
    ) -> Option<InstanceStatus> {
        tail.chain().executor.is_program().then(|| InstanceStatus {
            is_in_step: self.is_in_step(tail, cx) && !self.unconfirmed.is_suspect(cx.now),
            unconfirmed: self.unconfirmed.total(),
            has_mismatch: self.mismatches.range(tail.settled()..).next().is_some(),
            accepted: self.replay.last_accepted(),
            is_down: self.down_ms(cx) >= DOWN_MS,
            next: self.executed.map(|next| next.0),
            version: self.version,
            problem: self.problem.clone().or(self.unconfirmed.problem(cx.now)),
            is_deployment_pending: knows_deployment
                || tail.chain().deployments.keys().any(|next| *next > self.kept),
        })
    }

    /// Queues a request for the instance.
    pub(super) fn enqueue(&mut self, source: Source, request: Request, cx: &mut Context) {
        match source {
            Source::Client(ticket) if !self.has_room() => {
                cx.effects.push(Effect::Answer(ticket, Err(busy())))
            }
            _ => self.waiting.push_back((source, request, cx.now)),
        }
    }

    /// Removes the oldest request if it has waited too long, or if nobody can order it.
    pub(super) fn take_refused(&mut self, leads: bool, cx: &Context) -> Option<(Source, Request)> {
        self.waiting.front().filter(|(.., since)| !leads || cx.now - *since > WAIT_TIMEOUT_MS)?;
        self.waiting.pop_front().map(|(source, request, _)| (source, request))
    }

    fn take_waiting(
        &mut self,
        is_full: bool,
        tail: &Tail,
        base: &Reader,
        cx: &Context,
    ) -> Option<(Source, Request)> {
        // The quorum has yet to decide whether the instance or the claim is wrong.
        let is_undecided = self.mismatches.range(tail.settled()..).next().is_some();
        let yields = base.is_paired() && self.unconfirmed.pauses(cx.now);
        if is_undecided || yields || self.repair.is_running() {
            return None;
        }
        let next = self
            .waiting
            .iter()
            .position(|(source, ..)| !is_full || matches!(source, Source::Forced(_)))?;
        self.waiting.remove(next).map(|(source, request, _)| (source, request))
    }

    pub(super) fn ask_acceptance(&mut self, cx: &mut Context) {
        self.replay.ask_acceptance(cx.now, &mut cx.effects);
    }

    /// Continues a repair of the kept files.
    pub(super) fn check_files(
        &mut self,
        leads: bool,
        tail: &Tail,
        base: &mut Reader,
        cx: &mut Context,
    ) {
        let has_tail = tail.next() > tail.settled() || self.is_ahead();
        self.repair.drive(leads && has_tail, base, cx);
    }

    fn start_job(&mut self, job: Job, effect: InstanceJob, cx: &mut Context) {
        self.job = Some(job);
        cx.effects.push(Effect::Instance(effect));
    }

    /// Executes a request before it gets its position.
    pub(super) fn start_ahead(
        &mut self,
        source: Source,
        request: Request,
        at: Placement,
        tail: &Tail,
        cx: &mut Context,
    ) {
        let call = tail.chain().executor.call(at, request);
        let job = Job::Ahead(call.clone(), source, tail.chain().tip());
        self.start_job(job, InstanceJob::Call { call, is_ahead: true }, cx);
    }

    fn restart(&mut self, cx: &mut Context) -> Progress {
        self.executed = None;
        self.start_job(Job::Restart, InstanceJob::Restart, cx);
        Progress::Waiting
    }

    /// Has the instance keep its files at the switch that it has reached.
    fn switch_if_final(&mut self, next: Position, tail: &Tail, cx: &mut Context) {
        let chain = self.history.chain(tail);
        let Some(point) = chain.point(next).filter(|_| next <= tail.settled()) else { return };
        let job =
            InstanceJob::Switch { next, time: point.time, version: chain.deployment_at(next) };
        self.restore();
        self.start_job(Job::Switch, job, cx);
    }

    /// Starts the idle instance's next job, or passes a record.
    fn step(&mut self, tail: &mut Tail, base: &mut Reader, cx: &mut Context) -> Progress {
        let Some(next) = self.executed else { return self.restart(cx) };
        // The kept files continue the base layer's chain, so this chain must have reached them.
        if self.kept > tail.settled()
            || !self.history.prepare(next, &mut self.replay, tail, base, cx)
        {
            return Progress::Waiting;
        }
        if next > self.kept && self.history.chain(tail).switch_after(next - 1) == Some(next) {
            self.switch_if_final(next, tail, cx);
            return Progress::Waiting;
        }
        let (has_record, call) =
            (next < self.history.chain(tail).tip().next, self.history.chain(tail).call(next));
        if has_record && call.is_none() {
            self.executed = Some(next + 1);
            return Progress::Passed;
        }
        if self.problem.is_some() {
            let is_due = cx.now >= self.start_after.0;
            return if is_due { self.restart(cx) } else { Progress::Waiting };
        }
        if !self.replay.is_ready(cx.now) {
            return Progress::Waiting;
        }
        if next >= tail.settled() {
            self.replay.note_progress(tail.settled());
        }
        if let Some(call) = call {
            self.start_job(
                Job::Replay(call.clone()),
                InstanceJob::Call { call, is_ahead: false },
                cx,
            );
            return Progress::Waiting;
        }
        Progress::AtTip
    }

    /// Gives an idle instance its next job. After the last record, returns a request to order.
    /// A full tail takes only forced ones.
    pub(super) fn advance(
        &mut self,
        is_full: bool,
        tail: &mut Tail,
        base: &mut Reader,
        cx: &mut Context,
    ) -> Option<(Source, Request)> {
        while self.job.is_none() && !self.replay.has_difference() {
            match self.step(tail, base, cx) {
                Progress::Passed => {}
                Progress::Waiting => break,
                Progress::AtTip => return self.take_waiting(is_full, tail, base, cx),
            }
        }
        None
    }

    /// Moves the chain's checkpoint forward if it can, and saves it.
    pub(super) fn advance_checkpoint(&mut self, tail: &mut Tail, base: &Reader, cx: &mut Context) {
        let needed = self.executed.unwrap_or(self.kept);
        if tail.drop_final(needed, self.kept, cx) {
            self.replay.forget_before(needed.min(tail.chain().start.next));
            cx.effects.push(Effect::Checkpoint(Box::new(tail.checkpoint(base))));
        }
    }

    /// Notes whether the instance is in step at the end of an input.
    pub(super) fn note_time(&mut self, tail: &Tail, cx: &Context) {
        if self.is_in_step(tail, cx) || self.in_step_at.is_none() {
            self.in_step_at = Some(cx.now);
        }
    }

    fn on_restarted(
        &mut self,
        next: Position,
        version: Option<Digest>,
        problem: Option<InstanceProblem>,
        cx: &Context,
    ) {
        let pause = match problem {
            Some(_) => (2 * self.start_after.1).clamp(START_PAUSE_MS.0, START_PAUSE_MS.1),
            None => 0,
        };
        (self.executed, self.kept, self.job) = (Some(next), next, None);
        (self.version, self.start_after) = (version, (cx.now + pause, pause));
        self.mismatches.clear();
        if problem.is_none() {
            self.replay.begin(cx.now);
        }
        (self.problem, self.started_at) = (problem, cx.now);
    }

    fn compare(&mut self, call: &Call, answer: Response, tail: &mut Tail, cx: &mut Context) {
        let (position, time, request) = (Position(call.index.0), call.time, &call.request);
        let at = Placement { position: position.0, time };
        let (response, exchange) = tail.chain().executor.finish_call(request, answer);
        let leaf = at.outcome(exchange).leaf();
        let Some(record) = self.history.chain(tail).record(position) else { return };
        let (claimed, chain) = (record.leaf, record.after.chain);
        if claimed != leaf {
            // An overdue request that the replicas executed themselves has no claim.
            let has_claim = claimed != at.outcome(Digest::ZERO).leaf();
            if position >= tail.settled() {
                self.mismatches.insert(position);
            } else if has_claim && !tail.answers().is_unconfirmed(position) {
                self.replay.note_difference(position);
                let (method, path) = (&request.method, &request.path);
                cx.log(format!("position {position} differs: {method} {path:.120}"));
            }
        } else if tail.answers().get(position).is_none() {
            let (id, salt) = (RequestId::of(request), request.salt);
            let answer = CachedAnswer { id, time, salt, leaf, chain, response, sealed: None };
            tail.cache_answer(position, answer);
        }
    }

    /// Handles the instance's answer, or its failure to answer.
    fn on_call_answered(
        &mut self,
        answer: Option<Response>,
        tail: &mut Tail,
        cx: &mut Context,
    ) -> Option<AheadAnswer> {
        let executed = self.executed.take();
        match (self.job.take(), answer) {
            (Some(Job::Replay(call)), Some(answer)) => {
                self.executed = executed.map(|position| position + 1);
                if executed.is_some() {
                    self.compare(&call, answer, tail, cx);
                }
            }
            (Some(Job::Ahead(call, source, tip)), Some(answer)) => {
                let is_trusted = !self.replay.has_difference()
                    && executed.is_some()
                    && tip == tail.chain().tip();
                return Some(AheadAnswer { source, call, response: is_trusted.then_some(answer) });
            }
            (Some(Job::Ahead(_, Source::Client(ticket), _)), None) => {
                let detail = "the sequencer's instance gave no answer; nothing was ordered";
                cx.effects
                    .push(Effect::Answer(ticket, Err(Refusal::new(502, "copies-silent", detail))));
            }
            // A forced request stays in `forced`, which leaves it to the replicas.
            _ => {}
        }
        None
    }

    /// After an answer, the instance restarts unless [`Self::on_ordered`] follows.
    pub(super) fn on_event(
        &mut self,
        event: InstanceEvent,
        tail: &mut Tail,
        cx: &mut Context,
    ) -> Option<AheadAnswer> {
        match event {
            InstanceEvent::Restarted { next, version, problem } => {
                self.on_restarted(next, version, problem, cx)
            }
            InstanceEvent::Answered(answer) => return self.on_call_answered(answer, tail, cx),
            InstanceEvent::Switched => self.job = None,
            InstanceEvent::Exited => self.restore(),
        }
        None
    }

    pub(super) fn on_ordered(&mut self, tail: &Tail) {
        self.executed = Some(tail.next());
    }

    pub(super) fn on_leading(&mut self) {
        self.unconfirmed.end_run();
    }

    /// Restarts from the replicas' files, if the instance needs them.
    pub(super) fn on_install(&mut self, point: ChainPoint) {
        let is_repaired = self.repair.on_fetched(point.next);
        if is_repaired || self.executed.is_none_or(|next| next < point.next) {
            // A program's files came with the state.
            self.restore();
            self.replay.skip_differences();
            // If the checkpoint has passed even this state, the next replay asks for a later one.
            self.history = History::default();
        }
    }

    pub(super) fn on_history(
        &mut self,
        derived: Vec<DerivedRecords>,
        next: Index,
        tail: &mut Tail,
    ) {
        self.history.on_page(derived, next, &mut self.replay, tail);
    }

    pub(super) fn on_acceptance(
        &mut self,
        entry: Index,
        is_accepted: bool,
        tail: &Tail,
        cx: &mut Context,
    ) {
        if !is_accepted && self.replay.differs_in(entry) {
            self.repair.suspect(self.kept, tail, cx);
        }
        if self.replay.on_acceptance(entry, is_accepted, cx) {
            self.restore();
        }
    }

    /// Whether the instance gave the claimed answers. Returns `None` while they are still awaited.
    pub(super) fn confirms(
        &self,
        positions: Range<Position>,
        since: LocalTime,
        tail: &Tail,
        cx: &Context,
    ) -> Option<bool> {
        if positions.is_empty() {
            return Some(true);
        }
        if self.replay.has_difference() {
            return Some(false);
        }
        if self.is_unexecuted(positions.end - 1, tail) {
            let is_late = cx.now.since(since) > CONFIRM_TIMEOUT_MS || self.down_ms(cx) > DOWN_MS;
            return is_late.then_some(false);
        }
        let has_mismatch = self.mismatches.range(positions.clone()).next().is_some();
        let mut settled = positions.start.until(positions.end.min(tail.settled()));
        Some(!has_mismatch && !settled.any(|position| tail.answers().is_unconfirmed(position)))
    }

    /// Compares the instance's verdicts on the claims in a final batch with the quorum's.
    pub(super) fn on_final(
        &mut self,
        positions: Range<Position>,
        entry: Index,
        leads: bool,
        tail: &Tail,
        cx: &mut Context,
    ) {
        if tail.chain().executor.is_program() {
            self.replay.note_batch(positions.start, entry);
            for position in positions.start.until(positions.end) {
                if !tail.answers().is_unconfirmed(position) {
                    self.unconfirmed.end_run();
                } else if leads {
                    let was_suspect = self.unconfirmed.is_suspect(cx.now);
                    self.unconfirmed.add(cx.now);
                    // Its status stops showing this soon after it has yielded.
                    if let Some(it) = self.unconfirmed.problem(cx.now).filter(|_| !was_suspect) {
                        cx.warn(format!(
                            "{}; check its program's version ({})",
                            it.reason, it.code
                        ));
                    }
                }
            }
        }
        let Some(executed) = self.executed else { return };
        let later = self.mismatches.split_off(&positions.end);
        let mismatches = std::mem::replace(&mut self.mismatches, later);
        let confirmed = mismatches
            .range(positions.clone())
            .filter(|position| !tail.answers().is_unconfirmed(**position));
        confirmed.for_each(|position| self.replay.note_difference(*position));
        let mut positions = positions.start.max(self.kept).until(positions.end.min(executed));
        // The instance matched the claim but the quorum did not. The request may be
        // nondeterministic.
        let differs = |position: &Position| {
            !mismatches.contains(position) && tail.answers().is_unconfirmed(*position)
        };
        let Some(position) = positions.find(differs) else { return };
        cx.log(format!("the instance's answer at position {position} is not the quorum's"));
        if cx.now >= self.restore_after {
            self.restore_after = cx.now + RESTORE_INTERVAL_MS;
            self.executed = None;
        } else {
            // The last restore did not help.
            self.repair.suspect(self.kept, tail, cx);
        }
    }

    pub(super) fn check_invariants(&self, tail: &Tail) {
        assert!(self.executed.is_none_or(|next| next >= self.kept), "it runs from its kept files");
        assert!(
            self.mismatches.first().is_none_or(|it| *it >= self.kept),
            "a start forgets mismatches"
        );
        assert!(
            tail.chain().executor.is_program() || self.job.is_none(),
            "only a program gets jobs"
        );
    }
}

/// What one step of an idle instance has led to.
enum Progress {
    /// It passed a record that needs no call.
    Passed,
    Waiting,
    /// It has executed every record.
    AtTip,
}

#[derive(Debug)]
enum Job {
    Restart,
    Switch,
    /// Executes a record.
    Replay(Call),
    /// Executes a request before it gets the position after this point.
    Ahead(Call, Source, ChainPoint),
}
