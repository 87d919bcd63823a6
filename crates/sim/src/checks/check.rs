//! The safety checks at the end of a run.
//!
//! The log shows the order in which requests took effect. So a history is linearizable if executing
//! the log on a model of the service gives the same responses, and if the log's order respects real
//! time. Both checks are independent of the code under test.

use crate::{
    checks::{
        model::{Expected, Model, NoAgreement, ReplayKey, Tolerance, fingerprint},
        violation::{Check, Violation},
    },
    world::{
        client::{Operation, Returned},
        cluster::Tuning,
    },
};
use quorate_proof::call::OUTBOX_PATH;
use quorate_replica::{Snapshot, epochs::MEMBERS_PATH, reads::is_start_probe};
use quorate_types::{Index, LogItem, Request, Response, Slot, StableCertificate, Time};
use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

/// The data from a run that the final checks read.
#[derive(Clone, Debug)]
pub struct RunRecord {
    /// The logs of the correct replicas.
    pub logs: Vec<Vec<LogItem>>,
    /// The clients' requests and answers.
    pub history: Vec<Operation>,
    /// The anonymous requests that Byzantine replicas invented.
    pub invented: Vec<Request>,
    /// The limits of the replay table.
    pub tuning: Tuning,
    /// Which answers of service instances are tolerated.
    pub tolerance: Tolerance,
}

impl RunRecord {
    /// Runs all checks.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), Violation> {
        let log = common_log(&self.logs)?;
        validity(log, &self.history, &self.invented)?;
        let expected = execution(log, self.tuning, self.tolerance)?;
        if self.tuning.replay_window >= log.len() as u64 {
            at_most_once(log, &expected)?;
        }
        linearizable(log, &expected, &self.history)
    }
}

/// Checks that all logs are prefixes of one log, and returns that log.
///
/// # Errors
/// Two logs differ.
pub fn common_log(logs: &[Vec<LogItem>]) -> Result<&[LogItem], Violation> {
    let longest = logs.iter().max_by_key(|log| log.len()).map_or(&[][..], |log| log);
    logs.iter().try_for_each(|log| agree(log.iter(), longest))?;
    Ok(longest)
}

/// Checks that one log is a prefix of the other.
///
/// # Errors
/// The logs differ.
pub fn agree<'a>(
    log: impl IntoIterator<Item = impl Borrow<LogItem>>,
    other: impl IntoIterator<Item = &'a LogItem>,
) -> Result<(), Violation> {
    match log.into_iter().zip(other).position(|(a, b)| a.borrow() != b) {
        Some(at) => Err(Check::Agreement.broken(format!("two logs differ at entry {at}"))),
        None => Ok(()),
    }
}

/// Checks that snapshots of one slot are equal byte for byte, except for their cosignatures.
/// Returns the number of comparisons.
///
/// # Errors
/// Two snapshots of one slot differ.
pub fn compare_states(states: &[Snapshot]) -> Result<u64, Violation> {
    let mut known: BTreeMap<Slot, &Snapshot> = BTreeMap::new();
    let mut compared = 0;
    for state in states {
        match known.entry(state.slot()) {
            Entry::Vacant(first) => _ = first.insert(state),
            Entry::Occupied(first) if same_bytes(first.get(), state) => compared += 1,
            Entry::Occupied(first) => {
                let reason = format!("the bytes of two states after slot {} differ", first.key());
                return Err(Check::State.broken(reason));
            }
        }
    }
    Ok(compared)
}

fn same_bytes(one: &Snapshot, other: &Snapshot) -> bool {
    // The signatures of any quorum are valid.
    let manifest = |state: &Snapshot| {
        let mut certificate = StableCertificate::clone(&state.certificate);
        certificate.cosignatures.clear();
        Snapshot { certificate: Arc::new(certificate), ..state.clone() }.manifest()
    };
    manifest(one) == manifest(other) && one.chunks().eq(other.chunks())
}

/// Checks that each logged request came unchanged from a client, or from a Byzantine replica that
/// acts as one. A signed request can only come from its signer.
///
/// # Errors
/// The log has a request that nobody made.
pub fn validity(
    log: &[LogItem],
    history: &[Operation],
    invented: &[Request],
) -> Result<(), Violation> {
    let mut requests = ClientRequests::default();
    history.iter().for_each(|operation| requests.add(operation));
    let mut exchanges = log.iter().filter_map(|item| item.exchange.as_ref());
    exchanges.try_for_each(|exchange| requests.covers(&exchange.request, invented.iter()))
}

/// The fingerprints of the clients' valid requests.
#[derive(Clone, Debug, Default)]
pub struct ClientRequests(BTreeSet<Vec<u8>>);

impl ClientRequests {
    /// Adds a client's request, if it is valid.
    pub fn add(&mut self, operation: &Operation) {
        if operation.is_valid {
            self.0.insert(fingerprint(&operation.request));
        }
    }

    /// Checks that a client or a Byzantine replica made this request.
    ///
    /// # Errors
    /// Nobody made it.
    pub fn covers<'a>(
        &self,
        request: &Request,
        mut invented: impl Iterator<Item = &'a Request>,
    ) -> Result<(), Violation> {
        let wanted = fingerprint(request);
        let same = |other: &Request| other.signature.is_none() && fingerprint(other) == wanted;
        if self.0.contains(&wanted)
            || invented.any(same)
            || is_start_probe(request)
            || request.path.to_ascii_lowercase().starts_with(OUTBOX_PATH)
            || request.path == MEMBERS_PATH
        {
            return Ok(());
        }
        let key = request.field("idempotency-key").unwrap_or_default();
        Err(Check::Validity.broken(format!("no client sent the request {key} {}", request.path)))
    }
}

