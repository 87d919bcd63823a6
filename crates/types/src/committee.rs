//! The committee: the number of replicas, the faults that it tolerates, and its quorum size.

use crate::ids::{ReplicaId, SiteId, View};
use borsh::{BorshDeserialize, BorshSerialize};
use std::{fmt, io};

/// What a faulty replica may do. It determines how many replicas are needed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
#[borsh(use_discriminant = false)]
pub enum FaultModel {
    /// A faulty replica may do anything: n = 3f + 1.
    Bft,
    /// A faulty replica may do anything that its trusted counter allows: n = 2f + 1.
    Hybrid,
}

impl FaultModel {
    /// Returns the model's name in a log's origin: `bft` or `hybrid`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Bft => "bft",
            Self::Hybrid => "hybrid",
        }
    }
}

/// A fixed set of replicas `r0 .. r(n-1)` under one fault model.
#[derive(BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Committee {
    n: u16,
    model: FaultModel,
    /// The primary of view 0. It is not encoded, because it follows from the engine instance.
    #[borsh(skip)]
    first_primary: ReplicaId,
    /// The number of equal sites, or 1. It is not encoded, because it follows from the policy.
    #[borsh(skip)]
    sites: u16,
}

/// Why a committee cannot be formed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CommitteeError {
    /// Too few replicas to tolerate one fault: `bft` needs 4, and `hybrid` needs 3.
    TooFew {
        /// The requested number of replicas.
        n: u16,
        /// The minimum number of replicas.
        least: u16,
    },
    /// There are more than [`Committee::MOST`] replicas.
    TooMany(u16),
}

impl fmt::Display for CommitteeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFew { n, least } => {
                write!(f, "{n} replicas cannot tolerate a fault; use at least {least}")
            }
            Self::TooMany(n) => write!(f, "{n} replicas; at most {} are allowed", Committee::MOST),
        }
    }
}

impl std::error::Error for CommitteeError {}

/// The replicas do not form at least three equal sites of at least four.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SitesError {
    n: u16,
    sites: u16,
}

impl fmt::Display for SitesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { n, sites } = self;
        let rule = "at least 3 sites of equal size, with at least 4 replicas each";
        write!(f, "{n} replicas in {sites} sites; there must be {rule}")
    }
}

impl std::error::Error for SitesError {}

