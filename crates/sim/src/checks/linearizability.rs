//! Checks that the clients' history is linearizable, using an independent checker.
//!
//! The check does not use the log's order. For each key of the service, it passes the requests,
//! their times and the verified answers to the Wing-Gong-Lowe checker of the crate `todc-utils`. A
//! set of registers is linearizable if and only if each register is. A request's fingerprint, which
//! includes its `Idempotency-Key`, identifies an operation. So retries and repeats are one
//! operation, which begins when it is first sent. An unanswered operation may take effect at any
//! later time, or never.
//!
//! Two kinds of requests change a key without clients seeing them: requests that Byzantine replicas
//! invented, and requests that took effect again after a small replay table forgot them. The values
//! of these [`HiddenEffects`] may appear at any time, so the state of a key is a set of values.
//!
//! The checker may need more than polynomial time, so its steps are limited. A history that exceeds
//! the limit is counted but not checked.

use crate::{
    checks::{
        check::{RunRecord, took_effect},
        model::{NoAgreement, fingerprint},
        violation::{Check, Violation},
    },
    world::client::{Operation, Returned},
};
use quorate_types::{Index, Request, Response, Time};
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};
use todc_utils::{
    linearizability::{
        WGLChecker,
        history::{Action, History},
    },
    specifications::Specification,
};

/// The largest number of operations in the history of one key.
pub const OPERATIONS_MAX: usize = 500;

/// The largest number of steps that the checker may take for one key.
pub const STEPS_MAX: u64 = 30_000;

/// How much of a history was checked.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct HistoryCounts {
    /// Keys whose histories are linearizable.
    pub keys: u64,
    /// The operations in these histories.
    pub operations: u64,
    /// The unanswered operations among them.
    pub unanswered: u64,
    /// Keys whose histories are too long to check.
    pub too_long: u64,
}

/// Requests that took effect without a client's knowledge.
#[derive(Clone, Debug, Default)]
pub struct HiddenEffects {
    requests: Vec<Request>,
    /// Whether a request can take effect twice, because the replay table forgets.
    forgets: bool,
}

impl HiddenEffects {
    /// Finds the hidden effects in a run's log. Finding too many weakens the check, but never makes
    /// it fail wrongly. The result is empty, whatever the log holds, if no request can be
    /// forgotten, every request has a key, and no Byzantine replica invented one.
    #[must_use]
    pub fn of(trace: &RunRecord) -> Self {
        let RunRecord { logs, history, invented, tuning, .. } = trace;
        let log = logs.iter().max_by_key(|log| log.len()).map_or(&[][..], |log| log);
        let forgets = tuning.replay_window < log.len() as u64;
        let keyed = |request: &Request| request.field("idempotency-key").is_some();
        let mut hidden = Self { requests: Vec::new(), forgets };
        let all_keyed = history.iter().all(|operation| keyed(&operation.request));
        if !forgets && invented.is_empty() && all_keyed {
            return hidden;
        }
        let may_repeat = |request: &Request| forgets || !invented.is_empty() || !keyed(request);
        let mut requests = BTreeMap::new();
        for operation in history.iter().filter(|operation| operation.is_valid) {
            let known: &mut RequestHistory =
                requests.entry(fingerprint(&operation.request)).or_default();
            known.add(operation);
        }
        for (at, item) in log.iter().enumerate() {
            let Some(exchange) = &item.exchange else { continue };
            if !took_effect(&exchange.response) || !may_repeat(&exchange.request) {
                continue;
            }
            let known = requests.get_mut(&fingerprint(&exchange.request));
            if known.is_none_or(|known| !known.explains(Index(at as u64))) {
                hidden.requests.push(Request::clone(&exchange.request));
            }
        }
        hidden
    }
}

/// Checks the clients' history, key by key.
///
/// # Errors
/// The history of a key is not linearizable.
pub fn check(history: &[Operation], hidden: &HiddenEffects) -> Result<HistoryCounts, Violation> {
    let mut requests: BTreeMap<Vec<u8>, RequestHistory> = BTreeMap::new();
    for operation in history.iter().filter(|operation| operation.is_valid) {
        requests.entry(fingerprint(&operation.request)).or_default().add(operation);
    }
    let mut values = Values::default();
    let mut keys: BTreeMap<&str, KeyHistory> = BTreeMap::new();
    for known in requests.values() {
        let Some((request, called)) = known.first else { continue };
        if known.answers.len() > 1 && !hidden.forgets {
            let indices: Vec<_> = known.answers.keys().map(ToString::to_string).collect();
            let indices = indices.join(" and ");
            let reason = format!("{} was answered at entries {indices}", request.path);
            return Err(Check::AtMostOnce.broken(reason));
        }
        let Some((name, op)) = values.parse(request) else { continue };
        let key = keys.entry(name).or_default();
        for (at, response) in known.answers.values() {
            let seen = values.seen(op, response);
            key.operations.push(TimedOp { op, called, returned: Some((*at, seen)) });
        }
        if known.answers.is_empty() && !known.refused && op != KeyOp::Get {
            key.operations.push(TimedOp { op, called, returned: None });
        }
    }
    for request in &hidden.requests {
        let Some((name, op)) = values.parse(request) else { continue };
        keys.entry(name).or_default().hidden_values.extend(op.written_value());
    }
    let mut counts = HistoryCounts::default();
    for (name, key) in keys {
        match key.is_linearizable() {
            Some(true) => {
                counts.keys += 1;
                counts.operations += key.operations.len() as u64;
                let unanswered = key.operations.iter().filter(|it| it.returned.is_none());
                counts.unanswered += unanswered.count() as u64;
            }
            Some(false) => {
                let reason = format!("{name} is not linearizable: {}", key.describe(&values));
                return Err(Check::Linearizability.broken(reason));
            }
            None => counts.too_long += 1,
        }
    }
    Ok(counts)
}

