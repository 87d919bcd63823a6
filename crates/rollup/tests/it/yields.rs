//! Tests a leader whose program is down.

use crate::{
    base::{ORIGIN, TestBase, key},
    net::Network,
    switches::{call, pair_on},
};
use quorate_crypto::Role;
use quorate_rollup::{
    layer::{SkipReason, Step},
    message::SignedStep,
    port::{Input, InstanceEvent},
    thresholds::Thresholds,
};
use quorate_types::Wire as _;

fn pair(seed: u64) -> Network {
    let mut net = pair_on(seed, TestBase::new(true), Thresholds::MAX);
    call(&mut net, "PUT", "/kv/a", "kept");
    net.until("all final", Network::is_settled);
    net
}

#[test]
fn answers_resume_within_four_seconds_after_the_leaders_program_dies() {
    let mut net = pair(1);
    let (since, pair) = (net.now, net.base.layer.pair);
    net.start_problem = |number, _| (number == 0).then_some("program-ended");
    net.handle(0, Input::Instance(InstanceEvent::Exited));
    assert_eq!(call(&mut net, "GET", "/kv/a", ""), "kept");
    assert!(net.now - since < 4_000, "it took {} ms", net.now - since);
    assert_eq!((net.leader(), net.base.layer.pair), (Some(1), pair));
}

#[test]
fn a_leader_stays_if_the_standbys_program_is_down_too() {
    let mut net = pair(2);
    net.start_problem = |_, _| Some("program-ended");
    for number in [0, 1] {
        net.handle(number, Input::Instance(InstanceEvent::Exited));
    }
    net.run(8_000);
    assert_eq!(net.leader(), Some(0));
}

#[test]
fn a_leader_whose_program_starts_a_little_later_than_the_standbys_stays() {
    let mut net = pair(5);
    net.start_problem = |_, _| Some("program-ended");
    for number in [0, 1] {
        net.handle(number, Input::Instance(InstanceEvent::Exited));
    }
    net.run(5_000);
    net.start_problem = |number, _| (number == 0).then_some("program-ended");
    net.until("the standby's runs", |net| net.sequencer(1).status().instance.unwrap().is_in_step);
    net.run(1_500);
    assert_eq!(net.leader(), Some(0));
    net.until("a yield", |net| net.leader() == Some(1));
}

#[test]
fn the_roles_are_swapped_at_most_once_in_ten_seconds() {
    let mut net = pair(3);
    net.start_problem = |number, _| (number == 0).then_some("program-ended");
    net.handle(0, Input::Instance(InstanceEvent::Exited));
    net.until("a yield", |net| net.leader() == Some(1));
    let since = net.now;
    net.start_problem = |number, _| (number == 1).then_some("program-ended");
    net.handle(1, Input::Instance(InstanceEvent::Exited));
    net.until("another yield", |net| net.leader() == Some(0));
    assert!(net.now - since > 9_000);
}

#[test]
fn the_base_layer_takes_a_yield_only_from_both_in_the_current_term() {
    let mut net = pair(4);
    let layer = net.base.layer.clone();
    let mut post = |term: u64, signers: &[u8]| {
        let mut signed = SignedStep {
            step: Step::Yield(1),
            sequencer: 0,
            term,
            next: layer.next,
            chain: layer.chain,
            signatures: Vec::new(),
        };
        let text = signed.text(ORIGIN);
        signed.signatures =
            signers.iter().map(|it| (*it, key(Role::Client, *it).sign(text.as_bytes()))).collect();
        net.base.post(net.now, "step", &signed.to_wire()).0.skipped
    };
    assert_eq!([post(layer.term, &[0]), post(layer.term, &[1])], [Some(SkipReason::Malformed); 2]);
    assert_eq!(post(layer.term - 1, &[0, 1]), Some(SkipReason::Ended));
    assert_eq!(
        [post(layer.term, &[0, 1]), post(layer.term, &[0, 1])],
        [None, Some(SkipReason::Ended)]
    );
}
