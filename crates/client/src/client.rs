//! A client of one service behind any number of gateways.

mod epochs;
mod forward;
mod layered;
mod one_key;
mod read;
mod receipts;

pub use one_key::Unanswered;
pub use read::{ProvenRead, ReadAnswer};

use crate::{
    answer::{Answer, FRONT_END, NO_QUORUM, Reason, SendError, Unsendable, header, parse_refusal},
    budget::Budget,
    key::{RequestSigner, idempotency_key},
    restarts::Restarts,
    signatures::KnownSignatures,
    tls::Authorities,
    transport::{ExchangeTimeout, Transport, TransportError},
    url::Endpoint,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use epochs::{Attempt, KnownPolicies, not_verified};
use quorate_proof::{
    ChainRules, Policy, ReceivedResponse, RequestRules, SentRequest, Tolerance, VerifyError,
    as_sent::salt_of, check_as_sent, client_signature::signature_params_covering, content_digest,
    idempotency, receipt::layer_members, signature_base, verify,
};
use quorate_types::{ClientSignature, Request, Salt, Signature};
use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The time for a linked proof if its response came at the last moment.
const LINKED_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The settings of a [`Client`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether to use HTTP/2 instead of HTTP/1.1. Without TLS, the client assumes prior knowledge.
    pub http2: bool,
    /// The certificate authorities to trust for gateways that use TLS.
    pub authorities: Authorities,
    /// The timeout of one attempt. It should exceed the gateway's certify timeout, so that the
    /// gateway's 504 can arrive.
    pub attempt: Duration,
    /// The timeout of all attempts together.
    pub deadline: Duration,
    /// The maximum size of a response body, in bytes.
    pub answer_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            http2: false,
            authorities: Authorities::of_system(),
            attempt: Duration::from_secs(15),
            deadline: Duration::from_secs(25),
            answer_bytes_max: 33 << 20,
        }
    }
}

/// A request to the service.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Call {
    /// The method.
    pub method: String,
    /// The raw path.
    pub path: String,
    /// The raw query with its leading `?`, or just `?` if there is no query.
    pub query: String,
    /// The headers. The client adds an `Idempotency-Key` of 128 random bits if there is none.
    pub fields: Vec<(String, String)>,
    /// The body.
    pub body: Bytes,
}

impl Call {
    /// Creates a GET request without headers.
    #[must_use]
    pub fn get(path: impl Into<String>, query: impl Into<String>) -> Self {
        Self {
            method: "GET".to_owned(),
            path: path.into(),
            query: query.into(),
            fields: Vec::new(),
            body: Bytes::new(),
        }
    }
}

/// The client gives up after this many consecutive rounds in which it reaches no gateway.
const FAILED_ROUNDS_MAX: u32 = 3;

/// A client that sends requests, retries them with the same idempotency key, and accepts only
/// responses with a quorum's proof. Only [`Self::send_layered`] and [`Self::ask_layered`] also
/// accept a sequencer's promise.
#[derive(Clone, Debug)]
pub struct Client {
    policy: Arc<Policy>,
    endpoints: Vec<Endpoint>,
    transport: Transport,
    signer: Option<RequestSigner>,
    options: Options,
    per_mebibyte: Duration,
    has_layer2: bool,
    signatures: Arc<KnownSignatures>,
    known: Arc<KnownPolicies>,
    tolerance: Tolerance,
    follow_up_time: Duration,
}

impl Client {
    /// Creates a client that trusts this policy and tries these gateways in order.
    #[must_use]
    pub fn new(policy: Arc<Policy>, endpoints: Vec<Endpoint>, options: Options) -> Self {
        let transport =
            Transport::new(&options.authorities, options.http2, options.answer_bytes_max);
        let has_layer2 = layer_members(policy.text()).is_ok_and(|it| !it.is_empty());
        let per_mebibyte = Duration::ZERO;
        Self {
            known: KnownPolicies::new(&policy),
            policy,
            endpoints,
            transport,
            signer: None,
            options,
            per_mebibyte,
            has_layer2,
            signatures: Arc::default(),
            tolerance: Tolerance::default(),
            follow_up_time: Duration::ZERO,
        }
    }

