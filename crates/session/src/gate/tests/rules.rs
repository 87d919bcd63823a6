//! Tests of the gate's named rules.

use super::{
    super::vote::operation::{Action, Batch},
    *,
};

/// Checks rule `instance-credentials`.
#[tokio::test(flavor = "multi_thread")]
async fn only_an_instance_with_its_own_password_can_connect() {
    let Some(fixture) = Fixture::new().await else { return };
    let (r0, r1) = (&fixture.urls[0], &fixture.urls[1]);
    // Try another instance's password, an unknown instance, and the database's own user.
    let invalid_urls =
        [r0.replace("r0:", "r1:"), r1.replace("r1:", "r9:"), r0.replace("r0:", "shop:")];
    for url in invalid_urls {
        let refused = Upstream::connect(&Database::parse(&url).unwrap()).await;
        let reason = refused.err().unwrap().to_string();
        assert!(reason.contains("password authentication failed"), "{reason}");
    }
    assert!(Upstream::connect(&Database::parse(r0).unwrap()).await.is_ok());
}

/// Checks rule `no-request-no-write`.
#[tokio::test(flavor = "multi_thread")]
async fn a_statement_without_a_request_may_only_read() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut alone = fixture.replica(0, "").await;
    assert_eq!(
        alone.query_text("SELECT count(*) FROM accounts").await.unwrap().as_deref(),
        Some("0")
    );
    let refused = alone.query_text("INSERT INTO accounts VALUES (1, 'a')").await.unwrap_err();
    assert!(refused.to_string().contains("belongs to no request"), "{refused}");
    let mut replicas = fixture.replicas("").await;
    let marked = "/*quorate.session='s2'*/ INSERT INTO accounts VALUES (1, 'a') RETURNING id";
    assert_eq!(run_on_all(&mut replicas, marked).await, all_ok("1"));
}

/// Checks rule `execute-once`.
#[tokio::test(flavor = "multi_thread")]
async fn an_operation_runs_once_when_two_instances_vote_and_all_get_its_result() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("s3").await;
    // All instances get the same value from the database's random function.
    let insert = "INSERT INTO accounts VALUES (1, gen_random_uuid()::text) RETURNING name";
    let answers = run_on_all(&mut replicas, insert).await;
    let first = answers[0].clone().unwrap().unwrap();
    assert_eq!(answers, all_ok(&first));
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
    // Each program chooses its own names for savepoints.
    run_on_all(&mut replicas, "BEGIN").await;
    for (index, upstream) in replicas.iter_mut().enumerate() {
        upstream.put_query(&format!("SAVEPOINT s{index}")).unwrap();
        upstream.send().await.unwrap();
    }
    for upstream in &mut replicas {
        upstream.read_text().await.unwrap();
    }
    assert_eq!(run_on_all(&mut replicas, "COMMIT").await, vec![Ok(None); 3]);
}

/// Checks rule `lookups-need-no-vote`.
#[tokio::test(flavor = "multi_thread")]
async fn lookups_inside_a_transaction_need_no_vote() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("s4").await;
    run_on_all(&mut replicas, "BEGIN").await;
    run_on_all(&mut replicas, "INSERT INTO accounts VALUES (1, 'a')").await;
    // Only one instance needs these lookups.
    for sql in ["SELECT oid FROM pg_type WHERE typname = 'text'", "SHOW timezone", "SELECT 1", ""] {
        replicas[1].query_text(sql).await.unwrap();
    }
    run_on_all(&mut replicas, "COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
    // A statement without a vote cannot write, even if it looks like a lookup.
    fixture.query_directly("CREATE SEQUENCE numbers").await;
    let sneaky = "SELECT nextval('numbers') FROM pg_class";
    let refused = fixture.replica(1, "").await.query_text(sneaky).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to no request"), "{refused}");
    let locks = "SELECT pg_advisory_lock(1) FROM pg_class";
    let refused = fixture.replica(2, "").await.query_text(locks).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to no request"), "{refused}");
}

