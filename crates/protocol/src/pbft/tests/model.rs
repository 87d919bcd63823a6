//! Checks PBFT state by state: four replicas with the production engine, one of them Byzantine.
//!
//! In this `stateright` model the correct replicas are three [`Pbft`] values. Everything that a
//! network can do to them happens in some run, and the properties are checked in every state.
//!
//! | file | holds |
//! |---|---|
//! | `local` | one correct replica: its engine, its disk, its events, and when two states are equal |
//! | `byzantine` | every message that the Byzantine replica can sign |
//! | `space` | the numbered states of replicas, and the transitions between them |
//! | `messages` | the numbered messages |
//!
//! # What can happen
//!
//! - A sent message stays available, and reaches any replica at any later time, or never. This
//!   covers loss, delay, duplication, reordering and relaying.
//! - The engine handles a message even if it no longer wants it, because its state can change while
//!   the verify stage works.
//! - Time does not pass. Instead a replica may leave for the next view at any moment, which covers
//!   every timer, suspicion and status. Statuses are not delivered: their only other effect is to
//!   repeat messages, which stay available anyway.
//! - A proposal is judged at once. It is accepted or, a bounded number of times, refused.
//! - A bounded number of times, a replica crashes between two inputs or before any record. It
//!   restarts from its records, with or without those that no barrier followed.
//! - A correct primary with room gets one command per slot.
//! - The Byzantine replica has no strategy. It has always sent everything that it can sign or build
//!   from others' messages: two proposals and the no-op, votes for all of them, view-change
//!   messages that hide or show any certificate, including invalid ones, new-view messages from any
//!   set of those, and decisions from any set of `Commit` votes. The sets include ones that are too
//!   small. With linear phases, it also builds both certificates of a collector.
//!
//! Each check fixes the Byzantine replica: the first primary, the second, or a backup in both
//! views. Replicas 2 and 3 have the same role in two views, so three checks cover all four.
//!
//! # Why so few states are enough
//!
//! 1. *A state consists only of the three correct replicas.* The available messages follow from
//!    what they have sent, and the Byzantine replica has no state.
//! 2. *Unobservable deliveries are postponed.* A delivery is *quiet* if the replica then sends and
//!    decides nothing new and stays in its view. Other replicas do not depend on it, and the
//!    message stays available, so it can wait until it matters. Replicas therefore advance in
//!    *bursts*: quiet deliveries, then an observable one. The model omits a burst if the real
//!    engine reaches the same state without one of the quiet deliveries, with that delivery last,
//!    or by quiet deliveries after another burst. This assumes nothing about the engine, so it
//!    cannot hide a bug. With a quorum of three, two quiet deliveries are enough; a test shows that
//!    three add no state.
//! 3. *Votes are delivered only when their view has started.* The engine buffers early votes and
//!    handles them at that moment anyway. A slow check also delivers them early, and compares.
//! 4. *Irrelevant state is not compared* (`ReplicaState::text`): clocks, quotas, which quorum
//!    signed a certificate, votes of a phase that is complete, view-change messages for another
//!    primary, the details of a `NewView` beyond its result and signers, and records once no
//!    restart is left. A merged state may have seen a vote that this run never cast. So evidence is
//!    checked by its signatures, and a separate property says that no correct replica contradicts
//!    itself.
//!
//! # What is left out
//!
//! Stable slots and the moving window, state transfer, forgotten records, malformed bytes, late
//! verdicts, and liveness. The simulator and the other tests cover these.

mod bugs;
mod byzantine;
mod local;
mod messages;
mod space;

use super::*;
use local::{ReplicaState, Violation};
use quorate_types::bug::Bug;
use space::{Burst, Observation, Space, StateId};
use stateright::{
    Checker, DiscoveryClassification, HasDiscoveries, Model, Property, UniformChooser,
    report::{ReportData, ReportDiscovery, Reporter},
};
use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

/// The parameters of one check.
#[derive(Clone)]
struct Setting {
    cluster: MacCluster,
    byzantine: ReplicaId,
    slots: u64,
    /// Replicas enter only views below this one.
    views: u64,
    /// The total number of restarts.
    restarts: u8,
    /// The total number of refused proposals.
    refusals: u8,
    /// Whether votes are also delivered before their view starts.
    early: bool,
    /// The most quiet deliveries in one burst.
    quiet: usize,
    /// The most bursts in a run. An exhaustive check has no limit.
    bursts: usize,
    /// Whether to keep all observations, to compare two checks.
    records_observations: bool,
    bug: Option<Bug>,
}