    /// Signs every request (RFC 9421), so that no gateway can alter it before it is ordered.
    #[must_use]
    pub fn signing_as(mut self, signer: RequestSigner) -> Self {
        self.signer = Some(signer);
        self
    }

    /// Sets how an executed request may differ from the one that was sent.
    #[must_use]
    pub fn tolerating(self, tolerance: Tolerance) -> Self {
        Self { tolerance, ..self }
    }

    /// Extends [`Options::attempt`] by `extra` for each whole MiB of the request, and for each
    /// whole MiB of the response received so far. [`Options::deadline`] still applies. A gateway
    /// itself waits one second longer for each MiB of a request.
    #[must_use]
    pub fn allowing_per_mebibyte(mut self, extra: Duration) -> Self {
        self.per_mebibyte = extra;
        self
    }

    /// Waits up to `limit` longer for a response while these gateways say that the service's
    /// program is restarting for a checkpoint or a deployment. That can pass the deadline.
    #[must_use]
    pub fn waiting_for_restarts(mut self, gateways: &[Endpoint], limit: Duration) -> Self {
        self.transport.restarts = None;
        let restarts = Restarts {
            transport: self.transport.limited_to(1 << 20),
            gateways: gateways.to_vec(),
            limit,
        };
        self.transport.restarts = (!limit.is_zero()).then(|| restarts.into());
        self
    }

    /// Limits the total size of the large response bodies that this client and its clones have
    /// received, until those are dropped. Further ones wait for room.
    #[must_use]
    pub fn holding_at_most(mut self, bytes: usize) -> Self {
        self.transport.budget = Some(Budget::new(bytes));
        self
    }

    /// Extends [`Options::deadline`] by `extra`.
    #[must_use]
    pub fn allowing_longer(mut self, extra: Duration) -> Self {
        self.options.deadline = self.options.deadline.saturating_add(extra);
        self
    }

    /// Once an attempt has timed out, the request may be running. Retries it under its key until
    /// this time after its start, for a caller that would otherwise repeat it under another one.
    #[must_use]
    pub fn following_up_for(self, follow_up_time: Duration) -> Self {
        Self { follow_up_time, ..self }
    }

    /// The trusted policy.
    #[must_use]
    pub fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// Sends a request until a gateway returns a verified response, or until retrying is useless.
    /// All attempts use the same `Idempotency-Key`, so the request is executed at most once.
    ///
    /// The client tries the gateways in order. It moves to the next if one is unreachable, refuses,
    /// or returns an unproven response. After each round it waits for the shortest `Retry-After`
    /// and starts again, as long as [`Options::deadline`] allows.
    ///
    /// A gateway is not tried again if its response does not verify or its refusal is permanent.
    /// Temporary refusals are 409 (the same key is still in progress), 429, 503 and 504. The other
    /// gateways are tried even after a permanent refusal, because a single gateway is not trusted.
    ///
    /// The client gives up if all refusals in a round report a missing quorum, because those
    /// gateways have already waited for one.
    ///
    /// A gateway can earn some proven errors with an altered copy of the request, so they count as
    /// refusals: see [`Self::call`].
    ///
    /// A request with `Quorate-Read` is ordered too, and `after=N` still refuses an earlier entry.
    ///
    /// # Errors
    /// The most relevant [`SendError`]: the last unverified response, or else the last refusal, or
    /// else the last other error. If the deadline allows no attempt, the error is a timeout.
    pub async fn send(&self, call: Call) -> Result<Answer, SendError> {
        let ask = |client: Self, sent| async move { client.ask(&client.endpoints, sent).await };
        one_key::send(self, &self.endpoints, call, ask).await.map_err(|unanswered| {
            most_relevant_error(unanswered.failures).unwrap_or_else(|| self.no_attempt())
        })
    }

