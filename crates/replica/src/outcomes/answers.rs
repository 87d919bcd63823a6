//! Decides which answers of a service instance are acceptable, and which errors replace others.
//!
//! The rules read only the request and the answer, so equal answers stay equal at all replicas.

use crate::{
    epochs::approval,
    mail,
    outcomes::{acceptance, deploy, outcome::Agreed},
    pipeline::execute::{ExecutionRules, key_reused, replay_table_full, signature_outside_window},
    ticks,
};
use borsh::BorshSerialize as _;
use quorate_proof::{
    BodyDigests, ChainRules, delivery::SILENT_DETAIL, passing::FIRST_ANSWER, response_content,
};
use quorate_types::{Call, Digest, Exchange, Request, Response, Sha256};
use std::sync::LazyLock;

/// The most bytes of answers in one slot. They are persisted with the outcome report in one record
/// of the write-ahead log, which holds at most 96 MiB.
#[must_use]
pub fn slot_bytes_max(chain: ChainRules) -> usize {
    match chain {
        ChainRules::V1 => 8 << 20,
        // The answer that crosses the lower limit is kept.
        ChainRules::V2 => SLOT_BYTES_FULL + (32 << 20),
    }
}

/// Once a slot's answers have more bytes, its further calls are withheld. With a layer 2, which
/// cannot repeat them, their answers are replaced instead.
pub const SLOT_BYTES_FULL: usize = 48 << 20;

/// The digest by which replicas agree on an answer and fetch it.
pub(crate) fn digest(answer: &Response) -> Digest {
    let mut hash = Sha256::default();
    hash.update(b"quorate-copy-answer/1");
    // Writing into a hash never fails.
    let _ = answer.serialize(&mut hash);
    hash.finish()
}

/// Reduces an instance's answer to what a proof covers. Returns a 502 if no proof can cover it.
#[must_use]
pub fn admit(rules: &ExecutionRules, request: &Request, mut answer: Response) -> Response {
    answer.fields.retain(|(name, _)| !name.eq_ignore_ascii_case(FIRST_ANSWER));
    let mut answer = rules.headers().response(request, answer);
    if response_content(&request.method, &answer).is_empty() {
        answer.body.clear();
    }
    if answer.body.len() > rules.body_max {
        return TOO_LARGE.covered(rules, request);
    }
    let base =
        rules.headers().hashed_base(&rules.authority, request, &answer, BodyDigests::UNHASHED);
    if base.is_err() || is_reserved(request, &answer) {
        return UNCOVERABLE.covered(rules, request);
    }
    answer
}

/// Admits an instance's answers to a slot's calls, and applies their common size limit.
pub(crate) fn admitted(
    rules: &ExecutionRules,
    calls: &[Call],
    answers: Vec<Option<Response>>,
) -> Vec<Option<Response>> {
    let mut bytes = 0_usize;
    let mut answers = answers.into_iter();
    let one = |call: &Call| {
        let request = &call.request;
        let given = answers.next().flatten();
        if let Some(recorded) = acceptance::recorded(request) {
            return Some(admit(rules, request, recorded));
        }
        let answer = admit(rules, request, given?);
        bytes = bytes.saturating_add(answer.body.len());
        let fits = bytes <= slot_bytes_max(rules.version);
        Some(if fits { answer } else { TOO_LARGE.covered(rules, request) })
    };
    calls.iter().map(one).collect()
}

/// The error for a call without an agreed answer.
pub(crate) fn no_agreement_error(
    rules: &ExecutionRules,
    request: &Request,
    agreed: Agreed,
) -> Option<Response> {
    match agreed {
        Agreed::Answer(_) => None,
        Agreed::Disagree => Some(DISAGREE.covered(rules, request)),
        Agreed::Silent => Some(SILENT.covered(rules, request)),
    }
}

/// Returns an instance's admitted answer if it differs from the logged one. A logged error for
/// disagreement or for too many bytes says nothing about the instance, so it never differs.
#[must_use]
pub fn differing_answer(
    rules: &ExecutionRules,
    answer: Response,
    recorded: &Exchange,
) -> Option<Response> {
    let uninformative = [DISAGREE, TOO_LARGE].map(|it| it.covered(rules, &recorded.request));
    let answer = admit(rules, &recorded.request, answer);
    (answer != recorded.response && !uninformative.contains(&recorded.response)).then_some(answer)
}

