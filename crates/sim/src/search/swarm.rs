//! Runs many seeds on all cores, and sums up their results.
//!
//! A seed's plan does not depend on the other seeds, and the number of replicas is drawn from the
//! seed unless it is given. So one command can repeat any seed of any swarm. A panic counts as a
//! failure of its seed.

use crate::{
    checks::violation::{Check, Failure},
    faults::plan::Plan,
    reports::outcome::{Outcome, mix},
    world::{cluster::CommitteeSize, keys::Signatures, rng::Rng, run},
};
use quorate_protocol::EngineKind;
use quorate_types::{FaultModel, Time};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    num::NonZero,
    ops::{ControlFlow, RangeInclusive},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Once,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{self, RecvTimeoutError, SyncSender},
    },
    time::Duration,
};

/// How often the caller gets an event while no seed finishes.
const TICK: Duration = Duration::from_millis(200);

/// Committee sizes, with the percentage of seeds that have each. The smallest is the fastest. With
/// 5 and 6 replicas a quorum is not 2f + 1.
const SIZES: [(u16, u64); 7] = [(4, 40), (5, 14), (6, 14), (7, 18), (8, 5), (9, 3), (10, 6)];

/// The committee sizes of [`Mix::Large`]. Some faults show only if a round of all peers is long.
const LARGE_SIZES: RangeInclusive<u16> = 7..=13;

/// By default, one seed in this many uses real signatures. It takes as long as a hundred others.
const REAL_ONE_IN: u64 = 30;

/// Separates the random streams for sizes and signatures from the plan's stream.
const SIZE_STREAM: u64 = 0x7369_7a65;
const SIGNATURES_STREAM: u64 = 0x7265_616c;

/// The family of plans that a swarm draws from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mix {
    /// All kinds of faults.
    Swarm,
    /// Every faulty replica runs twice, with one key.
    Twins,
    /// Disks have many faults, and no replica is Byzantine.
    Disks,
    /// Service instances are faulty.
    Instances,
    /// Trusted counters restart and roll back.
    Counters,
    /// Byzantine replicas abuse the leadership of a lane or of the ordering instance.
    Leaders,
    /// Reads without ordering, under the faults of `swarm` and `twins`.
    Reads,
    /// Members change amid the faults of other mixes.
    Members,
    /// A group grows and splits amid the same faults.
    Splits,
    /// The service calls other services, amid the faults of other mixes.
    Outbox,
    /// Clients send more than the links can carry.
    Burst,
    /// All kinds of faults, with 7 to 13 replicas.
    Large,
}

impl Mix {
    /// All mixes.
    pub const ALL: [Self; 12] = [
        Self::Swarm,
        Self::Twins,
        Self::Disks,
        Self::Instances,
        Self::Counters,
        Self::Leaders,
        Self::Reads,
        Self::Members,
        Self::Splits,
        Self::Outbox,
        Self::Burst,
        Self::Large,
    ];

    /// Returns the value for `--mix`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Twins => "twins",
            Self::Disks => "disks",
            Self::Instances => "copies",
            Self::Counters => "counters",
            Self::Leaders => "leaders",
            Self::Reads => "reads",
            Self::Members => "members",
            Self::Splits => "splits",
            Self::Outbox => "outbox",
            Self::Burst => "burst",
            Self::Large => "large",
        }
    }

    /// Returns the name of the scenario that runs one seed of this mix.
    #[must_use]
    pub const fn scenario(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Twins => "swarm-twins",
            Self::Disks => "swarm-disks",
            Self::Instances => "swarm-copies",
            Self::Counters => "swarm-counters",
            Self::Leaders => "swarm-leaders",
            Self::Reads => "swarm-reads",
            Self::Members => "swarm-members",
            Self::Splits => "swarm-splits",
            Self::Outbox => "swarm-outbox",
            Self::Burst => "burst",
            Self::Large => "swarm-large",
        }
    }

    fn draw(self, seed: u64, size: CommitteeSize) -> Plan {
        match self {
            Self::Swarm | Self::Large => Plan::draw(seed, size),
            Self::Twins => Plan::twins(seed, size),
            Self::Burst => Plan::draw_burst(seed, size),
            Self::Disks => Plan::draw_disks(seed, size),
            Self::Instances => Plan::draw_instances(seed, size),
            Self::Counters => Plan::draw_counters(seed, size),
            Self::Leaders => Plan::draw_leaders(seed, size),
            Self::Outbox => match seed % 10 {
                0 | 5 => Plan::twins(seed, size),
                1 | 6 => Plan::draw_disks(seed, size),
                // Here no sender is exempt from the check of overlaps.
                9 => {
                    Plan { faults: Vec::new(), roles: Default::default(), ..Plan::draw(seed, size) }
                }
                _ => Plan::draw(seed, size),
            },
            Self::Members | Self::Splits => {
                let faults = match seed % 6 {
                    0 => Self::Twins,
                    1 => Self::Disks,
                    2 | 3 => Self::Instances,
                    _ => Self::Swarm,
                };
                faults.draw(seed, size)
            }
            Self::Reads => {
                let faults = match seed % 4 {
                    0 => Self::Swarm,
                    2 => Self::Instances,
                    _ => Self::Twins,
                };
                Plan { has_readers: true, ..faults.draw(seed, size) }
            }
        }
    }
}

