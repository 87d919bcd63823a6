//! Tests the audit of a sequencer's stored data.

use crate::{
    base::TestBase,
    net::Network,
    switches::{call, pair_on},
};
use quorate_proof::PolicyChain;
use quorate_rollup::{
    execute::Executor,
    sequencer::{AuditDefect, AuditSummary, Checkpoint, WalRecord, audit},
    thresholds::Thresholds,
};
use quorate_service::Kv;

/// Returns a network whose sequencers have a snapshot with a value, and have read it afterwards.
fn chain() -> Network {
    let thresholds = Thresholds { checkpoint_records: 8, ..Thresholds::MAX };
    let mut net = pair_on(1, TestBase::new(false), thresholds);
    while net.checkpoint(0) == 0 || net.checkpoint(1) == 0 {
        call(&mut net, "PUT", "/kv/a", "tea");
    }
    call(&mut net, "GET", "/kv/a", "");
    net.until("all final", Network::is_settled);
    net.run(1_000);
    net
}

fn audit_changed(
    net: &mut Network,
    number: usize,
    change: impl FnOnce(&mut Checkpoint, &mut Vec<WalRecord>),
) -> Result<AuditSummary, AuditDefect> {
    let (mut checkpoint, mut wal) = (net.snapshot(number), net.disk(number).clone());
    change(&mut checkpoint, &mut wal);
    let executor = Executor::new(Box::new(Kv), "dev.localhost");
    audit(&PolicyChain::of((*net.base.policy).clone()).unwrap(), executor, checkpoint, wal)
}

#[test]
fn the_data_of_both_sequencers_is_proven_to_its_end() {
    let mut net = chain();
    for number in [0, 1] {
        let summary = audit_changed(&mut net, number, |_, _| {}).unwrap();
        let (snapshot, next) = (net.checkpoint(number), net.base.layer.next);
        assert_eq!([summary.snapshot.0, summary.proven.0, summary.next.0], [snapshot, next, next]);
        assert!(summary.seals >= next && summary.batches > 1, "{summary:?}");
    }
}

#[test]
fn a_changed_state_is_found_once_a_request_has_read_it() {
    let mut net = chain();
    let result = audit_changed(&mut net, 0, |checkpoint, _| checkpoint.state = Default::default());
    assert!(matches!(result, Err(AuditDefect::Outcomes(_))), "{result:?}");
}

#[test]
fn missing_records_false_seals_and_false_proofs_are_found() {
    let mut net = chain();
    let mut change_each = |change: fn(&mut WalRecord)| {
        audit_changed(&mut net, 0, |_, wal| wal.iter_mut().for_each(change)).unwrap_err()
    };
    let defect = change_each(|record| {
        if let WalRecord::Created(piece) = record {
            piece.records.clear();
        }
    });
    assert!(matches!(defect, AuditDefect::Order(_)), "{defect}");
    let defect = change_each(|record| {
        if let WalRecord::Seal(seal, _) = record {
            seal.end += 1;
        }
    });
    assert!(matches!(defect, AuditDefect::Seal(_)), "{defect}");
    let defect = change_each(|record| {
        if let WalRecord::Settled(proof, _) = record {
            proof.answer.push('\n');
        }
    });
    assert!(matches!(defect, AuditDefect::Proof(..)), "{defect}");
}
