//! Plans in which members change.

use crate::{
    faults::{
        adversary::Behaviour,
        plan::{Fault, Plan, draw_fault},
        scenario::{calm, millis},
    },
    world::{
        machine_id::{MachineId, MachineLayout},
        rng::Rng,
    },
};
use quorate_types::{Committee, FaultModel, ReplicaId, Time};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

const MEMBERS_STREAM: u64 = 0x6d65_6d62_6572;

/// One change of members. A plan's changes are proposed one after the other.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Change {
    /// The time from which all operators accept it.
    #[serde(with = "crate::faults::plain")]
    pub at: Time,
    /// The replica whose id goes to a new member, which is exempt.
    #[serde(with = "crate::faults::plain", skip_serializing_if = "Option::is_none")]
    pub replaces: Option<ReplicaId>,
    /// New members, which begin as learners. Their numbers follow those of the first members.
    #[serde(with = "crate::faults::plain")]
    pub adds: BTreeSet<ReplicaId>,
    /// The members that leave.
    #[serde(with = "crate::faults::plain")]
    pub removes: BTreeSet<ReplicaId>,
    /// A member that gets new keys, and keeps its disk.
    #[serde(with = "crate::faults::plain", skip_serializing_if = "Option::is_none")]
    pub rotates: Option<ReplicaId>,
    /// If the group splits: the members of the half that the run does not follow.
    #[serde(with = "crate::faults::plain", skip_serializing_if = "BTreeSet::is_empty")]
    pub sibling: BTreeSet<ReplicaId>,
    /// How long the operators first accept another proposal, whose new member never comes.
    #[serde(with = "crate::faults::plain")]
    pub overtaken_after: Duration,
    /// What the Byzantine members and the network do from the end slot on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ambush: Option<Ambush>,
    /// How long after its proposal a learner starts, or an exempt member after the change.
    #[serde(with = "crate::faults::plain")]
    pub joins_after: Duration,
    /// Other exempt members.
    #[serde(with = "crate::faults::plain")]
    pub without: BTreeSet<ReplicaId>,
    /// What fails when the first replica has executed the end slot.
    pub at_end_slot: Vec<Fault>,
    /// What fails when the first replica has stored the epoch proof.
    pub at_proof: Vec<Fault>,
}

impl Change {
    pub(crate) fn drops_keys_of(&self, member: ReplicaId) -> bool {
        self.removes.contains(&member) || self.rotates == Some(member)
    }
}

/// Byzantine members talk only to those who leave, and those are not heard for a while.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ambush {
    /// The members who stay get no epoch proof.
    Proof,
    /// They and the learners get the epoch proof, but not the end state.
    State,
}

/// The same members begin a new epoch.
pub(crate) fn renew(seed: u64, replicas: Option<u16>) -> Plan {
    let changes = vec![Change { at: millis(300), ..Change::default() }];
    Plan { changes, requests: 8, ..calm(seed, replicas) }
}

/// The primary is lost with its disk, and is replaced.
pub(crate) fn replace(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = renew(seed, replicas);
    plan.roles.faulty.insert(ReplicaId(0));
    plan.changes[0].replaces = Some(ReplicaId(0));
    (plan.healed, plan.tuning.window) = (millis(5_000), 4);
    let (machines, down) = (vec![MachineId(0)], Duration::from_secs(5));
    plan.faults.push((millis(200), Fault::Crash { machines, power: true, down, empty: true }));
    plan
}

impl Plan {
    pub(crate) fn layout(&self) -> MachineLayout {
        let last = self.changes.iter().flat_map(|it| &it.adds).max();
        MachineLayout::new(self.n, &self.roles.twins)
            .with_spares(last.map_or(0, |it| it.0.saturating_add(1).saturating_sub(self.n)))
    }

    /// Adds up to three changes of members, with faults at their critical moments. Only faulty
    /// replicas are exempt, because an exempt member counts among the f.
    pub(crate) fn with_changes(mut self) -> Self {
        let mut rng = Rng::new(self.seed ^ MEMBERS_STREAM);

        let mut members = Vec::from_iter((0..self.n).map(ReplicaId));
        let without = self.exempt_members();
        let settle_time = self.end.since(self.healed);
        for _ in 0..rng.range(1, 3) {
            let change = Change {
                at: Time(rng.below(self.healed.0 / 2)),
                overtaken_after: Duration::from_millis(rng.below(8_000).saturating_sub(6_000)),
                joins_after: Duration::from_millis(rng.below(2_000)),
                without: without.clone(),
                ..self.draw_members(&mut members, &mut rng)
            };
            self.changes.push(change);
            // These may hit the change's own learners.
            let [at_end_slot, at_proof] = [(); 2].map(|()| self.draw_sudden_faults(&mut rng));
            if let Some(change) = self.changes.last_mut() {
                (change.at_end_slot, change.at_proof) = (at_end_slot, at_proof);
            }
            self.end = self.end.plus(settle_time / 2);
        }
        let about_epochs =
            [Behaviour::Replay, Behaviour::ForgeCertificates, Behaviour::ProposeOddly];
        for behaviours in self.roles.byzantine.values_mut() {
            behaviours.extend(about_epochs.into_iter().filter(|_| rng.permille(300)));
        }
        self.has_readers = rng.permille(400);
        if without.is_empty() && rng.permille(300) {
            self.exempt_a_correct_member(&mut rng);
        }
        self
    }

