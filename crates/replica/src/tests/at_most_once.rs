use super::*;
use quorate_proof::ChainRules;
use quorate_types::Index;

fn status(executed: &Executed, position: usize) -> u16 {
    executed.fresh[position].exchange.as_ref().unwrap().response.status
}

#[test]
fn a_retry_finds_the_first_entry_and_executes_nothing() {
    let mut execution = execution();
    let first = slot(&mut execution, 1, &[put(1, "a", "v")]);
    assert_eq!((first.results[0].index, first.results[0].fresh), (Index(1), true));
    // Another gateway draws another salt.
    let retry = Request { salt: Salt([9; 16]), ..put(1, "a", "v") };
    let second = slot(&mut execution, 2, &[retry]);
    assert_eq!((second.results[0].index, second.results[0].fresh), (Index(1), false));
    assert_eq!(second.fresh.len(), 1, "a slot that answers nothing new is marked");
    assert_eq!(second.fresh[0].kind, quorate_proof::EntryKind::Mark);
}

#[test]
fn a_retry_in_the_same_slot_is_found_too() {
    let mut execution = execution();
    let retry = Request { salt: Salt([9; 16]), ..put(1, "a", "v") };
    let executed = slot(&mut execution, 1, &[put(1, "a", "v"), retry]);
    assert_eq!(executed.results[1].index, executed.results[0].index);
    assert_eq!(executed.fresh.len(), 1);
}

#[test]
fn another_request_under_a_used_key_is_an_ordered_422_and_leaves_the_first_answer() {
    let mut execution = execution();
    slot(&mut execution, 1, &[put(1, "a", "v")]);
    let other = Request { salt: Salt([9; 16]), ..put(1, "a", "another") };
    let second = slot(&mut execution, 2, std::slice::from_ref(&other));
    assert_eq!(status(&second, 0), 422);
    // The next primary proposes it again. It gets the same answer, and is not executed twice.
    let third = slot(&mut execution, 3, &[other]);
    assert_eq!((third.results[0].index, third.results[0].fresh), (Index(2), false));
    let retry = Request { salt: Salt([8; 16]), ..put(1, "a", "v") };
    assert_eq!(slot(&mut execution, 4, &[retry]).results[0].index, Index(1));
}

#[test]
fn a_request_without_a_key_is_known_by_its_salt() {
    let mut execution = execution();
    let mut request = put(1, "a", "v");
    request.fields.clear();
    slot(&mut execution, 1, std::slice::from_ref(&request));
    assert!(!slot(&mut execution, 2, std::slice::from_ref(&request)).results[0].fresh);
    request.salt = Salt([2; 16]);
    assert!(slot(&mut execution, 3, &[request]).results[0].fresh);
}

#[test]
fn a_request_without_a_key_is_executed_once_after_a_decoy_with_its_salt() {
    let real = Request { fields: Vec::new(), ..put(1, "a", "real") };
    let other_body = Request { body: "decoy".into(), ..real.clone() };
    for (decoy, old_status) in [(other_body, 422), (by("Bearer x", 1, real.clone()), 409)] {
        let rules = ExecutionRules::from(&Config { hardening: Hardening::None, ..config() });
        let mut older = Execution::genesis(Box::new(Kv), rules);
        let mut execution = execution();
        let statuses = [&mut older, &mut execution].map(|execution| {
            let executed = slot(execution, 1, &[decoy.clone(), real.clone()]);
            executed.fresh[1].exchange.as_ref().unwrap().response.status
        });
        assert!(statuses[0] == old_status && statuses[1] < 300, "{statuses:?}");
        // Each slot adds an entry. In the last one, the table has forgotten only the decoy.
        for after_ms in 2..10 {
            assert_eq!(execution.find_answer(&decoy).is_some(), after_ms < 9);
            assert_eq!(execution.find_answer(&real), Some(Index(2)));
            assert!(!slot(&mut execution, after_ms, std::slice::from_ref(&real)).results[0].fresh);
        }
    }
}

fn under(version: ChainRules) -> Execution {
    Execution::genesis(Box::new(Kv), ExecutionRules { version, ..ExecutionRules::from(&config()) })
}

fn by(credentials: &str, salt: u8, request: Request) -> Request {
    let mut request = Request { salt: Salt([salt; 16]), ..request };
    request.fields.insert(0, ("authorization".to_owned(), credentials.to_owned()));
    request
}

