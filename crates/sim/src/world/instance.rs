//! The simulated service instance beside each machine.
//!
//! An instance is the key-value service with its own state. As in a node, an [`InstanceTracker`]
//! decides when it is restored from its process's log. A replica that reports the answers of a
//! faulty instance is not Byzantine, so no replica is accused for what its instance does.

mod faults;
mod log;

pub use faults::{InstanceFault, InstanceHealth, Instances, Pace};
pub(crate) use log::ProcessLog;

use crate::world::rng::Rng;
use log::ServiceState;
use quorate_replica::instance::{
    CallFailure, CallLog as _, FIRST_INDEX, HarmlessReads, Hint, InstanceTracker, Mismatch,
    ReplayOrigin, Return, is_last_call_unanswered,
};
use quorate_types::{Call, Index, Response, Slot, Time};
use std::time::Duration;

/// The longest time that a call takes, in milliseconds.
const CALL_MS_MAX: u64 = 20;

/// The same for a slow instance. It is below the host's timeout.
const SLOW_MS_MAX: u64 = 1_500;

/// The time to replay one entry.
const REPLAY_TIME: Duration = Duration::from_micros(100);

/// How long calls wait for an instance that is being restored, as in the host.
const CALL_WAIT_MAX: Duration = Duration::from_secs(10);

/// In an outage, an instance crashes at its first call from this entry on.
const OUTAGE_ENTRY: Index = Index(5);

/// The longest phase, in slots.
const PHASE_SLOTS_MAX: u64 = 6;

/// The result of passing a slot's calls to an instance.
#[derive(Debug, Default)]
pub struct CallResult {
    /// One response or `None` per call.
    pub answers: Vec<Option<Response>>,
    /// When the last answer is ready.
    pub at: Time,
    /// The names of the faults and restores that occurred.
    pub injected: Vec<&'static str>,
    /// Whether the entries before the calls could not be read.
    pub restore_failed: bool,
    /// Whether the instance began the slot with the state that the log implies, if that was
    /// checked.
    pub had_implied_state: Option<bool>,
    /// Set if the instance has no answers yet, because it waits for partners.
    pub returned: Option<Return>,
}

/// The current phase of an instance with [`InstanceFault::ByTurns`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Phase {
    #[default]
    Healthy,
    Slow,
    Silent(CallFailure),
}

/// The instance beside one machine.
pub struct SimulatedInstance {
    fault: Option<InstanceFault>,
    rng: Rng,
    counts_reads: bool,
    state: ServiceState,
    tracker: InstanceTracker,
    /// The latest agreed slot, and whether the instance kept up. The tracker learns of it with the
    /// next call, when the log has that slot.
    agreed: Option<(Slot, bool)>,
    /// The state that the log implies before an entry. Only the check uses it.
    implied: (ServiceState, Index),
    /// The state from which the held answers came. Only the check uses it.
    before_held: ServiceState,
    busy_until: Time,
    phase: (Phase, u64),
    pace: Pace,
    has_crash_ahead: bool,
    /// When the restore that has begun will end.
    restored_at: Option<Time>,
    /// Whether calls have waited for that restore until their deadline.
    has_expired: bool,
    /// The calls that wait for partners.
    waiting: Option<(Slot, Vec<Call>)>,
    /// Whether it has executed its last slot because it had partners.
    had_partners: bool,
}

fn tracker(counts_reads: bool) -> InstanceTracker {
    let promised = HarmlessReads::Promised { routes: Vec::new(), covers: |_, _| false };
    InstanceTracker::new(if counts_reads { promised } else { HarmlessReads::All })
}

