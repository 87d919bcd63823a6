//! Instances that misbehave for a while. Four replicas tolerate one at a time.
//!
//! An episode lasts until both sides have seen it: the instance has recorded what it did, and its
//! own replica or the others have logged it. The run fails unless every variant occurs.
//!
//! The other replicas see an instance's responses only while it is in step. An instance that is
//! killed earlier gives wrong responses only to its own replica, which then restores it again and
//! again. So a round first waits until the others name the instance, and then kills.

use super::{instances::Instances, load::LoadState, random::Random, victims::Victims};
use std::{
    collections::BTreeMap,
    sync::PoisonError,
    thread::sleep,
    time::{Duration, Instant},
};

/// How long a misbehaviour may take to occur, on a machine that also compiles.
const EPISODE_TIMEOUT: Duration = Duration::from_secs(180);

/// A way in which an instance misbehaves. `kv.py` defines the variants of each.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Misbehaviour {
    /// Executes the request, but sends a random response.
    Random,
    /// Responds from an old state.
    Stale,
    /// Takes alternately just under and just over the timeout.
    Slow,
    /// Accepts the request and never responds.
    Hang,
    /// Sends something other than HTTP, or resets the connection during the response.
    Garbage,
    /// Dies before, during or after a request.
    Die,
}

const MISBEHAVIOURS: [Misbehaviour; 6] = [
    Misbehaviour::Random,
    Misbehaviour::Stale,
    Misbehaviour::Slow,
    Misbehaviour::Hang,
    Misbehaviour::Garbage,
    Misbehaviour::Die,
];

impl Misbehaviour {
    /// Returns its name in `kv.py`.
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

    /// Returns how many variants it has.
    fn variant_count(self) -> usize {
        match self {
            Self::Stale => 1,
            Self::Slow | Self::Hang => 2,
            Self::Random | Self::Garbage | Self::Die => 3,
        }
    }

    /// Returns its label in the report of kills.
    fn kind(self) -> &'static str {
        match self {
            Self::Random => "instance: random",
            Self::Stale => "instance: stale",
            Self::Slow => "instance: slow",
            Self::Hang => "instance: hang",
            Self::Garbage => "instance: garbage",
            Self::Die => "instance: die",
        }
    }

    /// Returns the error codes that the instance's own replica logs for it.
    fn codes(self) -> &'static [&'static str] {
        match self {
            Self::Random | Self::Stale => &["copy-differs"],
            Self::Slow | Self::Hang => &["copy-timed-out"],
            Self::Garbage => &["copy-garbage", "copy-broke-off"],
            Self::Die => &["copy-broke-off"],
        }
    }

    /// Returns whether the responses are well-formed, so that only the other replicas can detect
    /// it.
    fn is_well_formed(self) -> bool {
        matches!(self, Self::Random | Self::Stale)
    }
}

/// Returns whether a replica's log shows that its instance is being restored.
fn is_being_restored(log: &str) -> bool {
    log.rfind("restoring the service instance")
        > log.rfind("the instance of the service was restored")
}

/// Returns all misbehaviours, in a seeded order.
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

/// The statistics of all misbehaviour in a run.
#[derive(Debug, Default)]
pub(crate) struct EpisodeStats {
    /// The number of episodes of each misbehaviour.
    episodes: BTreeMap<Misbehaviour, usize>,
    /// How often each variant occurred.
    variants: BTreeMap<Misbehaviour, BTreeMap<String, usize>>,
    /// How many replicas named the instance, summed over all episodes.
    accusers: BTreeMap<Misbehaviour, usize>,
}

