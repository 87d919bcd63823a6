//! Tests of bursts that fill the links.

use quorate_protocol::EngineKind;
use quorate_sim::{
    Plan,
    faults::{burst::Burst, plan::Fault},
    layer2, run,
    search::swarm::{Mix, Options},
    world::machine_id::MachineId,
};
use quorate_types::Time;
use std::time::Duration;

#[test]
fn every_engine_drains_a_burst() {
    for engine in EngineKind::ALL.into_iter().filter(|engine| *engine != EngineKind::CometBft) {
        let options = Options { mix: Mix::Burst, engine, real_one_in: 0, ..Options::new(0, 2) };
        for seed in 0..2 {
            assert_eq!(run(options.plan(seed)).failures, [], "{engine:?}, seed {seed}");
        }
    }
}

#[test]
#[ignore = "long"]
fn a_gateway_answers_soon_after_its_links_return_long() {
    for engine in EngineKind::SIMULATED {
        let options = Options { mix: Mix::Burst, engine, real_one_in: 0, ..Options::new(0, 16) };
        for seed in [7, 15] {
            let plan = options.plan(seed);
            assert!(plan.burst.unwrap().reconnects);
            assert_eq!(run(plan).failures, [], "{engine:?}, seed {seed}");
        }
    }
}

#[test]
fn no_client_hangs_up_in_a_burst() {
    let options = Options {
        mix: Mix::Burst,
        engine: EngineKind::Steward,
        real_one_in: 0,
        ..Options::new(13, 1)
    };
    let outcome = run(options.plan(13));
    assert_eq!(outcome.injected.get("client-abandons"), None);
    assert_eq!(outcome.failures, []);
}

#[test]
fn a_censoring_primary_and_a_slow_one_are_replaced() {
    for seed in 0..4 {
        let outcome = run(Plan::with_faulty_primary(seed));
        assert_eq!((outcome.failures, outcome.views), (Vec::new(), 1), "seed {seed}");
    }
}

#[test]
fn a_replica_without_its_disk_rejoins_over_slow_links_under_load() {
    let after = |seconds| Time(0).plus(Duration::from_secs(seconds));
    let burst = Burst { bytes: 16 << 10, gateway: Some(1), ..Burst::default() };
    let crash = Fault::Crash {
        machines: vec![MachineId(3)],
        power: true,
        down: Duration::from_secs(1),
        empty: true,
    };
    let mut plan = Plan {
        requests: 100,
        faults: vec![(after(10), crash)],
        healed: after(12),
        end: after(60),
        ..Plan::burst(0, 4, 2, 5_000_000, burst)
    };
    plan.roles.faulty.insert(quorate_types::ReplicaId(3));
    let outcome = run(plan);
    assert_eq!((outcome.failures, outcome.rejoins), (Vec::new(), 1));
}

#[test]
fn layer_2_drains_a_burst_and_keeps_its_promises() {
    for seed in [3, 5] {
        assert_eq!(layer2::run(layer2::Plan::burst(seed)).failures, [], "seed {seed}");
    }
}

#[test]
fn a_long_timeout_does_not_slow_a_full_link_down() {
    let burst = Burst { bytes: 16 << 10, ..Burst::default() };
    let mut plan = Plan::burst(0, 4, 120, 4_000_000, burst);
    plan.tuning.view_timeout = Duration::from_secs(30);
    // The work takes 12 s.
    plan.end = Time(0).plus(Duration::from_secs(24));
    assert_eq!(run(plan).failures, []);
}

#[test]
fn a_burst_between_distant_replicas_is_quick_and_keeps_the_primary() {
    for engine in [EngineKind::Pbft, EngineKind::LinearPbft, EngineKind::DqPbft] {
        let burst = Burst { bytes: 16_000, ..Burst::default() };
        let plan = Plan::burst(0, 4, 200, 1_000_000_000, burst).with_engine(engine);
        let end = Time(0).plus(Duration::from_secs(14));
        let outcome = run(Plan { end, ..plan.with_delay(Duration::from_millis(210)) });
        assert_eq!((outcome.failures, outcome.views), (Vec::new(), 0), "{engine:?}");
    }
}

#[test]
fn distant_members_keep_their_primary_while_f_are_down() {
    for engine in EngineKind::SIMULATED.into_iter().filter(|engine| engine.follows_distance()) {
        let options = Options { mix: Mix::Burst, engine, real_one_in: 0, ..Options::new(0, 16) };
        let replicas = Some(if engine.has_counters() { 3 } else { 4 });
        for seed in [6, 14] {
            let plan = Options { replicas, ..options.clone() }.plan(seed);
            assert!(plan.burst.unwrap().keeps_primary);
            assert_eq!(run(plan).failures, [], "{engine:?}, seed {seed}");
        }
    }
}

#[test]
fn a_distant_primary_that_censors_or_is_slow_is_replaced() {
    for seed in [0, 1, 3] {
        let outcome = run(Plan::with_faulty_primary(seed).with_delay(Duration::from_millis(150)));
        assert_eq!((outcome.failures, outcome.views), (Vec::new(), 1), "seed {seed}");
    }
}

#[test]
fn a_distant_program_works_while_its_reports_travel() {
    // Each plan has 6.3 s of work. The simulator's time is exact, so this measures no machine.
    for (is_one_down, seconds_max) in [(false, 8), (true, 11)] {
        let burst = Burst { bytes: 200, gateway: Some(1), ..Burst::default() };
        let mut plan = Plan::burst(0, 4, 60, 1_000_000_000, burst);
        (plan.requests, plan.instances) = (10, Some(Default::default()));
        if is_one_down {
            let down = Duration::from_secs(12);
            let crash =
                Fault::Crash { machines: vec![MachineId(3)], power: false, down, empty: false };
            (plan.faults, plan.healed) = (vec![(Time(1), crash)], Time(0).plus(down));
        }
        let (outcome, run) = quorate_sim::record(plan.with_delay(Duration::from_millis(50)));
        assert_eq!(outcome.failures, []);
        let last = run.history[599].returned.as_ref().unwrap().at.since(Time(0));
        assert!(last < Duration::from_secs(seconds_max), "{last:?}");
    }
}
