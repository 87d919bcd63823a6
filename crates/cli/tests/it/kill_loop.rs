//! Kills real processes under load with `kill -9`. No acknowledged request may be lost, executed
//! twice or reordered, and the service must return soon.
//!
//! This loop runs on `pbft`, with a steady load and instances that misbehave. [`crate::situations`]
//! uses its operations and checks in every mode.
//!
//! | module | contains |
//! |---|---|
//! | this one | the rounds, and the final checks |
//! | [`victims`] | the replica processes |
//! | [`load`] | eight clients and a probe |
//! | [`keys`] | the clients' operations on keys |
//! | [`cart`] | clients of the shopping cart |
//! | [`instances`] | instances of an external service, which are killed too |
//! | [`misbehaviour`] | how those instances misbehave, and the check that it is detected |
//! | [`history`] | the clients' histories, and an independent linearizability checker |
//! | [`checks`] | checks of the log, the heads and retries; the downtime after kills |
//! | [`random`] | seeded random choices |

mod cart;
pub(crate) mod checks;
pub(crate) mod history;
mod instances;
pub(crate) mod keys;
pub(crate) mod load;
mod misbehaviour;
pub(crate) mod random;
mod victims;

use crate::running::wait_for;
use cart::check_stock;
use checks::{
    check_checkpoints, check_counters, check_nothing_is_lost, check_retries, gaps, print_gaps,
    wait_for_common_head,
};
use instances::Instances;
use load::{Acknowledged, Load, LoadState, Workload};
use misbehaviour::{Episode, EpisodeStats, Misbehaviour, shuffled};
use quorate_client::read_policy;
use random::{Random, seed};
use std::{
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;
use victims::Victims;

/// All replicas.
const ALL: [usize; 4] = [0, 1, 2, 3];

/// How long a cluster works undisturbed between two rounds.
const PAUSE_BETWEEN_ROUNDS: Duration = Duration::from_millis(700);

/// How long a round with instances runs at full load. Each entry makes a replay longer, so on a
/// busy machine an instance might otherwise never catch up.
const FULL_LOAD: Duration = Duration::from_secs(2);
const FULL_LOAD_SLOW: Duration = Duration::from_secs(15);

/// Returns how long a slow loop runs: `QUORATE_KILL_SECONDS`, or one minute.
fn loop_duration() -> Duration {
    let seconds = std::env::var("QUORATE_KILL_SECONDS").ok().and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or(60))
}

/// The processes that a round kills.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Round {
    /// A replica that is not the primary.
    Backup,
    /// The primary.
    Primary,
    /// All replicas at once, as in a power failure.
    All,
    /// One replica, and again just after its restart.
    Recovery,
    /// All replicas, and again just after their restart.
    AllInRecovery,
    /// A replica that is writing a snapshot.
    Snapshot,
    /// A replica, which also loses its disk.
    Disk(usize),
    /// One service instance.
    Instance,
    /// A replica, and another replica's instance.
    ReplicaAndInstance,
    /// All service instances at once.
    Instances,
    /// All instances and all replicas.
    Everything,
}

/// A cluster under load.
struct KillLoop {
    runtime: Runtime,
    victims: Victims,
    /// The service's instances, if it is an external program.
    instances: Option<Instances>,
    /// The record of their misbehaviour.
    stats: EpisodeStats,
    shared: Arc<LoadState>,
    load: Load,
    random: Random,
    start: Instant,
    full_load: Duration,
}

impl KillLoop {
    /// Starts a cluster with a built-in service.
    fn start(service: &str, work: Workload, seed: u64) -> Self {
        Self::new(service, None, work, seed)
    }

    /// Starts a cluster with an external program, one instance per replica.
    fn with_instances(seed: u64) -> Self {
        let instances = Instances::start();
        let service = instances.service.clone();
        Self::new(&service, Some(instances), Workload::Keys, seed)
    }

