//! Tests the rules of layer 2, and the guarantees for clients. `net.rs` has the simulation.

use crate::{base::key, net::Network};
use quorate_crypto::Role;
use quorate_proof::receipt::{Seal, Word};
use quorate_rollup::{
    port::{Input, PeerMessage, Piece},
    record::{Record, RecordRequest, chain_digest},
    sequencer::Role as SequencerRole,
    units::{LayerTime, Position},
};
use quorate_service::drive;
use quorate_types::Digest;

/// Returns a network in which a pair has formed.
pub(crate) fn pair(seed: u64) -> Network {
    let mut net = Network::new(seed);
    net.run(3_000);
    let leader = net.leader().unwrap_or_else(|| panic!("nobody leads: {:#?}", net.logs));
    assert!(net.sequencer(leader).status().paired, "{:#?}", net.logs);
    net
}

#[test]
fn a_soft_answer_comes_at_once_and_is_final_soon_after() {
    let mut net = pair(1);
    let leader = net.leader().unwrap();
    for _ in 0..50 {
        net.put(leader);
        net.run(3);
    }
    net.run(500);
    assert_eq!(net.check_promises(), 50);
    let slowest = net.soft().map(|(client, _)| client.answered_at - client.at).max();
    assert!(slowest < Some(30), "{slowest:?} ms");
}

#[test]
fn an_idle_sequencer_adds_nothing_to_the_log_and_still_keeps_its_promises() {
    let mut net = pair(60);
    let leader = net.leader().unwrap();
    net.put(leader);
    net.run(1_000);
    let before = net.base.size();
    net.run(120_000);
    assert_eq!((net.base.size(), net.leader()), (before, Some(leader)));
    // Another client writes to the log, so the leader reads the layer's state with a tick.
    net.base.order(net.now, drive::request("GET", "/", ""));
    net.run(10_000);
    assert!((before + 2..before + 12).contains(&net.base.size()), "{}", net.base.size() - before);
    for _ in 0..10 {
        net.put(leader);
        net.run(20);
    }
    net.run(1_000);
    assert_eq!(net.check_promises(), 11);
    // Once the base layer has been silent for a while, the leader promises nothing.
    net.base_up = false;
    net.run(12_000);
    let late = net.put(leader);
    net.run(100);
    assert!(matches!(net.requests[&late].answer, Some(Err(_))));
}

/// Rule `newest-state-leads`.
#[test]
fn only_a_sequencer_with_the_newest_certified_state_may_lead() {
    let mut net = pair(2);
    let (old, new) = (net.leader().unwrap(), 1 - net.leader().unwrap());
    net.put(old);
    net.run(500);
    net.kill(new);
    net.run(1_000);
    // The standby falls behind, and then the leader dies.
    for _ in 0..20 {
        net.put(old);
        net.run(5);
    }
    net.run(6_000);
    net.kill(old);
    net.boot(new);
    net.run(4_000);
    assert_eq!(net.leader(), Some(new), "{:#?}", net.logs);
    let status = net.sequencer(new).status();
    assert_eq!(status.soft, 21, "it leads with all that was certified: {:#?}", net.logs);
}

/// Rule `durable-before-answer`.
#[test]
fn a_record_is_durable_before_it_is_answered() {
    for seed in 0..20 {
        let mut net = pair(100 + seed);
        let leader = net.leader().unwrap();
        for _ in 0..30 {
            net.put(leader);
            net.run(1);
        }
        // Both lose power at once. Every answered record is on both disks.
        net.kill(leader);
        net.kill(1 - leader);
        net.run(200);
        net.boot(leader);
        net.boot(1 - leader);
        net.run(6_000);
        assert!(net.soft().count() > 0);
        net.check_promises();
    }
}

/// Rule `health-is-progress`.
#[test]
fn a_standby_that_lags_far_behind_catches_up_and_pairs_again() {
    let mut net = pair(3);
    let (leader, standby) = (net.leader().unwrap(), 1 - net.leader().unwrap());
    net.kill(standby);
    net.run(500);
    for _ in 0..300 {
        net.put(leader);
        net.run(2);
    }
    net.boot(standby);
    net.run(6_000);
    // It lagged far behind, was allowed to catch up, and is the standby again.
    assert_eq!(net.sequencer(standby).status().role, SequencerRole::Following);
    assert_eq!(net.sequencer(standby).status().soft, 300, "{:#?}", net.logs);
    assert!(net.sequencer(leader).status().paired);
}

