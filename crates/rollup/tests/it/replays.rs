//! A sequencer whose instance replays the records differently does not serve.

use crate::{
    net::Network,
    programs::{ask, pair},
    switches::call,
};

/// Restarts both sequencers. Their instances lose requests for `starting_ms` after each start.
fn restart(net: &mut Network, starting_ms: [u64; 2]) {
    net.until("all final", Network::is_settled);
    net.starting_ms = starting_ms;
    for number in 0..2 {
        net.kill(number);
        net.boot(number);
    }
    net.until("a leader", |net| net.leader().is_some());
}

#[test]
fn an_instance_that_listens_early_gets_more_time_and_loses_no_write() {
    let mut net = pair(80);
    restart(&mut net, [1_500; 2]);
    call(&mut net, "GET", "/kv/a", "");
    assert_eq!(net.soft().last().unwrap().1.response.status, 200);
}

#[test]
fn a_leader_whose_instance_always_differs_steps_down_and_reports_why() {
    let mut net = pair(81);
    restart(&mut net, [3_600_000, 0]);
    net.until("the other one leads", |net| net.leader() == Some(1));
    net.until("its last attempt", |net| net.sequencer(0).status().difference.is_some());
    let difference = net.sequencer(0).status().difference.expect("it names the difference");
    assert_eq!(difference.position, 0);
    assert!(net.base.exchange(difference.entry).unwrap().request.path.ends_with("/batch"));
    assert_eq!(ask(&mut net, "GET", "/kv/a"), Err("replay-differs".into()));
    let ticket = net.put(1);
    net.until("an answer", |net| net.requests[&ticket].answer.is_some());
    let answer = net.requests[&ticket].answer.clone().unwrap().unwrap();
    assert_eq!(answer.receipt.second, None, "its instance confirms nothing");
}

#[test]
fn sequencers_serve_again_once_operators_accept_the_difference() {
    let mut net = pair(82);
    restart(&mut net, [3_600_000; 2]);
    net.until("both stop", |net| (0..2).all(|id| net.sequencer(id).status().difference.is_some()));
    net.run(5_000);
    assert_eq!(net.leader(), None);
    net.accepted.push(net.sequencer(0).status().difference.unwrap().entry);
    net.programs.iter_mut().for_each(|program| program.ready_at = 0);
    net.run(3_000);
    net.until("a pair", Network::is_settled);
    net.put(net.leader().unwrap());
    net.run(1_000);
    assert_eq!(net.check_promises(), 2);
}

#[test]
fn several_accepted_differences_cost_one_more_restart() {
    let mut net = pair(83);
    net.until("all final", Network::is_settled);
    assert_eq!(ask(&mut net, "PUT", "/kv/b"), Ok(201));
    net.accepted = (0..1_000).map(quorate_types::Index).collect();
    net.logs.clear();
    restart(&mut net, [3_600_000; 2]);
    net.run(60_000);
    let count = |words| net.logs.iter().filter(|note| note.contains(words)).count();
    assert_eq!((count("restarting it"), count("operators accept")), (2, 4), "{:?}", net.logs);
}
