//! Tests of the linearizability check, on hand-written histories.

use bytes::Bytes;
use quorate_sim::{
    Check, Plan,
    checks::linearizability::{HiddenEffects, HistoryCounts, check},
    record,
    world::client::{Operation, RetryMode, Returned},
};
use quorate_types::{Index, Request, Response, Salt, Time};

/// A history of one key.
#[derive(Default)]
struct History(Vec<Operation>);

impl History {
    /// Adds an operation with its start time, and its end time, status and body if it is answered.
    fn add(mut self, op: &str, from: u64, answer: Option<(u64, u16, &str)>) -> Self {
        let (method, value) = op.split_once(' ').unwrap_or((op, ""));
        let cas = format!("{{\"expect\":null,\"set\":\"{value}\"}}");
        let (method, path, body) = match method {
            "CREATE" => ("POST", "/kv/k0/cas", cas),
            method => (method, "/kv/k0", value.to_owned()),
        };
        let number = self.0.len() as u64;
        let request = Request {
            method: method.to_owned(),
            path: path.to_owned(),
            query: "?".to_owned(),
            fields: vec![("idempotency-key".to_owned(), format!("\"{number}\""))],
            body: Bytes::from(body),
            salt: Salt([0; 16]),
            signature: None,
        };
        let returned = answer.map(|(at, status, body)| Returned {
            at: Time(at),
            index: Index(number + 1),
            salt: Salt([0; 16]),
            response: Response::new(status).with_body("text/plain", body.to_owned()),
        });
        let (client, called, retry_mode, is_valid) =
            (0, Time(from), RetryMode::UntilAnswered, true);
        self.0.push(Operation { client, request, called, returned, retry_mode, is_valid });
        self
    }

    /// Adds an operation that follows all others and is answered at once.
    fn then(self, op: &str, status: u16, body: &str) -> Self {
        let ends = self.0.iter().filter_map(|it| it.returned.as_ref()).map(|it| it.at.0);
        let now = ends.max().unwrap_or(0);
        self.add(op, now + 1, Some((now + 2, status, body)))
    }

    fn counts(&self) -> HistoryCounts {
        check(&self.0, &HiddenEffects::default()).unwrap()
    }

    fn is_linearizable(&self) -> bool {
        match check(&self.0, &HiddenEffects::default()) {
            Ok(counts) => counts.too_long == 0,
            Err(violation) => {
                assert_eq!(violation.check, Check::Linearizability, "{violation}");
                false
            }
        }
    }
}

/// Two writes, one after the other.
fn two_writes() -> History {
    History::default().then("PUT a", 201, "").then("PUT b", 204, "")
}

#[test]
fn the_answers_of_a_correct_register_are_linearizable() {
    let history = two_writes().then("GET", 200, "b").then("CREATE c", 409, "{\"actual\":\"b\"}");
    let history = history.then("DELETE", 204, "").then("GET", 404, "").then("CREATE c", 200, "");
    let counts = history.then("GET", 200, "c").counts();
    assert_eq!(counts, HistoryCounts { keys: 1, operations: 8, unanswered: 0, too_long: 0 });
}

#[test]
fn a_stale_read_a_lost_write_and_a_value_from_nowhere_are_noticed() {
    assert!(!two_writes().then("GET", 200, "a").is_linearizable());
    assert!(!two_writes().then("GET", 404, "").is_linearizable());
    assert!(!two_writes().then("GET", 200, "z").is_linearizable());
    assert!(!two_writes().then("PUT c", 201, "").is_linearizable());
    assert!(!two_writes().then("CREATE c", 200, "").is_linearizable());
    assert!(!two_writes().then("CREATE c", 409, "{\"actual\":\"a\"}").is_linearizable());
}

#[test]
fn a_double_execution_is_noticed() {
    let history = two_writes().then("GET", 200, "b").then("PUT c", 204, "");
    assert!(!history.then("GET", 200, "b").is_linearizable());
    assert!(!two_writes().then("DELETE", 404, "").is_linearizable());
}

#[test]
fn only_overlapping_operations_may_be_reordered() {
    // The read starts during the second write, and ends after it.
    for (value, linearizable) in [("a", true), ("b", true), ("c", false)] {
        let history = History::default().add("PUT a", 0, Some((10, 201, "")));
        let history =
            history.add("PUT b", 20, Some((40, 204, ""))).add("GET", 30, Some((50, 200, value)));
        assert_eq!(history.is_linearizable(), linearizable, "{value}");
    }
}

#[test]
fn an_unanswered_operation_may_take_effect_late_or_never_but_not_twice() {
    for (value, linearizable) in [("b", true), ("c", true), ("a", false)] {
        let history = two_writes().add("PUT c", 5, None).add("GET", 5, None);
        assert_eq!(history.then("GET", 200, value).is_linearizable(), linearizable, "{value}");
    }
    let history = two_writes().add("PUT c", 5, None).then("GET", 200, "c").then("PUT d", 204, "");
    assert!(!history.then("GET", 200, "c").is_linearizable());
}

#[test]
fn a_retry_is_the_same_operation_and_two_entries_for_it_are_noticed() {
    let mut history = two_writes().then("GET", 200, "b");
    let mut again = history.0[0].clone();
    again.called = Time(100);
    again.returned.as_mut().unwrap().at = Time(101);
    history.0.push(again);
    assert!(history.is_linearizable(), "the first answer, once more");
    history.0.last_mut().unwrap().returned.as_mut().unwrap().index = Index(77);
    let violation = check(&history.0, &HiddenEffects::default()).unwrap_err();
    assert_eq!(violation.check, Check::AtMostOnce);
}

#[test]
fn a_history_that_takes_too_long_is_counted() {
    let mut history = History::default();
    for write in 0..24 {
        history = history.add(&format!("PUT {write}"), 1, None);
    }
    let counts = history.then("GET", 200, "z").counts();
    assert_eq!((counts.too_long, counts.keys), (1, 0));
}

/// A calm run's history is linearizable, but not after one read is changed.
#[test]
fn a_read_that_was_changed_in_a_run_is_noticed() {
    let noticed = (0..10).filter(|&seed| {
        let (_, mut trace) = record(Plan::calm(seed, 4));
        let hidden = HiddenEffects::of(&trace);
        assert!(check(&trace.history, &hidden).is_ok(), "seed {seed}");
        let reads = trace.history.iter_mut().filter(|it| it.request.method == "GET");
        let read = reads.filter_map(|it| it.returned.as_mut()).find(|it| it.response.status == 200);
        let Some(read) = read else { return false };
        read.response.body = Bytes::from_static(b"what nobody wrote");
        check(&trace.history, &hidden).is_err()
    });
    assert!(noticed.count() > 0);
}