/// Rule `base-errors-delay-posts`.
#[test]
fn errors_of_the_base_layer_delay_only_posts() {
    let mut net = pair(4);
    let leader = net.leader().unwrap();
    net.base_up = false;
    for _ in 0..100 {
        net.put(leader);
        net.run(20);
    }
    assert_eq!(net.soft().count(), 100, "{:#?}", net.logs);
    net.base_up = true;
    net.run(1_000);
    assert_eq!(net.check_promises(), 100);
}

/// Rule `bounded-tail`.
#[test]
fn intake_stops_before_a_promise_is_at_risk() {
    let mut net = pair(5);
    let leader = net.leader().unwrap();
    net.base_up = false;
    for _ in 0..500 {
        net.put(leader);
        net.run(40);
    }
    // The outage lasts one minute in total.
    net.run(40_000);
    let refused = net.requests.values().filter_map(|client| client.answer.as_ref()?.as_ref().err());
    let refused: Vec<_> = refused.collect();
    assert!(!refused.is_empty());
    assert!(
        refused
            .iter()
            .all(|refusal| refusal.code == "layer2-behind" && refusal.retry_after_s.is_some())
    );
    net.base_up = true;
    net.run(3_000);
    // The layer clock stood still during the outage, so no promise is broken.
    assert!(net.check_promises() > 100);
}

/// Rule `base-decides-after-restart`.
#[test]
fn after_a_restart_the_base_layer_determines_what_was_posted() {
    let mut net = pair(6);
    let leader = net.leader().unwrap();
    for _ in 0..50 {
        net.put(leader);
        net.run(4);
    }
    net.kill(leader);
    net.run(10);
    net.boot(leader);
    net.run(4_000);
    let again = net.leader().unwrap();
    net.put(again);
    net.run(1_000);
    assert!(net.check_promises() >= 40);
}

/// Rule `forced-inclusion`.
#[test]
fn the_base_layer_serves_a_client_that_the_sequencers_ignore() {
    let mut net = pair(8);
    let mut request = drive::request("PUT", "/kv/forced", "now");
    request.fields.push(("idempotency-key".to_owned(), format!("\"{:032}\"", 7)));
    let (reply, _) = net.base.order(net.now, request);
    assert_eq!(reply.status, 202);
    let path = reply.field("location").unwrap().to_owned();
    // An honest leader orders it after its next poll.
    net.run(5_000);
    let (answer, _) = net.base.order(net.now, drive::request("GET", &path, ""));
    assert_eq!(answer.status, 201, "{:?}\n{:#?}", answer, net.logs);
    // Without any sequencer, the replicas execute it themselves.
    net.kill(0);
    net.kill(1);
    let mut request = drive::request("PUT", "/kv/forced", "again");
    request.fields.push(("idempotency-key".to_owned(), format!("\"{:032}\"", 8)));
    let (reply, _) = net.base.order(net.now, request);
    let path = reply.field("location").unwrap().to_owned();
    let mut answers = (0..100).map(|_| {
        net.run(200);
        net.base.order(net.now, drive::request("GET", &path, "")).0.status
    });
    assert!(answers.any(|status| status == 204));
    // Sequencers that return continue after that request.
    net.boot(0);
    net.boot(1);
    net.run(5_000);
    let leader = net.leader().unwrap();
    net.put(leader);
    net.run(500);
    assert_eq!(net.check_promises(), 1);
}

/// Rule `offer-again`.
#[test]
fn requests_that_became_void_are_offered_again() {
    let mut net = pair(9);
    let (old, new) = (net.leader().unwrap(), 1 - net.leader().unwrap());
    net.link_up = false;
    net.connect();
    net.run(700);
    // The leader answers alone, and dies before it has posted.
    net.base_up = false;
    let ticket = net.put(old);
    net.run(20);
    net.kill(old);
    net.base_up = true;
    net.run(8_000);
    assert_eq!(net.leader(), Some(new), "{:#?}", net.logs);
    net.put(new);
    net.run(200);
    net.link_up = true;
    net.boot(old);
    net.run(8_000);
    let client = &net.requests[&ticket];
    let id = quorate_rollup::record::RequestId::of(&client.request);
    let progress = net.sequencer(net.leader().unwrap()).request_status(&id);
    assert!(
        matches!(progress, quorate_rollup::sequencer::RequestStatus::Final(_)),
        "{progress:?} of {:?}\n{:#?}",
        client.answer.is_some(),
        net.logs
    );
}

