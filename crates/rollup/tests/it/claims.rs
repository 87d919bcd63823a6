//! A Byzantine peer that claims to lead.

use crate::{
    base::{ORIGIN, key},
    net::Network,
    rules::pair,
};
use quorate_crypto::Role;
use quorate_proof::receipt::{Seal, Word};
use quorate_rollup::{
    message::Evidence,
    port::{Input, PeerMessage},
    units::Position,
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
