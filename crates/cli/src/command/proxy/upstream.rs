//! Sends requests to gateways, and accepts only responses with a valid proof.

use super::{
    health::{GatewayHealth, Outcome},
    public_url::ServiceUrl,
};
use crate::verdict::check_age;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::{Answer, Call, Client, Endpoint, SendError};
use quorate_gateway::{Counters, ResourceBody, Upstream, codes};
use quorate_proof::PublicUrl;
use quorate_types::{Proven, Refusal, Request};
use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

/// The maximum number of idempotency keys for one request, if gateways use them up on others.
const KEYS_MAX: u32 = 3;

/// The relay's client of the gateways. Clones share their state.
#[derive(Clone)]
pub(super) struct VerifyingUpstream(Arc<Inner>);

struct Inner {
    client: Client,
    /// The extra time for all attempts at a request, per MiB of its body.
    per_mebibyte: Duration,
    url: ServiceUrl,
    health: Arc<GatewayHealth>,
    max_age_s: Option<u64>,
    counters: OnceLock<Counters>,
}

impl VerifyingUpstream {
    /// Creates the upstream. It refuses responses whose agreed time is older than `max_age_s`.
    pub(super) fn new(
        client: Client,
        per_mebibyte: Duration,
        health: Arc<GatewayHealth>,
        url: ServiceUrl,
        max_age_s: Option<u64>,
    ) -> Self {
        let counters = OnceLock::new();
        Self(Arc::new(Inner { client, per_mebibyte, url, health, max_age_s, counters }))
    }

    /// Adds the relay's counters to the metrics. Only the first call has an effect.
    pub(super) fn set_counters(&self, counters: Counters) {
        let _ = self.0.counters.set(counters);
    }
}

impl Upstream for VerifyingUpstream {
    async fn send(&self, request: Request) -> Result<Proven, Refusal> {
        let is_key_generated = request.field("idempotency-key").is_none();
        let mut keys = 0;
        loop {
            keys += 1;
            let answer = self.0.ask(request.clone()).await?;
            if is_key_generated && keys < KEYS_MAX && is_key_spent(&answer) {
                let index = answer.verdict.facts.index.0;
                tracing::warn!(index, "a gateway used this request's key for another request");
                continue;
            }
            return self.0.accept(&answer);
        }
    }

    async fn public_url(&self) -> PublicUrl {
        self.0.url.get().await
    }

    fn page(&self, path: &str) -> Result<ResourceBody, Refusal> {
        let inner = &*self.0;
        let text = "text/plain; charset=utf-8";
        let page =
            |content_type, body: String| Ok(ResourceBody { content_type, body: body.into() });
        match path {
            "policy" => page(text, inner.client.policy().text().to_owned()),
            "readyz" if inner.health.has_healthy_gateway() => page(text, "ready\n".to_owned()),
            "readyz" => Err(codes::NOT_READY.refusal("the last attempt at every gateway failed")),
            "proxy/metrics" => page("text/plain; version=0.0.4; charset=utf-8", inner.metrics()),
            _ => {
                let detail = "a proxy serves only policy, readyz and proxy/metrics; ask a gateway";
                Err(codes::NOT_FOUND.refusal(detail))
            }
        }
    }
}

impl Inner {
    /// Tries the gateways with one idempotency key until a response verifies.
    async fn ask(&self, request: Request) -> Result<Answer, Refusal> {
        let sent = self.client.prepare(call(request, &self.client.policy().origin().name));
        let sent = sent.map_err(|error| codes::RANDOMNESS.refusal(error.to_string()))?;
        let order = self.health.order(Instant::now());
        let mebibytes = u32::try_from(sent.body.len() >> 20).unwrap_or(u32::MAX);
        let extended = (mebibytes > 0)
            .then(|| self.client.clone().allowing_longer(self.per_mebibyte * mebibytes));
        match extended.as_ref().unwrap_or(&self.client).ask(&order, sent).await {
            Ok(answer) => {
                self.record_failures(&answer.passed_over, true);
                self.health.record(&answer.endpoint, Outcome::Verified, Instant::now());
                self.health.record_latency(answer.elapsed);
                Ok(answer)
            }
            Err(failures) => {
                self.record_failures(&failures, false);
                Err(refusal(&failures))
            }
        }
    }