    /// Replaces the changes with one after which a faulty member loses its disk. Either another
    /// member is exempt, and must vote. Or that member is, old or new, and must not vote twice.
    fn exempt_a_correct_member(&mut self, rng: &mut Rng) {
        if self.engine.fault_model() != FaultModel::Bft || self.sites.is_some() {
            return;
        }
        let Some(faulty) = self.roles.faulty.first().copied() else { return };
        let machines = self.layout().machines_of(faulty).collect();
        let loss = Fault::Crash {
            machines,
            power: true,
            down: Duration::from_millis(rng.below(50)),
            empty: true,
        };
        let mut change = Change { at: Time(rng.below(self.healed.0 / 4)), ..Change::default() };
        match rng.below(3) {
            0 => {
                change
                    .without
                    .extend((0..self.n).map(ReplicaId).find(|id| !self.roles.faulty.contains(id)));
                change.at_proof.push(loss.clone());
            }
            1 => change.without = [faulty].into(),
            _ => change.replaces = Some(faulty),
        }
        self.faults.push((Time(rng.range(change.at.0, self.healed.0 - 1)), loss));
        self.faults.sort_by_key(|(at, _)| *at);
        self.changes = vec![change];
    }

    pub(super) fn exempt_members(&self) -> BTreeSet<ReplicaId> {
        let may_refuse =
            |it: &ReplicaId| self.roles.is_byzantine(*it) || self.roles.clocks.contains_key(it);
        let lost = (0..self.n).map(ReplicaId).filter(|it| self.loses(*it));
        self.roles.faulty.iter().copied().filter(may_refuse).chain(lost).collect()
    }

    /// Draws who comes and goes, and updates the members. One correct member always keeps its
    /// keys, because a replica that was offline hears only those whom it knows.
    fn draw_members(&self, members: &mut Vec<ReplicaId>, rng: &mut Rng) -> Change {
        if let Some(change) = self.draw_site_change(members, rng) {
            return change;
        }
        let is_faulty = |it: &ReplicaId| self.roles.faulty.contains(it);
        let anchor = (0..self.n).rev().map(ReplicaId).find(|it| !is_faulty(it));
        let mut others: Vec<_> =
            members.iter().copied().filter(|it| Some(*it) != anchor && !self.loses(*it)).collect();
        if self.engine.fault_model() == FaultModel::Hybrid && !self.roles.faulty.is_empty() {
            // A correct member that leaves could be the only holder of the end state.
            others.retain(is_faulty);
        }
        others.sort_by_cached_key(|_| rng.draw());
        let ambush =
            rng.pick(&[None, None, Some(Ambush::Proof), Some(Ambush::State)]).copied().flatten();
        let (added, removed) = match rng.below(15) {
            0 => return Change::default(),
            1..=3 => {
                return Change {
                    replaces: others.into_iter().find(is_faulty),
                    ..Change::default()
                };
            }
            4 | 5 => {
                let all = others.iter().chain(&*members).copied();
                let rotates = all
                    .filter(|member| Some(*member) != anchor)
                    .find(|member| !is_faulty(member) && !self.loses(*member));
                return Change { rotates, ambush, ..Change::default() };
            }
            _ if self.sites.is_some() => (1, 1),
            6 | 7 => (*rng.pick(&[1, 3, 4]).filter(|_| members.len() < 7).unwrap_or(&0), 0),
            8 | 9 => (0, *rng.pick(&[1, 1, 3]).unwrap_or(&1)),
            10..=13 => (1, 1),
            _ => (2, 2),
        };
        let adds: BTreeSet<_> = (self.layout().members()..).map(ReplicaId).take(added).collect();
        let removes: BTreeSet<_> = others.into_iter().take(removed).collect();
        let removed = removes.len();
        let next: Vec<_> =
            members.iter().chain(&adds).copied().filter(|it| !removes.contains(it)).collect();
        let committee = |all: &[ReplicaId]| {
            Committee::new(all.len().try_into().ok()?, self.engine.fault_model()).ok()
        };
        let tolerates = |it: &Committee| it.f() >= self.faults_max();
        let Some((old, new)) = committee(members).zip(committee(&next).filter(tolerates)) else {
            return Change::default();
        };
        // Otherwise the operators refuse it.
        if self.engine.fault_model() == FaultModel::Hybrid
            || old.quorum() > removed + old.f().min(new.f())
        {
            *members = next;
        }
        Change { adds, removes, ambush, ..Change::default() }
    }

    /// The first change may replace a whole site, which is the lost one if there is any.
    fn draw_site_change(&self, members: &mut Vec<ReplicaId>, rng: &mut Rng) -> Option<Change> {
        let sites = self.sites.filter(|_| self.changes.is_empty() && rng.permille(400))?;
        let (site, size) = (sites.lost.map_or(0, |it| it.site), self.n / sites.count);
        let ids = |first: u16| BTreeSet::from_iter((first..first + size).map(ReplicaId));
        let (removes, adds) = (ids(site * size), ids(self.n));
        members.retain(|it| !removes.contains(it));
        members.extend(&adds);
        Some(Change { adds, removes, ..Change::default() })
    }

    pub(super) fn draw_sudden_faults(&self, rng: &mut Rng) -> Vec<Fault> {
        let layout = self.layout();
        let (machines, down) = (layout.all().collect(), Duration::from_millis(rng.below(500)));
        match rng.below(6) {
            0 => vec![Fault::Crash { machines, power: rng.permille(700), down, empty: false }],
            3 if self.sites.is_some() => vec![self.cut_site(rng.permille(500).into(), down * 20)],
            1 | 2 => vec![draw_fault(rng, &layout, &self.roles.faulty)],
            _ => Vec::new(),
        }
    }
}