    /// Like [`Self::send`], for a complete request that was saved or comes from [`Self::prepare`].
    /// It returns every proven response, also those that [`Self::call`] counts as refusals.
    ///
    /// # Errors
    /// As for [`Self::send`].
    pub async fn send_prepared(&self, sent: SentRequest) -> Result<Answer, SendError> {
        self.ask(&self.endpoints, sent)
            .await
            .map_err(|failures| most_relevant_error(failures).unwrap_or_else(|| self.no_attempt()))
    }

    /// Like [`Self::send_prepared`], but tries the given gateways, in order.
    ///
    /// # Errors
    /// The error of each attempt, in order. It is empty only if there was no gateway or no time.
    pub async fn ask(
        &self,
        endpoints: &[Endpoint],
        mut sent: SentRequest,
    ) -> Result<Answer, Vec<(Endpoint, SendError)>> {
        let kind = read::take_read_header(&mut sent.fields);
        let (start, request) = (Instant::now(), &sent);
        let attempt =
            |endpoint, timeout| async move { self.attempt(&endpoint, request, timeout).await };
        let ((verdict, response, first_form), endpoint, passed_over) =
            self.first_success(endpoints, sent.body.len(), attempt).await?;
        let (sent, elapsed) = (first_form.unwrap_or(sent), start.elapsed());
        let answer = Answer { verdict, sent, response, endpoint, elapsed, passed_over };
        read::check_ordered_floor(kind, &answer).and(Ok(answer))
    }

    /// Tries the gateways in rounds. Returns the first success, its gateway and earlier errors.
    async fn first_success<T, F: Future<Output = Result<T, SendError>>>(
        &self,
        endpoints: &[Endpoint],
        body_bytes: usize,
        attempt: impl Fn(Endpoint, ExchangeTimeout) -> F,
    ) -> Result<(T, Endpoint, Vec<(Endpoint, SendError)>), Vec<(Endpoint, SendError)>> {
        let start = Instant::now();
        let mut passed_over: Vec<(Endpoint, SendError)> = Vec::new();
        let mut endpoints = endpoints.to_vec();
        let mut round = Round::default();
        loop {
            for (left, endpoint) in (1..=endpoints.len()).rev().zip(endpoints.clone()) {
                let remaining = self.options.deadline.saturating_sub(start.elapsed());
                if remaining.is_zero() {
                    return Err(passed_over);
                }
                let timeout = self.attempt_timeout(body_bytes, remaining, left);
                let error = match attempt(endpoint.clone(), timeout).await {
                    Ok(success) => return Ok((success, endpoint, passed_over)),
                    Err(error) => error,
                };
                if !error.is_passing() {
                    endpoints.retain(|other| *other != endpoint);
                }
                let is_fatal = error.is_request_error();
                round.record(&error);
                passed_over.push((endpoint, error));
                if is_fatal {
                    return Err(passed_over);
                }
            }
            let pause = round.pause(endpoints.len());
            let remaining = self.options.deadline.saturating_sub(start.elapsed());
            match pause {
                Some(pause) if pause < remaining => tokio::time::sleep(pause).await,
                _ => return Err(passed_over),
            }
        }
    }

    /// Completes a request: adds an `Idempotency-Key` and, if this client signs, a signature.
    ///
    /// # Errors
    /// [`Unsendable`] if no random key is available, or if the request cannot be signed.
    pub fn prepare(&self, call: Call) -> Result<SentRequest, Unsendable> {
        self.prepare_at(call, now_s())
    }

    fn prepare_at(&self, call: Call, now_s: u64) -> Result<SentRequest, Unsendable> {
        let Call { method, path, query, mut fields, body } = call;
        if !fields.iter().any(|(name, _)| name.eq_ignore_ascii_case("idempotency-key")) {
            let key = idempotency_key().map_err(Unsendable::Randomness)?;
            fields.push(("idempotency-key".to_owned(), key));
        }
        let mut sent = SentRequest { method, path, query, fields, body };
        if let Some(signer) = &self.signer {
            sign(&mut sent, signer, &self.policy, &self.tolerance, now_s)?;
        }
        Ok(sent)
    }

