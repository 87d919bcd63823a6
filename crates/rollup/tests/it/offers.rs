//! Requests that are offered again pass the admission of clients' requests, and expire.

use crate::{base::signed, net::Net, rules::pair};
use quorate_rollup::{
    member::Fate,
    port::{Input, PeerMessage},
    record::RequestId,
    thresholds::BODY_BYTES_MAX,
};
use quorate_types::{Request, UnixMillis};

#[test]
fn a_leader_orders_no_offer_that_it_would_refuse_a_client() {
    let mut net = pair(70);
    let (now, valid) = (net.base.time, net.request(vec![1]));
    let offers = vec![
        net.request(vec![1; BODY_BYTES_MAX + 1]),
        Request { path: "/".repeat(9 << 20), ..net.request(vec![1]) },
        signed(net.request(vec![1]), 7, UnixMillis(now.0 - 400_000)),
        Request { body: "changed".into(), ..signed(net.request(vec![1]), 7, now) },
        valid.clone(),
    ];
    net.handle(0, Input::Heard(PeerMessage::Offer(offers)));
    net.until("all final", Net::is_calm);
    assert_eq!(net.member(0).status().soft, 1);
    assert!(matches!(net.member(0).fate(&RequestId::of(&valid)), Fate::Final(_)));
}

#[test]
fn an_offer_waits_while_the_replicas_are_behind() {
    let mut net = pair(71);
    net.base_up = false;
    net.run(10_000);
    let offer = PeerMessage::Offer(vec![net.request(vec![1])]);
    net.handle(0, Input::Heard(offer));
    net.run(1_000);
    assert_eq!(net.member(0).status().soft, 0);
    net.base_up = true;
    net.until("it is final", |net| net.member(0).status().settled == 1);
}

#[test]
fn an_unsigned_offer_expires_after_a_window_and_a_signed_one_with_its_signature() {
    for (away_s, expected) in [(8, [true, true]), (30, [false, true]), (320, [false, false])] {
        let mut net = pair(72);
        net.loses = |message| matches!(message, PeerMessage::Copy(_));
        let requests = [net.request(vec![1]), signed(net.request(vec![1]), 7, net.base.time)];
        requests.iter().for_each(|request| _ = net.send(0, request.clone()));
        net.run(50);
        net.kill(0);
        net.loses = |_| false;
        for _ in 0..away_s.min(30) * 5 {
            net.put(1);
            net.run(200);
        }
        net.run((away_s - away_s.min(30)) * 1_000);
        net.boot(0);
        net.run(1_000);
        net.until("a pair", Net::is_calm);
        let is_final = |it| matches!(net.member(1).fate(&RequestId::of(it)), Fate::Final(_));
        assert_eq!(requests.each_ref().map(is_final), expected, "after {away_s} s");
    }
}
