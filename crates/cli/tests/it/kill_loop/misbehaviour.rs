//! Instances that do wrong for a while, one at a time: that is as many as four replicas can bear.
//!
//! A spell lasts until it was seen from both ends: the instance wrote down what it did, and the
//! replica beside it, or the others, say so in their logs. One that does not show in all its ways
//! fails the run.
//!
//! Only while an instance is in step do the other replicas hear what it answers. One that is killed
//! before it lied there lies to its own replica alone, while that brings it back, time and again
//! for as long as the log is long. So a Byzantine replica is named first, and what is killed
//! meanwhile after.

use super::{instances::Instances, load::LoadState, random::Random, victims::Victims};
use std::{
    collections::BTreeMap,
    sync::PoisonError,
    thread::sleep,
    time::{Duration, Instant},
};

/// How long a habit may take to show, on a machine that also compiles.
const EPISODE_TIMEOUT: Duration = Duration::from_secs(180);

/// What an instance may do wrong; in which ways, its program says.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Misbehaviour {
    /// Executes, and answers something else.
    Random,
    /// Answers as if it had executed nothing for a while.
    Stale,
    /// Takes nearly as long as it may, or longer, by turns.
    Slow,
    /// Accepts the request and never answers.
    Hang,
    /// Speaks no HTTP, or breaks off in the middle of it and resets the connection.
    Garbage,
    /// Dies before, in or after a request.
    Die,
}

/// All habits.
const MISBEHAVIOURS: [Misbehaviour; 6] = [
    Misbehaviour::Random,
    Misbehaviour::Stale,
    Misbehaviour::Slow,
    Misbehaviour::Hang,
    Misbehaviour::Garbage,
    Misbehaviour::Die,
];

impl Misbehaviour {
    /// Its name in the instance's program.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Random => "random",
            Self::Stale => "stale",
            Self::Slow => "slow",
            Self::Hang => "hang",
            Self::Garbage => "garbage",
            Self::Die => "die",
        }
    }

    /// In how many ways it shows.
    fn variant_count(self) -> usize {
        match self {
            Self::Stale => 1,
            Self::Slow | Self::Hang => 2,
            Self::Random | Self::Garbage | Self::Die => 3,
        }
    }

    /// Its name among the kills.
    fn kind(self) -> &'static str {
        match self {
            Self::Random => "copy: random",
            Self::Stale => "copy: stale",
            Self::Slow => "copy: slow",
            Self::Hang => "copy: hang",
            Self::Garbage => "copy: garbage",
            Self::Die => "copy: die",
        }
    }

    /// The codes by which the replica beside the instance names what it saw.
    fn codes(self) -> &'static [&'static str] {
        match self {
            Self::Random | Self::Stale => &["copy-differs"],
            Self::Slow | Self::Hang => &["copy-timed-out"],
            Self::Garbage => &["copy-garbage", "copy-broke-off"],
            Self::Die => &["copy-broke-off"],
        }
    }

    /// Whether its answers pass for answers, so that only the other replicas can tell.
    fn is_well_formed(self) -> bool {
        matches!(self, Self::Random | Self::Stale)
    }
}

/// Whether an instance is being restored, by its replica's log.
fn is_being_restored(log: &str) -> bool {
    log.rfind("the instance of the service is to be restored")
        > log.rfind("the instance of the service was restored")
}

/// All habits, in an order from the seed.
pub(crate) fn shuffled(random: &mut Random) -> Vec<Misbehaviour> {
    let mut remaining = MISBEHAVIOURS.to_vec();
    let mut shuffled = Vec::new();
    while !remaining.is_empty() {
        let misbehaviour = random.one_of(&remaining);
        remaining.retain(|other| *other != misbehaviour);
        shuffled.push(misbehaviour);
    }
    shuffled
}

/// What all habits of a run led to.
#[derive(Debug, Default)]
pub(crate) struct EpisodeStats {
    /// How often each was taken up.
    episodes: BTreeMap<Misbehaviour, usize>,
    /// How often each showed, by its ways.
    variants: BTreeMap<Misbehaviour, BTreeMap<String, usize>>,
    /// How many replicas, over all spells, named the instance that lied.
    accusers: BTreeMap<Misbehaviour, usize>,
}

impl EpisodeStats {
    /// Says how often each habit really showed.
    pub(crate) fn print(&self) {
        for (misbehaviour, episodes) in &self.episodes {
            let variants = self.variants.get(misbehaviour).into_iter().flatten();
            let variants: Vec<_> =
                variants.map(|(variant, times)| format!("{variant} {times}")).collect();
            let named = self.accusers.get(misbehaviour).filter(|_| misbehaviour.is_well_formed());
            let named = named.map_or(String::new(), |accusers| format!("; named {accusers} times"));
            println!(
                "{misbehaviour:?} instances, {episodes} spells: {}{named}",
                variants.join(", ")
            );
        }
    }
}

/// A time for which one instance has a habit.
pub(crate) struct Episode {
    misbehaviour: Misbehaviour,
    instance: usize,
    /// The habit and its seed, as the instance is told them.
    instruction: String,
    since: Instant,
    /// How much its replica and the others had logged before.
    log_offsets: Vec<usize>,
    /// How much the instance had done before.
    recorded_before: usize,
}

