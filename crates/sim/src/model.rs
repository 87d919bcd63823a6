//! A plain model of what execution must do: the key-value service, and at most once. It executes a
//! log entry by entry and says what each must answer, without the code under test.

use crate::{
    cluster::Tuning,
    violation::{Check, Violation},
};
use borsh::BorshSerialize as _;
use bytes::Bytes;
use quorate_proof::{Entry, REQUEST_FIELDS, created_s};
use quorate_types::{
    ClientSignature, Index, LogItem, PublicKey, Request, Response, Salt, UnixMillis,
};
use std::collections::BTreeMap;

/// How far a signature's time may lie from the agreed one, in seconds.
const SIGNATURE_AGE_S_MAX: u64 = 300;

/// A key of 128 bits or more in its quotes says by itself which request it is, whatever credentials
/// come with it.
const UNIQUE_KEY_LENGTH_MIN: usize = 24;

/// What clients refresh between two tries.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// What answers of instances may be, beside the right one. None may be anything else where the
/// service runs inside the replicas, or f instances are bad at most.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Tolerance {
    /// Too few instances may agree.
    pub no_agreement: bool,
    /// So many may agree on something wrong.
    pub wrong_answers: bool,
}

/// How a call ended on whose answer the instances did not agree.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NoAgreement {
    /// It was executed.
    Disagree,
    /// It counts as not executed.
    Silent,
}

impl NoAgreement {
    /// Whether a response says so.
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

/// What an entry must answer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Expected {
    /// The status.
    pub status: u16,
    /// The content, where the model words it.
    pub body: Option<Bytes>,
    /// Whether the service executed the request, and did not only refuse it.
    pub executed: bool,
}

/// Under what a request is remembered, and takes effect once.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum ReplayKey {
    /// A key that is signed for is its signer's, whatever credentials come with it.
    Signed(PublicKey, String),
    /// A short key is that of who has these credentials.
    Credentials(String, String),
    /// Any other key.
    Anonymous(String),
    /// A request without a key.
    Salt(Salt),
}

impl ReplayKey {
    /// The name of a request.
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

/// What was asked, whoever took it in and however often it was signed.
#[must_use]
pub fn fingerprint(request: &Request) -> Vec<u8> {
    fingerprint_with(request, &request.fields)
}

/// What two requests under one key are compared by: without credentials, and with them. Further
/// fields do not count.
fn fingerprints(request: &Request) -> [Vec<u8>; 2] {
    let mut headers = request.fields.clone();
    headers.retain(|(name, _)| REQUEST_FIELDS.contains(&&**name));
    let whole = fingerprint_with(request, &headers);
    headers.retain(|(name, _)| !CREDENTIALS.contains(&&**name));
    [fingerprint_with(request, &headers), whole]
}

fn fingerprint_with(request: &Request, headers: &[(String, String)]) -> Vec<u8> {
    let signer = request.signature.as_ref().map(|signature| signature.key);
    // The wire form of the request without salt and signature, which is not made for it.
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
    /// See [`fingerprints`].
    fingerprints: [Vec<u8>; 2],
    signed: bool,
    /// What the same request under other credentials is told.
    on_refresh: Expected,
}

/// The state after some entries.
#[derive(Debug)]
pub struct Model {
    tuning: Tuning,
    tolerance: Tolerance,
    store: BTreeMap<String, Bytes>,
    seen: BTreeMap<ReplayKey, Seen>,
    time: UnixMillis,
}

impl Model {
    /// The state before the first entry.
    #[must_use]
    pub fn new(tuning: Tuning) -> Self {
        let (store, seen) = (BTreeMap::new(), BTreeMap::new());
        Self { tuning, tolerance: Tolerance::default(), store, seen, time: UnixMillis(0) }
    }

    /// Bears with so much from now on.
    pub fn set_tolerance(&mut self, tolerance: Tolerance) {
        self.tolerance = tolerance;
    }

    /// What the next entry must answer; `None` if it answers no request.
    ///
    /// # Errors
    /// Why it may not stand in the log.
    pub fn next(&mut self, item: &LogItem) -> Result<Option<Expected>, Violation> {
        let entry = Entry::parse(&item.entry);
        let entry = entry.map_err(|error| Check::Execution.broken(error.to_string()))?;
        if entry.time != self.time {
            // Another slot begins; what lies before the window was forgotten with the one before.
            self.time = entry.time;
            let oldest = entry.index.0.saturating_sub(self.tuning.replay_window);
            self.seen.retain(|_, seen| seen.signed || seen.index.0 >= oldest);
        }
        let Some(exchange) = &item.exchange else { return Ok(None) };
        let (request, index) = (&exchange.request, entry.index);
        let current = fingerprints(request);
        let mut name = ReplayKey::of(request);
        let first = self.seen.get(&name).cloned();
        let reused = first.as_ref().is_some_and(|first| first.fingerprints[0] != current[0]);
        let refreshed = first.clone().filter(|first| !reused && first.fingerprints != current);
        let late = first.is_none() && self.is_late(request);
        if reused || late || refreshed.is_some() {
            name = ReplayKey::Salt(request.salt);
        }
        let seen = self.seen.get(&name);
        if let Some(seen) = seen.filter(|seen| seen.fingerprints == current) {
            let reason = format!("it was answered before, at entry {}", seen.index);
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
            // No run is long enough for an answer to be dropped before its request is forgotten.
            let Response { status, body, .. } = &exchange.response;
            let kept = Expected { status: *status, body: Some(body.clone()), executed: false };
            let conflict = Expected { status: 409, body: None, executed: false };
            // Without a key, only a Byzantine replica brings a salt again with other credentials.
            let is_kept = current[0] != current[1] && request.field("idempotency-key").is_some();
            let on_refresh = if is_kept { kept } else { conflict };
            self.seen.insert(name, Seen { index, fingerprints: current, signed, on_refresh });
        }
        match refused {
            Some(refusal) => Ok(Some(refusal)),
            None => self.execute_call(request, &exchange.response).map(Some),
        }
    }

    fn is_late(&self, request: &Request) -> bool {
        let created = request.signature.as_ref().map(|signature| created_s(signature).unwrap_or(0));
        created.is_some_and(|s| s.abs_diff(self.time.seconds()) > SIGNATURE_AGE_S_MAX)
    }

    /// No run is long enough for a signed request to be forgotten.
    fn is_full(&self) -> bool {
        self.seen.values().filter(|seen| seen.signed).count() >= self.tuning.replay_signed_max
    }

    /// The service, wherever it runs. What its instances came to counts as executed, unless they
    /// were silent.
    fn execute_call(
        &mut self,
        request: &Request,
        response: &Response,
    ) -> Result<Expected, Violation> {
        let any = Expected { status: response.status, body: None, executed: true };
        match NoAgreement::of(response) {
            Some(error) if !self.tolerance.no_agreement => {
                let reason = format!("{error:?}, though no more than f instances are bad");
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

    /// The service. How it words its problems is its own affair, and so is what a Byzantine replica
    /// asks of it that no client would.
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

/// The value in the simulator's own `cas` bodies, `{"expect":null,"set":"..."}`; `None` for a body
/// that a Byzantine replica made up.
fn cas_value(body: &Bytes) -> Option<Bytes> {
    let text = std::str::from_utf8(body).ok()?;
    let value = text.strip_prefix("{\"expect\":null,\"set\":\"")?.strip_suffix("\"}")?;
    let string = !value.contains(|c: char| c == '"' || c == '\\' || c.is_control());
    string.then(|| Bytes::from(value.to_owned()))
}
