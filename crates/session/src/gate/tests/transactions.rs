//! Transactions that go wrong leave nothing behind, in tables or in shared connections.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn with_more_than_f_wrong_all_hear_the_reason_and_nothing_is_half_done() {
    let Some(stage) = Stage::new().await else { return };
    let mut replicas = stage.replicas("three").await;
    all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1, 'a')").await;
    for (id, upstream) in replicas.iter_mut().enumerate() {
        send(upstream, &format!("UPDATE accounts SET balance = {id}")).await;
    }
    for upstream in &mut replicas {
        let reason = upstream.read_text().await.unwrap_err().to_string();
        assert!(reason.contains("no f + 1") && reason.contains("where others have"), "{reason}");
    }
    stage.until(OPEN, "0").await;
    all(&mut replicas, "COMMIT").await;
    assert_eq!(stage.direct("SELECT count(*) FROM accounts").await.as_deref(), Some("0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_runs_in_the_rest_of_a_transaction_that_timed_out() {
    let Some(stage) = Stage::with(|it| it.idle_timeout = Duration::ZERO).await else { return };
    let mut replicas = stage.replicas("idle").await;
    for (rest, status) in [("COMMIT", b'I'), ("SAVEPOINT s; INSERT INTO accounts VALUES (2)", b'E')]
    {
        all(&mut replicas, "BEGIN; INSERT INTO accounts VALUES (1)").await;
        stage.until(OPEN, "0").await;
        for answer in all(&mut replicas, rest).await {
            assert!(answer.unwrap_err().contains("open for too long"));
        }
        assert_eq!(replicas[0].status, status);
    }
    assert_eq!(stage.direct("SELECT count(*) FROM accounts").await.as_deref(), Some("0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_request_on_a_connection_gets_no_role_or_setting() {
    let Some(stage) = Stage::with(|it| it.connections_max = 1).await else { return };
    stage.direct("CREATE ROLE clerk; GRANT ALL ON accounts TO clerk").await;
    let (mut first, mut second) = (stage.replicas("a").await, stage.replicas("b").await);
    let who = "SELECT current_user, count(*) FROM accounts";
    all(&mut first, "SET ROLE clerk").await;
    assert_eq!(all(&mut first, who).await, good("clerk"));
    assert_eq!(all(&mut second, who).await, good("shop"));

    let zone = "SELECT current_setting('timezone'), count(*) FROM accounts";
    all(&mut second, &format!("BEGIN; {zone}; SET timezone TO 'Japan'; {zone}; ROLLBACK")).await;
    all(&mut second, "SET timezone TO 'Japan'").await;
    assert_eq!(all(&mut second, zone).await, good("Japan"));
}
