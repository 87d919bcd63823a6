//! The faults of instances, and which answers the checks must tolerate because of them.

use crate::{checks::model::Tolerance, faults::plan::Plan, world::rng::Rng};
use quorate_types::{FaultModel, ReplicaId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How a faulty instance behaves.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum InstanceFault {
    /// It gives random answers.
    Lies,
    /// It appends `/a` to its answers, as other instances may do too.
    SpeaksA,
    /// It appends `/b` to its answers, as other instances may do too.
    SpeaksB,
    /// It never answers.
    Silent,
    /// It alternates between slow, silent and healthy phases.
    ByTurns,
    /// It sometimes crashes in the middle of a slot.
    Dies,
    /// It sometimes loses its state without reporting that.
    Forgets,
    /// It sometimes gives an answer that is too long, or that no proof can cover.
    Unfit,
    /// It finishes some requests only after their timeout. Those are the same at all instances.
    Late,
}

impl InstanceFault {
    /// The faults that are drawn for each instance alone.
    pub const ALL: [Self; 8] = [
        Self::Lies,
        Self::SpeaksA,
        Self::SpeaksB,
        Self::Silent,
        Self::ByTurns,
        Self::Dies,
        Self::Forgets,
        Self::Unfit,
    ];

    /// Returns the name under which occurrences are counted.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Lies => "copy-lies",
            Self::SpeaksA => "copy-speaks-a",
            Self::SpeaksB => "copy-speaks-b",
            Self::Silent => "copy-silent",
            Self::ByTurns => "copy-pauses",
            Self::Dies => "copy-dies",
            Self::Forgets => "copy-forgets",
            Self::Unfit => "copy-unfit",
            Self::Late => "copy-late",
        }
    }

    /// Returns whether two instances with this fault can give the same wrong answer.
    fn can_agree_on_wrong_answer(self) -> bool {
        matches!(self, Self::SpeaksA | Self::SpeaksB | Self::Forgets | Self::Unfit)
    }
}

/// How much longer than usual an instance needs.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Pace {
    /// For each restore after its crash.
    pub restore_ms: u64,
    /// For each slot's calls.
    pub slot_ms: u64,
}

impl Pace {
    pub(crate) fn restore(self) -> Duration {
        Duration::from_millis(self.restore_ms)
    }
}

/// The service instances of a plan.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Instances {
    /// The faulty instances, by replica.
    #[serde(rename = "habits", default, with = "crate::faults::plain")]
    pub faults: BTreeMap<ReplicaId, InstanceFault>,
    /// Whether reads change the service's state. It then runs under the rule of edition 2.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_reads: bool,
    /// The instances that one early request crashes, and their speeds.
    #[serde(default, with = "crate::faults::plain", skip_serializing_if = "BTreeMap::is_empty")]
    pub outage: BTreeMap<ReplicaId, Pace>,
}

impl Instances {
    /// Returns instances with these faults, whose reads change nothing.
    #[must_use]
    pub fn with(faults: BTreeMap<ReplicaId, InstanceFault>) -> Self {
        Self { faults, ..Self::default() }
    }

    /// Draws the faults of `n` instances. In four seeds of five, only faulty replicas have faulty
    /// instances. In the other seeds any replica may, and sometimes two groups answer differently.
    #[must_use]
    pub fn draw(rng: &mut Rng, n: u16, faulty: &BTreeSet<ReplicaId>) -> Self {
        let (within, pairs) = (rng.permille(800), rng.permille(300));
        let mut instances = Self::default();
        for replica in (0..n).map(ReplicaId) {
            let fault = rng.pick(&InstanceFault::ALL).copied().unwrap_or(InstanceFault::Lies);
            let chosen = rng.permille(if within { 700 } else { 450 });
            if !within && pairs {
                let variant = if replica.0 % 2 == 0 {
                    InstanceFault::SpeaksA
                } else {
                    InstanceFault::SpeaksB
                };
                instances.faults.insert(replica, variant);
            } else if chosen && (!within || faulty.contains(&replica)) {
                instances.faults.insert(replica, fault);
            }
        }
        instances.counts_reads = rng.permille(500);
        if instances.counts_reads && rng.permille(400) {
            let late = rng.range(0, n.into());
            for replica in (0..n).filter(|replica| u64::from(*replica) < late) {
                instances.faults.entry(ReplicaId(replica)).or_insert(InstanceFault::Late);
            }
        }
        if rng.permille(150) {
            // Late instances are restored all the time, which would make the run very long.
            let is_late = instances.faults.values().any(|fault| *fault == InstanceFault::Late);
            let longest_ms = if is_late { 500 } else { 15_000 };
            let mut pace = || Pace { restore_ms: rng.below(longest_ms), slot_ms: rng.below(50) };
            instances.outage = (0..n).map(|replica| (ReplicaId(replica), pace())).collect();
        }
        instances
    }
}

