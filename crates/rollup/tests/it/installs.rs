//! Tests sequencers that need entries which the replicas have pruned.

use crate::{
    base::TestBase,
    net::Network,
    switches::{call, pair_on},
};
use quorate_rollup::thresholds::Thresholds;

#[test]
fn a_sequencer_that_lost_its_disk_behind_a_pruned_log_pairs_again_and_can_lead() {
    for base in [TestBase::new(false), TestBase::with_checkpoints(5)] {
        let mut net = pair_on(1, base, Thresholds::MAX);
        let first = net.put(0);
        call(&mut net, "PUT", "/kv/a", "kept");
        net.lose_disk(1);
        for _ in 0..12 {
            call(&mut net, "PUT", "/kv/b", "");
        }
        net.until("all final", |net| net.sequencer(0).status().settled == 14);
        net.pruned = 5;
        net.boot(1);
        net.until("a pair", Network::is_settled);
        assert_eq!(net.sequencer(1).status().installs, 1);
        // The installed state must be on its disk, with the keys of earlier requests.
        net.kill(1);
        net.boot(1);
        net.until("a pair", Network::is_settled);
        net.kill(0);
        assert_eq!(call(&mut net, "GET", "/kv/a", ""), "kept");
        let retry = net.send(1, net.requests[&first].request.clone());
        net.until("an answer", |net| net.requests[&retry].answer.is_some());
        let refusal = net.requests[&retry].answer.clone().unwrap().unwrap_err();
        assert_eq!(
            (refusal.code, net.sequencer(1).status().installs),
            ("layer2-answered-before", 0)
        );
    }
}

#[test]
fn an_instance_that_lost_its_files_gets_those_of_the_replicas() {
    let mut net = pair_on(2, TestBase::with_checkpoints(5), Thresholds::MAX);
    for _ in 0..12 {
        call(&mut net, "PUT", "/kv/a", "kept");
    }
    net.until("all final", Network::is_settled);
    (net.pruned, net.files[1]) = (5, Default::default());
    net.kill(1);
    net.boot(1);
    net.until("it is in step", |net| {
        net.sequencer(1).status().instance.unwrap().is_in_step && net.is_settled()
    });
    assert_eq!(call(&mut net, "GET", "/kv/a", ""), "kept");
    assert!(net.soft().last().unwrap().1.receipt.second.is_some());
}

#[test]
fn a_sequencer_keeps_a_tail_that_continues_the_installed_state() {
    let mut net = pair_on(3, TestBase::new(false), Thresholds::MAX);
    call(&mut net, "PUT", "/kv/a", "");
    net.until("all final", Network::is_settled);
    net.base_up = false;
    call(&mut net, "PUT", "/kv/b", "");
    (net.pruned, net.base_up) = (net.base.size() + 1, false);
    for number in [0, 1] {
        net.kill(number);
        net.boot(number);
    }
    net.base_up = true;
    net.base_status("/.well-known/quorate-layer2/answer/x");
    net.until("all final", Network::is_settled);
    assert_eq!(net.check_promises(), 2);
}

#[test]
fn a_sequencer_whose_write_ahead_log_is_gone_reads_the_records_before_its_cursor() {
    let mut net =
        pair_on(4, TestBase::new(false), Thresholds { checkpoint_records: 3, ..Thresholds::MAX });
    while net.checkpoint(1) == 0 {
        call(&mut net, "PUT", "/kv/a", "");
    }
    net.until("all final", Network::is_settled);
    for number in [0, 1] {
        net.kill(number);
        net.disk(number).clear();
        net.boot(number);
    }
    call(&mut net, "PUT", "/kv/b", "");
    net.until("a pair", Network::is_settled);
}