    fn new(service: &str, instances: Option<Instances>, work: Workload, seed: u64) -> Self {
        println!(
            "seed {seed}; to repeat: QUORATE_SEED={seed} cargo test -p quorate-cli --test it \
             kill_loop -- --include-ignored --nocapture"
        );
        let runtime = Runtime::new().unwrap();
        let mut victims = Victims::start(runtime.handle().clone(), service, instances.as_ref());
        let policy = read_policy(&victims.policy).unwrap();
        let shared = Arc::new(LoadState::new(work, policy.into(), victims.gateways.clone()));
        victims.set_client(shared.client(0));
        let load = {
            let _entered = runtime.enter();
            Load::start(&shared, seed)
        };
        sleep(PAUSE_BETWEEN_ROUNDS);
        let random = Random::new(seed, 0);
        let (stats, start) = (EpisodeStats::default(), Instant::now());
        Self {
            runtime,
            victims,
            instances,
            stats,
            shared,
            load,
            random,
            start,
            full_load: FULL_LOAD,
        }
    }

    /// Returns to full load, and returns the current time.
    fn begin_round(&self) -> Instant {
        if self.instances.is_some() {
            self.shared.keep_full_load(self.full_load);
        }
        Instant::now()
    }

    /// Runs one round, and waits for the cluster to recover.
    fn round(&mut self, round: Round) {
        let began = self.begin_round();
        self.kill_victims(round);
        self.wait_for_recovery(began, &format!("{round:?}"));
    }

    /// Runs a round in which one instance misbehaves, in addition to the kills.
    fn round_with(&mut self, misbehaviour: Misbehaviour, round: Option<Round>) {
        let began = self.begin_round();
        let instances = self.instances.as_mut().expect("the service is external");
        let (instance, seed) = (self.random.one_of(&ALL), self.random.below(1 << 32));
        let episode = Episode::begin(misbehaviour, instance, seed, instances, &mut self.victims);
        episode.wait_named(instances, &mut self.victims);
        if let Some(round) = round {
            self.kill_victims(round);
        }
        let instances = self.instances.as_mut().expect("the service is external");
        episode.end(instances, &mut self.victims, &self.shared, &mut self.stats);
        self.wait_for_recovery(began, &format!("{misbehaviour:?} instance {instance}, {round:?}"));
    }

    /// Kills the round's victims.
    fn kill_victims(&mut self, round: Round) {
        match round {
            Round::Backup => {
                let primary = self.victims.primary();
                let others: Vec<_> =
                    ALL.into_iter().filter(|&replica| replica != primary).collect();
                let victim = self.random.one_of(&others);
                self.kill("backup", &[victim]);
            }
            Round::Primary => {
                let primary = self.victims.primary();
                self.kill("primary", &[primary]);
            }
            Round::All => self.kill("all", &ALL),
            Round::Recovery => {
                let victim = self.random.one_of(&ALL);
                self.kill("one", &[victim]);
                self.pause();
                self.kill("one in recovery", &[victim]);
            }
            Round::AllInRecovery => {
                self.kill("all", &ALL);
                self.pause();
                self.kill("all in recovery", &ALL);
            }
            Round::Snapshot => {
                let victim = self.victims.wait_snapshot();
                self.kill("one in a snapshot", &[victim]);
            }
            Round::Disk(victim) => self.lose_disk(victim),
            Round::Instance => {
                let victim = self.random.one_of(&ALL);
                self.kill_instances("instance", &[victim]);
            }
            Round::ReplicaAndInstance => {
                let victim = self.random.one_of(&ALL);
                let other = (victim + 1 + self.random.one_of(&[0, 1, 2])) % ALL.len();
                self.victims.kill("replica and instance", &[victim]);
                self.kill_instances("instance and replica", &[other]);
                self.wait_restarted(&[victim]);
            }
            Round::Instances => self.kill_instances("all instances", &ALL),
            Round::Everything => {
                self.victims.kill("everything", &ALL);
                self.kill_instances("everything", &ALL);
                self.wait_restarted(&ALL);
            }
        }
    }