impl EpisodeStats {
    /// Prints how often each misbehaviour occurred.
    pub(crate) fn print(&self) {
        for (misbehaviour, episodes) in &self.episodes {
            let variants = self.variants.get(misbehaviour).into_iter().flatten();
            let variants: Vec<_> =
                variants.map(|(variant, times)| format!("{variant} {times}")).collect();
            let named = self.accusers.get(misbehaviour).filter(|_| misbehaviour.is_well_formed());
            let named = named.map_or(String::new(), |accusers| format!("; named {accusers} times"));
            println!(
                "{misbehaviour:?} instances, {episodes} episodes: {}{named}",
                variants.join(", ")
            );
        }
    }
}

/// A period in which one instance misbehaves.
pub(crate) struct Episode {
    misbehaviour: Misbehaviour,
    instance: usize,
    /// The misbehaviour and its seed, in the format that `kv.py` reads.
    instruction: String,
    since: Instant,
    /// The length of each replica's log at the start.
    log_offsets: Vec<usize>,
    /// How many misbehaviours the instance had recorded at the start.
    recorded_before: usize,
}

impl Episode {
    /// Makes an instance misbehave.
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

    /// If the responses are well-formed, waits until another replica has named the instance and its
    /// own replica has noticed. After a kill, that replica would only see the replay differ.
    /// An instance that is being restored, for example after a slow call in the last episode,
    /// behaves correctly until it is in step again.
    pub(crate) fn wait_named(&self, instances: &mut Instances, victims: &mut Victims) {
        if self.misbehaviour.is_well_formed() {
            self.wait(instances, victims, |episode, instances, victims| {
                let own_log = &episode.logs(victims)[episode.instance];
                let unnamed =
                    episode.accusers(victims) == 0 || !own_log.contains("code=\"copy-differs\"");
                let pauses = unnamed && is_being_restored(&victims.logs()[episode.instance]);
                instances.set_misbehaviour(
                    episode.instance,
                    if pauses { "" } else { &episode.instruction },
                );
                unnamed.then(|| "detection by both sides".to_owned()).into_iter().collect()
            });
        }
    }

    /// Ends the episode once both sides have seen it and the service has answered a write.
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
        missing: impl Fn(&Self, &Instances, &mut Victims) -> Vec<String>,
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

    /// Returns how often each variant occurred in this episode.
    fn variants(&self, instances: &Instances) -> BTreeMap<String, usize> {
        let mut variants = BTreeMap::new();
        for variant in instances.recorded_variants(self.instance).drain(self.recorded_before..) {
            *variants.entry(variant).or_default() += 1;
        }
        variants
    }

    /// Returns the events that have not occurred yet.
    fn missing(
        &self,
        instances: &Instances,
        victims: &mut Victims,
        shared: &LoadState,
    ) -> Vec<String> {
        let mut missing = Vec::new();
        let variants = self.variants(instances);
        if variants.len() < self.misbehaviour.variant_count() {
            missing.push(format!("a variant besides {variants:?}"));
        }
        let own_log = &self.logs(victims)[self.instance];
        // An instance that replays the log has ten times the timeout, so it may not time out. One
        // that only lags replays too, which its replica shows in the status but does not log.
        let waits = matches!(self.misbehaviour, Misbehaviour::Slow | Misbehaviour::Hang);
        let mut replays = || {
            let status = victims.status(self.instance).unwrap_or_default();
            status["copy"]["standing"] == "restoring" || own_log.contains("code=\"copy-busy\"")
        };
        let has_long_timeout = waits && replays();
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

    /// Returns how many other replicas logged a different response from this instance.
    fn accusers(&self, victims: &Victims) -> usize {
        let message = format!("an instance gave a different answer replica=r{} ", self.instance);
        let mut logs = self.logs(victims);
        logs.remove(self.instance);
        logs.iter().filter(|log| log.contains(&message)).count()
    }

    /// Returns each replica's log since the start of the episode.
    fn logs(&self, victims: &Victims) -> Vec<String> {
        let logs = victims.logs().into_iter().zip(&self.log_offsets);
        // A restarted replica's log looks shorter until the restart event is handled.
        logs.map(|(log, from)| log.get(*from..).unwrap_or_default().to_owned()).collect()
    }
}
