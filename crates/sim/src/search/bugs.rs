//! Measures how many seeds the checks need to detect each seeded bug.
//!
//! A check that has never failed proves nothing. So each bug of [`Bug::ALL`] is turned on in turn,
//! and seeds run until one fails that passes without the bug. If no seed finds a bug, the plans
//! lack a fault or a check is missing.

use crate::{
    checks::violation::{Check, Failure},
    faults::{adversary::Behaviour, plan::Plan, sites::stories},
    reports::outcome::Outcome,
    search::{
        crash_points,
        swarm::{Mix, Options, catch_panic},
    },
    world::{cluster::CommitteeSize, run},
};
use quorate_protocol::EngineKind;
use quorate_types::{
    Time,
    bug::{Bug, seed},
};
use std::{
    fmt,
    num::NonZero,
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The largest number of seeds to try per bug and plan source.
pub const SEEDS_MAX: u64 = 20_000;

/// A way to draw a plan from a seed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum PlanSource {
    /// The swarm's default plans.
    Swarm,
    /// A replica is away for a long time, and Byzantine replicas attack its catch-up.
    Laggards,
    /// Every faulty replica runs twice.
    Twins,
    /// Disks have many faults.
    Disks,
    /// Service instances are faulty.
    Instances,
    /// A quiet run in which one replica crashes at a random crash point.
    CrashPoints,
    /// The swarm's default plans, with an engine in which every replica proposes.
    Lanes,
    /// Three replicas with trusted counters, of which one sends false view-change messages.
    Reports,
    /// Byzantine replicas abuse the leadership of a lane or of the ordering instance.
    Leaders,
    /// The stories of replicas in sites, one after another.
    SiteStories,
    /// The swarm, with replicas in sites.
    Sites,
    /// The swarm, with the engine `ring`.
    Ring,
    /// Reads without ordering.
    Reads,
    /// Plans in which members change.
    Members,
    /// Plans in which a group splits.
    Splits,
    /// The same, with the engine `ring`.
    RingSplits,
    /// A collector of `linear-pbft` equivocates, and sends short certificates.
    Collectors,
    /// Plans in which the service calls other services.
    Outbox,
    /// Byzantine replicas pass others' votes off as those of another view.
    Relabels,
    /// A primary censors one client, or is slow.
    Primaries,
    /// Members are far apart, and f of them are down.
    Distant,
    /// One of 13 replicas is away for a long time, and Byzantine ones offer it old snapshots.
    OldOffers,
}

impl PlanSource {
    /// All plan sources.
    pub const ALL: [Self; 22] = [
        Self::Swarm,
        Self::Laggards,
        Self::Twins,
        Self::Disks,
        Self::CrashPoints,
        Self::Instances,
        Self::Lanes,
        Self::Reports,
        Self::Leaders,
        Self::SiteStories,
        Self::Sites,
        Self::Ring,
        Self::Reads,
        Self::Members,
        Self::Splits,
        Self::RingSplits,
        Self::Collectors,
        Self::Outbox,
        Self::Relabels,
        Self::Primaries,
        Self::Distant,
        Self::OldOffers,
    ];