#[test]
fn a_kept_answer_lasts_six_hours_but_not_twelve_from_hardening_2_on() {
    let cases = [
        (Hardening::V2, &[6][..], 201),
        (Hardening::V2, &[6, 12], 409),
        (Hardening::V2, &[12], 409),
        (Hardening::V1, &[6, 12], 201),
    ];
    for (hardening, hours, expected) in cases {
        let rules = ExecutionRules::from(&Config { hardening, ..config() });
        let rules = ExecutionRules { version: ChainRules::V2, ..rules };
        let mut execution = Execution::genesis(Box::new(Kv), rules);
        slot(&mut execution, 1, &[by("Bearer old", 1, put(1, "a", "v"))]);
        let mut after_ms = 0;
        for hour in hours {
            after_ms = hour * 3_600_000 + 1;
            slot(&mut execution, after_ms, &[]);
        }
        let retry = by("Bearer new", 2, put(1, "a", "v"));
        assert_eq!(status(&slot(&mut execution, after_ms, &[retry]), 0), expected, "{hours:?}");
    }
}

#[test]
fn a_key_identifies_a_request_after_its_credentials_were_refreshed() {
    let mut execution = under(ChainRules::V2);
    let (mut recorder, _) = recorder(&execution);
    let mut log = Vec::new();
    let mut run = |execution: &mut Execution, after_ms, request: Request| {
        let executed = slot(execution, after_ms, &[request]);
        let exchange = executed.fresh[0].exchange.clone();
        log.extend(recorder.record(executed).items.iter().cloned());
        exchange.map(|exchange| exchange.response)
    };
    let first = run(&mut execution, 1, by("Bearer old", 1, put(1, "a", "v"))).unwrap();
    run(&mut execution, 2, put(2, "a", "w"));
    let again = run(&mut execution, 3, by("Bearer new", 2, put(1, "a", "v"))).unwrap();
    assert_eq!((again.status, again.field("etag")), (201, first.field("etag")));
    assert_eq!(again.field("first-answer"), Some("1"));
    // With the old credentials the first proof fits. The same attempt is answered only once.
    assert_eq!(run(&mut execution, 4, by("Bearer old", 3, put(1, "a", "v"))), None);
    assert_eq!(run(&mut execution, 5, by("Bearer new", 2, put(1, "a", "v"))), None);
    let other = run(&mut execution, 6, by("Bearer new", 4, put(1, "a", "x"))).unwrap();
    assert_eq!(other.status, 422);
    let read = Request { method: "GET".to_owned(), body: Bytes::new(), ..put(3, "a", "") };
    assert_eq!(run(&mut execution, 7, read).unwrap().body, "w", "nothing was executed again");
    let mut repeated = under(ChainRules::V2);
    for slot in crate::recovery::sync::by_slot(log) {
        repeated.replay_slot(&slot).unwrap();
    }
    assert_eq!(repeated.record(), execution.record());
}

#[test]
fn every_response_to_head_can_be_replayed() {
    for version in [ChainRules::V1, ChainRules::V2] {
        let mut execution = under(version);
        let (mut recorder, _) = recorder(&execution);
        let head = |key: &str, salt| {
            let method = "HEAD".to_owned();
            Request { method, salt: Salt([salt; 16]), ..put(1, key, "") }
        };
        let requests = [put(2, "a", "hello"), head("a", 1), head("b", 3)];
        let recorded = recorder.record(slot(&mut execution, 1, &requests));
        let answer = |at: usize| recorded.items[at].exchange.as_ref().unwrap().response.clone();
        assert_eq!((answer(1).status, answer(2).status), (200, 422));
        let length = (version == ChainRules::V2).then_some("5");
        assert_eq!(answer(1).field("content-length"), length);
        assert!(under(version).replay_slot(&recorded.items).is_ok(), "{version:?}");
    }
}

#[test]
fn under_rules_v1_clients_do_not_share_keys() {
    let mut execution = under(ChainRules::V1);
    let mut with = put(1, "a", "v");
    with.fields.insert(0, ("authorization".to_owned(), "Bearer one".to_owned()));
    let mut without = put(1, "a", "v");
    without.salt = Salt([5; 16]);
    let executed = slot(&mut execution, 1, &[with, without]);
    assert_eq!(executed.fresh.len(), 2);
}

