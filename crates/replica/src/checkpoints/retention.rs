//! Decides which of its states a replica keeps. Their number is bounded, even if all differ.

use super::PackedState;
use quorate_types::Index;

/// Peers reach a checkpoint at different times, so the one before the newest is compared too.
const NEWEST_KEPT: usize = 2;

/// The states on a replica's disk.
#[derive(Clone, Debug, Default)]
pub struct StoredStates {
    /// All of them, oldest first.
    pub all: Vec<PackedState>,
    /// The one that was last noted as vouched for. Releases up to 0.5.0 noted none.
    pub vouched: Option<PackedState>,
    /// The log lacks the requests before this entry.
    pub pruned_below: Index,
}

impl StoredStates {
    /// Returns the newest two, and the one on which pruning relies.
    pub(super) fn needed(&self) -> Vec<PackedState> {
        let mut usable = self.all.iter().copied().filter(|state| state.next >= self.pruned_below);
        let mut relied_on = usable.clone().find(|state| Some(*state) == self.vouched);
        if relied_on.is_none() && self.pruned_below > Index(0) {
            relied_on = usable.next();
        }
        self.all.iter().copied().rev().take(NEWEST_KEPT).chain(relied_on).collect()
    }
}