    /// Fetches a public resource under `/.well-known/quorate/`, such as `log/checkpoint`.
    ///
    /// # Errors
    /// [`TransportError`] if no response arrives. An error status is not an error here.
    pub async fn fetch(
        &self,
        endpoint: &Endpoint,
        resource: &str,
    ) -> Result<ReceivedResponse, TransportError> {
        let path = format!("/.well-known/quorate/{resource}");
        fetch_from(&self.transport, endpoint, &path, self.attempt_timeout(0, Duration::MAX, 1))
            .await
    }

    /// Returns the timeout of one attempt. `gateways` counts this one and those that follow it in
    /// this round. One that stalls leaves half of the remaining time to those.
    fn attempt_timeout(
        &self,
        request_bytes: usize,
        remaining: Duration,
        gateways: usize,
    ) -> ExchangeTimeout {
        let (min, per_mebibyte) = (self.options.attempt, self.per_mebibyte);
        let max = if gateways > 1 { remaining / 2 } else { remaining };
        let base = ExchangeTimeout { min, per_mebibyte, max };
        ExchangeTimeout { min: base.for_bytes(request_bytes), ..base }
    }

    /// Makes one attempt. The third value is the request that the proof covers, if it is not
    /// `sent`: a retry gets the first response, whose proof has the key as it was first sent.
    async fn attempt(
        &self,
        endpoint: &Endpoint,
        sent: &SentRequest,
        timeout: ExchangeTimeout,
    ) -> Result<(quorate_proof::Verdict, ReceivedResponse, Option<SentRequest>), SendError> {
        let attempt = self.begin(endpoint, timeout);
        let response = self.transport.exchange(endpoint, sent, timeout).await?;
        self.check_proof(&attempt, sent, response).await
    }

    /// Verifies a gateway's response. The result is that of [`Self::attempt`].
    async fn check_proof(
        &self,
        attempt: &Attempt<'_>,
        sent: &SentRequest,
        mut response: ReceivedResponse,
    ) -> Result<(quorate_proof::Verdict, ReceivedResponse, Option<SentRequest>), SendError> {
        if let Some(refused) = parse_refusal(&response) {
            return Err(SendError::Refused(Box::new(refused)));
        }
        let is_linked = self.add_linked_proof(attempt, &mut response).await;
        let is_linked = is_linked.map_err(|reason| not_verified(reason, sent, &response))?;
        let check = |policy: &Policy| {
            let verify = |sent: &_, response: &_| verify(policy, &*self.signatures, sent, response);
            let (verdict, executed) =
                self.verify_any_form(sent, &response, verify).map_err(|error| match error {
                    // A link names no group, and a load balancer may serve several.
                    VerifyError::Origin if is_linked && policy.parts().len() > 1 => {
                        Reason::Linked(TransportError::Broken("another group answered".to_owned()))
                    }
                    error => error.into(),
                })?;
            self.check_as_sent(sent, &response, &verdict.facts.salt)?;
            let size = verdict.head.size;
            Ok(((verdict, executed), size))
        };
        let (verdict, executed) = self.verify_live(attempt, (sent, &response), check).await?;
        Ok((verdict, response, executed))
    }

    /// Verifies a response for the request, or for a form of it that differs only in incidental
    /// headers and in the quotes of its key. The second value is that form.
    fn verify_any_form<T, E: From<VerifyError>>(
        &self,
        sent: &SentRequest,
        response: &ReceivedResponse,
        verify: impl Fn(&SentRequest, &ReceivedResponse) -> Result<T, E>,
    ) -> Result<(T, Option<SentRequest>), E> {
        let executed =
            salt_of(response).and_then(|it| self.tolerance.as_executed(sent, response, &it));
        let sent = executed.as_ref().unwrap_or(sent);
        let error = match verify(sent, response) {
            Ok(verdict) => return Ok((verdict, executed)),
            Err(error) => error,
        };
        if let Some(first) = with_other_key_form(sent)
            && let Ok(verdict) = verify(&first, response)
        {
            return Ok((verdict, Some(first)));
        }
        let mut untyped = response.clone();
        untyped.fields.retain(|(name, _)| !name.eq_ignore_ascii_case("content-type"));
        Err(verify(sent, &untyped).map_or(error, |_| VerifyError::added_content_type().into()))
    }

