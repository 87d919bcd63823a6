//! Seeds in which votes are certified by trusted counters: one replica less for a fault.

use quorate_protocol::EngineKind;
use quorate_sim::{
    Check, Outcome, Plan,
    client::Operation,
    counters::CounterTrouble,
    instance::Habit,
    journal::recorded,
    machine_id::MachineId,
    plan::Fault,
    record,
    scenario::Scenario,
    swarm::{Event, Mix, Options, swarm},
};
use quorate_types::{ReplicaId, Time};
use std::{ops::ControlFlow, time::Duration};

/// Runs seeds, and names those that fail.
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
            std::fs::write(path, recorded(plan).1.to_string()).unwrap();
        }
    }
    let failed: Vec<String> = summary.failed.iter().map(|failed| failed.repeat()).collect();
    assert!(failed.is_empty(), "{} of {} fail: {failed:#?}", failed.len(), summary.seeds);
    summary.sum
}

fn moment(ms: u64) -> Time {
    Time::default().plus(Duration::from_millis(ms))
}

#[test]
fn seeds_of_faults_and_lies_violate_nothing_and_end() {
    let sum = seeds(EngineKind::Hybster, 0..150);
    let reached = [sum.views, sum.rejoins, sum.snapshots, sum.pages];
    assert!(reached.iter().all(|&count| count > 0), "the seeds reached too little: {sum:?}");
    for name in ["power-loss", "crash", "lost-disk", "replay", "twin-halted"] {
        assert!(sum.injected.contains_key(name), "no seed injected {name}: {sum:?}");
    }
}

#[test]
fn seeds_in_which_every_replica_proposes_violate_nothing_and_end() {
    seeds(EngineKind::DqHybster, 0..60);
}

#[test]
fn seeds_with_collectors_of_votes_violate_nothing_and_end() {
    seeds(EngineKind::LinearHybster, 0..60);
    seeds(EngineKind::Destiny, 0..40);
}

#[test]
fn counters_that_restart_or_roll_back_violate_nothing() {
    for engine in [EngineKind::Hybster, EngineKind::Destiny] {
        let sum = seeds_of(Mix::Counters, engine, 0..20);
        for trouble in [CounterTrouble::Restart, CounterTrouble::RollBack] {
            assert!(sum.injected.contains_key(trouble.name()), "{sum:?}");
        }
    }
}

/// The primary runs twice, and each of the two has one backup to itself.
#[test]
fn a_twin_forks_the_log_only_with_a_copy_of_the_counters_memory() {
    let forks = |copied: bool| {
        let runs = (0..10).map(|seed| {
            let mut plan = Scenario::named("twins").unwrap().plan(seed, Some(3));
            (plan.clients, plan.requests) = (8, 20);
            let (at, trouble, lasting) = (MachineId(0), CounterTrouble::Copy, Duration::ZERO);
            plan.faults
                .extend(copied.then_some((moment(300), Fault::Counter { at, trouble, lasting })));
            record(plan.under(EngineKind::Hybster)).0.failures
        });
        runs.filter(|all| all.iter().any(|it| it.violation.check == Check::Agreement)).count()
    };
    assert_eq!(forks(false), 0);
    assert!(forks(true) > 0, "the checks miss what is trusted");
}

