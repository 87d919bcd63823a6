//! Tests of the engines with trusted counters, which need one replica fewer per fault.

use quorate_protocol::EngineKind;
use quorate_sim::{
    Check, Outcome, Plan,
    faults::{counters::CounterFault, plan::Fault, scenario::Scenario},
    record,
    reports::journal::run_recorded,
    search::swarm::{Event, Mix, Options, swarm},
    world::{client::Operation, instance::InstanceFault, machine_id::MachineId},
};
use quorate_types::{ReplicaId, Time};
use std::{ops::ControlFlow, time::Duration};

/// Runs seeds, and prints those that fail.
fn seeds(engine: EngineKind, range: std::ops::Range<u64>) -> Outcome {
    seeds_of(Mix::Swarm, engine, range)
}

fn seeds_of(mix: Mix, engine: EngineKind, range: std::ops::Range<u64>) -> Outcome {
    let options = Options { mix, engine, ..Options::new(range.start, range.end - range.start) };
    let summary = swarm(&options, |event| {
        if let Event::Failed(failed) = event {
            println!("{}\n  {:?}", failed.repeat(), failed.failure);
        }
        ControlFlow::Continue(())
    });
    if let Ok(folder) = std::env::var("QUORATE_TRACES") {
        for failed in summary.failed.iter().take(8) {
            let plan = options.plan(failed.seed);
            let path = format!("{folder}/{}-{}.txt", engine.name(), failed.seed);
            std::fs::write(path, run_recorded(plan).1.to_string()).unwrap();
        }
    }
    let failed: Vec<String> = summary.failed.iter().map(|failed| failed.repeat()).collect();
    assert!(failed.is_empty(), "{} of {} fail: {failed:#?}", failed.len(), summary.seeds);
    summary.sum
}

fn at_ms(ms: u64) -> Time {
    Time::default().plus(Duration::from_millis(ms))
}

#[test]
fn seeds_with_faults_and_byzantine_replicas_pass() {
    let sum = seeds(EngineKind::Hybster, 0..40);
    let reached = [sum.views, sum.rejoins, sum.snapshots, sum.pages];
    assert!(reached.iter().all(|&count| count > 0), "the seeds reached too little: {sum:?}");
    for name in ["power-loss", "crash", "lost-disk", "replay", "twin-halted"] {
        assert!(sum.injected.contains_key(name), "no seed injected {name}: {sum:?}");
    }
}

#[test]
fn seeds_in_which_every_replica_proposes_pass() {
    seeds(EngineKind::DqHybster, 0..8);
}

#[test]
fn seeds_with_vote_collectors_pass() {
    seeds(EngineKind::LinearHybster, 0..8);
    seeds(EngineKind::Destiny, 0..8);
}

#[test]
fn counters_that_restart_or_roll_back_violate_nothing() {
    for engine in [EngineKind::Hybster, EngineKind::Destiny] {
        let sum = seeds_of(Mix::Counters, engine, 0..20);
        for kind in [CounterFault::Restart, CounterFault::RollBack] {
            assert!(sum.injected.contains_key(kind.name()), "{sum:?}");
        }
    }
}

/// The primary runs twice, and each twin reaches one backup.
#[test]
fn a_twin_forks_the_log_only_with_a_copy_of_the_counters_memory() {
    let forks = |copied: bool| {
        let runs = (0..10).map(|seed| {
            let mut plan = Scenario::named("twins").unwrap().plan(seed, Some(3));
            (plan.clients, plan.requests) = (8, 20);
            let (at, kind, duration) = (MachineId(0), CounterFault::Copy, Duration::ZERO);
            plan.faults
                .extend(copied.then_some((at_ms(300), Fault::Counter { at, kind, duration })));
            record(plan.with_engine(EngineKind::Hybster)).0.failures
        });
        runs.filter(|all| all.iter().any(|it| it.violation.check == Check::Agreement)).count()
    };
    assert_eq!(forks(false), 0);
    assert!(forks(true) > 0, "the checks missed the fork");
}

/// In these seeds a slot is certified, and then all replicas that executed it lose power or a disk.
#[test]
fn a_cosigned_slot_survives_a_power_loss() {
    for (engine, mix, seed, n) in [
        (EngineKind::Hybster, Mix::Counters, 854, 6),
        (EngineKind::Hybster, Mix::Swarm, 1_631, 3),
        (EngineKind::Destiny, Mix::Swarm, 660, 3),
    ] {
        let options = Options { mix, engine, replicas: Some(n), ..Options::new(seed, 1) };
        assert_eq!(record(options.plan(seed)).0.failures, [], "seed {seed}");
    }
}

