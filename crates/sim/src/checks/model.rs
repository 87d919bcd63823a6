//! A simple model of the key-value service and of at-most-once execution. It executes a log entry
//! by entry and computes the expected responses, without using the code under test.

use crate::{
    checks::violation::{Check, Violation},
    world::cluster::Tuning,
};
use borsh::BorshSerialize as _;
use bytes::Bytes;
use quorate_proof::{Entry, REQUEST_FIELDS, created_s};
use quorate_replica::epochs::MEMBERS_PATH;
use quorate_types::{
    ClientSignature, Index, LogItem, PublicKey, Request, Response, Salt, UnixMillis,
};
use std::collections::BTreeMap;

/// The largest difference between a signature's time and the agreed time, in seconds.
const SIGNATURE_AGE_S_MAX: u64 = 300;

/// How long a signed request is remembered at least.
const SIGNED_KEPT_MS: u64 = 2_000 * SIGNATURE_AGE_S_MAX;

/// The length, with quotes, of a key of 128 bits. Such a key identifies a request by itself,
/// whatever credentials come with it.
const UNIQUE_KEY_LENGTH_MIN: usize = 24;

/// The headers that a client may refresh between two tries.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// Which answers the checks tolerate besides the correct one. They tolerate none if the service
/// runs inside the replicas, or if at most f instances are faulty.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Tolerance {
    /// Too few instances may agree, which gives a no-agreement error.
    pub no_agreement: bool,
    /// Enough instances may agree on a wrong answer.
    pub wrong_answers: bool,
}

/// The kind of error for a call on whose answer the instances did not agree.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NoAgreement {
    /// The instances answered differently. The call counts as executed.
    Disagree,
    /// The instances did not answer. The call counts as not executed.
    Silent,
}

impl NoAgreement {
    /// Returns the kind of no-agreement error that a response is, if any.
    #[must_use]
    pub fn of(response: &Response) -> Option<Self> {
        let contains = |code: &[u8]| response.body.windows(code.len()).any(|window| window == code);
        match response.status {
            502 if contains(b"\"copies-disagree\"") => Some(Self::Disagree),
            502 if contains(b"\"copies-silent\"") => Some(Self::Silent),
            _ => None,
        }
    }
}

/// The expected response of an entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Expected {
    /// The status.
    pub status: u16,
    /// The body, if the model specifies it.
    pub body: Option<Bytes>,
    /// Whether the service executed the request. False for a refusal.
    pub executed: bool,
}

/// The identity under which the replay table remembers a request, so that it takes effect once.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum ReplayKey {
    /// A signed idempotency key belongs to its signer, whatever credentials come with it.
    Signed(PublicKey, String),
    /// A short idempotency key belongs to the holder of these credentials.
    Credentials(String, String),
    /// Any other idempotency key.
    Anonymous(String),
    /// A request without an idempotency key.
    Salt(Salt),
    /// Such a request, with its fingerprint, if another one has used its salt.
    Displaced(Salt, Vec<u8>),
}

impl ReplayKey {
    /// Returns the replay key of a request.
    #[must_use]
    pub fn of(request: &Request) -> Self {
        let key = request.field("idempotency-key").map(str::to_owned);
        match (key, &request.signature, request.field("authorization")) {
            (None, ..) => Self::Salt(request.salt),
            (Some(key), Some(signature), _) => Self::Signed(signature.key, key),
            (Some(key), None, Some(credentials)) if key.len() < UNIQUE_KEY_LENGTH_MIN => {
                Self::Credentials(credentials.to_owned(), key)
            }
            (Some(key), None, _) => Self::Anonymous(key),
        }
    }
}

/// Returns bytes that identify a request, whichever gateway salted it and whenever it was signed.
#[must_use]
pub fn fingerprint(request: &Request) -> Vec<u8> {
    fingerprint_with(request, &request.fields)
}

/// Returns the fingerprints by which two requests with one key are compared: without credentials,
/// and with them. Only the headers in `REQUEST_FIELDS` count.
fn fingerprints(request: &Request) -> [Vec<u8>; 2] {
    let mut headers = request.fields.clone();
    headers.retain(|(name, _)| REQUEST_FIELDS.contains(&&**name));
    let whole = fingerprint_with(request, &headers);
    headers.retain(|(name, _)| !CREDENTIALS.contains(&&**name));
    [fingerprint_with(request, &headers), whole]
}

