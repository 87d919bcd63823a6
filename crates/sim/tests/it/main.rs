//! Integration tests that run seeds on the production pipeline.

mod bursts;
mod calls;
mod clocks;
mod counters;
mod crash_points;
mod epochs;
mod found;
mod instances;
mod layer2;
mod linearizability;
mod negative;
mod pruning;
mod ring;
mod running;
mod sites;

use quorate_ledger::memory_disk;
use quorate_sim::{
    Behaviour, Outcome, Plan, Signatures,
    faults::{disks::DiskFault, plan::Fault},
    record, run,
    world::{
        cost::{Costs, Operation},
        machine_id::MachineId,
        network::Network,
    },
};
use quorate_types::{ReplicaId, Time};
use std::time::Duration;

/// Runs seeds on all cores, sums their outcomes, and names every seed that fails.
fn swarm(seeds: std::ops::Range<u64>) -> Outcome {
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    let part = |first: usize| {
        let mut sum = Outcome::default();
        for seed in seeds.clone().skip(first).step_by(threads) {
            let n = 4 + u16::try_from(seed % 4).unwrap();
            let mut outcome = run(Plan::draw(seed, n));
            for failure in &mut outcome.failures {
                let violation = &mut failure.violation;
                violation.reason = format!("seed {seed}, n = {n}: {}", violation.reason);
            }
            sum.merge(outcome);
        }
        sum
    };
    let mut sum = Outcome::default();
    std::thread::scope(|scope| {
        let parts: Vec<_> = (0..threads).map(|first| scope.spawn(move || part(first))).collect();
        parts.into_iter().for_each(|part| sum.merge(part.join().unwrap()));
    });
    let failed = std::mem::take(&mut sum.failures);
    println!("{sum:#?}");
    assert!(failed.is_empty(), "{} failures: {:#?}", failed.len(), failed);
    sum
}

/// Asserts that the seeds reached every situation, fault and check, except those in `rare`. Seeds
/// prove nothing about what they never reach.
fn assert_coverage(sum: &Outcome, rare: &[&str]) {
    let reached = [sum.views, sum.rejoins, sum.snapshots, sum.pages, sum.pieces];
    assert!(reached.iter().all(|&count| count > 0), "the seeds reached too little: {sum:?}");
    let faults = [
        "crash",
        "power-loss",
        "lost-disk",
        "cut",
        "link-down",
        "link-up",
        "clock-near",
        "clock-far",
        "client-reuses-key",
        "client-refreshes",
        "client-repeats",
        "client-without-key",
        "client-signs-in-the-past",
        "client-signs-wrongly",
        "client-abandons",
        "client-leaves",
        "twin-halted",
        "salt-reused",
        "disk-slow",
        "disk-full",
        "disk-read-only",
        "disk-read-error",
        "disk-write-error",
        "fsync-failed",
        "disk-torn",
        "disk-rot",
        "disk-lost-write",
        "disk-forgotten-write",
        "disk-misdirected",
        "fsync-ignored",
        "loss",
        "replay",
        "clog",
        "queue-full",
        "cut-message",
        "queue-wait",
        "cpu-wait",
    ];
    for name in faults.into_iter().chain(Behaviour::ALL.map(Behaviour::name)) {
        let done = sum.injected.contains_key(name) || rare.contains(&name);
        assert!(done, "no seed injected {name}: {sum:?}");
    }
    let checked = [
        "answers-verified",
        "emptied-by-operator",
        "evidence-holds",
        "forged-answers-refused",
        "halted-by-disk",
        "histories",
        "probes",
        "refused-to-start",
        "replayed-answers-refused",
        "restarts",
        "states-compared",
        "verified-not-fresh",
    ];
    for name in checked {
        assert!(sum.checked.contains_key(name), "no seed checked {name}: {sum:?}");
    }
    // A history that is too long to check proves nothing.
    let (histories, too_long) = (sum.checked["histories"], sum.checked["histories-too-long"]);
    assert!(too_long * 50 <= histories, "{too_long} histories are too long, {histories} are not");
    for charge in ["equivocation", "double-vote", "wrong-result", "wrong-page", "wrong-state"] {
        let made = sum.accusations.contains_key(charge) || rare.contains(&charge);
        assert!(made, "nobody was accused of {charge}: {sum:?}");
    }
}