    /// Returns the name in the table of seeded bugs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Laggards => "laggards",
            Self::Twins => "twins",
            Self::Disks => "disks",
            Self::Instances => "copies",
            Self::CrashPoints => "crash-points",
            Self::Lanes => "lanes",
            Self::Reports => "reports",
            Self::Leaders => "leaders",
            Self::SiteStories => "site-stories",
            Self::Sites => "sites",
            Self::Ring => "ring",
            Self::Reads => "reads",
            Self::Members => "members",
            Self::Splits => "splits",
            Self::RingSplits => "ring-splits",
            Self::Collectors => "collectors",
            Self::Outbox => "outbox",
            Self::Relabels => "relabels",
            Self::Primaries => "primaries",
            Self::Distant => "distant",
            Self::OldOffers => "old-offers",
        }
    }

    /// Finds a plan source by its name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|source| source.name() == name)
    }

    /// Runs a seed, and returns the number of replicas and the outcome. It always uses MACs,
    /// because no seeded bug changes the signature scheme.
    fn run(self, seed: u64) -> (u16, Outcome) {
        let plan_of = |mix| Options { mix, real_one_in: 0, ..Options::new(seed, 1) }.plan(seed);
        let plan = match self {
            Self::Swarm => plan_of(Mix::Swarm),
            Self::Laggards => {
                Plan::draw_with(seed, plan_of(Mix::Swarm).n, &Behaviour::AGAINST_LAGGARDS, true)
            }
            Self::Twins => plan_of(Mix::Twins),
            Self::Reads => plan_of(Mix::Reads),
            Self::Members => plan_of(Mix::Members),
            Self::Splits => plan_of(Mix::Splits),
            Self::Outbox => plan_of(Mix::Outbox),
            Self::Primaries => Plan::with_faulty_primary(seed),
            Self::Distant => {
                let size = CommitteeSize::for_engine(3, EngineKind::Hybster);
                // Links have no slow start here, so only a longer way takes a whole timeout.
                let plan = Plan::with_distant_members_down(seed, size);
                plan.with_delay(Duration::from_millis(450)).with_engine(EngineKind::Hybster)
            }
            Self::OldOffers => Plan::draw_with(seed, 13, &[Behaviour::OfferOldSnapshots], true),
            Self::Relabels => Plan::draw_with(seed, 4, &[Behaviour::Relabel], true),
            Self::Disks => plan_of(Mix::Disks),
            Self::Instances => plan_of(Mix::Instances),
            Self::Lanes => plan_of(Mix::Swarm).with_engine(EngineKind::DqPbft),
            Self::Leaders => plan_of(Mix::Leaders).with_engine(EngineKind::DqPbft),
            Self::Reports => {
                let behaviours =
                    [Behaviour::Forget, Behaviour::InventPrepared, Behaviour::Withhold];
                Plan::draw_with(seed, 3, &behaviours, true).with_engine(EngineKind::Hybster)
            }
            Self::Collectors => {
                let behaviours = [Behaviour::Equivocate, Behaviour::InventPrepared];
                Plan::draw_with(seed, 4, &behaviours, true).with_engine(EngineKind::LinearPbft)
            }
            Self::SiteStories => {
                stories::ALL[usize::try_from(seed).unwrap_or(0) % stories::ALL.len()](seed)
            }
            Self::Sites => Options {
                engine: EngineKind::Steward,
                sites: Some(3),
                real_one_in: 0,
                ..Options::new(seed, 1)
            }
            .plan(seed),
            Self::Ring | Self::RingSplits => {
                let mix = if self == Self::Ring { Mix::Swarm } else { Mix::Splits };
                Options { mix, engine: EngineKind::Ring, real_one_in: 0, ..Options::new(seed, 1) }
                    .plan(seed)
            }
            Self::CrashPoints => return crash_points::run_random_crash(seed),
        };
        (plan.n, run(plan))
    }
}

impl fmt::Display for PlanSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A seed that fails.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Finding {
    /// The source of its plan.
    pub source: PlanSource,
    /// The seed.
    pub seed: u64,
    /// The number of replicas, or 0 if the run panicked.
    pub n: u16,
    /// The first failure.
    pub failure: Failure,
}

/// The result of a search for a seeded bug.
#[derive(Clone, Debug, Default)]
pub struct SearchResult {
    /// The first seed that fails with the bug, and passes without.
    pub found: Option<Finding>,
    /// Earlier seeds that also fail without the bug, with their failures in that case.
    pub failing_without_bug: Vec<Finding>,
}

/// Runs seeds with a bug until one fails that passes without it. The result does not depend on the
/// number of threads.
#[must_use]
pub fn search(
    bug: Bug,
    source: PlanSource,
    seeds: Range<u64>,
    threads: NonZero<usize>,
) -> SearchResult {
    let (next, end) = (AtomicU64::new(seeds.start), AtomicU64::new(seeds.end));
    let result = Mutex::new(SearchResult::default());
    let worker = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end.load(Ordering::Relaxed) {
                return;
            }
            let Some(finding) = try_seed(Some(bug), source, seed) else { continue };
            let without = try_seed(None, source, seed);
            let mut result = result.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(without) = without {
                result.failing_without_bug.push(without);
            } else if result.found.as_ref().is_none_or(|known| seed < known.seed) {
                // A lower seed may still be running on another thread, and wins if it fails.
                end.fetch_min(seed, Ordering::Relaxed);
                result.found = Some(finding);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.get() {
            scope.spawn(worker);
        }
    });
    let mut result = result.into_inner().unwrap_or_else(PoisonError::into_inner);
    let before = result.found.as_ref().map_or(seeds.end, |finding| finding.seed);
    result.failing_without_bug.retain(|finding| finding.seed < before);
    result.failing_without_bug.sort_by_key(|finding| finding.seed);
    result
}

/// Runs one seed as [`search`] does, with or without a bug.
#[must_use]
pub fn try_seed(bug: Option<Bug>, source: PlanSource, number: u64) -> Option<Finding> {
    let _guard = seed(bug);
    let (n, failure) = match catch_panic(|| source.run(number)) {
        Ok((n, outcome)) => (n, outcome.failures.into_iter().next()?),
        Err(panic) => (0, Failure { at: Time::default(), violation: Check::Panic.broken(panic) }),
    };
    Some(Finding { source, seed: number, n, failure })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_found_at_the_same_seed_on_one_thread_and_on_three() {
        let search_with = |threads| {
            let threads = NonZero::new(threads).unwrap();
            search(Bug::StaleRead, PlanSource::Swarm, 0..20, threads).found.unwrap()
        };
        assert_eq!(search_with(1), search_with(3));
    }

    #[test]
    fn every_plan_source_passes_without_a_seeded_bug() {
        for source in PlanSource::ALL {
            assert_eq!(PlanSource::named(source.name()), Some(source));
            assert_eq!(try_seed(None, source, 1), None, "{source}");
        }
    }
}
