//! Whether what clients were told is linearizable, judged by a checker from elsewhere.
//!
//! The log does not enter: for each key of the service, what was asked, when, and what a client's
//! verifier accepted as the answer goes to the Wing-Gong-Lowe checker of the crate `todc-utils`
//! (registers are linearizable if and only if each of them is). An operation is a request's
//! content, under its `Idempotency-Key`: retries at other gateways, and the same request once
//! more, are the same operation, begun when it was sent first. One that nobody answered may have
//! taken effect at any time after that, or never.
//!
//! Two things that clients do not see can change a key all the same, and are told to this check as
//! [`HiddenEffects`]: requests that Byzantine replicas made in nobody's name, and requests that a small
//! replay table forgot and that took effect again. Their values may appear at any time: then the
//! state of a key is not one value but a set of them.
//!
//! The checker's time can grow faster than any power of the number of operations, so it has a
//! number of steps. A history that takes more is counted, not judged.

use crate::{
    check::{RunRecord, took_effect},
    client::{Operation, Returned},
    model::{NoAgreement, fingerprint},
    violation::{Check, Violation},
};
use bytes::Bytes;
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

/// The most operations in the history of one key.
pub const OPERATIONS_MAX: usize = 500;

/// The most steps that the checker may take for one key.
pub const STEPS_MAX: u64 = 30_000;

/// How much was judged.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct HistoryCounts {
    /// Keys whose histories can be explained.
    pub keys: u64,
    /// The operations in these histories.
    pub operations: u64,
    /// Those among them that nobody answered.
    pub unanswered: u64,
    /// Keys whose histories are too long to be judged.
    pub too_long: u64,
}

/// What took effect beside what clients asked for, and were told of.
#[derive(Clone, Debug, Default)]
pub struct HiddenEffects {
    requests: Vec<Request>,
    /// Whether a request can take effect twice, because the replay table forgets.
    forgets: bool,
}

impl HiddenEffects {
    /// What a run's log says of it. A larger answer makes this check weaker, never wrong; where no
    /// request can be forgotten, each has a key and no Byzantine replica made one, it is empty,
    /// whatever the log holds.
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

/// Judges what a run's clients were told, key by key.
///
/// # Errors
/// The history of a key that nothing explains.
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
            let reason = format!("{} was answered at {indices}", request.path);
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
                let reason = format!("nothing explains {name}: {}", key.describe(&values));
                return Err(Check::Linearizability.broken(reason));
            }
            None => counts.too_long += 1,
        }
    }
    Ok(counts)
}

/// What was asked under one content, and what became of it.
#[derive(Default)]
struct RequestHistory<'a> {
    /// The request, and when it was sent first.
    first: Option<(&'a Request, Time)>,
    /// Answers by entry: more than one only where the first was forgotten.
    answers: BTreeMap<Index, (Time, &'a Response)>,
    /// Whether a refusal was the answer.
    refused: bool,
    /// Whether an effect that no answer tells of was explained by its not being answered.
    explained: bool,
}

impl<'a> RequestHistory<'a> {
    fn add(&mut self, operation: &'a Operation) {
        let first = self.first.get_or_insert((&operation.request, operation.called));
        first.1 = first.1.min(operation.called);
        let Some(Returned { at, index, response, .. }) = &operation.returned else { return };
        // Nobody was told what the service did.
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

    /// Whether an effect at a place of the log is one that its client expects.
    fn explains(&mut self, position: Index) -> bool {
        let unanswered = self.answers.is_empty() && !self.refused;
        self.answers.contains_key(&position)
            || (unanswered && !std::mem::replace(&mut self.explained, true))
    }
}

/// What a client asks of a key. Values are numbers: see [`Values`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum KeyOp {
    Put(u32),
    Get,
    Delete,
    /// CAS from no value to one.
    Create(u32),
}

/// What a client saw: the status, and the value that a 200 to GET or a 409 to CAS tells.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Observation {
    status: u16,
    value: Option<u32>,
}

impl KeyOp {
    /// What the service answers when a key has this value, and the value afterwards.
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

    /// The value that it leaves, if it leaves one of its own.
    fn written_value(self) -> Option<Option<u32>> {
        match self {
            Self::Put(value) | Self::Create(value) => Some(Some(value)),
            Self::Delete => Some(None),
            Self::Get => None,
        }
    }
}

/// The contents that were written or read, each with a number.
#[derive(Default)]
struct Values(BTreeMap<Bytes, u32>);

impl Values {
    fn number(&mut self, bytes: &[u8]) -> u32 {
        let next = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        *self.0.entry(Bytes::copy_from_slice(bytes)).or_insert(next)
    }

    /// Which key a request is about, and what it asks; `None` for what only a Byzantine replica
    /// asks.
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
        named.map_or_else(String::new, |(bytes, _)| String::from_utf8_lossy(bytes).into_owned())
    }
}

fn between<'a>(text: &'a [u8], before: &[u8], after: &[u8]) -> Option<&'a [u8]> {
    text.strip_prefix(before)?.strip_suffix(after)
}

/// An operation in real time.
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
    /// Values that may stand there at any time.
    hidden_values: BTreeSet<Option<u32>>,
}

impl KeyHistory {
    /// Whether there is an order that explains it all; `None` if it takes too long to tell.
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
            // What nobody answered ends after everything else. What happens at one moment overlaps.
            let end = returned.map_or(Time(u64::MAX), |(at, _)| at);
            actions.push(((called, false), (id, Action::Call(step.clone()))));
            actions.push(((end, true), (id, Action::Response(step))));
        }
        actions.sort_by_key(|(when, _)| *when);
        let actions = actions.into_iter().map(|(_, action)| action).collect();
        let explained = WGLChecker::<Step>::is_linearizable(History::from_actions(actions));
        (explained || steps.get() > 0).then_some(explained)
    }

    /// The history, for people.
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
        format!("{} (beside them: {})", lines.join("; "), hidden_values.join(", "))
    }
}

/// An operation as the checker sees it; without `seen`, one that nobody ever answered.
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