impl Setting {
    /// One slot and two views, checked exhaustively.
    fn new(byzantine: u16) -> Self {
        Self {
            cluster: MacCluster { window: 1, ..MacCluster::new(4) },
            byzantine: ReplicaId(byzantine),
            slots: 1,
            views: 2,
            restarts: 0,
            refusals: 0,
            early: false,
            quiet: 2,
            bursts: usize::MAX,
            records_observations: false,
            bug: None,
        }
    }

    fn of_slots(self, slots: u64) -> Self {
        Self { cluster: MacCluster { window: slots, ..self.cluster }, slots, ..self }
    }

    fn linear(self) -> Self {
        Self { cluster: self.cluster.linear(), ..self }
    }

    fn is_linear(&self) -> bool {
        self.cluster.route == VoteRoute::Collector
    }

    fn correct(&self) -> impl Iterator<Item = ReplicaId> {
        self.cluster.committee.replicas().filter(|it| *it != self.byzantine)
    }

    fn views(&self) -> impl Iterator<Item = View> + use<> {
        (0..self.views).map(View)
    }

    fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        (1..=self.slots).map(Slot)
    }

    /// The possible proposals. No-ops appear only after a view change.
    fn commands(view: View) -> Vec<Option<TestCommand>> {
        let noop = (view > View(0)).then_some(None);
        [Some(TestCommand(1)), Some(TestCommand(2))].into_iter().chain(noop).collect()
    }

    fn byzantine_leads(&self) -> bool {
        self.views().any(|view| self.cluster.committee.primary(view) == self.byzantine)
    }

    fn describe(&self) -> String {
        let count = |count: u64, word: &str| match count {
            0 => String::new(),
            1 => format!(", 1 {word}"),
            _ => format!(", {count} {word}s"),
        };
        let what = [
            format!("{} is Byzantine", self.byzantine),
            count(self.slots, "slot"),
            count(self.views, "view"),
            count(u64::from(self.refusals), "refusal"),
            count(u64::from(self.restarts), "restart"),
        ];
        let early = if self.early { ", early votes" } else { "" };
        let bug = self.bug.map_or(String::new(), |bug| format!(", {bug}"));
        let linear = if self.is_linear() { ", linear" } else { "" };
        format!("{}{linear}{early}{bug}", what.concat())
    }
}

/// The states of the correct replicas.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct World([StateId; 3]);

/// The committee.
struct ClusterModel(Mutex<Space>);

impl ClusterModel {
    fn space(&self) -> MutexGuard<'_, Space> {
        self.0.lock().unwrap()
    }

    fn any(&self, world: &World, is: impl Fn(&ReplicaState) -> bool) -> bool {
        let space = self.space();
        world.0.iter().any(|id| is(space.local(*id)))
    }

    fn commits_in(&self, world: &World, view: u64) -> bool {
        self.any(world, |it| it.committed.values().any(|(of, _)| *of == View(view)))
    }

    fn never(&self, world: &World, violation: Violation) -> bool {
        !self.any(world, |local| local.violation == Some(violation))
    }

    fn agrees(&self, world: &World) -> bool {
        let space = self.space();
        let committed = world.0.iter().flat_map(|id| &space.local(*id).committed);
        let mut known = BTreeMap::new();
        committed
            .into_iter()
            .all(|(slot, (_, digest))| *known.entry(slot).or_insert(digest) == digest)
    }

    /// Whether every committed command was proposed. A Byzantine primary proposes every command,
    /// but no no-op in view 0.
    fn was_proposed(&self, world: &World) -> bool {
        let space = self.space();
        let locals: Vec<&ReplicaState> = world.0.iter().map(|id| space.local(*id)).collect();
        let noop = digest_of::<TestCommand>(None);
        let mut committed = locals.iter().flat_map(|local| local.committed.values());
        committed.all(|(view, digest)| match *digest == noop {
            true => *view > View(0),
            false => {
                space.setting.byzantine_leads()
                    || locals.iter().any(|it| it.proposed.contains(digest))
            }
        })
    }
}

impl Model for ClusterModel {
    type State = World;
    type Action = Burst;

    fn init_states(&self) -> Vec<World> {
        let mut space = self.space();
        let correct: Vec<ReplicaId> = space.setting.correct().collect();
        let ids: Vec<StateId> = correct.into_iter().map(|me| space.begin(me)).collect();
        vec![World(ids.try_into().unwrap())]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Burst>) {
        actions.extend(self.space().next(&world.0));
    }

