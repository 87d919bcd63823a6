//! Which statement is what.

use super::*;
use proptest::prelude::*;

fn class(text: &str) -> Class {
    let script = read(text);
    script.statements.into_iter().next().map_or(Class::Empty, |statement| statement.class)
}

fn set(name: &str, value: &str) -> Class {
    Class::Set(name.to_owned(), Some(value.to_owned()))
}

#[test]
fn reads_of_catalogues_and_constants_are_no_operations() {
    for text in [
        "select 1",
        "SELECT 'x' || 'y'",
        "show transaction isolation level",
        "select pg_catalog.version()",
        "SELECT current_schema()",
        "SELECT t.oid FROM pg_catalog.pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace",
        "select a.attname from pg_attribute a, pg_class c where c.oid = a.attrelid",
        "WITH RECURSIVE typeinfo(oid, ns) AS (SELECT oid, 1 FROM pg_catalog.pg_type) \
         SELECT * FROM typeinfo",
        "SELECT * FROM (SELECT relname FROM pg_class) AS c",
        "select table_name from information_schema.tables",
    ] {
        assert_eq!(class(text), Class::Private, "{text}");
    }
}

#[test]
fn what_reads_tables_or_a_clock_is_an_operation() {
    for text in [
        "select now()",
        "SELECT CURRENT_TIMESTAMP",
        "select * from items",
        "select * from accounts_status",
        "select relname from pg_class, items",
        "select 1 where exists (select from items)",
        "(select id from items) union (select 1)",
        "with a as (select 1) select * from a, items",
        "select \"PG_x\" from \"shop\".\"pg_items\"",
    ] {
        assert_eq!(class(text), Class::Read, "{text}");
    }
}

#[test]
fn what_may_change_something_is_a_write() {
    for text in [
        "select nextval('ids')",
        "select add_order(1)",
        "select \"AddOrder\"(id) from items",
        "select pg_terminate_backend(pid) from pg_stat_activity",
        "select (pid).PG_cancel_backend from pg_stat_activity",
        "select pg_advisory_lock(1) from pg_class",
        "select * from items for update",
        "with a as (delete from items returning id) select * from a",
        "insert into items values (1)",
        "SET LOCAL timezone = 'UTC'",
        "select set_config('a', 'b', true)",
    ] {
        assert_eq!(class(text), Class::Write, "{text}");
    }
    assert_eq!(class("create table t (id int)"), Class::Schema);
}

#[test]
fn settings_are_read_in_all_their_forms() {
    assert_eq!(class("SET TIME ZONE 'UTC'"), set("timezone", "UTC"));
    assert_eq!(class("set session datestyle to 'ISO'"), set("datestyle", "ISO"));
    assert_eq!(class("SET search_path = shop, \"$user\""), set("search_path", "shop, \"$user\""));
    assert_eq!(class("set app.user = 'it''s'"), set("app.user", "it's"));
    assert_eq!(class("set lock_timeout = -1"), set("lock_timeout", "-1"));
    assert_eq!(
        class("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ"),
        set("default_transaction_isolation", "repeatable read")
    );
    assert_eq!(class("RESET timezone"), Class::Set("timezone".to_owned(), None));
    assert_eq!(class("RESET app.user"), Class::Set("app.user".to_owned(), None));
    let text = |text: &str| Argument::Text(text.to_owned());
    assert_eq!(
        class("SELECT set_config('TimeZone', 'UTC', false)"),
        Class::SetConfig(text("TimeZone"), text("UTC"))
    );
    assert_eq!(
        class("select pg_catalog.set_config('x', $2, false)"),
        Class::SetConfig(text("x"), Argument::Bound(1))
    );
}

#[test]
fn transactions_are_read_with_their_modes_and_names_with_their_places() {
    let begin = |text: &str| Class::Begin(text.to_owned());
    assert_eq!(class("begin"), begin("BEGIN"));
    assert_eq!(
        class("START TRANSACTION isolation level serializable, read only"),
        begin("BEGIN ISOLATION LEVEL SERIALIZABLE, READ ONLY")
    );
    assert!(matches!(class("begin; drop table t"), Class::Begin(_)));
    assert!(matches!(class("begin nonsense"), Class::Refused(_)));
    assert_eq!(class("ROLLBACK WORK"), Class::Rollback);
    let named = |makes, at| Class::Named { makes, at };
    assert_eq!(class("SAVEPOINT \"s1\""), named(true, 10..14));
    assert_eq!(class("ROLLBACK TO SAVEPOINT s1"), named(false, 22..24));
}

#[test]
fn cursors_are_read_with_their_query_and_go_forwards_alone() {
    let text = "DECLARE \"C1\" NO SCROLL CURSOR WITH HOLD FOR SELECT 1";
    let query = text.find("SELECT").unwrap();
    assert_eq!(class(text), Class::Declare { name: "C1".to_owned(), holds: true, query });
    let fetch = |rows| Class::Fetch { name: "c".to_owned(), rows, moves: false };
    assert_eq!(class("FETCH FORWARD 10 FROM c"), fetch(Some(10)));
    assert_eq!(class("fetch all in c"), fetch(None));
    assert_eq!(class("FETCH c"), fetch(Some(1)));
    assert!(matches!(class("FETCH BACKWARD 1 FROM c"), Class::Refused(_)));
    assert_eq!(class("CLOSE \"C1\""), Class::Close(Some("C1".to_owned())));
}

#[test]
fn a_script_is_cut_into_statements_and_a_comment_names_its_session() {
    let script = read("/*quorate.session='ab-1'*/ BEGIN; insert into t values (';') -- x");
    assert_eq!(script.session.as_deref(), Some("ab-1"));
    let texts: Vec<_> = script.statements.iter().map(|it| it.text.as_str()).collect();
    assert_eq!(texts, ["BEGIN", "insert into t values (';')"]);
    let traced = read("select 1 /*traceparent='00-0af7651916cd43dd8448eb211c80319c-b7ad-01'*/");
    assert_eq!(traced.session.as_deref(), Some("0af7651916cd43dd8448eb211c80319c"));
    assert_eq!(traced.statements[0].text, "select 1");
    assert_eq!(read(" ; /* x */ ;"), Script::default());
}

proptest! {
    #![proptest_config(crate::seeded(1000))]

    #[test]
    fn any_words_in_any_order_have_a_class(
        words in proptest::collection::vec(
            "select|cursor|for|from|with|as|set|to|=|,|\\(|\\)|begin|fetch|release|rollback|\
             close|declare|deallocate|pg_class|\\.|'x'|\"y\"|\\$1|;|set_config|false|not|\
             time zone|session|listen|unlisten|reset",
            0..12,
        ),
    ) {
        read(&words.join(" "));
    }
}
