//! The clients' histories, and their check for linearizability.
//!
//! The Wing-Gong-Lowe checker of the crate `todc-utils` checks one history per key: a set of
//! registers is linearizable if and only if each of them is. [`KeyRequest::apply`] is the
//! specification of a key in the `kv` service.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};
use todc_utils::{
    linearizability::{
        WGLChecker,
        history::{Action, History},
    },
    specifications::Specification,
};

/// The maximum length of one history. The checker's time grows faster than linearly.
pub(crate) const OPERATIONS_MAX: u64 = 250;

/// The maximum number of checker steps per key. An unanswered request may have been executed at any
/// time, so many of them allow too many orders to try.
const STEPS_MAX: u64 = 2_000_000;

thread_local! {
    /// The checker's remaining steps.
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// A client's request for one key. Values are numbers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum KeyRequest {
    Put(u32),
    Get,
    Delete,
    Cas { expect: Option<u32>, set: u32 },
}

/// A response: its status, and the value in a 200 to GET or a 409 to CAS.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct KeyResponse {
    pub(crate) status: u16,
    pub(crate) value: Option<u32>,
}

impl KeyRequest {
    /// Returns the service's response when the key has this value, and the value afterwards.
    fn apply(self, value: Option<u32>) -> (KeyResponse, Option<u32>) {
        let exists = value.is_some();
        let (status, returned, after) = match self {
            Self::Put(put) => (if exists { 204 } else { 201 }, None, Some(put)),
            Self::Get => (if exists { 200 } else { 404 }, value, value),
            Self::Delete => (if exists { 204 } else { 404 }, None, None),
            Self::Cas { expect, set } if expect == value => (200, None, Some(set)),
            Self::Cas { .. } => (409, value, value),
        };
        (KeyResponse { status, value: returned }, after)
    }
}

/// An operation as the checker sees it. It has no response if it was never answered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Operation {
    request: KeyRequest,
    response: Option<KeyResponse>,
}

/// The checker's specification of one key.
struct KeySpecification;

impl Specification for KeySpecification {
    type State = Option<u32>;
    type Operation = Operation;

    fn init() -> Self::State {
        None
    }

    fn apply(operation: &Operation, value: &Self::State) -> (bool, Self::State) {
        let Some(left) = STEPS.get().checked_sub(1) else { return (false, *value) };
        STEPS.set(left);
        let (response, after) = operation.request.apply(*value);
        (operation.response.is_none_or(|actual| actual == response), after)
    }
}

/// The history of one key, in real-time order.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyHistory {
    actions: Vec<(usize, Action<Operation>)>,
    open: BTreeMap<usize, KeyRequest>,
    calls: usize,
}

impl KeyHistory {
    /// Records that a request is about to be sent, and returns the operation's id.
    fn call(&mut self, request: KeyRequest) -> usize {
        let id = self.calls;
        self.calls += 1;
        self.actions.push((id, Action::Call(Operation { request, response: None })));
        self.open.insert(id, request);
        id
    }

    /// Records an operation's response.
    fn record_response(&mut self, id: usize, response: KeyResponse) {
        let request = self.open.remove(&id).expect("an operation is answered once");
        self.actions.push((id, Action::Response(Operation { request, response: Some(response) })));
    }

    /// Removes an operation that was not executed and never will be.
    fn withdraw(&mut self, id: usize) {
        self.open.remove(&id);
        self.actions.retain(|(other, _)| *other != id);
    }

    /// Returns whether the history is linearizable, or `None` if the check takes too long.
    ///
    /// An unanswered operation may have been executed at any time after its call, or never. So it
    /// gets a response at the very end, where it is indistinguishable from one that never ran. An
    /// unanswered read has no effect and is dropped.
    pub(crate) fn is_linearizable(&self) -> Option<bool> {
        self.is_linearizable_within(STEPS_MAX)
    }

    fn is_linearizable_within(&self, steps: u64) -> Option<bool> {
        let reads: BTreeSet<_> = self
            .open
            .iter()
            .filter(|(_, request)| **request == KeyRequest::Get)
            .map(|(id, _)| *id)
            .collect();
        let mut actions = self.actions.clone();
        actions.retain(|(id, _)| !reads.contains(id));
        let unanswered = self.open.iter().filter(|(id, _)| !reads.contains(id));
        actions.extend(unanswered.map(|(id, request)| {
            (*id, Action::Response(Operation { request: *request, response: None }))
        }));
        STEPS.set(steps);
        let explained = actions.is_empty()
            || WGLChecker::<KeySpecification>::is_linearizable(History::from_actions(actions));
        (explained || STEPS.get() > 0).then_some(explained)
    }
}

