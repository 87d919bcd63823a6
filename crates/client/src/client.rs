//! A client of one service behind any number of gateways.

use crate::{
    answer::{
        Answer, FRONT_END, NO_QUORUM, NotVerified, Reason, SendError, Unsendable, header,
        parse_refusal,
    },
    key::{RequestSigner, idempotency_key},
    tls::Authorities,
    transport::{ExchangeTimeout, Transport, TransportError},
    url::Endpoint,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Strict, content_digest, idempotency, signature_base,
    signature_params, verify,
};
use quorate_types::{ClientSignature, Request, Salt, Signature};
use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// How a client behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// Speak HTTP/2 (without TLS by prior knowledge) instead of HTTP/1.1.
    pub http2: bool,
    /// Whose certificates are believed of gateways that are reached by TLS.
    pub authorities: Authorities,
    /// How long one gateway may take. Longer than its certify time-out, so that its 504 arrives.
    pub attempt: Duration,
    /// How long all attempts together may take.
    pub deadline: Duration,
    /// The largest answer that is read, in bytes.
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

/// What is asked of the service.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Call {
    /// The method.
    pub method: String,
    /// The raw path.
    pub path: String,
    /// `?` and the raw rest; `?` alone where there is none.
    pub query: String,
    /// Fields to send. An `Idempotency-Key` of 128 random bits is added where there is none.
    pub fields: Vec<(String, String)>,
    /// The content.
    pub body: Bytes,
}

impl Call {
    /// A GET.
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

/// How many times in a row all gateways may be out of reach before the client gives up.
const FAILED_ROUNDS_MAX: u32 = 3;

/// Sends requests, retries them under the same key, believes only what a quorum stands behind.
#[derive(Clone, Debug)]
pub struct Client {
    policy: Arc<Policy>,
    endpoints: Vec<Endpoint>,
    transport: Transport,
    signer: Option<RequestSigner>,
    options: Options,
    per_mebibyte: Duration,
}

impl Client {
    /// A client that believes this policy and asks these gateways, in this order.
    #[must_use]
    pub fn new(policy: Arc<Policy>, endpoints: Vec<Endpoint>, options: Options) -> Self {
        let transport =
            Transport::new(&options.authorities, options.http2, options.answer_bytes_max);
        Self { policy, endpoints, transport, signer: None, options, per_mebibyte: Duration::ZERO }
    }

    /// Signs every request by RFC 9421, so that no gateway can alter it before it is ordered.
    #[must_use]
    pub fn signing_as(mut self, signer: RequestSigner) -> Self {
        self.signer = Some(signer);
        self
    }

    /// Gives a gateway so much more than [`Options::attempt`] for each whole MiB of the request,
    /// and of the answer as it comes. [`Options::deadline`] holds all the same. A gateway itself
    /// waits a second longer for each MiB of a request.
    #[must_use]
    pub fn allowing_per_mebibyte(mut self, extra: Duration) -> Self {
        self.per_mebibyte = extra;
        self
    }

    /// Gives all attempts together so much more than [`Options::deadline`].
    #[must_use]
    pub fn allowing_longer(mut self, extra: Duration) -> Self {
        self.options.deadline = self.options.deadline.saturating_add(extra);
        self
    }

    /// The policy.
    #[must_use]
    pub fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// Sends a request until a gateway gives a verified answer, or one that makes a further try
    /// useless. All tries have one `Idempotency-Key`, so the request is executed at most once.
    ///
    /// Gateways are tried in turn: after one that is out of reach, refuses, or gives an unproven
    /// answer, the next is asked; after all, the client waits as long as they asked for
    /// (`Retry-After`) and begins again, as long as [`Options::deadline`] allows. A gateway whose
    /// answer does not verify, or that refuses for good (anything but 409 while the same key runs,
    /// 429, 503 and 504), is not asked twice; that others are asked even then is because a refusal
    /// is the word of one.
    ///
    /// Where a round of tries finds nothing but gateways without a quorum, the client gives up:
    /// they have waited for it already.
    ///
    /// # Errors
    /// [`SendError`], of the last gateway that said anything.
    pub async fn send(&self, call: Call) -> Result<Answer, SendError> {
        let answer = self.send_prepared(self.prepare(call.clone())?).await?;
        if self.signer.is_none() || !is_outside_window(&answer) {
            return Ok(answer);
        }
        // A quorum says what time it is there, and that nothing was executed: clocks were set back,
        // or this one is wrong.
        let agreed_s = answer.verdict.facts.time.seconds();
        self.send_prepared(self.prepare_at(call, agreed_s)?).await
    }

    /// As [`Self::send`], of a request that is complete: made by [`Self::prepare`], or saved.
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn send_prepared(&self, sent: SentRequest) -> Result<Answer, SendError> {
        self.ask(&self.endpoints, sent).await.map_err(most_relevant_error)
    }

