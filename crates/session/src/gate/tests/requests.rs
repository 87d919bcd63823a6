//! Tests of the state that belongs to a request, and of what one instance may do alone.

use super::*;
use crate::auth::{GATE_KEYS, InstanceKey, generate_keys};
use quorate_system::clock::wall_clock;

async fn value(upstream: &mut Upstream, sql: &str) -> String {
    upstream.query_text(sql).await.map_or_else(|it| it.to_string(), Option::unwrap_or_default)
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_state_ends_with_its_request_and_the_next_request_gets_an_error() {
    let Some(fixture) = Fixture::with_options(|it| it.connections_max = 1).await else { return };
    let mut replicas = fixture.replicas("first").await;
    run_on_all(&mut replicas, "SET TIME ZONE 'Japan'").await;
    run_on_all(&mut replicas, "CREATE TEMP TABLE accounts AS SELECT 7; SELECT pg_advisory_lock(1)")
        .await;
    assert_eq!(run_on_all(&mut replicas, "TABLE accounts").await, all_ok("7"));
    run_on_all(&mut replicas, "SET quorate.session TO 'second'").await;
    for what in ["\"accounts\"", "an advisory lock"] {
        for answer in run_on_all(&mut replicas, "TABLE accounts").await {
            assert!(
                answer.unwrap_err().contains(&format!("{what} belonged to an earlier request"))
            );
        }
    }
    let zone = "SELECT current_setting('timezone'), count(*) FROM accounts";
    assert_eq!(run_on_all(&mut replicas, zone).await, all_ok("Japan"));
    fixture.wait_for_result("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'", "0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_one_instance_sees_its_transaction_and_cannot_abort_it() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("cold").await;
    run_on_all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1)").await;
    run_on_all(&mut replicas[..2], "UPDATE accounts SET balance = 0").await;
    assert_eq!(value(&mut replicas[2], "SELECT count(*) FROM accounts").await, "1");
    assert!(value(&mut replicas[2], "SELECT 1 / balance FROM accounts").await.contains("by zero"));
    run_on_all(&mut replicas[..2], "COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
    assert_eq!(fixture.log().deviations, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_of_one_instance_does_not_hold_up_the_others() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut holder = fixture.replica(2, "").await;
    holder.query_text("BEGIN; TABLE accounts").await.unwrap();
    let mut replicas = fixture.replicas("truncate").await;
    assert_eq!(run_on_all(&mut replicas[..2], "TRUNCATE accounts").await, vec![Ok(None); 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_request_with_one_idempotency_key_changes_nothing_and_each_relay_notes_it() {
    let Some(fixture) = Fixture::new().await else { return };
    let (mut drivers, refused) = (Vec::new(), [(); 3].map(|()| crate::RefusedRetries::default()));
    for (url, refused) in fixture.urls.iter().zip(&refused) {
        let relay =
            Relay::open("127.0.0.1:0".parse().unwrap(), Database::parse(url).unwrap(), None);
        let relay = relay.await.unwrap().noting(refused.clone());
        let database = Database::parse(&relay.url().unwrap()).unwrap();
        tokio::spawn(relay.run());
        drivers.push(Upstream::connect(&database).await.unwrap());
    }
    for attempt in 0..2_u8 {
        let (hash, key) = (quorate_types::Digest([attempt; 32]), Some("00000000000000ab"));
        let name = crate::chain::derived_headers(wall_clock().0, &hash, key)[0].1.clone();
        let sql = format!("/*quorate.session='{name}'*/ INSERT INTO accounts VALUES ({attempt})");
        for answer in run_on_all(&mut drivers, &sql).await {
            assert_eq!(answer.is_err_and(|it| it.contains("Idempotency-Key")), attempt == 1);
        }
        assert_eq!(refused.each_ref().map(|noted| noted.take(&name)), [attempt == 1; 3]);
    }
    assert!(fixture.log().memory.keys.is_taken("80000000000000000000000000ab0000"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_proves_who_voted_and_an_unsigned_vote_does_not_count() {
    let folder = tempfile::tempdir().unwrap();
    generate_keys(folder.path(), 3).unwrap();
    let keys = PublicKey::read(&folder.path().join(GATE_KEYS)).unwrap();
    let Some(fixture) = Fixture::with_options(|it| it.keys.clone_from(&keys)).await else { return };
    let mut signing = Vec::new();
    for (id, url) in fixture.urls.iter().enumerate() {
        let key = InstanceKey::read(&folder.path().join(format!("r{id}.key"))).unwrap();
        let listen = "127.0.0.1:0".parse().unwrap();
        let relay = Relay::open(listen, Database::parse(url).unwrap(), Some(key)).await.unwrap();
        let database = Database::parse(&relay.url().unwrap()).unwrap();
        tokio::spawn(relay.run());
        signing.push(Upstream::connect(&database).await.unwrap());
    }
    let insert = "/*quorate.session='s'*/ INSERT INTO accounts VALUES (1) RETURNING id";
    assert_eq!(run_on_all(&mut signing, insert).await, all_ok("1"));
    assert!(value(&mut fixture.replica(0, "").await, insert).await.contains("only signed votes"));
    let path = fixture.dir.path().join(AUDIT_LOG);
    let earlier = keys.iter().rev().copied().collect::<Vec<_>>();
    assert!(AuditSummary::check(&[&path], std::slice::from_ref(&earlier)).is_err());
    let keys = [earlier, keys];
    assert_eq!(AuditSummary::check(&[&path], &keys).unwrap().signed, 1);
    let first = fs::read_to_string(&path).unwrap().lines().next().unwrap().replace("(1)", "(2)");
    let forged = folder.path().join(AUDIT_LOG);
    fs::write(&forged, first + "\n").unwrap();
    assert!(matches!(AuditSummary::check(&[&forged], &keys), Err(AuditLogError::Unsigned { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_runs_once_although_a_byzantine_instance_votes_with_a_warm_and_a_cold_one() {
    let Some(fixture) = Fixture::with_options(|it| it.vote_timeout = Duration::from_secs(5)).await
    else {
        return;
    };
    fixture.query_directly("INSERT INTO accounts VALUES (1)").await;
    let pair = async |id| [fixture.replica(id, "twice").await, fixture.replica(2, "twice").await];
    let (mut warm, mut cold) = (pair(0).await, pair(1).await);
    let update = "UPDATE accounts SET balance = balance + 1";
    for (pair, first) in [(&mut warm, update), (&mut cold, "TABLE accounts")] {
        run_on_all(pair, "BEGIN").await;
        run_on_all(pair, first).await;
    }
    run_on_all(&mut warm, "COMMIT").await;
    run_on_all(&mut cold, update).await;
    run_on_all(&mut cold, "COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT balance FROM accounts").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_that_quotes_a_severity_ends_no_connection() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("quoted").await;
    run_on_all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1)").await;
    for answer in run_on_all(&mut replicas, "SAVEPOINT a; SELECT 'VFATAL'::json").await {
        assert!(answer.unwrap_err().starts_with("invalid input syntax"));
    }
    run_on_all(&mut replicas, "ROLLBACK TO a; COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_without_a_vote_uses_the_read_only_login() {
    let Some(plain) = Fixture::new().await else { return };
    plain.query_directly("CREATE ROLE reader LOGIN; CREATE TABLE secrets AS SELECT 7").await;
    plain.query_directly("GRANT SELECT ON accounts TO reader").await;
    let mut reader = plain.postgres.database();
    reader.user = "reader".to_owned();
    let folder = tempfile::tempdir().unwrap();
    let options = GateOptions { reader: Some(reader), ..options(&plain.postgres, &folder) };
    let gate = Gate::open(options).await.unwrap();
    let database = Database::parse(&gate.url(0).unwrap()).unwrap();
    let other = Database::parse(&gate.url(1).unwrap()).unwrap();
    tokio::spawn(gate.run());
    let mut alone = Upstream::connect(&database).await.unwrap();
    assert_eq!(value(&mut alone, "SELECT count(*) FROM accounts").await, "0");
    assert!(value(&mut alone, "TABLE secrets").await.contains("permission denied"));
    let login = "SELECT current_setting('session_authorization')";
    assert_eq!(value(&mut alone, login).await, "reader");

    // In a request, the instances vote on what that login cannot answer.
    let mut both = [alone, Upstream::connect(&other).await.unwrap()];
    let user = plain.postgres.database().user;
    run_on_all(&mut both, "SET quorate.session TO 'r'").await;
    for sql in ["SELECT current_user", &format!("SELECT set_config('role', '{user}', false)")] {
        assert_eq!(run_on_all(&mut both, sql).await, all_ok(&user)[..2], "{sql}");
    }
    let naming = "SELECT set_config('quorate.session', 'next', false)";
    assert_eq!(value(&mut both[0], naming).await, "next");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_with_a_computed_name_ends_with_its_request_and_the_next_gets_an_error() {
    let Some(fixture) = Fixture::new().await else { return };
    let function = |name: &str, body: &str| {
        format!("CREATE FUNCTION {name}(k text) RETURNS void LANGUAGE plpgsql AS $${body}$$")
    };
    for (name, body) in [
        ("put", "BEGIN PERFORM set_config('app.' || k, 'v', false); END"),
        ("indirect", "BEGIN PERFORM put(k); END"),
        ("dynamic", "BEGIN EXECUTE format('SET app.%I = v', k); END"),
        ("literal", "DECLARE s text := 'SET app.kept = ' || k; BEGIN EXECUTE s; END"),
        ("local", "BEGIN PERFORM set_config('app.' || k, 'v', true); END"),
    ] {
        fixture.query_directly(&function(name, body)).await;
    }
    fixture.core.load_catalog().await.unwrap();
    let block = "DO $$BEGIN PERFORM set_config('app.' || 'who', 'v', false); END$$";
    let sets = ["SELECT put('who')", "SELECT indirect('who')", "SELECT dynamic('who')", block];
    let read = "SELECT current_setting('app.who', true)";
    let mut replicas = fixture.replicas("").await;
    for (index, set) in sets.into_iter().enumerate() {
        // The second request sets it again, and so needs no warning.
        for name in ["first", "second"] {
            run_on_all(&mut replicas, &format!("SET quorate.session TO '{name}{index}'")).await;
            assert!(run_on_all(&mut replicas, set).await.iter().all(Result::is_ok), "{set}");
            assert_eq!(run_on_all(&mut replicas, read).await, all_ok("v"), "{set}");
        }
        run_on_all(&mut replicas, &format!("SET quorate.session TO 'third{index}'")).await;
        assert_eq!(run_on_all(&mut replicas, "SELECT count(*) FROM accounts").await, all_ok("0"));
        for answer in run_on_all(&mut replicas, read).await {
            assert!(answer.unwrap_err().contains("belonged to an earlier request"), "{set}");
        }
    }
    run_on_all(&mut replicas, "SELECT local('who')").await;
    run_on_all(&mut replicas, "SET quorate.session TO 'last'").await;
    assert_eq!(run_on_all(&mut replicas, read).await, all_ok(""));
    run_on_all(&mut replicas, "SELECT literal('v')").await;
    run_on_all(&mut replicas, "SET quorate.session TO 'next'").await;
    assert_eq!(run_on_all(&mut replicas, "SELECT current_setting('app.kept')").await, all_ok("v"));
}

#[test]
fn a_key_stays_taken_if_one_of_two_commits_of_its_request_fails() {
    let name = |attempt| {
        let hash = quorate_types::Digest([attempt; 32]);
        crate::chain::derived_headers(1, &hash, Some("00000000000000ab"))[0].1.clone()
    };
    let keys = audit::idempotency_keys::IdempotencyKeys::default();
    (0..2).for_each(|_| keys.claim(&name(0)).unwrap());
    keys.release(&name(0));
    assert_eq!(keys.claim(&name(1)), Err(vote::OperationError::Repeated));
    keys.release(&name(0));
    assert_eq!(keys.claim(&name(1)), Ok(()));
    assert!(keys.is_taken(&name(0)) && !keys.had_effect_before(&name(0)));
    keys.note_effect(&name(1));
    keys.release(&name(1));
    assert!(keys.had_effect_before(&name(0)) && !keys.had_effect_before(&name(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_receives_its_own_notification_and_a_hidden_listen_is_refused() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("hears").await;
    for sql in ["BEGIN", "LISTEN news", "NOTIFY news, 'own'", "COMMIT"] {
        run_on_all(&mut replicas[..2], sql).await;
    }
    let notification = timeout(TIMEOUT, replicas[0].next()).await.unwrap().unwrap();
    assert_eq!(notification.body().slice(4..), "news\0own\0");
    fixture
        .query_directly("CREATE FUNCTION hear() RETURNS void LANGUAGE sql AS 'LISTEN hidden'")
        .await;
    fixture.core.load_catalog().await.unwrap();
    for sql in ["SELECT hear()", "DO $$BEGIN LISTEN hidden; END$$"] {
        let mut replicas = fixture.replicas(&sql[..2]).await;
        assert!(
            run_on_all(&mut replicas, sql).await[0]
                .as_ref()
                .unwrap_err()
                .contains("does not support this")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn begin_opens_a_transaction_outside_of_a_request_while_a_cursor_is_held() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut alone = fixture.replica(0, "").await;
    let declare = "DECLARE c CURSOR WITH HOLD FOR TABLE accounts";
    for sql in ["BEGIN", "COMMIT", declare, "BEGIN", "TABLE accounts"] {
        alone.query_text(sql).await.unwrap();
    }
    assert_eq!(alone.status, b'T');
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_names_the_request_for_a_driver_that_knows_none() {
    let Some(fixture) = Fixture::new().await else { return };
    let ((name, named), mut drivers) = (tokio::sync::watch::channel(String::new()), Vec::new());
    for url in &fixture.urls {
        let relay =
            Relay::open("127.0.0.1:0".parse().unwrap(), Database::parse(url).unwrap(), None);
        let relay = relay.await.unwrap().naming(named.clone());
        let database = Database::parse(&relay.url().unwrap()).unwrap();
        tokio::spawn(relay.run());
        drivers.push(Upstream::connect(&database).await.unwrap());
    }
    let insert = "INSERT INTO accounts SELECT count(*) FROM accounts RETURNING id";
    for request in ["0", "1"] {
        assert!(
            drivers[0].query_text(insert).await.unwrap_err().to_string().contains("no request")
        );
        name.send_replace(request.to_owned());
        assert_eq!(run_on_all(&mut drivers, insert).await, all_ok(request));
        name.send_replace(String::new());
    }
}
