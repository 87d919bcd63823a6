use super::*;
use crate::recovery::{snapshot::Snapshot, sync::by_slot};
use quorate_types::Index;

/// Replays a log from after genesis. The error is the index at which the replay stops.
fn replay_log(log: &[LogItem]) -> Result<Execution, Index> {
    let mut execution = execution();
    for slot in by_slot(log[1..].to_vec()) {
        execution.replay_slot(&slot).map_err(|diverged| diverged.index)?;
    }
    Ok(execution)
}

#[test]
fn a_log_leads_to_the_state_that_it_was_written_from() {
    let (log, _, written) = written(5);
    assert_eq!(replay_log(&log).unwrap().record(), written.record());
}

#[test]
fn no_ops_rejoins_and_retries_are_replayed_too() {
    let mut execution = execution();
    let (mut recorder, genesis) = recorder(&execution);
    let mut log = vec![genesis];
    let mut keep = |executed| log.extend(recorder.record(executed).items.iter().cloned());
    keep(slot(&mut execution, 1, &[put(1, "a", "v")]));
    keep(slot(&mut execution, 2, &[put(1, "a", "v")]));
    let next = execution.record().slot.next();
    keep(execute(&mut execution, &Ordered::new(next, None)));
    let rejoin = quorate_types::Rejoin { replica: ReplicaId(2), nonce: digest(1), reports: vec![] };
    let items = vec![Item::Rejoin(rejoin), item(put(2, "b", "w"))];
    let batch = Batch { time: UnixMillis(GENESIS.0 + 9), items };
    keep(execute(&mut execution, &Ordered::new(next.next(), Some(Arc::new(batch)))));
    assert_eq!(replay_log(&log).unwrap().record(), execution.record());
}

#[test]
fn a_changed_request_or_state_or_order_is_found_and_named() {
    let (log, _, _) = written(4);
    let mut other_body = log.clone();
    let exchange = other_body[3].exchange.as_mut().unwrap();
    let mut request = Request::clone(&exchange.request);
    request.body = Bytes::from_static(b"forged");
    exchange.request = Arc::new(request);
    assert_eq!(replay_log(&other_body).unwrap_err(), Index(3));

    let mut other_state = log.clone();
    other_state[5].entry = other_state[5].entry.replace("state sha-256=:", "state sha-256=:AAAA");
    assert!(replay_log(&other_state).unwrap_err() >= Index(5));

    let mut swapped = log.clone();
    swapped.swap(1, 2);
    assert_eq!(replay_log(&swapped).unwrap_err(), Index(1));

    let mut missing = log;
    missing[3].exchange = None;
    assert_eq!(replay_log(&missing).unwrap_err(), Index(3));
}

/// The extra header affects neither state nor answer, but the replica would serve it to others.
#[test]
fn an_uncovered_header_is_refused_although_it_changes_nothing() {
    let (log, _, _) = written(4);
    fn header() -> (String, String) {
        ("x-forged".to_owned(), "1".to_owned())
    }
    let mut of_response = log.clone();
    of_response[2].exchange.as_mut().unwrap().response.fields.push(header());
    assert_eq!(replay_log(&of_response).unwrap_err(), Index(2));
    let mut of_request = log;
    let exchange = of_request[3].exchange.as_mut().unwrap();
    Arc::make_mut(&mut exchange.request).fields.push(header());
    assert_eq!(replay_log(&of_request).unwrap_err(), Index(3));
}

#[test]
fn a_restored_snapshot_continues_like_the_original() {
    let (_, recorded, mut original) = written(6);
    let certificate = Arc::new(recorded.certificate(Vec::new()).unwrap());
    let frontier = Frontier::new();
    let snapshot = Snapshot {
        certificate,
        frontier,
        service: original.state().clone(),
        replay: original.replay().map().clone(),
        signatures: original.signatures(),
    };
    let chunks: Vec<_> = snapshot.chunks().collect();
    let check = |chunks: &[Bytes]| Snapshot::check(&snapshot.manifest(), chunks).ok();
    assert_eq!(check(&chunks), Some((snapshot.slot(), snapshot.frontier.size())));
    for end in [&[][..], &chunks[..2], &[Bytes::from_static(b"malformed")]] {
        assert_eq!(check(&[&chunks[1..], end].concat()), None);
    }
    let read = Snapshot::read(&snapshot.manifest(), &chunks).unwrap();
    let rules = ExecutionRules::from(&config());
    let Snapshot { certificate, service, replay, signatures, .. } = read;
    let record = certificate.record;
    let mut restored =
        Execution::restore(Box::new(Kv), rules, record, service, replay, signatures).unwrap();
    // The windows move equally, so both tables evict the same records.
    for n in 0..20_u8 {
        let requests = [put(100 + n, "c", "x"), put(n, "a", "1")];
        slot(&mut original, 1000 + u64::from(n), &requests);
        slot(&mut restored, 1000 + u64::from(n), &requests);
    }
    assert_eq!(restored.record(), original.record());
}

#[test]
fn a_snapshot_that_differs_from_its_certificate_is_refused() {
    let (_, recorded, original) = written(2);
    let mut state = original.state().clone();
    state.put(b"a", Bytes::from_static(b"forged"));
    let replay = original.replay().map().clone();
    let restore = |state, replay, signatures| {
        let rules = ExecutionRules::from(&config());
        Execution::restore(Box::new(Kv), rules, recorded.record, state, replay, signatures)
    };
    assert!(restore(state, replay.clone(), original.signatures()).is_err());
    let mut others = original.signatures();
    others.add(Index(1), signed(1, 0).signature.as_ref().unwrap());
    assert!(restore(original.state().clone(), replay.clone(), others).is_err());
    assert!(restore(original.state().clone(), replay, original.signatures()).is_ok());
    assert!(Snapshot::read(b"", [b""; 0]).is_err());
}

#[test]
fn a_state_that_a_forged_slot_changed_is_rolled_back() {
    let (log, _, written) = written(3);
    let mut slots = by_slot(log[1..].to_vec());
    let mut execution = execution();
    execution.replay_slot(&slots[0]).unwrap();
    let before = execution.savepoint();
    let record = *execution.record();
    let mut forged = slots[1].clone();
    let entry = quorate_proof::Entry::parse(&forged[0].entry).unwrap();
    forged[0].entry = quorate_proof::Entry { state: digest(9), ..entry }.text();
    assert!(execution.replay_slot(&forged).is_err());
    assert_ne!(*execution.record(), record, "the slot was executed before it was refused");
    execution.roll_back(before);
    assert_eq!(*execution.record(), record);
    slots.drain(1..).for_each(|slot| drop(execution.replay_slot(&slot).unwrap()));
    assert_eq!(execution.record(), written.record());
}
