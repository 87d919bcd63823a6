//! Checks the gate's promise: any messages get the same replies and leave the same tables as over a
//! direct connection, and nothing that one instance sends alone changes the database.
//!
//! `QUORATE_GATE_CASES` sets the number of cases, `QUORATE_GATE_SEED` the first seed.

use super::{
    super::{
        database::upstream::put_bind,
        wire::{Value, error_fields, put},
    },
    *,
};
use bytes::BytesMut;
use postgres_protocol::message::frontend;

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, v text); CREATE SEQUENCE s; \
    CREATE SCHEMA \"Other\"; CREATE TABLE \"Other\".t AS SELECT 7 AS id, 'other' AS v; \
    CREATE VIEW counts AS SELECT nextval('s'); \
    CREATE FUNCTION sly(int) RETURNS int8 STABLE LANGUAGE sql AS 'SELECT setval(''s'', 77)'";

/// `TABLES` reads the tables and the sequence, and `RESET` restores them.
const TABLES: &str = "SELECT (SELECT array_agg(t ORDER BY id)::text FROM t) || last_value \
    || is_called || (SELECT array_agg(t ORDER BY id)::text FROM \"Other\".t) FROM s";
const RESET: &str = "DELETE FROM t; DELETE FROM \"Other\".t; SELECT setval('s', 10); \
    INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, NULL); INSERT INTO \"Other\".t VALUES (7, 'o')";

/// `@` becomes a letter that differs between the instances.
const STATEMENTS: &[&str] = &[
    "BEGIN",
    "BEGIN",
    "START TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    "begin isolation level repeatable read, read only",
    "COMMIT",
    "ROLLBACK",
    "END AND CHAIN",
    "SAVEPOINT A@",
    "SAVEPOINT \"b @\"",
    "RELEASE a@",
    "ROLLBACK TO SAVEPOINT a@",
    "rollback to \"b @\"",
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "SET TIME ZONE -7",
    "SET LOCAL timezone = 'Asia/Tokyo'",
    "SET search_path TO 'Other', public",
    "SET app.who = E'a\\\\b'",
    "SET default_transaction_read_only = on",
    "SELECT set_config('app.who', v, false) FROM t ORDER BY id LIMIT 1",
    "SELECT set_config('datestyle', 'German', true)",
    "RESET ALL",
    "DISCARD ALL",
    "SHOW transaction_isolation",
    "SHOW search_path",
    "SELECT current_setting('app.who'), timestamptz '2020-01-02 03:04+0'",
    "SELECT 1",
    "SELECT 1 / 0",
    "SELEC 1",
    "",
    "SELECT * FROM t ORDER BY id",
    "WITH t AS (TABLE t) SELECT count(*) FROM t",
    "SELECT v, missing FROM t",
    "SELECT E'a'\n'b\\';c', $x$;'$x$ AS \"d;\" FROM t ORDER BY id",
    "SELECT 'a\\', id FROM t ORDER BY id",
    "SELECT typname FROM pg_type WHERE oid = 25",
    "SELECT nextval('public.s')",
    "SELECT lastval()",
    "SELECT * FROM public.counts",
    "SELECT public.sly(1)",
    "SELECT x.sly FROM generate_series(1, 1) x",
    "INSERT INTO t VALUES (nextval('public.s'), 'begin atomic') RETURNING id",
    "INSERT INTO t VALUES (1, 'twice')",
    "UPDATE t SET v = v || '+' /* /* ; */ */ WHERE id = 2",
    "DELETE FROM t -- all?\rWHERE id = 1",
    "DO $$BEGIN RAISE NOTICE 'hi'; DELETE FROM t WHERE id = 3; END$$",
    "DECLARE c SCROLL CURSOR FOR SELECT * FROM t ORDER BY id",
    "DECLARE h CURSOR WITH HOLD FOR SELECT id FROM t ORDER BY id",
    "FETCH 2 FROM c",
    "FETCH BACKWARD 1 IN c",
    "FETCH h",
    "CLOSE c",
    "CLOSE ALL",
    "DECLARE d@ CURSOR FOR TABLE t; MOVE d@; CLOSE d@",
    "COPY (SELECT * FROM t ORDER BY id) TO STDOUT",
];

