//! Keeps a write under one idempotency key, whatever proven errors a gateway shows.
//!
//! A proof shows that one copy of a request got this response. For a few of the replicas' own
//! errors, a gateway can submit an altered copy, show its error, and still have the request
//! executed. A caller that took such an error for the outcome would repeat the write.

use super::{Call, Client, now_s};
use crate::{
    answer::{Answer, Refused, SendError, Unsendable, header},
    key::idempotency_key,
    receipt::{LayeredAnswer, LayeredError},
    url::Endpoint,
};
use quorate_proof::{
    ReceivedResponse, SentRequest, Verdict,
    delivery::{RETRY_WITH_NEW_KEY, SILENT_DETAIL},
    idempotency,
    users::SIGNED_USER,
};
use quorate_types::Response;
use std::time::{Duration, Instant};

const KEY_REUSED: &str = "idempotency-key-reused";
const OUTSIDE_WINDOW: &str = "signature-outside-window";

/// How far a signature's time may be from the agreed time.
const WINDOW_S: u64 = 300;

/// The fewest keys that a read may try. With more gateways, each comes first once.
const KEYS_MIN: usize = 3;

/// How many further keys a request may try after full slots.
const KEYS_AFTER_FULL_SLOTS: usize = 3;

const BUSY_PAUSE_S: u32 = 1;

/// The proven errors that do not show a request's outcome.
const REFUSALS: [(u16, &str); 7] = [
    (401, OUTSIDE_WINDOW),
    (401, "signature-wrong"),
    (409, "answered-before"),
    (422, KEY_REUSED),
    (503, "forced-queue-full"),
    (503, "layer2-behind"),
    (503, "replay-table-full"),
];

/// Only layer 2 proves that a request was malformed.
const LAYER2_REFUSALS: [(u16, &str); 11] = [
    (400, "request-method"),
    (400, "request-path"),
    (400, "request-query"),
    (400, "field-uncovered"),
    (400, "field-repeated"),
    (400, "field-value"),
    (400, "key-form"),
    (400, "key-too-long"),
    (400, "key-too-short"),
    (414, "target-too-long"),
    (431, "fields-too-long"),
];

/// A request that got no acceptable response. It may have been executed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Unanswered<E> {
    /// The `Idempotency-Key` under which a retry is safe.
    pub key: String,
    /// The error of each attempt, in order. It is empty only if there was no server or no time.
    pub failures: Vec<(Endpoint, E)>,
}

/// Returns the code of a verified response that does not show its request's outcome.
pub(super) fn proven_refusal(
    sent: &SentRequest,
    response: &ReceivedResponse,
    has_layer2: bool,
) -> Option<&'static str> {
    let known = REFUSALS.iter().chain(LAYER2_REFUSALS.iter().filter(|_| has_layer2));
    let mut codes = known.filter(|it| it.0 == response.status).map(|it| it.1).peekable();
    codes.peek()?;
    if sent.method == "HEAD" {
        // There is no body to name the code. A service's own challenge is still its response.
        let is_problem = header(response, "content-type") == Some("application/problem+json");
        let challenge = header(response, "www-authenticate").filter(|it| *it != "Signature");
        let is_own = response.status == 409 || response.status == 401 && challenge.is_some();
        let code = codes.find(|code| *code == KEY_REUSED).unwrap_or("answer-unexpected");
        return (is_problem && !is_own).then_some(code);
    }
    let problem: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
    codes.find(|code| problem["code"] == *code)
}

/// Whether a verified response shows that its request was not executed, and its gateway asks for
/// another key. A false header can only repeat what had no effect.
pub(super) fn asks_for_new_key(sent: &SentRequest, response: &ReceivedResponse) -> bool {
    let (name, value) = RETRY_WITH_NEW_KEY;
    if response.status != 502 || header(response, name) != Some(value) {
        return false;
    }
    let silent = Response::problem(502, "copies-silent", SILENT_DETAIL).body;
    match sent.method.as_str() {
        "HEAD" => header(response, "content-length") == Some(&silent.len().to_string()),
        _ => response.body == silent,
    }
}

/// Whether a gateway has used the key for another request.
pub(super) fn is_spoiled(failures: &[(Endpoint, impl Clone + Into<LayeredError>)]) -> bool {
    has_code(failures, &["field-unbound", KEY_REUSED])
}

