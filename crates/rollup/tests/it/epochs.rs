//! Tests changes of the sequencers, and of the layer's version.

use crate::{
    base::{TestBase, key, sequencers},
    net::Network,
    switches::{call, pair_on},
};
use quorate_crypto::Role;
use quorate_proof::{
    Policy,
    receipt::{LayerMember, LayerSeats, layer_lines, layer_members},
};
use quorate_rollup::{
    layer::{SkipReason, Step},
    port::Input,
    sequencer::RequestStatus,
    thresholds::Thresholds,
};
use std::sync::Arc;

fn third() -> LayerMember {
    LayerMember { name: "s2".to_owned(), key: key(Role::Client, 2).public() }
}

/// Replaces a sequencer with one that never starts.
fn replace(net: &mut Network, id: u8) -> Arc<Policy> {
    let mut seats = LayerSeats { all: sequencers(), removed: [id].into() };
    seats.all.push(third());
    let policy = net.base.change_policy(&layer_lines(&sequencers()), &seats.lines());
    assert_eq!(LayerSeats::parse(policy.text()).unwrap(), seats);
    assert!(!layer_members(policy.text()).unwrap().contains(&seats.all[usize::from(id)]));
    policy
}

/// Gets soft answers from s0 that the base layer has not seen, and cuts the link.
fn build_tail(net: &mut Network) {
    net.base_up = false;
    for _ in 0..6 {
        let ticket = net.put(0);
        net.run(60);
        assert!(matches!(net.requests[&ticket].answer, Some(Ok(_))));
    }
    (net.base_up, net.link_up) = (true, false);
}

#[test]
fn no_receipt_of_a_pair_becomes_void_when_one_of_the_two_is_removed() {
    for seed in 0..16_u8 {
        let (removed, is_dead, is_program) = (seed % 2, seed & 2 > 0, seed & 4 > 0);
        let mut net = pair_on(seed.into(), TestBase::new(is_program), Thresholds::MAX);
        call(&mut net, "PUT", "/kv/a", "kept");
        net.until("all final", Network::is_settled);
        build_tail(&mut net);
        if is_dead {
            net.kill(removed.into());
        }
        let policy = replace(&mut net, removed);
        for id in [0, 1] {
            net.handle(id, Input::Epoch(policy.clone()));
            net.run(u64::from(seed & 8) * 100);
        }
        net.run(8_000);
        assert_eq!(net.leader(), Some(usize::from(1 - removed)), "seed {seed}");
        assert_eq!(net.check_promises(), 7);
        assert_eq!(call(&mut net, "GET", "/kv/a", ""), "kept");
        let next = net.base.layer.next;
        assert_eq!(
            net.base.step(net.now, removed, Step::Lead, next).skipped,
            Some(SkipReason::Ended)
        );
    }
}

#[test]
fn a_removed_leader_posts_what_it_has_promised_alone() {
    let mut net = pair_on(1, TestBase::new(false), Thresholds::MAX);
    net.kill(1);
    net.run(1_000);
    build_tail(&mut net);
    let policy = replace(&mut net, 0);
    net.handle(0, Input::Epoch(policy));
    net.run(8_000);
    assert_eq!(net.leader(), None);
    for (_, answer) in net.soft() {
        assert!(matches!(net.sequencer(0).request_status(&answer.id), RequestStatus::Final(_)));
    }
}

#[test]
fn a_removed_leader_that_goes_on_is_banned() {
    let mut net = pair_on(1, TestBase::new(false), Thresholds::MAX);
    let policy = replace(&mut net, 0);
    net.link_up = false;
    net.handle(1, Input::Epoch(policy));
    net.until("the takeover", |net| {
        net.put(0);
        net.leader() == Some(1)
    });
}

#[test]
fn a_spare_cannot_lead() {
    let mut base = TestBase::new(false);
    let (lines, spare) = (layer_lines(&sequencers()), layer_lines(&[third()]));
    base.change_policy(&lines, &(lines.clone() + &spare));
    assert_eq!(base.step(0, 2, Step::Lead, 0).skipped, Some(SkipReason::Ended));
    assert_eq!(base.step(0, 1, Step::Lead, 0).skipped, None);
}

#[test]
fn a_later_policy_lets_the_leader_raise_the_version() {
    let line = "# quorate-layer2-rules/1\n";
    let mut net = pair_on(1, TestBase::with_line(line), Thresholds::MAX);
    assert_eq!(net.base.layer.version(), 1);
    let policy = net.base.change_policy(line, "# quorate-layer2-rules/2\n");
    (0..2).for_each(|id| net.handle(id, Input::Epoch(policy.clone())));
    net.until("version 2", |net| net.base.layer.version() == 2 && net.is_settled());
}
