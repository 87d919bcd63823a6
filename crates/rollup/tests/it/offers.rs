//! Rule `offers-pass-admission`: offered requests are admitted like clients' requests, and expire.

use crate::{base::signed, net::Network, rules::pair};
use quorate_rollup::{
    port::{Input, PeerMessage},
    record::RequestId,
    sequencer::RequestStatus,
    thresholds::BODY_BYTES_MAX,
};
use quorate_types::{Request, UnixMillis};

#[test]
fn a_leader_refuses_an_offer_that_it_would_refuse_from_a_client() {
    let mut net = pair(70);
    let (now, valid) = (net.base.time, net.request(vec![1]));
    let offers = vec![
        net.request(vec![1; BODY_BYTES_MAX + 1]),
        Request { path: "/".repeat(9 << 20), ..net.request(vec![1]) },
        signed(net.request(vec![1]), 7, UnixMillis(now.0 - 400_000)),
        Request { body: "changed".into(), ..signed(net.request(vec![1]), 7, now) },
        valid.clone(),
    ];
    net.handle(0, Input::Message(PeerMessage::Offer(offers)));
    net.until("all final", Network::is_settled);
    assert_eq!(net.sequencer(0).status().soft, 1);
    assert!(matches!(
        net.sequencer(0).request_status(&RequestId::of(&valid)),
        RequestStatus::Final(_)
    ));
}

#[test]
fn an_offer_waits_while_the_replicas_are_behind() {
    let mut net = pair(71);
    net.base_up = false;
    net.run(10_000);
    let offer = PeerMessage::Offer(vec![net.request(vec![1])]);
    net.handle(0, Input::Message(offer));
    net.run(1_000);
    assert_eq!(net.sequencer(0).status().soft, 0);
    net.base_up = true;
    net.until("it is final", |net| net.sequencer(0).status().settled == 1);
}

#[test]
fn an_unsigned_offer_expires_after_a_window_and_a_signed_one_with_its_signature() {
    for (away_s, expected) in [(8, [true, true]), (30, [false, true]), (320, [false, false])] {
        let mut net = pair(72);
        net.drops = |message| matches!(message, PeerMessage::Piece(_));
        let requests = [net.request(vec![1]), signed(net.request(vec![1]), 7, net.base.time)];
        requests.iter().for_each(|request| _ = net.send(0, request.clone()));
        net.run(50);
        net.kill(0);
        net.drops = |_| false;
        for _ in 0..away_s.min(30) * 5 {
            net.put(1);
            net.run(200);
        }
        net.run((away_s - away_s.min(30)) * 1_000);
        net.boot(0);
        net.run(1_000);
        net.until("a pair", Network::is_settled);
        let is_final = |request| {
            matches!(
                net.sequencer(1).request_status(&RequestId::of(request)),
                RequestStatus::Final(_)
            )
        };
        assert_eq!(requests.each_ref().map(is_final), expected, "after {away_s} s");
    }
}