#[test]
fn a_calm_cluster_answers_everything_in_view_0() {
    for n in 4..=7 {
        let outcome = run(Plan::calm(n.into(), n));
        assert_eq!(outcome.failures, Vec::new());
        assert_eq!(outcome.views, 0);
        assert!(outcome.entries > 1);
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in [3, 77, 1234] {
        assert_eq!(run(Plan::draw(seed, 4)), run(Plan::draw(seed, 4)));
    }
}

/// Eight clients run in a closed loop. Each entry costs 100 ms of CPU time, and nothing else costs
/// any. No replica may be faster than that, and all should be busy most of the time.
#[test]
fn the_cost_table_limits_the_throughput() {
    let cost = Duration::from_millis(100);
    let mut plan = Plan::calm(5, 4);
    plan.network = Network::even(Duration::from_millis(1), Duration::ZERO);
    plan.costs = Costs::free().with(Operation::Execute, cost);
    plan.tuning.view_timeout = Duration::from_secs(20);
    (plan.clients, plan.requests) = (8, 25);
    let (outcome, trace) = record(plan);
    assert_eq!((outcome.failures, outcome.views), (Vec::new(), 0));
    let answered: Vec<_> = trace.history.iter().filter_map(|it| it.returned.as_ref()).collect();
    let min = |index: u64| Time::default().plus(cost * u32::try_from(index).unwrap());
    // The genesis entry, at index 0, costs nothing.
    assert!(answered.iter().all(|answer| answer.at >= min(answer.index.0)));
    // Towards the end clients run out of requests.
    let late = answered.iter().filter(|answer| answer.index.0 >= outcome.entries / 2);
    let half = late.min_by_key(|answer| answer.at).unwrap();
    let idle = half.at.since(min(half.index.0));
    assert!(outcome.entries > 100 && idle < cost * 50, "{idle:?} idle until {half:?}");
}

#[test]
fn a_run_on_slow_machines_takes_longer_and_passes() {
    let end = |costs| {
        let plan = Plan { costs, ..Plan::calm(6, 4) };
        let (outcome, trace) = record(plan);
        assert_eq!(outcome.failures, Vec::new());
        trace.history.iter().filter_map(|it| it.returned.as_ref()).map(|it| it.at).max()
    };
    let (free, slow) = (end(Costs::free()), end(Costs::measured().slower(20)));
    assert!(free < slow, "{free:?} {slow:?}");
}

#[test]
fn seeds_with_faults_and_byzantine_replicas_pass() {
    let rare = Behaviour::AGAINST_LAGGARDS.map(Behaviour::name);
    let disks = [
        "disk-read-error",
        "disk-lost-write",
        "disk-forgotten-write",
        "disk-misdirected",
        "fsync-ignored",
    ];
    let undone = [Behaviour::Forget.name(), Behaviour::ProposeOddly.name()];
    let charges = ["double-vote", "wrong-page", "wrong-state"];
    assert_coverage(&swarm(0..150), &[&rare[..], &disks, &undone, &charges].concat());
}

#[test]
fn seeds_with_real_signatures_pass() {
    for seed in 0..4 {
        let plan = Plan { signatures: Signatures::Real, ..Plan::draw(seed, 4) };
        let outcome = run(plan.clone());
        assert_eq!(outcome.failures, Vec::new(), "seed {seed}");
        assert_eq!(outcome, run(plan), "seed {seed}");
    }
}

#[test]
fn failing_and_corrupting_disks_violate_nothing() {
    let mut sum = Outcome::default();
    for seed in 0..80 {
        let outcome = run(Plan::draw_disks(seed, 4 + u16::try_from(seed % 4).unwrap()));
        assert_eq!(outcome.failures, Vec::new(), "seed {seed}");
        sum.merge(outcome);
    }
    let operation_faults = memory_disk::InjectedFault::ALL.map(memory_disk::InjectedFault::name);
    let others =
        ["disk-full", "disk-read-only", "disk-torn", "disk-rot", "disk-slow", "fsync-ignored"];
    for name in operation_faults.into_iter().chain(others) {
        assert!(sum.injected.contains_key(name), "no seed injected {name}: {sum:?}");
    }
    let led_to = ["halted-by-disk", "refused-to-start", "emptied-by-operator"];
    for name in led_to {
        assert!(sum.checked.contains_key(name), "no disk led to {name}: {sum:?}");
    }
}

#[test]
fn a_replica_whose_disk_ignores_syncs_detects_the_rollback_and_recovers() {
    let stops = |seed: u64| {
        let mut plan = Plan::calm(seed, 4);
        let at = MachineId(2);
        plan.roles.faulty = [ReplicaId(2)].into();
        let at_ms = |ms| Time::default().plus(Duration::from_millis(ms));
        let (kind, duration) = (DiskFault::IgnoresSyncs, Duration::from_secs(3));
        plan.faults.push((at_ms(200), Fault::Disk { at, kind, duration }));
        // The primary crashes. This replica sends its view-change message, then forgets doing so.
        let [short, long] = [1, 2_500].map(Duration::from_millis);
        let crash =
            |at, power, down| Fault::Crash { machines: vec![at], power, down, empty: false };
        plan.faults.push((at_ms(400), crash(MachineId(0), false, long)));
        plan.faults.push((at_ms(700 + 25 * seed), crash(at, true, short)));
        plan.healed = at_ms(4_000);
        plan.end = at_ms(60_000);
        let outcome = run(plan);
        assert_eq!(outcome.failures, Vec::new(), "seed {seed}");
        outcome.checked.contains_key("stopped-as-rolled-back")
    };
    let stopped = (0..24).filter(|&seed| stops(seed)).count();
    println!("{stopped} of 24 stopped");
    assert!(stopped > 0);
}

#[test]
fn each_byzantine_behaviour_alone_violates_nothing() {
    for behaviour in Behaviour::ALL {
        // With f = 1, no other replica could lose its disk besides the Byzantine one.
        let n = if behaviour == Behaviour::InflateReports { 7 } else { 4 };
        // Most behaviours occur in any seed. The first three seeds trigger the remaining ones.
        let done = [28, 5, 8].into_iter().chain(0..120).any(|seed| {
            let outcome = run(Plan::draw_with(seed, n, &[behaviour], true));
            assert_eq!(outcome.failures, Vec::new(), "{behaviour:?}, seed {seed}");
            outcome.injected.contains_key(behaviour.name())
        });
        assert!(done, "{behaviour:?} never occurred");
    }
}

#[test]
fn an_old_answer_to_a_request_without_a_key_is_not_accepted() {
    let fitted = (0..20).any(|seed| {
        let mut plan = Plan::with_colluders(seed, 4, &[0], Behaviour::ReplayAnswers, &[]);
        (plan.clients, plan.requests) = (8, 40);
        let outcome = run(plan);
        assert_eq!(outcome.failures, [], "seed {seed}");
        assert!(outcome.checked.contains_key("replayed-answers-refused"), "seed {seed}");
        // The old answer verifies. Only its lack of freshness distinguishes it from the right one.
        outcome.checked.contains_key("replayed-answers-not-fresh")
    });
    assert!(fitted, "no old answer matched a request");
}

#[test]
#[ignore = "slow"]
fn a_thousand_seeds_pass_slow() {
    // Two votes of a Byzantine replica rarely reach one replica in time. Large swarms cover that.
    // A forged state is as rare, and has its own test.
    assert_coverage(&swarm(0..1_000), &["double-vote", Behaviour::ForgeState.name()]);
}

#[test]
fn a_laggard_refuses_a_forged_state_and_still_catches_up() {
    for seed in 0..500 {
        let outcome = run(Plan::draw_with(seed, 4, &[Behaviour::ForgeState], true));
        assert_eq!(outcome.failures, [], "seed {seed}");
        if outcome.injected.contains_key(Behaviour::ForgeState.name()) {
            return assert!(outcome.accusations.contains_key("wrong-state"), "seed {seed}");
        }
    }
    panic!("no laggard has asked the Byzantine replica for a state");
}

/// `QUORATE_SEED=77 cargo test -p quorate-sim --release -- --ignored one_seed --nocapture`
#[test]
#[ignore = "replays the seeds in QUORATE_SEED (7, or 0..2000), by hand"]
fn one_seed_of_the_environment() {
    let seeds = std::env::var("QUORATE_SEED").unwrap();
    if let Some((first, end)) = seeds.split_once("..") {
        swarm(first.parse().unwrap()..end.parse().unwrap());
        return;
    }
    let seed: u64 = seeds.parse().unwrap();
    let plan = Plan::draw(seed, 4 + u16::try_from(seed % 4).unwrap());
    println!("{:?}\nhealed at {:?}\n{:?}", plan.network, plan.healed, plan.tuning);
    println!("{:?}", plan.roles);
    plan.faults.iter().for_each(|(at, fault)| println!("{} ms: {fault:?}", at.0 / 1_000_000));
    println!("{:#?}", run(plan));
}

#[test]
fn the_model_handles_a_salt_reused_with_other_credentials() {
    assert_eq!(run(Plan::draw(4_910, 4)).failures, []);
}

#[test]
fn a_value_that_json_escapes_is_the_same_value_to_the_checker() {
    for seed in [44_716, 52_700] {
        assert_eq!(run(Plan::draw(seed, 4)).failures, [], "seed {seed}");
    }
}
