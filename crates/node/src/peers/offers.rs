//! Chooses the replicas to which a large body is offered before its request is ordered.
//!
//! Without sites, these are all replicas. With sites, they are this site and one member of each
//! other site, which offers the body to the rest. So it enters a site once. A site that has not
//! taken it in time fetches it with the proposal.

use quorate_replica::bodies::LARGE_BYTES;
use quorate_types::{Committee, ReplicaId, SiteId, Tally};
use std::time::Instant;

/// What the peers have done with an offer.
#[derive(Clone)]
pub(super) struct Takers {
    /// Those that have asked for the body.
    pub(super) fetching: Tally,
    /// Those that have it.
    pub(super) holding: Tally,
    /// When a quorum of this site and a majority of sites had it. One site cannot delay that.
    pub(super) spread_at: Option<Instant>,
}

impl Takers {
    /// Notes that a peer has the body, and returns whether that is new.
    pub(super) fn add_holder(&mut self, me: ReplicaId, peer: ReplicaId) -> bool {
        let (is_new, committee) = (self.holding.add(peer), self.holding.committee());
        let has_holder =
            |site: &SiteId| committee.members_of(*site).any(|member| self.holding.contains(member));
        if self.holding.has_site_quorum(committee.site_of(me))
            && committee.sites().filter(has_holder).count() >= committee.site_majority()
        {
            self.spread_at.get_or_insert_with(Instant::now);
        }
        is_new
    }
}

/// One round of offers. A round lasts a second.
#[derive(Clone, Copy)]
pub(super) struct Round {
    pub(super) me: ReplicaId,
    pub(super) committee: Committee,
    pub(super) number: usize,
    /// The body's length, if it is offered to other sites too.
    pub(super) crossing_bytes: Option<usize>,
}

impl Round {
    /// Returns the member of each other site that is still worth waiting for.
    pub(super) fn remote_receivers(self, takers: &Takers) -> impl Iterator<Item = ReplicaId> {
        let Self { me, committee, number, crossing_bytes } = self;
        let receiver = move |site: SiteId| {
            let (attempts, transfer) =
                (committee.site().one_correct(), crossing_bytes? / LARGE_BYTES);
            match committee.members_of(site).find(|it| takers.fetching.contains(*it)) {
                _ if committee.members_of(site).any(|it| takers.holding.contains(it)) => None,
                Some(member) => (number < attempts + transfer).then_some(member),
                None => (number < attempts)
                    .then(|| committee.member_at(site, (me.position() + number) as u64)),
            }
        };
        committee.sites().filter(move |site| *site != committee.site_of(me)).filter_map(receiver)
    }

    /// Whether the request may be ordered.
    pub(super) fn is_enough(self, takers: &Takers) -> bool {
        takers.holding.has_site_quorum(self.committee.site_of(self.me))
            && self.remote_receivers(takers).next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    #[test]
    fn one_member_of_each_site_is_asked_and_none_can_hold_up_the_request() {
        let committee = Committee::new(12, FaultModel::Bft).unwrap().with_sites(3).unwrap();
        let tally = |ids: &[u16]| Tally::of(committee, ids.iter().copied().map(ReplicaId));
        let round = |number, fetching, holding| {
            let round =
                Round { me: ReplicaId(1), committee, number, crossing_bytes: Some(8 << 20) };
            let takers =
                Takers { fetching: tally(fetching), holding: tally(holding), spread_at: None };
            (
                round.remote_receivers(&takers).map(|it| it.0).collect::<Vec<_>>(),
                round.is_enough(&takers),
            )
        };
        assert_eq!(round(0, &[], &[0, 1, 2]), (vec![5, 9], false));
        assert_eq!(round(0, &[5, 9], &[0, 1, 2, 5, 9]), (vec![], true));
        assert_eq!(round(1, &[5], &[0, 1, 2]), (vec![5, 10], false));
        assert_eq!(round(2, &[5], &[0, 1, 2]), (vec![5], false));
        assert_eq!(round(10, &[5], &[0, 1, 2]), (vec![], true));
        assert_eq!(round(10, &[], &[0, 1, 5, 9]), (vec![], false));
    }
}