    fn check_as_sent(
        &self,
        sent: &SentRequest,
        response: &ReceivedResponse,
        salt: &Salt,
    ) -> Result<(), VerifyError> {
        // This refusal names the first answer without repeating it.
        if one_key::proven_refusal(sent, response, self.has_layer2) == Some("answered-before") {
            return Ok(());
        }
        check_as_sent(&self.policy, sent, response, salt, &self.tolerance)
    }

    /// Fetches the proof that a response links to, and adds it to the response. The client uses a
    /// fixed path instead of the link's target, so that a gateway cannot send it elsewhere. Returns
    /// whether there was a link.
    async fn add_linked_proof(
        &self,
        attempt: &Attempt<'_>,
        response: &mut ReceivedResponse,
    ) -> Result<bool, Reason> {
        let index = header(response, "quorate-index").and_then(|value| value.parse::<u64>().ok());
        let linked = header(response, "link").is_some_and(|link| link.contains("describedby"));
        let (Some(index), true, None) = (index, linked, header(response, "quorate-proof")) else {
            return Ok(false);
        };
        let path = format!("/.well-known/quorate/proof/{index}");
        let limit = attempt.time_left(response);
        let proof = fetch_from(&self.transport, attempt.endpoint, &path, limit.into())
            .await
            .map_err(Reason::Linked)?;
        if proof.status != 200 {
            return Err(Reason::NoLinked(proof.status));
        }
        let value = format!(":{}:", STANDARD.encode(&proof.body));
        response.fields.push(("quorate-proof".to_owned(), value));
        Ok(true)
    }
}

