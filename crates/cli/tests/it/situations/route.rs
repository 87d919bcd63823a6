//! How a client reaches the service of each mode, and verifies the responses.

use crate::kill_loop::load::{Acknowledged, push};
use quorate_client::{
    Call, Client, Endpoint, Options, SendError, TransportError, idempotency_key, plain,
};
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Strict,
    receipt::{FinalReceipt, SoftReceipt, final_receipt, verify_final, verify_soft},
};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::sleep;

/// The timeout of the first attempt at a gateway. Each round of attempts doubles it, so that a slow
/// machine responds eventually.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(120);

/// The pause between two rounds of attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// The servers that clients send their requests to.
pub(crate) enum Servers {
    Replicas(Arc<Policy>, Vec<Endpoint>),
    Sequencers(Arc<Policy>, Vec<Endpoint>),
    ClientSide(Endpoint),
}

/// The outcome of a request.
pub(crate) enum Outcome {
    /// The service responded, and the response verified.
    Answered(Acknowledged),
    /// A no-agreement error, with its body.
    NotAgreed(Vec<u8>),
    /// The request reached no server.
    NotSent,
    /// It failed in a mode without idempotency keys, and may have been executed.
    Unknown,
}

/// The route to the service, with a record of all errors on it.
pub(crate) struct Route {
    pub(crate) servers: Servers,
    /// The codes of all refusals, each with its last detail.
    pub(crate) refusals: Mutex<BTreeMap<String, String>>,
    /// Responses that no client may ever see.
    pub(crate) violations: Mutex<Vec<String>>,
    /// How many attempts got no response.
    pub(crate) failures: AtomicU64,
}

impl Route {
    pub(crate) fn new(servers: Servers) -> Self {
        let (refusals, violations, failures) = Default::default();
        Self { servers, refusals, violations, failures }
    }

    /// Sends a request, starting with gateway number `first`. If idempotency keys make it safe, it
    /// retries until there is a response. The caller must enforce a timeout.
    pub(crate) async fn send(&self, first: usize, sent: &SentRequest) -> Outcome {
        // Gateways allow one more second per MiB.
        let mut attempt = ATTEMPT_TIMEOUT + Duration::from_secs(4 * (sent.body.len() as u64 >> 20));
        loop {
            let outcome = match &self.servers {
                Servers::Replicas(policy, all) => {
                    self.send_to_replicas(policy, rotated(all, first), sent, attempt).await
                }
                Servers::Sequencers(policy, all) => {
                    self.send_to_sequencers(policy, rotated(all, first), sent, attempt).await
                }
                Servers::ClientSide(endpoint) => {
                    Some(self.send_to_client_side(endpoint, sent).await)
                }
            };
            if let Some(outcome) = outcome {
                return outcome;
            }
            attempt = ATTEMPT_TIMEOUT_MAX.min(attempt * 2);
            sleep(PAUSE).await;
        }
    }

    async fn send_to_replicas(
        &self,
        policy: &Arc<Policy>,
        gateways: Vec<Endpoint>,
        sent: &SentRequest,
        attempt: Duration,
    ) -> Option<Outcome> {
        let options = Options { attempt, deadline: attempt * 4, ..Options::default() };
        let client = Client::new(policy.clone(), gateways.clone(), options);
        let client = client.allowing_per_mebibyte(Duration::from_secs(4));
        let (response, errors) = match client.ask(&gateways, sent.clone()).await {
            Ok(response) => (Some(Acknowledged::from(response.clone())), response.passed_over),
            Err(errors) => (None, errors),
        };
        for (gateway, error) in errors {
            self.failures.fetch_add(1, Relaxed);
            match error {
                SendError::Refused(refused) => self.record_refusal(&refused.response),
                SendError::Transport(_) => {}
                error => push(&self.violations, format!("{gateway}: {error}")),
            }
        }
        response.map(|response| match response.status {
            502 => self.record_no_agreement(&response.body),
            _ => Outcome::Answered(response),
        })
    }

    /// Sends a request to the sequencers. A pair's soft receipt counts immediately. One from a
    /// single sequencer may become void, so the client then waits for the final receipt.
    async fn send_to_sequencers(
        &self,
        policy: &Policy,
        sequencers: Vec<Endpoint>,
        sent: &SentRequest,
        attempt: Duration,
    ) -> Option<Outcome> {
        for sequencer in &sequencers {
            let mut call = call_of(sent);
            for waits in [false, true] {
                call.fields.extend(waits.then(|| ("prefer".to_owned(), "wait=final".to_owned())));
                let response = plain(sequencer, call.clone(), attempt).await.ok();
                // After a restart, a sequencer has no responses from before its checkpoint.
                let is_forgotten = response.as_ref().is_some_and(|it| it.status == 410);
                let response = self.unless_refused(response);
                if is_forgotten {
                    return Some(Outcome::Unknown);
                }
                let Some(response) = response else { break };
                if response.status == 502 {
                    return Some(self.record_no_agreement(&response.body));
                }
                match verify_receipts(policy, sent, &response) {
                    Ok((receipt, true)) => {
                        let (index, salt) = (receipt.place, receipt.salt.0);
                        return Some(Outcome::Answered(acknowledged(sent, response, index, salt)));
                    }
                    Ok((_, false)) => {}
                    Err(error) => push(&self.violations, format!("{sequencer}: {error}")),
                }
            }
        }
        None
    }

    /// Returns the response, unless it is missing or a refusal.
    fn unless_refused(&self, response: Option<ReceivedResponse>) -> Option<ReceivedResponse> {
        let is_answer = |it: &ReceivedResponse| {
            it.status == 502 || header(&it.fields, "quorate-soft").is_some()
        };
        if response.as_ref().is_some_and(is_answer) {
            return response;
        }
        self.failures.fetch_add(1, Relaxed);
        self.record_refusal(&response?);
        None
    }

