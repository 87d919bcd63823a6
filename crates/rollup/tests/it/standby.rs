//! Rule `standby-checks-seals`: what a standby seals for a Byzantine leader, and how it keeps its
//! promises alone.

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
    layer::{FINALITY_MS, FORCED_MS, Step},
    message::{Batch, SignedStep},
    port::{Input, PeerMessage, Piece},
    record::{Record, RecordRequest},
    thresholds::RECORD_BYTES_MAX,
    units::{LayerTime, Position},
};
use quorate_types::{Digest, UnixMillis, Wire as _};

/// A pair whose standby gets its records from the test, signed with the leader's key.
struct ByzantineLeader {
    net: Network,
    chain: Chain,
}

impl ByzantineLeader {
    fn new() -> Self {
        Self { net: pair(40), chain: empty_chain(false) }
    }

    /// Builds a record as an honest leader would.
    fn record(&mut self, bytes: usize) -> Record {
        let payload = RecordRequest::Inline(self.net.request(vec![1; bytes]));
        Record {
            request: payload,
            time: self.net.base.time,
            deadline: self.net.base.layer.clock + FINALITY_MS,
        }
    }

    fn piece(&mut self, records: &[Record], change: fn(&mut Seal)) -> Piece {
        let (before, mut outcomes) = (self.chain.tip(), Frontier::new());
        let end = records.iter().map(|record| record.deadline.0).min().unwrap();
        let records: Vec<_> = records.iter().map(Record::encode).collect();
        for record in &records {
            outcomes.push(self.chain.push(record.clone(), None).outcome.leaf());
        }
        let mut seal = Seal {
            epoch: self.net.base.layer.term,
            first: before.next.0,
            next: self.chain.tip().next.0,
            chain: self.chain.tip().chain,
            outcomes: outcomes.root(),
            clock: end.saturating_sub(FINALITY_MS),
            end,
            hold: self.chain.record(Position(0)).unwrap().deadline.0,
            synced: true,
        };
        change(&mut seal);
        let signature = key(Role::Client, 0).sign(seal.text(Word::Seal, ORIGIN).as_bytes());
        let forced = Vec::new();
        Piece { before: before.chain, first: before.next, records, forced, seal, signature }
    }

    fn deliver(&mut self, piece: Piece) {
        self.net.handle(1, Input::Message(PeerMessage::Piece(piece)));
        self.net.run(10);
    }

    /// Whether the standby seals these records.
    fn gets_sealed(&mut self, records: &[Record], change: fn(&mut Seal)) -> bool {
        let piece = self.piece(records, change);
        let seal = piece.seal;
        self.deliver(piece);
        self.net.run(240);
        self.net.sealed.get(&(1, seal.epoch, seal.next)) == Some(&seal.chain)
    }

    fn tick(&mut self, count: usize) {
        for _ in 0..count {
            self.net.now += 250;
            self.net.base.post(self.net.now, "step", &SignedStep::anonymous_tick().to_wire());
        }
    }
}

#[test]
fn a_standby_refuses_a_seal_with_any_false_field() {
    let changes: [fn(&mut Seal); 8] = [
        |_| {},
        |seal| seal.end = 0,
        |seal| seal.end += 1,
        |seal| seal.end -= 1,
        |seal| seal.hold = 0,
        |seal| seal.hold += 1,
        |seal| seal.clock = seal.end,
        |seal| seal.outcomes = Digest::ZERO,
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut leader = ByzantineLeader::new();
        let record = leader.record(1);
        assert_eq!(leader.gets_sealed(&[record], change), case == 0, "case {case}");
    }
}

