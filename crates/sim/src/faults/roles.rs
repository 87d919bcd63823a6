//! Which replicas are faulty in a run, and how.

use crate::{
    faults::adversary::Behaviour,
    world::{cluster::CommitteeSize, rng::Rng},
};
use quorate_types::ReplicaId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The probabilities of a faulty replica's roles, in thousandths. The rest only have faulty disks.
#[derive(Clone, Copy, Debug)]
pub struct FaultShares {
    /// The probability of being Byzantine.
    pub byzantine: u64,
    /// The probability of having a twin, for a replica that is not Byzantine.
    pub twins: u64,
}

/// The faulty replicas and their roles. There are at most f, including those that lose their disks,
/// because a lost disk counts as a fault (rule `no-lost-answer`).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Roles {
    /// All faulty replicas.
    #[serde(with = "crate::faults::plain")]
    pub faulty: BTreeSet<ReplicaId>,
    /// The Byzantine replicas, with their behaviours.
    #[serde(rename = "liars", with = "crate::faults::plain")]
    pub byzantine: BTreeMap<ReplicaId, BTreeSet<Behaviour>>,
    /// The replicas that run twice with one key.
    #[serde(with = "crate::faults::plain")]
    pub twins: BTreeSet<ReplicaId>,
    /// The replicas that get the conflicting message from every equivocating replica.
    #[serde(with = "crate::faults::plain")]
    pub deceived: BTreeSet<ReplicaId>,
    /// Whether Byzantine replicas follow the protocol once everything is healed.
    pub reform: bool,
    /// Clock errors beyond what replicas tolerate, in milliseconds.
    #[serde(with = "crate::faults::plain")]
    pub clocks: BTreeMap<ReplicaId, i64>,
    /// Whether those clocks are corrected once everything is healed.
    #[serde(rename = "clocks_mended")]
    pub clocks_fixed: bool,
}

impl Roles {
    /// Draws the faulty replicas and their roles. Byzantine replicas get some of `behaviours`.
    #[must_use]
    pub fn draw(
        rng: &mut Rng,
        CommitteeSize { n, f, sites }: CommitteeSize,
        behaviours: &[Behaviour],
        shares: FaultShares,
    ) -> Self {
        let mut roles = Self { reform: rng.permille(300), ..Self::default() };
        roles.clocks_fixed = rng.permille(500);
        let all: Vec<ReplicaId> = (0..n).map(ReplicaId).collect();
        let site_size = usize::from(n / sites.unwrap_or(1).max(1)).max(1);
        for mut all in all.chunks(site_size).map(<[_]>::to_vec) {
            for _ in 0..f {
                let position = usize::try_from(rng.below(all.len() as u64)).unwrap_or(0);
                roles.faulty.insert(all.swap_remove(position));
            }
        }
        roles.deceived.extend((0..n).map(ReplicaId).filter(|_| rng.permille(500)));
        for &replica in &roles.faulty {
            if rng.permille(shares.byzantine) {
                let max = rng.range(1, 5);
                let pick = |_| *rng.pick(behaviours).unwrap_or(&Behaviour::Mute);
                roles.byzantine.insert(replica, (0..max).map(pick).collect());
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

    /// Returns whether a replica is Byzantine or twinned. The checks expect nothing of it then.
    #[must_use]
    pub fn is_byzantine(&self, replica: ReplicaId) -> bool {
        self.byzantine.contains_key(&replica) || self.twins.contains(&replica)
    }
}
