//! The one type that counts votes, cosignatures, reports and acknowledgements.

use crate::{
    bug::{Bug, seeded},
    committee::Committee,
    ids::{ReplicaId, SiteId},
};

/// A set of replicas of one committee, which can be compared with the committee's thresholds.
///
/// A member counts once, however often it is added. A non-member never counts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Tally {
    committee: Committee,
    /// One bit for each of the first 64 replicas, which is enough for most committees.
    low: u64,
    /// The bits of the remaining replicas.
    high: Vec<u64>,
    count: usize,
}

impl Tally {
    /// Creates an empty tally for `committee`.
    #[must_use]
    pub fn new(committee: Committee) -> Self {
        let high = vec![0; committee.n().saturating_sub(1) / 64];
        Self { committee, low: 0, high, count: 0 }
    }

    /// Creates a tally of these replicas.
    #[must_use]
    pub fn of(committee: Committee, replicas: impl IntoIterator<Item = ReplicaId>) -> Self {
        let mut tally = Self::new(committee);
        tally.extend(replicas);
        tally
    }

    /// The committee whose members it counts.
    #[must_use]
    pub fn committee(&self) -> Committee {
        self.committee
    }

    /// Adds a replica. Returns `true` if it is a member and was not in the set yet.
    pub fn add(&mut self, replica: ReplicaId) -> bool {
        let known = self.contains(replica) && !seeded(Bug::DuplicateSignerCounted);
        if !self.committee.contains(replica) || known {
            return false;
        }
        let word = match (replica.position() / 64).checked_sub(1) {
            None => Some(&mut self.low),
            Some(word) => self.high.get_mut(word),
        };
        if let Some(word) = word {
            *word |= 1 << (replica.position() % 64);
            self.count += 1;
        }
        true
    }

    /// Whether the replica is in the set.
    #[must_use]
    pub fn contains(&self, replica: ReplicaId) -> bool {
        let word = match (replica.position() / 64).checked_sub(1) {
            None => self.low,
            Some(word) => self.high.get(word).copied().unwrap_or(0),
        };
        word & (1 << (replica.position() % 64)) != 0
    }

    /// The number of replicas in the set.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether the set is a quorum. With sites, that is a site quorum in a majority of them.
    #[must_use]
    pub fn is_quorum(&self) -> bool {
        match self.committee.has_sites() {
            true => self.holds_in_majority(Self::has_site_quorum),
            false => is_quorum(self.count, self.committee),
        }
    }

    /// Whether the set must contain a correct replica. With sites, it must do so in a majority.
    #[must_use]
    pub fn has_one_correct(&self) -> bool {
        match self.committee.has_sites() {
            true => self.holds_in_majority(Self::has_correct_in),
            false => has_one_correct(self.count, self.committee),
        }
    }

    /// Whether the set has a quorum of this site's members.
    #[must_use]
    pub fn has_site_quorum(&self, site: SiteId) -> bool {
        is_quorum(self.members_in(site).count(), self.committee.site())
    }

    /// Whether the set must contain a correct member of this site.
    #[must_use]
    pub fn has_correct_in(&self, site: SiteId) -> bool {
        has_one_correct(self.members_in(site).count(), self.committee.site())
    }

    /// Whether the set must contain a correct replica, in whichever site.
    #[must_use]
    pub fn has_correct_in_any_site(&self) -> bool {
        match self.committee.has_sites() {
            true => self.committee.sites().any(|site| self.has_correct_in(site)),
            false => self.has_one_correct(),
        }
    }

    /// Returns the site to which the whole set belongs, if there is one.
    #[must_use]
    pub fn only_site(&self) -> Option<SiteId> {
        let site = self.committee.site_of(self.members().next()?);
        (self.members_in(site).count() == self.count).then_some(site)
    }

    /// Returns the set's members of one site, in ascending order.
    pub fn members_in(&self, site: SiteId) -> impl Iterator<Item = ReplicaId> + '_ {
        self.committee.members_of(site).filter(|&replica| self.contains(replica))
    }

    fn holds_in_majority(&self, test: fn(&Self, SiteId) -> bool) -> bool {
        let sites = self.committee.sites().filter(|site| test(self, *site));
        sites.count() >= self.committee.site_majority()
    }

    /// Returns the replicas in the set, in ascending order.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.committee.replicas().filter(|&replica| self.contains(replica))
    }
}

fn is_quorum(count: usize, committee: Committee) -> bool {
    count + usize::from(seeded(Bug::QuorumMinusOne)) >= committee.quorum()
}

fn has_one_correct(count: usize, committee: Committee) -> bool {
    count + usize::from(seeded(Bug::FaultyCountAsCorrect)) >= committee.one_correct()
}

impl Extend<ReplicaId> for Tally {
    fn extend<I: IntoIterator<Item = ReplicaId>>(&mut self, replicas: I) {
        for replica in replicas {
            self.add(replica);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FaultModel;

    #[test]
    fn a_member_counts_once_and_a_non_member_never() {
        let mut tally = Tally::new(Committee::new(4, FaultModel::Bft).unwrap());
        assert!(tally.add(ReplicaId(2)));
        assert!(!tally.add(ReplicaId(2)));
        assert!(!tally.add(ReplicaId(4)));
        assert!(!tally.add(ReplicaId(u16::MAX)));
        assert_eq!(tally.count(), 1);
        assert!(!tally.has_one_correct());
        tally.extend([ReplicaId(0), ReplicaId(3)]);
        assert!(tally.is_quorum());
        assert_eq!(tally.members().map(|r| r.0).collect::<Vec<_>>(), [0, 2, 3]);
    }

    #[test]
    fn a_large_committee_is_counted_across_words() {
        let committee = Committee::new(200, FaultModel::Bft).unwrap();
        let mut tally = Tally::new(committee);
        tally.extend(committee.replicas().take(committee.quorum() - 1));
        assert!(!tally.is_quorum());
        tally.add(ReplicaId(199));
        assert!(tally.is_quorum());
    }

    #[test]
    fn plain_counts_are_safe_with_sites_and_quorums_share_a_correct_replica() {
        let flat = |n| Committee::new(n, crate::FaultModel::Bft).unwrap();
        let committee = flat(12).with_sites(3).unwrap();
        let set = |bits: u16| {
            Tally::of(committee, committee.replicas().filter(|it| bits >> it.0 & 1 == 1))
        };
        let (quorums, others): (Vec<u16>, Vec<u16>) =
            (0..1 << 12).partition(|it| set(*it).is_quorum());
        assert_eq!(others.iter().map(|it| set(*it).count() + 1).max(), Some(committee.quorum()));
        assert_eq!(quorums.iter().map(|it| set(*it).count()).min(), Some(committee.quorum_min()));
        for one in &quorums {
            assert!(quorums.iter().all(|other| set(one & other).has_correct_in_any_site()));
        }
        let mut large = (0..1 << 12).map(set).filter(|it| it.count() >= committee.one_correct());
        assert!(large.all(|it| it.has_correct_in_any_site()));
        assert_eq!(flat(21).with_sites(3).map(|it| (it.quorum(), it.f())), Ok((16, 6)));
        for (n, sites) in [(12, 0), (8, 2), (9, 3), (13, 3)] {
            assert!(flat(n).with_sites(sites).is_err());
        }
    }
}