/// Whether the instances may still be executing the request of a failed attempt.
pub(super) fn may_be_running(failures: &[(Endpoint, impl Clone + Into<LayeredError>)]) -> bool {
    has_code(failures, &["timed-out", "certify-timeout", "request-running"])
}

fn has_code(failures: &[(Endpoint, impl Clone + Into<LayeredError>)], codes: &[&str]) -> bool {
    failures.iter().any(|(_endpoint, error)| codes.contains(&error.clone().into().code()))
}

/// A verified response, with a proof or with a receipt.
pub(super) trait Verified {
    type Error: From<SendError> + Clone + Into<LayeredError>;
    fn exchange(&self) -> (&Endpoint, &SentRequest, &ReceivedResponse, Option<&Verdict>);
    fn history(&mut self) -> (&mut Vec<(Endpoint, Self::Error)>, &mut Duration);
}

impl Verified for Answer {
    type Error = SendError;

    fn exchange(&self) -> (&Endpoint, &SentRequest, &ReceivedResponse, Option<&Verdict>) {
        (&self.endpoint, &self.sent, &self.response, Some(&self.verdict))
    }

    fn history(&mut self) -> (&mut Vec<(Endpoint, SendError)>, &mut Duration) {
        (&mut self.passed_over, &mut self.elapsed)
    }
}

impl Verified for LayeredAnswer {
    type Error = LayeredError;

    fn exchange(&self) -> (&Endpoint, &SentRequest, &ReceivedResponse, Option<&Verdict>) {
        (&self.endpoint, &self.sent, &self.response, self.assurance.verdict())
    }

    fn history(&mut self) -> (&mut Vec<(Endpoint, LayeredError)>, &mut Duration) {
        (&mut self.passed_over, &mut self.elapsed)
    }
}

/// What the next attempts of one call use.
struct Attempts {
    call: Call,
    endpoints: Vec<Endpoint>,
    /// The generated key; `None` until one is needed.
    generated: Option<String>,
    given: Option<String>,
    keys_left: usize,
    created_s: u64,
    has_signed_again: bool,
}

impl Attempts {
    fn new(call: Call, endpoints: &[Endpoint]) -> Self {
        let given = call.fields.iter().find(|it| it.0.eq_ignore_ascii_case(idempotency::HEADER));
        let given = given.map(|(_, value)| value.clone());
        let may_replace = given.is_none() && matches!(call.method.as_str(), "GET" | "HEAD");
        Self {
            call,
            endpoints: endpoints.to_vec(),
            generated: None,
            given,
            keys_left: if may_replace { endpoints.len().max(KEYS_MIN) - 1 } else { 0 },
            created_s: now_s(),
            has_signed_again: false,
        }
    }

    fn key(&self) -> String {
        self.given.clone().or_else(|| self.generated.clone()).unwrap_or_default()
    }

    fn prepare(&mut self, client: &Client) -> Result<SentRequest, Unsendable> {
        if self.given.is_none() && self.generated.is_none() {
            self.generated = Some(idempotency_key().map_err(Unsendable::Randomness)?);
        }
        let mut call = self.call.clone();
        call.fields.extend(self.generated.clone().map(|it| (idempotency::HEADER.to_owned(), it)));
        client.prepare_at(call, self.created_s)
    }

    /// Lets a read start again at the next server. Returns `false` if the key has to stay.
    fn replace_key(&mut self) -> bool {
        let Some(keys_left) = self.keys_left.checked_sub(1) else { return false };
        (self.keys_left, self.generated) = (keys_left, None);
        self.endpoints.rotate_left(1);
        true
    }

    /// Adopts the quorum's time, once, if the local clock explains why a signature was refused.
    fn correct_clock(&mut self, agreed_s: u64) -> bool {
        // A signature from the future becomes valid later, perhaps after its key was forgotten.
        // Every member has it, and could then repeat a person's write.
        let names_person =
            self.call.fields.iter().any(|(name, _)| name.eq_ignore_ascii_case(SIGNED_USER));
        if names_person && self.created_s > agreed_s {
            return false;
        }
        let is_wrong = !self.has_signed_again && agreed_s.abs_diff(self.created_s) > WINDOW_S;
        if is_wrong {
            (self.created_s, self.has_signed_again) = (agreed_s, true);
        }
        is_wrong
    }

