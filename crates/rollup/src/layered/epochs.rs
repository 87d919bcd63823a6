//! The sequencers and rules of each epoch. An entry is executed under those of its own.

use crate::{layer::Step, rules::LayerRules};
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
    is_first: bool,
}

impl LayerEpoch {
    /// A spare neither leads nor pairs. The first epoch has no spares, so old logs replay equally.
    pub(super) fn allows(&self, step: Step, sequencer: u8) -> bool {
        self.is_first
            || match step {
                Step::Tick => true,
                Step::Pair(other) | Step::Yield(other) => {
                    self.seats.peer_of(sequencer) == Some(other)
                }
                Step::Lead | Step::Drop | Step::Upgrade(_) => {
                    self.seats.peer_of(sequencer).is_some()
                }
            }
    }
}

#[derive(Debug)]
pub(super) struct LayerEpochs {
    first: Arc<LayerEpoch>,
    /// Each with the index of its first entry.
    later: Vec<(Index, Arc<LayerEpoch>)>,
}

impl LayerEpochs {
    pub(super) fn new(sequencers: Vec<LayerMember>, policy: Arc<Policy>) -> Self {
        let first = LayerEpoch {
            is_first: true,
            seats: sequencers.into(),
            rules: LayerRules::of(&policy),
            policy,
        };
        Self { first: first.into(), later: Vec::new() }
    }

    /// Adds an epoch, unless it is known.
    pub(super) fn add(&mut self, first: Index, policy: &str) {
        if self.later.last().is_none_or(|it| it.0 < first)
            && let (Ok(seats), Ok(policy)) = (LayerSeats::parse(policy), Policy::parse(policy))
        {
            let epoch = LayerEpoch {
                is_first: false,
                seats,
                rules: LayerRules::of(&policy),
                policy: policy.into(),
            };
            self.later.push((first, epoch.into()));
        }
    }

    pub(super) fn at(&self, entry: Index) -> Arc<LayerEpoch> {
        self.later.iter().rfind(|it| it.0 <= entry).map_or(&self.first, |it| &it.1).clone()
    }
}