    fn next_state(&self, world: &World, burst: Burst) -> Option<World> {
        let mut next = world.clone();
        next.0[burst.replica] = burst.to;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let restarts = self.space().setting.restarts > 0;
        let committed_after_restart =
            Property::sometimes("a replica restarts and commits", |model: &Self, at| {
                model.any(at, |it| it.committed_after_restart)
            });
        let always = vec![
            Property::always("agreement", Self::agrees),
            Property::always("what is committed was proposed", Self::was_proposed),
            Property::always("nobody panics", |model: &Self, at| {
                model.never(at, Violation::Panics)
            }),
            Property::always("nobody correct contradicts itself", |model: &Self, at| {
                model.never(at, Violation::ContradictsItself)
            }),
            Property::always("nobody correct commits two things", |model: &Self, at| {
                model.never(at, Violation::CommitsConflicting)
            }),
            Property::always("a voter holds the proposal", |model: &Self, at| {
                model.never(at, Violation::CommitsUnrecorded)
            }),
            Property::always("nobody correct leaves a gap", |model: &Self, at| {
                model.never(at, Violation::LeavesAGap)
            }),
            Property::always("nobody correct is accused", |model: &Self, at| {
                model.never(at, Violation::AccusesCorrectReplica)
            }),
            Property::always("no view is entered that is not checked", |model: &Self, at| {
                model.never(at, Violation::ExceedsViews)
            }),
        ];
        let sometimes = vec![
            Property::sometimes("view 0 commits", |model: &Self, at| model.commits_in(at, 0)),
            Property::sometimes("view 1 commits", |model: &Self, at| model.commits_in(at, 1)),
            Property::sometimes("view 1 commits what view 0 prepared", |model: &Self, at| {
                model.any(at, |it| it.carried)
            }),
        ];
        let committed_after_restart = restarts.then_some(committed_after_restart);
        always.into_iter().chain(sometimes).chain(committed_after_restart).collect()
    }
}

/// The result of a check.
#[derive(Debug, Default)]
struct CheckResult {
    generated: usize,
    unique: usize,
    depth: usize,
    seconds: f64,
    /// The number of replica states and messages.
    size: String,
    observed: BTreeSet<[Observation; 3]>,
    examples: BTreeSet<&'static str>,
    /// The violated properties, each with a run that shows it.
    violations: BTreeMap<&'static str, String>,
}

impl CheckResult {
    fn assert_no_violation(&self) {
        for (name, run) in &self.violations {
            println!("violated: {name}\n  {run}");
        }
        assert!(self.violations.is_empty(), "{:?}", self.violations.keys());
    }
}

impl Reporter<ClusterModel> for CheckResult {
    fn report_checking(&mut self, data: ReportData) {
        self.generated = data.total_states;
        self.unique = data.unique_states;
        self.depth = data.max_depth;
        self.seconds = data.duration.as_secs_f64();
    }

    fn report_discoveries(
        &mut self,
        model: &ClusterModel,
        discoveries: BTreeMap<&'static str, ReportDiscovery<ClusterModel>>,
    ) {
        let space = model.space();
        self.size = space.size();
        self.observed = space.observed.clone();
        for (name, found) in discoveries {
            if matches!(found.classification, DiscoveryClassification::Example) {
                self.examples.insert(name);
                continue;
            }
            let bursts = found.path.into_actions();
            let steps: Vec<String> = bursts.iter().map(|burst| space.describe(burst)).collect();
            self.violations.insert(name, steps.join("\n  "));
        }
    }

    fn delay(&self) -> Duration {
        Duration::from_millis(50)
    }
}

/// Checks every state, or those within a number of bursts. It stops at the first violation.
fn check(setting: Setting) -> CheckResult {
    check_until(setting, HasDiscoveries::AnyFailures)
}

fn check_until(setting: Setting, ends: HasDiscoveries) -> CheckResult {
    let what = setting.describe();
    let bursts = setting.bursts;

    let checker = ClusterModel(Mutex::new(Space::new(setting)))
        .checker()
        .target_max_depth(bursts)
        .finish_when(ends);
    let mut result = CheckResult::default();
    // With one thread the shortest run is found first, and the counts are reproducible.
    let _ = checker.spawn_bfs().report(&mut result).join();
    let CheckResult { generated, unique, depth, seconds, size, .. } = &result;
    let extent = if bursts == usize::MAX { "all" } else { "bounded" };
    println!(
        "model: {what}: {extent}, {unique} states ({generated} reached), {} bursts, \
         {seconds:.1} s; {size}",
        depth.saturating_sub(1)
    );
    result
}

