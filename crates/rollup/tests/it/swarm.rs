//! Seeds that draw faults: members die, their link breaks, the base layer stands still, a standby's
//! seals get lost, and clients force requests. `QUORATE_LAYER2_SEEDS=FIRST..END` runs others.

use crate::{
    accusations::accuse,
    base::{Base, SMALL_WINDOW},
    net::Net,
};
use quorate_rollup::{
    member::Fate,
    port::{PeerMessage, SoftAnswer},
    record::RequestId,
    thresholds::Thresholds,
};
use quorate_service::Rng;
use std::panic::catch_unwind;

#[test]
fn a_thousand_plans_of_faults_break_no_promise_and_convict_nobody() {
    let seeds = std::env::var("QUORATE_LAYER2_SEEDS").unwrap_or_else(|_| "0..1000".to_owned());
    let (first, end) = seeds.split_once("..").expect("FIRST..END");
    let seeds = first.parse::<u64>().unwrap()..end.parse().unwrap();
    let failed: Vec<_> =
        seeds.filter(|seed| catch_unwind(|| run(*seed)).is_err()).take(5).collect();
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

/// The leader dies before its disk has a record that the standby sealed.
#[test]
fn a_standby_that_held_on_to_a_record_pairs_again() {
    let mut net = crate::rules::pair(90);
    net.loses = |message| matches!(message, PeerMessage::Ack { .. });
    let (before, ticket) = (net.disk(0).len(), net.put(0));
    net.run(20);
    net.kill(0);
    net.disk(0).truncate(before);
    net.loses = |message| matches!(message, PeerMessage::Copy(_));
    net.boot(0);
    net.run(1_000);
    net.loses = |_| false;
    net.until("a pair again", Net::is_calm);
    let id = RequestId::of(&net.asked[&ticket].request);
    assert!(matches!(net.member(0).fate(&id), Fate::Final(_)));
}

/// Half of the seeds draw thresholds that a few requests cross.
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

/// A pair. For some seeds its table of keys is small, and about to forget the oldest ones.
fn start(seed: u64) -> Net {
    let (is_outside, is_small) = (seed.is_multiple_of(3), seed.is_multiple_of(10));
    let base = if is_small { Base::with_small_window(is_outside) } else { Base::new(is_outside) };
    let mut net = Net::on(seed, base, draw_thresholds(seed));
    net.post_ms_max = 250;
    net.until("a pair", Net::is_calm);
    while is_small && net.member(0).status().soft < SMALL_WINDOW + 4 {
        for _ in 0..4 {
            net.put(net.leader().unwrap());
        }
        net.until("answers", |net| net.asked.values().all(|it| it.answer.is_some()));
        net.until("a pair", Net::is_calm);
        net.asked.clear();
    }
    net
}

fn run(seed: u64) {
    let mut net = start(seed);
    let mut forced = Vec::new();
    for _ in 0..5 {
        let anybody = usize::from(net.rng.below(2) == 1);
        for _ in 0..net.rng.below(3) {
            net.put(net.leader().unwrap_or(anybody));
        }
        let pause = net.rng.below(10);
        net.run(pause);
        fault(&mut net, anybody, &mut forced);
        let longest = if net.rng.below(2) == 0 { 300 } else { 2_500 };
        let pause = net.rng.below(longest);
        net.run(pause);
    }
    heal(&mut net);
    net.until("a pair again", Net::is_calm);
    for path in forced {
        net.until("a forced answer", |net| matches!(net.base_status(&path), 201 | 204));
    }
    // Who got no answer asks again. Every request is final in the end, the void ones too.
    // Behind a full tail a void request waits in memory, and is lost if its holder dies.
    let Thresholds { tail_bytes, tail_records, .. } = draw_thresholds(seed);
    let may_wait = tail_bytes <= 1_000 || tail_records <= 6;
    let is_safe = |it: &SoftAnswer| !may_wait || it.receipt.second.is_some();
    let unanswered =
        net.asked.values().filter(|it| !matches!(&it.answer, Some(Ok(it)) if is_safe(it)));
    let mut again: Vec<_> = unanswered.map(|it| it.request.clone()).collect();
    net.until("an answer for all", |net| {
        let leader = net.leader().unwrap_or(0);
        let tickets: Vec<_> = again.drain(..).map(|it| net.send(leader, it)).collect();
        net.until("a word", |net| tickets.iter().all(|it| net.asked[it].answer.is_some()));
        let asked = tickets.iter().map(|it| &net.asked[it]);
        let refused = asked.filter(|it| matches!(&it.answer, Some(Err(no)) if no.status == 503));
        again.extend(refused.map(|it| it.request.clone()));
        again.is_empty()
    });
    net.until("all final", |net| {
        let mut ids = net.asked.values().map(|it| RequestId::of(&it.request));
        ids.all(|id| matches!(net.member(0).fate(&id), Fate::Final(_))) && net.is_calm()
    });
    net.check_promises();
    for (asked, answer) in net.soft().filter(|(_, it)| it.receipt.second.is_none()) {
        let fate = net.member(0).fate(&answer.id);
        if !matches!(fate, Fate::Final(it) if it.time == answer.receipt.time) {
            let accusations = accuse(&net, &asked.request, answer);
            assert!(accusations.iter().all(|it| it.check(&net.base.policy).is_err()));
        }
    }
    assert_eq!(net.convicted, 0, "{:#?}", net.notes);
}

fn fault(net: &mut Net, member: usize, forced: &mut Vec<String>) {
    let drawn = net.rng.below(8);
    net.notes.push(format!("{} fault {drawn} at s{member}", net.now));
    match drawn {
        0 | 1 if net.runs(member) => net.kill(member),
        0..=2 => {
            net.kill(member);
            net.boot(member);
        }
        3 => {
            net.link_up = !net.link_up;
            net.connect();
        }
        4 => net.base_up = !net.base_up,
        5 => net.loses = |message| matches!(message, PeerMessage::Ack { .. }),
        6 if net.base_up => forced.push(net.force("/kv/forced")),
        _ => heal(net),
    }
}

fn heal(net: &mut Net) {
    net.base_up = true;
    net.loses = |_| false;
    if !std::mem::replace(&mut net.link_up, true) {
        net.connect();
    }
    for member in 0..2 {
        if !net.runs(member) {
            net.boot(member);
        }
    }
}