/// Tracks which instances may be faulty, for the checks that assume at most f of them.
#[derive(Clone, Debug, Default)]
pub struct InstanceHealth {
    n: u16,
    /// The replicas in each site, and how many of them may be faulty.
    site_size: u16,
    f: usize,
    /// With trusted counters, one faulty instance and one late report prevent agreement.
    has_small_quorum: bool,
    has_outage: bool,
    faults: BTreeMap<ReplicaId, InstanceFault>,
    faulty: BTreeSet<ReplicaId>,
    /// The instances that could not be restored because a disk was unreadable.
    unrestored: BTreeSet<ReplicaId>,
}

impl InstanceHealth {
    /// Returns the initial health of a plan. A faulty replica's outcome reports are unreliable,
    /// whatever its instance does.
    #[must_use]
    pub fn of(plan: &Plan) -> Self {
        let faults = plan.instances.iter().flat_map(|instances| instances.faults.clone()).collect();
        let faulty = plan.roles.faulty.iter().chain(plan.roles.byzantine.keys());
        let faulty = faulty.chain(&plan.roles.twins).copied().collect();
        let n = plan.sites.map_or(plan.layout().members(), |_| plan.n);
        let site_size = n / plan.sites.map_or(1, |sites| sites.count.max(1));
        // A change of members may shrink such a committee.
        let has_small_quorum = usize::from(plan.n) <= 3 * plan.faults_max()
            || plan.engine.fault_model() == FaultModel::Hybrid && !plan.changes.is_empty();
        Self {
            n,
            site_size,
            has_small_quorum,
            has_outage: plan.instances.as_ref().is_some_and(|it| !it.outage.is_empty()),
            f: plan.faults_max(),
            faults,
            faulty,
            unrestored: BTreeSet::new(),
        }
    }

    /// Records that an instance could not be restored.
    pub fn mark_unrestored(&mut self, owner: ReplicaId) {
        self.unrestored.insert(owner);
    }

    /// Returns whether a replica's answers are unreliable.
    #[must_use]
    pub fn is_bad(&self, owner: ReplicaId) -> bool {
        self.faults.contains_key(&owner)
            || self.faulty.contains(&owner)
            || self.unrestored.contains(&owner)
    }

    /// Returns which answers the checks must tolerate with this many faulty instances.
    #[must_use]
    pub fn tolerance(&self) -> Tolerance {
        let f = self.f;
        let all: Vec<_> = (0..self.n).map(ReplicaId).collect();
        // These are the counts in each site, from the highest down.
        let counts = |test: &dyn Fn(&ReplicaId) -> bool| {
            let sites = all.chunks(self.site_size.max(1).into());
            let mut counts: Vec<_> =
                sites.map(|site| site.iter().filter(|it| test(it)).count()).collect();
            counts.sort_unstable_by(|a, b| b.cmp(a));
            counts
        };
        let bad = counts(&|it| self.is_bad(*it)).first().copied().unwrap_or(0);
        let shares = |fault: &InstanceFault| fault.can_agree_on_wrong_answer();
        let wrong =
            |it: &ReplicaId| self.faulty.contains(it) || self.faults.get(it).is_some_and(shares);
        // A wrong answer needs a majority of sites.
        let wrong = counts(&wrong);
        let wrong = wrong.get(wrong.len() / 2).copied().unwrap_or(0);

        Tolerance {
            no_agreement: self.has_outage || bad > f || self.has_small_quorum && bad > 0,
            wrong_answers: wrong > f,
        }
    }
}