    /// As [`Self::send_prepared`], asking these gateways in this order.
    ///
    /// # Errors
    /// What each try came to, in order: never empty unless there is no gateway, or no time.
    pub async fn ask(
        &self,
        endpoints: &[Endpoint],
        sent: SentRequest,
    ) -> Result<Answer, Vec<(Endpoint, SendError)>> {
        let start = Instant::now();
        let mut passed_over: Vec<(Endpoint, SendError)> = Vec::new();
        let mut endpoints = endpoints.to_vec();
        let mut round = Round::default();
        loop {
            for endpoint in endpoints.clone() {
                let remaining = self.options.deadline.saturating_sub(start.elapsed());
                if remaining.is_zero() {
                    return Err(passed_over);
                }
                let timeout = self.attempt_timeout(sent.body.len(), remaining, endpoints.len());
                let error = match self.attempt(&endpoint, &sent, timeout).await {
                    Ok((verdict, response, first_form)) => {
                        let sent = first_form.unwrap_or(sent);
                        let elapsed = start.elapsed();
                        return Ok(Answer {
                            verdict,
                            sent,
                            response,
                            endpoint,
                            elapsed,
                            passed_over,
                        });
                    }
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

    /// Completes a request: adds its `Idempotency-Key` and, where this client signs, its signature.
    ///
    /// # Errors
    /// [`Unsendable`].
    pub fn prepare(&self, call: Call) -> Result<SentRequest, Unsendable> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.prepare_at(call, now.as_secs())
    }

    fn prepare_at(&self, call: Call, now_s: u64) -> Result<SentRequest, Unsendable> {
        let Call { method, path, query, mut fields, body } = call;
        if !fields.iter().any(|(name, _)| name.eq_ignore_ascii_case("idempotency-key")) {
            let key = idempotency_key().map_err(Unsendable::Randomness)?;
            fields.push(("idempotency-key".to_owned(), key));
        }
        let mut sent = SentRequest { method, path, query, fields, body };
        if let Some(signer) = &self.signer {
            sign(&mut sent, signer, &self.policy.origin().name, now_s)?;
        }
        Ok(sent)
    }

    /// Reads something public below `/.well-known/quorate/`, such as `log/checkpoint`.
    ///
    /// # Errors
    /// [`TransportError`]; an answer of any status is an answer.
    pub async fn fetch(
        &self,
        endpoint: &Endpoint,
        resource: &str,
    ) -> Result<ReceivedResponse, TransportError> {
        let path = format!("/.well-known/quorate/{resource}");
        fetch_from(&self.transport, endpoint, &path, self.attempt_timeout(0, Duration::MAX, 1))
            .await
    }

    /// How long one of so many gateways may take. One that is silent about a large request, or
    /// answers drop by drop, leaves the others half of the time.
    fn attempt_timeout(
        &self,
        request_bytes: usize,
        remaining: Duration,
        gateways: usize,
    ) -> ExchangeTimeout {
        let (min, per_mebibyte) = (self.options.attempt, self.per_mebibyte);
        let max = if gateways > 1 { min.max(remaining / 2).min(remaining) } else { remaining };
        let base = ExchangeTimeout { min, per_mebibyte, max };
        ExchangeTimeout { min: base.for_bytes(request_bytes), ..base }
    }

    /// Asks once. The third value is the request that the proof is for, if that is not `sent`: a
    /// retry gets the first answer, whose proof has the key in the form of the first try.
    async fn attempt(
        &self,
        endpoint: &Endpoint,
        sent: &SentRequest,
        timeout: ExchangeTimeout,
    ) -> Result<(quorate_proof::Verdict, ReceivedResponse, Option<SentRequest>), SendError> {
        let mut response = self.transport.exchange(endpoint, sent, timeout).await?;
        if let Some(refused) = parse_refusal(&response) {
            return Err(SendError::Refused(Box::new(refused)));
        }
        let verdict = match self.add_linked_proof(endpoint, &mut response).await {
            Ok(()) => verify(&self.policy, &Strict, sent, &response).map_err(Reason::Verify),
            Err(reason) => Err(reason),
        };
        match verdict {
            Ok(verdict) => Ok((verdict, response, None)),
            Err(reason) => {
                if let Some(first) = with_other_key_form(sent)
                    && let Ok(verdict) = verify(&self.policy, &Strict, &first, &response)
                {
                    return Ok((verdict, response, Some(first)));
                }
                let sent = sent.clone();
                Err(SendError::NotVerified(Box::new(NotVerified { reason, sent, response })))
            }
        }
    }

    /// Puts the proof that a response links to into it. The link's target is not followed: the
    /// place of a proof is fixed, so that a gateway cannot send its clients elsewhere.
    async fn add_linked_proof(
        &self,
        endpoint: &Endpoint,
        response: &mut ReceivedResponse,
    ) -> Result<(), Reason> {
        let index = header(response, "quorate-index").and_then(|value| value.parse::<u64>().ok());
        let linked = header(response, "link").is_some_and(|link| link.contains("describedby"));
        let (Some(index), true, None) = (index, linked, header(response, "quorate-proof")) else {
            return Ok(());
        };
        let proof =
            self.fetch(endpoint, &format!("proof/{index}")).await.map_err(Reason::Linked)?;
        if proof.status != 200 {
            return Err(Reason::NoLinked(proof.status));
        }
        let value = format!(":{}:", STANDARD.encode(&proof.body));
        response.fields.push(("quorate-proof".to_owned(), value));
        Ok(())
    }
}

/// The same request, with the quotes of its key added or removed; `None` where the key has one form
/// only. The answer to a retry is proven for the form of the first try.
#[must_use]
pub fn with_other_key_form(sent: &SentRequest) -> Option<SentRequest> {
    let mut other = sent.clone();
    let mut fields = other.fields.iter_mut();
    let (_, key) = fields.find(|(name, _)| name.eq_ignore_ascii_case(idempotency::HEADER))?;
    *key = idempotency::other_form(key.trim())?;
    Some(other)
}

/// Whether a quorum refused a request for the time at which it was signed.
fn is_outside_window(answer: &Answer) -> bool {
    answer.response.status == 401
        && serde_json::from_slice::<serde_json::Value>(&answer.response.body)
            .is_ok_and(|problem| problem["code"] == "signature-outside-window")
}

/// What the gateways of one round said.
#[derive(Debug, Default)]
struct Round {
    number: u32,
    failures: u32,
    reached: bool,
    refused_connection: bool,
    /// Whether a gateway lacks a quorum, and none was reached that has one.
    lacks_quorum: bool,
    retry_after_s: Option<u32>,
}

impl Round {
    fn record(&mut self, error: &SendError) {
        match error {
            SendError::Transport(TransportError::Connect(_) | TransportError::Handshake(_)) => {
                self.refused_connection = true;
            }
            // What stands in front of a gateway says that it does not reach it.
            SendError::Refused(refused) if refused.code == FRONT_END => {}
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

    /// How long to wait before the next round among `endpoints` gateways; `None`: there is none.
    fn pause(&mut self, endpoints: usize) -> Option<Duration> {
        let Self { number, failures, reached, refused_connection, lacks_quorum, retry_after_s } =
            std::mem::take(self);
        let failures = if reached { 0 } else { failures + 1 };
        // A sole gateway that takes no connection is not there: waiting would only hide that.
        let is_down = endpoints == 1 && refused_connection;
        if endpoints == 0 || failures >= FAILED_ROUNDS_MAX || is_down || lacks_quorum {
            return None;
        }
        *self = Self { number: number + 1, failures, ..Self::default() };
        let backoff = Duration::from_millis(50 << number.min(5));
        Some(backoff.max(Duration::from_secs(retry_after_s.unwrap_or(0).into())))
    }
}

/// The error to report of several: a lie rather than a refusal, a refusal rather than silence, the
/// latest of equals.
fn most_relevant_error(passed_over: Vec<(Endpoint, SendError)>) -> SendError {
    let weight = |error: &SendError| match error {
        SendError::NotVerified(_) => 2,
        SendError::Refused(_) => 1,
        _ => 0,
    };
    let errors = passed_over.into_iter().map(|(_, error)| error);
    errors.max_by_key(weight).unwrap_or(SendError::Unsendable(Unsendable::Nowhere))
}

/// Adds `Content-Digest`, `Signature-Input` and `Signature` under the label `quorate`.
fn sign(
    sent: &mut SentRequest,
    signer: &RequestSigner,
    authority: &str,
    now_s: u64,
) -> Result<(), Unsendable> {
    let lower = |(name, value): &(String, String)| (name.to_ascii_lowercase(), value.clone());
    let request = Request {
        method: sent.method.clone(),
        path: sent.path.clone(),
        query: sent.query.clone(),
        fields: sent.fields.iter().map(lower).collect(),
        body: sent.body.clone(),
        salt: Salt([0; 16]),
        signature: None,
    };
    let params = signature_params(now_s, &signer.key());
    let unsigned =
        ClientSignature { key: signer.key(), params, signature: Signature([0; Signature::SIZE]) };
    let base = signature_base(&request, authority, &unsigned)?;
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

/// Sends a request as it is, once, and believes whatever comes: for what no proof covers, such as
/// an operations listener.
///
/// # Errors
/// [`TransportError`]; an answer of any status is an answer.
pub async fn plain(
    endpoint: &Endpoint,
    call: Call,
    timeout: Duration,
) -> Result<ReceivedResponse, TransportError> {
    plain_with(&Authorities::of_system(), endpoint, call, timeout).await
}

/// As [`plain`], trusting these certificate authorities instead of the system's.
///
/// # Errors
/// [`TransportError`]; an answer of any status is an answer.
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

/// Reads a path of a gateway.
pub(crate) async fn fetch_from(
    transport: &Transport,
    endpoint: &Endpoint,
    path: &str,
    timeout: ExchangeTimeout,
) -> Result<ReceivedResponse, TransportError> {
    let request = SentRequest {
        method: "GET".to_owned(),
        path: path.to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: Bytes::new(),
    };
    transport.exchange(endpoint, &request, timeout).await
}

#[cfg(test)]
mod tests;