    fn refusal(&self, code: &str, response: &ReceivedResponse) -> Refused {
        let detail = format!(
            "one copy of the request was refused, so its outcome is unknown; \
             its Idempotency-Key is {}",
            self.key()
        );
        let is_busy = matches!(code, "layer2-behind" | "replay-table-full");
        let (status, retry_after_s) = (response.status, is_busy.then_some(BUSY_PAUSE_S));
        Refused { status, code: code.to_owned(), detail, retry_after_s, response: response.clone() }
    }
}

/// Repeats `ask` until its response shows the request's outcome. `ask` gets a client with the
/// servers and the time that are left.
pub(super) async fn send<A: Verified, F>(
    client: &Client,
    endpoints: &[Endpoint],
    call: Call,
    ask: impl Fn(Client, SentRequest) -> F,
) -> Result<A, Unanswered<A::Error>>
where
    F: Future<Output = Result<A, Vec<(Endpoint, A::Error)>>>,
{
    let (start, mut attempts, mut failures) =
        (Instant::now(), Attempts::new(call, endpoints), Vec::new());
    let mut deadline = client.options.deadline;
    let may_change_key = attempts.given.is_none() && !client.has_layer2;
    let mut new_keys = 0..if may_change_key { KEYS_AFTER_FULL_SLOTS } else { 0 };
    while let Some(first) = attempts.endpoints.first().cloned() {
        let mut next = Client { endpoints: attempts.endpoints.clone(), ..client.clone() };
        next.options.deadline = deadline.saturating_sub(start.elapsed());
        if attempts.given.is_none() {
            next.tolerance = next.tolerance.accepting_first_answer(false);
        }
        let result = match attempts.prepare(client) {
            Ok(sent) => ask(next, sent).await,
            Err(error) => Err(vec![(first, SendError::from(error).into())]),
        };
        let mut answer = match result {
            Ok(answer) => answer,
            Err(errors) => {
                let is_spoiled = is_spoiled(&errors);
                let is_passing = errors.last().is_some_and(|it| it.1.clone().into().is_passing());
                failures.extend(errors);
                let pause = Duration::from_secs(BUSY_PAUSE_S.into());
                let has_time = start.elapsed() + pause < client.follow_up_time;
                if is_passing && has_time && may_be_running(&failures) {
                    deadline = client.follow_up_time.min(start.elapsed() + client.options.deadline);
                    tokio::time::sleep(pause).await;
                    continue;
                }
                if is_spoiled && attempts.replace_key() { continue } else { break }
            }
        };
        failures.append(answer.history().0);
        let (endpoint, sent, response, verdict) = answer.exchange();
        if asks_for_new_key(sent, response) && new_keys.next().is_some() {
            attempts.generated = None;
            deadline = start.elapsed() + client.options.deadline;
            continue;
        }
        let code = proven_refusal(sent, response, client.has_layer2);
        let Some(code) = code.filter(|it| *it != KEY_REUSED || attempts.given.is_none()) else {
            let (passed_over, elapsed) = answer.history();
            (*passed_over, *elapsed) = (failures, start.elapsed());
            return Ok(answer);
        };
        let agreed_s = verdict.map_or(attempts.created_s, |it| it.facts.time.seconds());
        if code == OUTSIDE_WINDOW && client.signer.is_some() && attempts.correct_clock(agreed_s) {
            continue;
        }
        let refused = attempts.refusal(code, response);
        let pause = refused.retry_after_s.map(|it| Duration::from_secs(it.into()));
        failures.push((endpoint.clone(), SendError::Refused(Box::new(refused)).into()));
        if let Some(pause) = pause.filter(|it| start.elapsed() + *it < deadline) {
            attempts.endpoints.rotate_left(1);
            tokio::time::sleep(pause).await;
        } else if !attempts.replace_key() {
            // With layer 2, the leader has answered, and its standby would only cost time.
            let has_failed = |it: &Endpoint| failures.iter().any(|(failed, _)| failed == it);
            attempts.endpoints.retain(|it| !client.has_layer2 && !has_failed(it));
        }
    }
    Err(Unanswered { key: attempts.key(), failures })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_persons_request_is_signed_again_only_if_the_first_signature_can_never_become_valid() {
        for (header, clock_s, expected) in
            [("Signed-User", 1_000, true), ("Signed-User", 3_000, false), ("Accept", 3_000, true)]
        {
            let call = Call { fields: vec![(header.into(), "ana".into())], ..Call::get("/", "?") };
            let mut attempts = Attempts { created_s: clock_s, ..Attempts::new(call, &[]) };
            assert_eq!(attempts.correct_clock(2_000), expected, "{header} {clock_s}");
        }
    }
}
