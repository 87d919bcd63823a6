//! Checks that failed transactions leave nothing behind, in tables or in shared connections.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn with_more_than_f_faulty_instances_all_get_the_reason_and_nothing_commits() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut replicas = fixture.replicas("three").await;
    run_on_all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1, 'a')").await;
    for (id, upstream) in replicas.iter_mut().enumerate() {
        send(upstream, &format!("UPDATE accounts SET balance = {id}")).await;
    }
    for upstream in &mut replicas {
        let reason = upstream.read_text().await.unwrap_err().to_string();
        assert!(reason.contains("no f + 1") && reason.contains("where others have"), "{reason}");
    }
    fixture.wait_for_result(OPEN_TRANSACTIONS, "0").await;
    run_on_all(&mut replicas, "COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_runs_in_the_rest_of_a_transaction_that_timed_out() {
    let Some(fixture) = Fixture::with_options(|it| it.idle_timeout = Duration::ZERO).await else {
        return;
    };
    let mut replicas = fixture.replicas("idle").await;
    for (rest, status) in [("COMMIT", b'I'), ("SAVEPOINT s; INSERT INTO accounts VALUES (2)", b'E')]
    {
        run_on_all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1)").await;
        fixture.wait_for_result(OPEN_TRANSACTIONS, "0").await;
        for answer in run_on_all(&mut replicas, rest).await {
            assert!(answer.unwrap_err().contains("open for too long"));
        }
        assert_eq!(replicas[0].status, status);
    }
    assert_eq!(fixture.query_directly("SELECT count(*) FROM accounts").await.as_deref(), Some("0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_request_on_a_connection_gets_no_role_or_setting() {
    let Some(fixture) = Fixture::with_options(|it| it.connections_max = 1).await else { return };
    fixture.query_directly("CREATE ROLE clerk; GRANT ALL ON accounts TO clerk").await;
    let (mut first, mut second) = (fixture.replicas("a").await, fixture.replicas("b").await);
    let who = "SELECT current_user, count(*) FROM accounts";
    run_on_all(&mut first, "SET ROLE clerk").await;
    assert_eq!(run_on_all(&mut first, who).await, all_ok("clerk"));
    assert_eq!(run_on_all(&mut second, who).await, all_ok("shop"));

    let zone = "SELECT current_setting('timezone'), count(*) FROM accounts";
    run_on_all(&mut second, &format!("BEGIN; {zone}; SET timezone TO 'Japan'; {zone}; ROLLBACK"))
        .await;
    run_on_all(&mut second, "SET timezone TO 'Japan'").await;
    assert_eq!(run_on_all(&mut second, zone).await, all_ok("Japan"));
}