impl BorshDeserialize for Committee {
    /// Applies the checks of [`Committee::new`], so a decoded committee also tolerates a fault.
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let n = u16::deserialize_reader(reader)?;
        let model = FaultModel::deserialize_reader(reader)?;
        Self::new(n, model).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl Committee {
    /// The maximum number of replicas.
    pub const MOST: u16 = 1024;

    /// Creates a committee of `n` replicas.
    ///
    /// # Errors
    /// [`CommitteeError`] if `n` replicas tolerate no fault, or if `n` is above [`Self::MOST`].
    pub fn new(n: u16, model: FaultModel) -> Result<Self, CommitteeError> {
        let least = match model {
            FaultModel::Bft => 4,
            FaultModel::Hybrid => 3,
        };
        match n {
            _ if n < least => Err(CommitteeError::TooFew { n, least }),
            _ if n > Self::MOST => Err(CommitteeError::TooMany(n)),
            _ => Ok(Self { n, model, first_primary: ReplicaId(0), sites: 1 }),
        }
    }

    /// Divides the replicas into sites, which are numbered one after another.
    ///
    /// # Errors
    /// [`SitesError`] unless a site can be lost, and each site tolerates a Byzantine replica.
    pub fn with_sites(self, sites: u16) -> Result<Self, SitesError> {
        let fits = sites >= 3 && self.n.is_multiple_of(sites) && self.n / sites >= 4;
        match fits && self.model == FaultModel::Bft {
            true => Ok(Self { sites, ..self }),
            false => Err(SitesError { n: self.n, sites }),
        }
    }

    /// Whether the replicas are divided into sites. Otherwise they count as one site.
    #[must_use]
    pub fn has_sites(&self) -> bool {
        self.sites > 1
    }

    /// Returns all sites, in ascending order.
    pub fn sites(&self) -> impl ExactSizeIterator<Item = SiteId> + Clone + use<> {
        (0..self.sites).map(SiteId)
    }

    /// The number of sites that are a majority.
    #[must_use]
    pub fn site_majority(&self) -> usize {
        usize::from(self.sites / 2 + 1)
    }

    /// Returns a committee with the sizes of one site.
    #[must_use]
    pub fn site(&self) -> Self {
        Self { n: self.n / self.sites, sites: 1, ..*self }
    }

    /// Returns the site of a member.
    #[must_use]
    pub fn site_of(&self, replica: ReplicaId) -> SiteId {
        SiteId(replica.0 / self.site().n)
    }

    /// The number of ids that links may have. Those from `n` on belong to learners: new members
    /// that follow the log before their epoch, and count in no quorum.
    #[must_use]
    pub fn ids_with_learners(&self) -> usize {
        2 * self.n()
    }

    /// Returns a member's site, or the site from which a learner fetches first.
    #[must_use]
    pub fn home_of(&self, replica: ReplicaId) -> SiteId {
        self.site_of(ReplicaId(replica.0 % self.n))
    }

    /// Whether two members are in different sites.
    #[must_use]
    pub fn are_apart(&self, one: ReplicaId, other: ReplicaId) -> bool {
        self.has_sites() && self.site_of(one) != self.site_of(other)
    }

    /// Returns the members of a site, in ascending order.
    pub fn members_of(&self, site: SiteId) -> impl Iterator<Item = ReplicaId> + Clone + use<> {
        let first = site.0.saturating_mul(self.site().n);
        (first..first.saturating_add(self.site().n).min(self.n)).map(ReplicaId)
    }

    /// Returns the member of a site whose turn it is, if its members take turns.
    #[must_use]
    pub fn member_at(&self, site: SiteId, turn: u64) -> ReplicaId {
        let position = u16::try_from(turn % u64::from(self.site().n)).unwrap_or(0);
        ReplicaId(site.0.saturating_mul(self.site().n).saturating_add(position))
    }

    /// The number of replicas.
    #[must_use]
    pub fn n(&self) -> usize {
        usize::from(self.n)
    }

    /// The number of faults tolerated: floor((n-1)/3) in `bft`, floor((n-1)/2) in `hybrid`.
    /// With sites, it is the sum over all sites.
    #[must_use]
    pub fn f(&self) -> usize {
        match self.model {
            _ if self.has_sites() => self.sites().len() * self.site().f(),
            FaultModel::Bft => (self.n() - 1) / 3,
            FaultModel::Hybrid => (self.n() - 1) / 2,
        }
    }

    /// The number of votes that a decision needs.
    ///
    /// In `bft` it is floor((n+f)/2)+1, so any two quorums share a correct replica. In `hybrid` it
    /// is floor(n/2)+1, so any two quorums share a replica.
    ///
    /// With sites, it is the smallest number that always holds a site quorum in a majority of
    /// sites. A [`Tally`](crate::Tally) can tell that fewer replicas do.
    #[must_use]
    pub fn quorum(&self) -> usize {
        match self.model {
            _ if self.has_sites() => {
                let (site, whole) = (self.site(), self.site_majority() - 1);
                whole * site.n() + (self.sites().len() - whole) * (site.quorum() - 1) + 1
            }
            FaultModel::Bft => usize::midpoint(self.n(), self.f()) + 1,
            FaultModel::Hybrid => self.n() / 2 + 1,
        }
    }

    /// The size of the smallest quorum. It differs from [`Self::quorum`] only with sites.
    #[must_use]
    pub fn quorum_min(&self) -> usize {
        self.site_majority() * self.site().quorum()
    }

    /// The number of votes that must include a correct replica's vote: f + 1.
    #[must_use]
    pub fn one_correct(&self) -> usize {
        self.f() + 1
    }

    /// The fault model.
    #[must_use]
    pub fn model(&self) -> FaultModel {
        self.model
    }

    /// Whether the replica is a member.
    #[must_use]
    pub fn contains(&self, replica: ReplicaId) -> bool {
        replica.0 < self.n
    }

    /// Returns all replicas, in ascending order.
    pub fn replicas(&self) -> impl DoubleEndedIterator<Item = ReplicaId> + use<> {
        (0..self.n).map(ReplicaId)
    }

    /// Returns the same committee with `first` as the primary of view 0.
    #[must_use]
    pub fn led_first_by(self, first: ReplicaId) -> Self {
        Self { first_primary: first, ..self }
    }

    /// Returns the primary of a view: replica `view mod n`, counted from the primary of view 0.
    #[must_use]
    pub fn primary(&self, view: View) -> ReplicaId {
        let position = (view.0 % u64::from(self.n)).saturating_add(self.first_primary.0.into());
        ReplicaId(u16::try_from(position % u64::from(self.n)).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_quorums_share_a_correct_replica_at_every_size() {
        for n in 4..=200 {
            let committee = Committee::new(n, FaultModel::Bft).unwrap();
            let shared = 2 * committee.quorum() - committee.n();
            assert!(shared > committee.f(), "n = {n}");
            assert!(committee.n() - committee.f() >= committee.quorum(), "live at n = {n}");
        }
    }

    #[test]
    fn six_replicas_need_four_votes_not_three() {
        let committee = Committee::new(6, FaultModel::Bft).unwrap();
        assert_eq!((committee.f(), committee.quorum()), (1, 4));
    }

    #[test]
    fn a_committee_that_tolerates_no_fault_is_refused() {
        assert_eq!(
            Committee::new(3, FaultModel::Bft),
            Err(CommitteeError::TooFew { n: 3, least: 4 })
        );
        assert_eq!(
            Committee::new(2, FaultModel::Hybrid),
            Err(CommitteeError::TooFew { n: 2, least: 3 })
        );
        assert_eq!(Committee::new(1025, FaultModel::Bft), Err(CommitteeError::TooMany(1025)));
    }
}
