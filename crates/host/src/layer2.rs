//! Runs instances on a chain with a layer 2, both for a replica and for a sequencer.

use super::{
    FIRST_INDEX,
    instance::{CallRules, NoAnswer, REPLAY_TIMEOUT_FACTOR, ServiceInstance},
    program::{Program, ProgramPlan},
    worker::{PAUSE_MAX, PAUSE_MIN},
};
use quorate_proof::{ChainRules, Coverage, Policy, receipt::layer_members};
use quorate_replica::was_called;
use quorate_rollup::{
    derive::executed_batch,
    layered::ProgramLayer,
    record::{Record, RecordRequest},
    run::InstanceJob,
};
use quorate_types::{Call, Exchange, Index, Response};
use std::time::Duration;
use tokio::{
    sync::mpsc::Receiver,
    time::{Instant, sleep, sleep_until},
};
use tracing::warn;

/// The number of consecutive unanswered entries after which an overdue request is given up.
const UNANSWERED_MAX: u32 = 3;

/// How many requests of a differing batch are listed for the operator.
const NAMED_MAX: usize = 20;

/// How many times a sequencer's call timeout a replica's instance gets. A request with a soft
/// receipt must not fail because it narrowly times out there.
pub(super) const LAYER2_TIMEOUT_FACTOR: u32 = 3;

/// Turns the call for a log entry into one call to the instance per layer 2 request in it.
#[derive(Debug)]
pub struct Unbatcher {
    layer: ProgramLayer,
    /// The entry after the last one that it was called for.
    next: Index,
    /// The number of entries since then that the instances did not answer.
    unanswered: u32,
}

impl Unbatcher {
    /// Creates an unbatcher at genesis. Returns `None` if the policy has no layer 2.
    #[must_use]
    pub fn of(policy: &Policy, coverage: &Coverage) -> Option<Self> {
        let sequencers = layer_members(policy.text()).ok().filter(|it| !it.is_empty())?;
        let layer = ProgramLayer::new(coverage.clone(), sequencers, policy.clone().into());
        Some(Self { layer, next: FIRST_INDEX, unanswered: 0 })
    }

    /// Returns to genesis, when the instance does.
    pub(super) fn reset(&mut self) {
        self.layer.reset();
        (self.next, self.unanswered) = (FIRST_INDEX, 0);
    }

    /// Returns the entries between the last call and `before`.
    pub(super) fn missed(&self, before: Index) -> impl Iterator<Item = Index> + use<> {
        (self.next.0..before.0).map(Index)
    }

    /// Records an entry for which the unbatcher is not called.
    pub fn observe(&mut self, exchange: &Exchange) {
        let response = &exchange.response;
        let is_first = response.field(quorate_proof::passing::FIRST_ANSWER).is_none();
        if response.status == 502 && is_first && !was_called(ChainRules::NEWEST, exchange) {
            self.unanswered = self.unanswered.saturating_add(1);
        }
    }

    /// Executes an entry. Each request in it gets `timeout_factor` times the call timeout.
    ///
    /// # Errors
    /// [`NoAnswer`]. The states of the unbatcher and of the instance are unknown then.
    pub async fn call(
        &mut self,
        call: &Call,
        instance: &mut ServiceInstance,
        mut program: Option<&mut Program>,
        timeout_factor: u32,
    ) -> Result<Response, NoAnswer> {
        self.next = call.index.next();
        let mut execution =
            self.layer.begin(call, std::mem::take(&mut self.unanswered) >= UNANSWERED_MAX);
        while let Some(call) = execution.next_call() {
            if let Some(program) = &mut program {
                program.begin_request(call.time);
            }
            let answer = instance.call_for_layer2(call, timeout_factor).await?;
            execution.add_answer(answer);
        }
        Ok(execution.finish())
    }
}

/// Lists the clients' requests in an entry's batch, for an operator who judges a difference.
pub(super) fn describe_batch(exchange: &Exchange) -> String {
    let Some(batch) = executed_batch(exchange) else { return String::new() };
    let records = batch.records.iter().filter_map(|bytes| Record::decode_claimed(bytes));
    let named = records.take(NAMED_MAX).map(|(record, _)| match record.request {
        RecordRequest::Inline(request) => format!("{} {:.120}", request.method, request.path),
        RecordRequest::Forced(entry) => format!("the request of entry {entry}"),
    });
    let named = named.collect::<Vec<_>>().join(", ");
    format!("; a batch of {}, which begins with: {named}", batch.records.len())
}

/// Runs a sequencer's instance of a program, until the sequencer closes `jobs`.
pub async fn serve_sequencer(plan: ProgramPlan, rules: CallRules, mut jobs: Receiver<InstanceJob>) {
    /// Limits how often a program that crashes at once is restarted.
    const START_INTERVAL: Duration = Duration::from_secs(1);
    let (mut program, mut instance, mut next_start) = (Program::new(plan), None, Instant::now());
    while let Some(job) = jobs.recv().await {
        match (job, &mut instance) {
            (InstanceJob::Restart(done), _) => {
                sleep_until(next_start).await;
                next_start = Instant::now() + START_INTERVAL;
                instance = Some(start(&mut program, &rules).await);
                let _ = done.send(());
            }
            // If the program has exited, another process may own its port by now.
            (InstanceJob::Call { call, is_ahead, reply }, Some(instance))
                if program.try_wait().is_none() =>
            {
                program.begin_request(call.time);
                let timeout_factor = if is_ahead { 1 } else { REPLAY_TIMEOUT_FACTOR };
                match instance.call_for_layer2(&call, timeout_factor).await {
                    Ok(answer) => _ = reply.send(answer),
                    Err(reason) => {
                        warn!(%reason, code = reason.code(), "the instance must be restored")
                    }
                }
            }
            (InstanceJob::Call { .. }, _) => {
                warn!(code = "program-ended", "the instance must be restored")
            }
        }
    }
    program.stop().await;
}

async fn start(program: &mut Program, rules: &CallRules) -> ServiceInstance {
    let mut pause = PAUSE_MIN;
    loop {
        match program.restart().await {
            Ok(endpoint) => return ServiceInstance::new(endpoint, rules.clone()),
            Err(reason) => {
                warn!(%reason, code = reason.code(), "the service's program did not start")
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}
