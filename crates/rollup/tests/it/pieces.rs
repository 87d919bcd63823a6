//! Rule `seal-in-pieces`: a tail is sealed again in pieces, so that each batch fits in a request.

use crate::{
    base::{ORIGIN, TestBase, key},
    net::Network,
    rules::pair,
};
use quorate_crypto::Role;
use quorate_proof::receipt::{Seal, Word};
use quorate_rollup::{
    sequencer::{RequestStatus, WalRecord},
    thresholds::{BODY_BYTES_MAX, Thresholds},
};

/// Shows the leader that the replicas are fast enough for a large tail.
fn warm_up(net: &mut Network) {
    write(net, &[1_000_000]);
    net.until("the first batch", Network::is_settled);
}

fn write(net: &mut Network, sizes: &[usize]) {
    let before = net.soft().count();
    for size in sizes {
        let request = net.request(vec![7; *size]);
        net.send(0, request);
    }
    net.run(100);
    assert_eq!(net.soft().count(), before + sizes.len(), "{:#?}", net.logs);
}

/// Asserts that each soft answer is final as it was given, even those of a leader without a pair.
fn check_all(net: &Network) {
    for (_, answer) in net.soft() {
        let RequestStatus::Final(receipt) = net.sequencer(0).request_status(&answer.id) else {
            panic!("not final")
        };
        assert_eq!((receipt.place, receipt.time), (answer.receipt.place, answer.receipt.time));
    }
}

#[test]
fn a_large_tail_becomes_final_after_the_standby_returns() {
    let mut net = pair(30);
    warm_up(&mut net);
    net.kill(1);
    net.until("alone", |net| !net.sequencer(0).status().paired);
    write(&mut net, &[1_000_000, 1_000_000, BODY_BYTES_MAX, 10, 1_000_000, 1_500_000]);
    net.boot(1);
    net.until("all final", Network::is_settled);
    check_all(&net);
}

#[test]
fn a_tail_of_more_records_than_a_batch_holds_becomes_final_after_a_change_of_term() {
    let mut net = pair(31);
    warm_up(&mut net);
    net.kill(1);
    net.until("alone", |net| !net.sequencer(0).status().paired);
    write(&mut net, &[1; 16_400]);
    net.kill(0);
    net.boot(0);
    net.until("all final", |net| net.sequencer(0).status().settled == 16_401);
}

/// Older builds wrote no seal at the standby, and one seal for the whole tail at the leader.
#[test]
fn disks_with_one_seal_for_a_large_tail_recover_an_hour_later() {
    let mut base = TestBase::new(false);
    base.is_old_build = true;
    let mut net = Network::on(32, base, Thresholds::MAX);
    net.until("a pair", Network::is_settled);
    warm_up(&mut net);
    net.base_up = false;
    write(&mut net, &[1_000_000; 12]);
    let last = net.soft().last().unwrap().1.receipt.seal;
    let seal = Seal { first: last.next, ..last };
    let sign =
        |signer| (signer, key(Role::Client, signer).sign(seal.text(Word::Seal, ORIGIN).as_bytes()));
    for number in 0..2 {
        net.kill(number);
        let record = std::mem::take(net.disk(number)).into_iter();
        net.disk(number).extend(record.filter_map(|record| match record {
            WalRecord::Received(piece) | WalRecord::Created(piece) => {
                Some(WalRecord::Created(piece))
            }
            _ => None,
        }));
    }
    net.disk(0).push(WalRecord::Seal(seal, vec![sign(0), sign(1)]));
    net.now += 3_600_000;
    (net.base_up, net.base.is_old_build) = (true, false);
    net.boot(0);
    net.boot(1);
    net.until("the upgrade", |net| net.is_settled() && net.sequencer(1).status().version == 2);
    check_all(&net);
}

#[test]
fn a_piece_that_never_arrives_does_not_multiply_the_later_ones() {
    use quorate_rollup::port::PeerMessage;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    static PIECES: AtomicUsize = AtomicUsize::new(0);
    let mut net = crate::rules::pair(95);
    let first = net.sequencer(0).status().soft;
    assert!(first < 2, "the first new piece is the one that is lost");
    net.drops = |message| {
        let PeerMessage::Piece(piece) = message else { return false };
        assert!(PIECES.fetch_add(1, Relaxed) < 1_000, "the pieces multiply");
        piece.first.0 < 2
    };
    for _ in 0..8 {
        net.put(0);
        net.run(10);
    }
    net.run(500);
    net.drops = |_| false;
    net.until("a pair", crate::net::Network::is_settled);
    assert_eq!(net.soft().count() as u64, first + 8);
}
