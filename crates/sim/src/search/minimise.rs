//! Shrinks a failing plan as far as possible while the same check still fails.
//!
//! Each part of a run has its own generator, so removing one part barely affects the others. The
//! minimiser first removes faults (in halves, then one by one), Byzantine behaviours and clients.
//! It then quietens the network, resets the limits, and shortens and rounds the times. It never
//! adds excess faults: a plan with at most f faulty replicas keeps at most f.

use crate::{
    checks::violation::Failure,
    faults::plan::{Fault, Plan},
    search::swarm::run_catching,
    world::{
        cluster::Tuning,
        cost::Costs,
        keys::Signatures,
        machine_id::{MachineId, MachineLayout},
        network::Network,
    },
};
use quorate_types::{ReplicaId, Time};
use std::time::Duration;

/// The default limit on the number of runs.
pub const RUNS_MAX: u32 = 400;

/// The smallest committee.
const REPLICAS_MIN: u16 = 4;

/// The message delay in a quiet network.
const QUIET_DELAY: Duration = Duration::from_millis(5);

/// The time from the end of the last fault until healing.
const HEAL_DELAY: Duration = Duration::from_millis(500);

/// The result of minimising a plan.
#[derive(Clone, Debug)]
pub struct Minimised {
    /// The smallest failing plan found.
    pub plan: Plan,
    /// That plan's failure.
    pub failure: Failure,
    /// The number of runs used.
    pub runs: u32,
}

/// The minimiser's progress after a run.
#[derive(Clone, Copy, Debug)]
pub struct Progress<'a> {
    /// The number of runs so far.
    pub runs: u32,
    /// What the last run left out.
    pub tried: &'static str,
    /// Whether the plan still fails without it.
    pub fails: bool,
    /// The smallest plan so far.
    pub plan: &'a Plan,
}

