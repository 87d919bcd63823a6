//! Tests of rule `clock-evidence`. Every run checks that no good clock is found wrong.

use quorate_protocol::EngineKind;
use quorate_sim::{Plan, faults::burst::Burst, run};
use quorate_types::ReplicaId;
use std::time::Duration;

const REQUESTS: usize = 30;
const ENGINES: [EngineKind; 4] =
    [EngineKind::Pbft, EngineKind::LinearPbft, EngineKind::DqPbft, EngineKind::Hybster];

/// One client writes through r1 to distant replicas, of which one has a wrong clock.
fn with_wrong_clock(engine: EngineKind, replica: u16, skew_ms: i64) -> Plan {
    let burst = Burst { bytes: 200, gateway: Some(1), ..Burst::default() };
    let plan = Plan::burst(0, 4, 1, 1_000_000_000, burst).with_engine(engine);
    let mut plan = Plan { requests: REQUESTS, ..plan.with_delay(Duration::from_millis(75)) };
    plan.skew_ms_max = 0;
    plan.roles.faulty.insert(ReplicaId(replica));
    plan.roles.clocks.insert(ReplicaId(replica), skew_ms);
    plan
}

#[test]
fn a_replica_finds_its_clock_wrong_without_clients_of_its_own() {
    for engine in ENGINES {
        for skew_ms in [3_000, -3_000] {
            let outcome = run(with_wrong_clock(engine, 3, skew_ms));
            assert_eq!(outcome.failures, [], "{engine:?}, {skew_ms}");
            assert!(outcome.checked.contains_key("wrong-clock-named"), "{engine:?}, {skew_ms}");
        }
    }
}

#[test]
fn a_primary_that_backdates_its_batches_causes_probes_but_no_finding() {
    for engine in ENGINES {
        let [honest, backdating] =
            [0, -1_900].map(|skew_ms| run(with_wrong_clock(engine, 0, skew_ms)));
        assert_eq!(backdating.failures, [], "{engine:?}");
        assert!(backdating.entries > honest.entries, "{engine:?}");
    }
}

#[test]
fn full_links_cause_probes_but_no_finding() {
    // Each proposal reaches its last receiver after more than 2 s.
    let burst = Burst { bytes: 100_000, gateway: Some(0), ..Burst::default() };
    let outcome = run(Plan { requests: 6, ..Plan::burst(0, 4, 1, 1_100_000, burst) });
    assert_eq!(outcome.failures, []);
    assert!(outcome.entries > 7, "{}", outcome.entries);
}
