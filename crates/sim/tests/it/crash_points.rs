//! Visits a sample of the crash points. `quorate sim crash-points` visits all of them.

use quorate_protocol::EngineKind;
use quorate_sim::search::crash_points::{CrashOptions, CrashReport, CrashScenario, crash_points};
use std::num::NonZero;

/// Runs all scenarios, and prints the number of crashes at each site.
fn visit(engine: EngineKind, one_in: u64, losses: u64) -> CrashReport {
    let threads = std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
    let mut sum = CrashReport::default();
    for scenario in CrashScenario::of(engine) {
        let report =
            crash_points(scenario, CrashOptions { engine, one_in, at: None, losses, threads });
        let (name, points, passed) = (scenario.name(), report.points, report.passed);
        println!("{name}: {points} crashes at {passed} crash points: {:?}", report.sites);
        assert!(points > 0, "{name} visited nothing");
        sum.merge(report);
    }
    println!("{} crashes in all: {:?}", sum.points, sum.sites);
    let failed = sum.failures.len();
    sum.failures.truncate(5);
    assert_eq!(failed, 0, "{:#?}", sum.failures);
    sum
}

#[test]
#[ignore = "long"]
fn a_replica_recovers_from_a_sample_of_crash_points_long() {
    assert!(visit(EngineKind::Pbft, 53, 1).points > 30);
    assert!(visit(EngineKind::DqPbft, 127, 1).points > 30);
}