/// The options of a swarm.
#[derive(Clone, Debug)]
pub struct Options {
    /// The family of plans.
    pub mix: Mix,
    /// The first seed.
    pub first: u64,
    /// The number of seeds.
    pub seeds: u64,
    /// The ordering engine.
    pub engine: EngineKind,
    /// The number of replicas. By default it is drawn from the seed.
    pub replicas: Option<u16>,
    /// The number of sites, for an engine that has them. By default the seed chooses.
    pub sites: Option<u16>,
    /// The total number of requests per seed. By default it is drawn from the seed.
    pub commands: Option<u32>,
    /// One seed in this many uses real signatures. With 0, none does.
    pub real_one_in: u64,
    /// The number of threads.
    pub threads: NonZero<usize>,
}

impl Options {
    /// Returns the default options for `seeds` seeds, starting at `first`, on all cores.
    #[must_use]
    pub fn new(first: u64, seeds: u64) -> Self {
        let threads = std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
        let (mix, real_one_in) = (Mix::Swarm, REAL_ONE_IN);
        let (replicas, commands) = (None, None);
        let engine = EngineKind::Pbft;
        Self { mix, first, seeds, engine, replicas, sites: None, commands, real_one_in, threads }
    }

    /// Returns the plan of a seed in this swarm.
    #[must_use]
    pub fn plan(&self, seed: u64) -> Plan {
        // With 2f + 1 replicas, tolerating a fault takes one replica fewer.
        let saved_replicas = u16::from(self.engine.fault_model() == FaultModel::Hybrid);
        let n = self.replicas.unwrap_or_else(|| match self.mix {
            Mix::Splits if saved_replicas == 0 && seed % 5 < 3 => 8,
            Mix::Splits => 4 - saved_replicas,
            Mix::Large => large_size(seed),
            _ => size(seed) - saved_replicas,
        });
        let size = match self.engine.has_sites() {
            true => crate::faults::sites::size(seed, self.replicas, self.sites),
            false => CommitteeSize::for_engine(n, self.engine),
        };
        let mut plan = self.mix.draw(seed, size);
        plan.signatures = signatures(seed, self.real_one_in);
        plan = plan.with_engine(self.engine);
        if self.mix != Mix::Burst {
            plan.draw_site_faults();
            plan.draw_term_length();
        }
        plan = match self.mix {
            Mix::Members => plan.with_changes(),
            Mix::Splits => plan.with_splits(),
            Mix::Outbox if seed % 4 == 3 => plan.with_changes().with_outbox(),
            Mix::Outbox => plan.with_outbox(),
            _ => plan,
        };
        match self.commands {
            None => plan,
            Some(commands) => plan.with_commands(commands),
        }
    }
}

