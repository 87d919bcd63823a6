//! Sends requests to gateways, and accepts only responses with a valid proof or receipt.

use super::{
    health::{GatewayHealth, Outcome},
    promises::{Exchange, Promises},
    public_url::ServiceUrl,
    reads::{ReadMode, Reads},
};
use crate::{
    verdict::{check_age, receipt_cause},
    wait::Wait,
};
use quorate_client::{
    Assurance, Call, Client, Endpoint, LayeredAnswer, LayeredError, ProvenRead, ReadAnswer,
    RequestSigner, SendError, Unanswered,
    receipt::{NOT_FINAL, NOT_LEADING},
};
use quorate_gateway::{
    Counters, Relayed, ResourceBody, SequencerResponse, Upstream, codes, is_browser_request,
};
use quorate_proof::{
    GroupId, MembershipLine, Policy, PublicUrl, ReadKind, RequestRules, SentRequest, Strict,
    Tolerance, aggregate,
    as_sent::service_preferences,
    client_signature::{complete_components, signs_header},
    read::READ,
    receipt::{FinalReceipt, ReceiptError, verify_final},
    users::SIGNED_USER,
};
use quorate_types::{Refusal, Request};
use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

/// The sequencers' error codes, which the gateway's table does not have.
const SEQUENCER_CODES: [&str; 5] =
    [NOT_LEADING, NOT_FINAL, "layer2-behind", "layer2-answered-before", "replay-differs"];

/// The relay's client of the gateways. Clones share their state.
#[derive(Clone)]
pub(super) struct VerifyingUpstream(Arc<Inner>);

struct Inner {
    client: Client,
    /// It sends the requests that name a person.
    signing_client: Option<Client>,
    /// The extra time for all attempts at a request, per MiB of its body.
    per_mebibyte: Duration,
    url: ServiceUrl,
    health: Arc<GatewayHealth>,
    follow_up_time: Duration,
    max_age_s: Option<u64>,
    wait: Wait,
    prefers_aggregate: bool,
    promises: Promises,
    reads: Option<Reads>,
    counters: OnceLock<Counters>,
}

/// What the proxy asks of the gateways.
pub(super) struct UpstreamOptions {
    /// For so long, a browser's request is followed up. A person would send a form again.
    pub(super) follow_up_time: Duration,
    /// A response whose agreed time is older than this is refused.
    pub(super) max_age_s: Option<u64>,
    pub(super) wait: Wait,
    pub(super) read: Option<ReadMode>,
    pub(super) prefers_aggregate: bool,
    /// The organisation's key, behind its sign-on proxy.
    pub(super) signer: Option<RequestSigner>,
}

impl VerifyingUpstream {
    pub(super) fn new(
        client: Client,
        per_mebibyte: Duration,
        health: Arc<GatewayHealth>,
        url: ServiceUrl,
        options: UpstreamOptions,
    ) -> Self {
        let UpstreamOptions { follow_up_time, max_age_s, wait, read, prefers_aggregate, signer } =
            options;
        let counters = OnceLock::new();
        let promises = Promises::default();
        Self(Arc::new(Inner {
            signing_client: signer.map(|signer| client.clone().signing_as(signer)),
            client,
            per_mebibyte,
            url,
            health,
            follow_up_time,
            max_age_s,
            wait,
            promises,
            prefers_aggregate,
            reads: read.map(Reads::new),
            counters,
        }))
    }

    /// Adds the relay's counters to the metrics. Only the first call has an effect.
    pub(super) fn set_counters(&self, counters: Counters) {
        let _ = self.0.counters.set(counters);
    }
}

impl Upstream for VerifyingUpstream {
    async fn send(&self, request: Request) -> Result<Relayed, Refusal> {
        let answer = self.0.ask(request).await?;
        let (sent, relayed) = match &answer {
            ReadAnswer::Ordered(answer) => (&answer.sent, self.0.accept(answer)?),
            ReadAnswer::Read(read) => (&read.sent, self.0.accept_read(read)?),
        };
        if let (Some(reads), Relayed::Proven(proven)) = (&self.0.reads, &relayed) {
            reads.note(&self.0.client, sent, proven.facts.index);
        }
        Ok(relayed)
    }

