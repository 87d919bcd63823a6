//! Executes one record. The replicas, the leader and the standby all run this code.

use crate::{
    keys::{KeyEntry, KeyTable},
    record::{ClaimedRecord, Record, RequestId},
    signatures::ClientSignatures,
    thresholds::BODY_BYTES_MAX,
};
use quorate_proof::{
    ChainRules, Coverage, FieldRules, Policy, RequestRules, client_signature::expires_s, created_s,
    exchange_digest, passing::FIRST_ANSWER, receipt::Outcome, sha256,
};
use quorate_service::{Context, Service, State};
use quorate_types::{Acceptance, Call, Digest, Index, Request, Response, UnixMillis};

/// The largest response body in version 1.
const V1_BODY_BYTES_MAX: usize = 8 << 20;

/// The largest difference between a signature's creation time and the record's time, in seconds.
const SIGNED_WINDOW_S: u64 = 300;

// These texts are part of logged responses, so they must never change.
const ANSWERED_BEFORE: &str =
    "the request took effect once, at the place of layer 2 that First-Answer names";
pub(crate) const KEY_REUSED: &str = "another request was made under this Idempotency-Key";
pub(crate) const TOO_MANY_SIGNED: &str =
    "too many signed requests are remembered whose signatures are still valid; try again later";

/// Checks requests and passes them to the service.
pub struct Executor {
    /// `None` if the service is a program.
    service: Option<Box<dyn Service>>,
    authority: String,
    coverage: Coverage,
    requests: RequestRules,
    signatures: ClientSignatures,
}

/// The position and time at which a record is executed.
#[derive(Clone, Copy, Debug)]
pub struct Placement {
    /// The position.
    pub position: u64,
    /// The time that the service sees.
    pub time: UnixMillis,
}

impl Placement {
    /// Returns the outcome of an exchange here. [`Digest::ZERO`] means that there is no exchange.
    pub fn outcome(self, exchange: Digest) -> Outcome {
        Outcome { place: self.position, time: self.time, exchange }
    }
}

impl Executor {
    /// Wraps a Rust service. `authority` is the public name that all replicas serve.
    pub fn new(service: Box<dyn Service>, authority: &str) -> Self {
        let (request, response) = service.coverage();
        let coverage = Coverage { request, response };
        Self { service: Some(service), ..Self::for_program(coverage, authority) }
    }

    /// Creates an executor for a program. It decides what to execute; its caller calls the
    /// instance.
    pub fn for_program(coverage: Coverage, authority: &str) -> Self {
        let signatures = ClientSignatures::new(authority);
        Self {
            service: None,
            authority: authority.to_owned(),
            coverage,
            requests: RequestRules::None,
            signatures,
        }
    }

    /// Applies the rules for signed requests that a chain's policy names.
    #[must_use]
    pub fn under(self, policy: &Policy) -> Self {
        Self { requests: RequestRules::of_policy(policy.text()), ..self }
    }

    /// Whether the service is a program, which runs in another process.
    pub fn is_program(&self) -> bool {
        self.service.is_none()
    }

    /// Returns another executor for the same program.
    pub(crate) fn for_same_program(&self) -> Self {
        Self {
            requests: self.requests,
            ..Self::for_program(self.coverage.clone(), &self.authority)
        }
    }

    /// Returns the version of the program that a forced request deploys, if it is such a decision.
    pub(crate) fn deployed_version(&self, forced: &Request) -> Option<Digest> {
        Acceptance::in_request(forced).filter(|_| self.is_program()).map(|it| it.version)
    }

    /// Decodes a record. A record with a claim is malformed unless the service is a program.
    pub fn decode(&self, bytes: &[u8]) -> Option<ClaimedRecord> {
        Record::decode_claimed(bytes).filter(|(_, claim)| claim.is_none() || self.is_program())
    }

    /// The additional headers that the service's proofs cover.
    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The verifier of clients' signatures. What a clone has verified is not verified again here.
    pub fn signatures(&self) -> &ClientSignatures {
        &self.signatures
    }