    /// Waits until the cluster has recovered, and then lets it run undisturbed for a moment.
    fn wait_for_recovery(&mut self, began: Instant, what: &str) {
        let instances = &mut self.instances;
        self.victims.wait_ready(|| instances.iter_mut().for_each(Instances::restart_dead));
        let (killed, took) = (self.victims.killed(), began.elapsed().as_secs_f32());
        println!("{killed:>4} killed, {what} took {took:.1} s");
        sleep(PAUSE_BETWEEN_ROUNDS);
    }

    /// Kills instances, which lose their state, and restarts them immediately.
    fn kill_instances(&mut self, kind: &'static str, instances: &[usize]) {
        self.victims.record_fault(kind);
        self.instances.as_mut().expect("the service is external").kill(instances);
    }

    /// Kills replicas, and waits until they have restarted.
    fn kill(&mut self, kind: &'static str, victims: &[usize]) {
        self.victims.kill(kind, victims);
        self.wait_restarted(victims);
    }

    /// Waits until these replicas have restarted, and meanwhile restarts instances that die.
    fn wait_restarted(&mut self, victims: &[usize]) {
        let instances = &mut self.instances;
        self.victims
            .wait_restarted(victims, || instances.iter_mut().for_each(Instances::restart_dead));
    }

    /// Sleeps for up to 300 ms, so that the next kill hits any stage of recovery.
    fn pause(&mut self) {
        sleep(Duration::from_millis(self.random.below(300)));
    }

    fn lose_disk(&mut self, victim: usize) {
        self.victims.kill("one and its disk", &[victim]);
        // The replica is restarted three seconds later.
        self.victims.empty_disk(victim);
        self.wait_restarted(&[victim]);
    }

    /// Returns a few evenly spaced responses, to be retried later.
    fn sample_responses(&self) -> Vec<Acknowledged> {
        let acknowledged = self.shared.acknowledged.lock().unwrap();
        // The key window is bounded, so only recent keys are promised the same response.
        let from = acknowledged.len().saturating_sub(4000);
        let recent = &acknowledged[from..];
        recent.iter().step_by(recent.len() / 5 + 1).cloned().collect()
    }

    /// Empties these disks one by one, and checks each time that retries get their first responses.
    fn lose_disks(&mut self, disks: &[usize]) {
        let sample = self.sample_responses();
        for &disk in disks {
            self.round(Round::Disk(disk));
            self.runtime.block_on(check_retries(&self.shared, &sample));
        }
    }

    /// Stops the load, runs all checks, and returns how many replica processes were killed.
    fn finish(mut self) -> usize {
        let sample = self.sample_responses();
        self.round(Round::All);
        self.runtime.block_on(check_retries(&self.shared, &sample));
        let recovered = self.begin_round();
        wait_for("enough responses for the checks", || {
            let probed =
                self.shared.probes.lock().unwrap().iter().any(|probe| probe.sent >= recovered);
            probed && self.shared.answered() >= 250
        });
        self.runtime.block_on(self.load.stop());
        let shared = &self.shared;
        assert_eq!(*shared.violations.lock().unwrap(), Vec::<String>::new(), "invalid responses");

        let head = wait_for_common_head(shared, &mut self.victims);
        self.runtime.block_on(check_checkpoints(shared));
        println!("all replicas agree on {head}; {} heads compared", self.victims.heads());
        let in_log = self.runtime.block_on(check_nothing_is_lost(shared));
        println!("no acknowledged exchange lost: {in_log:?}");
        assert!(in_log.exchanges > 100);
        match shared.work {
            Workload::Keys => {
                let summary = shared.keys.histories.check().unwrap();
                println!("linearizable: {summary:?}");
                assert!(summary.operations - summary.unanswered > 50);
                let steps = self.runtime.block_on(check_counters(shared));
                println!("counters match their {steps} acknowledged steps");
            }
            Workload::Carts => {
                let ordered = self.runtime.block_on(check_stock(shared));
                println!("the remaining stock and {ordered} ordered items add up");
                assert!(ordered > 50);
            }
        }
        if let Some(instances) = &mut self.instances {
            assert_instances_are_equal(&self.victims, instances);
            let errors = shared.no_agreement_errors.load(std::sync::atomic::Ordering::Relaxed);
            println!("{} instances killed; {errors} no-agreement errors", instances.killed());
            self.stats.print();
        }
        print_gaps(gaps(&self.victims.kills, &shared.probes.lock().unwrap()));
        let (killed, took) = (self.victims.killed(), self.start.elapsed().as_secs());
        println!("{killed} processes killed in {took} s");
        self.victims.stop();
        killed
    }
}

