//! What an answer of an instance may be, and the answers that stand in for one.
//!
//! Everything here follows from the request and the answer alone, so that equal answers stay equal
//! at all replicas.

use crate::{
    outcomes::{acceptance, deploy, outcome::Agreed},
    pipeline::execute::{Rules, key_reused, replay_table_full, signature_outside_window},
};
use borsh::BorshSerialize as _;
use quorate_proof::{ChainRules, passing::FIRST_ANSWER, response_content};
use quorate_types::{Call, Digest, Exchange, Request, Response};
use sha2::{Digest as _, Sha256};
use std::sync::LazyLock;

/// Bytes of answers to the calls of one slot, at most. They are kept durably with the report, in
/// one record of the write-ahead log, which has 64 MiB at most.
#[must_use]
pub fn slot_bytes_max(chain: ChainRules) -> usize {
    match chain {
        ChainRules::V1 => 8 << 20,
        ChainRules::V2 => 48 << 20,
    }
}

/// The name of an answer, under which it is agreed on and fetched.
pub(crate) fn digest(answer: &Response) -> Digest {
    let mut hash = Sha256::new().chain_update(b"quorate-copy-answer/1");
    // Writing into a hash never fails.
    let _ = answer.serialize(&mut hash);
    Digest(hash.finalize().into())
}

/// What one answer of an instance comes to: its covered part, or a 502 of its own where no proof
/// could cover it.
#[must_use]
pub fn admit(rules: &Rules, request: &Request, answer: Response) -> Response {
    let mut answer = answer;
    answer.fields.retain(|(name, _)| !name.eq_ignore_ascii_case(FIRST_ANSWER));
    let mut answer = rules.headers().response(request, answer);
    if response_content(&request.method, &answer).is_empty() {
        answer.body.clear();
    }
    if answer.body.len() > rules.body_max {
        return TOO_LARGE.covered(rules, request);
    }
    // Whatever the content is, its digest has one length; to hash a long one takes a while.
    let body = std::mem::take(&mut answer.body);
    let base = rules.headers().base(&rules.authority, request, &answer);
    answer.body = body;
    if base.is_err() || is_reserved(request, &answer) {
        return UNCOVERABLE.covered(rules, request);
    }
    answer
}

/// What an instance's answers to a slot's calls come to, which are bounded together.
pub(crate) fn admitted(
    rules: &Rules,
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
        Some(if bytes > slot_bytes_max(rules.version) {
            TOO_LARGE.covered(rules, request)
        } else {
            answer
        })
    };
    calls.iter().map(one).collect()
}

/// The answer to a call that is void.
pub(crate) fn no_agreement_error(
    rules: &Rules,
    request: &Request,
    agreed: Agreed,
) -> Option<Response> {
    match agreed {
        Agreed::Answer(_) => None,
        Agreed::Disagree => Some(DISAGREE.covered(rules, request)),
        Agreed::Silent => Some(SILENT.covered(rules, request)),
    }
}

/// What an instance's answer comes to where the log says something else of the request; `None`
/// where the instance did as is recorded. Nothing can be told of an answer of several of which none
/// was agreed on, nor of one that was too long together with those beside it in its slot.
#[must_use]
pub fn departure(rules: &Rules, answer: Response, recorded: &Exchange) -> Option<Response> {
    let uninformative = [DISAGREE, TOO_LARGE].map(|it| it.covered(rules, &recorded.request));
    let answer = admit(rules, &recorded.request, answer);
    (answer != recorded.response && !uninformative.contains(&recorded.response)).then_some(answer)
}

/// Whether the instances of a service executed a request to come to this answer. Who feeds an
/// instance from the log gives it these requests and no others.
#[must_use]
pub fn was_called(chain: ChainRules, exchange: &Exchange) -> bool {
    if deploy::is_deployment(chain, &exchange.request) || acceptance::is_recorded(exchange) {
        return false;
    }
    let answer = &exchange.response;
    let problem = answer.field("content-type") == Some("application/problem+json");
    if answer.field(FIRST_ANSWER).is_some() {
        return false;
    }
    !(problem && RESERVED.not_executed().any(|own| equals_error(&exchange.request, answer, own)))
}

/// Whether an answer of the log says that too few instances answered.
#[must_use]
pub fn is_unanswered(answer: &Response) -> bool {
    // The answer to a `HEAD` keeps only the length of its body.
    let length = || answer.field("content-length").and_then(|length| length.parse().ok());
    let silent = RESERVED.silent();
    answer.status == silent.status
        && (answer.body == silent.body
            || answer.body.is_empty() && length() == Some(silent.body.len()))
}

/// Whether an answer pretends to be one that no instance gives.
pub(crate) fn is_reserved(request: &Request, answer: &Response) -> bool {
    RESERVED.0.iter().any(|own| equals_error(request, answer, own))
}

/// The answers that no instance gives, made once: every answer is held against them. Instances are
/// not called for the first ones.
struct Reserved([Response; 7]);

static RESERVED: LazyLock<Reserved> = LazyLock::new(|| {
    let [disagree, silent, too_large, uncoverable] =
        [DISAGREE, SILENT, TOO_LARGE, UNCOVERABLE].map(Substitute::problem);
    let (key, signature, table) = (key_reused(), signature_outside_window(), replay_table_full());
    Reserved([key, signature, table, silent, disagree, too_large, uncoverable])
});

impl Reserved {
    fn silent(&self) -> &Response {
        &self.0[3]
    }

    fn not_executed(&self) -> impl Iterator<Item = &Response> {
        self.0.iter().take(4)
    }
}

/// Whether an answer to a request says what one of the order's own says. To a `HEAD` only the
/// length of it is left.
pub(crate) fn equals_error(request: &Request, answer: &Response, own: &Response) -> bool {
    let length = || answer.field("content-length").and_then(|length| length.parse().ok());
    let equal = answer.body == own.body
        || request.method == "HEAD" && answer.body.is_empty() && length() == Some(own.body.len());
    answer.status == own.status && equal
}

/// A 502 that is recorded where no instance's answer can be.
#[derive(Clone, Copy)]
struct Substitute {
    code: &'static str,
    detail: &'static str,
}

impl Substitute {
    fn problem(self) -> Response {
        Response::problem(502, self.code, self.detail)
    }

    /// As it stands in the log.
    fn covered(self, rules: &Rules, request: &Request) -> Response {
        rules.headers().response(request, self.problem())
    }
}

const DISAGREE: Substitute = Substitute {
    code: "copies-disagree",
    detail: "the service's instances executed the request, and too few of them gave the same \
             answer",
};

const SILENT: Substitute = Substitute {
    code: "copies-silent",
    detail: "too few of the service's instances answered; the request counts as not executed",
};

const TOO_LARGE: Substitute =
    Substitute { code: "copy-too-large", detail: "the service gave a longer answer than is taken" };

const UNCOVERABLE: Substitute = Substitute {
    code: "copy-uncoverable",
    detail: "the service gave an answer that no proof can cover",
};
