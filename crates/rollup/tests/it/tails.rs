//! The records that are not final yet: across a change of leader, and after a skipped batch.

use crate::{base::TestBase, net::Network, rules::pair, switches::pair_on};
use quorate_rollup::{
    layer::{SkipReason, Step},
    message::SignedStep,
    port::{Input, PeerMessage},
    sequencer::Role,
    thresholds::Thresholds,
    units::Position,
};
use quorate_types::Wire as _;

fn tick(net: &mut Network) {
    net.base.post(net.now, "step", &SignedStep::anonymous_tick().to_wire());
}

/// Has s1 claim to lead with no records, and report that those of s0 differ from its own.
fn report_divergence(net: &mut Network) {
    // The first report only makes a standby read the base layer.
    for _ in 0..2 {
        let term = net.base.layer.term;
        net.handle(
            0,
            Input::Message(PeerMessage::Hello { term, leading: true, next: Position(0) }),
        );
        net.run(100);
        assert_eq!(net.sequencer(0).status().role, Role::Following, "{:#?}", net.logs);
        net.handle(0, Input::Message(PeerMessage::Diverged));
    }
}

/// If it sealed other records there, its peer could post the old ones and void the new receipts.
#[test]
fn a_former_leader_keeps_what_its_peer_may_have_sealed_until_the_notice_period_ends() {
    let mut net = pair(80);
    net.drops = |message| matches!(message, PeerMessage::Ack { .. });
    net.put(0);
    net.run(20);
    assert!(net.sealed.contains_key(&(1, net.base.layer.term, 1)) && net.soft().count() == 0);
    // From here on the test acts as s1, which takes over and keeps its seal secret.
    net.kill(1);
    while net.base.layer.clock < net.base.layer.lease_end {
        net.now += 250;
        tick(&mut net);
    }
    assert_eq!(net.base.step(net.now, 1, Step::Lead, 0).skipped, None);
    net.run(1);
    net.handle(0, Input::Link(true));
    // The second bound leaves the former leader time to see that the notice period has ended.
    let notice_end = net.base.layer.notice_end;
    for (until, kept) in [(notice_end - 500, 1), (notice_end + 2_000, 0)] {
        while net.base.layer.clock < until {
            report_divergence(&mut net);
            tick(&mut net);
        }
        assert_eq!(net.sequencer(0).status().soft, kept, "{:#?}", net.logs);
    }
}

/// A leader seals before it syncs, so its seal does not show that the record is on a second disk.
#[test]
fn a_successor_answers_a_retry_for_an_inherited_record_only_once_that_is_final() {
    let mut net = pair(81);
    let (written, first) = (net.disk(0).len(), net.put(0));
    net.run(1);
    // The leader loses power before its write reaches the disk.
    net.kill(0);
    net.disk(0).truncate(written);
    while net.leader() != Some(1) {
        assert!(net.now < 10_000, "{:#?}", net.logs);
        net.run(1);
    }
    net.base_up = false;
    let retry = net.send(1, net.requests[&first].request.clone());
    net.run(500);
    let status = net.sequencer(1).status();
    assert_eq!((status.soft, status.settled), (1, 0));
    assert_eq!(net.requests[&retry].answer, None, "only one disk has the record");
    net.base_up = true;
    net.until("an answer", |net| net.soft().count() == 1);
    assert_eq!((net.sequencer(1).status().soft, net.check_promises()), (1, 1));
}

/// Sends one request to s0 every 20 ms.
fn load(net: &mut Network, for_ms: u64) {
    for _ in 0..for_ms / 20 {
        net.put(0);
        net.run(20);
    }
}

/// Returns a leader with two batches in flight. It has no standby, which would fill a gap for it.
fn two_batches_in_flight() -> (Network, [(u64, Vec<u8>); 2]) {
    let mut net = pair(82);
    net.kill(1);
    net.put(0);
    net.until("the end of the notice period", |net| net.sequencer(0).status().settled == 1);
    net.base_up = false;
    load(&mut net, 200);
    let batches = net.take_batches().try_into().expect("two batches are in flight");
    // With slow answers, the next batch is always due before the last one is answered.
    (net.base_up, net.answer_ms) = (true, 400);
    (net, batches)
}

