//! Verifies responses, proofs and stable certificates against a policy.

use crate::{
    certificate::{cosignatures, is_certificate},
    chain_rules::ChainRules,
    checkpoint::{Checkpoint, NoteSignature},
    cosignature::cosignature_message,
    coverage::{Coverage, CoverageError},
    entry::{Entry, EntryError, EntryKind},
    exchange::{BodyDigests, ExchangeError, exchange_digest, has_body, hashed_base},
    head::head_text,
    idempotency::key_text,
    passing::{self, Bindings, FieldRules},
    policy::Policy,
    read::ReadKind,
    request_check::{RequestFault, check_target},
    request_rules::{RequestRules, SIGNER},
    strict::SignatureCheck,
    text::{
        base64_array, byte_sequence, byte_sequence_text, digest_value, number, parse_digest,
        trimmed,
    },
    tlog_proof::{TlogProof, TlogProofError},
    tree::{root_from_path, sha256},
};
use bytes::Bytes;
use quorate_types::{
    Digest, EntryFacts, Epoch, Exchange, Head, Index, Request, Response, Salt, Signature,
    StableCertificate, StateRecord, UnixMillis, Wire as _,
    bug::{Bug, seeded},
};
use thiserror::Error;

/// A request as the client sent it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SentRequest {
    /// The method.
    pub method: String,
    /// The raw path, never empty.
    pub path: String,
    /// The raw query with its leading `?`, or just `?` if there is no query.
    pub query: String,
    /// All headers. Names are case-insensitive.
    pub fields: Vec<(String, String)>,
    /// The body.
    pub body: Bytes,
}

/// A final response as the client received it, after removing any transfer coding.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ReceivedResponse {
    /// The status code.
    pub status: u16,
    /// All headers, including `Quorate-*`. Names are case-insensitive.
    pub fields: Vec<(String, String)>,
    /// The body.
    pub body: Bytes,
}

/// A log head that the policy's quorum has signed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Witnessed {
    /// The log head.
    pub head: Head,
    /// The number of signers that count towards the quorum: K in "K of N replicas".
    pub signers: usize,
    /// The number of witnesses that can count towards the quorum: N.
    pub replicas: usize,
    /// The names of the signers, in the policy's order.
    pub names: Vec<String>,
}

/// The result of verifying a response.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Verdict {
    /// The number of signers that count towards the quorum.
    pub signers: usize,
    /// The number of witnesses that can count towards the quorum.
    pub replicas: usize,
    /// The names of the signers, in the policy's order.
    pub names: Vec<String>,
    /// The values of the response's log entry.
    pub facts: EntryFacts,
    /// The signed log head that includes the entry.
    pub head: Head,
    /// Whether the request has an idempotency key, which rules out a replay of an older response.
    pub fresh: bool,
    /// Whether the policy's keys are for development only.
    pub development: bool,
}