#[test]
fn a_standby_refuses_a_record_with_a_false_deadline_or_an_old_time_and_all_later_ones() {
    let changes: [fn(&mut Record); 5] = [
        |_| {},
        |record| record.deadline = LayerTime(0),
        |record| record.deadline.0 -= 6_100,
        |record| record.deadline.0 += 60_000,
        |record| record.time = UnixMillis(record.time.0 - FINALITY_MS - 100),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut leader = ByzantineLeader::new();
        leader.tick(8);
        let (mut record, later) = (leader.record(1), leader.record(1));
        change(&mut record);
        assert_eq!(leader.gets_sealed(&[record], |_| {}), case == 0, "case {case}");
        leader.net.kill(1);
        leader.net.boot(1);
        leader.net.run(600);
        let sealed = leader.gets_sealed(&[later], |_| {});
        assert!(case == 0 || !sealed, "the record after case {case}");
    }
}

#[test]
fn a_standby_refuses_records_that_fit_in_no_batch() {
    for (sizes, is_sealed) in [
        (vec![1 << 21], true),
        (vec![600_000; 2], false),
        (vec![1; 4_097], false),
        (vec![RECORD_BYTES_MAX], false),
    ] {
        let mut leader = ByzantineLeader::new();
        let records: Vec<_> = sizes.iter().map(|size| leader.record(*size)).collect();
        assert_eq!(leader.gets_sealed(&records, |_| {}), is_sealed, "{} records", sizes.len());
    }
    // If the previous piece was refused, even a small piece is too far from the last seal.
    let mut leader = ByzantineLeader::new();
    let (large, small) = (leader.record(1 << 21), leader.record(1));
    assert!(!leader.gets_sealed(&[large], |seal| seal.hold = 0));
    assert!(!leader.gets_sealed(&[small], |_| {}));
}

#[test]
fn a_standby_refuses_a_deadline_after_a_forced_request_is_due() {
    for (excess, is_sealed) in [(0, true), (1, false)] {
        let mut leader = ByzantineLeader::new();
        leader.net.force("/kv/forced");
        leader.tick(9);
        // Only the standby gets time to learn of the forced request.
        leader.net.run_only(1, 200);
        let due = leader.net.base.layer.waiting[0].due;
        let record = Record { deadline: due + excess, ..leader.record(1) };
        let piece = leader.piece(&[record], |_| {});
        leader.net.handle(1, Input::Message(PeerMessage::Piece(piece.clone())));
        leader.net.run_only(1, 200);
        assert!(due <= leader.net.base.layer.clock + FORCED_MS - 2_000);
        assert_eq!(leader.net.sealed.contains_key(&(1, piece.seal.epoch, 1)), is_sealed);
    }
}

#[test]
fn a_standby_refuses_records_that_do_not_continue_the_base_layer() {
    let mut leader = ByzantineLeader::new();
    leader.net.kill(1);
    leader.net.run(200);
    leader.tick(17);
    // The leader posts one record alone, and shows its next standby another one.
    let (mut other, record) = (ByzantineLeader::new(), leader.record(1));
    other.net.base.layer = leader.net.base.layer.clone();
    let Piece { before, records, seal, signature, .. } = other.piece(&[record], |_| {});
    let batch = Batch { first: 0, before, seal, signatures: vec![(0, signature)], records };
    leader.net.boot(1);
    leader.net.drops = |message| matches!(message, PeerMessage::Consent { .. });
    leader.net.run(300);
    assert_eq!(leader.net.base.post(leader.net.now, "batch", &batch.to_wire()).0.count, 1);
    leader.net.drops = |_| false;
    while leader.net.base.layer.pair.is_none() {
        leader.net.run(1);
    }
    let record = leader.record(2);
    assert!(!leader.gets_sealed(&[record], |_| {}));
}

#[test]
fn a_receipt_says_synced_only_if_both_disks_are() {
    let mut leader = ByzantineLeader::new();
    leader.net.synced[1] = false;
    leader.net.kill(1);
    leader.net.boot(1);
    leader.net.run(1_000);
    leader.net.until("a pair", Network::is_settled);
    let ticket = leader.net.put(0);
    leader.net.until("all final", |net| net.sequencer(1).status().settled == 1);
    let receipt = &leader.net.requests[&ticket].answer.as_ref().unwrap().as_ref().unwrap().receipt;
    assert!(receipt.second.is_some() && !receipt.seal.synced);
    let first = leader.net.disk(0).iter().find_map(|record| match record {
        quorate_rollup::sequencer::WalRecord::Created(piece) => piece.records.first().cloned(),
        _ => None,
    });
    leader.chain.push(first.unwrap(), None);
    let record = leader.record(1);
    assert!(!leader.gets_sealed(&[record], |seal| seal.hold = seal.end));
    assert!(leader.net.logs.last().unwrap().contains("`synced`"), "{:#?}", leader.net.logs);
}