/// The histories of all keys.
#[derive(Debug, Default)]
pub(crate) struct Histories(Mutex<BTreeMap<String, KeyHistory>>);

/// The counts from a linearizability check.
#[derive(Debug, Default)]
pub(crate) struct CheckSummary {
    pub(crate) keys: usize,
    pub(crate) operations: usize,
    pub(crate) unanswered: usize,
    /// The keys whose check took too long.
    pub(crate) undecided: usize,
}

impl Histories {
    /// Records that a request for a key is about to be sent, and returns the operation's id.
    pub(crate) fn call(&self, key: &str, request: KeyRequest) -> usize {
        self.with(|keys| keys.entry(key.to_owned()).or_default().call(request))
    }

    /// Records an operation's response.
    pub(crate) fn record_response(&self, key: &str, id: usize, response: KeyResponse) {
        self.with(|keys| keys.entry(key.to_owned()).or_default().record_response(id, response));
    }

    /// Removes an operation that was not executed and never will be.
    pub(crate) fn withdraw(&self, key: &str, id: usize) {
        self.with(|keys| keys.entry(key.to_owned()).or_default().withdraw(id));
    }

    /// Checks every key. Fails with the first history that is not linearizable.
    pub(crate) fn check(&self) -> Result<CheckSummary, String> {
        let keys = self.with(|keys| keys.clone());
        let mut summary = CheckSummary::default();
        for (key, history) in &keys {
            match history.is_linearizable() {
                Some(true) => {}
                Some(false) => {
                    return Err(format!("not linearizable: {key}: {:?}", history.actions));
                }
                None => {
                    summary.undecided += 1;
                    continue;
                }
            }
            summary.keys += 1;
            let is_call = |(_, action): &&(usize, _)| matches!(action, Action::Call(_));
            summary.operations += history.actions.iter().filter(is_call).count();
            summary.unanswered += history.open.len();
        }
        Ok(summary)
    }

    /// Returns for each key how many CAS operations succeeded, and how many were never answered.
    pub(crate) fn cas_counts(&self) -> BTreeMap<String, (u32, u32)> {
        let succeeded = |history: &KeyHistory| {
            let is_success = |action: &Action<Operation>| {
                matches!(
                    action,
                    Action::Response(Operation {
                        request: KeyRequest::Cas { .. },
                        response: Some(KeyResponse { status: 200, .. }),
                    })
                )
            };
            history.actions.iter().filter(|(_, action)| is_success(action)).count()
        };
        let is_cas = |request: &&KeyRequest| matches!(request, KeyRequest::Cas { .. });
        let to_u32 = |count: usize| u32::try_from(count).unwrap();
        let count = |history: &KeyHistory| {
            (to_u32(succeeded(history)), to_u32(history.open.values().filter(is_cas).count()))
        };
        self.with(|keys| keys.iter().map(|(key, history)| (key.clone(), count(history))).collect())
    }