#[test]
fn the_window_is_counted_in_entries() {
    let mut execution = execution();
    slot(&mut execution, 1, &[put(1, "a", "v")]);
    let filler: Vec<_> = (10..17).map(|n| put(n, "b", "w")).collect();
    slot(&mut execution, 2, &filler);
    // Index 1 is the oldest of the last eight entries, 1 to 8.
    assert!(!slot(&mut execution, 3, &[put(1, "a", "v")]).results[0].fresh);
    // The mark of the slot before took index 9, and pushed it out.
    assert!(slot(&mut execution, 4, &[put(1, "a", "v")]).results[0].fresh);
}

#[test]
fn a_signed_request_outlives_the_window_and_its_signature_expires_before_it_is_forgotten() {
    let mut execution = execution();
    let now_s = GENESIS.seconds();
    slot(&mut execution, 1, &[signed(1, now_s)]);
    let filler: Vec<_> = (10..40).map(|n| put(n, "b", "w")).collect();
    slot(&mut execution, 2, &filler);
    assert!(
        !slot(&mut execution, 3, &[signed(1, now_s)]).results[0].fresh,
        "the request is still remembered"
    );
    // After 600 s it is forgotten, and its signature is long outside the window.
    slot(&mut execution, 601_000, &[put(50, "b", "w")]);
    let replayed = slot(&mut execution, 602_000, &[signed(1, now_s)]);
    assert_eq!(status(&replayed, 0), 401);
}

#[test]
fn a_signature_created_outside_the_window_is_an_ordered_401() {
    let mut execution = execution();
    let now_s = GENESIS.seconds();
    for (number, created_s, expected) in
        [(1, now_s - 301, 401), (2, now_s + 301, 401), (3, now_s - 300, 201)]
    {
        let executed = slot(&mut execution, 0, &[signed(number, created_s)]);
        assert_eq!(status(&executed, 0), expected, "{created_s}");
    }
}

#[test]
fn a_table_full_of_young_signed_requests_answers_503_and_executes_nothing() {
    let mut execution = execution();
    let now_s = GENESIS.seconds();
    slot(&mut execution, 1, &[signed(1, now_s), signed(2, now_s)]);
    let third = slot(&mut execution, 2, &[signed(3, now_s)]);
    assert_eq!(status(&third, 0), 503);
    // Unsigned requests have their own limit.
    assert_eq!(status(&slot(&mut execution, 3, &[put(4, "u", "v")]), 0), 201);
    // Later there is room again, and the refused request may come again under its key.
    assert_eq!(status(&slot(&mut execution, 700_000, &[signed(3, now_s + 700)]), 0), 204);
}

#[test]
fn agreed_time_is_strictly_increasing_whatever_primaries_propose() {
    let mut execution = execution();
    slot(&mut execution, 100, &[put(1, "a", "v")]);
    slot(&mut execution, 50, &[put(2, "a", "v")]);
    assert_eq!(execution.record().time, UnixMillis(GENESIS.0 + 101));
    let next = execution.record().slot.next();
    execute(&mut execution, &Ordered::new(next, None));
    assert_eq!(execution.record().time, UnixMillis(GENESIS.0 + 102));
}

#[test]
fn a_late_signature_proposed_twice_is_answered_once() {
    let mut execution = execution();
    let late = signed(1, GENESIS.seconds() - 1_000);
    let first = slot(&mut execution, 1, std::slice::from_ref(&late));
    assert_eq!(status(&first, 0), 401);
    let again = slot(&mut execution, 2, &[late]);
    assert_eq!((again.results[0].index, again.results[0].fresh), (Index(1), false));
}

/// A table that overwrote a record would drop it at another time than one restored from its map.
#[test]
fn a_restored_table_forgets_at_the_same_entries_as_one_that_never_stopped() {
    let mut original = execution();
    let late = signed(1, GENESIS.seconds() - 1_000);
    let unkeyed = Request { fields: Vec::new(), salt: Salt([3; 16]), ..put(3, "u", "v") };
    let reused = Request { salt: Salt([3; 16]), ..put(4, "a", "other") };
    slot(&mut original, 1, &[late.clone(), put(4, "a", "v"), unkeyed]);
    slot(&mut original, 2, &[late, reused.clone(), reused]);
    let mut restored = Execution::restore(
        Box::new(Kv),
        ExecutionRules::from(&config()),
        *original.record(),
        original.state().clone(),
        original.replay().map().clone(),
        original.signatures(),
    )
    .unwrap();
    for n in 10..40 {
        slot(&mut original, n.into(), &[put(n, "b", "w")]);
        slot(&mut restored, n.into(), &[put(n, "b", "w")]);
        assert_eq!(original.record(), restored.record(), "after entry {n}");
    }
}