fn fingerprint_with(request: &Request, headers: &[(String, String)]) -> Vec<u8> {
    let signer = request.signature.as_ref().map(|signature| signature.key);
    // This is the request's wire form without salt and signature, but avoids cloning the request.
    let Request { method, path, query, body, .. } = request;
    let (salt, unsigned) = (Salt([0; 16]), None::<ClientSignature>);
    let mut bytes = Vec::with_capacity(256 + body.len());
    // Appending to a Vec cannot fail; see `Wire::to_wire`.
    let _ = (signer, method, path, query, headers, body, salt, unsigned).serialize(&mut bytes);
    bytes
}

#[derive(Clone, Debug)]
struct Seen {
    index: Index,
    time: UnixMillis,
    /// See [`fingerprints`].
    fingerprints: [Vec<u8>; 2],
    signed: bool,
    /// The response to the same request with other credentials.
    on_refresh: Expected,
}

impl Seen {
    /// Whether this is a signed request that could still be replayed at this time.
    fn must_stay(&self, now: UnixMillis) -> bool {
        self.signed && now.0.abs_diff(self.time.0) < SIGNED_KEPT_MS
    }
}

/// The model's state after some entries.
#[derive(Debug)]
pub struct Model {
    tuning: Tuning,
    tolerance: Tolerance,
    store: BTreeMap<String, Bytes>,
    seen: BTreeMap<ReplayKey, Seen>,
    time: UnixMillis,
}

impl Model {
    /// Returns the state before the first entry.
    #[must_use]
    pub fn new(tuning: Tuning) -> Self {
        let (store, seen) = (BTreeMap::new(), BTreeMap::new());
        Self { tuning, tolerance: Tolerance::default(), store, seen, time: UnixMillis(0) }
    }

    /// Sets which answers are tolerated from now on.
    pub fn set_tolerance(&mut self, tolerance: Tolerance) {
        self.tolerance = tolerance;
    }

    /// Executes the next entry. Returns its expected response, or `None` if it has no request.
    ///
    /// # Errors
    /// The entry must not be in the log.
    pub fn next(&mut self, item: &LogItem) -> Result<Option<Expected>, Violation> {
        let entry = Entry::parse(&item.entry);
        let entry = entry.map_err(|error| Check::Execution.broken(error.to_string()))?;
        if entry.time != self.time {
            // A new slot begins. The previous slot dropped the requests that left the window.
            let oldest = entry.index.0.saturating_sub(self.tuning.replay_window);
            self.seen.retain(|_, seen| seen.must_stay(self.time) || seen.index.0 >= oldest);
            self.time = entry.time;
        }
        let Some(exchange) = &item.exchange else { return Ok(None) };
        let (request, index) = (&exchange.request, entry.index);
        if request.path == MEMBERS_PATH && exchange.response.status == 200 {
            return Ok(Some(Expected { status: 200, body: None, executed: false }));
        }
        let current = fingerprints(request);
        let mut name = self.key_of(request, &current);
        let first = self.seen.get(&name).cloned();
        let reused = first.as_ref().is_some_and(|first| first.fingerprints[0] != current[0]);
        let refreshed = first.clone().filter(|first| !reused && first.fingerprints != current);
        let late = first.is_none() && self.is_late(request);
        if reused || late || refreshed.is_some() {
            name = ReplayKey::Salt(request.salt);
        }
        let seen = self.seen.get(&name);
        if let Some(seen) = seen.filter(|seen| seen.fingerprints == current) {
            let reason = format!("the request was already answered at entry {}", seen.index);
            return Err(Check::AtMostOnce.broken(reason));
        }
        let unseen = seen.is_none();
        let signed = request.signature.is_some();
        let refusal = |status| Some(Expected { status, body: None, executed: false });
        let refused = match (reused, late, refreshed) {
            (true, ..) => refusal(422),
            (_, true, _) => refusal(401),
            (.., Some(first)) => Some(first.on_refresh),
            _ if signed && self.is_full() => return Ok(refusal(503)),
            _ => None,
        };
        if unseen {
            let signed = signed && refused.is_none();
            // No run is long enough to drop an answer before its request is forgotten.
            let Response { status, body, .. } = &exchange.response;
            let kept = Expected { status: *status, body: Some(body.clone()), executed: false };
            let conflict = Expected { status: 409, body: None, executed: false };
            let on_refresh = if current[0] != current[1] { kept } else { conflict };
            let seen = Seen { index, time: self.time, fingerprints: current, signed, on_refresh };
            self.seen.insert(name, seen);
        }
        match refused {
            Some(refusal) => Ok(Some(refusal)),
            None => self.execute_call(request, &exchange.response).map(Some),
        }
    }

