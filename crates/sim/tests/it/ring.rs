//! The engine `ring`, and load on several groups.

use quorate_protocol::EngineKind;
use quorate_sim::{
    faults::scenario::Scenario,
    fleet::{FleetConfig, Incident, estimate},
    search::swarm::Options,
    world::run,
};
use std::time::Duration;

#[test]
fn three_members_pass_the_scenarios_of_one_cluster() {
    let names =
        "calm view-change partition state-transfer lost-disk pruned equivocation twins copies";
    for name in names.split(' ') {
        let plan = Scenario::named(name).unwrap().plan_with_engine(EngineKind::Ring, 1, Some(3));
        assert_eq!(run(plan).failures, [], "{name}");
    }
}

#[test]
fn a_group_gets_through_one_block_terms_and_a_crash_before_a_cosignature_leaves() {
    for seed in [7_003_706, 7_008_798] {
        let options = Options { engine: EngineKind::Ring, ..Options::new(seed, 1) };
        assert_eq!(run(options.plan(seed)).failures, [], "{seed}");
    }
}

#[test]
#[ignore = "slow"]
fn four_groups_of_slow_machines_serve_three_times_as_much_as_one_slow() {
    for (engine, replicas) in [(EngineKind::Pbft, 4), (EngineKind::Ring, 3)] {
        let [one, four] = [1, 4].map(|count| {
            let mut config = FleetConfig::in_groups(engine, count, replicas);
            let slowed = (0..count * replicas).map(|it| (Duration::ZERO, it, Incident::Slowed(10)));
            (config.incidents, config.requests) = (slowed.collect(), 5 * config.clients);
            config.run().unwrap().requests_per_s()
        });
        assert!(four > 3.0 * one, "{engine:?}: {one} and {four}");
    }
}

#[test]
#[ignore = "slow"]
fn the_model_is_within_a_tenth_of_production_code_slow() {
    for (groups, members) in [(4, 3), (1, 15)] {
        let [lone, full] = [1, 3].map(|clients| FleetConfig::in_rings(groups, members, clients));
        let rate = estimate(&full).blocks_per_s / full.run().unwrap().requests_per_s();
        let delay = estimate(&lone).block_delay.div_duration_f64(lone.run().unwrap().block_delay);
        assert!(
            [rate, delay].iter().all(|it| (0.9..1.1).contains(it)),
            "{members}: {rate}, {delay}"
        );
    }
}