/// Why verification failed.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum VerifyError {
    /// A required header is missing.
    #[error("the header `{0}` is missing")]
    Missing(&'static str),
    /// A header that may appear only once is repeated.
    #[error("the header `{0}` is repeated")]
    Repeated(String),
    /// A `Quorate-*` header is malformed or not canonical.
    #[error("the header `{0}` is malformed")]
    Malformed(&'static str),
    /// The method, path or query is not valid in an exchange.
    #[error("the request's target: {0}")]
    Target(RequestFault),
    /// The message has a `Content-Encoding`, which exchanges do not support.
    #[error("an encoded body (`Content-Encoding`) cannot be verified")]
    Coded,
    /// The message has a `Content-Range` that the exchange does not cover.
    #[error("a partial body (`Content-Range`) cannot be verified")]
    Partial,
    /// A 204, a 304 or a response to HEAD has a body.
    #[error("a 204, a 304 or a response to HEAD must not have a body")]
    Content,
    /// The request's `Content-Digest` does not match its body.
    #[error("the request's Content-Digest does not match its body")]
    RequestDigest,
    /// The response's `Content-Digest` does not match its body.
    #[error("the response's Content-Digest does not match its body")]
    ResponseDigest,
    /// A request header was added, dropped or changed on its way to the service.
    #[error("{}", describe_unbound(.0))]
    Unbound(String),
    /// `Quorate-Covers` is invalid.
    #[error("invalid Quorate-Covers: {0}")]
    Coverage(#[from] CoverageError),
    /// The request and response do not form an exchange.
    #[error("{0}")]
    Exchange(#[from] ExchangeError),
    /// The proof is malformed.
    #[error("{0}")]
    Proof(#[from] TlogProofError),
    /// The entry is malformed.
    #[error("{0}")]
    Entry(#[from] EntryError),
    /// The headers and the proof name different entries, or a read asked for a later one.
    #[error("the proof is for entry {proof}, but a header names entry {claimed}")]
    Index {
        /// The index in the proof.
        proof: Index,
        /// The index in the headers.
        claimed: Index,
    },
    /// The head belongs to a different log, or to a group that does not own the request's tenant.
    #[error("the head belongs to another log")]
    Origin,
    /// The inclusion path does not lead from the entry to the head's root.
    #[error("the entry is not in the log: this is not the exchange that the replicas agreed on")]
    NotInLog,
    /// A signature by a key in the policy is invalid.
    #[error("the signature of {0} is invalid")]
    Signature(String),
    /// No log key of the policy signed the head.
    #[error("no log key of the policy signed the head")]
    NoLog,
    /// The cosigners do not form a quorum.
    #[error("{signers} of {replicas} replicas signed, which is not a quorum of the policy")]
    Quorum {
        /// The number of signers that count towards the quorum.
        signers: usize,
        /// The number of witnesses that can count towards the quorum.
        replicas: usize,
    },
    /// The named part of a stable certificate is inconsistent with the rest.
    #[error("the certificate's {0} is inconsistent")]
    Certificate(&'static str),
}

/// No request header can have this name.
const ADDED_TYPE: &str = "response content-type";

fn describe_unbound(name: &str) -> String {
    match name {
        passing::FIRST_ANSWER => {
            format!("the response has `{name}`: it answers a request with other credentials")
        }
        ADDED_TYPE => "the replicas agreed on this response without its Content-Type: a front end \
            such as Caddy has guessed one, so let the service set it"
            .to_owned(),
        SIGNER => format!("the service saw another `{name}` than the request's signer"),
        _ => {
            format!("the request header `{name}` did not reach the service unchanged, or was added")
        }
    }
}

impl VerifyError {
    /// The error for a response that verifies only without its `Content-Type`.
    #[must_use]
    pub fn added_content_type() -> Self {
        Self::Unbound(ADDED_TYPE.to_owned())
    }

    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Missing(_) => "field-missing",
            Self::Repeated(_) => "field-repeated",
            Self::Malformed(_) => "field-malformed",
            Self::Target(fault) => fault.code(),
            Self::Coded => "content-coded",
            Self::Partial => "content-partial",
            Self::Content => "content-unexpected",
            Self::RequestDigest | Self::ResponseDigest => "content-digest-wrong",
            Self::Unbound(name) if name == ADDED_TYPE => "not-in-log",
            Self::Unbound(_) => "field-unbound",
            Self::Coverage(error) => error.code(),
            Self::Exchange(error) => error.code(),
            Self::Proof(error) => error.code(),
            Self::Entry(error) => error.code(),
            Self::Index { .. } => "index-differs",
            Self::Origin => "origin-differs",
            Self::NotInLog => "not-in-log",
            Self::Signature(_) => "signature-wrong",
            Self::NoLog => "log-signature-missing",
            Self::Quorum { .. } => "quorum-missing",
            Self::Certificate(_) => "certificate-inconsistent",
        }
    }
}

/// Checks that a quorum of the policy answered this request with this response.
///
/// # Errors
/// [`VerifyError`] for the first problem found.
pub fn verify(
    policy: &Policy,
    check: &impl SignatureCheck,
    request: &SentRequest,
    response: &ReceivedResponse,
) -> Result<Verdict, VerifyError> {
    verify_in_part(
        policy.for_request(request).ok_or(VerifyError::Origin)?,
        check,
        request,
        response,
    )
}

/// Like [`verify`], under the policy of one group, whichever tenant the request has.
pub(crate) fn verify_in_part(
    policy: &Policy,
    check: &impl SignatureCheck,
    request: &SentRequest,
    response: &ReceivedResponse,
) -> Result<Verdict, VerifyError> {
    let check_head = |checkpoint: &_| verify_checkpoint(policy, check, checkpoint);
    verify_exchange(policy, request, response, check_head).map(|(verdict, _covered)| verdict)
}

/// Checks all but the signatures of the proof's head, which it leaves to `check_head`.
pub(crate) fn verify_exchange(
    policy: &Policy,
    request: &SentRequest,
    response: &ReceivedResponse,
    check_head: impl FnOnce(&Checkpoint) -> Result<Witnessed, VerifyError>,
) -> Result<(Verdict, CoveredExchange), VerifyError> {
    let covered = CoveredExchange::new(request, response)?;
    let facts = parse_facts(&response.fields)?;
    let EntryFacts { index, epoch, time, state, salt } = facts;
    let kind = EntryKind::Exchange(exchange_digest(&salt, &covered.base(policy)?));
    let entry = Entry { index, epoch, time, state, kind };
    let Witnessed { head, signers, replicas, names } =
        check_head(&head_including(&entry, &proof_header(response)?)?)?;
    covered.check_bound_headers(policy, request, &salt)?;
    if let Ok(Some(kind)) = ReadKind::of_headers(&request.fields) {
        kind.check_floor(&request.method, response, index)?;
    }
    let fresh = covered.is_fresh();
    let development = policy.is_development();
    Ok((Verdict { signers, replicas, names, facts, head, fresh, development }, covered))
}

/// A request and its response, reduced to the parts that their exchange covers.
pub(crate) struct CoveredExchange {
    coverage: Coverage,
    request: Request,
    response: Response,
    bodies: BodyDigests,
}

impl CoveredExchange {
    pub(crate) fn new(
        sent: &SentRequest,
        received: &ReceivedResponse,
    ) -> Result<Self, VerifyError> {
        let coverage = single_header(&received.fields, "quorate-covers")?;
        let coverage = coverage.map(Coverage::parse).transpose()?.unwrap_or_default();
        let bodies = BodyDigests { request: sha256(&sent.body), response: sha256(&received.body) };
        let request = covered_request(sent, &bodies.request, &coverage)?;
        let response = covered_response(&sent.method, received, &bodies.response, &coverage)?;
        Ok(Self { coverage, request, response, bodies })
    }

    pub(crate) fn base(&self, policy: &Policy) -> Result<String, VerifyError> {
        let Self { coverage, request, response, bodies } = self;
        Ok(hashed_base(&policy.origin().name, request, response, coverage, *bodies)?)
    }

    pub(crate) fn into_response(self) -> Response {
        self.response
    }

    /// Returns the exchange with the headers that are covered, and those that
    /// [`Self::check_bound_headers`] checks.
    pub(crate) fn into_exchange(self, policy: &Policy, sent: &SentRequest) -> Exchange {
        let Self { coverage, mut request, response, .. } = self;
        let chain = ChainRules::of_policy(policy.text()).unwrap_or_default();
        let rules = FieldRules { chain, coverage: &coverage };
        request.fields.extend(passing::bound_headers(rules, &sent.fields));
        Exchange { request: request.into(), response }
    }

    /// Whether the request has an idempotency key.
    pub(crate) fn is_fresh(&self) -> bool {
        self.request.field("idempotency-key").and_then(key_text).is_some()
    }

    /// Checks that the service received the extra request headers, which are bound by digest.
    pub(crate) fn check_bound_headers(
        &self,
        policy: &Policy,
        sent: &SentRequest,
        salt: &Salt,
    ) -> Result<(), VerifyError> {
        // Unknown rules may bind headers in a way that this build cannot check, so use version 1.
        let chain = ChainRules::of_policy(policy.text()).unwrap_or_default();
        let rules = FieldRules { chain, coverage: &self.coverage };
        let bound = self.response.field(passing::BOUND);
        match passing::find_unbound_header(rules, &sent.fields, salt, bound) {
            Some(name) => Err(VerifyError::Unbound(name)),
            None if chain == ChainRules::V1 => Ok(()),
            None => RequestRules::of_policy(policy.text())
                .check_signer(sent, &Bindings::parse(bound, salt)),
        }
    }
}

/// Decodes the proof text in `Quorate-Proof`.
pub(crate) fn proof_header(response: &ReceivedResponse) -> Result<String, VerifyError> {
    let value = required_header(&response.fields, "quorate-proof")?;
    byte_sequence_text(value).ok_or(VerifyError::Malformed("quorate-proof"))
}

/// Checks that a proof shows an entry to be in the policy's log, under a head that a quorum signed.
///
/// # Errors
/// [`VerifyError`] for the first problem found.
pub fn verify_proof_text(
    policy: &Policy,
    check: &impl SignatureCheck,
    entry: &Entry,
    proof: &str,
) -> Result<Witnessed, VerifyError> {
    verify_checkpoint(policy, check, &head_including(entry, proof)?)
}

/// Returns a proof's head, if its path leads there from the entry.
fn head_including(entry: &Entry, proof: &str) -> Result<Checkpoint, VerifyError> {
    let proof = TlogProof::parse(proof)?;
    if proof.index != entry.index {
        return Err(VerifyError::Index { proof: proof.index, claimed: entry.index });
    }
    let Head { size, root } = proof.checkpoint.head;
    let proven = root_from_path(&entry.leaf(), entry.index.0, size, &proof.path) == Some(root);
    if !proven && !seeded(Bug::PathUnchecked) {
        return Err(VerifyError::NotInLog);
    }
    Ok(proof.checkpoint)
}

/// Checks that a head belongs to the policy's log, and that one log key and a quorum signed it.
///
/// Signatures from unknown keys are ignored. One invalid signature from a known key invalidates the
/// head. Several valid signatures from one key count once.
///
/// # Errors
/// [`VerifyError`] for the first problem found.
pub fn verify_checkpoint(
    policy: &Policy,
    check: &impl SignatureCheck,
    checkpoint: &Checkpoint,
) -> Result<Witnessed, VerifyError> {
    verify_head(policy, check, checkpoint, LogSignature::Needed)
}

/// Whether a head must have the signature of a log key. A stored certificate has none.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum LogSignature {
    Needed,
    Optional,
}

pub(crate) fn verify_head(
    policy: &Policy,
    check: &impl SignatureCheck,
    checkpoint: &Checkpoint,
    log_signature: LogSignature,
) -> Result<Witnessed, VerifyError> {
    if checkpoint.origin != policy.origin_text() {
        return Err(VerifyError::Origin);
    }
    let text = checkpoint.head_text();
    let mut has_log_signature = false;
    let mut signed = vec![false; policy.witnesses().len()];
    let mut unpacked = Vec::new();
    for line in checkpoint.signatures.iter().filter(|line| is_certificate(policy, line)) {
        let invalid = || VerifyError::Signature(line.name.clone());
        unpacked.extend(cosignatures(policy, line).ok_or_else(invalid)?);
    }
    for line in checkpoint.signatures.iter().chain(&unpacked) {
        let invalid = || VerifyError::Signature(line.name.clone());
        if let Some(key) = policy.logs().iter().find(|key| line.is_by(key)) {
            let signature = line.bytes[..].try_into().map(Signature).map_err(|_| invalid())?;
            if !check.check(&key.key, text.as_bytes(), &signature) {
                return Err(invalid());
            }
            has_log_signature = true;
        }
        let witnesses = policy.witnesses().iter().zip(&mut signed);
        for (key, signed) in witnesses.filter(|(key, _)| line.is_by(key)) {
            let (time_s, signature) = parse_timestamped(line).ok_or_else(invalid)?;
            if !check.check(&key.key, &cosignature_message(&text, time_s), &signature) {
                return Err(invalid());
            }
            *signed = true;
        }
    }
    if !has_log_signature && log_signature == LogSignature::Needed {
        return Err(VerifyError::NoLog);
    }
    #[cfg(feature = "aggregate")]
    for signer in crate::aggregate::signers(policy, checkpoint)
        .ok_or_else(|| VerifyError::Signature(crate::aggregate::NAME.to_owned()))?
    {
        signed.get_mut(signer.position()).into_iter().for_each(|it| *it = true);
    }
    check_quorum(policy, checkpoint.head, &signed)
}

/// Parses a C2SP `timestamped_signature`: eight bytes of seconds below 2^63, then the signature.
fn parse_timestamped(line: &NoteSignature) -> Option<(u64, Signature)> {
    let (time_s, signature) = line.bytes.split_first_chunk::<8>()?;
    let time_s = u64::from_be_bytes(*time_s);
    let signature = Signature(signature.try_into().ok()?);
    (time_s < 1 << 63).then_some((time_s, signature))
}

fn check_quorum(policy: &Policy, head: Head, signed: &[bool]) -> Result<Witnessed, VerifyError> {
    let replicas = policy.quorum_witnesses().count();
    let names: Vec<String> = policy
        .quorum_witnesses()
        .filter(|&index| signed.get(index) == Some(&true))
        .filter_map(|index| policy.witnesses().get(index).map(|key| key.name.clone()))
        .collect();
    let signers = names.len();
    if !policy.is_satisfied(signed) {
        return Err(VerifyError::Quorum { signers, replicas });
    }
    Ok(Witnessed { head, signers, replicas, names })
}

/// Checks a stable certificate: a quorum cosigned the head, the last entry is its last leaf, and
/// the state digest in that entry is the hash of the record.
///
/// # Errors
/// [`VerifyError`] for the first problem found.
pub fn verify_stable(
    policy: &Policy,
    check: &impl SignatureCheck,
    certificate: &StableCertificate,
) -> Result<(), VerifyError> {
    let StableCertificate { head, cosignatures, path, record, .. } = certificate;
    let (last_entry, engine) = certificate.entry_and_engine();
    let entry = Entry::parse(last_entry)?;
    if entry.index.0.checked_add(1) != Some(head.size) {
        return Err(VerifyError::Certificate("last entry"));
    }
    if root_from_path(&entry.leaf(), entry.index.0, head.size, path) != Some(head.root) {
        return Err(VerifyError::NotInLog);
    }
    if entry.state != state_digest(record) {
        return Err(VerifyError::Certificate("state"));
    }
    let is_consistent = record.next_index.0 == head.size
        && record.epoch == entry.epoch
        && record.time == entry.time
        && record.engine == engine_digest(&policy.digest(), engine);
    if !is_consistent {
        return Err(VerifyError::Certificate("record"));
    }
    if !cosignatures.is_sorted_by(|a, b| a.replica < b.replica) {
        return Err(VerifyError::Certificate("order of cosignatures"));
    }
    let message = cosignature_message(&head_text(policy.origin_text(), head), entry.time.seconds());
    let mut signed = vec![false; policy.witnesses().len()];
    for cosignature in cosignatures {
        let index = cosignature.replica.position();
        let key = policy.witnesses().get(index).ok_or(VerifyError::Certificate("signer"))?;
        let signed = signed.get_mut(index).ok_or(VerifyError::Certificate("signer"))?;
        if !check.check(&key.key, &message, &cosignature.signature) {
            return Err(VerifyError::Signature(key.name.clone()));
        }
        *signed = true;
    }
    let Witnessed { signers, replicas, .. } = check_quorum(policy, *head, &signed)?;
    match policy.is_global_quorum(&signed) || seeded(Bug::OneSiteIsStable) {
        true => Ok(()),
        false => Err(VerifyError::Quorum { signers, replicas }),
    }
}

/// Computes the state root: the SHA-256 of the encoded record.
#[must_use]
pub fn state_digest(record: &StateRecord) -> Digest {
    sha256(&record.to_wire())
}

/// Computes a state record's `engine` digest from the policy's digest and the engine's replicated
/// state. `state` is empty if the engine has none.
#[must_use]
pub fn engine_digest(policy: &Digest, state: &str) -> Digest {
    match state {
        "" => sha256(&[b"quorate-engine-state/1", &policy.0[..]].concat()),
        _ => sha256(&[b"quorate-engine-state/2", &policy.0[..], state.as_bytes()].concat()),
    }
}

/// Checks a sent request, and reduces it to the parts that the exchange covers.
fn covered_request(
    sent: &SentRequest,
    body: &Digest,
    coverage: &Coverage,
) -> Result<Request, VerifyError> {
    check_target(&sent.method, &sent.path, &sent.query).map_err(VerifyError::Target)?;
    if single_header(&sent.fields, "content-encoding")?.is_some() {
        return Err(VerifyError::Coded);
    }
    if single_header(&sent.fields, "content-range")?.is_some() {
        return Err(VerifyError::Partial);
    }
    check_request_digest(sent, body)?;
    let mut fields = Vec::new();
    for name in coverage.request_fields() {
        let value = single_header(&sent.fields, name)?;
        fields.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }
    Ok(Request {
        method: sent.method.clone(),
        path: sent.path.clone(),
        query: sent.query.clone(),
        fields,
        body: sent.body.clone(),
        salt: Salt([0; 16]),
        signature: None,
    })
}

/// Checks the `sha-256` in a request's `Content-Digest`. Other algorithms are ignored (RFC 9530).
fn check_request_digest(sent: &SentRequest, body: &Digest) -> Result<(), VerifyError> {
    let mut lines = header_values(&sent.fields, "content-digest").peekable();
    if lines.peek().is_none() {
        return Ok(());
    }
    let members = lines.flat_map(|value| value.split(',')).map(trimmed);
    let mut stated = members.filter(|member| member.starts_with("sha-256=")).peekable();
    let digest = digest_value(body);
    let is_valid = stated.peek().is_some() && stated.all(|member| member == digest);
    if is_valid { Ok(()) } else { Err(VerifyError::RequestDigest) }
}

/// Checks a received response, and reduces it to the parts that the exchange covers.
fn covered_response(
    method: &str,
    received: &ReceivedResponse,
    body: &Digest,
    coverage: &Coverage,
) -> Result<Response, VerifyError> {
    if single_header(&received.fields, "content-encoding")?.is_some() {
        return Err(VerifyError::Coded);
    }
    let range_is_covered = coverage.response_fields().any(|name| name == "content-range");
    if !range_is_covered && header_values(&received.fields, "content-range").next().is_some() {
        return Err(VerifyError::Partial);
    }
    if !has_body(method, received.status) && !received.body.is_empty() {
        return Err(VerifyError::Content);
    }
    if required_header(&received.fields, "content-digest")? != digest_value(body) {
        return Err(VerifyError::ResponseDigest);
    }
    let mut fields = Vec::new();
    for name in coverage.response_fields() {
        // Keep repeated headers. Building the exchange refuses those that may appear only once.
        let values = header_values(&received.fields, name);
        fields.extend(values.map(|value| (name.to_owned(), value.to_owned())));
    }
    Ok(Response { status: received.status, fields, body: received.body.clone() })
}

/// Parses the entry's values from the `Quorate-*` headers. Each must be canonical and appear once.
pub(crate) fn parse_facts(fields: &[(String, String)]) -> Result<EntryFacts, VerifyError> {
    let number_header =
        |name| number(required_header(fields, name)?).ok_or(VerifyError::Malformed(name));
    let index = Index(number_header("quorate-index")?);
    let epoch = Epoch(number_header("quorate-epoch")?);
    let time = UnixMillis(number_header("quorate-time")?);
    let state = parse_digest(required_header(fields, "quorate-state")?);
    let state = state.ok_or(VerifyError::Malformed("quorate-state"))?;
    let salt = byte_sequence(required_header(fields, "quorate-salt")?).and_then(base64_array);
    let salt = Salt(salt.ok_or(VerifyError::Malformed("quorate-salt"))?);
    Ok(EntryFacts { index, epoch, time, state, salt })
}

/// Returns the trimmed values of all headers with this case-insensitive name.
pub(crate) fn header_values<'a>(
    fields: &'a [(String, String)],
    name: &str,
) -> impl Iterator<Item = &'a str> {
    let matching = fields.iter().filter(move |(other, _)| other.eq_ignore_ascii_case(name));
    matching.map(|(_, value)| trimmed(value))
}

/// Returns the trimmed value of a header that may appear at most once.
pub(crate) fn single_header<'a>(
    fields: &'a [(String, String)],
    name: &str,
) -> Result<Option<&'a str>, VerifyError> {
    let mut values = header_values(fields, name);
    let value = values.next();
    match values.next() {
        None => Ok(value),
        Some(_) => Err(VerifyError::Repeated(name.to_owned())),
    }
}

pub(crate) fn required_header<'a>(
    fields: &'a [(String, String)],
    name: &'static str,
) -> Result<&'a str, VerifyError> {
    single_header(fields, name)?.ok_or(VerifyError::Missing(name))
}
