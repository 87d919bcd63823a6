//! Who is faulty in a run, and how.

use crate::{adversary::Behaviour, cluster::CommitteeSize, rng::Rng};
use quorate_types::ReplicaId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What faulty replicas are, in thousandths of them; the others have unsound disks.
#[derive(Clone, Copy, Debug)]
pub struct FaultShares {
    /// They lie.
    pub byzantine: u64,
    /// They do not lie, and have a twin.
    pub twins: u64,
}

/// Who is faulty, and how. At most f replicas in all, those that lose their disks among them: a
/// lost disk is a fault (P2).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Roles {
    /// The faulty ones.
    #[serde(with = "crate::plain")]
    pub faulty: BTreeSet<ReplicaId>,
    /// Those among them that lie, and how.
    #[serde(rename = "liars", with = "crate::plain")]
    pub byzantine: BTreeMap<ReplicaId, BTreeSet<Behaviour>>,
    /// Those among them of which there are two, with one key.
    #[serde(with = "crate::plain")]
    pub twins: BTreeSet<ReplicaId>,
    /// Whom equivocators tell the contradiction, all of them the same.
    #[serde(with = "crate::plain")]
    pub deceived: BTreeSet<ReplicaId>,
    /// Whether Byzantine replicas follow the protocol once everything is healed.
    pub reform: bool,
    /// Clocks that are off by more than replicas bear with, in milliseconds.
    #[serde(with = "crate::plain")]
    pub clocks: BTreeMap<ReplicaId, i64>,
    /// Whether these clocks are set right once everything is healed.
    #[serde(rename = "clocks_mended")]
    pub clocks_fixed: bool,
}

impl Roles {
    /// Draws who is faulty in a committee of `n`, and how: Byzantine replicas by these behaviours.
    #[must_use]
    pub fn draw(
        rng: &mut Rng,
        CommitteeSize { n, f }: CommitteeSize,
        behaviours: &[Behaviour],
        shares: FaultShares,
    ) -> Self {
        let mut roles = Self { reform: rng.permille(300), ..Self::default() };
        roles.clocks_fixed = rng.permille(500);
        let mut all: Vec<ReplicaId> = (0..n).map(ReplicaId).collect();
        for _ in 0..f {
            let position = usize::try_from(rng.below(all.len() as u64)).unwrap_or(0);
            roles.faulty.insert(all.swap_remove(position));
        }
        roles.deceived.extend((0..n).map(ReplicaId).filter(|_| rng.permille(500)));
        for &replica in &roles.faulty {
            if rng.permille(shares.byzantine) {
                let max = rng.range(1, 5);
                let behaviours = (0..max).map(|_| Behaviour::draw(rng, behaviours)).collect();
                roles.byzantine.insert(replica, behaviours);
            } else if rng.permille(shares.twins) {
                roles.twins.insert(replica);
            }
            if rng.permille(200) {
                let skew_ms = i64::try_from(rng.range(2_300, 10_000)).unwrap_or(0);
                roles.clocks.insert(replica, if rng.permille(500) { skew_ms } else { -skew_ms });
            }
        }
        roles
    }

    /// Whether nothing is expected of a replica: it lies, or there are two of it.
    #[must_use]
    pub fn is_byzantine(&self, replica: ReplicaId) -> bool {
        self.byzantine.contains_key(&replica) || self.twins.contains(&replica)
    }
}