/// Checks rule `deviation-disconnects`.
#[tokio::test(flavor = "multi_thread")]
async fn a_deviating_vote_closes_its_connection_and_is_reported() {
    let Some(mut fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("s5").await;
    run_on_all(&mut replicas, "BEGIN").await;
    run_on_all(&mut replicas, "INSERT INTO accounts VALUES (1, 'a')").await;
    let (correct, byzantine) = replicas.split_at_mut(2);
    run_on_all(correct, "UPDATE accounts SET balance = 5").await;
    let error =
        byzantine[0].query_text("UPDATE accounts SET balance = 500").await.unwrap_err().to_string();
    assert!(error.contains("`UPDATE accounts SET") || error.contains("500"), "{error}");
    run_on_all(correct, "COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT balance FROM accounts").await.as_deref(), Some("5"));
    let incident = fixture.incidents.recv().await.unwrap();
    assert_eq!((incident.replica, incident.request.as_str()), (Some(2), "s5"));
    assert!(byzantine[0].query_text("SELECT 1").await.is_err(), "its connection is still open");
}

/// Checks rule `own-formats`.
#[tokio::test(flavor = "multi_thread")]
async fn each_instance_gets_the_same_result_in_its_own_formats() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.query_directly("CREATE TYPE mood AS ENUM ('glad')").await;
    fixture
        .query_directly(
            "INSERT INTO accounts SELECT n, nullif(n % 3, 0) FROM generate_series(1, 250) n",
        )
        .await;
    let sql = "SELECT id, name, id / 7.0, id / 7::float8, to_timestamp(id), ARRAY[id, NULL], \
               to_jsonb(a), 'glad'::mood, 'x'::char(3), a FROM accounts a ORDER BY id";
    let batch_with = |formats: &[i16]| {
        let sql = Batch::query(sql).0[0].sql().unwrap().clone();
        let (script, formats) = (Arc::clone(&sql.script), formats.to_vec());
        let bind = Action::Bind { portal: String::new(), sql, values: Vec::new(), formats };
        let execute = Action::Execute { portal: String::new(), rows: 0, script };
        Arc::new(Batch(vec![bind, execute, Action::Sync]))
    };
    let read = async |upstream: &mut Upstream, batch| {
        upstream.run(batch, std::future::pending()).await.unwrap().parts
    };
    let mut database = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    let [mut r0, mut r1, mut r2] = fixture.replicas("formats").await;
    let (text, binary, mixed) = (batch_with(&[]), batch_with(&[1]), batch_with(&[0, 1].repeat(5)));
    for batches in [[&binary, &binary, &text], [&text, &binary, &mixed]] {
        let (first, second) = tokio::join!(read(&mut r0, batches[0]), read(&mut r1, batches[1]));
        let late = read(&mut r2, batches[2]).await;
        for (got, batches) in [first, second, late].into_iter().zip(batches) {
            assert!(got == read(&mut database, batches).await, "{got:?}");
        }
    }
    wait_until("each ran once", async || fixture.log().operations == 2).await;
}

/// Checks rule `equal-settings`.
#[tokio::test(flavor = "multi_thread")]
async fn an_instance_with_different_settings_is_refused_when_it_connects() {
    let Some(mut fixture) = Fixture::new().await else { return };
    // An instance that connects first keeps nobody out.
    let _early = fixture.connect(2, "-c TimeZone=Japan").await.unwrap();
    let _r0 = fixture.connect(0, "-c TimeZone=CET").await.unwrap();
    let _r1 = fixture.connect(1, "-c timezone=CET").await.unwrap();
    let refused = fixture.connect(2, "-c TimeZone=Japan").await.err().unwrap();
    assert_eq!(refused.to_string(), "the setting timezone is `Japan`, elsewhere `CET`");
    assert_eq!(fixture.incidents.recv().await.unwrap().replica, Some(2));
    let _r2 = fixture.connect(2, "-c TimeZone=CET").await.unwrap();
    assert!(fixture.connect(0, "-c search_path=second_pool").await.is_ok());
}

