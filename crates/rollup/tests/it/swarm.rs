//! Injects random faults: sequencers die, their link breaks, the base layer stalls, a standby's
//! seals are lost, and clients force requests. `QUORATE_LAYER2_SEEDS=FIRST..END` selects seeds.

use crate::{
    accusations::accuse,
    base::{SMALL_WINDOW, TestBase},
    net::Network,
};
use quorate_rollup::{
    port::{PeerMessage, SoftAnswer},
    record::RequestId,
    sequencer::RequestStatus,
    thresholds::Thresholds,
};
use quorate_service::Rng;
use std::panic::catch_unwind;

#[test]
fn a_thousand_fault_plans_break_no_promise_and_convict_nobody() {
    let seeds = std::env::var("QUORATE_LAYER2_SEEDS").unwrap_or_else(|_| "0..1000".to_owned());
    let (first, end) = seeds.split_once("..").expect("FIRST..END");
    let seeds = first.parse::<u64>().unwrap()..end.parse().unwrap();
    let failed: Vec<_> =
        seeds.filter(|seed| catch_unwind(|| run(*seed)).is_err()).take(5).collect();
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

/// The leader dies before its disk has a record that the standby sealed.
#[test]
fn a_standby_that_kept_a_record_which_the_leader_lost_pairs_again() {
    let mut net = crate::rules::pair(90);
    net.drops = |message| matches!(message, PeerMessage::Ack { .. });
    let (before, ticket) = (net.disk(0).len(), net.put(0));
    net.run(20);
    net.kill(0);
    net.disk(0).truncate(before);
    net.drops = |message| matches!(message, PeerMessage::Piece(_));
    net.boot(0);
    net.run(1_000);
    net.drops = |_| false;
    net.until("a pair again", Network::is_settled);
    let id = RequestId::of(&net.requests[&ticket].request);
    assert!(matches!(net.sequencer(0).request_status(&id), RequestStatus::Final(_)));
}

/// Half of the seeds draw thresholds that a few requests exceed.
fn draw_thresholds(seed: u64) -> Thresholds {
    let mut rng = Rng::new(quorate_proof::sha256(&seed.to_be_bytes()));
    let mut draw = |small: u64, usual: u64| match seed % 4 >= 2 && rng.below(2) == 0 {
        true => 1 + rng.below(small),
        false => usual,
    };
    let usual = Thresholds::MAX;
    Thresholds {
        checkpoint_bytes: draw(600, usual.checkpoint_bytes),
        checkpoint_records: draw(4, usual.checkpoint_records),
        piece_bytes: draw(400, usual.piece_bytes),
        piece_records: draw(2, usual.piece_records),
        batch_bytes: draw(600, usual.batch_bytes),
        tail_bytes: draw(1_000, usual.tail_bytes),
        tail_records: draw(6, usual.tail_records),
        answers_kept: draw(8, usual.answers_kept),
        ..usual
    }
}

/// Returns a pair. For some seeds its key table is small, and about to forget the oldest keys.
fn start(seed: u64) -> Network {
    let (is_program, is_small) = (seed.is_multiple_of(3), seed.is_multiple_of(10));
    let base = match seed % 9 {
        _ if is_small => TestBase::with_small_window(is_program),
        6 => TestBase::with_checkpoints(2 + seed % 4),
        _ => TestBase::new(is_program),
    };
    let mut net = Network::on(seed, base, draw_thresholds(seed));
    net.post_ms_max = 250;
    net.until("a pair", Network::is_settled);
    while is_small && net.sequencer(0).status().soft < SMALL_WINDOW + 4 {
        for _ in 0..4 {
            net.put(net.leader().unwrap());
        }
        net.until("answers", |net| net.requests.values().all(|sent| sent.answer.is_some()));
        net.until("a pair", Network::is_settled);
        net.requests.clear();
    }
    net
}

fn run(seed: u64) {
    let mut net = start(seed);
    let mut forced = Vec::new();
    for _ in 0..5 {
        let victim = usize::from(net.rng.below(2) == 1);
        for _ in 0..net.rng.below(3) {
            net.put(net.leader().unwrap_or(victim));
        }
        let pause = net.rng.below(10);
        net.run(pause);
        inject_fault(&mut net, victim, &mut forced);
        let longest = if net.rng.below(2) == 0 { 300 } else { 2_500 };
        let pause = net.rng.below(longest);
        net.run(pause);
    }
    heal(&mut net);
    net.until("a pair again", Network::is_settled);
    for path in forced {
        net.until("a forced answer", |net| matches!(net.base_status(&path), 201 | 204));
    }
    // Clients without an answer retry. In the end every request is final, even the void ones. While
    // the tail is full, a void request waits in memory, and is lost if its sequencer dies.
    let Thresholds { tail_bytes, tail_records, .. } = draw_thresholds(seed);
    let may_wait = tail_bytes <= 1_000 || tail_records <= 6;
    let is_safe = |answer: &SoftAnswer| !may_wait || answer.receipt.second.is_some();
    let unanswered = net
        .requests
        .values()
        .filter(|sent| !matches!(&sent.answer, Some(Ok(answer)) if is_safe(answer)));
    let mut retries: Vec<_> = unanswered.map(|sent| sent.request.clone()).collect();
    net.until("an answer for all", |net| {
        let leader = net.leader().unwrap_or(0);
        let tickets: Vec<_> = retries.drain(..).map(|request| net.send(leader, request)).collect();
        net.until("a response to each retry", |net| {
            tickets.iter().all(|ticket| net.requests[ticket].answer.is_some())
        });
        let client = tickets.iter().map(|ticket| &net.requests[ticket]);
        let refused = client
            .filter(|sent| matches!(&sent.answer, Some(Err(refusal)) if refusal.status == 503));
        retries.extend(refused.map(|sent| sent.request.clone()));
        retries.is_empty()
    });
    net.until("all final", |net| {
        let mut ids = net.requests.values().map(|sent| RequestId::of(&sent.request));
        ids.all(|id| matches!(net.sequencer(0).request_status(&id), RequestStatus::Final(_)))
            && net.is_settled()
    });
    net.check_promises();
    for (client, answer) in net.soft().filter(|(_, answer)| answer.receipt.second.is_none()) {
        let progress = net.sequencer(0).request_status(&answer.id);
        if !matches!(progress, RequestStatus::Final(receipt) if receipt.time == answer.receipt.time)
        {
            let accusations = accuse(&net, &client.request, answer);
            assert!(
                accusations.iter().all(|accusation| accusation.check(&net.base.policy).is_err())
            );
        }
    }
    assert_eq!(net.convicted, 0, "{:#?}", net.logs);
}

fn inject_fault(net: &mut Network, sequencer: usize, forced: &mut Vec<String>) {
    let drawn = net.rng.below(8);
    net.logs.push(format!("{} fault {drawn} at s{sequencer}", net.now));
    match drawn {
        0 | 1 if net.is_running(sequencer) => net.kill(sequencer),
        0..=2 => {
            net.kill(sequencer);
            net.boot(sequencer);
        }
        3 => {
            net.link_up = !net.link_up;
            net.connect();
        }
        4 => net.base_up = !net.base_up,
        5 => net.drops = |message| matches!(message, PeerMessage::Ack { .. }),
        6 if net.base_up => forced.push(net.force("/kv/forced")),
        _ => heal(net),
    }
}

fn heal(net: &mut Network) {
    net.base_up = true;
    net.drops = |_| false;
    if !std::mem::replace(&mut net.link_up, true) {
        net.connect();
    }
    for sequencer in 0..2 {
        if !net.is_running(sequencer) {
            net.boot(sequencer);
        }
    }
}