    async fn receipt(&self, id: &str) -> Result<Option<String>, Refusal> {
        let exchanges = self.0.promises.find(id);
        if exchanges.is_empty() {
            return Err(codes::NOT_FOUND.refusal("this proxy remembers no promise with this id"));
        }
        self.0.final_receipt(id, &exchanges).await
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
            "policy" => {
                let current = inner.client.policies().and_then(|tree| tree.current_for_file().ok());
                page(text, current.as_ref().unwrap_or(inner.client.policy()).text().to_owned())
            }
            "policies" => {
                page(text, inner.client.policies().map(|it| it.text()).unwrap_or_default())
            }
            "readyz" if inner.health.has_healthy_gateway() => page(text, "ready\n".to_owned()),
            "readyz" => Err(codes::NOT_READY.refusal("the last attempt at every gateway failed")),
            "proxy/metrics" => page("text/plain; version=0.0.4; charset=utf-8", inner.metrics()),
            _ => {
                let detail =
                    "a proxy serves only policy, policies, readyz, receipt/ID and proxy/metrics";
                Err(codes::NOT_FOUND.refusal(detail))
            }
        }
    }
}

impl Inner {
    /// Tries the gateways with one idempotency key until a response verifies.
    async fn ask(&self, mut request: Request) -> Result<ReadAnswer, Refusal> {
        ReadKind::of_headers(&request.fields)
            .map_err(|error| codes::READ_MALFORMED.refusal(error.to_string()))?;
        let tree = self.client.policies();
        let policy = tree.as_ref().map_or(&**self.client.policy(), |it| it.chains()[0].newest());
        if RequestRules::of_policy(policy.text()) != RequestRules::None {
            drop_forbidden_headers(&mut request);
        }
        // The gateways' own refusals would reach the client only as a 502.
        let rule = policy.parts().first().and_then(|it| it.shard()).map(|it| &it.rule);
        rule.map(|it| it.check(&request, false)).transpose()?;
        let ambiguous = rule.and_then(|it| it.check(&request, true).err());
        let is_write = !matches!(request.method.as_str(), "GET" | "HEAD");
        let form = short_proof_form(policy, &request, self.prefers_aggregate);
        let fields = request.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let is_browser = request.signature.is_none() && is_browser_request(fields);
        let follow_up_time = if is_browser { self.follow_up_time } else { Duration::ZERO };
        let is_person = request.field(SIGNED_USER).is_some();
        let client = match &self.signing_client {
            Some(signing_client) if is_person => signing_client,
            _ => &self.client,
        };
        let call = call(request, &policy.origin().name, self.wait, form);
        let order = self.health.order(Instant::now());
        let mebibytes = u32::try_from(call.body.len() >> 20).unwrap_or(u32::MAX);
        let extended = (mebibytes > 0 || is_browser).then(|| {
            let client = client.clone().following_up_for(follow_up_time);
            client.allowing_longer(self.per_mebibyte * mebibytes)
        });
        let client = extended.as_ref().unwrap_or(client);
        let asked = self.reads.as_ref().map(|it| it.kind(&self.client, &call));
        // A read's proof cannot be linked.
        let unasked = (is_browser && form != Some("proof=link")).then_some(ReadKind::Current);
        let result = match asked.or(unasked) {
            Some(kind) => client.read(&order, call, kind).await,
            None => client.call(&order, call).await.map(|it| ReadAnswer::Ordered(it.into())),
        };
        match result {
            Ok(answer) => {
                let (endpoint, elapsed, passed_over, outcome) = match &answer {
                    ReadAnswer::Read(it) => {
                        (&it.endpoint, it.elapsed, &it.passed_over, Outcome::Verified)
                    }
                    ReadAnswer::Ordered(it) => {
                        let outcome =
                            it.assurance.verdict().map_or(Outcome::Soft, |_| Outcome::Verified);
                        (&it.endpoint, it.elapsed, &it.passed_over, outcome)
                    }
                };
                self.record_failures(passed_over, true);
                self.health.record(endpoint, outcome, Instant::now());
                self.health.record_latency(elapsed);
                Ok(answer)
            }
            Err(Unanswered { key, failures, .. }) => {
                self.record_failures(&failures, false);
                let is_confirmed =
                    |own: &Refusal| failures.iter().all(|it| it.1.code() == own.code);
                let mut refusal =
                    ambiguous.filter(is_confirmed).unwrap_or_else(|| refusal(&failures));
                if is_write {
                    refusal.detail += &format!("; the outcome is unknown, and the key is {key}");
                }
                Err(refusal)
            }
        }
    }