    /// Accepts a verified response, unless it is too old.
    fn accept(&self, answer: &Answer) -> Result<Proven, Refusal> {
        check_age(answer.verdict.facts.time, self.max_age_s)
            .map_err(|failure| codes::ANSWER_TOO_OLD.refusal(failure.message))?;
        answer
            .proven()
            .ok_or_else(|| codes::ANSWER_UNVERIFIED.refusal("the verified response is malformed"))
    }

    /// Records failed attempts. A permanent refusal counts against a gateway only if another one
    /// answered. Otherwise a client could make all gateways appear to fail.
    fn record_failures(&self, failures: &[(Endpoint, SendError)], answered: bool) {
        let now = Instant::now();
        for (endpoint, error) in failures {
            let Some(outcome) = Outcome::from_error(error) else { continue };
            if outcome == Outcome::Refused && !error.is_passing() && !answered {
                self.health.count(endpoint, outcome);
            } else {
                self.health.record(endpoint, outcome, now);
            }
            let (gateway, code) = (endpoint.to_string(), error.code());
            if outcome == Outcome::Unverified {
                tracing::warn!(gateway, code, %error, "a response did not verify");
            } else {
                tracing::info!(gateway, code, %error, "a gateway was skipped");
            }
        }
    }

    fn metrics(&self) -> String {
        let mut out = String::new();
        if let Some(counters) = self.counters.get() {
            counters.write_metrics_with_prefix("quorate_proxy", &mut out);
        }
        self.health.write_metrics(&mut out);
        out
    }
}

/// Whether the quorum reports that another request already used the key. The proxy never reuses a
/// key, so a gateway altered this request. The original has not taken effect, and never will under
/// this key.
fn is_key_spent(answer: &Answer) -> bool {
    let problem = || serde_json::from_slice::<serde_json::Value>(&answer.response.body);
    answer.response.status == codes::KEY_REUSED.status
        && problem().is_ok_and(|problem| problem["code"] == codes::KEY_REUSED.name)
}

/// Builds the request for the gateways. `Host` is the service's name, which every gateway accepts.
/// The request asks for an inline proof, so that one round trip is enough.
fn call(request: Request, authority: &str) -> Call {
    let Request { method, path, query, fields: client_headers, body, salt: _, signature } = request;
    let mut preference = "proof=inline".to_owned();
    let mut headers = vec![("host".to_owned(), authority.to_owned())];
    for (name, value) in client_headers {
        if name == "prefer" {
            // The first `proof` preference wins.
            preference.push_str(", ");
            preference.push_str(&value);
        } else {
            headers.push((name, value));
        }
    }
    headers.push(("prefer".to_owned(), preference));
    if let Some(signature) = signature {
        let bytes = STANDARD.encode(signature.signature.0);
        headers.push(("signature-input".to_owned(), format!("quorate={}", signature.params)));
        headers.push(("signature".to_owned(), format!("quorate=:{bytes}:")));
    }
    Call { method, path, query, fields: headers, body }
}

/// Turns the errors from all gateways into one refusal. It never keeps a gateway's status, because
/// a client could mistake one Byzantine replica's 404 or 409 for the service's response.
fn refusal(failures: &[(Endpoint, SendError)]) -> Refusal {
    let last = |is: &dyn Fn(&SendError) -> bool| failures.iter().rfind(|(_, error)| is(error));
    let unanswered = |error: &SendError| Outcome::from_error(error) == Some(Outcome::Silent);
    let refused = |error: &SendError| matches!(error, SendError::Refused(_));
    let by_priority = [
        (&codes::GATEWAYS_BUSY, last(&|error| refused(error) && error.is_passing())),
        (&codes::ANSWER_UNVERIFIED, last(&|error| matches!(error, SendError::NotVerified(_)))),
        (&codes::GATEWAYS_REFUSED, last(&refused)),
        (&codes::GATEWAYS_SILENT, last(&unanswered)),
        (&codes::GATEWAYS_UNREACHABLE, failures.last()),
    ];
    let found = by_priority.into_iter().find_map(|(code, failure)| Some((code, failure?)));
    let Some((code, (endpoint, error))) = found else {
        return codes::GATEWAYS_UNREACHABLE.refusal("there was no time to ask a gateway");
    };
    code.refusal(format!("{endpoint}: {}", describe(error)))
}

