//! Puts layer 2 in front of a replica's instance of a program.

pub(super) mod batch_answers;
pub(super) mod sequencer_host;

use crate::{
    CallRules, LaterEpochs,
    call::instance::{NoAnswer, ServiceInstance},
    program::Program,
};
use batch_answers::BatchAnswers;
use quorate_proof::{ChainRules, PolicyChain, receipt::layer_members};
use quorate_replica::{deploy, instance::FIRST_INDEX, was_called};
use quorate_rollup::{
    layered::{PendingEntry, ProgramLayer, Switch},
    units::Position,
};
use quorate_store::states::KeptLayer;
use quorate_types::{Call, Exchange, Index, Request, Response, UnixMillis};
use std::sync::Arc;

/// The number of consecutive unanswered entries after which an overdue request is given up.
const UNANSWERED_MAX: u32 = 3;

/// Turns the call for a log entry into one call to the instance per layer 2 request in it.
#[derive(Debug)]
pub struct Unbatcher {
    layer: ProgramLayer,
    epochs: LaterEpochs,
    /// The entry after the last one that it was called for.
    next: Index,
    /// The number of entries since then that the instances did not answer.
    unanswered: u32,
    /// The entries of the current slot that decided a deployment.
    decided: Vec<(Index, Arc<Request>)>,
}

impl Unbatcher {
    /// Creates an unbatcher at genesis. Returns `None` if the policy has no layer 2.
    #[must_use]
    pub fn of(chain: &PolicyChain, rules: &CallRules) -> Option<Self> {
        let policy = chain.first();
        let epochs = rules.epochs.clone();
        let sequencers = layer_members(policy.text()).ok().filter(|it| !it.is_empty())?;
        let mut layer =
            ProgramLayer::new(rules.coverage.clone(), sequencers, policy.clone().into());
        chain.later().for_each(|(first, policy)| layer.on_epoch(first, policy));
        Some(Self { layer, epochs, next: FIRST_INDEX, unanswered: 0, decided: Vec::new() })
    }

    /// Returns to genesis, when the instance does.
    pub(super) fn reset(&mut self) {
        self.layer.reset();
        self.next = FIRST_INDEX;
        self.unanswered = 0;
        self.decided.clear();
    }

    /// Returns the layer as a switch before this position keeps it.
    pub(super) fn save(&self, position: Position) -> KeptLayer {
        KeptLayer { position, state: self.layer.save() }
    }

    /// Returns to a layer that was kept before the entry `next`. Returns `false` if it is damaged.
    pub(super) fn resume(&mut self, kept: &KeptLayer, next: Index) -> bool {
        self.reset();
        self.next = next;
        self.layer.load(&kept.state)
    }

    /// Looks for the decision on a deployment. Every entry of the log must pass here once.
    pub fn scan(&mut self, entry: Index, exchange: &Exchange) {
        if deploy::decided(ChainRules::NEWEST, exchange).is_some() {
            self.decided.push((entry, Arc::clone(&exchange.request)));
        }
    }

    /// Ends the slot with this agreed time, whose entries were all executed and scanned. Its
    /// deployments join the forced queue only now, because an instance executes a slot's calls
    /// before the log shows what else the slot decided. Returns the switch that is due, if any.
    pub fn end_slot(&mut self, time: UnixMillis) -> Option<Switch> {
        for (entry, request) in self.decided.drain(..) {
            self.layer.add_deployment(entry, &request);
        }
        let switch = self.layer.switch().filter(|switch| switch.slot_time == time)?;
        // An instance that resumes from the kept state knows no earlier entry.
        self.unanswered = 0;
        Some(switch)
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

    /// Executes the rest of an entry.
    ///
    /// # Errors
    /// [`NoAnswer`]. The states of the unbatcher and of the instance are unknown then.
    pub async fn finish(
        entry: PendingEntry<'_>,
        instance: &mut ServiceInstance,
        program: Option<&mut Program>,
    ) -> Result<Response, NoAnswer> {
        finish_entry(entry, instance, program, 1, &mut BatchAnswers::default()).await
    }

    /// Executes the part of an entry that needs no program.
    pub fn begin(&mut self, call: &Call) -> PendingEntry<'_> {
        self.next = call.index.next();
        self.epochs.get().iter().for_each(|it| self.layer.on_epoch(it.first, &it.policy));
        self.layer.begin(call, std::mem::take(&mut self.unanswered) >= UNANSWERED_MAX)
    }
}

/// Sends an entry's calls to the instance, and returns the entry's answer. `answers` gets the
/// instance's own answers.
pub(super) async fn finish_entry(
    mut entry: PendingEntry<'_>,
    instance: &mut ServiceInstance,
    mut program: Option<&mut Program>,
    timeout_factor: u32,
    answers: &mut BatchAnswers,
) -> Result<Response, NoAnswer> {
    answers.clear();
    while let Some(call) = entry.next_call() {
        if let Some(program) = &mut program {
            instance.announce(program, call).await;
        }
        let answer = instance.call_for_layer2(call, timeout_factor).await?;
        answers.add(call, &answer);
        entry.add_answer(answer);
    }
    Ok(entry.finish())
}
