//! Tests with a service instance beside each replica.

use quorate_protocol::EngineKind;
use quorate_sim::{
    Behaviour, Outcome,
    checks::model::{NoAgreement, Tolerance},
    faults::scenario::Scenario,
    record,
    search::swarm::{Event, Mix, Options, swarm},
    world::{
        instance::{InstanceFault, Instances, Pace},
        network::Network,
    },
};
use quorate_types::{ReplicaId, Response};
use std::{ops::ControlFlow, time::Duration};

/// Runs seeds with faulty instances, prints those that fail, and sums their outcomes.
fn seeds(first: u64, seeds: u64) -> Outcome {
    let options = Options { mix: Mix::Instances, ..Options::new(first, seeds) };
    let summary = swarm(&options, |event| {
        if let Event::Failed(failed) = event {
            println!("{}  # {}", failed.repeat(), failed.failure);
        }
        ControlFlow::Continue(())
    });
    assert!(summary.failed.is_empty(), "{} of {seeds} fail", summary.failed.len());
    summary.sum
}

#[test]
fn a_run_has_time_for_instances_that_keep_waiting_for_a_member_that_is_down() {
    let options = Options { mix: Mix::Reads, ..Options::new(605_371_004_570, 1) };
    let summary = swarm(&options, |_event| ControlFlow::Continue(()));
    assert!(summary.failed.is_empty());
    assert!(summary.sum.injected.contains_key("copy-returned"), "{:?}", summary.sum.injected);
}

#[test]
#[ignore = "long"]
fn faulty_instances_stop_nothing_and_no_wrong_answer_is_certified_long() {
    let sum = seeds(0, 60);
    let faults = InstanceFault::ALL.map(InstanceFault::name);
    // The other behaviours need a Byzantine replica that leads or is asked for an answer. That is
    // rare, so only large swarms reach them.
    let behaviours = [Behaviour::ReportTwice, Behaviour::ReportFalsely].map(Behaviour::name);
    for name in faults.iter().chain(&behaviours).chain(&["copy-restored"]) {
        assert!(sum.injected.contains_key(name), "no seed injected {name}: {:?}", sum.injected);
    }
    for name in
        ["copies-in-step", "copies-that-agree", "copies-that-differ", "copies-that-are-silent"]
    {
        assert!(sum.checked.contains_key(name), "{name}: {:?}", sum.checked);
    }
    assert!(sum.accusations.contains_key("double-report"), "{:?}", sum.accusations);
}

#[test]
fn one_instance_with_wrong_answers_is_detected_and_outvoted() {
    for seed in 0..5 {
        let plan = Scenario::named("copies").unwrap().plan(seed, None);
        let (outcome, trace) = record(plan);
        assert_eq!(outcome.failures, [], "seed {seed}");
        assert_eq!(trace.tolerance, Tolerance::default());
        assert!(outcome.checked.contains_key("copies-that-differ"), "{:?}", outcome.checked);
        assert!(!outcome.checked.contains_key("copies-that-are-silent"), "{:?}", outcome.checked);
        assert!(outcome.accusations.is_empty(), "a faulty instance leads to no accusation");
    }
}

#[test]
fn two_pairs_of_instances_that_differ_stop_nothing() {
    let variant = |at: u16| if at < 2 { InstanceFault::SpeaksA } else { InstanceFault::SpeaksB };
    for seed in 0..5 {
        let mut plan = Scenario::named("copies").unwrap().plan(seed, None);
        let faults = (0..4).map(|at| (ReplicaId(at), variant(at))).collect();
        plan.instances = Some(Instances::with(faults));
        let (outcome, trace) = record(plan);
        assert_eq!(outcome.failures, [], "seed {seed}");
        assert!(trace.tolerance.wrong_answers && outcome.entries > 1);
    }
}

#[test]
fn silent_instances_turn_every_answer_into_a_no_agreement_error() {
    let mut plan = Scenario::named("copies").unwrap().plan(1, None);
    let faults = (0..4).map(|at| (ReplicaId(at), InstanceFault::Silent)).collect();
    plan.instances = Some(Instances::with(faults));
    let (outcome, trace) = record(plan);
    assert_eq!(outcome.failures, []);
    let answers = trace.history.iter().filter_map(|operation| operation.returned.as_ref());
    let errors: Vec<_> = answers.map(|answer| NoAgreement::of(&answer.response)).collect();
    assert!(
        errors.iter().all(|error| *error == Some(NoAgreement::Silent)) && !errors.is_empty(),
        "{errors:?}"
    );
}

/// With a silent instance each slot needs an ordered outcome, which takes half a second here.
#[test]
fn slow_rounds_batch_many_requests_and_replace_no_leader() {
    for engine in [EngineKind::Pbft, EngineKind::DqPbft, EngineKind::Hybster, EngineKind::Destiny] {
        let mut plan = Scenario::named("copies").unwrap().plan(1, None);
        plan.instances = Some(Instances::with([(ReplicaId(3), InstanceFault::Silent)].into()));
        plan.network = Network::even(Duration::from_millis(100), Duration::from_millis(25));
        (plan.clients, plan.requests, plan.checks_blame) = (24, 10, true);
        (plan.tuning.window, plan.tuning.batch_items_max) = (128, 512);
        plan.end = plan.healed.plus(Duration::from_secs(600));
        let (outcome, trace) = record(plan.with_engine(engine));
        assert_eq!(outcome.failures, [], "{engine:?}");
        let (requests, slots) = (trace.history.len(), outcome.checked["slots-agreed-on"] / 4);
        assert!(requests as u64 >= 2 * slots, "{engine:?}: {requests} requests in {slots} slots");
    }
}