/// All tries of one request, and their answers.
#[derive(Default)]
struct RequestHistory<'a> {
    /// The request, and when it was first sent.
    first: Option<(&'a Request, Time)>,
    /// The answers, by entry. There are several only if the replay table forgot the first.
    answers: BTreeMap<Index, (Time, &'a Response)>,
    /// Whether the request was refused.
    refused: bool,
    /// Whether one effect has already been attributed to this unanswered request.
    explained: bool,
}

impl<'a> RequestHistory<'a> {
    fn add(&mut self, operation: &'a Operation) {
        let first = self.first.get_or_insert((&operation.request, operation.called));
        first.1 = first.1.min(operation.called);
        let Some(Returned { at, index, response, .. }) = &operation.returned else { return };
        // A no-agreement error does not say what the service did.
        if NoAgreement::of(response).is_some() {
            return;
        }
        if took_effect(response) {
            let answer = self.answers.entry(*index).or_insert((*at, response));
            answer.0 = answer.0.min(*at);
        } else {
            self.refused = true;
        }
    }

    /// Returns whether the client expects the effect at this log index.
    fn explains(&mut self, position: Index) -> bool {
        let unanswered = self.answers.is_empty() && !self.refused;
        self.answers.contains_key(&position)
            || (unanswered && !std::mem::replace(&mut self.explained, true))
    }
}

/// An operation on one key. [`Values`] maps values to numbers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum KeyOp {
    Put(u32),
    Get,
    Delete,
    /// A compare-and-set that expects no value.
    Create(u32),
}

/// What a client saw: the status, and the value in a 200 to GET or a 409 to compare-and-set.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Observation {
    status: u16,
    value: Option<u32>,
}

impl KeyOp {
    /// Applies the operation to a key's value. Returns the answer and the new value.
    fn apply(self, value: Option<u32>) -> (Observation, Option<u32>) {
        let held = value.is_some();
        let (status, returned_value, after) = match self {
            Self::Put(put) => (if held { 204 } else { 201 }, None, Some(put)),
            Self::Get => (if held { 200 } else { 404 }, value, value),
            Self::Delete => (if held { 204 } else { 404 }, None, None),
            Self::Create(set) if !held => (200, None, Some(set)),
            Self::Create(_) => (409, value, value),
        };
        (Observation { status, value: returned_value }, after)
    }

    /// Returns the value that the operation writes, if it is a write.
    fn written_value(self) -> Option<Option<u32>> {
        match self {
            Self::Put(value) | Self::Create(value) => Some(Some(value)),
            Self::Delete => Some(None),
            Self::Get => None,
        }
    }
}

/// Assigns a number to each value that was written or read. Values count as text, because that is
/// how a conflict shows them.
#[derive(Default)]
struct Values(BTreeMap<String, u32>);

impl Values {
    fn number(&mut self, bytes: &[u8]) -> u32 {
        let next = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        *self.0.entry(String::from_utf8_lossy(bytes).into_owned()).or_insert(next)
    }

    /// Returns a request's key and operation, or `None` for a request that only a Byzantine replica
    /// makes.
    fn parse<'a>(&mut self, request: &'a Request) -> Option<(&'a str, KeyOp)> {
        let path = request.path.strip_prefix("/kv/")?;
        Some(match (request.method.as_str(), path.strip_suffix("/cas")) {
            ("PUT", None) => (path, KeyOp::Put(self.number(&request.body))),
            ("GET", None) => (path, KeyOp::Get),
            ("DELETE", None) => (path, KeyOp::Delete),
            ("POST", Some(key)) => {
                let set = between(&request.body, b"{\"expect\":null,\"set\":\"", b"\"}")?;
                (key, KeyOp::Create(self.number(set)))
            }
            _ => return None,
        })
    }

    fn seen(&mut self, op: KeyOp, response: &Response) -> Observation {
        let json: serde_json::Value;
        let returned_value = match (op, response.status) {
            (KeyOp::Get, 200) => Some(&response.body[..]),
            (KeyOp::Create(_), 409) => {
                json = serde_json::from_slice(&response.body).unwrap_or_default();
                json["actual"].as_str().map(str::as_bytes)
            }
            _ => None,
        };
        Observation {
            status: response.status,
            value: returned_value.map(|returned_value| self.number(returned_value)),
        }
    }

    fn name(&self, number: u32) -> String {
        let named = self.0.iter().find(|(_, known)| **known == number);
        named.map_or_else(String::new, |(text, _)| text.clone())
    }
}