#[test]
fn a_leader_under_load_fills_the_gap_that_a_skipped_batch_leaves() {
    for is_first_executed in [true, false] {
        let (mut net, [(first, body), (second, later_body)]) = two_batches_in_flight();
        let later = net.base.post(net.now, "batch", &later_body);
        assert_eq!(later.0.skipped, Some(SkipReason::Early));
        let earlier = net.base.post(net.now, "batch", if is_first_executed { &body } else { &[] });
        assert_eq!(earlier.0.skipped.is_none(), is_first_executed);
        let ordered = net.sequencer(0).status().soft;
        for (post, (answer, proof)) in [(first, earlier), (second, later)] {
            let (answer, proof) = (Box::new(answer), Box::new(proof));
            net.handle(0, Input::PostAnswered { post, answer, proof });
            load(&mut net, 160);
        }
        load(&mut net, 2_000);
        let status = net.sequencer(0).status();
        assert!(status.settled >= ordered, "the gap stays open under load: {status:?}");
        net.until("all final", |net| net.sequencer(0).status().settled == status.soft);
        assert_eq!(net.soft().count(), net.requests.len());
    }
}

#[test]
fn a_request_waits_for_room_in_the_tail_and_is_refused_only_if_none_is_made() {
    let thresholds = Thresholds { tail_records: 4, ..Thresholds::MAX };
    let mut net = pair_on(84, TestBase::new(false), thresholds);
    (0..20).for_each(|_| _ = net.put(0));
    net.run(1_500);
    assert_eq!(net.check_promises(), 20);

    net.base_up = false;
    let tickets: Vec<_> = (0..5).map(|_| net.put(0)).collect();
    let retry = net.send(0, net.requests[&1].request.clone());
    net.run(1_900);
    assert!(matches!(net.requests[&retry].answer, Some(Ok(_))));
    assert!(net.requests[&tickets[4]].answer.is_none());
    net.run(200);
    let refusal = net.requests[&tickets[4]].answer.clone().unwrap().unwrap_err();
    assert_eq!((refusal.code, net.sequencer(0).status().soft), ("layer2-behind", 24));
}

#[test]
fn a_leader_that_steps_down_refuses_the_requests_that_wait_for_room() {
    let thresholds = Thresholds { tail_records: 4, ..Thresholds::MAX };
    let mut net = pair_on(84, TestBase::new(false), thresholds);
    net.run_only(1, 5_000);
    let tickets: Vec<_> = (0..5).map(|_| net.put(0)).collect();
    net.run(1);
    assert_eq!(net.sequencer(0).status().soft, 4, "s0 does not know that it was replaced");
    assert!(net.requests[&tickets[4]].answer.is_none());
    net.run(1_000);
    let refusal = net.requests[&tickets[4]].answer.clone().unwrap().unwrap_err();
    assert_eq!(refusal.code, "layer2-not-leading");
}

#[test]
fn a_successor_keeps_the_records_after_a_forced_request_that_became_final_unnoticed() {
    let mut net = pair(85);
    net.force("/kv/forced");
    while net.sequencer(0).status().soft == 0 {
        net.run(1);
    }
    net.base_up = false;
    net.run(40);
    let (_, forced_batch) = net.take_batches().remove(0);
    net.put(0);
    net.run(20);
    // From here on the test acts as s0, which lets its lease end.
    net.kill(0);
    net.take_batches();
    while net.base.layer.clock < net.base.layer.lease_end {
        net.now += 250;
        tick(&mut net);
    }
    (net.base_up, net.answer_ms) = (true, 50);
    while net.base.layer.leader != Some(1) {
        net.run(1);
    }
    // The answer to a repeated batch shows the new state, but settles nothing.
    let [(first, _), (_, proof)] = [0, 1].map(|_| net.base.post(net.now, "batch", &forced_batch));
    assert_eq!((first.skipped, net.base.layer.next), (None, 1));
    net.handle(1, Input::Message(PeerMessage::Settled(Box::new(proof))));
    net.run(6_000);
    assert!(!net.logs.iter().any(|line| line.contains("dropped")), "{:#?}", net.logs);
    assert_eq!(net.check_promises(), 1);
}
