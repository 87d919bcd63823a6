//! Compares the gate with a direct connection while one instance is slow, or reads alone.

use super::{
    differential::{Random, seeds},
    *,
};

const SCHEMA: &str = "CREATE TABLE logins (name text, at timestamptz DEFAULT now()); \
    CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN \
    PERFORM set_config('app.who', NEW.name, true), set_config('app.at', NEW.at::text, true); \
    RETURN NEW; END$$; \
    CREATE TRIGGER remember BEFORE INSERT ON logins FOR EACH ROW EXECUTE FUNCTION remember(); \
    CREATE TABLE letters AS SELECT unnest('{ann,bob,eve}'::text[]) AS owner; \
    ALTER TABLE letters ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
    CREATE POLICY own ON letters USING (owner = current_setting('app.who')); \
    CREATE ROLE clerk; GRANT ALL ON logins, letters TO clerk";

const START: &str = "SET ROLE clerk; SET app.who = 'eve'; SET app.at = ''";

const CHANGES: [&str; 5] = [
    "INSERT INTO logins VALUES ('ann')",
    "INSERT INTO logins VALUES ('bob')",
    "SELECT pg_advisory_lock_shared(5)",
    "SET app.who = 'bob'",
    "SET LOCAL app.who = 'ann'",
];

const READS: [&str; 4] = [
    "TABLE letters",
    "SELECT current_setting('app.who')",
    "SELECT now()::text = current_setting('app.at')",
    "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
];

async fn fixture() -> Option<Fixture> {
    let fixture = Fixture::with_options(|it| it.vote_timeout = Duration::from_secs(10)).await?;
    fixture.query_directly(SCHEMA).await;
    fixture.core.load_catalog().await.unwrap();
    Some(fixture)
}

async fn answer(upstream: &mut Upstream, sql: &str) -> Result<Option<String>, String> {
    upstream.query_text(sql).await.map_err(|it| it.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_sees_its_own_connection_however_slow_the_other_instance_is() {
    let Some(fixture) = fixture().await else { return };
    for seed in seeds(12).take(1_000) {
        let mut random = Random(seed);
        let mut direct = Upstream::connect(&fixture.postgres.database()).await.unwrap();
        let mut replicas = fixture.replicas(&format!("slow-{seed}")).await;
        let begin = ["", "BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ"][random.below(3)];
        let mut case = vec![START, begin, CHANGES[random.below(3)]];
        for _ in 0..3 {
            case.extend([READS[random.below(4)], CHANGES[random.below(5)]]);
        }
        case.extend(["COMMIT", READS[random.below(4)], "DISCARD ALL"]);
        for sql in &case {
            let expected = answer(&mut direct, sql).await;
            let mut answers = Vec::new();
            if READS.contains(sql) {
                // The second instance asks once the first has its answer, or never.
                for upstream in &mut replicas[random.below(2)..2] {
                    answers.push(answer(upstream, sql).await);
                }
            } else {
                answers = run_on_all(&mut replicas[..2], sql).await;
            }
            let is_right = answers.iter().all(|it| *it == expected);
            assert!(is_right, "seed {seed}: {case:?}: {sql}: {answers:?}, not {expected:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_read_gets_an_error_instead_of_the_rows_of_another_user() {
    let Some(fixture) = fixture().await else { return };
    for (number, later) in [CHANGES[1], "COMMIT"].into_iter().enumerate() {
        let mut replicas = fixture.replicas(&format!("late-{number}")).await;
        for sql in [START, "BEGIN", CHANGES[0]] {
            run_on_all(&mut replicas, sql).await;
        }
        run_on_all(&mut replicas[..2], later).await;
        let late = answer(&mut replicas[2], READS[0]).await;
        assert!(late.is_err(), "after {later}: {late:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_read_fills_a_cache_and_its_instance_still_gets_the_outcomes() {
    let Some(fixture) = fixture().await else { return };
    let mut replicas = fixture.replicas("detached").await;
    let insert = "INSERT INTO accounts VALUES (1) RETURNING id";
    run_on_all(&mut replicas, "BEGIN").await;
    for sql in [insert, "COMMIT"] {
        run_on_all(&mut replicas[..2], sql).await;
    }
    for (sql, expected) in [("SELECT count(*) FROM logins", "0"), (insert, "1")] {
        assert_eq!(answer(&mut replicas[2], sql).await, Ok(Some(expected.to_owned())));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_that_began_alike_may_continue_on_each_others_connections() {
    let Some(fixture) = fixture().await else { return };
    let (mut first, mut second) =
        (fixture.replicas("twins").await, fixture.replicas("twins").await);
    for sql in ["BEGIN", "TABLE accounts"] {
        run_on_all(&mut first[..2], sql).await;
        run_on_all(&mut second[..2], sql).await;
    }
    std::mem::swap(&mut first[1], &mut second[1]);
    run_on_all(&mut first[..2], "INSERT INTO accounts VALUES (1)").await;
    for upstream in &mut second[..2] {
        assert_eq!(answer(upstream, "SELECT id FROM accounts").await, Ok(None));
    }
    run_on_all(&mut second[..2], "INSERT INTO accounts VALUES (2)").await;
    run_on_all(&mut first[..2], "ROLLBACK").await;
    run_on_all(&mut second[..2], "COMMIT").await;
    assert_eq!(fixture.query_directly("SELECT sum(id) FROM accounts").await.as_deref(), Some("2"));
}
