//! Tells the engine whether it may vote for a proposal.
//!
//! A proposal must pass [`Admission`]. With service instances it must also leave room for outcomes.
//! The instances answer one slot at a time, and that slot may need an ordered outcome. If later
//! slots filled the window, the outcome could not be ordered and the window would never move. So
//! the window above the stable slot has three zones:
//!
//! | slots | what they may hold |
//! |---|---|
//! | the lower half | any batch |
//! | the upper half | only an outcome, and only once all earlier slots are decided |
//! | the last quarter | of those, only the first outcome for an uncertified slot |
//!
//! A backup holds back its verdict on any other proposal until the window moves. Proposals that a
//! view change repeats are exempt, because a quorum has accepted them in their slots.
//!
//! The second rule leaves a view change no gap to fill in the upper half. The third keeps a useless
//! outcome out of the last slot: a replica with all n reports may have executed its slot already.
//! The slot that awaits an outcome is the first of the window, so one free slot is always enough.

use super::{admit::Admission, batch::Batcher, log::Log};
use crate::{
    config::Config,
    outcomes::{Outcomes, outcome},
};
use quorate_protocol::{Effect, Input, Protocol, Verdict};
use quorate_types::{Batch, Digest, Item, Moment, Outcome, QueueUsage, Slot, View};
use std::{collections::BTreeMap, sync::Arc};

/// The engine instance that orders the log's slots. The others are lanes.
const ORDER_INSTANCE: u32 = 0;

/// Judges proposals, and holds back verdicts that must wait.
pub(crate) struct Judge {
    config: Arc<Config>,
    admission: Admission,
    /// The view of the last proposal for each slot.
    judged: BTreeMap<Slot, View>,
    /// For each slot whose proposal holds an outcome: its view, and the slot that it settles.
    outcomes: BTreeMap<Slot, (View, Slot)>,
    held_back: BTreeMap<Slot, Judged>,
}

/// A verdict on a proposal, with what it may have to wait for.
#[derive(Debug)]
struct Judged {
    view: View,
    digest: Digest,
    verdict: Verdict,
    /// The slot that the proposal settles, if it holds only an outcome.
    settles: Option<Slot>,
    /// The slot of the proposal's outcome, if further reports could still change its result.
    inconclusive: Option<Slot>,
}