/// Describes an error. Omits the text of a refusal, because a gateway can put anything there.
fn describe(error: &SendError) -> String {
    match error {
        SendError::Refused(refused) => {
            let known = codes::explain(&refused.code).map_or("unknown code", |code| code.name);
            format!("status {}, {known}", refused.status)
        }
        error => format!("{}: {error}", error.code()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::{Refused, TransportError};
    use quorate_proof::ReceivedResponse;

    fn refused(status: u16, code: &str) -> SendError {
        SendError::Refused(Box::new(Refused {
            status,
            code: code.to_owned(),
            detail: "<script>".to_owned(),
            retry_after_s: None,
            response: ReceivedResponse::default(),
        }))
    }

    fn refusal_for(errors: Vec<SendError>) -> Refusal {
        let endpoint = Endpoint::parse("h:1").unwrap();
        let failures: Vec<_> = errors.into_iter().map(|error| (endpoint.clone(), error)).collect();
        refusal(&failures)
    }

    #[test]
    fn gateway_errors_become_one_refusal_with_a_5xx_status() {
        let connect = || SendError::Transport(TransportError::Connect("refused".to_owned()));
        let broken = || SendError::Transport(TransportError::Broken("reset".to_owned()));
        for (errors, status, code) in [
            (vec![], 503, "gateways-unreachable"),
            (vec![connect(), connect()], 503, "gateways-unreachable"),
            (vec![broken(), connect()], 504, "gateways-silent"),
            (vec![refused(404, "not-found"), connect()], 502, "gateways-refused"),
            (vec![refused(413, "body-too-large"), broken()], 502, "gateways-refused"),
            (vec![refused(503, "not-ready"), refused(401, "x")], 503, "gateways-busy"),
            (vec![refused(409, "request-running")], 503, "gateways-busy"),
        ] {
            let refusal = refusal_for(errors);
            assert_eq!((refusal.status, refusal.code), (status, code), "{refusal:?}");
        }
    }

    #[test]
    fn text_from_a_gateway_is_not_passed_on() {
        let refusal = refusal_for(vec![refused(400, "<b>"), refused(413, "body-too-large")]);
        assert_eq!(refusal.detail, "http://h:1: status 413, body-too-large");
        assert_eq!(
            refusal_for(vec![refused(400, "<b>")]).detail,
            "http://h:1: status 400, unknown code"
        );
    }

    #[test]
    fn a_request_is_sent_with_the_service_name_and_its_signature() {
        let request = Request {
            method: "GET".to_owned(),
            path: "/".to_owned(),
            query: "?".to_owned(),
            fields: vec![("prefer".to_owned(), "proof=none".to_owned())],
            body: Vec::new().into(),
            salt: quorate_types::Salt([0; 16]),
            signature: Some(quorate_types::ClientSignature {
                key: quorate_types::PublicKey([0; 32]),
                params: "(\"@method\")".to_owned(),
                signature: quorate_types::Signature([0; 64]),
            }),
        };
        let headers = call(request, "shop.example").fields;
        let value = |name: &str| {
            let mut same = headers.iter().filter(|(header, _)| header == name);
            let value = same.next().map(|(_, value)| value.as_str());
            assert!(same.next().is_none());
            value.unwrap()
        };
        assert_eq!(value("host"), "shop.example");
        assert_eq!(value("prefer"), "proof=inline, proof=none");
        assert_eq!(value("signature-input"), "quorate=(\"@method\")");
        assert!(value("signature").starts_with("quorate=:AAAA"));
    }
}