#[test]
fn a_needless_no_agreement_error_is_detected() {
    let plan = Scenario::named("copies").unwrap().plan(1, None);
    let (_, mut trace) = record(plan);
    for log in &mut trace.logs {
        let exchange = log.iter_mut().find_map(|item| item.exchange.as_mut()).unwrap();
        exchange.response = Response::problem(502, "copies-disagree", "");
    }
    let message = trace.check().expect_err("the change must be noticed").to_string();
    assert!(message.starts_with("copies"), "{message}");
}

#[test]
fn a_fresh_replay_reaches_the_state_of_each_instance_however_many_were_late() {
    for late in 0..=4 {
        let mut plan = Scenario::named("copies").unwrap().plan(late.into(), None);
        let faults = (0..late).map(|at| (ReplicaId(at), InstanceFault::Late)).collect();
        plan.instances = Some(Instances { counts_reads: true, ..Instances::with(faults) });
        (plan.clients, plan.requests) = (3, 15);
        // A simulated instance replays the whole log.
        plan.tuning.kept = None;
        plan.end = plan.healed.plus(Duration::from_secs(600));
        let (outcome, _) = record(plan);
        assert_eq!(outcome.failures, [], "{late} late");
        assert_eq!(outcome.injected.contains_key("copy-late"), late > 0);
        // If the last request was late at most instances, all are being restored.
        assert!(late > 2 || outcome.checked.contains_key("copies-replayed"), "{late} late");
    }
}

/// Crashes all instances with one request. Returns the run's outcome, and for how many seconds no
/// request was answered. The last request must have been.
fn outage(
    engine: EngineKind,
    seed: u64,
    restore_seconds: &[u64],
    byzantine: &[u16],
) -> (Outcome, u64) {
    let replicas = u16::try_from(restore_seconds.len()).unwrap();
    let mut plan =
        Scenario::named("copies").unwrap().plan_with_engine(engine, seed, Some(replicas));
    let pace = |(at, seconds): (u16, &u64)| {
        let slot_ms = (seed + u64::from(at)) % 4 * 400;
        (ReplicaId(at), Pace { restore_ms: seconds * 1_000, slot_ms })
    };
    let outage = (0..).zip(restore_seconds).map(pace).collect();
    plan.instances = Some(Instances { outage, ..Instances::default() });
    plan.roles.faulty = byzantine.iter().copied().map(ReplicaId).collect();
    let lies = |it: &ReplicaId| (*it, [Behaviour::ClaimReady].into());
    plan.roles.byzantine = plan.roles.faulty.iter().map(lies).collect();
    plan.tuning.kept = None;
    plan.clients = 1;
    plan.requests = 40;
    plan.end = plan.healed.plus(Duration::from_secs(1_000));
    let (outcome, trace) = record(plan);
    assert_eq!(outcome.failures, [], "{engine:?}, seed {seed}");
    let answers = trace.history.iter().filter_map(|operation| operation.returned.as_ref());
    let served: Vec<_> = answers.filter(|it| NoAgreement::of(&it.response).is_none()).collect();
    let last = trace.history.last().and_then(|operation| operation.returned.as_ref());
    assert_eq!(
        served.last().map(|it| it.index),
        last.map(|it| it.index),
        "{engine:?}, seed {seed}"
    );
    let longest = served.windows(2).map(|pair| pair[1].at.since(pair[0].at)).max();
    (outcome, longest.unwrap().as_secs())
}

#[test]
fn the_service_is_back_once_f_plus_one_instances_are_and_none_is_thrown_away() {
    for seed in 0..4 {
        for (engine, restore_seconds) in [
            (EngineKind::Pbft, &[5, 20, 35, 50][..]),
            (EngineKind::DqPbft, &[50, 35, 3, 20]),
            (EngineKind::Hybster, &[20, 60, 2]),
            (EngineKind::Pbft, &[90, 1, 70, 12, 50, 20, 40]),
        ] {
            let (outcome, seconds) = outage(engine, seed, restore_seconds, &[]);
            assert!(!outcome.injected.contains_key("copy-left-alone"), "{engine:?}, seed {seed}");
            // The second or third restore takes 20 s, and one slot may wait 10 s for the others.
            assert!((20..33).contains(&seconds), "{engine:?}, seed {seed}: {seconds} s");
        }
    }
}

#[test]
fn false_announcements_only_delay_the_return() {
    let mut left_alone = 0;
    for seed in 0..4 {
        for (engine, restore_seconds, byzantine) in [
            (EngineKind::Pbft, &[999, 5, 20, 35][..], &[0][..]),
            (EngineKind::Pbft, &[30, 2, 15, 999], &[3]),
            (EngineKind::Hybster, &[20, 999, 3], &[1]),
            // All three correct instances that return must meet.
            (EngineKind::Hybster, &[20, 999, 3, 999, 9], &[1]),
            (EngineKind::Pbft, &[999, 1, 999, 12, 50, 20, 40], &[0, 2]),
        ] {
            let (outcome, seconds) = outage(engine, seed, restore_seconds, byzantine);
            assert!(seconds < 150, "{engine:?}, seed {seed}: {seconds} s");
            left_alone += outcome.injected.get("copy-left-alone").unwrap_or(&0);
        }
    }
    assert!(left_alone > 0, "no lie had an effect");
}
