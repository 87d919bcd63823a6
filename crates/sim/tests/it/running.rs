//! Negative controls for the checks that are applied during a run.

use bytes::Bytes;
use quorate_proof::{Frontier, leaf_hash};
use quorate_replica::{Signatures, Snapshot};
use quorate_service::State;
use quorate_sim::{
    Check, Plan, Violation,
    checks::{
        bounds::{self, Peaks},
        check::{RunRecord, compare_states},
        reference_log::ReferenceLog,
    },
    record,
};
use quorate_types::{
    Digest, Epoch, Head, Index, LogItem, QueueUsage, Slot, StableCertificate, StateRecord,
    UnixMillis,
};
use std::sync::Arc;

/// Returns the record of a calm run.
fn calm() -> RunRecord {
    let (outcome, trace) = record(Plan::calm(1, 4));
    assert_eq!(outcome.failures, []);
    trace
}

/// Returns a reference log that knows the clients' requests.
fn reference_log(trace: &RunRecord) -> ReferenceLog {
    let mut reference_log = ReferenceLog::new(trace.tuning);
    trace.history.iter().for_each(|operation| reference_log.add_request(operation));
    reference_log
}

fn append(reference_log: &mut ReferenceLog, from: u64, items: &[LogItem]) -> Result<(), Violation> {
    reference_log.check_append(Index(from), items, [].iter())
}

/// Changes the log of a calm run, and returns the check that fails.
fn failing_check(change: impl FnOnce(&mut Vec<LogItem>)) -> Check {
    let trace = calm();
    let mut log = trace.logs[0].clone();
    change(&mut log);
    append(&mut reference_log(&trace), 0, &log).expect_err("the change must be noticed").check
}

fn first_put(log: &[LogItem]) -> usize {
    let put = |item: &LogItem| item.exchange.as_ref().is_some_and(|it| it.request.method == "PUT");
    log.iter().position(put).expect("a run has a write")
}

#[test]
fn correct_replicas_must_append_the_same_entries() {
    let trace = calm();
    let (mut reference_log, log) = (reference_log(&trace), &trace.logs[0]);
    assert_eq!(append(&mut reference_log, 0, log), Ok(()));
    assert_eq!(append(&mut reference_log, 0, &log[..3]), Ok(()), "a lagging replica");
    assert_eq!(append(&mut reference_log, 2, &log[2..]), Ok(()), "again, after truncation");
    let violation = append(&mut reference_log, 1, &log[2..3]).unwrap_err();
    assert_eq!(violation.check, Check::Agreement);
    let violation = append(&mut reference_log, log.len() as u64 + 1, &log[2..3]).unwrap_err();
    assert_eq!(violation.check, Check::Agreement, "a gap");
}

#[test]
fn an_item_is_checked_when_it_is_appended() {
    let changed = failing_check(|log| {
        let at = first_put(log);
        let exchange = log[at].exchange.as_mut().unwrap();
        Arc::make_mut(&mut exchange.request).body = Bytes::from_static(b"other");
    });
    assert_eq!(changed, Check::Validity);
    let answered = failing_check(|log| {
        let at = first_put(log);
        log[at].exchange.as_mut().unwrap().response.status = 418;
    });
    assert_eq!(answered, Check::Execution);
    let repeated = failing_check(|log| {
        let item = log[first_put(log)].clone();
        log.push(item);
    });
    assert_eq!(repeated, Check::AtMostOnce);
    let trace = calm();
    let unasked = append(&mut ReferenceLog::new(trace.tuning), 0, &trace.logs[0]).unwrap_err();
    assert_eq!(unasked.check, Check::Validity);
}

fn certificate(head: Head, slot: u64) -> StableCertificate {
    let (digest, slot) = (Digest([0; 32]), Slot(slot));
    let (next_index, epoch, time) = (Index(head.size), Epoch(0), UnixMillis(1));
    let (service, replay, engine) = (digest, digest, digest);
    let record = StateRecord { slot, next_index, epoch, time, service, replay, engine };
    let (cosignatures, last_entry, path) = (Vec::new(), String::new(), Vec::new());
    StableCertificate { head, cosignatures, last_entry, path, record }
}

#[test]
fn signed_and_certified_heads_must_match_the_log() {
    let trace = calm();
    let (mut reference_log, log) = (reference_log(&trace), &trace.logs[0][..4]);
    append(&mut reference_log, 0, log).unwrap();
    let mut frontier = Frontier::new();
    log[..3].iter().for_each(|item| frontier.push(leaf_hash(item.entry.as_bytes())));
    let head = Head { size: 3, root: frontier.root() };
    assert_eq!(reference_log.check_head(&head), Ok(()));
    let other = Head { root: Digest([1; 32]), ..head };
    assert_eq!(reference_log.check_head(&other).unwrap_err().check, Check::Signatures);
    let ahead = Head { size: 9, ..head };
    assert_eq!(reference_log.check_head(&ahead).unwrap_err().check, Check::Signatures);
    assert_eq!(reference_log.check_certificate(&certificate(head, 2)), Ok(()));
    assert_eq!(
        reference_log.check_certificate(&certificate(head, 2)),
        Ok(()),
        "by another replica"
    );
    assert_eq!(
        reference_log.check_certificate(&certificate(head, 3)).unwrap_err().check,
        Check::State
    );
    assert_eq!(
        reference_log.check_certificate(&certificate(other, 2)).unwrap_err().check,
        Check::Signatures
    );
}

#[test]
fn a_queue_over_its_limit_is_noticed() {
    let mut seen = Peaks::new();
    let full = [QueueUsage::new("a", 4, 4), QueueUsage::new("b", 0, 0)];
    assert_eq!(bounds::check(&full, &mut seen), Ok(()));
    assert_eq!((seen["a"].max, seen["a"].permille), (4, 1_000));
    let over = bounds::check(&[QueueUsage::new("a", 5, 4)], &mut seen).unwrap_err();
    assert_eq!(over.check, Check::Bounds);
}

#[test]
fn a_run_reports_the_peak_usage_of_its_queues() {
    let (outcome, _) = record(Plan::calm(1, 4));
    for name in ["engine.slots", "batch.waiting", "certify.open", "replay.keys", "driver.queue"] {
        assert!(outcome.usage.contains_key(name), "{name}: {:?}", outcome.usage);
    }
    assert!(outcome.usage["engine.slots"].max > 0 && outcome.usage["replay.keys"].max > 0);
    assert!(outcome.checked["states-compared"] >= 3, "{:?}", outcome.checked);
}

#[test]
fn two_states_after_one_slot_are_noticed() {
    let snapshot = |slot, value: &'static str| {
        let mut service = State::new();
        service.put("key", value);
        let head = Head { size: 3, root: Digest([0; 32]) };
        let certificate = Arc::new(certificate(head, slot));
        let (frontier, replay) = (Frontier::new(), State::new());
        let signatures = Signatures::NONE;
        Snapshot { certificate, frontier, service, replay, signatures }
    };
    let level = [snapshot(1, "a"), snapshot(1, "a"), snapshot(2, "b")];
    assert_eq!(compare_states(&level), Ok(1));
    let differ = [snapshot(1, "a"), snapshot(1, "b")];
    assert_eq!(compare_states(&differ).unwrap_err().check, Check::State);
}