/// Returns the request with the quotes of its idempotency key added or removed, or `None` if the
/// key has only one form. The proof of a retry covers the form of the first attempt.
#[must_use]
pub fn with_other_key_form(sent: &SentRequest) -> Option<SentRequest> {
    let mut other = sent.clone();
    let mut fields = other.fields.iter_mut();
    let (_, key) = fields.find(|(name, _)| name.eq_ignore_ascii_case(idempotency::HEADER))?;
    *key = idempotency::other_form(key.trim())?;
    Some(other)
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// The results of one round of attempts, in which the client tries each gateway once.
#[derive(Debug, Default)]
struct Round {
    number: u32,
    failures: u32,
    reached: bool,
    refused_connection: bool,
    /// Whether there was a refusal, and all refusals reported a missing quorum.
    lacks_quorum: bool,
    retry_after_s: Option<u32>,
}

impl Round {
    fn record(&mut self, error: &SendError) {
        match error {
            SendError::Transport(TransportError::Connect(_) | TransportError::Handshake(_)) => {
                self.refused_connection = true;
            }
            // A proxy in front of the gateway responded, so the gateway was not reached.
            SendError::Refused(refused) if refused.code == FRONT_END => {
                self.retry_after_s =
                    self.retry_after_s.into_iter().chain(refused.retry_after_s).min();
            }
            SendError::Refused(refused) => {
                self.lacks_quorum =
                    refused.code == NO_QUORUM && (self.lacks_quorum || !self.reached);
                self.reached = true;
                let wait_s = refused.retry_after_s.unwrap_or(0);
                self.retry_after_s =
                    Some(self.retry_after_s.map_or(wait_s, |other| other.min(wait_s)));
            }
            _ => {}
        }
    }

    /// Ends the round. Returns the delay before the next one, or `None` to give up.
    fn pause(&mut self, endpoints: usize) -> Option<Duration> {
        let Self { number, failures, reached, refused_connection, lacks_quorum, retry_after_s } =
            std::mem::take(self);
        let failures = if reached { 0 } else { failures + 1 };
        // If the only gateway refuses connections, it is down, and waiting would only hide that.
        let is_down = endpoints == 1 && refused_connection;
        if endpoints == 0 || failures >= FAILED_ROUNDS_MAX || is_down || lacks_quorum {
            return None;
        }
        *self = Self { number: number + 1, failures, ..Self::default() };
        let backoff = Duration::from_millis(50 << number.min(5));
        Some(backoff.max(Duration::from_secs(retry_after_s.unwrap_or(0).into())))
    }
}

/// Chooses the error to report: an unverified response before a refusal, and a refusal before any
/// other error. Among equals, it chooses the latest.
fn most_relevant_error(passed_over: Vec<(Endpoint, SendError)>) -> Option<SendError> {
    let weight = |error: &SendError| match error {
        SendError::NotVerified(_) => 3,
        SendError::Refused(_) => 2,
        // These say that nothing was sent, which must not hide an attempt that was.
        SendError::Transport(TransportError::Connect(_) | TransportError::Handshake(_)) => 0,
        _ => 1,
    };
    let errors = passed_over.into_iter().map(|(_, error)| error);
    errors.max_by_key(weight)
}

/// Adds `Content-Digest`, and `Signature-Input` and `Signature` with the label `quorate`.
fn sign(
    sent: &mut SentRequest,
    signer: &RequestSigner,
    policy: &Policy,
    tolerance: &Tolerance,
    now_s: u64,
) -> Result<(), Unsendable> {
    let chain = ChainRules::of_policy(policy.text()).unwrap_or_default();
    let request = Request {
        method: sent.method.clone(),
        path: sent.path.clone(),
        query: sent.query.clone(),
        fields: tolerance.headers_to_sign(chain, sent),
        body: sent.body.clone(),
        salt: Salt([0; 16]),
        signature: None,
    };
    let names = request.fields.iter().map(|(name, _)| name.as_str());
    let params = signature_params_covering(
        now_s,
        &signer.key(),
        names,
        RequestRules::of_policy(policy.text()),
    );
    let unsigned =
        ClientSignature { key: signer.key(), params, signature: Signature([0; Signature::SIZE]) };
    let base = signature_base(&request, &policy.origin().name, &unsigned)?;
    let signature = STANDARD.encode(signer.sign(base.as_bytes()).0);
    let has_digest =
        sent.fields.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-digest"));
    if !has_digest {
        sent.fields.push(("content-digest".to_owned(), content_digest(&sent.body)));
    }
    sent.fields.push(("signature-input".to_owned(), format!("quorate={}", unsigned.params)));
    sent.fields.push(("signature".to_owned(), format!("quorate=:{signature}:")));
    Ok(())
}

/// Sends a request once, unchanged, and returns the response without verifying it. Use it for
/// resources that have no proof, such as those of an operations listener.
///
/// # Errors
/// [`TransportError`] if no response arrives. An error status is not an error here.
pub async fn plain(
    endpoint: &Endpoint,
    call: Call,
    timeout: Duration,
) -> Result<ReceivedResponse, TransportError> {
    plain_with(&Authorities::of_system(), endpoint, call, timeout).await
}

/// Like [`plain`], but trusts these certificate authorities instead of the system's.
///
/// # Errors
/// [`TransportError`] if no response arrives. An error status is not an error here.
pub async fn plain_with(
    authorities: &Authorities,
    endpoint: &Endpoint,
    call: Call,
    timeout: Duration,
) -> Result<ReceivedResponse, TransportError> {
    let Call { method, path, query, fields, body } = call;
    let request = SentRequest { method, path, query, fields, body };
    let transport = Transport::new(authorities, false, Options::default().answer_bytes_max);
    transport.exchange(endpoint, &request, timeout.into()).await
}

/// Sends a GET for a path to a gateway.
pub(crate) async fn fetch_from(
    transport: &Transport,
    endpoint: &Endpoint,
    path: &str,
    timeout: ExchangeTimeout,
) -> Result<ReceivedResponse, TransportError> {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let (method, path, query) = ("GET".to_owned(), path.to_owned(), format!("?{query}"));
    let request = SentRequest { method, path, query, ..SentRequest::default() };
    transport.exchange(endpoint, &request, timeout).await
}

#[cfg(test)]
mod tests;