impl Judge {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        Self {
            admission: Admission::new(&config),
            judged: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            held_back: BTreeMap::new(),
            config,
        }
    }

    /// Answers [`Effect::Judge`] or [`Effect::Vet`]. Returns `None` if the verdict is held back.
    pub(crate) fn answer<P: Protocol<Command = Batch>>(
        &mut self,
        at: Moment,
        request: Effect<P>,
        batcher: &Batcher,
        outcomes: &Outcomes,
        log: &Log,
    ) -> Option<Input<P>> {
        match request {
            Effect::Judge { instance, slot, view, digest, proposal, fresh } => {
                let batch = proposal.as_deref();
                let clock = if fresh {
                    batch.map(|batch| batcher.clock_for(batch, at.clock))
                } else {
                    None
                };
                let verdict = batch.map_or(Verdict::Accepted, |it| self.admission.judge(it, clock));
                if instance == ORDER_INSTANCE
                    && self.config.has_instances
                    && outcomes.is_in_range(slot, log.stable_slot())
                {
                    let judged = self.note(slot, view, digest, batch, verdict, outcomes);
                    if fresh && !self.is_due(slot, &judged, outcomes, log) {
                        self.held_back.insert(slot, judged);
                        return None;
                    }
                    self.held_back.remove(&slot);
                }
                Some(Input::Verdict { instance, slot, view, digest, verdict })
            }
            // The question is whether a correct replica could have voted for the proposal, so any
            // time in the past is acceptable. A lane's batch has neither a time nor a log slot.
            Effect::Vet { instance, slot, view, digest, proposal } => {
                let batch = proposal.as_deref();
                let is_order = instance == ORDER_INSTANCE;
                let verdict = match batch {
                    _ if is_order && !self.fits(slot, settled_by(batch), outcomes, log) => {
                        Verdict::Untimely
                    }
                    Some(it) => self.admission.judge(it, is_order.then(|| at.clock.min(it.time))),
                    None => Verdict::Accepted,
                };
                Some(Input::Verdict { instance, slot, view, digest, verdict })
            }
            _ => None,
        }
    }

    /// Takes the first held-back verdict that no longer has to wait.
    pub(crate) fn release<P: Protocol>(
        &mut self,
        outcomes: &Outcomes,
        log: &Log,
    ) -> Option<Input<P>> {
        let mut held = self.held_back.iter();
        let (&slot, _) = held.find(|(slot, judged)| self.is_due(**slot, judged, outcomes, log))?;
        let Judged { view, digest, verdict, .. } = self.held_back.remove(&slot)?;
        Some(Input::Verdict { instance: ORDER_INSTANCE, slot, view, digest, verdict })
    }

    /// Whether this replica's next batch would fall into the slots reserved for outcomes.
    ///
    /// Proposals count as well as decided slots. After a power loss, the engine may know a later
    /// stable slot than this replica has executed.
    pub(crate) fn is_crowded(&self, view: View, log: &Log) -> bool {
        if !self.config.has_instances || self.config.has_lanes {
            return false;
        }
        let judged = self.judged.iter().rev().find(|(_, it)| **it == view).map(|(slot, _)| *slot);
        let decided = log.decided().last_key_value().map(|(slot, _)| *slot);
        let last = judged.max(decided).unwrap_or_default().max(log.executed());
        last.next() > log.last_unreserved()
    }

    /// Whether an outcome for a slot has been proposed in a view.
    pub(crate) fn is_outcome_proposed(&self, view: View, slot: Slot) -> bool {
        self.outcomes.values().any(|proposed| *proposed == (view, slot))
    }

    /// Forgets the proposals up to the stable slot.
    pub(crate) fn forget(&mut self, stable: Slot) {
        self.outcomes = self.outcomes.split_off(&stable.next());
        self.judged = self.judged.split_off(&stable.next());
        self.held_back = self.held_back.split_off(&stable.next());
    }

    pub(crate) fn queue_usage(&self) -> [QueueUsage; 3] {
        let slots = Outcomes::slots_max(&self.config);
        [
            QueueUsage::new("outcomes.judged", self.judged.len(), slots),
            QueueUsage::new("outcomes.proposed", self.outcomes.len(), slots),
            QueueUsage::new("outcomes.held-back", self.held_back.len(), slots),
        ]
    }

    pub(crate) fn check_invariants(&self, stable: Slot) {
        let judged = self.judged.len();
        assert!(self.config.has_instances || judged == 0, "only outcomes need a reserve");
        assert!(self.held_back.len() <= judged, "every held-back verdict is on a known proposal");
        assert!(self.outcomes.len() <= judged, "every proposed outcome is in a known proposal");
        let first = self.judged.first_key_value();
        assert!(first.is_none_or(|(slot, _)| *slot > stable), "stable slots are forgotten");
    }

    /// Remembers a proposal, and works out what its verdict may have to wait for.
    fn note(
        &mut self,
        slot: Slot,
        view: View,
        digest: Digest,
        batch: Option<&Batch>,
        verdict: Verdict,
        outcomes: &Outcomes,
    ) -> Judged {
        self.judged.insert(slot, view);
        let outcome = batch.and_then(|batch| outcome::in_batch(batch).next());
        match outcome {
            Some(outcome) => self.outcomes.insert(slot, (view, outcome.slot)),
            None => self.outcomes.remove(&slot),
        };
        let is_inconclusive =
            |it: &&Outcome| verdict == Verdict::Accepted && outcomes.is_inconclusive(it);
        let inconclusive = outcome.filter(is_inconclusive).map(|it| it.slot);
        Judged { view, digest, verdict, settles: settled_by(batch), inconclusive }
    }

    fn is_due(&self, slot: Slot, judged: &Judged, outcomes: &Outcomes, log: &Log) -> bool {
        let has_waited = |it: Slot| it <= log.executed() || outcomes.has_waited_for_reports(it);
        self.fits(slot, judged.settles, outcomes, log) && judged.inconclusive.is_none_or(has_waited)
    }

    /// Whether a slot's zone allows a proposal. `settles` is set if it holds only an outcome.
    fn fits(&self, slot: Slot, settles: Option<Slot>, outcomes: &Outcomes, log: &Log) -> bool {
        if slot <= log.last_unreserved() {
            return true;
        }
        let Some(settled) = settles else { return false };
        let has_no_gap = (log.executed().next().0..slot.0).all(|it| log.is_decided(Slot(it)));
        let stable = log.stable_slot();
        let window = self.config.window;
        let is_in_last_quarter = slot.0 > stable.0.saturating_add(window - (window / 4).max(1));
        let is_first = settled > stable && outcomes.ordered(settled).is_none();
        has_no_gap && (!is_in_last_quarter || is_first)
    }
}

/// The slot that a batch settles, if the batch holds only an outcome.
fn settled_by(batch: Option<&Batch>) -> Option<Slot> {
    match &batch?.items[..] {
        [Item::Outcome(outcome)] => Some(outcome.slot),
        _ => None,
    }
}