/// In these a slot is certified, and then all who executed it lose their power or their disk.
#[test]
fn what_was_cosigned_outlives_a_loss_of_power() {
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
fn a_replica_whose_counter_restarts_again_and_again_is_soon_joined() {
    let mut plan = Scenario::named("calm").unwrap().plan(0, Some(3)).under(EngineKind::Hybster);
    let (at, trouble, lasting) = (MachineId(2), CounterTrouble::Restart, Duration::ZERO);
    let restart = |time: u64| (moment(300 * time), Fault::Counter { at, trouble, lasting });
    plan.faults = (1..=5).map(restart).collect();
    (plan.healed, plan.end) = (moment(2_000), moment(30_000));
    assert_eq!(record(plan).0.failures, []);
}

/// A Byzantine replica forwards a request under a client's key, and a malformed one behind it.
#[test]
fn what_is_forwarded_before_junk_is_proposed() {
    for (engine, seed) in [(EngineKind::Hybster, 37), (EngineKind::LinearHybster, 3_033)] {
        let options = Options { engine, replicas: Some(3), ..Options::new(seed, 1) };
        assert_eq!(record(options.plan(seed)).0.failures, [], "seed {seed}");
    }
}

/// In these a disk is lost soon after all replicas are ready.
#[test]
fn who_is_ready_has_had_a_view_in_every_lane() {
    seeds(EngineKind::Destiny, 87..88);
    seeds(EngineKind::Destiny, 192..193);
}

/// Power fails everywhere, and with it all counters. One machine stays dark: the others cannot
/// know what it voted for, and wait for it.
#[test]
fn when_all_counters_are_gone_nothing_is_ordered_before_all_machines_are_back() {
    for seed in 0..6 {
        let mut plan = Plan::calm(seed, 3).under(EngineKind::Hybster);
        let crash = |seats: &[u16], down| Fault::Crash {
            seats: seats.iter().map(|at| MachineId(*at)).collect(),
            power: true,
            down: Duration::from_millis(down),
            empty: false,
        };
        plan.faults = vec![(moment(900), crash(&[2], 9_000)), (moment(901), crash(&[0, 1], 500))];
        plan.healed = moment(11_000);
        plan.end = moment(120_000);
        (plan.clients, plan.requests) = (3, 60);
        let (outcome, trace) = record(plan);
        assert_eq!(outcome.failures, [], "seed {seed}");
        let returned = |it: &Operation| it.returned.as_ref().map(|it| it.at);
        let answered = |called: u64, from, to| {
            let asked = trace.history.iter().filter(|it| it.called >= moment(called));
            asked.filter_map(returned).any(|at| (moment(from)..moment(to)).contains(&at))
        };
        assert!(answered(0, 0, 900) && answered(0, 9_900, 120_000), "seed {seed}");
        // What was proven before is still told to who asks again.
        assert!(!answered(901, 1_000, 9_900), "seed {seed}: r2 may know of a commit");
    }
}

#[test]
fn a_disk_that_is_lost_with_all_counters_does_not_stop_the_cluster() {
    for engine in [EngineKind::Hybster, EngineKind::Destiny] {
        let mut plan = Scenario::named("lost-disk").unwrap().plan_under(engine, 0, Some(3));
        let (seats, down) = (vec![MachineId(0), MachineId(1)], Duration::from_millis(100));
        plan.faults.push((moment(501), Fault::Crash { seats, power: true, down, empty: false }));
        assert_eq!(record(plan).0.failures, [], "{engine:?}");
    }
}

/// `QUORATE_SEED=0..2000 cargo test -p quorate-sim --release -- --ignored counters --nocapture`;
/// with a folder in `QUORATE_TRACES`, the first that fail are written there.
#[test]
#[ignore = "runs the seeds in QUORATE_SEED under QUORATE_ENGINE and QUORATE_MIX, by hand"]
fn seeds_of_the_environment() {
    let engine = std::env::var("QUORATE_ENGINE").unwrap_or_else(|_| "hybster".to_owned());
    let range = std::env::var("QUORATE_SEED").unwrap();
    let (first, end) = range.split_once("..").unwrap();
    let engine = EngineKind::named(&engine).unwrap();
    let mix = std::env::var("QUORATE_MIX").unwrap_or_else(|_| "swarm".to_owned());
    let mix = Mix::ALL.into_iter().find(|known| known.name() == mix).unwrap();
    println!("{:#?}", seeds_of(mix, engine, first.parse().unwrap()..end.parse().unwrap()));
}

#[test]
fn a_swarm_has_as_many_faulty_replicas_as_the_engine_survives() {
    let plan = |engine| Scenario::named("swarm").unwrap().plan_under(engine, 1, Some(7));
    assert_eq!(
        [EngineKind::Pbft, EngineKind::Destiny].map(|it| plan(it).cast.faulty.len()),
        [2, 3]
    );
}

#[test]
fn bad_instances_of_a_service_outside_violate_nothing() {
    for engine in [EngineKind::Hybster, EngineKind::Destiny] {
        seeds_of(Mix::Instances, engine, 0..15);
    }
}

/// How many requests get a no-agreement error, of three replicas of which the last has an instance
/// that invents answers.
fn spoilt(seed: u64, change: impl Fn(&mut Plan)) -> usize {
    let mut plan =
        Scenario::named("copies").unwrap().plan_under(EngineKind::Hybster, seed, Some(3));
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
    assert_eq!((0..4).map(|seed| spoilt(seed, uneven)).sum::<usize>(), 0);
}

#[test]
fn two_instances_that_differ_do_not_wait_for_a_dead_replica_for_ever() {
    let count = spoilt(0, |plan| {
        let (seats, down) = (vec![MachineId(1)], Duration::from_secs(12));
        plan.faults = vec![(moment(200), Fault::Crash { seats, power: false, down, empty: false })];
        (plan.healed, plan.link_notice) = (moment(13_000), None);
    });
    assert!((2..=7).contains(&count), "{count}");
}

/// r0 leads, has the bad instance, and goes without r1's reports.
#[test]
fn a_primary_that_leaves_out_a_report_spoils_one_answer_at_most() {
    let count = spoilt(0, |plan| {
        plan.instances.as_mut().unwrap().habits = [(ReplicaId(0), Habit::Lies)].into();
        let (links, lasting) = ([(MachineId(1), MachineId(0))].into(), Duration::from_secs(20));
        plan.faults = vec![(moment(200), Fault::Cut { links, lasting })];
        plan.healed = moment(21_000);
    });
    assert!(count <= 1, "{count}");
}

#[test]
fn who_takes_part_without_its_disk_does_not_report_on_a_slot_again() {
    let scenario = Scenario::named("swarm-copies").unwrap();
    assert_eq!(record(scenario.plan_under(EngineKind::Hybster, 109, Some(3))).0.failures, []);
}

/// In these Byzantine replicas leave a view and tell the next primary nothing, or keep what their
/// reports name.
#[test]
fn a_correct_primary_gets_to_open_its_view() {
    for (engine, seed, n) in [
        (EngineKind::Destiny, 16, 6),
        (EngineKind::Destiny, 40, 3),
        (EngineKind::Destiny, 280, 9),
        (EngineKind::Hybster, 647, 3),
    ] {
        let plan = Scenario::named("swarm-leaders").unwrap().plan_under(engine, seed, Some(n));
        assert!(plan.checks_blame);
        assert_eq!(record(plan).0.failures, [], "seed {seed}");
    }
}
