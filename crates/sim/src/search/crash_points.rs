//! Crashes a replica at every possible point of a short run.
//!
//! A crash point follows each disk write, message and answer. A run is deterministic up to the
//! crash, so one run without a crash finds all points. The run is then repeated for each point.
//! Either the process crashes and its writes survive, or the machine loses power. The replica
//! restarts after a while, and all the usual checks apply.

use crate::{
    checks::violation::Failure,
    faults::{
        members::Change,
        plan::{Fault, Plan},
        watch::CrashSite,
    },
    reports::outcome::Outcome,
    world::{
        CrashPlan,
        machine_id::{MachineId, MachineLayout},
        rng::Rng,
        run_watched,
    },
};
use quorate_protocol::EngineKind;
use quorate_types::{ReplicaId, Time};
use std::{collections::BTreeMap, num::NonZero, time::Duration};

/// What happens to a cluster of four replicas, of which one is watched.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum CrashScenario {
    /// Nothing fails. A backup is watched.
    Steady,
    /// The primary crashes. The next primary is watched.
    ViewChange,
    /// The watched replica is cut off for a long time, then fetches pages and a snapshot.
    Transfer,
    /// Replicas save snapshots and drop old records often.
    Snapshots,
    /// The watched replica loses its disk and rejoins.
    Rejoin,
    /// The watched replica crashes and restarts several times.
    Restart,
    /// The primary ends an epoch in which another member is replaced, and begins the next.
    Epoch,
    /// The primary of eight replicas goes on in one half of them.
    Split,
}

impl CrashScenario {
    /// All scenarios.
    pub const ALL: [Self; 8] = [
        Self::Steady,
        Self::ViewChange,
        Self::Transfer,
        Self::Snapshots,
        Self::Rejoin,
        Self::Restart,
        Self::Epoch,
        Self::Split,
    ];

    /// The scenarios that an engine can run.
    pub fn of(engine: EngineKind) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |it| *it != Self::Split || engine.has_groups())
    }

    /// Returns the value for `--course`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::ViewChange => "view-change",
            Self::Transfer => "transfer",
            Self::Snapshots => "snapshots",
            Self::Rejoin => "rejoin",
            Self::Restart => "restart",
            Self::Epoch => "epoch",
            Self::Split => "split",
        }
    }

    /// Returns the plan and the watched machine.
    #[must_use]
    pub fn plan(self) -> (Plan, MachineId) {
        let milliseconds = |ms| Time::default().plus(Duration::from_millis(ms));
        let mut plan = Plan::calm(1, if self == Self::Split { 8 } else { 4 });
        (plan.clients, plan.requests) = (2, 4);
        plan.healed = milliseconds(2_500);
        plan.end = plan.healed.plus(Duration::from_secs(60));
        plan.fsync_max = Duration::from_millis(2);
        plan.skew_ms_max = 0;
        plan.tuning.window = 16;
        plan.tuning.replay_window = 10_000;
        plan.tuning.replay_signed_max = 10_000;
        plan.tuning.snapshot_bytes = 1 << 20;
        plan.tuning.snapshot_lag = 1_000;
        plan.tuning.batch_items_max = 4;
        let crash = |machine_id, empty| {
            let down = Duration::from_millis(if machine_id == MachineId(3) { 100 } else { 600 });
            let machines = vec![machine_id];
            Fault::Crash { machines, power: empty, down, empty }
        };
        let watched = match self {
            Self::Steady => MachineId(1),
            Self::Epoch => {
                let (at, replaces) = (milliseconds(150), Some(ReplicaId(2)));
                plan.changes.push(Change { at, replaces, ..Change::default() });
                plan.tuning.window = 4;
                MachineId(0)
            }
            Self::Split => {
                let (at, sibling) = (milliseconds(150), (4..8).map(ReplicaId).collect());
                plan.changes.push(Change { at, sibling, ..Change::default() });
                plan.tuning.window = 4;
                MachineId(0)
            }
            Self::ViewChange => {
                plan.faults.push((milliseconds(400), crash(MachineId(0), false)));
                MachineId(1)
            }
            Self::Transfer => {
                let others = MachineLayout::new(4, &plan.roles.twins)
                    .all()
                    .filter(|machine_id| machine_id.0 < 3);
                let links =
                    others.flat_map(|it| [(it, MachineId(3)), (MachineId(3), it)]).collect();
                let duration = Duration::from_millis(1_500);
                plan.faults.push((milliseconds(300), Fault::Cut { links, duration }));
                plan.tuning.window = 4;
                plan.tuning.snapshot_bytes = 3_000;
                plan.tuning.snapshot_lag = 3;
                plan.requests = 10;
                MachineId(3)
            }
            Self::Snapshots => {
                plan.tuning.window = 4;
                plan.tuning.snapshot_bytes = 3_000;
                plan.requests = 8;
                MachineId(2)
            }
            Self::Rejoin => {
                plan.faults.push((milliseconds(500), crash(MachineId(2), true)));
                plan.tuning.window = 4;
                MachineId(2)
            }
            Self::Restart => {
                let deaths =
                    (0..8).map(|n| (milliseconds(300 + 230 * n), crash(MachineId(3), false)));
                plan.faults.extend(deaths);
                plan.requests = 8;
                MachineId(3)
            }
        };
        (plan, watched)
    }
}