/// An event that a swarm reports to its caller, which may stop the swarm.
#[derive(Debug)]
pub enum Event<'a> {
    /// A seed finished. This is the summary so far.
    Ended(&'a Summary),
    /// A seed failed. [`Event::Ended`] follows.
    Failed(&'a FailedSeed),
    /// No seed has finished for a while.
    Waiting(&'a Summary),
}

/// A seed that failed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FailedSeed {
    /// The family of its plan.
    pub mix: Mix,
    /// The seed.
    pub seed: u64,
    /// The number of replicas.
    pub n: u16,
    /// The number of sites, if there are any.
    pub sites: Option<u16>,
    /// The total number of requests, if it was given.
    pub commands: Option<u32>,
    /// The ordering engine.
    pub engine: EngineKind,
    /// The signature scheme.
    pub signatures: Signatures,
    /// The first failure.
    pub failure: Failure,
}

impl FailedSeed {
    /// Returns whether it violated liveness rather than safety.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.failure.violation.check.is_liveness()
    }

    /// Returns the command that repeats it.
    #[must_use]
    pub fn repeat(&self) -> String {
        let Self { mix, seed, n, .. } = self;
        let signatures = match self.signatures {
            usual if usual == signatures(*seed, REAL_ONE_IN) => "",
            Signatures::Macs => " --signatures macs",
            Signatures::Real => " --signatures real",
        };
        let scenario = mix.scenario();
        let commands = self.commands.map(|it| format!(" --commands {it}")).unwrap_or_default();
        let engine = match self.engine {
            EngineKind::Pbft => String::new(),
            other => format!(" --engine {}", other.name()),
        } + &self.sites.map(|it| format!(" --sites {it}")).unwrap_or_default();
        format!(
            "quorate sim run {scenario} --seed {seed} --replicas {n}{engine}{commands}{signatures}"
        )
    }
}

/// How often a swarm reached a situation.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Reached {
    /// The number of seeds that reached it.
    pub seeds: u64,
    /// The total number of occurrences.
    pub events: u64,
}

/// The result of a swarm.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of finished seeds.
    pub seeds: u64,
    /// The number of seeds, by committee size.
    pub sizes: BTreeMap<u16, u64>,
    /// The number of seeds with real signatures.
    pub real: u64,
    /// The failed seeds, in ascending order.
    pub failed: Vec<FailedSeed>,
    /// The sum of all outcomes.
    pub sum: Outcome,
    /// How often error-prone situations were reached, such as view changes and state transfers.
    pub reached: BTreeMap<&'static str, Reached>,
    /// The sum of all seeds' hashes. It depends on the seeds and the code, but not on the threads.
    pub hash: u64,
}

impl Summary {
    /// Returns how many seeds violated safety.
    #[must_use]
    pub fn violations(&self) -> usize {
        self.failed.iter().filter(|failed| !failed.is_stuck()).count()
    }

    /// Returns how many seeds got stuck.
    #[must_use]
    pub fn stuck(&self) -> usize {
        self.failed.iter().filter(|failed| failed.is_stuck()).count()
    }

    /// Returns the situations that no seed reached.
    pub fn missed(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.reached.iter().filter(|(_, reached)| reached.seeds == 0).map(|(name, _)| *name)
    }

    fn add(&mut self, ended: Ended) {
        let Ended { seed, n, signatures, outcome, failed } = ended;
        self.seeds += 1;
        self.real += u64::from(signatures == Signatures::Real);
        *self.sizes.entry(n).or_default() += 1;
        for (name, events) in outcome.reached() {
            let reached = self.reached.entry(name).or_default();
            reached.seeds += u64::from(events > 0);
            reached.events += events;
        }
        self.hash = self.hash.wrapping_add(mix(mix(0, seed), outcome.hash));
        self.sum.merge(outcome);
        self.failed.extend(failed);
    }
}

/// A finished seed. Its failures are removed from its outcome.
struct Ended {
    seed: u64,
    n: u16,
    signatures: Signatures,
    outcome: Outcome,
    failed: Option<FailedSeed>,
}

/// Draws the default number of replicas for a seed.
fn size(seed: u64) -> u16 {
    let mut left = Rng::new(seed ^ SIZE_STREAM).below(SIZES.iter().map(|(_, share)| share).sum());
    for (n, share) in SIZES {
        match left.checked_sub(share) {
            Some(rest) => left = rest,
            None => return n,
        }
    }
    SIZES[0].0
}

/// Draws the number of replicas for a seed of [`Mix::Large`].
fn large_size(seed: u64) -> u16 {
    let drawn = Rng::new(seed ^ SIZE_STREAM).below(LARGE_SIZES.len() as u64);
    LARGE_SIZES.start() + u16::try_from(drawn).unwrap_or(0)
}