/// Whether the service instances executed this exchange's request. A replay must pass exactly these
/// requests to an instance.
#[must_use]
pub fn was_called(chain: ChainRules, exchange: &Exchange) -> bool {
    if deploy::is_deployment(chain, &exchange.request)
        || acceptance::is_recorded(exchange)
        || mail::is_recorded(exchange)
        || approval::is_own_answer(exchange)
        || ticks::is_early(exchange)
    {
        return false;
    }
    let answer = &exchange.response;
    let problem = answer.field("content-type") == Some("application/problem+json");
    if answer.field(FIRST_ANSWER).is_some() {
        return false;
    }
    let mut not_executed = RESERVED.iter().take(NOT_EXECUTED);
    !(problem && not_executed.any(|own| equals_error(&exchange.request, answer, own)))
}

/// Whether the response to a new request claims that it repeats another, or that the replicas
/// refused the request. [`admit`] lets no instance claim that, but early releases of rules V1 did.
pub(crate) fn hides_call(chain: ChainRules, exchange: &Exchange) -> bool {
    let is_honest = is_unanswered(&exchange.response)
        || acceptance::is_recorded(exchange)
        || mail::is_recorded(exchange)
        || approval::is_own_answer(exchange)
        || ticks::is_early(exchange);
    chain >= ChainRules::V2 && !is_honest && !was_called(chain, exchange)
}

/// Whether a logged answer says that too few instances answered.
#[must_use]
pub fn is_unanswered(answer: &Response) -> bool {
    // The answer to a `HEAD` keeps only the length of its body.
    let length = || answer.field("content-length").and_then(|length| length.parse().ok());
    let [silent, ..] = &*RESERVED;
    answer.status == silent.status
        && (answer.body == silent.body
            || answer.body.is_empty() && length() == Some(silent.body.len()))
}

/// Whether an answer equals one of the errors that only the replicas may give.
#[must_use]
pub fn is_reserved(request: &Request, answer: &Response) -> bool {
    RESERVED.iter().any(|own| equals_error(request, answer, own))
}

/// The errors that only the replicas may give. They are built once, because every answer is
/// compared with them.
static RESERVED: LazyLock<[Response; 7]> = LazyLock::new(|| {
    let [disagree, silent, too_large, uncoverable] =
        [DISAGREE, SILENT, TOO_LARGE, UNCOVERABLE].map(Substitute::problem);
    let key = key_reused();
    let signature = signature_outside_window();
    let table = replay_table_full();
    [silent, key, signature, table, disagree, too_large, uncoverable]
});

/// This many errors at the start of [`RESERVED`] mean that no instance executed the request.
const NOT_EXECUTED: usize = 4;

/// Whether an answer equals one of the replicas' errors. For `HEAD`, only its length is left.
pub(crate) fn equals_error(request: &Request, answer: &Response, own: &Response) -> bool {
    let length = || answer.field("content-length").and_then(|length| length.parse().ok());
    let equal = answer.body == own.body
        || request.method == "HEAD" && answer.body.is_empty() && length() == Some(own.body.len());
    answer.status == own.status && equal
}

/// A 502 that is recorded instead of an instance's answer.
#[derive(Clone, Copy)]
struct Substitute {
    code: &'static str,
    detail: &'static str,
}

impl Substitute {
    fn problem(self) -> Response {
        Response::problem(502, self.code, self.detail)
    }

    /// The error as the log holds it.
    fn covered(self, rules: &ExecutionRules, request: &Request) -> Response {
        rules.headers().response(request, self.problem())
    }
}

const DISAGREE: Substitute = Substitute {
    code: "copies-disagree",
    detail: "the service's instances executed the request, and too few of them gave the same \
             answer",
};

const SILENT: Substitute = Substitute { code: "copies-silent", detail: SILENT_DETAIL };

const TOO_LARGE: Substitute =
    Substitute { code: "copy-too-large", detail: "the service gave a longer answer than is taken" };

const UNCOVERABLE: Substitute = Substitute {
    code: "copy-uncoverable",
    detail: "the service gave an answer that no proof can cover",
};
