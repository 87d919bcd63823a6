//! Tests forced requests. Replicas order ticks only while some wait (rule `tick-while-forced`).

use crate::{
    base::{ORIGIN, TestBase, key},
    switches::pair_on,
};
use quorate_crypto::Role;
use quorate_proof::receipt::{Seal, Word};
use quorate_rollup::{
    layer::{FORCED_MS, SkipReason},
    message::Batch,
    record::{Record, RecordRequest, chain_digest},
    thresholds::Thresholds,
    ticker::{Ticker, tick},
};
use quorate_service::drive;
use quorate_types::{Digest, Index, ReplicaId, Salt, Wire as _};
use std::ops::Range;

/// Runs the tickers of some replicas, which have just started.
fn run(base: &mut TestBase, replicas: Range<u16>, times: Range<u64>) {
    let mut tickers: Vec<_> = replicas.map(|id| (Ticker::new(ReplicaId(id)), 0)).collect();
    for now in times.step_by(10) {
        for (ticker, at) in tickers.iter_mut().filter(|(_, at)| *at <= now) {
            if ticker.is_due(now, base.size(), |entry| base.exchange(entry)) {
                base.order(now, tick(Salt([0; 16])));
            }
            *at = now + ticker.pause_ms();
        }
    }
}

#[test]
fn a_forced_request_is_executed_with_no_sequencer_and_no_client_asking() {
    for (replicas, asked_between, within) in
        [(0..4, 0, 1_000), (1..4, 100, 4_000), (2..4, 0, 4_000)]
    {
        let mut base = TestBase::new(false);
        run(&mut base, replicas.clone(), 0..5_000);
        assert_eq!(base.size(), 1, "an idle chain gets no tick");
        base.order(5_000, drive::request("PUT", "/kv/a", "forced"));
        for _ in 0..asked_between {
            base.order(5_000, drive::request("GET", "/.well-known/quorate-layer2/answer/0", ""));
        }
        let end = 5_000 + FORCED_MS + within;
        run(&mut base, replicas.clone(), 5_000..end);
        let size = base.size();
        assert!(base.state.get("a").is_some(), "{replicas:?} after {size} entries");
        assert!(size < asked_between + 70, "{size} entries");
        run(&mut base, replicas, end..end + 5_000);
        assert_eq!(base.size(), size);
    }
}

#[test]
fn ticks_that_get_no_answer_become_rare() {
    let mut ticker = Ticker::new(ReplicaId(0));
    let ticks = (0..600_000).step_by(50).filter(|now| ticker.is_due(*now, 100, |_| None));
    assert!((10..50).contains(&ticks.count()));
}

#[test]
fn a_batch_may_name_only_waiting_requests_and_each_once() {
    let mut net = pair_on(1, TestBase::new(false), Thresholds::MAX);
    let (other, waiting) = (Index(1), Index(net.base.size()));
    net.force("/kv/a");
    let (layer, time) = (net.base.layer.clone(), net.base.time);
    let mut post = |entries: &[Index]| {
        let deadline = layer.clock + FORCED_MS;
        let record = |entry| Record { request: RecordRequest::Forced(entry), time, deadline };
        let records: Vec<_> = entries.iter().map(|entry| record(*entry).encode()).collect();
        let seal = Seal {
            epoch: layer.term,
            first: 0,
            next: records.len() as u64,
            chain: records.iter().fold(layer.chain, |chain, bytes| chain_digest(&chain, bytes)),
            outcomes: Digest::ZERO,
            clock: layer.clock.0,
            end: deadline.0,
            hold: deadline.0,
            synced: true,
        };
        let sign = |id| (id, key(Role::Client, id).sign(seal.text(Word::Seal, ORIGIN).as_bytes()));
        let signatures = [0, 1].map(sign).into();
        let batch = Batch { first: 0, before: layer.chain, seal, signatures, records };
        net.base.post(net.now, "batch", &batch.to_wire()).0.skipped
    };
    assert_eq!([post(&[other]), post(&[waiting, waiting])], [Some(SkipReason::Conflict); 2]);
    assert_eq!(post(&[waiting]), None);
}
