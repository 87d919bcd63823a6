//! Tests retries at a sequencer that has read the request's record from the replicas' log.

use crate::{base::TestBase, net::Network, switches::pair_on};
use quorate_rollup::{
    port::SoftAnswer,
    sequencer::RequestStatus,
    thresholds::{INLINE_BYTES_MAX, Thresholds},
};
use quorate_types::{Refusal, Request};

fn ask(net: &mut Network, number: usize, request: Request) -> Result<Box<SoftAnswer>, Refusal> {
    net.until("it leads", |net| net.leader() == Some(number));
    let ticket = net.send(number, request);
    net.until("an answer", |net| net.requests[&ticket].answer.is_some());
    net.requests[&ticket].answer.clone().unwrap()
}

#[test]
fn a_retry_gets_the_first_response_from_a_sequencer_that_was_down() {
    let mut net = pair_on(1, TestBase::new(false), Thresholds::MAX);
    net.kill(1);
    let request = net.request(b"tea".to_vec());
    let first = ask(&mut net, 0, request.clone()).unwrap();
    net.until("it is final", |net| net.sequencer(0).status().settled == 1);
    net.kill(0);
    net.boot(1);
    let retry = ask(&mut net, 1, request).unwrap();
    assert_eq!((&retry.response, retry.receipt.place), (&first.response, 0));
    assert!(matches!(net.sequencer(1).request_status(&retry.id), RequestStatus::Final(_)));
}

#[test]
fn a_large_request_that_the_replicas_executed_themselves_leads_to_their_response() {
    let mut net = pair_on(2, TestBase::new(false), Thresholds::MAX);
    let request = net.request(vec![7; INLINE_BYTES_MAX + 1]);
    net.send(0, request.clone());
    net.run(15);
    net.kill(0);
    net.kill(1);
    for _ in 0..60 {
        net.run(250);
        net.base_status("/.well-known/quorate-layer2/answer/x");
    }
    net.boot(0);
    let refusal = ask(&mut net, 0, request).unwrap_err();
    assert_eq!(refusal.code, "layer2-answered-before");
    assert_eq!(net.base_status(refusal.detail.rsplit(' ').next().unwrap()), 201);
}
