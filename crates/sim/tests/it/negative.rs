//! Negative controls: the checks must fail when something is wrong.

use bytes::Bytes;
use quorate_protocol::Accusation;
use quorate_replica::{Message, message::Cosign};
use quorate_sim::{
    Behaviour, Outcome, Plan,
    checks::{
        check::RunRecord,
        witness::{Witness, check_accusation},
    },
    record, run,
    world::cluster::Cluster,
};
use quorate_types::{Digest, Head, LogItem, ReplicaId, Signature, Slot, Time, UnixMillis};
use std::sync::Arc;

/// Asserts that one of a few seeds has a failure that contains `text`.
fn assert_fails_with(text: &str, plan: impl Fn(u64) -> Plan) {
    let outcomes: Vec<Outcome> = (0..5).map(|seed| run(plan(seed))).collect();
    let mentions = |outcome: &Outcome| {
        outcome.failures.iter().any(|failure| failure.to_string().contains(text))
    };
    assert!(outcomes.iter().any(mentions), "no failure mentions {text}: {outcomes:?}");
}

#[test]
fn two_of_four_that_equivocate_together_break_agreement_and_are_noticed() {
    assert_fails_with("elsewhere", |seed| {
        Plan::with_colluders(seed, 4, &[0, 1], Behaviour::Equivocate, &[3])
    });
}

#[test]
fn two_of_four_that_cosign_one_wrong_root_are_noticed() {
    assert_fails_with("halts", |seed| {
        Plan::with_colluders(seed, 4, &[0, 1], Behaviour::CosignWrongly, &[])
    });
}

#[test]
fn two_mute_replicas_of_four_stop_the_cluster_and_are_noticed() {
    assert_fails_with("stuck", |seed| Plan::with_colluders(seed, 4, &[0, 1], Behaviour::Mute, &[]));
}

/// Returns the record of a calm run, which passes all checks.
fn calm() -> RunRecord {
    let (outcome, trace) = record(Plan::calm(1, 4));
    assert_eq!(outcome.failures, Vec::new());
    assert_eq!(trace.check(), Ok(()));
    trace
}

/// Changes the record of a calm run, and returns the resulting violation.
fn violation_after(change: impl FnOnce(&mut RunRecord)) -> String {
    let mut trace = calm();
    change(&mut trace);
    trace.check().expect_err("the change must be noticed").to_string()
}

/// Applies the same change to all logs.
fn all_logs(trace: &mut RunRecord, change: impl Fn(&mut Vec<LogItem>)) {
    trace.logs.iter_mut().for_each(change);
}

/// Returns the index of the first write with an idempotency key.
fn first_put(log: &[LogItem]) -> usize {
    let put = |item: &LogItem| {
        let request = item.exchange.as_ref().map(|exchange| &exchange.request);
        request.is_some_and(|it| it.method == "PUT" && it.field("idempotency-key").is_some())
    };
    log.iter().position(put).expect("a run has a write")
}

#[test]
fn a_log_that_differs_is_noticed() {
    let message = violation_after(|trace| {
        trace.logs[1].swap(1, 2);
    });
    assert!(message.starts_with("agreement"), "{message}");
}

#[test]
fn a_log_that_differs_in_a_signature_alone_is_noticed() {
    let message = violation_after(|trace| {
        let signed = |item: &&mut LogItem| {
            item.exchange.as_ref().is_some_and(|it| it.request.signature.is_some())
        };
        let item = trace.logs[1].iter_mut().find(signed).expect("some clients sign");
        Arc::make_mut(&mut item.exchange.as_mut().unwrap().request).signature = None;
    });
    assert!(message.starts_with("agreement"), "{message}");
}

#[test]
fn a_request_that_took_effect_twice_is_noticed() {
    let message = violation_after(|trace| {
        all_logs(trace, |log| {
            let item = log[first_put(log)].clone();
            log.push(item);
        });
    });
    assert!(message.starts_with("at-most-once"), "{message}");
}

#[test]
fn a_request_that_nobody_made_is_noticed() {
    let message = violation_after(|trace| {
        all_logs(trace, |log| {
            let at = first_put(log);
            let exchange = log[at].exchange.as_mut().unwrap();
            Arc::make_mut(&mut exchange.request).body = Bytes::from_static(b"other");
        });
    });
    assert!(message.starts_with("validity"), "{message}");
}

#[test]
fn a_lost_acknowledged_write_is_noticed() {
    let message = violation_after(|trace| {
        all_logs(trace, |log| log.truncate(log.len() / 2));
    });
    assert!(message.starts_with("durability"), "{message}");
}

#[test]
fn a_wrong_response_is_noticed_in_the_log_and_at_the_client() {
    let message = violation_after(|trace| {
        all_logs(trace, |log| {
            let at = first_put(log);
            log[at].exchange.as_mut().unwrap().response.status = 418;
        });
    });
    assert!(message.contains("the model says"), "{message}");
    let message = violation_after(|trace| {
        let answer = trace.history.iter_mut().find_map(|operation| operation.returned.as_mut());
        answer.unwrap().response.body = Bytes::from_static(b"forged");
    });
    assert!(message.contains("another salt or response"), "{message}");
}

#[test]
fn an_answer_that_precedes_its_request_is_noticed() {
    let message = violation_after(|trace| {
        let last = trace.history.iter_mut().filter(|operation| operation.returned.is_some()).last();
        last.unwrap().returned.as_mut().unwrap().at = Time(0);
    });
    assert!(message.contains("real time"), "{message}");
}

#[test]
fn two_roots_for_one_size_by_one_replica_are_noticed() {
    let cosign = |root| {
        let head = Head { size: 7, root: Digest([root; 32]) };
        let (time, signature) = (UnixMillis(1), Signature([0; 64]));
        Message::Cosign(Cosign { slot: Slot(3), head, time, signature })
    };
    let mut witness = Witness::default();
    assert_eq!(witness.check_sent(ReplicaId(1), &cosign(1)), Ok(()));
    assert_eq!(witness.check_sent(ReplicaId(2), &cosign(2)), Ok(()), "another replica");
    assert_eq!(witness.check_sent(ReplicaId(1), &cosign(1)), Ok(()), "a retransmission");
    assert!(witness.check_sent(ReplicaId(1), &cosign(2)).is_err());
}

#[test]
fn false_accusations_and_invalid_evidence_are_noticed() {
    let plan = Plan::calm(1, 4);
    let cluster =
        Cluster::new(plan.n, plan.engine, plan.signatures, plan.seed, plan.tuning).unwrap();
    let verifier = cluster.verifier();
    let accusation = |charge, evidence| Accusation { replica: ReplicaId(1), charge, evidence };
    let bare = accusation("malformed", Vec::new());
    assert_eq!(check_accusation(&cluster, &verifier, &bare, true), Ok(false));
    assert!(check_accusation(&cluster, &verifier, &bare, false).is_err(), "the replica is correct");
    for charge in ["wrong-result", "double-vote"] {
        let invalid = accusation(charge, vec![vec![1; 64], vec![2; 64]]);
        assert!(check_accusation(&cluster, &verifier, &invalid, true).is_err(), "{charge}");
    }
    // No verifier can check evidence for this charge.
    for evidence in [vec![vec![1; 64]], vec![vec![1; 64]; 2], vec![vec![1; 64]; 3]] {
        let unknown = accusation("malformed", evidence);
        assert!(check_accusation(&cluster, &verifier, &unknown, true).is_err());
    }
}