/// The highest crash point that a seed draws. If the scenario has fewer points, nothing crashes.
const DRAWN_POINT_MAX: u64 = 500;

/// Which crash points to visit, and how.
#[derive(Clone, Copy, Debug)]
pub struct CrashOptions {
    /// The engine.
    pub engine: EngineKind,
    /// The distance between visited points.
    pub one_in: u64,
    /// If set, the only point to visit.
    pub at: Option<u64>,
    /// The number of power losses per point, in addition to one process crash.
    pub losses: u64,
    /// The number of threads.
    pub threads: NonZero<usize>,
}

/// The result of visiting a scenario's crash points.
#[derive(Clone, Debug, Default)]
pub struct CrashReport {
    /// The number of runs in which the watched process crashed.
    pub points: u64,
    /// The same runs, by what the process was doing.
    pub sites: BTreeMap<CrashSite, u64>,
    /// The number of crash points in a run without a crash.
    pub passed: u64,
    /// The failed runs: the crash point, whether power was lost, and the failure.
    pub failures: Vec<(u64, bool, Failure)>,
}

impl CrashReport {
    /// Adds another report.
    pub fn merge(&mut self, other: Self) {
        self.points += other.points;
        self.passed += other.passed;
        self.failures.extend(other.failures);
        for (site, count) in other.sites {
            *self.sites.entry(site).or_default() += count;
        }
    }
}

/// Runs one crash drawn from a seed. Returns the number of replicas and the outcome.
#[must_use]
pub fn run_random_crash(seed: u64) -> (u16, Outcome) {
    let mut rng = Rng::new(seed);
    // Changes of members have their own plans.
    let [fixed_members @ .., _, _] = CrashScenario::ALL;
    let (plan, at) = rng.pick(&fixed_members).copied().unwrap_or(CrashScenario::Steady).plan();
    let limit = Some(rng.range(1, DRAWN_POINT_MAX));
    let crash_plan = CrashPlan { id: at, limit, power: rng.permille(500), seed };
    (plan.n, run_watched(plan, crash_plan).0)
}

/// Visits the crash points of a scenario.
#[must_use]
pub fn crash_points(scenario: CrashScenario, options: CrashOptions) -> CrashReport {
    let (plan, at) = scenario.plan();
    let plan = plan.with_engine(options.engine);

    let crash_plan = |limit, power| CrashPlan { id: at, limit, power, seed: 0 };
    let (outcome, watch) = run_watched(plan.clone(), crash_plan(None, false));
    let mut report = CrashReport { passed: watch.passed, ..CrashReport::default() };
    report.failures.extend(outcome.failures.into_iter().map(|it| (u64::MAX, false, it)));
    let one_in = usize::try_from(options.one_in.max(1)).unwrap_or(1);
    let limits: Vec<u64> = match options.at {
        Some(limit) => vec![limit],
        None => (1..=watch.passed).step_by(one_in).collect(),
    };
    let parts = options.threads.get();
    let part = |first: usize| {
        let mut sum = CrashReport::default();
        for &limit in limits.iter().skip(first).step_by(parts) {
            for seed in 0..=options.losses {
                let power = seed > 0;
                let seed = seed ^ limit.rotate_left(32);
                let crash_plan = CrashPlan { seed, ..crash_plan(Some(limit), power) };
                let (outcome, watch) = run_watched(plan.clone(), crash_plan);
                // A run is deterministic up to the crash, so the crash always happens.
                let Some(site) = watch.died else { continue };
                sum.points += 1;
                *sum.sites.entry(site).or_default() += 1;
                sum.failures.extend(outcome.failures.into_iter().map(|it| (limit, power, it)));
            }
        }
        sum
    };
    std::thread::scope(|scope| {
        let part = &part;
        let parts: Vec<_> = (0..parts).map(|first| scope.spawn(move || part(first))).collect();
        for part in parts {
            match part.join() {
                Ok(part) => report.merge(part),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
    });
    report.failures.sort_by_key(|(limit, power, _)| (*limit, *power));
    report
}