#[test]
fn the_cluster_recovers_soon_after_repeated_counter_restarts() {
    let mut plan =
        Scenario::named("calm").unwrap().plan(0, Some(3)).with_engine(EngineKind::Hybster);
    let (at, kind, duration) = (MachineId(2), CounterFault::Restart, Duration::ZERO);
    let restart = |time: u64| (at_ms(300 * time), Fault::Counter { at, kind, duration });
    plan.faults = (1..=5).map(restart).collect();
    (plan.healed, plan.end) = (at_ms(2_000), at_ms(30_000));
    assert_eq!(record(plan).0.failures, []);
}

/// A Byzantine replica forwards a request with a client's key, followed by a malformed request.
#[test]
fn a_valid_request_forwarded_before_junk_is_proposed() {
    for (engine, seed) in [(EngineKind::Hybster, 37), (EngineKind::LinearHybster, 3_033)] {
        let options = Options { engine, replicas: Some(3), ..Options::new(seed, 1) };
        assert_eq!(record(options.plan(seed)).0.failures, [], "seed {seed}");
    }
}

/// In these seeds a disk is lost soon after all replicas are ready.
#[test]
fn a_ready_replica_has_entered_a_view_in_every_lane() {
    seeds(EngineKind::Destiny, 87..88);
    seeds(EngineKind::Destiny, 192..193);
}

/// All machines lose power, and with it their counters. One machine stays down. The others cannot
/// know what it voted for, so they wait for it.
#[test]
fn when_all_counters_are_gone_nothing_is_ordered_before_all_machines_are_back() {
    for seed in 0..6 {
        let mut plan = Plan::calm(seed, 3).with_engine(EngineKind::Hybster);
        let crash = |machines: &[u16], down| Fault::Crash {
            machines: machines.iter().map(|at| MachineId(*at)).collect(),
            power: true,
            down: Duration::from_millis(down),
            empty: false,
        };
        plan.faults = vec![(at_ms(900), crash(&[2], 9_000)), (at_ms(901), crash(&[0, 1], 500))];
        plan.healed = at_ms(11_000);
        plan.end = at_ms(120_000);
        (plan.clients, plan.requests) = (3, 60);
        let (outcome, trace) = record(plan);
        assert_eq!(outcome.failures, [], "seed {seed}");
        let returned = |it: &Operation| it.returned.as_ref().map(|it| it.at);
        let answered = |called: u64, from, to| {
            let (earlier, later): (Vec<_>, Vec<_>) =
                trace.history.iter().partition(|it| it.called < at_ms(called));
            let is_repeat = |it: &Operation| {
                let key = it.request.field("idempotency-key");
                key.is_some()
                    && earlier.iter().any(|old| old.request.field("idempotency-key") == key)
            };
            let asked = later.into_iter().filter(|it| !is_repeat(it));
            asked.filter_map(returned).any(|at| (at_ms(from)..at_ms(to)).contains(&at))
        };
        assert!(answered(0, 0, 900) && answered(0, 9_900, 120_000), "seed {seed}");
        // Requests that were proven earlier are still answered, so only new ones count here.
        assert!(!answered(901, 1_000, 9_900), "seed {seed}: r2 may know of a commit");
    }
}

#[test]
fn a_disk_that_is_lost_with_all_counters_does_not_stop_the_cluster() {
    for engine in [EngineKind::Hybster, EngineKind::Destiny] {
        let mut plan = Scenario::named("lost-disk").unwrap().plan_with_engine(engine, 0, Some(3));
        let (machines, down) = (vec![MachineId(0), MachineId(1)], Duration::from_millis(100));
        plan.faults.push((at_ms(501), Fault::Crash { machines, power: true, down, empty: false }));
        assert_eq!(record(plan).0.failures, [], "{engine:?}");
    }
}

/// `QUORATE_SEED=0..2000 cargo test -p quorate-sim --release -- --ignored counters --nocapture`
/// If `QUORATE_TRACES` names a folder, the traces of the first failures are written there.
#[test]
#[ignore = "runs the seeds in QUORATE_SEED under QUORATE_ENGINE and QUORATE_MIX, by hand"]
fn seeds_from_the_environment_pass() {
    let engine = std::env::var("QUORATE_ENGINE").unwrap_or_else(|_| "hybster".to_owned());
    let range = std::env::var("QUORATE_SEED").unwrap();
    let (first, end) = range.split_once("..").unwrap();
    let engine = EngineKind::from_name(&engine).unwrap();
    let mix = std::env::var("QUORATE_MIX").unwrap_or_else(|_| "swarm".to_owned());
    let mix = Mix::ALL.into_iter().find(|known| known.name() == mix).unwrap();
    println!("{:#?}", seeds_of(mix, engine, first.parse().unwrap()..end.parse().unwrap()));
}