    fn header_rules(&self) -> FieldRules<'_> {
        FieldRules { chain: ChainRules::NEWEST, coverage: &self.coverage }
    }

    /// Returns the hash that tells a retry from another request with the same key.
    pub fn fingerprint(&self, request: &Request) -> RequestId {
        RequestId::from_digest(&self.header_rules().whole_fingerprint(request))
    }

    /// Executes or refuses a request; either fills the position. If there is no response, the
    /// caller must call the program's instance, and the outcome is the claimed one.
    pub fn execute(
        &mut self,
        at: Placement,
        version: u32,
        request: &Request,
        claim: Option<Digest>,
        state: &mut State,
        keys: &mut KeyTable,
    ) -> (Outcome, Option<Response>) {
        let entry = KeyEntry { id: RequestId::of(request), fingerprint: self.fingerprint(request) };
        let refusal = self.refusal(at, version, request, entry, keys);
        let is_executed = refusal.is_none();
        let response = refusal.or_else(|| self.serve(at, request, state));
        if let Some(valid_s) = valid_through_s(request).filter(|_| is_executed && version > 1) {
            keys.signed.push(at.position, entry, valid_s);
        }
        keys.push(if is_executed { entry } else { KeyEntry::default() });
        let bytes_max = if version > 1 { BODY_BYTES_MAX } else { V1_BODY_BYTES_MAX };
        match response.map(|response| self.exchange(request, response, bytes_max)) {
            Some((response, exchange)) => (at.outcome(exchange), Some(response)),
            None => (at.outcome(claim.unwrap_or(Digest::ZERO)), None),
        }
    }

    /// Whether the request would reach the service if it were the next record.
    #[must_use]
    pub fn admits(&self, at: Placement, version: u32, request: &Request, keys: &KeyTable) -> bool {
        let entry = KeyEntry { id: RequestId::of(request), fingerprint: self.fingerprint(request) };
        self.refusal(at, version, request, entry, keys).is_none()
    }

    /// Builds the call that passes a request to a program's instance.
    pub fn call(&self, at: Placement, request: Request) -> Call {
        let seed = self.seed(at, &request);
        Call { index: Index(at.position), time: at.time, seed, request: request.into() }
    }

    /// Converts an instance's answer into the client's response and the digest of the exchange.
    pub fn finish_call(&self, request: &Request, answer: Response) -> (Response, Digest) {
        // The chain's own limit for bodies has been applied to the answer already.
        self.exchange(request, sanitize(answer), BODY_BYTES_MAX)
    }

    /// Fills a position whose record has no executable request.
    #[must_use]
    pub fn skip(at: Placement, keys: &mut KeyTable) -> Outcome {
        keys.push(KeyEntry::default());
        at.outcome(Digest::ZERO)
    }

    fn refusal(
        &self,
        at: Placement,
        version: u32,
        request: &Request,
        entry: KeyEntry,
        keys: &KeyTable,
    ) -> Option<Response> {
        let checked = match version {
            1 if self.requests == RequestRules::None => {
                self.header_rules().check_request_quoted(request)
            }
            _ => self.requests.check(self.header_rules(), request),
        };
        if let Err(error) = checked {
            return Some(Response::problem(error.status(), error.code(), &error.to_string()));
        }
        if let Some(refusal) = self.signature_refusal(at.time, request) {
            return Some(refusal);
        }
        match keys.find(&entry.id, at.time) {
            None if request.signature.is_some() && keys.is_full(at.time) => {
                Some(Response::problem(503, "layer2-behind", TOO_MANY_SIGNED))
            }
            None => None,
            Some((position, first)) if first == entry.fingerprint => {
                let refusal = Response::problem(409, "answered-before", ANSWERED_BEFORE);
                Some(refusal.with_field(FIRST_ANSWER, position.to_string()))
            }
            Some(_) => Some(Response::problem(422, "idempotency-key-reused", KEY_REUSED)),
        }
    }

    /// Returns the refusal for a client signature that is wrong or outside its time window.
    fn signature_refusal(&self, time: UnixMillis, request: &Request) -> Option<Response> {
        let signature = request.signature.as_ref()?;
        if !self.signatures.verify(request) {
            let detail = "the signature is not that client's over this request";
            return Some(Response::problem(401, "signature-wrong", detail));
        }
        let created = created_s(signature).unwrap_or(0);
        let is_expired = expires_s(signature).is_some_and(|expires| expires < time.seconds());
        let is_late = created.abs_diff(time.seconds()) > SIGNED_WINDOW_S || is_expired;
        is_late.then(|| {
            let detail = "the signature was created more than 300 s from the agreed time";
            Response::problem(401, "signature-outside-window", detail)
                .with_field("www-authenticate", "Signature")
        })
    }

    fn seed(&self, at: Placement, request: &Request) -> Digest {
        let position = at.position.to_be_bytes();
        let authority = self.authority.as_bytes();
        sha256(&[b"quorate-layer2-seed/1", &position[..], &request.salt.0, authority].concat())
    }

    fn serve(&mut self, at: Placement, request: &Request, state: &mut State) -> Option<Response> {
        let seed = self.seed(at, request);
        let mut context = Context::new(at.time, Index(at.position), seed, &self.authority, state);
        Some(sanitize(self.service.as_mut()?.handle(&mut context, request)))
    }

    /// Returns the client's response and the salted digest of the exchange. A response that no
    /// proof can cover becomes the same 500 everywhere.
    fn exchange(
        &self,
        request: &Request,
        response: Response,
        bytes_max: usize,
    ) -> (Response, Digest) {
        let fits = response.body.len() <= bytes_max;
        let rules = self.header_rules();
        let response = rules.response(request, response);
        let base = |response: &Response| rules.base(&self.authority, request, response);
        let (response, text) = match base(&response) {
            Ok(text) if fits => (response, text),
            _ => {
                let detail = "the service gave a response that no proof can cover";
                let problem = Response::problem(500, "response-not-coverable", detail);
                let response = rules.response(request, problem);
                let text = base(&response).unwrap_or_default();
                (response, text)
            }
        };
        (response, exchange_digest(&request.salt, &text))
    }
}

/// Returns the last second in which a request's signature is valid, if it is signed.
pub(crate) fn valid_through_s(request: &Request) -> Option<u64> {
    let signature = request.signature.as_ref()?;
    let end = created_s(signature).unwrap_or(0).saturating_add(SIGNED_WINDOW_S);
    Some(expires_s(signature).map_or(end, |expires| expires.min(end)))
}

/// Removes the reserved `First-Answer` header, and a body that the status forbids.
fn sanitize(mut response: Response) -> Response {
    response.fields.retain(|(name, _)| !name.eq_ignore_ascii_case(FIRST_ANSWER));
    if matches!(response.status, 204 | 304) {
        response.body.clear();
    }
    response
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Executor").field("authority", &self.authority).finish_non_exhaustive()
    }
}
