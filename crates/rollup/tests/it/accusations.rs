//! A client can convict a Byzantine sequencer, which cannot get an honest one convicted.

use crate::{
    base::{ORIGIN, TestBase, key},
    net::{Network, empty_chain, exchange},
    rules::pair,
    switches::pair_on,
};
use bytes::Bytes;
use quorate_crypto::Role;
use quorate_proof::{
    receipt::{Seal, Word, outcome_of},
    tree::root_from_path,
};
use quorate_rollup::{
    accusation::{Accusation, AccusationError, Contradiction, OrderProof, Statement},
    layer::FINALITY_MS,
    message::Batch,
    port::{Input, PeerMessage, Piece, SoftAnswer},
    record::{Record, RecordRequest, chain_digest},
    sequencer::Role as SequencerRole,
    thresholds::Thresholds,
    units::{LayerTime, Position},
};
use quorate_service::drive;
use quorate_types::{Digest, Index, Request, Signature, UnixMillis, Wire as _};

fn statements(net: &Network, request: &Request, answer: &SoftAnswer) -> Vec<(u8, Statement)> {
    let (sent, received) = exchange(request, answer);
    Statement::from_answer(&net.base.policy, &sent, &received).unwrap()
}

/// Builds the accusations that a client would, from its answer and the quorum's outcome.
pub(crate) fn accuse(net: &Network, request: &Request, answer: &SoftAnswer) -> Vec<Accusation> {
    let Some(quorum) = net.sequencer(1).quorum_outcome(answer.receipt.place) else {
        return Vec::new();
    };
    let batch = net.base.batch(&quorum.batch);
    let accuse = |(sequencer, statement)| {
        let order = OrderProof::from_batch(&batch, sequencer, &statement, &net.base.policy);
        Accusation {
            sequencer,
            statement,
            contradiction: Contradiction::Quorum(quorum.clone(), order),
        }
    };
    statements(net, request, answer).into_iter().map(accuse).collect()
}

fn signed(seal: &Seal, kind: Word) -> Signature {
    key(Role::Client, 0).sign(seal.text(kind, ORIGIN).as_bytes())
}

/// Returns a pair that s0 leads, and an answer from the middle of a batch.
fn answered() -> (Network, Request, SoftAnswer) {
    let mut net = pair(20);
    net.base_up = false;
    for _ in 0..4 {
        net.put(0);
        net.run(20);
    }
    net.base_up = true;
    net.run(1_000);
    let (request, answer) =
        net.soft().nth(1).map(|(sent, answer)| (sent.request.clone(), answer.clone())).unwrap();
    (net, request, answer)
}

/// Changes an answer's status, and signs the result as s0's promise.
fn falsified(net: &Network, request: &Request, mut answer: SoftAnswer) -> SoftAnswer {
    answer.response.status = 403;
    let (sent, received) = exchange(request, &answer);
    let receipt = &mut answer.receipt;
    let at = (receipt.place, receipt.time, receipt.salt);
    let leaf = outcome_of(&net.base.policy, (&sent, &received), at).unwrap().0.leaf();
    let Seal { first, next, .. } = receipt.seal;
    receipt.seal.outcomes =
        root_from_path(&leaf, at.0 - first, next - first, &receipt.path).unwrap();
    (receipt.promise.1, receipt.second) = (signed(&receipt.seal, Word::Promise), None);
    answer
}

#[test]
fn a_false_answer_convicts_if_its_term_or_order_matches_and_a_void_one_does_not() {
    let (net, request, answer) = answered();
    let check = |answer: &SoftAnswer| accuse(&net, &request, answer)[0].check(&net.base.policy);
    assert_eq!(check(&answer), Err(AccusationError::SameOutcome));
    let Seal { epoch: term, chain, .. } = answer.receipt.seal;
    for (term, chain, verdict) in [
        (term, chain, Ok(())),
        (term, Digest::ZERO, Ok(())),
        (term - 1, chain, Ok(())),
        (term - 1, Digest::ZERO, Err(AccusationError::OrderUnproven)),
    ] {
        let mut answer = answer.clone();
        answer.receipt.seal = Seal { epoch: term, chain, ..answer.receipt.seal };
        assert_eq!(check(&falsified(&net, &request, answer)), verdict);
    }
}

#[test]
fn an_accusation_with_any_changed_byte_convicts_nobody() {
    let (net, request, answer) = answered();
    let bytes = accuse(&net, &request, &falsified(&net, &request, answer))[0].to_wire();
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        let changed = Accusation::from_wire(&changed, usize::MAX);
        assert!(
            !changed.is_ok_and(|accusation| accusation.check(&net.base.policy).is_ok()),
            "byte {at}"
        );
    }
}

