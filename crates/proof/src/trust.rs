//! What a chain's proofs rely on.

use crate::{GroupOrigin, Origin};
use quorate_types::FaultModel;

/// What a chain trusts. A [`FaultModel`] says only how its quorums are counted.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Trust {
    /// Only a quorum of more than two thirds of the replicas.
    Quorum,
    /// A majority of the replicas, and a trusted counter beside each.
    Counters,
    /// A majority of one group, and the group that orders its requests.
    OrderingGroup,
}

impl Trust {
    /// Reads it from the origin of a chain or of a group.
    #[must_use]
    pub fn of_origin(origin: &str) -> Option<Self> {
        match GroupOrigin::parse(origin) {
            Some(origin) => Some(Self::new(origin.base.model, true)),
            None => Some(Self::new(Origin::parse(origin).ok()?.model, false)),
        }
    }

    pub(crate) fn new(model: FaultModel, is_group: bool) -> Self {
        match model {
            FaultModel::Bft => Self::Quorum,
            FaultModel::Hybrid if is_group => Self::OrderingGroup,
            FaultModel::Hybrid => Self::Counters,
        }
    }

    /// Its word in an origin, which is also the JSON member `fault_model`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum | Self::Counters => self.fault_model().as_str(),
            Self::OrderingGroup => "ring",
        }
    }

    /// Parses that word.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Quorum, Self::Counters, Self::OrderingGroup].into_iter().find(|it| it.name() == name)
    }

    /// How quorums are counted.
    #[must_use]
    pub fn fault_model(self) -> FaultModel {
        match self {
            Self::Quorum => FaultModel::Bft,
            Self::Counters | Self::OrderingGroup => FaultModel::Hybrid,
        }
    }
}