/// Checks that all instances reach the same state, and so does a new one that replays the log.
fn assert_instances_are_equal(victims: &Victims, instances: &mut Instances) {
    wait_for("all instances to have the same state", || {
        let states = instances.states();
        states.iter().all(|state| *state == states[0])
    });
    let fresh = instances.start_fresh();
    victims.audit(&fresh);
    let states = instances.states();
    assert!(states.len() == 5 && states.iter().all(|state| *state == states[0]), "{states:?}");
    assert!(states[0].len() > 1000, "{states:?}");
}

fn misbehave_and_kill(misbehaviours_max: usize) {
    let mut run = KillLoop::with_instances(seed());
    let kills = [Round::Instance, Round::ReplicaAndInstance, Round::Instances];
    let mut kills = kills.into_iter();
    for misbehaviour in shuffled(&mut run.random).into_iter().take(misbehaviours_max) {
        run.round_with(misbehaviour, kills.next());
    }
    assert!(run.finish() >= 5);
}

#[test]
#[ignore = "long"]
fn external_instances_stay_equal_despite_misbehaviour_and_kills_long() {
    misbehave_and_kill(3);
}

#[test]
#[ignore = "slow"]
fn external_instances_stay_equal_despite_every_misbehaviour_slow() {
    misbehave_and_kill(usize::MAX);
}

#[test]
#[ignore = "slow"]
fn external_instances_stay_equal_despite_misbehaviour_and_kills_for_long_slow() {
    let mut run = KillLoop::with_instances(random::fresh_seed());
    run.full_load = FULL_LOAD_SLOW;
    let rounds = [
        None,
        Some(Round::Instance),
        Some(Round::ReplicaAndInstance),
        Some(Round::Primary),
        Some(Round::Instances),
        Some(Round::Recovery),
        Some(Round::Everything),
    ];
    // Seven rounds and six misbehaviours, so every combination occurs eventually.
    let mut rounds = rounds.into_iter().cycle();
    while run.start.elapsed() < loop_duration() {
        for misbehaviour in shuffled(&mut run.random) {
            run.round_with(misbehaviour, rounds.next().flatten());
        }
    }
    run.lose_disks(&[2]);
    assert!(run.finish() >= 12);
}

#[test]
fn orders_and_stock_add_up_when_processes_are_killed() {
    let mut run = KillLoop::start("cart", Workload::Carts, seed());
    run.round(Round::Backup);
    run.round(Round::Primary);
    assert!(run.finish() >= 6);
}

#[test]
#[ignore = "slow"]
fn nothing_acknowledged_is_lost_when_many_processes_are_killed_slow() {
    let mut run = KillLoop::start("kv", Workload::Keys, random::fresh_seed());
    let rounds = [
        Round::Backup,
        Round::Primary,
        Round::Recovery,
        Round::Primary,
        Round::All,
        Round::Snapshot,
        Round::Backup,
        Round::AllInRecovery,
    ];
    // Run each kind of round at least once, which kills 19 processes.
    while run.victims.killed() == 0 || run.start.elapsed() < loop_duration() {
        rounds.into_iter().for_each(|round| run.round(round));
    }
    run.lose_disks(&ALL);
    assert!(run.finish() >= 27);
}
