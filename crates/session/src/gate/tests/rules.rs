//! One test for each rule.

use super::{
    super::operation::{Action, Batch},
    *,
};

#[tokio::test(flavor = "multi_thread")]
async fn rule_1_only_a_replica_with_its_password_gets_in() {
    let Some(stage) = Stage::new().await else { return };
    let (r0, r1) = (&stage.urls[0], &stage.urls[1]);
    // With another's password, as nobody's replica, and as the database's own user.
    let strangers =
        [r0.replace("r0:", "r1:"), r1.replace("r1:", "r9:"), r0.replace("r0:", "shop:")];
    for url in strangers {
        let refused = Upstream::connect(&Database::parse(&url).unwrap()).await;
        let reason = refused.err().unwrap().to_string();
        assert!(reason.contains("password authentication failed"), "{reason}");
    }
    assert!(Upstream::connect(&Database::parse(r0).unwrap()).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_2_a_statement_belongs_to_the_session_that_was_set_and_else_only_reads() {
    let Some(stage) = Stage::new().await else { return };
    let mut alone = stage.replica(0, "").await;
    assert_eq!(alone.text("SELECT count(*) FROM accounts").await.unwrap().as_deref(), Some("0"));
    let refused = alone.text("INSERT INTO accounts VALUES (1, 'a')").await.unwrap_err();
    assert!(refused.to_string().contains("belongs to no request"), "{refused}");
    let mut replicas = stage.replicas("").await;
    let marked = "/*quorate.session='s2'*/ INSERT INTO accounts VALUES (1, 'a') RETURNING id";
    assert_eq!(all(&mut replicas, marked).await, good("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_3_an_operation_is_executed_once_when_two_ask_and_all_get_its_result() {
    let Some(stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("s3").await;
    // Values that the database makes are one for all.
    let insert = "INSERT INTO accounts VALUES (1, gen_random_uuid()::text) RETURNING name";
    let answers = all(&mut replicas, insert).await;
    let first = answers[0].clone().unwrap().unwrap();
    assert_eq!(answers, good(&first));
    assert_eq!(stage.direct("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
    // Names of savepoints are each program's own.
    all(&mut replicas, "BEGIN").await;
    for (at, upstream) in replicas.iter_mut().enumerate() {
        upstream.put_plain(&format!("SAVEPOINT s{at}")).unwrap();
        upstream.send().await.unwrap();
    }
    for upstream in &mut replicas {
        upstream.read_text().await.unwrap();
    }
    assert_eq!(all(&mut replicas, "COMMIT").await, vec![Ok(None); 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_4_look_ups_in_the_middle_of_a_transaction_are_no_operations() {
    let Some(stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("s4").await;
    all(&mut replicas, "BEGIN").await;
    all(&mut replicas, "INSERT INTO accounts VALUES (1, 'a')").await;
    // Only one has to look this up.
    for sql in ["SELECT oid FROM pg_type WHERE typname = 'text'", "SHOW timezone", "SELECT 1", ""] {
        replicas[1].text(sql).await.unwrap();
    }
    all(&mut replicas, "COMMIT").await;
    assert_eq!(stage.direct("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
    // What it has for itself cannot write, whatever it looks like.
    stage.direct("CREATE SEQUENCE numbers").await;
    let sneaky = "SELECT nextval('numbers') FROM pg_class";
    let refused = stage.replica(1, "").await.text(sneaky).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to no request"), "{refused}");
    let locks = "SELECT pg_advisory_lock(1) FROM pg_class";
    let refused = stage.replica(2, "").await.text(locks).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to no request"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_5_an_unequal_vote_ends_its_connection_and_is_named_with_its_column() {
    let Some(mut stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("s5").await;
    all(&mut replicas, "BEGIN").await;
    all(&mut replicas, "INSERT INTO accounts VALUES (1, 'a')").await;
    let (honest, liar) = replicas.split_at_mut(2);
    all(honest, "UPDATE accounts SET balance = 5").await;
    let told = liar[0].text("UPDATE accounts SET balance = 500").await.unwrap_err().to_string();
    assert!(told.contains("`UPDATE accounts SET") || told.contains("500"), "{told}");
    all(honest, "COMMIT").await;
    assert_eq!(stage.direct("SELECT balance FROM accounts").await.as_deref(), Some("5"));
    let incident = stage.incidents.recv().await.unwrap();
    assert_eq!((incident.replica, incident.request.as_str()), (Some(2), "s5"));
    assert!(liar[0].text("SELECT 1").await.is_err(), "its connection goes on");
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_5_each_replica_gets_the_one_result_in_its_own_formats() {
    let Some(stage) = Stage::new().await else { return };
    stage.direct("CREATE TYPE mood AS ENUM ('glad')").await;
    stage
        .direct("INSERT INTO accounts SELECT n, nullif(n % 3, 0) FROM generate_series(1, 250) n")
        .await;
    let sql = "SELECT id, name, id / 7.0, id / 7::float8, to_timestamp(id), ARRAY[id, NULL], \
               to_jsonb(a), 'glad'::mood, 'x'::char(3), a FROM accounts a ORDER BY id";
    let asking = |formats: &[i16]| {
        let sql = Batch::query(sql).0[0].sql().unwrap().clone();
        let (script, formats) = (Arc::clone(&sql.script), formats.to_vec());
        let bind = Action::Bind { portal: String::new(), sql, values: Vec::new(), formats };
        let execute = Action::Execute { portal: String::new(), rows: 0, script };
        Arc::new(Batch(vec![bind, execute, Action::Sync]))
    };
    let read = async |upstream: &mut Upstream, batch| {
        upstream.run(batch, std::future::pending()).await.unwrap().parts
    };
    let mut database = Upstream::connect(&stage.postgres.database()).await.unwrap();
    let [mut r0, mut r1, mut r2] = stage.replicas("formats").await;
    let (text, binary, mixed) = (asking(&[]), asking(&[1]), asking(&[0, 1].repeat(5)));
    for asked in [[&binary, &binary, &text], [&text, &binary, &mixed]] {
        let (first, second) = tokio::join!(read(&mut r0, asked[0]), read(&mut r1, asked[1]));
        let late = read(&mut r2, asked[2]).await;
        for (got, asked) in [first, second, late].into_iter().zip(asked) {
            assert!(got == read(&mut database, asked).await, "{got:?}");
        }
    }
    until("each ran once", async || stage.log().operations == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_6_a_replica_with_other_settings_is_refused_when_it_connects() {
    let Some(mut stage) = Stage::new().await else { return };
    // To come first keeps nobody out.
    let _early = stage.connect(2, "-c TimeZone=Japan").await.unwrap();
    let _r0 = stage.connect(0, "-c TimeZone=CET").await.unwrap();
    let _r1 = stage.connect(1, "-c timezone=CET").await.unwrap();
    let refused = stage.connect(2, "-c TimeZone=Japan").await.err().unwrap();
    assert_eq!(refused.to_string(), "the setting timezone is `Japan`, elsewhere `CET`");
    assert_eq!(stage.incidents.recv().await.unwrap().replica, Some(2));
    let _r2 = stage.connect(2, "-c TimeZone=CET").await.unwrap();
    assert!(stage.connect(0, "-c search_path=second_pool").await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_6_a_setting_that_differs_is_named() {
    let Some(mut stage) = Stage::new().await else { return };
    let mut pooled = stage.connect(0, "-c timezone=Japan").await.unwrap();
    for reset in ["RESET ALL", "RESET timezone"] {
        let sql = format!("SET timezone TO 'CET'; {reset}; SHOW timezone");
        assert_eq!(pooled.text(&sql).await.unwrap().as_deref(), Some("Japan"));
    }
    assert!(pooled.text("SET client_encoding TO 'LATIN1'").await.is_err());
    let mut replicas = stage.replicas("s6").await;
    replicas[2].text("SET timezone TO 'Asia/Tokyo'").await.unwrap();
    let (honest, other) = replicas.split_at_mut(2);
    all(honest, "DELETE FROM accounts").await;
    let told = other[0].text("DELETE FROM accounts").await.unwrap_err().to_string();
    assert!(told.contains("the setting timezone is `Asia/Tokyo`"), "{told}");
    assert_eq!(stage.incidents.recv().await.unwrap().replica, Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_7_an_error_is_a_result_and_the_transaction_waits_for_its_end() {
    let Some(stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("s7").await;
    all(&mut replicas, "BEGIN").await;
    all(&mut replicas, "INSERT INTO accounts VALUES (1, 'a')").await;
    for sql in ["INSERT INTO accounts VALUES (1, 'b')", "SELECT 1"] {
        for answer in all(&mut replicas, sql).await {
            let reason = answer.unwrap_err();
            assert!(reason.contains("duplicate key") || reason.contains("is aborted"), "{reason}");
        }
    }
    assert!(replicas.iter().all(|it| it.status == b'E'));
    all(&mut replicas, "COMMIT").await;
    assert!(replicas.iter().all(|it| it.status == b'I'));
    assert_eq!(stage.direct("SELECT count(*) FROM accounts").await.as_deref(), Some("0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_8_votes_are_logged_before_execution_and_without_a_log_nothing_runs() {
    let Some(stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("s8").await;
    let mut holder = Upstream::connect(&stage.postgres.database()).await.unwrap();
    holder.text("CREATE SEQUENCE numbers; SELECT pg_advisory_lock(8)").await.unwrap();
    let looking = async {
        stage.until("SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
        let log = stage.log();
        assert_eq!((log.operations, log.committed, log.unsettled.len()), (1, 0, 1));
        drop(holder);
    };
    tokio::join!(all(&mut replicas, "SELECT pg_advisory_xact_lock(8)"), looking);
    assert_eq!((stage.log().committed, stage.log().unsettled.len()), (1, 0));

    all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1, 'a')").await;
    *stage.core.journal.head() = Err("the disk is full".to_owned());
    // No rollback would hide that a sequence moved.
    for sql in ["COMMIT", "SELECT nextval('numbers')", "BEGIN; SELECT nextval('numbers')"] {
        for answer in all(&mut replicas, sql).await {
            assert!(answer.unwrap_err().contains("audit log cannot be written: the disk is full"));
        }
    }
    let has_run = "SELECT is_called OR EXISTS (TABLE accounts) FROM numbers";
    assert_eq!(stage.direct(has_run).await.as_deref(), Some("f"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_9_a_slow_replica_delays_nobody_and_a_lonely_one_changes_nothing() {
    let Some(stage) = Stage::with(|it| it.vote_timeout = Duration::from_secs(1)).await else {
        return;
    };
    let mut replicas = stage.replicas("s9").await;
    let (fast, slow) = replicas.split_at_mut(2);
    let insert = "INSERT INTO accounts VALUES (1, 'a') RETURNING id";
    // On a busy machine the two may miss each other.
    until("two agree", async || all(fast, insert).await.iter().any(Result::is_ok)).await;
    assert_eq!(slow[0].text(insert).await.unwrap().as_deref(), Some("1"));
    let lonely = slow[0].text("INSERT INTO accounts VALUES (2, 'b')").await.unwrap_err();
    assert!(lonely.to_string().contains("only r2 asked"), "{lonely}");
    assert_eq!(stage.direct("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_10_what_the_gate_does_not_do_is_refused_with_the_way_out() {
    let Some(stage) = Stage::new().await else { return };
    let mut replica = stage.replica(0, "s10").await;
    replica.text("BEGIN; SAVEPOINT a").await.unwrap();
    for sql in ["SELECT 'b\\'; ROLLBACK TO a", "COMMIT PREPARED 'x'", "PREPARE TRANSACTION 'x'"] {
        let refused = replica.text(sql).await.unwrap_err().to_string();
        assert!(refused.contains("the gate does not do this"), "{sql}: {refused}");
    }
    // Two of three can cancel a statement, one cannot.
    let mut replicas = stage.replicas("s10b").await;
    let keys = replicas.each_ref().map(|it| it.cancel_key);
    let gate = Database::parse(&stage.urls[0]).unwrap();
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let cancelling = async {
        for key in &keys[..2] {
            stage.until(sleeping, "1").await;
            upstream::cancel(&gate, *key).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let sleep = "SELECT pg_sleep(120), count(*) FROM accounts";
    let (answers, ()) = tokio::join!(all(&mut replicas[..2], sleep), cancelling);
    for answer in answers {
        assert!(answer.unwrap_err().contains("user request"));
    }
    // A result that is long is whole.
    let mut replicas = stage.replicas("s11").await;
    let long = "SELECT repeat('x', 3000000), count(*) FROM accounts";
    for answer in all(&mut replicas, long).await {
        assert_eq!(answer.unwrap().unwrap().len(), 3_000_000);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_10_one_replica_can_listen_and_it_takes_two_to_notify() {
    let Some(stage) = Stage::new().await else { return };
    let mut listener = stage.replica(2, "").await;
    for sql in [
        "LISTEN News",
        "BEGIN; LISTEN dropped; ROLLBACK",
        "BEGIN; LISTEN \"a\"\";b\"; LISTEN old; COMMIT",
        "UNLISTEN old",
    ] {
        listener.text(sql).await.unwrap();
    }
    assert!(listener.text("NOTIFY news, 'alone'").await.is_err());
    let mut replicas = stage.replicas("notify").await;
    for sql in [
        "NOTIFY dropped; NOTIFY old",
        "BEGIN; NOTIFY news, 'never'; ROLLBACK",
        "NOTIFY news, 'once'",
        "SELECT pg_notify('a\";b', 'last')",
    ] {
        assert!(all(&mut replicas, sql).await.iter().all(Result::is_ok));
    }
    let mut next = async || timeout(TIMEOUT, listener.next()).await.unwrap().unwrap().body();
    assert_eq!(next().await.slice(4..), "news\0once\0");
    assert_eq!(next().await.slice(4..), "a\";b\0last\0");
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'UNLISTEN%'";
    stage.direct(end).await;
    assert!(wire::error_message(&next().await).contains("notifications are lost"));
}