/// Rule `equivocation-bans`.
#[test]
fn two_receipts_for_one_position_end_the_lease() {
    let (mut net, request, answer) = answered();
    let against = |other: SoftAnswer| {
        let (sequencer, statement) = statements(&net, &request, &answer).remove(0);
        let contradiction = Contradiction::Own(statements(&net, &request, &other).remove(0).1);
        Accusation { sequencer, statement, contradiction }
    };
    let mut later = answer.clone();
    later.receipt.seal.epoch += 1;
    let later = against(falsified(&net, &request, later));
    let (same, conflicting) =
        (against(answer.clone()), against(falsified(&net, &request, answer.clone())));
    for (accusation, verdict) in [
        (same, Err(AccusationError::SameOutcome)),
        (later, Err(AccusationError::Unrelated)),
        (conflicting, Ok(())),
    ] {
        assert_eq!(accusation.check(&net.base.policy), verdict);
        let (reply, _) = net.base.post(net.now, "convict", &accusation.to_wire());
        assert_eq!(reply.layer.leader.is_none(), verdict.is_ok());
    }
    net.until("the standby leads", |net| net.leader() == Some(1));
}

/// Builds the leader's message with the first record of a chain, and the matching outcome.
fn piece_of(term: u64, record: &Record, forced: Option<(Index, Request)>) -> Input {
    let mut chain = empty_chain(false);
    let outcomes = chain.push(record.encode(), forced.clone()).outcome.leaf();
    let records = vec![record.encode()];
    let (clock, end) = (record.deadline.0 - FINALITY_MS, record.deadline.0);
    let seal = Seal { outcomes, clock, end, hold: end, ..seal_of(term, &records) };
    let (forced, signature) = (forced.into_iter().collect(), signed(&seal, Word::Seal));
    let before = Digest::ZERO;
    let first = Position(0);
    Input::Message(PeerMessage::Piece(Piece { before, first, records, forced, seal, signature }))
}

fn seal_of(term: u64, records: &[Bytes]) -> Seal {
    let chain = records.iter().fold(Digest::ZERO, |chain, record| chain_digest(&chain, record));
    let (next, outcomes, end) = (records.len() as u64, Digest::ZERO, u64::MAX);
    Seal { epoch: term, first: 0, next, chain, outcomes, clock: 0, end, hold: end, synced: true }
}

#[test]
fn a_standby_seals_nothing_that_could_convict_it_later() {
    let request = drive::request("PUT", "/kv/a", "invented");
    for case in ["honest", "term", "time", "no such request", "other text"] {
        let mut net = pair(21);
        let entry = Index(net.base.size());
        if case == "other text" {
            net.force("/kv/a");
        }
        let term = net.sequencer(0).status().term + u64::from(case == "term");
        let time = UnixMillis(net.base.time.0 + if case == "time" { 60_000 } else { 0 });
        let forced = case.contains(' ').then(|| (entry, request.clone()));
        let payload = if forced.is_some() {
            RecordRequest::Forced(entry)
        } else {
            RecordRequest::Inline(request.clone())
        };
        let record =
            Record { request: payload, time, deadline: net.base.layer.clock + FINALITY_MS };
        for _ in 0..3 {
            net.handle(1, piece_of(term, &record, forced.clone()));
            net.run(60);
        }
        let chain = chain_digest(&Digest::ZERO, &record.encode());
        assert_eq!(net.sealed.get(&(1, term, 1)) == Some(&chain), case == "honest", "{case}");
    }
}

/// Rule `total-derivation`.
#[test]
fn a_sequencer_that_posts_garbage_does_not_block_its_successor() {
    let base = TestBase::with_line("# quorate-layer2-rules/1\n");
    follow_garbage(pair_on(22, base, Thresholds::MAX), true);
    follow_garbage(pair(22), false);
}

/// Only version 1 executes a batch that names requests which do not wait.
fn follow_garbage(mut net: Network, names_others: bool) {
    net.kill(1);
    net.run(500);
    let term = net.sequencer(0).status().term;
    net.kill(0);
    for _ in 0..20 {
        net.run(250);
        net.base.post(net.now, "step", b"");
    }
    let (entry, now) = (Index(net.base.size()), net.base.time.0);
    net.force("/kv/a");
    let record = |payload, time| {
        Record { request: payload, time: UnixMillis(time), deadline: LayerTime::MAX }.encode()
    };
    let mut records = vec![Bytes::from_static(b"garbage")];
    let entries = [entry, entry, Index(0), Index(1), Index(u64::MAX)];
    let entries = entries.into_iter().take(if names_others { 5 } else { 1 });
    records.extend(entries.map(|entry| record(RecordRequest::Forced(entry), now)));
    records.extend(
        [0, u64::MAX]
            .map(|at| record(RecordRequest::Inline(drive::request("PUT", "/kv/b", "")), at)),
    );
    let (seal, count) = (seal_of(term, &records), records.len() as u64);
    let signatures = vec![(0, signed(&seal, Word::Seal))];
    let batch = Batch { first: 0, before: Digest::ZERO, seal, signatures, records };
    assert_eq!(net.base.post(net.now, "batch", &batch.to_wire()).0.count, count);
    for settled in [count + 1, count + 2] {
        net.boot(1);
        net.until("it leads", |net| net.sequencer(1).status().role == SequencerRole::Leading);
        net.put(1);
        net.until("it is final", |net| net.sequencer(1).status().settled == settled);
        net.kill(1);
    }
}