/// Messages up to a ReadyForQuery.
#[derive(Clone, Debug)]
enum Group {
    Query(String),
    Copy(&'static str),
    Extended(Vec<Message>),
    /// A tag and a body, after a Parse with one parameter.
    Raw(u8, &'static [u8]),
}

#[derive(Clone, Debug)]
enum Message {
    Parse(&'static str, String),
    Bind(&'static str, &'static str, bool, i16),
    Describe(u8, &'static str),
    Execute(&'static str, i32),
    Close(u8, &'static str),
    Flush,
}

pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb) >> 33) as usize % n
    }

    fn statement(&mut self) -> String {
        let sql = STATEMENTS[self.below(STATEMENTS.len())];
        match self.below(60) {
            0..4 => format!("/* @ ; */ {sql} -- @"),
            _ => sql.to_owned(),
        }
    }

    fn messages(&mut self) -> Vec<Message> {
        use Message::{Bind, Close, Describe, Execute, Flush, Parse};
        let (name, format) = (["", "", "n@"][self.below(3)], self.below(2) as i16);
        let read = "SELECT id, v FROM t WHERE id >= $1 ORDER BY id".to_owned();
        match self.below(12) {
            0 => vec![Parse("p@", read), Describe(b'S', "p@")],
            1 => vec![Bind("", "p@", true, format), Describe(b'P', ""), Execute("", 0)],
            2 => vec![Parse("", read), Bind("q", "", true, format), Execute("q", 1), Flush],
            3 => vec![Execute("q", 1)],
            4 => vec![
                [Close(b'S', "p@"), Close(b'P', "q"), Describe(b'P', "c")][self.below(3)].clone(),
            ],
            5 => vec![
                Parse(name, self.statement()),
                Describe(b'S', name),
                Flush,
                Bind("", name, false, 0),
                Execute("", 0),
            ],
            _ => vec![
                Parse(name, self.statement()),
                Bind("", name, false, format),
                Describe(b'P', ""),
                Execute("", 0),
            ],
        }
    }

    fn group(&mut self) -> Group {
        match self.below(40) {
            0 => Group::Copy(["8\tx\n9\t\\N\n", "1\ttwice\n"][self.below(2)]),
            1 => Group::Query(
                ["DEALLOCATE p@", "DEALLOCATE ALL", "DELETE FROM t /* open"][self.below(3)].into(),
            ),
            2..20 => Group::Query(self.statement()),
            20..26 => {
                // Only the comments around a text may differ between instances.
                let both = format!("{}\n; {}", self.statement(), self.statement());
                // The gate refuses a name in a text whose quotes depend on a setting.
                let has_name =
                    ["@", "DECLARE", "FETCH", "CLOSE"].iter().any(|it| both.contains(it));
                let is_ambiguous = both.contains("'a\\'") && has_name;
                let both = both.replace("/* @", "/*").replace("-- @", "--");
                Group::Query(if is_ambiguous { self.statement() } else { both })
            }
            _ => Group::Extended((0..=self.below(2)).flat_map(|_| self.messages()).collect()),
        }
    }

    fn case(&mut self) -> Vec<Group> {
        let begin = (self.below(2) == 0).then(|| Group::Query(STATEMENTS[self.below(4)].into()));
        let groups: Vec<_> = (0..=self.below(5)).map(|_| self.group()).collect();
        let end = [STATEMENTS[4 + self.below(2)], "DISCARD ALL"].map(|it| Group::Query(it.into()));
        begin.into_iter().chain(groups).chain(end).collect()
    }
}

fn encode(group: &Group, letter: &str, out: &mut BytesMut) {
    // The gate replaces nothing in a text whose quotes depend on a setting.
    let personalize =
        |text: &str| text.replace('@', if text.contains("'a\\'") { "x" } else { letter });
    let messages = match group {
        Group::Query(sql) => return frontend::query(&personalize(sql), out).unwrap(),
        Group::Copy(data) => {
            frontend::query("COPY t FROM STDIN", out).unwrap();
            let (first, second) = data.split_at(if letter == "x" { 1 } else { 3 });
            [first, second].iter().for_each(|it| put(out, b'd', |out| out.extend(it.bytes())));
            return frontend::copy_done(out);
        }
        Group::Raw(tag, body) => {
            frontend::parse("", "SELECT $1::int", [], out).unwrap();
            put(out, *tag, |out| out.extend_from_slice(body));
            if *tag != b'Q' {
                frontend::sync(out);
            }
            return;
        }
        Group::Extended(messages) => messages,
    };
    for message in messages {
        match message {
            Message::Parse(name, sql) => {
                frontend::parse(&personalize(name), &personalize(sql), [], out).unwrap()
            }
            Message::Bind(portal, name, has_value, format) => {
                let value = has_value.then(|| Value { format: 0, bytes: Some("2".into()) });
                put_bind(
                    out,
                    &personalize(portal),
                    &personalize(name),
                    value.as_slice(),
                    &[*format],
                );
            }
            Message::Describe(kind, name) => {
                frontend::describe(*kind, &personalize(name), out).unwrap()
            }
            Message::Execute(portal, rows) => {
                frontend::execute(&personalize(portal), *rows, out).unwrap()
            }
            Message::Close(kind, name) => frontend::close(*kind, &personalize(name), out).unwrap(),
            Message::Flush => put(out, b'H', |_| {}),
        }
    }
    frontend::sync(out);
}

/// Sends all groups at once. Returns the replies without PostgreSQL's source locations.
async fn replies(upstream: &mut Upstream, case: &[Group], letter: &str) -> Vec<String> {
    case.iter().for_each(|group| encode(group, letter, &mut upstream.out));
    upstream.send().await.unwrap();
    let (mut replies, mut ready) = (Vec::new(), 0);
    while ready < case.len() {
        let Ok(Ok(frame)) = timeout(TIMEOUT, upstream.next()).await else {
            replies.push("closed".to_owned());
            break;
        };
        ready += usize::from(frame.tag() == b'Z');
        let body = match frame.tag() {
            b'E' | b'N' => {
                let fields = error_fields(&frame.body()).into_iter();
                fields.filter(|it| b"SCMP".contains(&it.0)).map(|it| it.1 + " ").collect()
            }
            _ => frame.body().escape_ascii().to_string(),
        };
        replies.push(format!("{} {body}", char::from(frame.tag())));
    }
    // The order in which settings are reported does not matter.
    replies.chunk_by_mut(|a, b| a.starts_with('S') && b.starts_with('S')).for_each(<[_]>::sort);
    replies
}

/// Seeds that once showed a difference.
const REGRESSION_SEEDS: [u64; 10] =
    [2_604, 5_303, 27_323, 101_839, 109_364, 114_136, 200_013, 249_211, 341_575, 368_365];

pub(super) fn seeds(cases: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let first = number("QUORATE_GATE_SEED").unwrap_or(0);
    first..first + number("QUORATE_GATE_CASES").unwrap_or(cases)
}

async fn setup() -> Option<(Fixture, Upstream)> {
    // The wait for the audit log's disk is most of a case's time.
    let fixture = Fixture::in_memory().await?;
    let mut owner = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    owner.query_text(&format!("{SCHEMA}; {RESET}")).await.unwrap();
    fixture.core.load_catalog().await.unwrap();
    Some((fixture, owner))
}

#[tokio::test]
async fn any_messages_give_the_same_replies_and_tables_as_a_direct_connection() {
    let Some((fixture, mut owner)) = setup().await else { return };
    let mut direct = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    let [mut r0, mut r1, mut r2] = fixture.replicas("").await;
    let (tables, mut failures) = (format!("{TABLES}; {RESET}"), Vec::new());
    for upstream in [&mut direct, &mut r0, &mut r1, &mut r2] {
        upstream.query_text("SET app.who = ''").await.unwrap();
    }
    for (number, seed) in REGRESSION_SEEDS.into_iter().chain(seeds(500)).enumerate() {
        let (case, name) = (Random(seed).case(), format!("case-{number}"));
        let expected = replies(&mut direct, &case, "x").await;
        let expected_tables = owner.query_text(&tables).await.unwrap();
        let gated = async |upstream: &mut Upstream, letter| {
            upstream.query_text(&format!("SET quorate.session TO '{name}'")).await.unwrap();
            replies(upstream, &case, letter).await
        };
        let (first, second) = tokio::join!(gated(&mut r0, "x"), gated(&mut r1, "y"));
        let actual_tables = owner.query_text(&tables).await.unwrap();
        let index = expected.iter().zip(&first).position(|(a, b)| a != b);
        if first != expected || second.len() != first.len() || actual_tables != expected_tables {
            let index = index.unwrap_or(0);
            let excerpt =
                |all: &[String]| all[index.saturating_sub(1)..all.len().min(index + 2)].to_vec();
            let (expected, first) = (excerpt(&expected), excerpt(&first));
            failures.push(format!(
                "seed {seed}: {case:?}\n  {expected:?}\n  {first:?} {}",
                actual_tables == expected_tables
            ));
            assert!(
                failures.len() < 8 && !second.contains(&"closed".into()),
                "{}",
                failures.join("\n")
            );
        }
        if seed % 1000 == 999 {
            owner.query_text("VACUUM t, \"Other\".t").await.unwrap();
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(fixture.log().deviations, 0);
}

#[tokio::test]
async fn nothing_that_one_instance_sends_alone_changes_the_database() {
    let Some((fixture, mut owner)) = setup().await else { return };
    let before = owner.query_text(TABLES).await.unwrap();
    let mut alone = fixture.replica(2, "").await;
    // A rollback without Sync leaves the status of the failed transaction behind.
    let run = |sql: &str| {
        [Message::Parse("", sql.into()), Message::Bind("", "", false, 0), Message::Execute("", 0)]
    };
    let late = [&run("ROLLBACK")[..], &[Message::Flush], &run("DELETE FROM t")].concat();
    let failed = ["BEGIN", "SELEC"].map(|it| Group::Query(it.into()));
    replies(&mut alone, &[&failed[..], &[Group::Extended(late)]].concat(), "x").await;
    assert_eq!(owner.query_text(TABLES).await.unwrap(), before);
    // Try the same through a portal's alias.
    let bound = vec![Message::Parse("", "ROLLBACK".into()), Message::Bind("p", "", false, 0)];
    let late = [&[Message::Execute("quorate_c0", 0)][..], &run("DELETE FROM t")].concat();
    let groups = [bound, late].map(Group::Extended);
    replies(&mut fixture.replica(2, "").await, &[&failed[..], &groups].concat(), "x").await;
    assert_eq!(owner.query_text(TABLES).await.unwrap(), before);
    for seed in seeds(200) {
        let case = Random(seed).case();
        if replies(&mut alone, &case, "x").await.contains(&"closed".to_owned()) {
            alone = fixture.replica(2, "").await;
        }
        assert_eq!(owner.query_text(TABLES).await.unwrap(), before, "seed {seed}: {case:?}");
    }
    assert_eq!(fixture.log().operations, 0);
}

#[tokio::test]
async fn a_seed_and_the_list_of_settings_are_those_of_a_direct_connection() {
    let Some((fixture, _)) = setup().await else { return };
    let mut direct = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    let [mut r0, mut r1, _] = fixture.replicas("").await;
    let case = [
        "SET quorate.session TO 'one'",
        "SELECT setting FROM pg_settings WHERE name LIKE '%read_only' ORDER BY name",
        "SET seed TO 0.5",
        "UPDATE t SET v = random() WHERE id = 1 RETURNING v",
    ];
    let case = case.map(|it| Group::Query(it.into()));
    let (gated, _) = tokio::join!(replies(&mut r0, &case, ""), replies(&mut r1, &case, ""));
    assert_eq!(gated, replies(&mut direct, &case, "").await);
}

/// Returns the rows, error codes and statuses of a case: through the gate, and directly.
async fn results(fixture: &Fixture, request: &str, case: &[Group]) -> [Vec<String>; 2] {
    let mut direct = Upstream::connect(&fixture.postgres.database()).await.unwrap();
    let [mut r0, mut r1, _] = fixture.replicas("").await;
    let case = [&[Group::Query(format!("SET quorate.session TO '{request}'"))], case].concat();
    let (gated, _) = tokio::join!(replies(&mut r0, &case, "x"), replies(&mut r1, &case, "y"));
    [gated, replies(&mut direct, &case, "x").await].map(|replies| {
        replies.iter().map(|it| it.split(' ').take(3).collect::<Vec<_>>().join(" ")).collect()
    })
}

#[tokio::test]
async fn invalid_messages_repeated_names_and_temporary_types_give_the_direct_results() {
    let Some((fixture, _)) = setup().await else { return };
    let query = |sql: &str| Group::Query(sql.into());
    let parse = Group::Extended(vec![Message::Parse("p@", "SELECT 1".into())]);
    let prepare = query("PREPARE p@ AS SELECT 2");
    let invalid = [
        Group::Raw(b'Q', b"SELECT '\xff'\0"),
        Group::Raw(b'P', b"\0SELECT '\xff'\0\0\0"),
        Group::Raw(b'B', b"\0\0\0\x01\0\x02\0\x01\0\0\0\x011\0\0"),
        Group::Raw(b'B', b"\0\0\0\x02\0\0\0\0\0\x01\0\0\0\x011\0\0"),
    ];
    let around =
        |it: Group| vec![it.clone(), query("BEGIN"), it, query("COMMIT"), query("TABLE t")];
    let domain = ["CREATE DOMAIN pg_temp.d AS int", "SELECT 1::d", "DISCARD TEMP", "SELECT 2::d"];
    let others = [
        vec![query("PREPARE p@ AS TABLE missing"), parse.clone()],
        vec![query("PREPARE p@ AS SELECT 2; DEALLOCATE p@"), parse.clone()],
        vec![
            parse.clone(),
            prepare.clone(),
            query("DEALLOCATE p@"),
            prepare.clone(),
            parse.clone(),
        ],
        domain.map(query).into(),
    ];
    for (number, case) in invalid.map(around).iter().chain(&others).enumerate() {
        let [gated, direct] = results(&fixture, &format!("case-{number}"), case).await;
        assert_eq!(gated, direct, "{case:?}");
    }
    let bind = Group::Extended(vec![Message::Bind("", "p@", false, 0)]);
    for (name, case) in [("sql", [parse, query("EXECUTE p@")]), ("driver", [prepare, bind])] {
        let [gated, _] = results(&fixture, name, &case).await;
        assert!(gated.ends_with(&["E ERROR 0A000".into(), "Z I".into()]), "{gated:?}");
    }
}

#[tokio::test]
async fn an_idle_transaction_times_out_before_its_first_vote() {
    let Some((fixture, _)) = setup().await else { return };
    let mut alone = fixture.replica(0, "").await;
    alone.query_text("SET idle_in_transaction_session_timeout TO '0.5s'").await.unwrap();
    alone.query_text("BEGIN").await.unwrap();
    let error = timeout(TIMEOUT, alone.next()).await.unwrap().unwrap();
    assert!(error_fields(&error.body()).contains(&(b'C', "25P03".into())), "{error:?}");
}
