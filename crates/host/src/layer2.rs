//! Instances on a chain with a layer 2: behind a replica, and beside a sequencer.

use super::{
    instance::{NoAnswer, REPLAY_TIMEOUT_FACTOR, Rules, ServiceInstance},
    program::{Program, ProgramPlan},
    worker::{PAUSE_MAX, PAUSE_MIN},
};
use quorate_proof::{ChainRules, Coverage, Policy, receipt::layer_members};
use quorate_replica::was_called;
use quorate_rollup::{
    derive::executed,
    layered::Hosted,
    record::{Asked, Record},
    run::InstanceJob,
};
use quorate_types::{Call, Exchange, Index, Response};
use std::time::Duration;
use tokio::{
    sync::mpsc::Receiver,
    time::{Instant, sleep, sleep_until},
};
use tracing::warn;

/// After so many entries in a row that no instance answered, an overdue request is given up.
const UNANSWERED_MAX: u32 = 3;

/// How many requests of a batch with a difference are named.
const NAMED_MAX: usize = 20;

/// How many times a sequencer's time a replica's instance has for a request: what was promised
/// must not fail there by a hair.
pub(super) const LAYER2_TIMEOUT_FACTOR: u32 = 3;

/// Layer 2 before an instance: it is called for an entry of the log, and calls the instance for
/// each request that the entry executes.
#[derive(Debug)]
pub struct Unbatcher {
    hosted: Hosted,
    /// The entry behind the last one that it was called for.
    next: Index,
    /// How many since then the instances did not answer.
    unanswered: u32,
}

impl Unbatcher {
    /// At the beginning of the chain of this policy; none where that has no layer 2.
    #[must_use]
    pub fn of(policy: &Policy, coverage: &Coverage) -> Option<Self> {
        let sequencers = layer_members(policy.text()).ok().filter(|it| !it.is_empty())?;
        let hosted = Hosted::new(coverage.clone(), sequencers, policy.clone().into());
        Some(Self { hosted, next: Index(1), unanswered: 0 })
    }

    /// Goes back to the beginning, as the instance does.
    pub(super) fn reset(&mut self) {
        self.hosted.reset();
        (self.next, self.unanswered) = (Index(1), 0);
    }

    /// The entries before one that it was not called for.
    pub(super) fn missed(&self, before: Index) -> impl Iterator<Item = Index> + use<> {
        (self.next.0..before.0).map(Index)
    }

    /// Takes note of an entry that it is not called for.
    pub fn pass(&mut self, exchange: &Exchange) {
        let response = &exchange.response;
        let is_first = response.field(quorate_proof::passing::FIRST_ANSWER).is_none();
        if response.status == 502 && is_first && !was_called(ChainRules::NEWEST, exchange) {
            self.unanswered = self.unanswered.saturating_add(1);
        }
    }

    /// Executes an entry; each request in it has so many times the instance's usual time.
    ///
    /// # Errors
    /// [`NoAnswer`]: what this and the instance hold is unknown then.
    pub async fn call(
        &mut self,
        call: &Call,
        (instance, mut program): (&mut ServiceInstance, Option<&mut Program>),
        timeout_factor: u32,
    ) -> Result<Response, NoAnswer> {
        self.next = call.index.next();
        let mut execution =
            self.hosted.begin(call, std::mem::take(&mut self.unanswered) >= UNANSWERED_MAX);
        while let Some(call) = execution.next_call() {
            if let Some(program) = &mut program {
                program.begin(call.time);
            }
            let answer = instance.call_for_layer2(call, timeout_factor).await?;
            execution.take(answer);
        }
        Ok(execution.finish())
    }
}

/// The clients' requests in an entry's batch, for an operator who judges a difference in it.
pub(super) fn describe_batch(exchange: &Exchange) -> String {
    let Some(batch) = executed(exchange) else { return String::new() };
    let records = batch.records.iter().filter_map(|bytes| Record::decode_claimed(bytes));
    let named = records.take(NAMED_MAX).map(|(record, _)| match record.asked {
        Asked::Here(request) => format!("{} {:.120}", request.method, request.path),
        Asked::Forced(entry) => format!("the request of entry {entry}"),
    });
    let named = named.collect::<Vec<_>>().join(", ");
    format!("; a batch of {}, which begins with: {named}", batch.records.len())
}

/// Runs a sequencer's instance of a program, for as long as the sequencer has jobs for it.
pub async fn serve_sequencer(plan: ProgramPlan, rules: Rules, mut jobs: Receiver<InstanceJob>) {
    /// A program that dies at once is not started again at once.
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
            // The port of a program that ended may be somebody else's by now.
            (InstanceJob::Call { call, is_first, reply }, Some(instance))
                if program.try_wait().is_none() =>
            {
                program.begin(call.time);
                let timeout_factor = if is_first { 1 } else { REPLAY_TIMEOUT_FACTOR };
                match instance.call_for_layer2(&call, timeout_factor).await {
                    Ok(answer) => _ = reply.send(answer),
                    Err(reason) => {
                        warn!(%reason, code = reason.code(), "the instance is to be restored")
                    }
                }
            }
            (InstanceJob::Call { .. }, _) => {
                warn!(code = "program-ended", "the instance is to be restored")
            }
        }
    }
    program.end().await;
}

async fn start(program: &mut Program, rules: &Rules) -> ServiceInstance {
    let mut pause = PAUSE_MIN;
    loop {
        match program.start_anew().await {
            Ok(endpoint) => return ServiceInstance::new(endpoint, rules.clone()),
            Err(reason) => {
                warn!(%reason, code = reason.code(), "the service's program does not run")
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}
