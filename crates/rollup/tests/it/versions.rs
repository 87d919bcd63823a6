//! The step `Upgrade`, and what version 2 of the layer executes differently.

use crate::{
    base::{SMALL_WINDOW, TestBase, signed},
    net::Network,
    rules::pair,
};
use proptest::prelude::*;
use quorate_rollup::{
    layer::{LEASE_MS, LayerState, SkipReason, Step, Upgrade, UpgradeState},
    message::{BaseAnswer, PREFIX, SignedStep},
    port::{Input, PeerMessage},
    sequencer::RequestStatus,
    thresholds::Thresholds,
};
use quorate_service::drive;
use quorate_types::{Request, Wire as _};

/// Returns a base layer of this version that s0 leads alone.
fn base_with_leader(version: u32) -> TestBase {
    let mut base = TestBase::new(false);
    base.step(0, 0, Step::Lead, 0);
    if version > 1 {
        base.step(0, 0, Step::Upgrade(version), 0);
    }
    assert_eq!(base.layer.version(), version);
    base
}

#[test]
fn only_a_leader_without_a_pair_raises_the_version_and_only_to_a_known_one() {
    let mut base = base_with_leader(1);
    let unsigned =
        SignedStep { step: Step::Upgrade(2), sequencer: 0, ..SignedStep::anonymous_tick() };
    assert_eq!(base.post(0, "step", &unsigned.to_wire()).0.skipped, Some(SkipReason::Malformed));
    for (sequencer, version, next, skip) in [
        (0, 3, 0, SkipReason::Malformed),
        (0, 1, 0, SkipReason::Known),
        (1, 2, 0, SkipReason::Ended),
        (0, 2, 1, SkipReason::Conflict),
    ] {
        assert_eq!(base.step(0, sequencer, Step::Upgrade(version), next).skipped, Some(skip));
    }
    assert_eq!(base.state.len(), 1, "version 1 stores nothing new");
    let term = base.layer.term;
    assert_eq!(base.step(0, 0, Step::Upgrade(2), 0).layer.term, term + 1);
    assert_eq!(base.step(0, 0, Step::Upgrade(2), 0).skipped, Some(SkipReason::Known));

    let mut base = TestBase::new(false);
    base.is_old_build = true;
    let mut net = Network::on(50, base, Thresholds::MAX);
    net.until("a pair", Network::is_settled);
    net.base.is_old_build = false;
    for step in [Step::Tick, Step::Drop] {
        net.base.step(net.now, 0, step, 0);
        assert_eq!(net.base.step(net.now, 0, Step::Upgrade(2), 0).skipped, Some(SkipReason::Early));
    }
}

#[test]
fn an_upgrade_under_load_and_crashes_breaks_no_promise() {
    for seed in 0..24 {
        let mut base = TestBase::new(seed % 3 == 0);
        base.is_old_build = true;
        let mut net =
            Network::on(seed, base, Thresholds { checkpoint_records: 4, ..Thresholds::MAX });
        net.until("a pair", Network::is_settled);
        net.base.is_old_build = false;
        for round in 0..3 {
            for _ in 0..6 {
                net.put(net.leader().unwrap_or(0));
                net.run(2);
            }
            let victim = if round == 0 { 0 } else { usize::from(net.rng.below(2) == 1) };
            net.kill(victim);
            net.boot(victim);
            let pause = net.rng.below(4_000);
            net.run(pause);
        }
        net.until("the upgrade", |net| net.is_settled() && net.sequencer(1).status().version == 2);
        net.put(net.leader().unwrap());
        net.run(1_000);
        assert!(net.check_promises() > 0, "seed {seed}");
    }
}

/// Rule `tick-renews-once`.
#[test]
fn a_tick_renews_the_lease_once_from_version_2_on() {
    for (version, is_renewed) in [(1, true), (2, false)] {
        let mut base = base_with_leader(version);
        let seen = base.size() - 1;
        let first = base.step(200, 0, Step::Tick, seen).layer;
        assert_eq!(first.lease_end, first.clock + LEASE_MS);
        for (now, seen) in [(400, seen), (600, seen - 1), (800, u64::MAX)] {
            assert_eq!(
                base.step(now, 0, Step::Tick, seen).layer.lease_end > first.lease_end,
                is_renewed
            );
        }
        let later = base.step(1_000, 0, Step::Tick, base.size() - 1).layer;
        assert_eq!(later.lease_end, later.clock + LEASE_MS);
    }
}

/// Rule `private-forced-requests`.
#[test]
fn only_sequencers_read_a_waiting_forced_request_from_version_2_on() {
    for (version, to_others) in [(1, 200), (2, 404)] {
        let mut base = base_with_leader(version);
        let read = drive::request("GET", &format!("{PREFIX}forced/{}", base.size()), "");
        base.order(0, drive::request("PUT", "/kv/a", "private"));
        let by = |client| signed(read.clone(), client, base.time);
        let forged = Request { method: "HEAD".to_owned(), ..by(0) };
        for (request, status) in
            [(by(0), 200), (by(1), 200), (by(2), to_others), (forged, to_others), (read, to_others)]
        {
            assert_eq!(base.order(0, request).0.status, status);
        }
    }
}

