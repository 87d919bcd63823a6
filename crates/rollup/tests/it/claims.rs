//! A Byzantine peer that claims to lead, or leaves records that no batch may hold.

use crate::{
    base::{ORIGIN, key},
    net::{Network, empty_chain},
    rules::pair,
};
use quorate_crypto::Role;
use quorate_proof::{
    Frontier,
    receipt::{Seal, Word},
};
use quorate_rollup::{
    chain::Chain,
    layer::FINALITY_MS,
    message::Evidence,
    port::{Input, PeerMessage, Piece},
    record::{Record, RecordRequest},
    units::{LayerTime, Position},
};
use quorate_types::{Digest, Signature, Wire as _};

/// Acts as the stopped peer of `to`, which claims for 30 s to lead in a much later term.
fn claim_later_term(net: &mut Network, to: usize) {
    net.run(2);
    net.handle(to, Input::Link(true));
    for _ in 0..300 {
        let hello = PeerMessage::Hello { term: 1_000, leading: true, next: Position(0) };
        net.handle(to, Input::Message(hello));
        net.run(100);
    }
}

fn sign_as_s0(seal: &Seal) -> Signature {
    key(Role::Client, 0).sign(seal.text(Word::Seal, ORIGIN).as_bytes())
}

/// Returns the next piece of s0. Its records have bodies of this size, and these deadlines or else
/// the usual one.
fn piece(net: &mut Network, chain: &mut Chain, deadlines: &[Option<u64>], bytes: usize) -> Piece {
    let usual = net.base.layer.clock + FINALITY_MS;
    let deadlines: Vec<_> = deadlines.iter().map(|it| it.map_or(usual, LayerTime)).collect();
    let (mut records, mut outcomes, start) = (Vec::new(), Frontier::new(), chain.tip());
    for &deadline in &deadlines {
        let request = RecordRequest::Inline(net.request(vec![1; bytes]));
        let bytes = Record { request, time: net.base.time, deadline }.encode();
        outcomes.push(chain.push(bytes.clone(), None).outcome.leaf());
        records.push(bytes);
    }
    let end = deadlines.iter().min().unwrap().0;
    let seal = Seal {
        epoch: net.base.layer.term,
        first: start.next.0,
        next: chain.tip().next.0,
        chain: chain.tip().chain,
        outcomes: outcomes.root(),
        clock: net.base.layer.clock.0,
        end,
        hold: deadlines[0].0,
        synced: true,
    };
    let (before, first, signature) = (start.chain, start.next, sign_as_s0(&seal));
    Piece { before, first, records, forced: Vec::new(), seal, signature }
}

#[test]
fn a_banned_leader_that_claims_a_later_term_voids_no_receipt() {
    let mut net = pair(1);
    net.base_up = false;
    net.put(0);
    net.run(20);
    net.take_batches();
    let receipt = net.soft().next().unwrap().1.receipt.clone();
    assert!(receipt.second.is_some());
    net.kill(0);
    net.base_up = true;
    let seals = [1, 2].map(|byte| Seal { chain: Digest([byte; 32]), ..receipt.seal });
    let evidence =
        Evidence { sequencer: 0, seals: seals.map(|it| (it, Word::Seal, sign_as_s0(&it))) };
    assert_eq!(net.base.post(net.now, "convict", &evidence.to_wire()).0.skipped, None);
    claim_later_term(&mut net, 1);
    assert_eq!(net.check_promises(), 1);
}

#[test]
fn a_standby_that_claims_a_later_term_does_not_depose_the_leader() {
    let mut net = pair(2);
    net.kill(1);
    claim_later_term(&mut net, 0);
    assert_eq!(net.leader(), Some(0));
}

#[test]
fn a_successor_drops_a_record_that_never_expires() {
    let mut net = pair(3);
    let piece = piece(&mut net, &mut empty_chain(false), &[Some(u64::MAX / 2), Some(0)], 1);
    net.handle(1, Input::Message(PeerMessage::Piece(piece)));
    net.kill(0);
    net.run(30_000);
    net.boot(0);
    net.until("a pair", Network::is_settled);
    assert!(net.logs.iter().any(|line| line.contains("dropped: a deadline is too far away")));
    net.put(1);
    net.run(1_000);
    assert_eq!(net.check_promises(), 1);
}

#[test]
fn a_standby_seals_no_more_than_the_replicas_can_execute_in_time() {
    let mut net = pair(5);
    net.base_up = false;
    let (mut chain, term) = (empty_chain(false), net.base.layer.term);
    for _ in 0..24 {
        let piece = piece(&mut net, &mut chain, &[None], 1 << 20);
        net.handle(1, Input::Message(PeerMessage::Piece(piece)));
        net.run(10);
    }
    let sealed = net.sealed.keys().filter(|(by, at, _)| (*by, *at) == (1, term));
    assert_eq!((sealed.count(), net.sequencer(1).status().soft), (20, 24));
}

#[test]
fn a_repeated_piece_is_written_once() {
    let mut net = pair(4);
    net.base_up = false;
    let piece = piece(&mut net, &mut empty_chain(false), &[None], 1);
    let before = net.disk(1).len();
    for _ in 0..20 {
        net.handle(1, Input::Message(PeerMessage::Piece(piece.clone())));
        net.run(10);
    }
    assert_eq!(net.disk(1).len() - before, 2, "the records and one seal");
}
