//! Tests checkpoints and new versions of a program.

use crate::{
    base::{ORIGIN, TestBase, key},
    net::{Network, StartProblem, empty_chain, exchange},
};
use quorate_proof::{
    Frontier,
    receipt::{Seal, Word},
};
use quorate_proof::{Strict, receipt::verify_soft};
use quorate_rollup::{
    port::{Input, PeerMessage, Piece},
    record::{Record, RecordRequest},
    sequencer::Role,
    thresholds::Thresholds,
    units::Position,
};
use quorate_service::drive;
use quorate_types::{Digest, Salt};

pub(crate) fn pair_on(seed: u64, base: TestBase, thresholds: Thresholds) -> Network {
    let mut net = Network::on(seed, base, thresholds);
    net.until("a pair", Network::is_settled);
    net
}

/// Sends a request to the leader until it is answered, and returns the response's body.
pub(crate) fn call(net: &mut Network, method: &str, path: &str, body: &str) -> String {
    let mut request = drive::request(method, path, body.to_owned());
    request.salt = Salt(net.rng.bytes());
    let mut answer = None;
    net.until("an answer", |net| {
        let Some(leader) = net.leader() else { return false };
        let ticket = net.send(leader, request.clone());
        net.until("a response", |net| net.requests[&ticket].answer.is_some());
        answer = net.requests[&ticket].answer.clone().unwrap().ok();
        answer.is_some()
    });
    String::from_utf8_lossy(&answer.unwrap().response.body).into_owned()
}

#[test]
fn all_instances_restart_at_the_same_positions_and_old_records_are_dropped() {
    let mut net = pair_on(1, TestBase::with_checkpoints(5), Thresholds::MAX);
    for position in 0..23 {
        assert_eq!(call(&mut net, "GET", "/start", ""), format!("{} 0", position / 5 * 5));
    }
    net.until("all final", Network::is_settled);
    net.check_promises();
    for status in [0, 1].map(|number| net.sequencer(number).status()) {
        assert_eq!((status.checkpoint, status.records_kept), (20, 3));
    }
}

#[test]
fn a_retry_gets_its_first_answer_after_a_checkpoint_has_dropped_the_record() {
    let mut net = pair_on(1, TestBase::with_checkpoints(5), Thresholds::MAX);
    let request = net.request(b"tea".to_vec());
    let first = net.send(0, request.clone());
    net.until("a final answer", |net| net.requests[&first].answer.is_some() && net.is_settled());
    // An answer that the instance gives again after a restart has no seal.
    (0..2).for_each(|number| net.kill(number));
    (0..2).for_each(|number| net.boot(number));
    for _ in 0..6 {
        call(&mut net, "GET", "/start", "");
    }
    net.until("all final", Network::is_settled);
    let leader = net.leader().unwrap();
    assert_eq!(net.checkpoint(leader), 5);
    let again = net.send(leader, request);
    net.until("an answer", |net| net.requests[&again].answer.is_some());
    let [first, again] =
        [first, again].map(|it| net.requests[&it].answer.clone().unwrap().unwrap());
    assert_eq!((again.receipt.place, &again.response), (first.receipt.place, &first.response));
    let (sent, received) = exchange(&net.requests[&1].request, &again);
    verify_soft(&net.base.policy, &Strict, &sent, &received).unwrap();
}

#[test]
fn a_burst_of_requests_crosses_checkpoints_without_a_void_receipt() {
    let mut net = pair_on(2, TestBase::with_checkpoints(7), Thresholds::MAX);
    let tickets: Vec<_> = (0..30).map(|_| net.put(0)).collect();
    net.until("answers", |net| {
        tickets.iter().all(|it| net.requests[it].answer.is_some()) && net.is_settled()
    });
    assert_eq!(net.soft().count(), 30);
    assert!(net.check_promises() > 0);
}

#[test]
fn a_new_version_begins_at_one_record_everywhere() {
    let mut net = pair_on(3, TestBase::new(true), Thresholds::MAX);
    call(&mut net, "PUT", "/kv/a", "kept");
    net.base.deploy(net.now, 1);
    net.base.deploy(net.now, 2);
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last: &String| !last.ends_with(" 2")) {
        seen.push(call(&mut net, "GET", "/start", ""));
        assert!(seen.len() < 100, "{seen:?}");
    }
    assert_eq!(call(&mut net, "GET", "/kv/a", ""), "kept");
    net.until("all final", Network::is_settled);
    assert!(net.check_promises() > 1);
}

#[test]
fn a_forced_request_is_no_pending_deployment() {
    let mut net = pair_on(4, TestBase::new(true), Thresholds::MAX);
    net.force("/kv/a");
    for number in (0..2).cycle().take(1_000) {
        net.run(5);
        assert!(!net.sequencer(number).status().instance.unwrap().is_deployment_pending);
    }
    assert_eq!(net.base.layer.next, 1);
}