impl Episode {
    /// Gives an instance a habit.
    pub(crate) fn begin(
        misbehaviour: Misbehaviour,
        instance: usize,
        seed: u64,
        instances: &Instances,
        victims: &mut Victims,
    ) -> Self {
        let log_offsets = victims.logs().iter().map(String::len).collect();
        let recorded_before = instances.recorded_variants(instance).len();
        victims.record_fault(misbehaviour.kind());
        let instruction = format!("{} {seed}", misbehaviour.name());
        instances.set_misbehaviour(instance, &instruction);
        Self {
            misbehaviour,
            instance,
            instruction,
            since: Instant::now(),
            log_offsets,
            recorded_before,
        }
    }

    /// Waits until the other replicas heard of it, where they can. An instance that is restored
    /// before that, say for a slow call of the last spell, does right until it is in step again.
    pub(crate) fn wait_named(&self, instances: &mut Instances, victims: &mut Victims) {
        if self.misbehaviour.is_well_formed() {
            self.wait(instances, victims, |episode, instances, victims| {
                let unnamed = episode.accusers(victims) == 0;
                let pauses = unnamed && is_being_restored(&victims.logs()[episode.instance]);
                instances.set_misbehaviour(
                    episode.instance,
                    if pauses { "" } else { &episode.instruction },
                );
                unnamed.then(|| "a replica that names it".to_owned()).into_iter().collect()
            });
        }
    }

    /// Waits until it showed, from both ends, while the service went on; then ends it.
    pub(crate) fn end(
        self,
        instances: &mut Instances,
        victims: &mut Victims,
        shared: &LoadState,
        stats: &mut EpisodeStats,
    ) {
        self.wait(instances, victims, |episode, instances, victims| {
            episode.missing(instances, victims, shared)
        });
        instances.clear_misbehaviour(self.instance);
        let accusers = self.accusers(victims);
        *stats.episodes.entry(self.misbehaviour).or_default() += 1;
        *stats.accusers.entry(self.misbehaviour).or_default() += accusers;
        let variants = stats.variants.entry(self.misbehaviour).or_default();
        for (variant, times) in self.variants(instances) {
            *variants.entry(variant).or_default() += times;
        }
    }

    /// Waits until nothing is missing.
    fn wait(
        &self,
        instances: &mut Instances,
        victims: &mut Victims,
        missing: impl Fn(&Self, &Instances, &Victims) -> Vec<String>,
    ) {
        let start = Instant::now();
        loop {
            instances.restart_dead();
            victims.check_deaths();
            let missing = missing(self, instances, victims);
            if missing.is_empty() {
                return;
            }
            let (misbehaviour, instance) = (self.misbehaviour, self.instance);
            assert!(
                start.elapsed() < EPISODE_TIMEOUT,
                "{misbehaviour:?} of instance {instance} lacks {missing:?}"
            );
            sleep(Duration::from_millis(50));
        }
    }

    /// How often the instance did wrong since, in each way.
    fn variants(&self, instances: &Instances) -> BTreeMap<String, usize> {
        let mut variants = BTreeMap::new();
        for variant in instances.recorded_variants(self.instance).drain(self.recorded_before..) {
            *variants.entry(variant).or_default() += 1;
        }
        variants
    }

    /// What has not shown yet.
    fn missing(&self, instances: &Instances, victims: &Victims, shared: &LoadState) -> Vec<String> {
        let mut missing = Vec::new();
        let variants = self.variants(instances);
        if variants.len() < self.misbehaviour.variant_count() {
            missing.push(format!("a way besides {variants:?}"));
        }
        let own_log = &self.logs(victims)[self.instance];
        // One that executes requests of the log has ten times as long for each.
        let waits = matches!(self.misbehaviour, Misbehaviour::Slow | Misbehaviour::Hang);
        let lags = || own_log.contains("code=\"copy-busy\"");
        let has_long_timeout =
            waits && (lags() || is_being_restored(&victims.logs()[self.instance]));
        let is_unlogged =
            |code: &&&str| !has_long_timeout && !own_log.contains(&format!("code=\"{code}\""));
        missing.extend(
            self.misbehaviour.codes().iter().filter(is_unlogged).map(|code| (*code).to_owned()),
        );
        let probes = shared.probes.lock().unwrap_or_else(PoisonError::into_inner);
        if !probes.iter().rev().any(|probe| probe.sent > self.since) {
            missing.push("a write that was answered meanwhile".to_owned());
        }
        missing
    }

    /// How many replicas, but for the one beside it, said since that this instance answers
    /// otherwise.
    fn accusers(&self, victims: &Victims) -> usize {
        let message = format!("an instance gave another answer replica=r{} ", self.instance);
        let mut logs = self.logs(victims);
        logs.remove(self.instance);
        logs.iter().filter(|log| log.contains(&message)).count()
    }

    /// What each replica logged since.
    fn logs(&self, victims: &Victims) -> Vec<String> {
        let logs = victims.logs().into_iter().zip(&self.log_offsets);
        // A replica that was just started again seems to have said less, until that is known.
        logs.map(|(log, from)| log.get(*from..).unwrap_or_default().to_owned()).collect()
    }
}