/// Checks rule `equal-settings`.
#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_the_setting_that_differs() {
    let Some(mut fixture) = Fixture::new().await else { return };
    let mut pooled = fixture.connect(0, "-c timezone=Japan").await.unwrap();
    for reset in ["RESET ALL", "RESET timezone"] {
        let sql = format!("SET timezone TO 'CET'; {reset}; SHOW timezone");
        assert_eq!(pooled.query_text(&sql).await.unwrap().as_deref(), Some("Japan"));
    }
    assert!(pooled.query_text("SET client_encoding TO 'LATIN1'").await.is_err());
    let mut replicas = fixture.replicas("s6").await;
    replicas[2].query_text("SET timezone TO 'Asia/Tokyo'").await.unwrap();
    let (correct, other) = replicas.split_at_mut(2);
    run_on_all(correct, "DELETE FROM accounts").await;
    let error = other[0].query_text("DELETE FROM accounts").await.unwrap_err().to_string();
    assert!(error.contains("the setting timezone is `Asia/Tokyo`"), "{error}");
    assert_eq!(fixture.incidents.recv().await.unwrap().replica, Some(2));
}

/// Checks rule `errors-are-results`.
#[tokio::test(flavor = "multi_thread")]
async fn an_error_is_a_result_and_the_transaction_stays_failed_until_it_ends() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("s7").await;
    run_on_all(&mut replicas, "BEGIN").await;
    run_on_all(&mut replicas, "INSERT INTO accounts VALUES (1, 'a')").await;
    for sql in ["INSERT INTO accounts VALUES (1, 'b')", "SELECT 1"] {
        for answer in run_on_all(&mut replicas, sql).await {
            let reason = answer.unwrap_err();
            assert!(reason.contains("duplicate key") || reason.contains("is aborted"), "{reason}");
        }
    }
    assert!(replicas.iter().all(|it| it.status == b'E'));
    run_on_all(&mut replicas, "COMMIT").await;
    assert!(replicas.iter().all(|it| it.status == b'I'));
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("0"));
}

/// Checks rule `log-before-execution`.
#[tokio::test(flavor = "multi_thread")]
async fn votes_are_logged_before_execution_and_without_a_log_nothing_runs() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("s8").await;
    let mut holder = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    holder.query_text("CREATE SEQUENCE numbers; SELECT pg_advisory_lock(8)").await.unwrap();
    let observer = async {
        fixture.wait_for_result("SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
        let log = fixture.log();
        assert_eq!((log.operations, log.committed, log.memory.unsettled.len()), (1, 0, 1));
        drop(holder);
    };
    tokio::join!(run_on_all(&mut replicas, "SELECT pg_advisory_xact_lock(8)"), observer);
    assert_eq!((fixture.log().committed, fixture.log().memory.unsettled.len()), (1, 0));

    run_on_all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1, 'a')").await;
    fixture.core.audit_log.writer.lock().unwrap().head = Err("the disk is full".to_owned());
    // A rollback does not undo `nextval`.
    for sql in ["COMMIT", "SELECT nextval('numbers')", "BEGIN; SELECT nextval('numbers')"] {
        for answer in run_on_all(&mut replicas, sql).await {
            assert!(answer.unwrap_err().contains("audit log cannot be written: the disk is full"));
        }
    }
    let has_run = "SELECT is_called OR EXISTS (TABLE accounts) FROM numbers";
    assert_eq!(fixture.query_directly(has_run).await.as_deref(), Some("f"));
}

/// Checks rule `slow-instance-delays-nobody`.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_instance_delays_nobody_and_a_single_one_changes_nothing() {
    let Some(fixture) = Fixture::with_options(|it| it.vote_timeout = Duration::from_secs(1)).await
    else {
        return;
    };
    let mut replicas = fixture.replicas("s9").await;
    let (fast, slow) = replicas.split_at_mut(2);
    let insert = "INSERT INTO accounts VALUES (1, 'a') RETURNING id";
    // On a busy machine, one vote may time out before the other arrives.
    wait_until("two agree", async || run_on_all(fast, insert).await.iter().any(Result::is_ok))
        .await;
    assert_eq!(slow[0].query_text(insert).await.unwrap().as_deref(), Some("1"));
    let error = slow[0].query_text("INSERT INTO accounts VALUES (2, 'b')").await.unwrap_err();
    assert!(error.to_string().contains("only r2 asked"), "{error}");
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
}