#[test]
fn a_deployment_is_pending_in_the_status_from_its_decision_until_the_version_runs() {
    let mut net = pair_on(3, TestBase::new(true), Thresholds::MAX);
    let instance = |net: &Network| net.sequencer(1).status().instance.unwrap();
    let before = instance(&net);
    assert!(!before.is_deployment_pending);
    net.base.deploy(net.now, 1);
    // The leader executes a deployment at once, so a delay shows its first stages.
    net.post_ms_max = 2_000;
    net.until("the decision", |net| instance(net).is_deployment_pending);
    net.until("the switch", |net| !instance(net).is_deployment_pending);
    assert_ne!(instance(&net).version, before.version);
}

#[test]
fn a_leader_that_lacks_the_files_hands_over_and_returns_once_it_has_them() {
    let mut net = pair_on(4, TestBase::new(true), Thresholds::MAX);
    net.start_problem =
        |number, version| (number == 0 && version.is_some()).then_some("deploy-missing");
    net.base.deploy(net.now, 1);
    net.until("the other one leads", |net| net.leader() == Some(1));
    assert_eq!(call(&mut net, "GET", "/start", ""), "1 1");
    let status = net.sequencer(0).status();
    assert_eq!(
        (status.paired, status.instance.unwrap().problem.unwrap().code),
        (false, "deploy-missing")
    );
    net.start_problem = |_, _| None;
    net.until("a pair again", Network::is_settled);
    call(&mut net, "PUT", "/kv/a", "");
    assert!(net.soft().last().unwrap().1.receipt.second.is_some());
}

#[test]
fn a_version_that_runs_nowhere_can_be_replaced() {
    let problems: [StartProblem; 2] = [
        |_, version| (version == Some(Digest([1; 32]))).then_some("program-ended"),
        |_, version| (version == Some(Digest([1; 32]))).then_some("deploy-missing"),
    ];
    for problem in problems {
        let mut net = pair_on(5, TestBase::new(true), Thresholds::MAX);
        net.start_problem = problem;
        net.base.deploy(net.now, 1);
        net.run(20_000);
        net.base.deploy(net.now, 2);
        // The replicas advance the clock while the decision waits.
        net.until("the second version", |net| {
            net.base_status("/.well-known/quorate-layer2/answer/x");
            net.files[0].next.0 == 2
        });
        assert_eq!(call(&mut net, "GET", "/start", ""), "2 2");
    }
}

#[test]
fn a_program_without_checkpoints_replays_from_the_log_instead_of_from_memory() {
    let thresholds = Thresholds { checkpoint_records: 4, ..Thresholds::MAX };
    let mut net = pair_on(6, TestBase::new(true), thresholds);
    call(&mut net, "PUT", "/kv/first", "1");
    net.base.deploy(net.now, 1);
    for _ in 0..40 {
        call(&mut net, "PUT", "/kv/other", "");
    }
    net.until("all final", Network::is_settled);
    assert!(net.sequencer(1).status().records_kept <= 8);
    net.files = Default::default();
    for number in [0, 1] {
        net.kill(number);
        net.boot(number);
    }
    assert_eq!(call(&mut net, "GET", "/kv/first", ""), "1");
    assert!(call(&mut net, "GET", "/start", "").ends_with(" 1"));
    net.until("a standby in step", |net| {
        let status = net.sequencer(1).status();
        status.role != Role::Broken && status.instance.unwrap().is_in_step
    });
}

#[test]
fn a_new_leader_drops_the_records_that_its_peer_ordered_across_a_checkpoint() {
    let mut net = pair_on(7, TestBase::with_checkpoints(2), Thresholds::MAX);
    net.kill(0);
    let mut chain = empty_chain(true);
    let (time, deadline) = (net.base.time, net.base.layer.clock + 3_600_000);
    for _ in 0..3 {
        let request = RecordRequest::Inline(net.request(Vec::new()));
        chain.push(Record { request, time, deadline }.encode(), None);
    }
    let mut outcomes = Frontier::new();
    chain.records_from(Position(0)).for_each(|record| outcomes.push(record.leaf));
    let (clock, end) = (net.base.layer.clock.0, deadline.0);
    let seal = Seal {
        epoch: net.base.layer.term,
        first: 0,
        next: 3,
        chain: chain.tip().chain,
        outcomes: outcomes.root(),
        clock,
        end,
        hold: end,
        synced: true,
    };
    let signature =
        key(quorate_crypto::Role::Client, 0).sign(seal.text(Word::Seal, ORIGIN).as_bytes());
    let records = chain.records_from(Position(0)).map(|record| record.bytes.clone()).collect();
    let piece = Piece {
        before: Digest::ZERO,
        first: Position(0),
        records,
        forced: Vec::new(),
        seal,
        signature,
    };
    net.handle(1, Input::Message(PeerMessage::Piece(piece)));
    assert_eq!(net.sequencer(1).status().soft, 3);
    net.until("final records", |net| net.sequencer(1).status().settled >= 2);
    call(&mut net, "PUT", "/kv/a", "");
}