impl SimulatedInstance {
    /// Creates an instance in its initial state.
    #[must_use]
    pub fn new(fault: Option<InstanceFault>, counts_reads: bool, rng: Rng) -> Self {
        Self {
            fault,
            counts_reads,
            rng,
            state: ServiceState::default(),
            tracker: tracker(counts_reads),
            agreed: None,
            implied: (ServiceState::default(), FIRST_INDEX),
            before_held: ServiceState::default(),
            busy_until: Time::default(),
            phase: (Phase::Healthy, 0),
            pace: Pace::default(),
            has_crash_ahead: false,
            restored_at: None,
            has_expired: false,
            waiting: None,
            had_partners: false,
        }
    }

    /// With a pace, the instance takes part in an outage.
    #[must_use]
    pub fn with_outage(self, pace: Option<Pace>) -> Self {
        Self { pace: pace.unwrap_or_default(), has_crash_ahead: pace.is_some(), ..self }
    }

    /// Marks the state as unknown, because the replica's process has restarted.
    pub fn begin_incarnation(&mut self) {
        (self.tracker, self.agreed) = (tracker(self.counts_reads), None);
        self.tracker.mark_lost();
        self.busy_until = Time::default();
        self.restored_at = None;
        self.waiting = None;
    }

    /// Takes a slot's outcome.
    pub fn agreed(&mut self, slot: Slot, kept_up: &[bool]) {
        self.agreed = Some((slot, kept_up.iter().all(|kept| *kept)));
    }

    /// Executes a slot's calls, after replaying the log entries before them.
    pub(crate) fn call(
        &mut self,
        now: Time,
        slot: Slot,
        calls: &[Call],
        log: &ProcessLog,
    ) -> CallResult {
        let mut result = CallResult { at: now.max(self.busy_until), ..CallResult::default() };
        self.waiting = None;
        let agreed = self.agreed.take();
        let mismatch =
            agreed.and_then(|(slot, kept_up)| self.tracker.on_agreed(slot, kept_up, log));
        let mismatch = self.tracker.check_served(log).or(mismatch);
        if std::mem::take(&mut self.had_partners) && mismatch == Some(Mismatch::ExecutedAlone) {
            result.injected.push("copy-left-alone");
        }
        if let Ok(Some(answers)) = self.tracker.release(slot, calls) {
            let state = std::mem::take(&mut self.before_held);
            let had_implied_state =
                calls.first().and_then(|first| self.is_implied(&state, first.index, log));
            return CallResult { answers, had_implied_state, ..result };
        }
        // Starts before the outage take no time, so that one request crashes all instances.
        if self.tracker.is_lost() && !self.has_crash_ahead {
            let restored_at = *self.restored_at.get_or_insert(result.at.plus(self.pace.restore()));
            if !self.pace.restore().is_zero() && restored_at > now.plus(CALL_WAIT_MAX) {
                let is_in_the_way = self.has_expired && !is_last_call_unanswered(log);
                let at = if is_in_the_way { now } else { now.plus(CALL_WAIT_MAX) };
                self.has_expired = true;
                return CallResult { answers: vec![None; calls.len()], at, ..result };
            }
            self.has_expired = false;
            result.at = result.at.max(restored_at);
        }
        let silence = self.advance_phase(&mut result);
        if let Some(first) = calls.first() {
            match self.catch_up(first.index, silence, log, &mut result) {
                Err(failure) => self.tracker.fail(failure),
                Ok(()) if silence.is_none() && self.tracker.needs_partners(log) => {
                    result.injected.push("copy-returned");
                    self.busy_until = result.at;
                    self.waiting = Some((slot, calls.to_vec()));
                    return CallResult { returned: Some(self.tracker.announce(slot)), ..result };
                }
                // It has executed the slot ahead, and the log has confirmed that already.
                Ok(()) if self.tracker.has_passed(first.index) => {}
                Ok(()) => {
                    result.had_implied_state = self.has_implied_state(first.index, log);
                    self.serve(slot, calls, silence, log, &mut result);
                }
            }
        }
        self.finish(calls, &mut result);
        result
    }

