//! A sequencer whose program saved a wrong state gets the replicas' checkpoint.

use crate::{
    base::TestBase,
    net::Network,
    programs::ask,
    switches::{call, pair_on},
};
use quorate_rollup::{
    port::{Input, InstanceEvent},
    thresholds::Thresholds,
};
use quorate_service::State;

/// Writes a key before a checkpoint, and `reads` it after that. One instance's files then lose it.
fn lose_write(number: usize, reads: usize) -> Network {
    let mut net = pair_on(1, TestBase::with_checkpoints(8), Thresholds::MAX);
    for _ in 0..8 {
        call(&mut net, "PUT", "/kv/a", "kept");
    }
    for _ in 0..reads {
        call(&mut net, "GET", "/kv/a", "");
    }
    net.run(2_000);
    assert_eq!(net.files[number].next.0, 8);
    net.files[number].state = State::new();
    net.handle(number, Input::Instance(InstanceEvent::Exited));
    net
}

fn assert_repaired(mut net: Network, number: usize) {
    net.run(5_000);
    net.until("all final", Network::is_settled);
    let status = net.sequencer(number).status();
    assert_eq!((status.installs, status.difference), (1, None), "{:#?}", net.logs);
    assert!(status.instance.unwrap().is_in_step);
    assert_eq!(call(&mut net, "GET", "/kv/a", ""), "kept");
    assert!(net.soft().last().unwrap().1.receipt.second.is_some());
}

#[test]
fn a_leader_whose_answers_stay_unconfirmed_replaces_its_files() {
    let mut net = lose_write(0, 0);
    // The first failure causes a restart, and the second shows that the files are at fault.
    for _ in 0..2 {
        assert_eq!(ask(&mut net, "GET", "/kv/a"), Err("copies-disagree".into()));
    }
    assert_repaired(net, 0);
}

#[test]
fn a_leader_yields_while_it_fetches_the_files() {
    let mut net = lose_write(0, 0);
    net.fetch_ms = 30_000;
    for _ in 0..2 {
        assert_eq!(ask(&mut net, "GET", "/kv/a"), Err("copies-disagree".into()));
    }
    net.run(4_000);
    assert_eq!(net.leader(), Some(1));
    assert_eq!(call(&mut net, "GET", "/kv/a", ""), "kept");
}

#[test]
fn an_instance_that_replays_differently_gets_the_replicas_files() {
    for number in 0..2 {
        assert_repaired(lose_write(number, 1), number);
    }
}

#[test]
fn a_route_that_always_differs_causes_one_fetch_per_checkpoint() {
    let mut net = pair_on(2, TestBase::with_checkpoints(8), Thresholds::MAX);
    for _ in 0..8 {
        call(&mut net, "PUT", "/kv/a", "kept");
    }
    for round in 0..5 {
        net.run(2_000);
        if round == 2 || round == 4 {
            // After three unconfirmed answers in a row, the leader would yield.
            call(&mut net, "GET", "/kv/a", "");
        }
        assert_eq!(ask(&mut net, "GET", "/who"), Err("copies-disagree".into()));
    }
    net.run(30_000);
    assert_repaired(net, 0);
}

#[test]
fn a_leader_yields_after_three_unconfirmed_answers_in_a_row_and_says_why() {
    let mut net = pair_on(2, TestBase::with_checkpoints(1_000), Thresholds::MAX);
    for (run, leader, code) in [(2, 0, None), (2, 0, None), (3, 1, Some("layer2-unconfirmed"))] {
        call(&mut net, "PUT", "/kv/a", "confirmed");
        for _ in 0..run {
            assert_eq!(ask(&mut net, "GET", "/who"), Err("copies-disagree".into()));
        }
        net.run(4_000);
        let problem = net.sequencer(0).status().instance.unwrap().problem;
        assert_eq!((net.leader(), problem.map(|it| it.code)), (Some(leader), code));
        assert_eq!(net.logs.iter().any(|it| it.contains("layer2-unconfirmed")), code.is_some());
    }
    assert_eq!(call(&mut net, "GET", "/kv/a", ""), "confirmed");
    net.run(2_000);
    assert!(net.sequencer(0).status().instance.unwrap().is_in_step);
}
