//! Correct instances count although their caches, pools and speeds differ.

use super::{
    super::{database::upstream::put_bind, wire::Value},
    *,
};
use postgres_protocol::message::frontend;

/// Prepares a statement, as a driver does that does not have it in its cache.
async fn prepare(upstream: &mut Upstream, sql: &str) -> Result<(), String> {
    frontend::parse("", sql, [], &mut upstream.out).unwrap();
    frontend::describe(b'S', "", &mut upstream.out).unwrap();
    upstream.sync().await.map(drop).map_err(|it| it.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_failed_transaction_one_instance_prepares_what_others_have_cached() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("cached").await;
    run_on_all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1); SAVEPOINT a").await;
    run_on_all(&mut replicas, "INSERT INTO accounts VALUES (1)").await;
    for sql in ["DELETE FROM accounts", "RELEASE a"] {
        assert!(prepare(&mut replicas[0], sql).await.unwrap_err().contains("is aborted"));
        assert!(replicas[1].query_text(sql).await.unwrap_err().to_string().contains("is aborted"));
    }
    prepare(&mut replicas[0], "ROLLBACK TO SAVEPOINT a").await.unwrap();
    run_on_all(&mut replicas[..2], "ROLLBACK TO SAVEPOINT a; COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_instance_prepares_a_statement_after_the_others_have_committed() {
    let Some(fixture) = Fixture::new().await else { return };
    let open = "INSERT INTO accounts VALUES (1) RETURNING id";
    fixture
        .query_directly(&format!("CREATE FUNCTION open() RETURNS int LANGUAGE sql AS '{open}'"))
        .await;
    fixture.core.load_catalog().await.unwrap();
    let mut replicas = fixture.replicas("lagging").await;
    let (fast, [slow]) = replicas.split_at_mut(2) else { unreachable!() };
    let update = "UPDATE accounts SET balance = 5 RETURNING balance";
    for sql in ["BEGIN", "SELECT open()", update, "COMMIT"] {
        run_on_all(fast, sql).await;
    }
    for sql in ["BEGIN", "SELECT open()"] {
        slow.query_text(sql).await.unwrap();
    }
    prepare(slow, update).await.unwrap();
    assert_eq!(slow.query_text(update).await.unwrap().as_deref(), Some("5"));
    assert_eq!(fixture.log().deviations, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_begin_that_names_the_default_modes_equals_one_that_names_none() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("pooled").await;
    let begins = [
        "BEGIN",
        "begin isolation level read committed, READ WRITE NOT DEFERRABLE",
        "BEGIN ISOLATION LEVEL SERIALIZABLE",
    ];
    for (upstream, begin) in replicas.iter_mut().zip(begins) {
        upstream.query_text(begin).await.unwrap();
    }
    let insert = "INSERT INTO accounts VALUES (1) RETURNING id";
    assert_eq!(run_on_all(&mut replicas[..2], insert).await, all_ok("1")[..2]);
    run_on_all(&mut replicas[..2], "COMMIT").await;
    assert!(replicas[2].query_text(insert).await.unwrap_err().to_string().contains("SERIALIZABLE"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_is_based_on_a_read_that_saw_later_changes_of_its_request() {
    let Some(fixture) = Fixture::with_options(|it| it.vote_timeout = Duration::from_secs(2)).await
    else {
        return;
    };
    fixture.query_directly("CREATE TABLE prices AS SELECT 7; CREATE TABLE orders (id int)").await;
    fixture.query_directly("CREATE VIEW sums AS SELECT sum(id) FROM orders").await;
    fixture.core.load_catalog().await.unwrap();
    // In the last case the others also ran the read later, so the instance gets their outcome.
    let cases = [("prices", true), ("orders", false), ("sums", false), ("public.orders", false)];
    for (read, counts) in cases {
        let mut replicas = fixture.replicas(read).await;
        run_on_all(&mut replicas[..2], "INSERT INTO orders VALUES (1)").await;
        run_on_all(&mut replicas[..2], "TABLE public.orders").await;
        replicas[2].query_text(&format!("TABLE {read}")).await.unwrap();
        replicas[2].query_text("INSERT INTO orders VALUES (1)").await.unwrap();
        let next = run_on_all(&mut replicas[1..], "INSERT INTO orders VALUES (2)").await;
        assert_eq!(next.iter().all(Result::is_ok), counts, "{read}: {next:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_statement_keeps_the_types_of_its_parameters_after_a_migration() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("migrated").await;
    for upstream in &mut replicas {
        prepare(upstream, "INSERT INTO accounts VALUES (1, 'a', $1)").await.unwrap();
    }
    fixture.query_directly("ALTER TABLE accounts ALTER balance TYPE real").await;
    for upstream in &mut replicas {
        let seven = Value { format: 1, bytes: Some(vec![0, 0, 0, 7].into()) };
        put_bind(&mut upstream.out, "", "", &[seven], &[]);
        frontend::execute("", 0, &mut upstream.out).unwrap();
        frontend::sync(&mut upstream.out);
        upstream.send().await.unwrap();
    }
    replicas[0].rows().await.unwrap();
    assert_eq!(fixture.query_directly("SELECT balance FROM accounts").await.as_deref(), Some("7"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_instance_gets_no_description_under_another_search_path() {
    let Some(fixture) = Fixture::new().await else { return };
    let switch = "CREATE FUNCTION switch() RETURNS text LANGUAGE sql \
                  AS $$SELECT set_config('search_path', 'other', true)$$";
    fixture.query_directly(switch).await;
    fixture.core.load_catalog().await.unwrap();
    let mut replicas = fixture.replicas("switched").await;
    for sql in ["BEGIN", "SELECT switch()", "SELECT txid_current()", "COMMIT"] {
        run_on_all(&mut replicas[..2], sql).await;
    }
    for sql in ["BEGIN", "SELECT switch()"] {
        replicas[2].query_text(sql).await.unwrap();
    }
    assert!(prepare(&mut replicas[2], "TABLE accounts").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_is_converted_under_the_settings_of_its_transaction() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("dates").await;
    run_on_all(&mut replicas, "BEGIN").await;
    run_on_all(&mut replicas, "SET LOCAL DateStyle = 'SQL, DMY'").await;
    let sql = "SELECT make_date(2000, 1, 2), count(*) FROM accounts";
    assert_eq!(run_on_all(&mut replicas[..2], sql).await, all_ok("02/01/2000")[..2]);
    let out = &mut replicas[2].out;
    frontend::parse("", sql, [], out).unwrap();
    put_bind(out, "", "", &[], &[1]);
    frontend::execute("", 0, out).unwrap();
    // In binary, a date is the number of days since 1 January 2000.
    assert_eq!(replicas[2].sync().await.unwrap()[0][0], "\0\0\0\x01");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_statement_fails_after_a_migration_replaced_a_column() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut alone = fixture.replica(0, "").await;
    prepare(&mut alone, "TABLE accounts").await.unwrap();
    fixture.query_directly("ALTER TABLE accounts DROP balance, ADD debt int").await;
    put_bind(&mut alone.out, "", "", &[], &[]);
    frontend::execute("", 0, &mut alone.out).unwrap();
    assert!(alone.sync().await.is_err());
}
