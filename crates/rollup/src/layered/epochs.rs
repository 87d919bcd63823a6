//! The sequencers and rules of each epoch. An entry is executed under those of its own.

use crate::rules::LayerRules;
use quorate_proof::{
    Policy,
    receipt::{LayerMember, LayerSeats},
};
use quorate_types::Index;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct LayerEpoch {
    pub(super) seats: LayerSeats,
    pub(super) policy: Arc<Policy>,
    pub(super) rules: LayerRules,
}

#[derive(Debug)]
pub(super) struct LayerEpochs {
    first: Arc<LayerEpoch>,
    /// Each with the index of its first entry.
    later: Vec<(Index, Arc<LayerEpoch>)>,
}

impl LayerEpochs {
    pub(super) fn new(sequencers: Vec<LayerMember>, policy: Arc<Policy>) -> Self {
        let first = LayerEpoch { seats: sequencers.into(), rules: LayerRules::of(&policy), policy };
        Self { first: first.into(), later: Vec::new() }
    }

    /// Adds an epoch, unless it is known.
    pub(super) fn add(&mut self, first: Index, policy: &str) {
        if self.later.last().is_none_or(|it| it.0 < first)
            && let (Ok(seats), Ok(policy)) = (LayerSeats::parse(policy), Policy::parse(policy))
        {
            let epoch = LayerEpoch { seats, rules: LayerRules::of(&policy), policy: policy.into() };
            self.later.push((first, epoch.into()));
        }
    }

    pub(super) fn at(&self, entry: Index) -> Arc<LayerEpoch> {
        self.later.iter().rfind(|it| it.0 <= entry).map_or(&self.first, |it| &it.1).clone()
    }
}