/// Follows random runs to their ends until it has seen this many states. This explores in depth
/// what is too large to check exhaustively.
fn random_walks(setting: Setting, states: usize) {
    let what = setting.describe();
    let checker =
        ClusterModel(Mutex::new(Space::new(Setting { records_observations: true, ..setting })))
            .checker()
            .target_state_count(states)
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_simulation(1, UniformChooser)
            .join();
    let mut result = CheckResult::default();
    for (name, path) in checker.discoveries() {
        let classification = checker.discovery_classification(name);
        let found = BTreeMap::from([(name, ReportDiscovery { path, classification })]);
        result.report_discoveries(checker.model(), found);
    }
    println!(
        "model: {what}: walked, {} states ({} observable), up to {} bursts; {}; reached: {}",
        checker.state_count(),
        result.observed.len(),
        checker.max_depth(),
        result.size,
        result.examples.iter().copied().collect::<Vec<_>>().join(", ")
    );
    result.assert_no_violation();
    assert!(!result.examples.is_empty(), "nothing was reached");
}

/// Asserts that no property is violated.
fn assert_safe(setting: Setting) -> CheckResult {
    let result = check(setting);
    result.assert_no_violation();
    result
}

/// Also asserts that the check reaches every example state, so that it is not vacuous.
fn assert_safe_and_covered(setting: Setting) -> CheckResult {
    let model = ClusterModel(Mutex::new(Space::new(setting.clone())));
    let result = assert_safe(setting);
    for property in model.properties() {
        let sometimes = matches!(property.expectation, stateright::Expectation::Sometimes);
        assert!(!sometimes || result.examples.contains(property.name), "never: {}", property.name);
    }
    result
}

#[test]
fn one_slot_and_two_views_are_safe_when_a_backup_is_byzantine() {
    assert_safe_and_covered(Setting::new(2));
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn one_slot_and_two_views_are_safe_when_the_first_primary_is_byzantine() {
    assert_safe_and_covered(Setting::new(0));
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn one_slot_and_two_views_are_safe_when_the_second_primary_is_byzantine() {
    assert_safe_and_covered(Setting::new(1));
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn a_refused_proposal_is_safe_whichever_replica_is_byzantine() {
    for byzantine in 0..3 {
        assert_safe_and_covered(Setting { refusals: 1, ..Setting::new(byzantine) });
    }
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn a_restart_is_safe_when_a_backup_is_byzantine() {
    assert_safe_and_covered(Setting { restarts: 1, ..Setting::new(2) });
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn linear_phases_are_safe_whichever_replica_is_byzantine() {
    for byzantine in 0..3 {
        assert_safe_and_covered(Setting::new(byzantine).linear());
    }
}

#[test]
#[ignore = "slow"]
fn linear_phases_are_safe_with_a_refusal_or_a_restart_slow() {
    assert_safe_and_covered(Setting { refusals: 1, ..Setting::new(0).linear() });
    assert_safe_and_covered(Setting { restarts: 1, ..Setting::new(2).linear() });
}

#[test]
#[ignore = "slow"]
fn a_restart_is_safe_when_a_primary_is_byzantine_slow() {
    for byzantine in 0..2 {
        assert_safe_and_covered(Setting { restarts: 1, ..Setting::new(byzantine) });
    }
}

/// The reductions hide nothing observable.
#[test]
#[ignore = "slow"]
fn longer_bursts_and_early_votes_reach_no_other_state_slow() {
    let plain = Setting { records_observations: true, ..Setting::new(2) };
    let seen = check(plain.clone());
    let longer = assert_safe_and_covered(Setting { quiet: 3, ..plain.clone() });
    assert_eq!(longer.unique, seen.unique);
    assert!(longer.observed == seen.observed);
    let early = assert_safe_and_covered(Setting { early: true, ..plain });
    assert!(early.observed == seen.observed, "{} {}", early.observed.len(), seen.observed.len());
}

#[test]
#[ignore = "slow"]
fn two_slots_are_safe_to_a_bounded_depth_slow() {
    for (byzantine, bursts) in [(0, 6), (1, 7), (2, 8)] {
        let setting = Setting::new(byzantine).of_slots(2);
        assert_safe(Setting { bursts, ..setting.clone() });
        random_walks(setting, 3_000);
    }
}

#[test]
#[ignore = "slow"]
fn three_views_are_safe_to_a_bounded_depth_slow() {
    for (byzantine, bursts) in [(0, 8), (1, 9), (2, 10), (3, 10)] {
        let setting = Setting { views: 3, ..Setting::new(byzantine) };
        assert_safe(Setting { bursts, ..setting.clone() });
        random_walks(setting, 3_000);
    }
}