/// A smaller plan, with a description of what it leaves out.
type Candidate = (&'static str, Plan);

type Edit = fn(&mut Plan);

/// Returns candidates that are one step smaller than a plan, the most promising first.
type Pass = fn(&Plan) -> Vec<Candidate>;

const PASSES: [Pass; 8] = [
    without_faults,
    without_faulty_behaviour,
    without_clients,
    without_last_replica,
    with_quieter_network,
    with_default_settings,
    with_earlier_healing,
    with_shorter_faults,
];

/// Runs a plan, and returns its first failure, if any.
#[must_use]
pub fn failure(plan: &Plan) -> Option<Failure> {
    run_catching(plan.clone()).failures.into_iter().next()
}

/// Shrinks a plan while the same check fails, in at most `runs_max` runs. Returns `None` if the
/// plan does not fail.
pub fn minimise(
    plan: &Plan,
    runs_max: u32,
    mut on_run: impl FnMut(Progress<'_>),
) -> Option<Minimised> {
    let mut best = Minimised { plan: plan.clone(), failure: failure(plan)?, runs: 1 };
    loop {
        let before = best.plan.clone();
        for pass in PASSES {
            let mut index = 0;
            loop {
                let candidates = pass(&best.plan);
                // This pass skips the candidates that it has already rejected.
                let Some((tried, candidate)) = candidates.into_iter().nth(index) else { break };
                if best.runs >= runs_max {
                    return Some(best);
                }
                if candidate == best.plan {
                    index += 1;
                    continue;
                }
                best.runs += 1;
                let failure = failure(&candidate);
                let same = |it: &Failure| it.violation.check == best.failure.violation.check;
                let fails = failure.as_ref().is_some_and(same);
                match failure.filter(|_| fails) {
                    Some(failure) => (best.plan, best.failure) = (candidate, failure),
                    None => index += 1,
                }
                on_run(Progress { runs: best.runs, tried, fails, plan: &best.plan });
            }
        }
        if best.plan == before {
            return Some(best);
        }
    }
}

/// Returns an edited copy of a plan, and ignores the result of `edit`.
fn edited<T>(plan: &Plan, edit: impl FnOnce(&mut Plan) -> T) -> Plan {
    let mut plan = plan.clone();
    let _ = edit(&mut plan);
    plan
}

/// Removes all faults, then halves, quarters and so on, down to single faults.
fn without_faults(plan: &Plan) -> Vec<Candidate> {
    let count = plan.faults.len();
    let mut all = Vec::new();
    let mut size = count;
    while size > 0 {
        for from in (0..count).step_by(size) {
            let to = (from + size).min(count);
            all.push(("faults", edited(plan, |plan| drop(plan.faults.drain(from..to)))));
        }
        size /= 2;
    }
    all
}

fn without_faulty_behaviour(plan: &Plan) -> Vec<Candidate> {
    let roles = &plan.roles;
    let mut all = Vec::new();
    for replica in roles.byzantine.keys() {
        let reduced = edited(plan, |plan| plan.roles.byzantine.remove(replica));
        all.push(("a Byzantine replica", reduced));
    }
    for (&replica, behaviours) in &roles.byzantine {
        for behaviour in behaviours.iter().filter(|_| behaviours.len() > 1) {
            let reduced = |plan: &mut Plan| {
                if let Some(behaviours) = plan.roles.byzantine.get_mut(&replica) {
                    behaviours.remove(behaviour);
                }
            };
            all.push(("a behaviour", edited(plan, reduced)));
        }
    }
    for &twin in &roles.twins {
        all.push(("a twin", without_twin(plan, twin)));
    }
    for replica in roles.clocks.keys() {
        all.push(("a wrong clock", edited(plan, |plan| plan.roles.clocks.remove(replica))));
    }
    for deceived in &roles.deceived {
        all.push(("a deceived replica", edited(plan, |plan| plan.roles.deceived.remove(deceived))));
    }
    for &owner in plan.instances.iter().flat_map(|instances| instances.faults.keys()) {
        let repair = |plan: &mut Plan| {
            if let Some(instances) = &mut plan.instances {
                instances.faults.remove(&owner);
            }
        };
        all.push(("a faulty instance", edited(plan, repair)));
    }
    if plan.instances.is_some() {
        all.push(("service instances", edited(plan, |plan| plan.instances = None)));
    }
    // A replica without any fault need not be listed as faulty.
    let layout = MachineLayout::new(plan.n, &roles.twins);
    let is_affected = |replica: &ReplicaId| {
        plan.faults
            .iter()
            .any(|(_, fault)| layout.machines_of(*replica).any(|at| affects(fault, at)))
    };
    let idle = roles.faulty.iter().filter(|&it| {
        !roles.is_byzantine(*it) && !roles.clocks.contains_key(it) && !is_affected(it)
    });
    for replica in idle {
        all.push(("a faulty replica", edited(plan, |plan| plan.roles.faulty.remove(replica))));
    }
    all
}

fn without_clients(plan: &Plan) -> Vec<Candidate> {
    let mut all = Vec::new();
    for clients in [1, plan.clients / 2, plan.clients.saturating_sub(1)] {
        let clients = clients.clamp(1, plan.clients.max(1));
        all.push(("clients", edited(plan, |plan| plan.clients = clients)));
    }
    for requests in [1, plan.requests / 2, plan.requests.saturating_sub(1)] {
        let requests = requests.clamp(1, plan.requests.max(1));
        all.push(("requests", edited(plan, |plan| plan.requests = requests)));
    }
    all
}

/// Removes the last replica and all its faults.
fn without_last_replica(plan: &Plan) -> Vec<Candidate> {
    if plan.sites.is_some() || !plan.changes.is_empty() {
        return Vec::new();
    }
    let excess = |plan: &Plan| plan.roles.faulty.len().saturating_sub(plan.faults_max());
    let last = ReplicaId(plan.n.saturating_sub(1));
    let reduced = without_twin(plan, last);
    let reduced = edited(&reduced, |plan| {
        plan.n = last.0;
        let roles = &mut plan.roles;
        roles.faulty.remove(&last);
        roles.byzantine.remove(&last);
        roles.deceived.remove(&last);
        roles.clocks.remove(&last);
        if let Some(instances) = &mut plan.instances {
            instances.faults.remove(&last);
        }
        remove_machine(plan, MachineId::first(last));
    });
    let fits = reduced.n >= REPLICAS_MIN && excess(&reduced) <= excess(plan);
    if fits { vec![("a replica", reduced)] } else { Vec::new() }
}

fn with_quieter_network(plan: &Plan) -> Vec<Candidate> {
    let network = |edit: Edit| ("a network fault", edited(plan, edit));
    vec![
        network(|plan| plan.network = Network::even(QUIET_DELAY, Duration::ZERO)),
        network(|plan| plan.network.heal()),
        network(|plan| plan.network.loss_permille = 0),
        network(|plan| plan.network.replay_permille = 0),
        network(|plan| plan.network.clog_permille = 0),
        network(|plan| plan.network.capacity = None),
        network(|plan| plan.network.bandwidth = None),
        network(|plan| plan.network.in_order = true),
        network(|plan| plan.network.delay = Network::even(QUIET_DELAY, Duration::ZERO).delay),
    ]
}

fn with_default_settings(plan: &Plan) -> Vec<Candidate> {
    let defaults = Tuning {
        window: 16,
        replay_window: 10_000,
        replay_signed_max: 10_000,
        snapshot_bytes: 16_000,
        snapshot_lag: 60,
        kept: plan.tuning.kept,
        term_blocks: plan.tuning.term_blocks,
        batch_items_max: 16,
        view_timeout: plan.tuning.view_timeout,
    };
    let tuned =
        |edit: &dyn Fn(&mut Tuning)| ("a small limit", edited(plan, |plan| edit(&mut plan.tuning)));
    let mut all = vec![
        tuned(&|it| *it = defaults),
        tuned(&|it| it.window = defaults.window),
        tuned(&|it| it.replay_window = defaults.replay_window),
        tuned(&|it| it.replay_signed_max = defaults.replay_signed_max),
        tuned(&|it| it.snapshot_bytes = defaults.snapshot_bytes),
        tuned(&|it| it.snapshot_lag = defaults.snapshot_lag),
        tuned(&|it| it.batch_items_max = defaults.batch_items_max),
    ];
    let plain: [(&str, Edit); 6] = [
        ("CPU costs", |plan| plan.costs = Costs::free()),
        ("real signatures", |plan| plan.signatures = Signatures::Macs),
        ("clock skew", |plan| plan.skew_ms_max = 0),
        ("slow disks", |plan| plan.fsync_max = Duration::from_millis(1)),
        ("link notices", |plan| plan.link_notice = None),
        ("an end of attacks", |plan| plan.roles.reform = false),
    ];
    all.extend(plain.map(|(name, edit)| (name, edited(plan, edit))));
    all
}

/// Heals as soon as the faults are over, or even earlier.
fn with_earlier_healing(plan: &Plan) -> Vec<Candidate> {
    let ends = plan.faults.iter().map(|(at, fault)| at.plus(duration_of(fault)));
    let over = ends.max().unwrap_or_default().plus(HEAL_DELAY);
    let healed = |healed: Time| {
        let bound = plan.end.since(plan.healed);
        let healed = healed.min(plan.healed);
        (
            "late healing",
            edited(plan, |plan| (plan.healed, plan.end) = (healed, healed.plus(bound))),
        )
    };
    let soon = plan.healed <= Time::default().plus(HEAL_DELAY);
    vec![healed(over), healed(if soon { Time::default() } else { Time(plan.healed.0 / 2) })]
}

/// Halves outages, and rounds the times of faults.
fn with_shorter_faults(plan: &Plan) -> Vec<Candidate> {
    let mut all = Vec::new();
    for index in 0..plan.faults.len() {
        let halved = |plan: &mut Plan| {
            if let Some((_, fault)) = plan.faults.get_mut(index) {
                let half = duration_of(fault) / 2;
                *duration_mut(fault) = rounded(half);
            }
        };
        let short = plan.faults.get(index).is_some_and(|(_, it)| duration_of(it) < HEAL_DELAY / 5);
        if !short {
            all.push(("half an outage", edited(plan, halved)));
        }
    }
    let round = |plan: &mut Plan| {
        for (at, _) in &mut plan.faults {
            *at = Time::default().plus(rounded(at.since(Time::default())));
        }
    };
    all.push(("exact times", edited(plan, round)));
    all
}

/// Rounds down to 10 ms if the duration is above 20 ms, and otherwise to 1 ms.
fn rounded(duration: Duration) -> Duration {
    let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let ms = if ms > 20 { ms / 10 * 10 } else { ms.max(1) };
    Duration::from_millis(ms)
}

/// Removes the second machine of a twinned replica, and its faults.
fn without_twin(plan: &Plan, twin: ReplicaId) -> Plan {
    let layout = MachineLayout::new(plan.n, &plan.roles.twins);
    let Some(gone) = layout.machines_of(twin).find(|&at| at != MachineId::first(twin)) else {
        return plan.clone();
    };
    edited(plan, |plan| {
        plan.roles.twins.remove(&twin);
        remove_machine(plan, gone);
    })
}

/// Removes a machine from all faults, and renumbers the machines after it.
fn remove_machine(plan: &mut Plan, gone: MachineId) {
    let number = |at: MachineId| (at != gone).then(|| MachineId(at.0 - u16::from(at > gone)));
    plan.faults.retain_mut(|(_, fault)| match fault {
        Fault::Crash { machines, .. } => {
            *machines = machines.iter().filter_map(|&at| number(at)).collect();
            !machines.is_empty()
        }
        Fault::Cut { links, .. } => {
            *links = links.iter().filter_map(|&(a, b)| Some((number(a)?, number(b)?))).collect();
            !links.is_empty()
        }
        Fault::Disk { at, .. } | Fault::Counter { at, .. } => {
            number(*at).map(|number| *at = number).is_some()
        }
    });
}

/// Returns whether a fault affects the machine itself, rather than its links.
fn affects(fault: &Fault, at: MachineId) -> bool {
    match fault {
        Fault::Crash { machines, .. } => machines.contains(&at),
        Fault::Disk { at: owner, .. } | Fault::Counter { at: owner, .. } => *owner == at,
        Fault::Cut { .. } => false,
    }
}

fn duration_of(fault: &Fault) -> Duration {
    match fault {
        Fault::Crash { down: duration, .. }
        | Fault::Cut { duration, .. }
        | Fault::Disk { duration, .. }
        | Fault::Counter { duration, .. } => *duration,
    }
}

fn duration_mut(fault: &mut Fault) -> &mut Duration {
    match fault {
        Fault::Crash { down: duration, .. }
        | Fault::Cut { duration, .. }
        | Fault::Disk { duration, .. }
        | Fault::Counter { duration, .. } => duration,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Behaviour, Check, faults::scenario::Scenario};
    use std::collections::BTreeSet;

    /// Returns a plan with two mute replicas of four, and many unrelated faults.
    fn noisy(seed: u64) -> Plan {
        let mut plan = Plan::draw_with(seed, 4, &[Behaviour::Replay], true);
        let quiet = Plan::with_colluders(seed, 4, &[0, 1], Behaviour::Mute, &[]);
        plan.roles.byzantine = quiet.roles.byzantine;
        plan.roles.faulty = quiet.roles.faulty;
        plan.roles.twins.clear();
        // A replica with a wrong clock would act as another Byzantine replica.
        plan.roles.clocks.clear();
        // With f = 1 there is at most one twin.
        remove_machine(&mut plan, MachineId(4));
        plan.end = plan.healed.plus(Duration::from_secs(30));
        plan
    }

    #[test]
    fn faults_unrelated_to_two_byzantine_replicas_are_removed() {
        let stuck = |plan: &Plan| failure(plan).is_some_and(|it| it.violation.check.is_liveness());
        let plan = (0..20).map(noisy).find(|plan| !plan.faults.is_empty() && stuck(plan)).unwrap();
        let mut reports = 0;
        let small = minimise(&plan, 120, |_| reports += 1).unwrap();
        assert!(small.runs <= 120 && reports + 1 == small.runs);
        assert_eq!(small.failure.violation.check, Check::Progress);
        let Plan { faults, roles, clients, requests, network, .. } = &small.plan;
        assert_eq!(*faults, []);
        let byzantine = BTreeSet::from([ReplicaId(0), ReplicaId(1)]);
        assert_eq!(roles.byzantine.keys().copied().collect::<BTreeSet<_>>(), byzantine);
        assert_eq!((*clients, *requests), (1, 1));
        assert_eq!(&network.delay, &Network::even(QUIET_DELAY, Duration::ZERO).delay);
        assert!(failure(&small.plan).is_some());
    }

    #[test]
    fn a_passing_plan_is_not_minimised() {
        let plan = Scenario::named("calm").unwrap().plan(1, None);
        assert!(minimise(&plan, 10, |_| {}).is_none());
    }

    #[test]
    fn a_smaller_plan_never_has_more_faults_than_its_committee_tolerates() {
        for seed in 0..200 {
            let plan = Plan::draw(seed, 7);
            for (_, reduced) in PASSES.iter().flat_map(|pass| pass(&plan)) {
                assert!(
                    reduced.roles.faulty.len() <= reduced.faults_max().max(plan.roles.faulty.len())
                );
                assert!(reduced.n == plan.n || reduced.roles.faulty.len() <= reduced.faults_max());
                let machines = MachineLayout::new(reduced.n, &reduced.roles.twins).all().count();
                let known = |at: &MachineId| at.position() < machines;
                assert!(
                    reduced.faults.iter().all(|(_, fault)| fault.machines().all(|at| known(&at)))
                );
            }
        }
    }
}