    fn key_of(&self, request: &Request, fingerprints: &[Vec<u8>; 2]) -> ReplayKey {
        let key = ReplayKey::of(request);
        let ReplayKey::Salt(salt) = key else { return key };
        let displaced = ReplayKey::Displaced(salt, fingerprints[1].clone());
        let is_taken = self.seen.get(&key).is_some_and(|it| it.fingerprints != *fingerprints);
        if is_taken || self.seen.contains_key(&displaced) { displaced } else { key }
    }

    /// Returns the value of the key at this path.
    pub(crate) fn value(&self, path: &str) -> Option<&Bytes> {
        self.store.get(path)
    }

    fn is_late(&self, request: &Request) -> bool {
        let created = request.signature.as_ref().map(|signature| created_s(signature).unwrap_or(0));
        created.is_some_and(|s| s.abs_diff(self.time.seconds()) > SIGNATURE_AGE_S_MAX)
    }

    /// Returns whether the table of signed requests is full, and none of them may go.
    fn is_full(&self) -> bool {
        let signed = || self.seen.values().filter(|seen| seen.signed);
        signed().count() >= self.tuning.replay_signed_max
            && signed().all(|seen| seen.must_stay(self.time))
    }

    /// Executes a call, wherever the service runs. After a no-agreement error the call counts as
    /// executed, unless the instances were silent.
    fn execute_call(
        &mut self,
        request: &Request,
        response: &Response,
    ) -> Result<Expected, Violation> {
        let any = Expected { status: response.status, body: None, executed: true };
        match NoAgreement::of(response) {
            Some(error) if !self.tolerance.no_agreement => {
                let reason = format!("no agreement ({error:?}) with at most f faulty instances");
                Err(Check::Instances.broken(reason))
            }
            Some(NoAgreement::Silent) => Ok(any),
            Some(NoAgreement::Disagree) => {
                self.serve(request, response);
                Ok(any)
            }
            None => {
                let expected = self.serve(request, response);
                Ok(if self.tolerance.wrong_answers { any } else { expected })
            }
        }
    }

    /// Models the key-value service. It does not specify error bodies, or responses to requests
    /// that only a Byzantine replica makes.
    fn serve(&mut self, request: &Request, response: &Response) -> Expected {
        let (path, cas) = match request.path.strip_suffix("/cas") {
            Some(path) => (path, true),
            None => (&*request.path, false),
        };
        let plain = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric());
        let known = path.strip_prefix("/kv/").is_some_and(|name| !name.is_empty() && plain(name));
        let key = path.to_owned();
        let (status, body) = match (request.method.as_str(), cas) {
            _ if !known => (response.status, None),
            ("POST", true) => match (cas_value(&request.body), self.store.get(path)) {
                (None, _) => (400, None),
                (Some(_), Some(_)) => (409, None),
                (Some(set), None) => {
                    self.store.insert(key, set);
                    (200, None)
                }
            },
            ("PUT", false) => match self.store.insert(key, request.body.clone()) {
                Some(_) => (204, Some(Bytes::new())),
                None => (201, Some(Bytes::new())),
            },
            ("DELETE", false) => match self.store.remove(path) {
                Some(_) => (204, Some(Bytes::new())),
                None => (404, None),
            },
            ("GET", false) => match self.store.get(path) {
                Some(value) => (200, Some(value.clone())),
                None => (404, None),
            },
            _ => (response.status, None),
        };
        Expected { status, body, executed: true }
    }
}

/// Extracts the value from the simulator's `cas` body, `{"expect":null,"set":"..."}`. Returns
/// `None` for a body that a Byzantine replica invented.
fn cas_value(body: &Bytes) -> Option<Bytes> {
    let text = std::str::from_utf8(body).ok()?;
    let value = text.strip_prefix("{\"expect\":null,\"set\":\"")?.strip_suffix("\"}")?;
    let string = !value.contains(|c: char| c == '"' || c == '\\' || c.is_control());
    string.then(|| Bytes::from(value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_has_room_again_once_its_oldest_signed_request_has_expired() {
        let tuning = Tuning { replay_signed_max: 1, ..crate::Plan::calm(0, 4).tuning };
        let mut model = Model::new(tuning);
        let seen = Seen {
            index: Index(1),
            time: UnixMillis(0),
            fingerprints: Default::default(),
            signed: true,
            on_refresh: Expected { status: 409, body: None, executed: false },
        };
        model.seen.insert(ReplayKey::Salt(Salt([0; 16])), seen);
        for (now_ms, is_full) in [(599_999, true), (600_000, false)] {
            model.time = UnixMillis(now_ms);
            assert_eq!(model.is_full(), is_full);
        }
    }
}