#[test]
fn a_standby_convicts_a_leader_that_orders_two_records_at_one_position() {
    let mut net = pair(10);
    let (byzantine, standby) = (net.leader().unwrap(), 1 - net.leader().unwrap());
    net.put(byzantine);
    net.run(7);
    let Some(Ok(answer)) = &net.requests[&1].answer else { panic!("{:#?}", net.logs) };
    // The leader seals a second record for the same position.
    let request = drive::request("PUT", "/kv/other", "");
    let (time, deadline) = (answer.receipt.time, LayerTime(answer.receipt.seal.end));
    let record = Record { request: RecordRequest::Inline(request), time, deadline }.encode();
    let chain = chain_digest(&Digest::ZERO, &record);
    let seal = Seal { chain, ..answer.receipt.seal };
    let text = seal.text(Word::Seal, net.base.policy.origin_text());
    let signature = key(Role::Client, u8::try_from(byzantine).unwrap()).sign(text.as_bytes());
    let (before, records, forced) = (Digest::ZERO, vec![record], Vec::new());
    let piece = Piece { before, first: Position(0), records, forced, seal, signature };
    net.handle(standby, Input::Message(PeerMessage::Piece(piece)));
    assert_eq!(net.convicted, 1);
    net.run(5_000);
    assert_eq!(net.leader(), Some(standby), "{:#?}", net.logs);
}

#[test]
fn a_sequencer_that_dies_under_load_breaks_no_promise_and_is_replaced_within_two_seconds() {
    for seed in 0..30 {
        let mut net = pair(1_000 + seed);
        let (old, new) = (net.leader().unwrap(), 1 - net.leader().unwrap());
        for _ in 0..100 {
            net.put(old);
            net.run(seed % 4);
        }
        net.kill(old);
        let died = net.now;
        let unanswered: Vec<_> = net
            .requests
            .values()
            .filter(|sent| sent.answer.is_none())
            .map(|sent| sent.request.clone())
            .collect();
        while net.leader() != Some(new) {
            net.run(20);
            assert!(net.now - died < 2_000, "seed {seed}: {:#?}", net.logs);
        }
        // Clients that got no answer retry, and get one.
        let retries: Vec<_> =
            unanswered.into_iter().map(|request| net.send(new, request)).collect();
        net.put(new);
        net.run(100);
        assert!(net.now - died < 2_100);
        for ticket in retries {
            let answer = &net.requests[&ticket].answer;
            assert!(matches!(answer, Some(Ok(_))), "seed {seed}: {answer:?} {:#?}", net.logs);
        }
        net.run(6_000);
        net.boot(old);
        net.run(6_000);
        net.check_promises();
        assert!(net.soft().count() > 100, "seed {seed}");
    }
}

#[test]
fn a_standby_that_withholds_its_seals_is_dropped() {
    let mut net = pair(11);
    net.drops = |message| matches!(message, PeerMessage::Ack { .. });
    net.put(0);
    net.until("an answer", |net| net.soft().count() == 1 && !net.sequencer(0).status().paired);
    net.drops = |_| false;
    net.put(0);
    net.until("a pair again", Network::is_settled);
    assert_eq!(net.sequencer(0).status().settled, 2);
}

#[test]
fn a_successor_does_not_take_a_forced_request_a_second_time() {
    let mut net = pair(12);
    let path = net.force("/kv/forced");
    while net.sequencer(1).status().soft == 0 {
        net.run(1);
    }
    net.kill(0);
    net.until("its answer", |net| net.base_status(&path) == 201);
    net.boot(0);
    net.until("a pair again", Network::is_settled);
    assert_eq!(net.sequencer(1).status().settled, 1);
}