    /// Executes the calls that have waited for partners, or gives up on them.
    pub(crate) fn resume(
        &mut self,
        now: Time,
        slot: Slot,
        may_execute: bool,
        log: &ProcessLog,
    ) -> Option<CallResult> {
        let (_, calls) = self.waiting.take_if(|(waiting, _)| *waiting == slot)?;
        let mut result = CallResult { at: now.max(self.busy_until), ..CallResult::default() };
        if !may_execute {
            return Some(CallResult { answers: vec![None; calls.len()], ..result });
        }
        self.had_partners = true;
        result.had_implied_state = self.has_implied_state(calls.first()?.index, log);
        self.serve(slot, &calls, None, log, &mut result);
        self.finish(&calls, &mut result);
        Some(result)
    }

    /// Executes a hint's calls if the tracker allows that. Returns the names of what occurred.
    pub(crate) fn call_ahead(
        &mut self,
        now: Time,
        hint: Hint,
        log: &ProcessLog,
    ) -> Vec<&'static str> {
        let Some(before) = self.tracker.begin_ahead(&hint) else { return Vec::new() };
        let (at, injected) = (now.max(self.busy_until), vec!["copy-ahead"]);
        let mut result = CallResult { at, injected, ..CallResult::default() };
        self.before_held = self.state.clone();
        let silence = self.advance_phase(&mut result);
        self.serve(hint.slot, &hint.calls, silence, log, &mut result);
        self.finish(&hint.calls, &mut result);
        self.tracker.hold(before, hint, result.answers);
        result.injected
    }

    /// Completes a slot's answers, and adds the time of its calls.
    fn finish(&mut self, calls: &[Call], result: &mut CallResult) {
        self.tracker.check_invariants();
        result.answers.resize(calls.len(), None);
        let ms_max = if self.phase.0 == Phase::Slow { SLOW_MS_MAX } else { CALL_MS_MAX };
        let ms = calls.iter().map(|_| self.rng.range(1, ms_max)).sum::<u64>() + self.pace.slot_ms;
        result.at = result.at.plus(Duration::from_millis(ms));
        self.busy_until = result.at;
    }

    fn serve(
        &mut self,
        slot: Slot,
        calls: &[Call],
        silence: Option<CallFailure>,
        log: &ProcessLog,
        result: &mut CallResult,
    ) {
        if self.decides_to(InstanceFault::Forgets, 150, result) {
            self.state = ServiceState::default();
        }
        let dies = self.decides_to(InstanceFault::Dies, 150, result);
        let dies_at = dies.then(|| self.rng.below(calls.len() as u64));
        let mut served = self.tracker.begin_slot(slot, calls);
        for (position, call) in (0..).zip(calls) {
            if self.tracker.has_passed(call.index) {
                break;
            }
            // It crashes after executing the call, but before answering.
            let answer = silence.is_none().then(|| log.execute(call, &mut self.state));
            let is_late =
                call.seed.0[0] < 32 && self.decides_to(InstanceFault::Late, 1_000, result);
            let has_crashed = self.has_crash_ahead && call.index >= OUTAGE_ENTRY;
            self.has_crash_ahead &= !has_crashed;
            let failure =
                if is_late && !has_crashed { CallFailure::Late } else { CallFailure::Other };
            if let Some(answer) = answer
                && !is_late
                && !has_crashed
                && dies_at != Some(position)
            {
                let answer = self.apply_fault(answer, log.rules.body_max, result);
                self.tracker.mark_executed();
                self.tracker.on_answer(&mut served, call, answer.clone());
                result.answers.push(Some(answer));
            } else if self.tracker.on_no_answer(&mut served, call, silence.unwrap_or(failure)) {
                result.answers.push(None);
            } else {
                break;
            }
        }
        self.tracker.end_slot(served);
    }

    /// Advances the phase by one slot, and returns how its calls fail if the instance is silent.
    fn advance_phase(&mut self, result: &mut CallResult) -> Option<CallFailure> {
        if self.fault == Some(InstanceFault::ByTurns) {
            if self.phase.1 == 0 {
                let phases = [
                    Phase::Healthy,
                    Phase::Slow,
                    Phase::Silent(CallFailure::Late),
                    Phase::Silent(CallFailure::Unsent),
                ];
                let phase = self.rng.pick(&phases).copied().unwrap_or_default();
                self.phase = (phase, self.rng.range(1, PHASE_SLOTS_MAX));
            }
            self.phase.1 -= 1;
            if self.phase.0 != Phase::Healthy {
                result.injected.push(InstanceFault::ByTurns.name());
            }
        }
        match self.phase.0 {
            Phase::Silent(failure) => Some(failure),
            _ => {
                self.decides_to(InstanceFault::Silent, 1_000, result).then_some(CallFailure::Unsent)
            }
        }
    }

    fn decides_to(&mut self, fault: InstanceFault, permille: u64, result: &mut CallResult) -> bool {
        let occurs = self.fault == Some(fault) && self.rng.permille(permille);
        result.injected.extend(occurs.then(|| fault.name()));
        occurs
    }

    /// Restores the instance if it is lost, and replays the log up to the first call.
    fn catch_up(
        &mut self,
        first: Index,
        silence: Option<CallFailure>,
        log: &ProcessLog,
        result: &mut CallResult,
    ) -> Result<(), CallFailure> {
        if !self.tracker.is_lost() && !self.tracker.lags_behind(first, log) {
            return Ok(());
        }
        silence.map_or(Ok(()), Err)?;
        if self.tracker.is_lost() {
            result.injected.push("copy-restored");
            (self.state, self.implied) =
                (ServiceState::default(), (ServiceState::default(), FIRST_INDEX));
            self.tracker.on_restored(ReplayOrigin::Reset, FIRST_INDEX);
        }
        let restore_time = self.restored_at.take().map(|_| self.pace.restore());
        let mut duration = Duration::ZERO;
        while self.tracker.lags_behind(first, log) {
            let was_call = log.replay(self.tracker.next(), &mut self.state);
            result.restore_failed = was_call.is_none();
            if was_call.ok_or(CallFailure::Other)? {
                self.tracker.mark_executed();
            }
            self.tracker.pass(self.tracker.next());
            duration += REPLAY_TIME;
        }
        self.tracker.on_caught_up(duration + restore_time.unwrap_or_default());
        result.at = result.at.plus(duration);
        Ok(())
    }

    fn has_implied_state(&mut self, first: Index, log: &ProcessLog) -> Option<bool> {
        self.is_implied(&self.state.clone(), first, log)
    }

    /// Compares a state with a replay of the log that ignores the tracker. No tracker can know
    /// that an instance has forgotten its state.
    fn is_implied(&mut self, own: &ServiceState, first: Index, log: &ProcessLog) -> Option<bool> {
        if self.fault == Some(InstanceFault::Forgets) {
            return None;
        }
        let (state, next) = &mut self.implied;
        while *next < first.min(log.end()) {
            log.replay(*next, state)?;
            *next = next.next();
        }
        let has_reads = !self.counts_reads || state.reads == own.reads;
        Some(has_reads && state.values.iter().eq(own.values.iter()))
    }

    /// Whether a restart would reach this instance's state. Returns `None` unless it is in step.
    pub(crate) fn survives_restart(&mut self, log: &ProcessLog) -> Option<bool> {
        if self.tracker.is_served_slot_logged(log) {
            self.tracker.check_served(log);
        }
        if !self.tracker.is_settled(log) {
            return None;
        }
        self.implied = (ServiceState::default(), FIRST_INDEX);
        self.has_implied_state(self.tracker.next(), log)
    }

    /// Alters an answer according to the instance's fault.
    fn apply_fault(
        &mut self,
        answer: Response,
        body_max: usize,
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
                    let body = vec![b'x'; body_max + 1];
                    Response::new(200).with_body("text/plain", body)
                }
                false => Response::new(200).with_field("etag", "\"\u{e9}\""),
            };
        }
        answer
    }
}
