//! Sends single calls to the instance, through layer 2 if there is one, while the disk has room.

use super::{history::CallHistory, kind::InstanceKind};
use crate::{
    call::instance::{NoAnswer, SLOW_TIMEOUT_FACTOR, ServiceInstance},
    layer2::{Unbatcher, batch_answers::BatchAnswers, finish_entry},
    status::{full_disk::is_server_error, metrics::InstanceMetrics, state_loss::StateLoss},
};
use quorate_ledger::Disk;
use quorate_replica::instance::{CallFailure, CallLog as _, InstanceTracker};
use quorate_system::{locked, room::Room};
use quorate_types::{Call, Response};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tracing::warn;

/// The way to the instance.
pub(super) struct Caller {
    pub(super) instance: ServiceInstance,
    pub(super) layer2: Option<Unbatcher>,
    /// The answers to the requests of the last batch of layer 2.
    pub(super) batch_answers: BatchAnswers,
    /// The free space before the last call, or why that call was withheld.
    room: Result<Room, StateLoss>,
    metrics: Arc<InstanceMetrics>,
}

/// The instance that gets a call, and what is known of its state.
pub(super) struct Target<'a, D> {
    pub(super) kind: &'a mut InstanceKind<D>,
    pub(super) tracker: &'a mut InstanceTracker,
    pub(super) history: &'a CallHistory<D>,
}

impl Caller {
    pub(super) fn new(
        instance: ServiceInstance,
        layer2: Option<Unbatcher>,
        metrics: Arc<InstanceMetrics>,
    ) -> Self {
        let batch_answers = BatchAnswers::default();
        Self { instance, layer2, batch_answers, room: Ok(Room::UNKNOWN), metrics }
    }

    /// Returns why the last call or save was withheld, if it was.
    pub(super) fn lack_of_room(&self) -> Option<&StateLoss> {
        self.room.as_ref().err()
    }

    /// Executes a call for which a client waits, and reports it if it is slow.
    pub(super) async fn execute_for_client<D: Disk>(
        &mut self,
        call: &Call,
        target: Target<'_, D>,
    ) -> Result<Response, StateLoss> {
        let factor =
            if target.tracker.waits_longer(&call.request) { SLOW_TIMEOUT_FACTOR } else { 1 };
        target.kind.set_live(true).await;
        let began = Instant::now();
        let answer = self.execute(call, factor, target).await?;
        let has_failed = if self.layer2.is_some() {
            self.batch_answers.has_server_error()
        } else {
            is_server_error(&answer)
        };
        if has_failed {
            self.check_room()?;
        }
        // A batch of layer 2 has the timeout for each of its requests.
        if self.layer2.is_none() && factor > 1 && began.elapsed() > self.instance.call_timeout() {
            self.metrics.slow_calls.inc();
            let entry = call.index.0;
            let ms = began.elapsed().as_millis();
            warn!(entry, ms, code = "copy-slow", "a slow request has delayed all others");
        }
        Ok(answer)
    }

    /// Sends a call to the instance. `factor` multiplies the call timeout.
    pub(super) async fn execute<D: Disk>(
        &mut self,
        call: &Call,
        factor: u32,
        Target { kind, tracker, history }: Target<'_, D>,
    ) -> Result<Response, StateLoss> {
        self.check_margin()?;
        // A replay waits for background work and timers too.
        let began = Instant::now();
        let mut timer_time = Duration::ZERO;
        if let Some(program) = kind.program_mut()
            && self.layer2.is_none()
        {
            if let Some(exit) = program.process.try_wait() {
                return Err(StateLoss::Program(exit));
            }
            if locked(&self.metrics.first.lessons).pacing.has_differed() {
                program.process.replay_in_real_time();
            }
            let before = program.process.timer_time();
            self.instance.announce(&mut program.process, call).await;
            timer_time = program.process.timer_time().saturating_sub(before);
        }
        kind.check_same(&self.instance, tracker)?;
        self.metrics.calls.inc();
        let result = match &mut self.layer2 {
            None => self.instance.call_scaled(call, factor).await,
            Some(layer2) => {
                tracker.mark_executed();
                for index in layer2.missed(call.index.min(history.end())) {
                    history.item(index)?.exchange.iter().for_each(|it| layer2.observe(it));
                }
                let entry = layer2.begin(call);
                let mut program =
                    if entry.next_call().is_some() { kind.program_mut() } else { None };
                if let Some(program) = &mut program {
                    let prepared = program.prepare_call(&mut self.instance).await;
                    prepared.inspect_err(|_error| self.metrics.failures.inc())?;
                }
                let process = program.map(|program| &mut program.process);
                let answers = &mut self.batch_answers;
                finish_entry(entry, &mut self.instance, process, factor, answers).await
            }
        };
        // A sequencer has promised the answers of a batch already.
        let has_failed = self.layer2.is_none() && result.as_ref().is_ok_and(is_server_error);
        if let Some(program) = kind.program_mut()
            && let Some(error) = program.process.find_ended_image(has_failed).await
        {
            self.metrics.failures.inc();
            return Err(StateLoss::Crashed { index: call.index, error });
        }
        match result {
            Ok(answer) => {
                tracker.mark_executed();
                self.metrics.add_replay_time(began.elapsed().saturating_sub(timer_time));
                if let Some(program) = kind.program_mut()
                    && self.layer2.is_none()
                {
                    program.mark_called();
                    locked(&self.metrics.first.failed_calls).on_answer(call.index);
                }
                self.metrics.disk.check_after().and(Ok(answer))
            }
            Err(error) => {
                self.metrics.failures.inc();
                let process = kind.program_mut().map(|program| &mut program.process);
                Err(StateLoss::of_call(call.index, error, process).await)
            }
        }
    }

    /// Withholds a call or a save while the disk lacks its margin.
    pub(super) fn check_margin(&mut self) -> Result<(), StateLoss> {
        let room = self.metrics.disk.check_before();
        if self.room.is_ok()
            && let Err(reason) = &room
        {
            warn!(%reason, code = reason.code(), "the instance waits for room");
        }
        self.room = room;
        self.room.clone().map(drop)
    }

    /// Blames the disk for the last call's failure, if it was full before or after that call.
    pub(super) fn check_room(&self) -> Result<(), StateLoss> {
        self.metrics.disk.check_failure(self.room.clone()?)
    }

    /// Says what a failed call means for the instance's state.
    pub(super) fn failure(&self, loss: &StateLoss) -> CallFailure {
        match loss {
            StateLoss::Call { error: NoAnswer::Unreachable(_), .. } => CallFailure::Unsent,
            StateLoss::Call { error: NoAnswer::TimedOut(_), .. } if !self.instance.is_stuck() => {
                CallFailure::Late
            }
            StateLoss::NoRoom(_) => CallFailure::Withheld,
            _ => CallFailure::Other,
        }
    }
}
