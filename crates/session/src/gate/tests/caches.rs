//! Correct instances count although their caches, pools and speeds differ.

use super::*;
use postgres_protocol::message::frontend;

/// Prepares a statement, as a driver does that does not have it in its cache.
async fn prepare(upstream: &mut Upstream, sql: &str) -> Result<(), String> {
    frontend::parse("", sql, [], &mut upstream.out).unwrap();
    frontend::describe(b'S', "", &mut upstream.out).unwrap();
    upstream.sync().await.map(drop).map_err(|it| it.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_failed_transaction_one_instance_prepares_what_others_have_cached() {
    let Some(stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("cached").await;
    all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1); SAVEPOINT a").await;
    all(&mut replicas, "INSERT INTO accounts VALUES (1)").await;
    for sql in ["DELETE FROM accounts", "RELEASE a"] {
        assert!(prepare(&mut replicas[0], sql).await.unwrap_err().contains("is aborted"));
        assert!(replicas[1].text(sql).await.unwrap_err().to_string().contains("is aborted"));
    }
    prepare(&mut replicas[0], "ROLLBACK TO SAVEPOINT a").await.unwrap();
    all(&mut replicas[..2], "ROLLBACK TO SAVEPOINT a; COMMIT").await;
    assert_eq!(stage.direct("SELECT count(*) FROM accounts").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_instance_prepares_a_statement_after_the_others_have_committed() {
    let Some(stage) = Stage::new().await else { return };
    let open = "INSERT INTO accounts VALUES (1) RETURNING id";
    stage.direct(&format!("CREATE FUNCTION open() RETURNS int LANGUAGE sql AS '{open}'")).await;
    stage.core.load_catalog().await.unwrap();
    let mut replicas = stage.replicas("lagging").await;
    let (fast, [slow]) = replicas.split_at_mut(2) else { unreachable!() };
    let update = "UPDATE accounts SET balance = 5 RETURNING balance";
    for sql in ["BEGIN", "SELECT open()", update, "COMMIT"] {
        all(fast, sql).await;
    }
    for sql in ["BEGIN", "SELECT open()"] {
        slow.text(sql).await.unwrap();
    }
    prepare(slow, update).await.unwrap();
    assert_eq!(slow.text(update).await.unwrap().as_deref(), Some("5"));
    assert_eq!(stage.log().deviations, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_begin_that_names_the_default_modes_equals_one_that_names_none() {
    let Some(stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("pooled").await;
    let begins = [
        "BEGIN",
        "begin isolation level read committed, READ WRITE NOT DEFERRABLE",
        "BEGIN ISOLATION LEVEL SERIALIZABLE",
    ];
    for (upstream, begin) in replicas.iter_mut().zip(begins) {
        upstream.text(begin).await.unwrap();
    }
    let insert = "INSERT INTO accounts VALUES (1) RETURNING id";
    assert_eq!(all(&mut replicas[..2], insert).await, good("1")[..2]);
    all(&mut replicas[..2], "COMMIT").await;
    assert!(replicas[2].text(insert).await.unwrap_err().to_string().contains("SERIALIZABLE"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_is_based_on_a_read_that_saw_later_changes_of_its_request() {
    let Some(stage) = Stage::with(|it| it.vote_timeout = Duration::from_secs(3)).await else {
        return;
    };
    stage.direct("CREATE TABLE prices AS SELECT 7; CREATE TABLE orders (id int)").await;
    stage.direct("CREATE VIEW sums AS SELECT sum(id) FROM orders").await;
    stage.core.load_catalog().await.unwrap();
    for (read, counts) in [("prices", true), ("orders", false), ("sums", false)] {
        let mut replicas = stage.replicas(read).await;
        all(&mut replicas[..2], "INSERT INTO orders VALUES (1)").await;
        replicas[2].text(&format!("TABLE {read}")).await.unwrap();
        replicas[2].text("INSERT INTO orders VALUES (1)").await.unwrap();
        let next = all(&mut replicas[1..], "INSERT INTO orders VALUES (2)").await;
        assert_eq!(next.iter().all(Result::is_ok), counts, "{read}: {next:?}");
    }
}