/// Checks rule `refuse-unsupported`.
#[tokio::test(flavor = "multi_thread")]
async fn unsupported_statements_are_refused_and_a_cancel_needs_two_instances() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replica = fixture.replica(0, "s10").await;
    replica.query_text("BEGIN; SAVEPOINT a").await.unwrap();
    for sql in ["SELECT 'b\\'; ROLLBACK TO a", "COMMIT PREPARED 'x'", "PREPARE TRANSACTION 'x'"] {
        let refused = replica.query_text(sql).await.unwrap_err().to_string();
        assert!(refused.contains("the gate does not support this"), "{sql}: {refused}");
    }
    // Two of three can cancel a statement, one cannot.
    let mut replicas = fixture.replicas("s10b").await;
    let keys = replicas.each_ref().map(|it| it.cancel_key);
    let gate = Database::parse(&fixture.urls[0]).unwrap();
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let cancelling = async {
        for key in &keys[..2] {
            fixture.wait_for_result(sleeping, "1").await;
            database::upstream::cancel(&gate, *key).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let sleep = "SELECT pg_sleep(120), count(*) FROM accounts";
    let (answers, ()) = tokio::join!(run_on_all(&mut replicas[..2], sleep), cancelling);
    for answer in answers {
        assert!(answer.unwrap_err().contains("user request"));
    }
    // A long result arrives complete.
    let mut replicas = fixture.replicas("s11").await;
    let long = "SELECT repeat('x', 3000000), count(*) FROM accounts";
    for answer in run_on_all(&mut replicas, long).await {
        assert_eq!(answer.unwrap().unwrap().len(), 3_000_000);
    }
}

/// Checks rule `refuse-unsupported`.
#[tokio::test(flavor = "multi_thread")]
async fn what_the_gate_would_answer_wrongly_is_refused() {
    let Some(fixture) = Fixture::new().await else { return };
    let cursor = "BEGIN; DECLARE mine CURSOR FOR SELECT 1";
    let cases = [
        ("", "LISTEN news; SELECT '\\'"),
        ("PREPARE mine AS SELECT 1", "TABLE pg_prepared_statements"),
        (cursor, "TABLE pg_cursors"),
        (cursor, "DO $$DECLARE c refcursor = 'mine'; BEGIN MOVE c; END$$"),
    ];
    for (number, (before, sql)) in cases.into_iter().enumerate() {
        let mut replicas = fixture.replicas(&format!("refused-{number}")).await;
        run_on_all(&mut replicas, before).await;
        send(&mut replicas[1], sql).await;
        let outcome = replicas[0].run(&Batch::query(sql).into(), std::future::pending()).await;
        assert!(format!("{:?}", outcome.unwrap().parts).contains("C0A000"), "{sql}");
    }
}

/// Checks rule `notify-needs-votes`.
#[tokio::test(flavor = "multi_thread")]
async fn one_instance_can_listen_and_it_takes_two_to_notify() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut listener = fixture.replica(2, "").await;
    for sql in [
        "LISTEN News",
        "BEGIN; LISTEN dropped; ROLLBACK",
        "BEGIN; LISTEN \"a\"\";b\"; LISTEN old; COMMIT",
        "UNLISTEN old",
    ] {
        listener.query_text(sql).await.unwrap();
    }
    assert!(listener.query_text("NOTIFY news, 'alone'").await.is_err());
    let mut replicas = fixture.replicas("notify").await;
    for sql in [
        "NOTIFY dropped; NOTIFY old",
        "BEGIN; NOTIFY news, 'never'; ROLLBACK",
        "NOTIFY news, 'once'",
        "SELECT pg_notify('a\";b', 'last')",
    ] {
        assert!(run_on_all(&mut replicas, sql).await.iter().all(Result::is_ok));
    }
    let mut next = async || timeout(TIMEOUT, listener.next()).await.unwrap().unwrap().body();
    assert_eq!(next().await.slice(4..), "news\0once\0");
    assert_eq!(next().await.slice(4..), "a\";b\0last\0");
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'UNLISTEN%'";
    fixture.query_directly(end).await;
    assert!(wire::error_message(&next().await).contains("notifications are lost"));
}
