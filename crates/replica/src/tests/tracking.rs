//! Tests of the decisions about an instance's state.

use super::{config, digest, put};
use crate::{
    ExecutionRules,
    answers::admit,
    instance::{CallFailure, CallLog, HarmlessReads, Hint, InstanceTracker, Mismatch},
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
    let log = TwoWrites((&config()).into());
    let calls = [Index(1), Index(2)].map(call);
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
    let log = TwoWrites((&config()).into());
    let calls = [Index(1), Index(2)].map(call);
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
        let mut tracker = InstanceTracker::new(rule.clone());
        let mut calls = [call(Index(1))];
        let request = Arc::make_mut(&mut calls[0].request);
        request.method = method.to_owned();
        request.path = path.to_owned();
        assert_eq!(tracker.waits_longer(request), waits_longer, "{rule:?} {method} {path}");
        let mut served = tracker.begin_slot(Slot(1), &calls);
        tracker.on_no_answer(&mut served, &calls[0], CallFailure::Late);
        assert_eq!(tracker.is_lost(), is_lost, "{rule:?} {method} {path}");
    }
}

/// An instance that has answered the call at `first` in slot 1, and the next one ahead, in slot 3.
/// Each status is an answer, or `None` for a crash.
fn ahead(first: u64, statuses: [Option<u16>; 2]) -> (InstanceTracker, [Call; 1]) {
    let mut tracker = InstanceTracker::new(HarmlessReads::All);
    let serve = |tracker: &mut InstanceTracker, slot, call: &Call, status: Option<u16>| {
        let mut served = tracker.begin_slot(Slot(slot), std::slice::from_ref(call));
        match status {
            Some(status) => tracker.on_answer(&mut served, call, Response::new(status)),
            None => _ = tracker.on_no_answer(&mut served, call, CallFailure::Other),
        }
        tracker.end_slot(served);
        vec![status.map(Response::new)]
    };
    serve(&mut tracker, 1, &call(Index(first)), statuses[0]);
    let next = [call(Index(first + 1))];
    let hint = Hint { after: Slot(1), slot: Slot(3), calls: Arc::new(next.to_vec()) };
    if let Some(before) = tracker.begin_ahead(&hint) {
        let answers = serve(&mut tracker, 3, &next[0], statuses[1]);
        tracker.hold(before, hint, answers);
    }
    tracker.check_invariants();
    (tracker, next)
}

#[test]
fn held_answers_are_released_only_after_the_slot_before_them_is_confirmed() {
    let log = TwoWrites((&config()).into());
    for (statuses, kept_up, released, is_lost) in [
        ([Some(204), Some(201)], true, Some(Some(201)), false),
        ([Some(204), Some(201)], false, Some(Some(201)), false),
        ([Some(500), Some(201)], false, None, true),
        ([Some(204), None], true, Some(None), true),
        ([Some(500), None], false, None, true),
        ([None, Some(201)], false, None, true),
    ] {
        let (mut tracker, calls) = ahead(2, statuses);
        tracker.on_agreed(Slot(1), kept_up, &log);
        assert!(!tracker.is_settled(&log));
        tracker.check_served(&log);
        let expected = released.map(|status: Option<u16>| vec![status.map(Response::new)]);
        assert_eq!(tracker.release(Slot(3), &calls), Ok(expected), "{statuses:?}");
        assert_eq!((tracker.is_lost(), tracker.awaits(Slot(3))), (is_lost, !is_lost));
    }
}

#[test]
fn other_calls_and_an_unconfirmed_slot_lose_an_instance_that_is_ahead() {
    let log = TwoWrites((&config()).into());
    for (slot, time, is_confirmed) in [(4, 1, true), (3, 2, true), (3, 1, false)] {
        let (mut tracker, mut calls) = ahead(2, [Some(204); 2]);
        if is_confirmed {
            tracker.on_agreed(Slot(1), true, &log);
        }
        calls[0].time = UnixMillis(time);
        assert_eq!(tracker.release(Slot(slot), &calls), Err(Mismatch::ExecutedAlone));
        assert!(tracker.is_lost() && !tracker.holds_answers());
    }
}

#[test]
fn held_answers_are_compared_with_the_log_if_their_slot_was_fetched() {
    let log = TwoWrites((&config()).into());
    for (status, mismatch) in [(204, None), (500, Some(Mismatch::Differs))] {
        let (mut tracker, _) = ahead(1, [Some(204), Some(status)]);
        tracker.on_agreed(Slot(1), true, &log);
        assert!(tracker.is_served_slot_logged(&log));
        assert_eq!(tracker.check_served(&log), mismatch);
        let summary = tracker.take_difference().map(|difference| difference.summary);
        assert_eq!(summary.is_some_and(|it| it.contains("status 500")), mismatch.is_some());
        assert_eq!(tracker.is_settled(&log), mismatch.is_none());
    }
}