fn ordered(execution: &Execution, after_ms: u64, since: Index, request: &Request) -> Ordered {
    let items = vec![Item::Request(Asked { request: Arc::new(request.clone()), since })];
    let batch = Batch { time: UnixMillis(GENESIS.0 + after_ms), items };
    Ordered::new(execution.record().slot.next(), Some(Arc::new(batch)))
}

/// A gateway that was cut off forwards its requests when it is back, even if they were answered
/// long ago.
#[test]
fn a_request_that_outlives_the_table_takes_effect_at_most_once() {
    for between in 0..30_u8 {
        let mut execution = execution();
        slot(&mut execution, 1, &[put(90, "b", "w")]);
        // Two gateways took the request, and it was executed for the other one.
        let since = execution.record().next_index;
        slot(&mut execution, 2, &[put(1, "a", "v")]);
        for n in 0..between {
            slot(&mut execution, 3 + u64::from(n), &[put(100 + n, "b", "w")]);
        }
        let late = Request { salt: Salt([9; 16]), ..put(1, "a", "v") };
        let ordered = ordered(&execution, 100, since, &late);
        let executed = execute(&mut execution, &ordered);
        assert!(executed.fresh[0].exchange.is_none(), "again after {between} entries");
        // The table remembers the other gateway's request within its window. Later this one
        // expires.
        assert_eq!((executed.results.len(), executed.expired.len()).0 == 1, between < 8);
        assert_eq!(executed.results.len() + executed.expired.len(), 1);
    }
}

#[test]
fn a_request_that_never_ran_expires_too_and_the_log_replays_without_it() {
    let mut execution = execution();
    let (mut recorder, _) = recorder(&execution);
    let mut log = Vec::new();
    for (n, expected) in [(1, true), (8, true), (9, false)] {
        let mut items: Vec<_> = (0..8).map(|m| item(put(100 + 8 * n + m, "b", "w"))).collect();
        let since = Index(execution.record().next_index.0 + 8 - u64::from(n));
        let request = Arc::new(put(n, "a", "v"));
        items.push(Item::Request(Asked { request, since }));
        let time = UnixMillis(GENESIS.0 + u64::from(n));
        let next = execution.record().slot.next();
        let batch = Some(Arc::new(Batch { time, items }));
        let executed = execute(&mut execution, &Ordered::new(next, batch));
        assert_eq!(executed.expired.is_empty(), expected, "{n} entries after it was taken in");
        log.extend(recorder.record(executed).items.iter().cloned());
    }
    let mut again = super::execution();
    for slot in crate::recovery::sync::by_slot(log) {
        again.replay_slot(&slot).unwrap();
    }
    assert_eq!(again.record(), execution.record());
}

/// Its signature has expired by the time the table forgets it, so it cannot run twice.
#[test]
fn a_signed_request_does_not_expire_by_entries() {
    let mut execution = execution();
    let filler: Vec<_> = (10..40).map(|n| put(n, "b", "w")).collect();
    slot(&mut execution, 1, &filler);
    let ordered = ordered(&execution, 2, Index(1), &signed(1, GENESIS.seconds()));
    assert_eq!(status(&execute(&mut execution, &ordered), 0), 201);
}

#[test]
fn a_full_slot_refuses_large_responses_and_still_gives_small_ones() {
    let rules = ExecutionRules { body_max: 32 << 20, ..ExecutionRules::from(&config()) };
    let mut execution = Execution::genesis(Box::new(Kv), rules);
    slot(&mut execution, 1, &[put(0, "large", &"x".repeat(32 << 20)), put(1, "small", "x")]);
    let get = |number, key| Request { method: "GET".to_owned(), ..put(number, key, "") };
    let reads: Vec<_> = (2..11).map(|it| get(it, "large")).chain([get(11, "small")]).collect();
    let executed = slot(&mut execution, 2, &reads);
    let statuses = executed.fresh.iter().flat_map(|it| &it.exchange).map(|it| it.response.status);
    assert_eq!(statuses.collect::<Vec<_>>(), [&[200; 8][..], &[503, 200]].concat());
}