fn between<'a>(text: &'a [u8], before: &[u8], after: &[u8]) -> Option<&'a [u8]> {
    text.strip_prefix(before)?.strip_suffix(after)
}

/// An operation with its start and end in real time.
#[derive(Clone, Copy, Debug)]
struct TimedOp {
    op: KeyOp,
    called: Time,
    returned: Option<(Time, Observation)>,
}

/// The history of one key.
#[derive(Default)]
struct KeyHistory {
    operations: Vec<TimedOp>,
    /// Values that the key may have at any time.
    hidden_values: BTreeSet<Option<u32>>,
}

impl KeyHistory {
    /// Returns whether the history is linearizable, or `None` if the check takes too long.
    fn is_linearizable(&self) -> Option<bool> {
        if self.operations.is_empty() {
            return Some(true);
        }
        if self.operations.len() > OPERATIONS_MAX {
            return None;
        }
        let hidden_values = Rc::new(self.hidden_values.clone());
        let steps = Rc::new(Cell::new(STEPS_MAX));
        let mut actions = Vec::with_capacity(2 * self.operations.len());
        for (id, &TimedOp { op, called, returned }) in self.operations.iter().enumerate() {
            let seen = returned.map(|(_, seen)| seen);
            let step =
                Step { op, seen, hidden_values: hidden_values.clone(), steps: steps.clone() };
            // An unanswered operation ends after all others. Events at the same time overlap.
            let end = returned.map_or(Time(u64::MAX), |(at, _)| at);
            actions.push(((called, false), (id, Action::Call(step.clone()))));
            actions.push(((end, true), (id, Action::Response(step))));
        }
        actions.sort_by_key(|(when, _)| *when);
        let actions = actions.into_iter().map(|(_, action)| action).collect();
        let explained = WGLChecker::<Step>::is_linearizable(History::from_actions(actions));
        (explained || steps.get() > 0).then_some(explained)
    }

    /// Formats the history for a failure message.
    fn describe(&self, values: &Values) -> String {
        let mut operations = self.operations.clone();
        operations.sort_by_key(|operation| operation.called);
        let name = |value: u32| values.name(value);
        let describe = |operation: &TimedOp| {
            let op = match operation.op {
                KeyOp::Put(value) => format!("PUT {}", name(value)),
                KeyOp::Get => "GET".to_owned(),
                KeyOp::Delete => "DELETE".to_owned(),
                KeyOp::Create(value) => format!("CREATE {}", name(value)),
            };
            let (from, ms) = (operation.called.0 / 1_000, |at: Time| at.0 / 1_000);
            match operation.returned {
                None => format!("{from}.. us {op}"),
                Some((at, Observation { status, value })) => {
                    let value = value.map(name).unwrap_or_default();
                    format!("{from}..{} us {op} -> {status} {value}", ms(at))
                }
            }
        };
        let hidden_values: Vec<_> =
            self.hidden_values.iter().map(|it| it.map_or("none".to_owned(), name)).collect();
        let lines: Vec<_> = operations.iter().map(describe).collect();
        format!("{} (hidden values: {})", lines.join("; "), hidden_values.join(", "))
    }
}

/// An operation as the checker sees it. `seen` is `None` if it was never answered.
#[derive(Clone, Debug)]
struct Step {
    op: KeyOp,
    seen: Option<Observation>,
    hidden_values: Rc<BTreeSet<Option<u32>>>,
    /// How many more steps the checker may take.
    steps: Rc<Cell<u64>>,
}

impl Specification for Step {
    /// The values that a key may have.
    type State = BTreeSet<Option<u32>>;
    type Operation = Self;

    fn init() -> Self::State {
        BTreeSet::from([None])
    }

    fn apply(step: &Self, state: &Self::State) -> (bool, Self::State) {
        let Some(left) = step.steps.get().checked_sub(1) else { return (false, state.clone()) };
        step.steps.set(left);
        let mut after = BTreeSet::new();
        for value in state.union(&step.hidden_values) {
            let (seen, next) = step.op.apply(*value);
            let matches = |matches: Observation| {
                matches.status == seen.status
                    && (matches.value.is_none() || matches.value == seen.value)
            };
            if step.seen.is_none_or(matches) {
                after.insert(next);
            }
        }
        match after.is_empty() {
            true => (false, state.clone()),
            false => (true, after),
        }
    }
}
