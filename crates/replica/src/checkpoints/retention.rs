//! Decides which of its states a replica keeps. Their number is bounded, even if all differ.

use super::{ANNOUNCED_MAX, PackedState};
use quorate_types::{Committee, Index, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

/// Peers reach a checkpoint at different times, so the one before the newest is compared too.
const NEWEST_KEPT: usize = 2;

/// How long a state stays after a request for it.
const LEASE_MS: u64 = 60_000;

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

/// A member that fetches a state.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Requester {
    /// A replica or a learner.
    Replica(ReplicaId),
    /// A sequencer.
    Sequencer(u8),
}

/// The states that others are fetching: one for each, and f + 1 in all.
#[derive(Debug)]
pub(super) struct Leases {
    committee: Committee,
    states_max: usize,
    /// Each lease's state and deadline.
    granted: BTreeMap<Requester, (PackedState, u64)>,
}

impl Leases {
    pub(super) fn new(committee: Committee) -> Self {
        // An announcement also names the noted state, and the one that is about to be noted.
        let states_max = committee.one_correct().min(ANNOUNCED_MAX - NEWEST_KEPT - 2);
        Self { committee, states_max, granted: BTreeMap::new() }
    }

    pub(super) fn renew(&mut self, now: u64, requester: Requester, state: PackedState) {
        self.granted.remove(&requester);
        // Only the members' faults are bounded, so the others must not crowd them out.
        let committee = self.committee;
        let rank = |requester: &Requester| match requester {
            Requester::Sequencer(_) => 0,
            Requester::Replica(id) => 1 + u8::from(committee.contains(*id)),
        };
        for lowest in 0..=rank(&requester) {
            self.granted.retain(|other, _| rank(other) >= lowest);
            let leased = self.states(now);
            if leased.len() < self.states_max || leased.contains(&state) {
                self.granted.insert(requester, (state, now.saturating_add(LEASE_MS)));
                return;
            }
        }
    }

    pub(super) fn states(&mut self, now: u64) -> BTreeSet<PackedState> {
        self.granted.retain(|_, (_, deadline)| now < *deadline);
        self.granted.values().map(|(state, _)| *state).collect()
    }
}
