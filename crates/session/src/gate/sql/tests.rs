//! Tests of the forms and names that the gate finds in a text.

use super::*;
use proptest::prelude::*;

fn forms(text: &str) -> Vec<SqlForm> {
    Script::parse(text).statements.iter().map(|it| it.form).collect()
}

#[test]
fn only_a_plain_query_is_classified_as_a_query() {
    for text in ["TABLE t", "(select 1) union select 2", "with a as (select 1) table a -- into"] {
        assert_eq!(forms(text), [SqlForm::Query], "{text}");
    }
    for text in [
        "select 1 into t",
        "select 1into t",
        "select * from t for key share",
        "with a as (delete from t returning 1) table a",
        "select 'a\\'; delete from t; --'",
        "select 1 --\r; delete from t",
        "explain analyze delete from t",
    ] {
        assert!(forms(text).iter().any(|it| *it != SqlForm::Query), "{text}");
    }
}

#[test]
fn a_request_is_named_by_a_comment_or_a_setting() {
    let bound = [Value { format: 0, bytes: Some("a".into()) }];
    for (text, is_naming) in [
        ("/*quorate.session='a'*/ BEGIN", false),
        ("select 1 /*traceparent='00-a-b7ad-01'*/;", false),
        ("SET quorate.session TO 'a'", true),
        ("SET quorate.session = a; select 1", false),
        ("SELECT pg_catalog.set_config('quorate.session', $1, false)", true),
    ] {
        let script = Script::parse(text);
        assert_eq!(script.request(&bound).as_deref(), Some("a"), "{text}");
        assert_eq!(script.only_names_the_request(&bound), is_naming, "{text}");
    }
}

#[test]
fn texts_that_differ_in_names_and_outer_comments_have_one_shape() {
    let shape = |text| Script::parse(text).shape();
    assert_eq!(shape("/* a */ SAVEPOINT a; FETCH \"c\";"), shape("SAVEPOINT \"b\"; FETCH d -- b"));
    assert_eq!(shape("DO $a$ x $a$"), shape("DO $$ x $$"));
    assert_ne!(shape("DO $a$ x $a$"), shape("DO $a$ y $a$"));
    assert_ne!(shape("DELETE FROM a"), shape("DELETE FROM b"));
}

#[test]
fn execute_names_a_statement_only_where_a_statement_begins() {
    for (text, names) in [
        ("EXECUTE p(1)", 1),
        ("EXPLAIN (ANALYZE, COSTS off) EXECUTE p", 1),
        ("EXPLAIN ANALYZE CREATE TEMP TABLE execute (execute) AS EXECUTE p", 1),
        ("CREATE TABLE t AS SELECT execute ISNULL, 1 AS execute LIMIT 1", 0),
        ("CREATE TABLE t (execute boolean)", 0),
        ("EXPLAIN SELECT execute may_run FROM t", 0),
        ("CREATE TRIGGER t AFTER INSERT ON u EXECUTE PROCEDURE f()", 0),
    ] {
        assert_eq!(Script::parse(text).names.len(), names, "{text}");
    }
}

proptest! {
    #![proptest_config(crate::proptest_config(1000))]

    #[test]
    fn any_sequence_of_words_is_parsed(
        words in proptest::collection::vec(
            "select|cursor|for|from|set|to|=|,|\\(|\\)|begin|fetch|release|rollback|savepoint|\
             close|declare|deallocate|\\.|'é'|\"y\"|\"\"|\\$1|\\$0|;|set_config|where current of|\
             execute|session|listen|reset|update",
            0..12,
        ),
    ) {
        let script = Script::parse(&words.join(" "));
        prop_assert!(script.shape().len() <= script.text.len());
    }
}
