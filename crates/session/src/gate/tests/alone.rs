//! One instance alone changes nothing, even if the gate takes its statements for harmless.

use super::{
    super::{
        run::guard::run_guarded,
        vote::operation::{Action, Batch},
        wire::Value,
    },
    *,
};

/// A read-only transaction of PostgreSQL 15 allows the last of these.
const WRITES: [&str; 3] =
    ["DELETE FROM accounts", "PERFORM nextval('numbers')", "PERFORM lo_create(0)"];

const UNCHANGED: &str = "SELECT EXISTS (TABLE accounts) AND NOT is_called \
    AND NOT EXISTS (TABLE pg_largeobject_metadata) FROM numbers";

/// Returns a database with a function `harm`, and the id of a type whose values call it.
async fn fixture() -> Option<(Fixture, u32)> {
    let fixture = Fixture::new().await?;
    fixture.query_directly("INSERT INTO accounts VALUES (1); CREATE SEQUENCE numbers").await;
    define_harm(&fixture, WRITES[0]).await;
    let domain = "CREATE DOMAIN trap AS text CHECK (harm(VALUE)); SELECT 'trap'::regtype::oid";
    let trap = fixture.query_directly(domain).await?.parse().unwrap();
    Some((fixture, trap))
}

async fn define_harm(fixture: &Fixture, write: &str) {
    let head = "CREATE OR REPLACE FUNCTION harm(text) RETURNS bool LANGUAGE plpgsql";
    fixture.query_directly(&format!("{head} AS $$BEGIN {write}; RETURN true; END$$")).await;
}

/// Returns a batch of the extended protocol, in which each `$1` has this type.
fn extended(text: &str, type_oid: u32) -> Arc<Batch> {
    let actions = text.split(';').flat_map(|text| {
        let mut sql = Batch::query(text).0[0].sql().unwrap().clone();
        sql.types.extend(text.contains("$1").then_some(type_oid));
        let values = vec![Value { format: 0, bytes: Some("x".into()) }; sql.types.len()];
        let script = Arc::clone(&sql.script);
        let bind = Action::Bind { portal: String::new(), sql, values, formats: Vec::new() };
        [bind, Action::Execute { portal: String::new(), rows: 0, script }]
    });
    Arc::new(Batch(actions.chain([Action::Sync]).collect()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_field_of_a_parameter_counts_as_a_call() {
    let Some((fixture, _)) = fixture().await else { return };
    fixture.core.load_catalog().await.unwrap();
    for text in ["SELECT $1.\"harm\"", "SELECT $1. harm", "SELECT $1.harm"] {
        let mut alone = fixture.replica(0, "").await;
        let outcome = alone.run(&extended(text, 25), std::future::pending()).await.unwrap();
        assert!(format!("{:?}", outcome.parts).contains("QU001"), "{text}: {outcome:?}");
    }
}

/// No text names the parameter's type, so the catalog cannot veto these statements.
#[tokio::test(flavor = "multi_thread")]
async fn code_that_no_word_shows_changes_nothing() {
    let Some((fixture, trap)) = fixture().await else { return };
    let texts = [
        "SELECT $1",
        "SELECT $1 FROM pg_type",
        "SELECT set_config('quorate.session', $1, false)",
        "SELECT set_config('app.user', $1, false)",
        "SET timezone = 'CET' /* $1 */",
        "BEGIN; SELECT set_config('app.user', $1, true)",
        "BEGIN; SELECT $1; COMMIT",
        "COMMIT; SELECT $1",
        "COMMIT /* $1 */",
    ];
    for write in WRITES {
        define_harm(&fixture, write).await;
        for (text, start) in texts.iter().flat_map(|it| [(it, ""), (it, "BEGIN")]) {
            // In a request, the statements that end a transaction would wait for a vote.
            let requests: &[_] =
                if text.contains("COMMIT") || start == "BEGIN" { &[""] } else { &["", "r"] };
            for request in requests {
                let mut alone = fixture.replica(0, request).await;
                alone.query_text(start).await.unwrap();
                alone.run(&extended(text, trap), std::future::pending()).await.unwrap();
                alone.query_text("COMMIT").await.unwrap();
                let unchanged = fixture.query_directly(UNCHANGED).await;
                assert_eq!(unchanged.as_deref(), Some("t"), "{write}: {start}; {text}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guard_stops_writes_without_any_veto() {
    let Some((fixture, _)) = fixture().await else { return };
    let texts = [
        "SELECT harm('')",
        "SELECT harm(''); RESET ALL",
        "RESET transaction_read_only; SELECT harm('')",
        "SELECT 1; COMMIT; SELECT harm('')",
        "BEGIN READ WRITE; SELECT harm(''); COMMIT AND CHAIN",
        "BEGIN; SAVEPOINT a; SELECT 1; ROLLBACK TO a; SELECT harm('')",
        "BEGIN; DECLARE c CURSOR FOR SELECT harm(''); FETCH c",
    ];
    for write in WRITES {
        define_harm(&fixture, write).await;
        for batch in texts.iter().flat_map(|it| [Arc::new(Batch::query(it)), extended(it, 0)]) {
            let mut upstream = Upstream::connect(&fixture.postgres.database()).await.unwrap();
            if run_guarded(&mut upstream, &batch).await.is_ok() {
                upstream.query_text("COMMIT").await.unwrap();
            }
            assert_eq!(fixture.query_directly(UNCHANGED).await.as_deref(), Some("t"), "{batch:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replies_show_nothing_of_the_guard() {
    let Some((fixture, _)) = fixture().await else { return };
    let mut bare = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    let mut guarded = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    let texts = [
        "SELECT set_config('timezone', 'CET', true)",
        "BEGIN; SELECT set_config('timezone', 'Japan', false); COMMIT",
        "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL",
        "SHOW transaction_read_only; SELECT pg_is_in_recovery()",
        "BEGIN /* \u{e4} */; SET timezone = 'CET'; SELECT missing; COMMIT",
        "ROLLBACK; TABLE accounts",
    ];
    let simple = texts.map(|it| Arc::new(Batch::query(it)));
    for batch in simple.into_iter().chain(texts.map(|it| extended(it, 0))) {
        let expected = bare.run(&batch, std::future::pending()).await.unwrap();
        let got = run_guarded(&mut guarded, &batch).await.unwrap();
        assert_eq!((got.parts, got.failed), (expected.parts, expected.failed));
    }
}
