//! Knows which links are down, and how far away the peers are (rule `distant-timeouts`).
//!
//! # Rule `distant-timeouts`
//!
//! Timeouts grow with the measured round trips, so that distance alone causes no view change.
//!
//! A replica measures round trips by its links' TLS handshakes. It keeps each peer's lowest, so
//! that a full link raises nothing.
//!
//! - Among the peers that it reaches, it takes the (f + 1)-th longest, which Byzantine peers cannot
//!   raise above a correct peer's.
//! - If the nearest quorum is further away, it takes that round trip, up to the configured timeout.
//!   While it reaches no quorum, it keeps its last value.
//!
//! The *base timeout* of requests, reads and views is 16 such round trips, but between one and four
//! configured timeouts. Failed views double it from there. A request also gets the round trips that
//! idle TCP connections need for its size.
//!
//! The age that voters allow a proposal does not grow with distance, or a proposer could backdate
//! it further. `steward`, `ring` and `cometbft` keep the configured timeout.

use quorate_types::{
    Committee, ReplicaId,
    bug::{Bug, seeded},
};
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
    /// The most that a peer which may be Byzantine can make the round trip.
    untrusted_max: Duration,
    unreachable: BTreeSet<ReplicaId>,
    round_trips: RoundTrips,
    round_trip: Duration,
}

impl Distances {
    /// `timeout` is the configured one.
    pub(crate) fn new(committee: Committee, timeout: Duration) -> Self {
        Self {
            committee,
            untrusted_max: timeout,
            unreachable: BTreeSet::new(),
            round_trips: RoundTrips::default(),
            round_trip: Duration::ZERO,
        }
    }

    /// The peers whose links are down.
    pub(crate) fn unreachable(&self) -> &BTreeSet<ReplicaId> {
        &self.unreachable
    }

    pub(crate) fn round_trips(&self) -> RoundTrips {
        self.round_trips.clone()
    }

    pub(crate) fn check_invariants(&self) {
        let has_witnesses = self.round_trips.len() >= self.committee.one_correct();
        let is_bounded = has_witnesses || self.round_trip <= self.untrusted_max;
        assert!(is_bounded, "f peers alone raise the distance only up to the timeout");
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

    /// The (f + 1)-th longest round trip of the members that are reached, or else that of the
    /// nearest quorum, if that is longer. Byzantine members can raise only the latter above a
    /// correct one's, and only while the quorum needs them.
    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip
    }

    fn update(&mut self) {
        let reached = self.committee.replicas().filter(|peer| !self.unreachable.contains(peer));
        let mut all: Vec<_> =
            reached.filter_map(|peer| self.round_trips.get(&peer).copied()).collect();
        all.sort_unstable();
        let Some(last_needed) = self.committee.quorum_min().checked_sub(2) else { return };
        // Without a quorum nothing is decided, and it will probably return at the same distance.
        let Some(nearest_quorum) = all.get(last_needed).copied() else { return };
        let trusted = all.iter().nth_back(self.committee.one_correct() - 1).copied();
        self.round_trip = trusted.unwrap_or_default();
        if !seeded(Bug::DistanceIgnoresQuorum) {
            self.round_trip = self.round_trip.max(nearest_quorum.min(self.untrusted_max));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    const TIMEOUT: Duration = Duration::from_millis(800);

    #[test]
    fn neither_one_slow_peer_nor_a_later_handshake_raises_the_round_trip() {
        let mut distances = Distances::new(Committee::new(4, FaultModel::Bft).unwrap(), TIMEOUT);
        let mut measure = |peer, ms| {
            distances.on_round_trip(ReplicaId(peer), Duration::from_millis(ms));
            distances.check_invariants();
            distances.round_trip().as_millis()
        };
        assert_eq!([measure(2, 80), measure(3, 150), measure(1, 2_000)], [0, 150, 150]);
        assert_eq!([measure(3, 900), measure(3, 140)], [150, 140]);
        assert_eq!(measure(4, 900), 140, "a learner does not count");
    }

    #[test]
    fn the_round_trip_covers_the_nearest_quorum_while_members_are_down() {
        for (model, peers_ms, down, expected_ms) in [
            (FaultModel::Bft, &[2, 150, 150][..], &[1][..], 150),
            (FaultModel::Bft, &[2, 3, 150], &[1], 150),
            (FaultModel::Bft, &[2, 3, 150], &[], 3),
            (FaultModel::Bft, &[2, 3, 2_000], &[1], 800),
            (FaultModel::Bft, &[2, 150, 150], &[2, 3], 150),
            (FaultModel::Bft, &[2, 2, 2, 150, 150], &[], 150),
            (FaultModel::Hybrid, &[150, 150], &[2], 150),
        ] {
            let members = u16::try_from(peers_ms.len() + 1).unwrap();
            let mut distances = Distances::new(Committee::new(members, model).unwrap(), TIMEOUT);
            for (peer, ms) in (1..).zip(peers_ms) {
                distances.on_round_trip(ReplicaId(peer), Duration::from_millis(*ms));
            }
            for peer in down {
                distances.on_link(ReplicaId(*peer), false);
            }
            distances.check_invariants();
            assert_eq!(distances.round_trip().as_millis(), expected_ms, "{peers_ms:?} {down:?}");
        }
    }
}