    fn with<T>(&self, read: impl FnOnce(&mut BTreeMap<String, KeyHistory>) -> T) -> T {
        read(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a history in which eight clients write, read, delete and count on a correct service.
    /// Each operation overlaps with the seven around it.
    fn valid_history(operations: usize) -> KeyHistory {
        let (mut history, mut value, mut waiting) = (KeyHistory::default(), None, Vec::new());
        for i in 0..operations {
            let number = u32::try_from(i).unwrap();
            let request = match i % 5 {
                0 | 2 => KeyRequest::Put(number),
                3 if i % 3 == 0 => KeyRequest::Delete,
                4 => KeyRequest::Cas { expect: value, set: number },
                _ => KeyRequest::Get,
            };
            let (response, after) = request.apply(value);
            value = after;
            waiting.push((history.call(request), response));
            if waiting.len() == 8 {
                // Responses arrive in a different order from their execution.
                let (id, response) = waiting.remove((i * 5) % 8);
                history.record_response(id, response);
            }
        }
        for (id, response) in waiting {
            history.record_response(id, response);
        }
        history
    }

    /// Appends an operation that overlaps with no other.
    fn append(history: &mut KeyHistory, request: KeyRequest, status: u16, value: Option<u32>) {
        let id = history.call(request);
        history.record_response(id, KeyResponse { status, value });
    }

    /// Returns the valid history, followed by two acknowledged writes.
    fn with_a_write() -> KeyHistory {
        let mut history = valid_history(300);
        append(&mut history, KeyRequest::Put(9_000), 204, None);
        append(&mut history, KeyRequest::Put(9_001), 204, None);
        history
    }

    #[test]
    fn a_valid_history_is_linearizable() {
        assert_eq!(valid_history(300).is_linearizable(), Some(true));
        let mut history = with_a_write();
        append(&mut history, KeyRequest::Get, 200, Some(9_001));
        assert_eq!(history.is_linearizable(), Some(true));
    }

    #[test]
    fn a_stale_read_is_noticed() {
        let mut history = with_a_write();
        append(&mut history, KeyRequest::Get, 200, Some(9_000));
        assert_eq!(history.is_linearizable(), Some(false));
    }

    #[test]
    fn a_lost_write_is_noticed() {
        // The read behaves as if the key had never been written.
        let mut history = with_a_write();
        append(&mut history, KeyRequest::Get, 404, None);
        assert_eq!(history.is_linearizable(), Some(false));
        // The status alone reveals it: a PUT creates a key that an acknowledged PUT had written.
        let mut history = with_a_write();
        append(&mut history, KeyRequest::Put(9_002), 201, None);
        assert_eq!(history.is_linearizable(), Some(false));
    }

    #[test]
    fn a_double_execution_is_noticed() {
        // 9,002 is read, overwritten, and read again.
        let mut history = with_a_write();
        append(&mut history, KeyRequest::Put(9_002), 204, None);
        append(&mut history, KeyRequest::Put(9_003), 204, None);
        append(&mut history, KeyRequest::Get, 200, Some(9_002));
        assert_eq!(history.is_linearizable(), Some(false));
        // One client increments a counter once, but it grows by two.
        let mut history = KeyHistory::default();
        append(&mut history, KeyRequest::Cas { expect: None, set: 1 }, 200, None);
        append(&mut history, KeyRequest::Cas { expect: Some(1), set: 2 }, 409, Some(2));
        assert_eq!(history.is_linearizable(), Some(false));
        // The client gets the response of a DELETE's second execution.
        let mut history = with_a_write();
        append(&mut history, KeyRequest::Delete, 404, None);
        assert_eq!(history.is_linearizable(), Some(false));
    }

    #[test]
    fn a_write_that_counts_as_not_executed_may_not_be_read() {
        for (read, linearizable) in [(9_001, true), (9_009, false)] {
            let mut history = with_a_write();
            let id = history.call(KeyRequest::Put(9_009));
            history.withdraw(id);
            append(&mut history, KeyRequest::Get, 200, Some(read));
            assert_eq!(history.is_linearizable(), Some(linearizable), "{read}");
        }
    }

    #[test]
    fn the_checker_gives_up_on_too_many_unanswered_requests() {
        let mut history = KeyHistory::default();
        (1..=40).for_each(|set| _ = history.call(KeyRequest::Put(set)));
        append(&mut history, KeyRequest::Get, 200, Some(500));
        assert_eq!(history.is_linearizable_within(20_000), None);
    }

    #[test]
    fn an_unanswered_write_may_take_effect_late_or_never() {
        for (read, linearizable) in [(9_001, true), (9_009, true), (9_000, false)] {
            let mut history = with_a_write();
            history.call(KeyRequest::Put(9_009));
            history.call(KeyRequest::Get);
            append(&mut history, KeyRequest::Get, 200, Some(read));
            assert_eq!(history.is_linearizable(), Some(linearizable), "{read}");
        }
        // It cannot take effect twice.
        let mut history = with_a_write();
        history.call(KeyRequest::Put(9_009));
        append(&mut history, KeyRequest::Get, 200, Some(9_009));
        append(&mut history, KeyRequest::Put(9_010), 204, None);
        append(&mut history, KeyRequest::Get, 200, Some(9_009));
        assert_eq!(history.is_linearizable(), Some(false));
    }
}
