//! Tests of the decisions about an instance's state.

use super::{config, digest, put};
use crate::{
    ExecutionRules,
    answers::admit,
    instance::{CallFailure, CallLog, HarmlessReads, InstanceTracker},
};
use quorate_types::{Call, Exchange, Index, Response, Slot, UnixMillis};
use std::sync::Arc;

/// A log with two requests, which both have the answer 204.
struct TwoWrites(ExecutionRules);

impl CallLog for TwoWrites {
    fn rules(&self) -> &ExecutionRules {
        &self.0
    }

    fn end(&self) -> Index {
        Index(3)
    }

    fn exchange(&self, index: Index) -> Option<Exchange> {
        let request = call(index).request;
        Some(Exchange { response: admit(&self.0, &request, Response::new(204)), request })
    }
}

fn call(index: Index) -> Call {
    Call { index, time: UnixMillis(1), seed: digest(1), request: Arc::new(put(1, "a", "b")) }
}

/// The driver answers an operator's acceptance itself, so an answer does not imply an execution.
#[test]
fn an_unreachable_instance_is_lost_only_if_it_has_executed_something() {
    let (log, calls) = (TwoWrites((&config()).into()), [Index(1), Index(2)].map(call));
    for has_executed in [false, true] {
        let mut tracker = InstanceTracker::new(HarmlessReads::All);
        let mut served = tracker.begin_slot(Slot(1), &calls);
        if has_executed {
            tracker.mark_executed();
        }
        tracker.on_answer(&mut served, &calls[0], Response::new(204));
        assert!(!tracker.on_no_answer(&mut served, &calls[1], CallFailure::Unsent));
        tracker.end_slot(served);
        tracker.on_agreed(Slot(1), false, &log);
        assert_eq!(tracker.is_lost(), has_executed);
        assert!(tracker.lags_behind(log.end(), &log));
    }
}

#[test]
fn an_instance_whose_call_was_withheld_only_lags() {
    let (log, calls) = (TwoWrites((&config()).into()), [Index(1), Index(2)].map(call));
    let mut tracker = InstanceTracker::new(HarmlessReads::All);
    let mut served = tracker.begin_slot(Slot(1), &calls);
    tracker.mark_executed();
    tracker.on_answer(&mut served, &calls[0], Response::new(204));
    assert!(!tracker.on_no_answer(&mut served, &calls[1], CallFailure::Withheld));
    tracker.end_slot(served);
    assert_eq!(tracker.on_agreed(Slot(1), false, &log), None);
    assert!(!tracker.is_lost() && tracker.lags_behind(log.end(), &log));
}

#[test]
fn only_a_read_that_promises_to_change_nothing_may_go_unanswered() {
    let covers = |routes: &[String], path: &str| routes.iter().any(|route| route == path);
    let promised = HarmlessReads::Promised { routes: vec!["/poll".to_owned()], covers };
    for (rule, method, path, waits_longer, is_lost) in [
        (&promised, "GET", "/poll", false, false),
        (&promised, "GET", "/report", true, true),
        (&promised, "PUT", "/poll", true, true),
        (&HarmlessReads::All, "GET", "/report", false, false),
        (&HarmlessReads::All, "PUT", "/report", false, true),
        (&HarmlessReads::None, "GET", "/poll", true, true),
    ] {
        let (mut tracker, mut calls) = (InstanceTracker::new(rule.clone()), [call(Index(1))]);
        let request = Arc::make_mut(&mut calls[0].request);
        (request.method, request.path) = (method.to_owned(), path.to_owned());
        assert_eq!(tracker.waits_longer(request), waits_longer, "{rule:?} {method} {path}");
        let mut served = tracker.begin_slot(Slot(1), &calls);
        tracker.on_no_answer(&mut served, &calls[0], CallFailure::Late);
        assert_eq!(tracker.is_lost(), is_lost, "{rule:?} {method} {path}");
    }
}