/// Rule `durable-seals`.
#[test]
fn a_standby_that_restarts_posts_what_it_sealed_within_the_notice_period() {
    for restarts in [false, true] {
        let mut leader = ByzantineLeader::new();
        let record = leader.record(1);
        assert!(leader.gets_sealed(&[record], |_| {}));
        // The leader ends the pair, sends the standby nothing more, and keeps its lease.
        let net = &mut leader.net;
        net.kill(0);
        if restarts {
            net.kill(1);
        }
        let notice = net.base.step(net.now, 0, Step::Drop, 0).layer.notice_end;
        if restarts {
            net.boot(1);
        }
        while net.base.layer.next == 0 {
            assert!(net.base.layer.clock < notice - 3_000, "{:#?}", net.logs);
            net.run(100);
            net.base.step(net.now, 0, Step::Tick, net.base.size() - 1);
        }
        assert_eq!(net.base.layer.chain, leader.chain.tip().chain);
    }
}

#[test]
fn a_leader_that_posts_one_record_at_a_time_does_not_make_the_standbys_batch_stale() {
    let mut leader = ByzantineLeader::new();
    for _ in 0..4 {
        let record = leader.record(1);
        assert!(leader.gets_sealed(&[record], |_| {}));
    }
    let net = &mut leader.net;
    net.kill(0);
    let seals = net.disk(1).clone().into_iter().filter_map(|record| match record {
        quorate_rollup::sequencer::WalRecord::Seal(seal, signatures) => Some((seal, signatures)),
        _ => None,
    });
    let batches: Vec<_> = seals
        .map(|(seal, signatures)| {
            let records = leader
                .chain
                .records_between(Position(0), Position(seal.next))
                .map(|record| record.bytes.clone());
            Batch { first: 0, before: Digest::ZERO, seal, signatures, records: records.collect() }
        })
        .collect();
    for (at, executed) in [(0, (0, 1)), (3, (1, 3)), (2, (0, 0))] {
        let answer = net.base.post(net.now, "batch", &batches[at].to_wire()).0;
        assert_eq!((answer.first, answer.count), executed);
    }
    net.until("it has read them", |net| net.sequencer(1).status().settled == 4);
    assert!(net.sequencer(1).quorum_outcome(3).is_some());
}

#[test]
fn a_successor_drops_a_record_that_never_expires() {
    let mut leader = ByzantineLeader::new();
    let records = [u64::MAX / 2, 0]
        .map(|deadline| Record { deadline: LayerTime(deadline), ..leader.record(1) });
    assert!(!leader.gets_sealed(&records, |_| {}));
    let net = &mut leader.net;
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
    let mut leader = ByzantineLeader::new();
    leader.net.base_up = false;
    let term = leader.net.base.layer.term;
    for _ in 0..24 {
        let record = leader.record(1 << 20);
        let piece = leader.piece(&[record], |_| {});
        leader.deliver(piece);
    }
    let sealed = leader.net.sealed.keys().filter(|(by, at, _)| (*by, *at) == (1, term));
    assert_eq!((sealed.count(), leader.net.sequencer(1).status().soft), (20, 24));
}

#[test]
fn a_repeated_piece_is_written_once() {
    let mut leader = ByzantineLeader::new();
    leader.net.base_up = false;
    let record = leader.record(1);
    let piece = leader.piece(&[record], |_| {});
    let before = leader.net.disk(1).len();
    (0..20).for_each(|_| leader.deliver(piece.clone()));
    assert_eq!(leader.net.disk(1).len() - before, 2, "the records and one seal");
}
