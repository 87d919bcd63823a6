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

use super::{instances::Instances, load::World, random::Random, victims::Victims};
use std::{
    collections::BTreeMap,
    sync::PoisonError,
    thread::sleep,
    time::{Duration, Instant},
};

/// How long a habit may take to show, on a machine that also compiles.
const SHOWS_MAX: Duration = Duration::from_secs(180);

/// What an instance may do wrong; in which ways, its program says.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Habit {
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
const HABITS: [Habit; 6] =
    [Habit::Random, Habit::Stale, Habit::Slow, Habit::Hang, Habit::Garbage, Habit::Die];

impl Habit {
    /// Its name in the instance's program.
    pub(crate) fn word(self) -> &'static str {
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
    fn ways(self) -> usize {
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
    fn lies(self) -> bool {
        matches!(self, Self::Random | Self::Stale)
    }
}

/// Whether an instance is being restored, by its replica's log.
fn is_restored(log: &str) -> bool {
    log.rfind("the instance of the service is to be restored")
        > log.rfind("the instance of the service was restored")
}

/// All habits, in an order from the seed.
pub(crate) fn shuffled(random: &mut Random) -> Vec<Habit> {
    let mut left = HABITS.to_vec();
    let mut shuffled = Vec::new();
    while !left.is_empty() {
        let habit = random.one_of(&left);
        left.retain(|one| *one != habit);
        shuffled.push(habit);
    }
    shuffled
}

/// What all habits of a run led to.
#[derive(Debug, Default)]
pub(crate) struct Done {
    /// How often each was taken up.
    spells: BTreeMap<Habit, usize>,
    /// How often each showed, by its ways.
    ways: BTreeMap<Habit, BTreeMap<String, usize>>,
    /// How many replicas, over all spells, named the instance that lied.
    names: BTreeMap<Habit, usize>,
}

impl Done {
    /// Says how often each habit really showed.
    pub(crate) fn print(&self) {
        for (habit, spells) in &self.spells {
            let ways = self.ways.get(habit).into_iter().flatten();
            let ways: Vec<_> = ways.map(|(way, times)| format!("{way} {times}")).collect();
            let named = self.names.get(habit).filter(|_| habit.lies());
            let named = named.map_or(String::new(), |names| format!("; named {names} times"));
            println!("{habit:?} instances, {spells} spells: {}{named}", ways.join(", "));
        }
    }
}

/// A time for which one instance has a habit.
pub(crate) struct Spell {
    habit: Habit,
    instance: usize,
    /// The habit and its seed, as the instance is told them.
    told: String,
    since: Instant,
    /// How much its replica and the others had logged before.
    logged: Vec<usize>,
    /// How much the instance had done before.
    done: usize,
}

impl Spell {
    /// Gives an instance a habit.
    pub(crate) fn begin(
        habit: Habit,
        (instance, seed): (usize, u64),
        instances: &Instances,
        victims: &mut Victims,
    ) -> Self {
        let logged = victims.logs().iter().map(String::len).collect();
        let done = instances.deeds(instance).len();
        victims.note(habit.kind());
        let told = format!("{} {seed}", habit.word());
        instances.take_up(instance, &told);
        Self { habit, instance, told, since: Instant::now(), logged, done }
    }

    /// Waits until the other replicas heard of it, where they can. An instance that is restored
    /// before that, say for a slow call of the last spell, does right until it is in step again.
    pub(crate) fn wait_named(&self, instances: &mut Instances, victims: &mut Victims) {
        if self.habit.lies() {
            self.wait(instances, victims, |spell, instances, victims| {
                let unnamed = spell.names(victims) == 0;
                let pauses = unnamed && is_restored(&victims.logs()[spell.instance]);
                instances.take_up(spell.instance, if pauses { "" } else { &spell.told });
                unnamed.then(|| "a replica that names it".to_owned()).into_iter().collect()
            });
        }
    }

    /// Waits until it showed, from both ends, while the service went on; then ends it.
    pub(crate) fn end(
        self,
        instances: &mut Instances,
        victims: &mut Victims,
        world: &World,
        done: &mut Done,
    ) {
        self.wait(instances, victims, |spell, instances, victims| {
            spell.missing(instances, victims, world)
        });
        instances.give_up(self.instance);
        let names = self.names(victims);
        *done.spells.entry(self.habit).or_default() += 1;
        *done.names.entry(self.habit).or_default() += names;
        let ways = done.ways.entry(self.habit).or_default();
        for (way, times) in self.ways(instances) {
            *ways.entry(way).or_default() += times;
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
            instances.revive();
            victims.check_deaths();
            let missing = missing(self, instances, victims);
            if missing.is_empty() {
                return;
            }
            let (habit, instance) = (self.habit, self.instance);
            assert!(
                start.elapsed() < SHOWS_MAX,
                "{habit:?} of instance {instance} lacks {missing:?}"
            );
            sleep(Duration::from_millis(50));
        }
    }

    /// How often the instance did wrong since, in each way.
    fn ways(&self, instances: &Instances) -> BTreeMap<String, usize> {
        let mut ways = BTreeMap::new();
        for way in instances.deeds(self.instance).drain(self.done..) {
            *ways.entry(way).or_default() += 1;
        }
        ways
    }

    /// What has not shown yet.
    fn missing(&self, instances: &Instances, victims: &Victims, world: &World) -> Vec<String> {
        let mut missing = Vec::new();
        let ways = self.ways(instances);
        if ways.len() < self.habit.ways() {
            missing.push(format!("a way besides {ways:?}"));
        }
        let own = &self.logs(victims)[self.instance];
        // One that executes requests of the log has ten times as long for each.
        let waits = matches!(self.habit, Habit::Slow | Habit::Hang);
        let lags = || own.contains("code=\"copy-busy\"");
        let has_long = waits && (lags() || is_restored(&victims.logs()[self.instance]));
        let unsaid = |code: &&&str| !has_long && !own.contains(&format!("code=\"{code}\""));
        missing.extend(self.habit.codes().iter().filter(unsaid).map(|code| (*code).to_owned()));
        let probes = world.probes.lock().unwrap_or_else(PoisonError::into_inner);
        if !probes.iter().rev().any(|probe| probe.sent > self.since) {
            missing.push("a write that was answered meanwhile".to_owned());
        }
        missing
    }

    /// How many replicas, but for the one beside it, said since that this instance answers
    /// otherwise.
    fn names(&self, victims: &Victims) -> usize {
        let naming = format!("an instance gave another answer replica=r{} ", self.instance);
        let mut logs = self.logs(victims);
        logs.remove(self.instance);
        logs.iter().filter(|log| log.contains(&naming)).count()
    }

    /// What each replica logged since.
    fn logs(&self, victims: &Victims) -> Vec<String> {
        let logs = victims.logs().into_iter().zip(&self.logged);
        // A replica that was just started again seems to have said less, until that is known.
        logs.map(|(log, from)| log.get(*from..).unwrap_or_default().to_owned()).collect()
    }
}