    fn accept_read(&self, read: &ProvenRead) -> Result<Relayed, Refusal> {
        check_age(read.verdict.facts.time, self.max_age_s)
            .map_err(|failure| codes::ANSWER_TOO_OLD.refusal(failure.message))?;
        let malformed = || codes::ANSWER_UNVERIFIED.refusal("the verified response is malformed");
        read.proven().map(Relayed::Proven).ok_or_else(malformed)
    }

    /// Accepts a verified response, unless it is too old.
    fn accept(&self, answer: &LayeredAnswer) -> Result<Relayed, Refusal> {
        check_age(answer.assurance.time(), self.max_age_s)
            .map_err(|failure| codes::ANSWER_TOO_OLD.refusal(failure.message))?;
        let malformed = || codes::ANSWER_UNVERIFIED.refusal("the verified response is malformed");
        let LayeredAnswer { sent, response, .. } = answer;
        let receipt_headers = match &answer.assurance {
            Assurance::Proof(_) => {
                return answer.proven().map(Relayed::Proven).ok_or_else(malformed);
            }
            Assurance::Soft(_) if self.wait == Wait::Final => {
                let detail = "the response is only a promise; add proof=final to the signed Prefer";
                return Err(Refusal::new(504, NOT_FINAL, detail));
            }
            Assurance::Soft(soft) => {
                let epoch =
                    self.client.with_newest_policy(MembershipLine::epoch_of).unwrap_or_default();
                self.promises.remember(epoch, &soft.receipt.id, sent, response);
                vec![("quorate-verdict", "soft".to_owned()), ("quorate-soft", soft.receipt.value())]
            }
            Assurance::Final(_) => {
                let mut received = response.fields.iter();
                let (_, value) =
                    received.find(|(name, _)| name == "quorate-final").ok_or_else(malformed)?;
                vec![("quorate-verdict", "verified".to_owned()), ("quorate-final", value.clone())]
            }
        };
        let response = answer.covered().ok_or_else(malformed)?;
        Ok(Relayed::Sequenced(SequencerResponse { response, receipt_headers }))
    }

    /// Asks each sequencer once for a final receipt. Returns `None` while one has it pending.
    async fn final_receipt(
        &self,
        id: &str,
        exchanges: &[Arc<Exchange>],
    ) -> Result<Option<String>, Refusal> {
        let mut is_pending = false;
        let mut rejected = None;
        let mut refusal = codes::GATEWAYS_UNREACHABLE.refusal("no sequencer responds");
        for endpoint in self.health.endpoints() {
            let Ok(page) = self.client.fetch(endpoint, &format!("receipt/{id}")).await else {
                continue;
            };
            match page.status {
                200 => match self.check_final(endpoint, &page.body, exchanges).await {
                    Ok(text) => return Ok(Some(text)),
                    Err(error) => {
                        let gateway = endpoint.to_string();
                        let code = error.code();
                        tracing::warn!(gateway, code, id, "a final receipt did not verify");
                        rejected = Some(Refusal::new(502, code, format!("{endpoint}: {error}")));
                    }
                },
                202 => is_pending = true,
                404 if refusal.code == codes::GATEWAYS_REFUSED.name => {}
                404 => refusal = codes::NOT_FOUND.refusal("no sequencer knows this receipt"),
                status => {
                    let code = crate::http::unexpected(endpoint, &page).code;
                    let detail = format!("{endpoint}: status {status}, {}", known_code(&code));
                    refusal = codes::GATEWAYS_REFUSED.refusal(detail);
                }
            }
        }
        if is_pending { Ok(None) } else { Err(rejected.unwrap_or(refusal)) }
    }

