//! Tests large bodies, and batches that overlap.

use crate::{base::TestBase, net::Network, switches::pair_on};
use quorate_rollup::{
    layer::FORCED_MS,
    message::SignedStep,
    thresholds::{BODY_BYTES_MAX, INLINE_BYTES_MAX, Thresholds},
};
use quorate_types::Wire as _;

#[test]
fn the_largest_request_among_small_ones_becomes_final_while_the_standby_restarts() {
    let mut net = pair_on(1, TestBase::new(false), Thresholds::MAX);
    let large = net.request(vec![7; BODY_BYTES_MAX]);
    let mut tickets = vec![net.put(0), net.send(0, large.clone()), net.put(0)];
    net.run(15);
    net.kill(1);
    net.boot(1);
    tickets.push(net.put(0));
    net.until("all final", |net| net.soft().count() == tickets.len() && net.is_settled());
    let retry = net.send(0, large);
    net.run(100);
    let place = |ticket| net.requests[&ticket].answer.clone().unwrap().unwrap().receipt.place;
    assert_eq!((place(retry), net.sequencer(1).status().settled), (place(tickets[1]), 4));
}

#[test]
fn an_overdue_request_names_its_response_at_the_replicas_after_a_checkpoint_dropped_its_record() {
    let thresholds = Thresholds { checkpoint_records: 1, ..Thresholds::MAX };
    let mut net = pair_on(6, TestBase::new(false), thresholds);
    let large = net.request(vec![7; INLINE_BYTES_MAX + 1]);
    (0..2).for_each(|number| net.kill(number));
    net.base.order(net.now, large.clone());
    for _ in 0..=FORCED_MS / 200 {
        net.now += 250;
        net.base.post(net.now, "step", &SignedStep::anonymous_tick().to_wire());
    }
    (0..2).for_each(|number| net.boot(number));
    net.until("a pair", Network::is_settled);
    for _ in 0..4 {
        net.put(net.leader().unwrap());
        net.run(1_000);
    }
    let leader = net.leader().unwrap();
    assert!(net.checkpoint(leader) > 0);
    let retry = net.send(leader, large);
    net.run(100);
    let refusal = net.requests[&retry].answer.clone().unwrap().unwrap_err();
    assert_eq!(refusal.code, "layer2-answered-before");
    assert_eq!(net.base_status(refusal.detail.rsplit(' ').next().unwrap()), 201, "{refusal:?}");
}

#[test]
fn a_body_above_the_limit_is_refused() {
    let mut net = pair_on(2, TestBase::new(false), Thresholds::MAX);
    let request = net.request(vec![7; BODY_BYTES_MAX + 1]);
    let ticket = net.send(0, request);
    net.run(20);
    assert_eq!(net.requests[&ticket].answer.clone().unwrap().unwrap_err().status, 413);
}

#[test]
fn two_batches_are_in_flight_when_the_base_layer_answers_late() {
    let mut net = pair_on(3, TestBase::new(false), Thresholds::MAX);
    net.post_ms_max = 400;
    for _ in 0..100 {
        net.put(0);
        net.run(30);
    }
    net.until("all final", Network::is_settled);
    assert_eq!((net.batches_in_flight, net.check_promises()), (2, 100));
}

#[test]
fn a_leader_raises_the_version_no_further_than_the_policy_allows() {
    let mut net = pair_on(4, TestBase::with_line("# quorate-layer2-rules/1\n"), Thresholds::MAX);
    let answer = net.base.step(net.now, 0, quorate_rollup::layer::Step::Upgrade(2), 0);
    assert_eq!(
        (answer.skipped, net.sequencer(0).status().version),
        (Some(quorate_rollup::layer::SkipReason::Malformed), 1)
    );
}

#[test]
fn a_leader_promises_no_more_than_slow_replicas_can_execute_in_time() {
    let mut net = pair_on(5, TestBase::new(false), Thresholds::MAX);
    net.answer_ms = 700;
    for _ in 0..100 {
        let request = net.request(vec![7; 1 << 20]);
        net.send(0, request);
        net.run(40);
    }
    net.until("all final", Network::is_settled);
    assert!((16..100).contains(&net.check_promises()));
}