#[test]
fn a_swarm_has_as_many_faulty_replicas_as_the_engine_survives() {
    let plan = |engine| Scenario::named("swarm").unwrap().plan_with_engine(engine, 1, Some(7));
    assert_eq!(
        [EngineKind::Pbft, EngineKind::Destiny].map(|it| plan(it).roles.faulty.len()),
        [2, 3]
    );
}

#[test]
#[ignore = "long"]
fn faulty_service_instances_violate_nothing_long() {
    for engine in [EngineKind::Hybster, EngineKind::Destiny] {
        seeds_of(Mix::Instances, engine, 0..15);
    }
}

/// Counts the no-agreement errors in a run of three replicas. The last replica's instance invents
/// answers.
fn count_no_agreement(seed: u64, change: impl Fn(&mut Plan)) -> usize {
    let mut plan =
        Scenario::named("copies").unwrap().plan_with_engine(EngineKind::Hybster, seed, Some(3));
    (plan.clients, plan.requests) = (1, 20);
    change(&mut plan);
    let (outcome, trace) = record(plan);
    assert_eq!(outcome.failures, [], "seed {seed}");
    let answers = trace.history.iter().filter_map(|it| it.returned.as_ref());
    answers.filter(|it| it.response.status == 502).count()
}

#[test]
fn one_bad_instance_of_three_spoils_no_answer_while_the_others_report() {
    let uneven = |plan: &mut Plan| plan.fsync_max = Duration::from_millis(80);
    assert_eq!((0..4).map(|seed| count_no_agreement(seed, uneven)).sum::<usize>(), 0);
}

#[test]
fn two_instances_that_differ_do_not_wait_forever_for_a_dead_replica() {
    let count = count_no_agreement(0, |plan| {
        let (machines, down) = (vec![MachineId(1)], Duration::from_secs(12));
        plan.faults =
            vec![(at_ms(200), Fault::Crash { machines, power: false, down, empty: false })];
        (plan.healed, plan.link_notice) = (at_ms(13_000), None);
    });
    assert!((2..=7).contains(&count), "{count}");
}

/// r0 is the primary, has the faulty instance, and does not receive r1's outcome reports.
#[test]
fn a_primary_that_leaves_out_a_report_spoils_one_answer_at_most() {
    let count = count_no_agreement(0, |plan| {
        plan.instances.as_mut().unwrap().faults = [(ReplicaId(0), InstanceFault::Lies)].into();
        let (links, duration) = ([(MachineId(1), MachineId(0))].into(), Duration::from_secs(20));
        plan.faults = vec![(at_ms(200), Fault::Cut { links, duration })];
        plan.healed = at_ms(21_000);
    });
    assert!(count <= 1, "{count}");
}

#[test]
fn a_replica_that_lost_its_disk_does_not_report_on_a_slot_again() {
    let scenario = Scenario::named("swarm-copies").unwrap();
    assert_eq!(record(scenario.plan_with_engine(EngineKind::Hybster, 109, Some(3))).0.failures, []);
}

/// In these seeds, Byzantine replicas leave a view without telling the next primary, or withhold
/// the batches that their view-change messages refer to.
#[test]
fn a_correct_primary_can_start_its_view() {
    for (engine, seed, n) in [
        (EngineKind::Destiny, 16, 6),
        (EngineKind::Destiny, 40, 3),
        (EngineKind::Destiny, 280, 9),
        (EngineKind::Hybster, 647, 3),
    ] {
        let plan =
            Scenario::named("swarm-leaders").unwrap().plan_with_engine(engine, seed, Some(n));
        assert!(plan.checks_blame);
        assert_eq!(record(plan).0.failures, [], "seed {seed}");
    }
}

/// In both seeds a view needs all replicas. In the first, a peer's restart must end its links'
/// outage, or timeouts differ. In the second, one replica is four views ahead of the others.
#[test]
fn a_view_that_needs_all_replicas_starts_in_time() {
    for (engine, seed, n) in
        [(EngineKind::DqHybster, 7_380_494_149, 9), (EngineKind::Hybster, 9_100_007_630, 4)]
    {
        let plan = Scenario::named("swarm").unwrap().plan_with_engine(engine, seed, Some(n));
        assert_eq!(record(plan).0.failures, [], "seed {seed}");
    }
}