#[test]
fn a_key_without_quotes_is_accepted_from_version_2_on() {
    for (is_old, status) in [(true, 400), (false, 201)] {
        let mut base = TestBase::new(false);
        base.is_old_build = is_old;
        let mut net = Network::on(54, base, Thresholds::MAX);
        net.until("a pair", Network::is_settled);
        let mut request = drive::request("PUT", "/kv/a", "");
        request.fields.push(("idempotency-key".to_owned(), "7".repeat(32)));
        net.send(0, request);
        net.until("it is final", |net| net.sequencer(1).status().settled == 1);
        assert_eq!(net.soft().next().unwrap().1.response.status, status);
    }
}

/// Orders enough requests to push all earlier ones out of the key window.
fn fill(net: &mut Network) {
    for _ in 0..2 * SMALL_WINDOW {
        net.put(net.leader().unwrap());
    }
    net.run(100);
    net.until("all final", Network::is_settled);
}

fn restart_both(net: &mut Network) {
    for number in 0..2 {
        net.kill(number);
        net.boot(number);
    }
    net.run(100);
    net.until("a pair", Network::is_settled);
}

/// Sends a request to the leader, and returns whether it got a new position.
fn is_ordered(net: &mut Network, request: &Request) -> bool {
    let (leader, before) = (net.leader().unwrap(), net.sequencer(0).status().soft);
    net.send(leader, request.clone());
    net.handle(leader, Input::Message(PeerMessage::Offer(vec![request.clone()])));
    net.run(1_000);
    net.until("all final", Network::is_settled);
    net.sequencer(0).status().soft > before
}

/// Rule `signed-keys-kept`.
#[test]
fn a_signed_request_is_executed_once_while_its_signature_is_valid_from_version_2_on() {
    for is_old in [true, false] {
        let mut base = TestBase::with_small_window(false);
        base.is_old_build = is_old;
        let mut net =
            Network::on(51, base, Thresholds { checkpoint_records: 8, ..Thresholds::MAX });
        net.until("a pair", Network::is_settled);
        let request = signed(net.request(vec![1]), 7, net.base.time);
        assert!(is_ordered(&mut net, &request));
        fill(&mut net);
        fill(&mut net);
        restart_both(&mut net);
        assert!(net.checkpoint(0) > SMALL_WINDOW);
        assert_eq!(is_ordered(&mut net, &request), is_old);
    }
}

#[test]
fn signed_requests_are_refused_while_their_table_is_full_and_it_empties_with_time() {
    let mut net = Network::on(52, TestBase::with_small_window(false), Thresholds::MAX);
    net.until("a pair", Network::is_settled);
    let mut sizes = Vec::new();
    for _ in 0..3 {
        net.base.step(net.now, 1, Step::Tick, 0);
        let send = |net: &mut Network| {
            let request = signed(net.request(vec![1]), 7, net.base.time);
            net.send(0, request)
        };
        let tickets: Vec<_> = (0..=SMALL_WINDOW).map(|_| send(&mut net)).collect();
        net.run(1_000);
        let answers = tickets.iter().map(|ticket| net.requests[ticket].answer.clone().unwrap());
        let (taken, refused): (Vec<_>, Vec<_>) = answers.partition(Result::is_ok);
        assert_eq!((taken.len() as u64, refused.len()), (SMALL_WINDOW, 1));
        let mut statuses = taken
            .iter()
            .map(|answer| net.sequencer(1).request_status(&answer.as_ref().unwrap().id));
        assert!(statuses.all(|status| matches!(status, RequestStatus::Final(_))));
        sizes.push(net.base.state.iter().filter(|(name, _)| name.len() > 1024).count());
        net.run(302_000);
    }
    assert_eq!(sizes[0], sizes[2], "expired keys leave the base layer's state");
}

/// Rule `date-by-request`.
#[test]
fn a_leader_dates_an_answer_of_the_base_layer_by_when_it_asked() {
    let mut net = pair(53);
    net.kill(1);
    net.put(0);
    while net.sequencer(0).status().settled == 0 {
        net.run(20);
    }
    net.put(0);
    net.answer_ms = 9_000;
    net.run(200);
    net.answer_ms = 10;
    // While the answer is in flight, the clock advances and the other sequencer takes over.
    net.base_up = false;
    for _ in 0..36 {
        net.run(250);
        net.base.step(net.now, 1, Step::Lead, 2);
    }
    assert_eq!((net.sequencer(0).status().settled, net.base.layer.leader), (2, Some(1)));
    let late = net.put(0);
    net.run(100);
    assert!(matches!(net.requests[&late].answer, Some(Err(_))), "it promised with a stale state");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_version_is_read_back_from_an_answer(
        upgrade in prop::option::of((any::<u32>(), any::<u64>())),
        unconfirmed in prop::option::of(prop::collection::vec(any::<u64>(), 0..3)),
        junk in "[ -~]{0,12}",
    ) {
        let upgrade = upgrade.map(|(version, since)| Upgrade { version, since });
        let upgraded =
            upgrade.map(|upgrade| UpgradeState { upgrade, tick_entry: 0, signed_from: 0 });
        let layer = LayerState { upgraded, ..LayerState::default() };
        let answer = BaseAnswer { layer, unconfirmed, ..BaseAnswer::default() };
        prop_assert_eq!(BaseAnswer::parse(&format!("{}version x{junk}\n", answer.text())), None);
        prop_assert_eq!(BaseAnswer::parse(&answer.text()), Some(answer));
    }
}