/// Draws a seed's signature scheme.
fn signatures(seed: u64, real_one_in: u64) -> Signatures {
    match real_one_in > 0 && Rng::new(seed ^ SIGNATURES_STREAM).below(real_one_in) == 0 {
        true => Signatures::Real,
        false => Signatures::Macs,
    }
}

/// Runs a swarm, and reports its progress to `on_event`.
pub fn swarm(options: &Options, mut on_event: impl FnMut(Event<'_>) -> ControlFlow<()>) -> Summary {
    let mut summary = Summary::default();
    let run = |index| run_seed(options, options.first.wrapping_add(index));
    run_in_parallel(options.seeds, options.threads, run, |ended| {
        let Some(mut ended) = ended else { return on_event(Event::Waiting(&summary)) };
        let failed = ended.failed.take();
        let flow = failed.as_ref().map(|failed| on_event(Event::Failed(failed)));
        ended.failed = failed;
        summary.add(ended);
        let ended = on_event(Event::Ended(&summary));
        flow.filter(ControlFlow::is_break).unwrap_or(ended)
    });
    summary.failed.sort_by_key(|failed| failed.seed);
    summary
}

/// Calls `run` with each number below `count`. `on_result` gets each result, or `None` if there was
/// none for a while. Once it breaks, no further call begins.
pub(crate) fn run_in_parallel<T: Send>(
    count: u64,
    threads: NonZero<usize>,
    run: impl Fn(u64) -> T + Sync,
    mut on_result: impl FnMut(Option<T>) -> ControlFlow<()>,
) {
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let work = |report: SyncSender<T>| {
        while !stop.load(Ordering::Relaxed) {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= count || report.send(run(index)).is_err() {
                return;
            }
        }
    };
    std::thread::scope(|scope| {
        let (report, reports) = mpsc::sync_channel(4 * threads.get());
        for report in std::iter::repeat_n(report, threads.get()) {
            scope.spawn(|| work(report));
        }
        loop {
            let result = match reports.recv_timeout(TICK) {
                Err(RecvTimeoutError::Disconnected) => break,
                received => received.ok(),
            };
            if on_result(result).is_break() {
                stop.store(true, Ordering::Relaxed);
            }
        }
    });
}

fn run_seed(options: &Options, seed: u64) -> Ended {
    let plan = options.plan(seed);
    let (n, sites, signatures) = (plan.n, plan.size().sites, plan.signatures);
    let Options { mix, commands, engine, .. } = *options;
    let mut outcome = run_catching(plan);
    let failed = std::mem::take(&mut outcome.failures).into_iter().next();
    let failed = failed.map(|failure| FailedSeed {
        mix,
        seed,
        n,
        sites,
        commands,
        engine,
        signatures,
        failure,
    });
    Ended { seed, n, signatures, outcome, failed }
}

thread_local! {
    /// Whether [`catch_panic`] is running on this thread.
    static CATCHES: Cell<bool> = const { Cell::new(false) };
    /// The message of the last caught panic.
    static CAUGHT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a plan, and turns a panic into a failure.
pub(crate) fn run_catching(plan: Plan) -> Outcome {
    catch_panic(|| run(plan)).unwrap_or_else(|panic| {
        let failure = Failure { at: Time::default(), violation: Check::Panic.broken(panic) };
        Outcome { failures: vec![failure], ..Outcome::default() }
    })
}

/// Runs `work`, and catches a panic without printing it.
///
/// # Errors
/// The panic's message and location.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !CATCHES.get() {
                return previous_hook(panic);
            }
            let payload = panic.payload();
            let message = payload.downcast_ref::<String>().map(String::as_str);
            let message = message.or_else(|| payload.downcast_ref::<&str>().copied());
            let message = message.unwrap_or("a panic without a message");
            let location = panic
                .location()
                .map(|location| format!(" ({}:{})", location.file(), location.line()));
            let text = format!("{message}{}", location.unwrap_or_default());
            CAUGHT.set(Some(text));
        }));
    });
    let outer = CATCHES.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CATCHES.set(outer);
    result.map_err(|_| CAUGHT.take().unwrap_or_else(|| "a panic".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::scenario::Scenario;

    fn all(options: &Options) -> Summary {
        swarm(options, |_| ControlFlow::Continue(()))
    }

    #[test]
    fn a_swarm_gives_the_same_hash_on_one_thread_and_on_many() {
        let macs = Options { real_one_in: 0, ..Options::new(100, 12) };
        let many = Options { threads: NonZero::new(3).unwrap(), ..macs };
        let one = Options { threads: NonZero::<usize>::MIN, ..many.clone() };
        let others = Options { first: 101, ..one.clone() };
        let (many, one) = (all(&many), all(&one));
        assert_eq!((many.hash, many.seeds, &many.sizes), (one.hash, 12, &one.sizes));
        assert_ne!(many.hash, all(&others).hash);
    }

    #[test]
    fn a_swarm_stops_when_its_caller_breaks() {
        let macs = Options { real_one_in: 0, replicas: Some(4), ..Options::new(0, 1_000_000) };
        let mut ended = 0;
        let summary = swarm(&macs, |event| match event {
            Event::Ended(_) if ended >= 3 => ControlFlow::Break(()),
            Event::Ended(_) => {
                ended += 1;
                ControlFlow::Continue(())
            }
            _ => ControlFlow::Continue(()),
        });
        assert!(summary.seeds >= 3 && summary.seeds < 1_000);
        assert_eq!(summary.sizes.keys().collect::<Vec<_>>(), [&4]);
    }

    #[test]
    fn every_size_is_drawn_and_the_smallest_most_often() {
        let mut sizes = BTreeMap::<u16, u64>::new();
        (0..10_000).for_each(|seed| *sizes.entry(size(seed)).or_default() += 1);
        assert_eq!(sizes.keys().copied().collect::<Vec<_>>(), [4, 5, 6, 7, 8, 9, 10]);
        assert!((3_800..4_200).contains(&sizes[&4]), "{sizes:?}");
        assert!(sizes[&5] > 1_200 && sizes[&6] > 1_200, "{sizes:?}");
    }

    #[test]
    fn the_large_mix_is_the_swarm_with_7_to_13_replicas() {
        let large = Options { mix: Mix::Large, ..Options::new(0, 1) };
        let mut sizes = Vec::new();
        for seed in 0..60 {
            let plan = large.plan(seed);
            sizes.push(plan.n);
            assert_eq!(Options { replicas: Some(plan.n), ..Options::new(0, 1) }.plan(seed), plan);
        }
        sizes.sort_unstable();
        sizes.dedup();
        assert_eq!(sizes, [7, 8, 9, 10, 11, 12, 13]);
    }

    #[test]
    fn a_failure_names_the_command_that_repeats_it() {
        let options = Options::new(0, 1);
        let real = (0..1_000).find(|&seed| options.plan(seed).signatures == Signatures::Real);
        let violation = Check::Agreement.broken("two logs");
        let failure = Failure { at: Time::default(), violation };
        for (seed, commands, signatures, more) in [
            (real.unwrap(), None, Signatures::Real, ""),
            (real.unwrap(), None, Signatures::Macs, " --signatures macs"),
            (real.unwrap() + 1, Some(9), Signatures::Real, " --commands 9 --signatures real"),
        ] {
            for mix in Mix::ALL {
                let failure = failure.clone();
                let failed = FailedSeed {
                    mix,
                    seed,
                    n: 5,
                    sites: None,
                    commands,
                    engine: EngineKind::Pbft,
                    signatures,
                    failure,
                };
                let scenario = Scenario::named(mix.scenario()).unwrap();
                let command =
                    format!("quorate sim run {} --seed {seed} --replicas 5{more}", scenario.name);
                assert_eq!(failed.repeat(), command);
                let options = Options { mix, replicas: Some(5), ..options.clone() };
                assert_eq!(scenario.plan(seed, Some(5)), options.plan(seed));
            }
        }
    }

    #[test]
    fn a_caught_panic_names_its_location() {
        let message = catch_panic(|| panic!("out of {}", "luck")).unwrap_err();
        assert!(message.starts_with("out of luck (") && message.contains("swarm.rs:"), "{message}");
        assert_eq!(catch_panic(|| 7), Ok(7));
    }
}
