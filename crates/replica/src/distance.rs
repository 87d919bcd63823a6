//! Knows which links are down, and how far away the peers are (rule `distant-timeouts`).

use quorate_types::{Committee, ReplicaId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// A round trip for each peer that was measured.
pub type RoundTrips = Arc<BTreeMap<ReplicaId, Duration>>;

/// An idle TCP connection sends this much in its first round trip, and doubles it with each.
const FIRST_FLIGHT_BYTES: usize = 14_000;

/// How long an idle connection needs for these bytes, however fast its link is.
#[must_use]
pub fn opening_time(bytes: usize, round_trip: Duration) -> Duration {
    round_trip.saturating_mul((bytes / FIRST_FLIGHT_BYTES + 1).ilog2() + 1)
}

#[derive(Debug)]
pub(crate) struct Distances {
    committee: Committee,
    unreachable: BTreeSet<ReplicaId>,
    round_trips: RoundTrips,
    round_trip: Duration,
}

impl Distances {
    pub(crate) fn new(committee: Committee) -> Self {
        let (unreachable, round_trips, round_trip) = Default::default();
        Self { committee, unreachable, round_trips, round_trip }
    }

    /// The peers whose links are down.
    pub(crate) fn unreachable(&self) -> &BTreeSet<ReplicaId> {
        &self.unreachable
    }

    pub(crate) fn round_trips(&self) -> RoundTrips {
        self.round_trips.clone()
    }

    pub(crate) fn check_invariants(&self) {
        let needed = self.committee.one_correct();
        let has_witnesses = self.round_trip.is_zero() || self.round_trips.len() >= needed;
        assert!(has_witnesses, "f peers alone do not determine the distance");
    }

    pub(crate) fn on_link(&mut self, peer: ReplicaId, is_up: bool) {
        if is_up {
            self.unreachable.remove(&peer);
        } else {
            self.unreachable.insert(peer);
        }
        self.update();
    }

    /// Keeps a peer's lowest value, so that a full link raises nothing.
    pub(crate) fn on_round_trip(&mut self, peer: ReplicaId, round_trip: Duration) {
        let lowest = Arc::make_mut(&mut self.round_trips).entry(peer).or_insert(round_trip);
        *lowest = round_trip.min(*lowest);
        self.update();
    }

    /// The (f + 1)-th longest round trip of the members that are reached. Byzantine ones cannot
    /// raise it above a correct one's.
    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip
    }

    fn update(&mut self) {
        let reached = self.committee.replicas().filter(|peer| !self.unreachable.contains(peer));
        let mut all: Vec<_> = reached.filter_map(|peer| self.round_trips.get(&peer)).collect();
        all.sort_unstable();
        let trusted = all.into_iter().nth_back(self.committee.one_correct() - 1);
        self.round_trip = trusted.copied().unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    #[test]
    fn neither_one_slow_peer_nor_a_later_handshake_raises_the_round_trip() {
        let committee = Committee::new(4, FaultModel::Bft).unwrap();
        let mut distances = Distances::new(committee);
        let mut measure = |peer, ms| {
            distances.on_round_trip(ReplicaId(peer), Duration::from_millis(ms));
            distances.round_trip().as_millis()
        };
        assert_eq!([measure(1, 2_000), measure(2, 80), measure(3, 150)], [0, 80, 150]);
        assert_eq!([measure(3, 900), measure(3, 140)], [150, 140]);
        assert_eq!(measure(4, 900), 140, "a learner does not count");
        distances.on_link(ReplicaId(3), false);
        assert_eq!(distances.round_trip().as_millis(), 80);
    }
}