/// Checks every entry's response against the model, and returns the expected responses.
///
/// # Errors
/// An entry contradicts the model.
pub fn execution(
    log: &[LogItem],
    tuning: Tuning,
    tolerance: Tolerance,
) -> Result<Vec<Option<Expected>>, Violation> {
    let mut model = Model::new(tuning);
    model.set_tolerance(tolerance);
    let mut all = Vec::with_capacity(log.len());
    for (at, item) in log.iter().enumerate() {
        let locate = |it: Violation| it.check.broken(format!("entry {at}: {}", it.reason));
        let expected = model.next(item).map_err(locate)?;
        check_response(at, item, expected.as_ref())?;
        all.push(expected);
    }
    Ok(all)
}

/// Checks the response of the entry at index `at`.
///
/// # Errors
/// The response is not the expected one.
pub fn check_response(
    at: usize,
    item: &LogItem,
    expected: Option<&Expected>,
) -> Result<(), Violation> {
    let (Some(expected), Some(exchange)) = (expected, &item.exchange) else { return Ok(()) };
    let (request, response) = (&exchange.request, &exchange.response);
    let same_body = expected.body.as_ref().is_none_or(|body| *body == response.body);
    if expected.status == response.status && same_body {
        return Ok(());
    }
    let (method, path) = (&request.method, &request.path);
    let (status, body) = (response.status, &response.body);
    Err(Check::Execution.broken(format!(
        "entry {at} ({method} {path}) answers {status} {body:?}, the model says {} {:?}",
        expected.status, expected.body
    )))
}

/// Checks that no two entries executed the same key of the same client. This holds only if the
/// replay table forgets nothing. It repeats a check of the model by a different method.
///
/// # Errors
/// A key took effect twice.
pub fn at_most_once(log: &[LogItem], expected: &[Option<Expected>]) -> Result<(), Violation> {
    let mut effects = BTreeSet::new();
    for (item, expected) in log.iter().zip(expected) {
        let (Some(exchange), Some(Expected { executed: true, .. })) = (&item.exchange, expected)
        else {
            continue;
        };
        let Some(key) = exchange.request.field("idempotency-key") else { continue };
        if !effects.insert(ReplayKey::of(&exchange.request)) {
            return Err(Check::AtMostOnce.broken(format!("{key} took effect twice")));
        }
    }
    Ok(())
}

/// Counts the requests that took effect again after the replay table forgot them. A small replay
/// window permits this.
#[must_use]
pub fn count_reexecuted(log: &[LogItem]) -> u64 {
    let requests = log.iter().filter_map(|item| item.exchange.as_ref());
    let keyed = requests.filter(|it| it.request.field("idempotency-key").is_some());
    let executed = keyed.filter(|it| took_effect(&it.response));
    let mut seen = BTreeSet::new();
    executed.filter(|exchange| !seen.insert(fingerprint(&exchange.request))).count() as u64
}

/// Returns whether a request reached the service. These did not: an expired signature, a reused
/// key, a full replay table, a repeat of an earlier entry, and a call that no instance executed.
#[must_use]
pub fn took_effect(response: &Response) -> bool {
    !matches!(response.status, 401 | 422 | 503)
        && response.field("first-answer").is_none()
        && NoAgreement::of(response) != Some(NoAgreement::Silent)
}

/// Checks that the clients' answers match the log, in an order that respects real time.
///
/// # Errors
/// An operation contradicts the log.
pub fn linearizable(
    log: &[LogItem],
    expected: &[Option<Expected>],
    history: &[Operation],
) -> Result<(), Violation> {
    // A repeated request may have taken effect when it was first sent.
    let mut first_called: BTreeMap<Vec<u8>, Time> = BTreeMap::new();
    for operation in history {
        let called =
            first_called.entry(fingerprint(&operation.request)).or_insert(operation.called);
        *called = (*called).min(operation.called);
    }
    let mut finished: BTreeMap<Index, (Time, Time)> = BTreeMap::new();
    for operation in history {
        let Some(Returned { at, index, salt, response }) = &operation.returned else { continue };
        let position = usize::try_from(index.0).unwrap_or(usize::MAX);
        let (Some(item), Some(Some(_))) = (log.get(position), expected.get(position)) else {
            let reason = format!("the acknowledged entry {index} is not in the log");
            return Err(Check::Durability.broken(reason));
        };
        let Some(exchange) = &item.exchange else { continue };
        let wanted = fingerprint(&operation.request);
        if fingerprint(&exchange.request) != wanted {
            let reason = format!("entry {index} is for a different request than the client sent");
            return Err(Check::Linearizability.broken(reason));
        }
        if exchange.request.salt != *salt || exchange.response != *response {
            let reason = format!("entry {index} reached the client with another salt or response");
            return Err(Check::Linearizability.broken(reason));
        }
        let called = first_called.get(&wanted).copied().unwrap_or(operation.called);
        let times = finished.entry(*index).or_insert((called, *at));
        times.1 = times.1.min(*at);
    }
    // No entry may have returned before the request of an earlier entry was sent.
    let mut latest_call = Time::default();
    for (index, (called, returned)) in finished {
        if returned < latest_call {
            let reason = format!("real time: entry {index} returned before an earlier one began");
            return Err(Check::Linearizability.broken(reason));
        }
        latest_call = latest_call.max(called);
    }
    Ok(())
}