    /// Waits for the final receipt of a response that a pair of sequencers promised.
    pub(crate) async fn settle(&self, answer: &Acknowledged) {
        let Servers::Sequencers(policy, sequencers) = &self.servers else { return };
        let Acknowledged { sent, status, headers, body, .. } = answer.clone();
        if header(&headers, "quorate-final").is_some() {
            return;
        }
        let soft = SoftReceipt::parse(header(&headers, "quorate-soft").unwrap()).unwrap();
        let response = ReceivedResponse { status, fields: headers, body };
        let page = Call::get(format!("/.well-known/quorate/receipt/{}", soft.id), "?");
        for sequencer in sequencers.iter().cycle() {
            match plain(sequencer, page.clone(), ATTEMPT_TIMEOUT).await {
                Ok(page) if page.status == 200 => {
                    let receipt = FinalReceipt::parse(&String::from_utf8_lossy(&page.body));
                    let exchange = (&sent, &response);
                    let verdict_result =
                        receipt.and_then(|it| verify_final(policy, &Strict, exchange, &it));
                    if !verdict_result.as_ref().is_ok_and(|verdict| verdict.place == soft.place) {
                        push(
                            &self.violations,
                            format!("the promise {soft:?} was broken: {verdict_result:?}"),
                        );
                    }
                    return;
                }
                // The replicas' instances did not confirm it, which is allowed for a program.
                Ok(page) if page.status == 502 => {
                    return drop(self.record_no_agreement(&page.body));
                }
                Ok(page) if page.status != 202 => self.record_problem(&page.body),
                _ => {}
            }
            sleep(PAUSE / 2).await;
        }
    }

    async fn send_to_client_side(&self, endpoint: &Endpoint, sent: &SentRequest) -> Outcome {
        let outcome = match plain(endpoint, call_of(sent), ATTEMPT_TIMEOUT_MAX).await {
            Ok(response) if response.status < 500 && is_agreed(&response) => {
                return Outcome::Answered(acknowledged(sent, response, 0, [0; 16]));
            }
            Ok(response) => {
                // If the instances agree on an error, it comes from the program itself.
                if !is_agreed(&response) {
                    self.record_refusal(&response);
                }
                Outcome::Unknown
            }
            Err(TransportError::Connect(_)) => Outcome::NotSent,
            Err(_) => Outcome::Unknown,
        };
        self.failures.fetch_add(1, Relaxed);
        sleep(PAUSE).await;
        outcome
    }

    fn record_no_agreement(&self, body: &[u8]) -> Outcome {
        self.record_problem(body);
        Outcome::NotAgreed(body.to_vec())
    }

    /// Records a refusal. A valid request may only be refused temporarily, or by a replica that no
    /// longer has its first response.
    fn record_refusal(&self, response: &ReceivedResponse) {
        if !matches!(response.status, 408 | 409 | 410 | 429 | 502 | 503 | 504) {
            let body = String::from_utf8_lossy(&response.body);
            push(&self.violations, format!("refused permanently: {} {body}", response.status));
        }
        self.record_problem(&response.body);
    }

    fn record_problem(&self, body: &[u8]) {
        let problem: Value = serde_json::from_slice(body).unwrap_or_default();
        match (problem["code"].as_str(), problem["detail"].as_str()) {
            (Some(code), Some(detail)) if !detail.is_empty() => {
                self.refusals.lock().unwrap().insert(code.to_owned(), detail.to_owned());
            }
            _ => push(
                &self.violations,
                format!("a refusal has no code or detail: {}", String::from_utf8_lossy(body)),
            ),
        }
    }
}

/// Adds a new idempotency key to a request.
pub(crate) fn keyed(call: Call) -> SentRequest {
    let Call { method, path, query, fields: mut headers, body } = call;
    headers.push(("idempotency-key".to_owned(), idempotency_key().unwrap()));
    SentRequest { method, path, query, fields: headers, body }
}

pub(crate) fn header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

/// Verifies a sequencer's response. Returns its soft receipt, and whether a pair or the quorum
/// signed it.
fn verify_receipts(
    policy: &Policy,
    sent: &SentRequest,
    response: &ReceivedResponse,
) -> Result<(SoftReceipt, bool), quorate_proof::receipt::ReceiptError> {
    let soft = verify_soft(policy, &Strict, sent, response)?.receipt;
    let proven = final_receipt(response)?;
    let proven = proven.map(|it| verify_final(policy, &Strict, (sent, response), &it));
    let is_durable = proven.transpose()?.is_some() || soft.second.is_some();
    Ok((soft, is_durable))
}

fn is_agreed(response: &ReceivedResponse) -> bool {
    header(&response.fields, "quorate-agreed").is_some_and(|voters| voters.split(' ').count() >= 2)
}

fn acknowledged(
    sent: &SentRequest,
    ReceivedResponse { status, fields: headers, body }: ReceivedResponse,
    index: u64,
    salt: [u8; 16],
) -> Acknowledged {
    Acknowledged { sent: sent.clone(), index, salt, status, headers, body }
}

fn call_of(sent: &SentRequest) -> Call {
    let SentRequest { method, path, query, fields: headers, body } = sent.clone();
    Call { method, path, query, fields: headers, body }
}

fn rotated(all: &[Endpoint], first: usize) -> Vec<Endpoint> {
    let mut all = all.to_vec();
    let first = first % all.len();
    all.rotate_left(first);
    all
}