    /// Checks that a final receipt proves every exchange that was promised under its id.
    async fn check_final(
        &self,
        from: &Endpoint,
        text: &[u8],
        exchanges: &[Arc<Exchange>],
    ) -> Result<String, ReceiptError> {
        let receipt = FinalReceipt::parse(&String::from_utf8_lossy(text))?;
        let since = exchanges.iter().map(|it| it.2).min().unwrap_or_default();
        let policy = self.client.policy_for_batch(from, &receipt.batch, since).await;
        for exchange in exchanges {
            let (sent, response, _) = &**exchange;
            let verify =
                |sent: &SentRequest| verify_final(&policy, &Strict, (sent, response), &receipt);
            verify(sent).map_err(|error| receipt_cause(error, sent, verify))?;
        }
        Ok(receipt.text())
    }

    /// Records failed attempts. A permanent refusal, or an entry below a read's floor, counts
    /// against a gateway only if another one answered. Otherwise a client could make all gateways
    /// appear to fail.
    fn record_failures(&self, failures: &[(Endpoint, LayeredError)], answered: bool) {
        let now = Instant::now();
        for (endpoint, error) in failures {
            let Some(outcome) = Outcome::from_error(error) else { continue };
            let may_be_provoked = outcome == Outcome::Refused && !error.is_passing()
                || error.code() == "index-differs";
            if may_be_provoked && !answered {
                self.health.count(endpoint, outcome);
            } else {
                self.health.record(endpoint, outcome, now);
            }
            let gateway = endpoint.to_string();
            let code = error.code();
            if outcome == Outcome::Unverified {
                tracing::warn!(gateway, code, %error, "a response did not verify");
            } else if code == NOT_LEADING {
                tracing::debug!(gateway, "a sequencer does not lead");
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

/// Drops the headers that a client's signature forbids, as the gateways would.
fn drop_forbidden_headers(request: &mut Request) {
    if let Some(signed) = request.signature.as_ref().and_then(complete_components) {
        request.fields.retain(|(name, value)| {
            name == READ
                || signed.contains(&name.as_str())
                || !Tolerance::default().is_essential(name, value)
        });
    }
}

/// An inline proof saves a round trip, but front ends refuse that of a large cluster. A link names
/// no group, so it suits only a single one. An aggregate must be asked for, because verifiers
/// behind the proxy may not read it.
fn short_proof_form(
    policy: &Policy,
    request: &Request,
    prefers_aggregate: bool,
) -> Option<&'static str> {
    let names = |text| request.fields.iter().any(|it| it.0 == "prefer" && it.1.contains(text));
    let is_asked = names("proof=aggregate") || prefers_aggregate && !names("proof=");
    if is_asked && aggregate::has_keys(policy) {
        return Some("proof=aggregate");
    }
    let is_whole = |it: &Policy| it.group().is_none_or(|it| it == GroupId::ROOT);
    policy
        .parts()
        .iter()
        .any(|it| is_whole(it) && it.witnesses().len() > 10)
        .then_some("proof=link")
}

/// Builds the request for the gateways. `Host` is the service's name, which every gateway accepts.
/// A signed `Prefer` has to stay as it is.
fn call(mut request: Request, authority: &str, wait: Wait, short_form: Option<&str>) -> Call {
    if request.signature.as_ref().is_some_and(|it| signs_header(it, "prefer")) {
        return Call::from_request(request, authority);
    }
    // The first `proof` preference wins.
    let given = request.fields.extract_if(.., |it| it.0 == "prefer").map(|it| it.1);
    let mut preferences: Vec<String> = match short_form {
        // Verifiers behind the proxy allow these only after the service's preferences.
        Some(form) => given.map(|it| service_preferences(&it)).chain([form.into()]).collect(),
        None => ["proof=inline".into()].into_iter().chain(given).collect(),
    };
    preferences.retain(|it| !it.is_empty());
    request.fields.push(("prefer".to_owned(), preferences.join(", ")));
    wait.apply(Call::from_request(request, authority))
}

/// Turns the errors from all gateways into one refusal. It never keeps a gateway's status, because
/// a client could mistake one Byzantine replica's 404 or 409 for the service's response.
fn refusal(failures: &[(Endpoint, LayeredError)]) -> Refusal {
    let last = |is: &dyn Fn(&LayeredError) -> bool| failures.iter().rfind(|(_, error)| is(error));
    if let Some((endpoint, error)) = last(&|error| error.code() == NOT_FINAL) {
        return Refusal::new(504, NOT_FINAL, format!("{endpoint}: {}", describe(error)));
    }
    let unanswered = |error: &LayeredError| Outcome::from_error(error) == Some(Outcome::Silent);
    // A standby always refuses, which says nothing about why the leader gave no response.
    let standby = |error: &LayeredError| error.code() == NOT_LEADING;
    let refused = |error: &LayeredError| {
        matches!(error, LayeredError::Send(SendError::Refused(_))) && !standby(error)
    };
    let by_priority = [
        (
            &codes::GATEWAYS_BUSY,
            last(&|error| {
                refused(error) && error.is_passing() && error.code() != "answered-before"
            }),
        ),
        (&codes::ANSWER_UNVERIFIED, last(&LayeredError::is_unverified)),
        (&codes::GATEWAYS_REFUSED, last(&refused)),
        (&codes::GATEWAYS_SILENT, last(&unanswered)),
        (&codes::GATEWAYS_BUSY, last(&standby)),
        (&codes::GATEWAYS_UNREACHABLE, failures.last()),
    ];
    let found = by_priority.into_iter().find_map(|(code, failure)| Some((code, failure?)));
    let Some((code, (endpoint, error))) = found else {
        return codes::GATEWAYS_UNREACHABLE.refusal("there was no time to ask a gateway");
    };
    code.refusal(format!("{endpoint}: {}", describe(error)))
}

/// Describes an error. Omits the text of a refusal, because a gateway can put anything there.
fn describe(error: &LayeredError) -> String {
    match error {
        LayeredError::Send(SendError::Refused(refused)) => {
            format!("status {}, {}", refused.status, known_code(&refused.code))
        }
        error if error.code() == "field-unbound" => {
            format!("{}: {error}; {}", error.code(), crate::tolerance::HINT)
        }
        error => format!("{}: {error}", error.code()),
    }
}

/// Returns a server's error code if this build knows it.
fn known_code(code: &str) -> &'static str {
    let of_sequencer = SEQUENCER_CODES.into_iter().find(|known| *known == code);
    codes::explain(code).map(|code| code.name).or(of_sequencer).unwrap_or("unknown code")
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
        let failures: Vec<_> =
            errors.into_iter().map(|error| (endpoint.clone(), error.into())).collect();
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
            (vec![connect(), refused(503, NOT_LEADING)], 503, "gateways-busy"),
            (vec![refused(413, "x"), refused(503, NOT_LEADING)], 502, "gateways-refused"),
            (vec![refused(504, NOT_FINAL), refused(503, NOT_LEADING)], 504, NOT_FINAL),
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
        let linking = call(request.clone(), "shop.example", Wait::Soft, Some("proof=link"));
        assert!(linking.fields.contains(&("prefer".into(), "proof=link".into())));
        let headers = call(request, "shop.example", Wait::Soft, None).fields;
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
