//! Checks that a verified response answers the request as it was sent.
//!
//! [`verify`](crate::verify()) shows that the headers of a request reached the service. It allows
//! others, because a saved request may be incomplete. A client knows all that it sent. So it also
//! refuses a header that somebody added, and a response that was first given to a request with
//! other credentials. Only *incidental* headers may differ, and services must not trust those.

use crate::{
    chain_rules::ChainRules,
    coverage::{Coverage, REQUEST_FIELDS},
    passing::{BOUND, Bindings, FIRST_ANSWER, passing_headers, request_header_passes},
    policy::Policy,
    receipt::{SoftReceipt, final_receipt},
    request_rules::SIGNER,
    text::trimmed,
    verify::{
        ReceivedResponse, SentRequest, VerifyError, header_values, parse_facts, single_header,
    },
};
use quorate_types::Salt;
use std::collections::{BTreeMap, BTreeSet};

/// The headers that proxies and libraries add, or change between attempts. The
/// [request rules](crate::request_rules) use this list, so it must not change.
pub const INCIDENTAL: &[&str] = &[
    "forwarded",
    "forward-nonce-*",
    "user-agent",
    "x-request-id",
    "x-correlation-id",
    "x-amzn-trace-id",
    "x-cloud-trace-context",
    "x-b3-*",
    "cf-ray",
    "cf-visitor",
    "cf-connecting-ip",
    "cf-ipcountry",
    "x-envoy-expected-rq-timeout-ms",
    "*-retry-count",
    "*-attempt-count",
    "x-unique-id",
    "x-original-to",
];

/// What clients and the proxy add to `Prefer`, in this order.
const PROOF_FORMS: [&str; 6] =
    ["", "proof=inline", "proof=aggregate", "proof=certificate", "proof=link", "proof=none"];
const FINAL_FORMS: [&str; 4] = ["", "proof=final, wait=final", "proof=final", "wait=final"];

/// How the executed request may differ from the one that was sent.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Tolerance {
    incidental: Vec<String>,
    accepts_first_answer: bool,
}

impl Tolerance {
    /// Adds a header name to [`INCIDENTAL`]. Each `*` in it matches any text.
    #[must_use]
    pub fn with_incidental(mut self, pattern: &str) -> Self {
        self.incidental.push(pattern.to_ascii_lowercase());
        self
    }

    /// Accepts the response that a request with the same key and other credentials got.
    #[must_use]
    pub fn accepting_first_answer(self, accepts_first_answer: bool) -> Self {
        Self { accepts_first_answer, ..self }
    }

    pub(crate) fn is_incidental(&self, name: &str) -> bool {
        let given = self.incidental.iter().map(String::as_str);
        !REQUEST_FIELDS.contains(&name)
            && INCIDENTAL.iter().copied().chain(given).any(|it| matches_pattern(it, name))
    }

    /// Whether a header has to reach the service unchanged. `name` must be in lower case.
    #[must_use]
    pub fn is_essential(&self, name: &str, value: &str) -> bool {
        request_header_passes(name) && !self.is_incidental(name) && !is_for_gateway(name, value)
    }

    /// Returns the headers that a client signs, joined and sorted by name.
    #[must_use]
    pub fn headers_to_sign(&self, chain: ChainRules, sent: &SentRequest) -> Vec<(String, String)> {
        let passes = |name: &str| chain >= ChainRules::V2 || REQUEST_FIELDS.contains(&name);
        let headers = passing_headers(&sent.fields);
        headers.filter(|(name, value)| passes(name) && self.is_essential(name, value)).collect()
    }

    /// Returns the request without the incidental headers that did not arrive unchanged, so that
    /// the response can verify. Returns `None` if there are none.
    #[must_use]
    pub fn as_executed(
        &self,
        sent: &SentRequest,
        response: &ReceivedResponse,
        salt: &Salt,
    ) -> Option<SentRequest> {
        let Comparison { mut extra, bound, .. } = Comparison::new(sent, response, salt).ok()?;
        extra.retain(|name, value| self.is_incidental(name) && !bound.has(name, Some(value)));
        let mut executed = (!extra.is_empty()).then(|| sent.clone())?;
        executed.fields.retain(|(name, _)| !extra.contains_key(&name.to_ascii_lowercase()));
        Some(executed)
    }
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(first) = parts.next() else {
        return pattern == name;
    };
    let Some(last) = parts.next_back() else {
        return pattern == name;
    };
    let middle = name.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    middle.and_then(|it| parts.try_fold(it, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

/// The extra headers that a client sent, and those that the service saw.
struct Comparison<'a> {
    extra: BTreeMap<String, String>,
    bound: Bindings<'a>,
    is_repeated: bool,
}

impl<'a> Comparison<'a> {
    fn new(
        sent: &SentRequest,
        response: &'a ReceivedResponse,
        salt: &'a Salt,
    ) -> Result<Self, VerifyError> {
        let coverage = single_header(&response.fields, "quorate-covers")?;
        let coverage = coverage.map(Coverage::parse).transpose()?.unwrap_or_default();
        let is_covered = |name: &str| coverage.response_fields().any(|it| it == name);
        // A second line would hide its digests from this check.
        let bound = if is_covered(BOUND) { single_header(&response.fields, BOUND)? } else { None };
        let is_extra = |name: &str| coverage.request_fields().all(|it| it != name);
        Ok(Self {
            extra: passing_headers(&sent.fields).filter(|(name, _)| is_extra(name)).collect(),
            bound: Bindings::parse(bound, salt),
            is_repeated: is_covered(FIRST_ANSWER)
                && header_values(&response.fields, FIRST_ANSWER).next().is_some(),
        })
    }

    fn is_unchanged(&self, name: &str) -> bool {
        let value = self.extra.get(name).map(String::as_str);
        self.bound.has(name, value) || name == "prefer" && self.has_prefer(value.unwrap_or(""))
    }

    /// Whether `Prefer` differs only by what the proxy or an earlier attempt may have added.
    fn has_prefer(&self, sent: &str) -> bool {
        let core = service_preferences(sent);
        let starts = [["", sent], ["", &core], ["proof=inline", sent], ["proof=inline", &core]];
        let ends = PROOF_FORMS.iter().flat_map(|proof| FINAL_FORMS.map(|last| [*proof, last]));
        let mut forms = ends.flat_map(|end| starts.map(|start| [start, end].concat()));
        core.is_empty() && self.bound.has("prefer", None)
            || forms.any(|mut parts| {
                parts.retain(|it| !it.is_empty());
                self.bound.has("prefer", Some(&parts.join(", ")))
            })
    }
}

/// Removes Quorate's preferences from both ends, which is where clients and proxies add them.
#[must_use]
pub fn service_preferences(prefer: &str) -> String {
    let is_own =
        |it: &&str| PROOF_FORMS[1..].iter().chain(&FINAL_FORMS[1..]).any(|own| *own == trimmed(it));
    let mut members: Vec<_> = prefer.split(',').skip_while(is_own).collect();
    while members.pop_if(|it| is_own(it)).is_some() {}
    trimmed(&members.join(",")).to_owned()
}

/// Whether a header is a `Prefer` with only Quorate's preferences.
pub(crate) fn is_for_gateway(name: &str, value: &str) -> bool {
    name == "prefer" && service_preferences(value).is_empty()
}

/// Returns the salt that a response claims in its final receipt, or else in its soft one, or else
/// for its proof. Verifiers choose among them in the same order.
#[must_use]
pub fn salt_of(response: &ReceivedResponse) -> Option<Salt> {
    match (final_receipt(response).ok()?, single_header(&response.fields, "quorate-soft").ok()?) {
        (Some(receipt), _) => Some(receipt.salt),
        (None, Some(value)) => SoftReceipt::parse(value).ok().map(|it| it.salt),
        (None, None) => parse_facts(&response.fields).ok().map(|it| it.salt),
    }
}

/// Checks that the service saw no other headers than those sent. The response must be verified, and
/// `salt` must come from its proof or receipt.
///
/// # Errors
/// [`VerifyError::Unbound`] with the first header that differs, or with `first-answer`.
pub fn check_as_sent(
    policy: &Policy,
    sent: &SentRequest,
    response: &ReceivedResponse,
    salt: &Salt,
    tolerance: &Tolerance,
) -> Result<(), VerifyError> {
    let comparison = Comparison::new(sent, response, salt)?;
    let mut names: BTreeSet<&str> = comparison.bound.names().collect();
    if ChainRules::of_policy(policy.text()).unwrap_or_default() >= ChainRules::V2 {
        names.extend(comparison.extra.keys().map(String::as_str));
    }
    let differs = |name: &&str| {
        *name != SIGNER && !tolerance.is_incidental(name) && !comparison.is_unchanged(name)
    };
    let is_repeated = comparison.is_repeated && !tolerance.accepts_first_answer;
    let refused = names.into_iter().find(differs).or(is_repeated.then_some(FIRST_ANSWER));
    refused.map_or(Ok(()), |name| Err(VerifyError::Unbound(name.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FieldRules, Origin, flat_policy, request_rules::RequestRules};
    use quorate_types::{Chain, Digest, FaultModel, PublicKey, Request, Response};
    use serde_json::{Value, from_value};

    const SALT: Salt = Salt([7; 16]);

    fn vectors(kind: &str) -> Vec<Value> {
        let all: Value = serde_json::from_str(include_str!("../testdata/as_sent.json")).unwrap();
        all[kind].as_array().filter(|it| !it.is_empty()).unwrap().clone()
    }

    fn exchange(case: &Value) -> (SentRequest, ReceivedResponse) {
        let fields = from_value(case["sent"].clone()).unwrap();
        let covered = from_value(case["covered"].clone()).unwrap_or_default();
        let coverage = &Coverage { request: covered, response: Vec::new() };
        let method = Default::default();
        let path = Default::default();
        let query = Default::default();
        let body = Default::default();
        let signature = Default::default();
        let bound = from_value(case["bound"].clone()).unwrap();
        let request = Request { method, path, query, fields: bound, body, salt: SALT, signature };
        let mut response = Response::new(200);
        if case["first_answer"] == true {
            response = response.with_field(FIRST_ANSWER, "1");
        }
        let seen = FieldRules { chain: ChainRules::V2, coverage }.response(&request, response);
        let response = ReceivedResponse { fields: seen.fields, ..ReceivedResponse::default() };
        (SentRequest { fields, ..SentRequest::default() }, response)
    }

    fn expected(case: &Value) -> Result<(), VerifyError> {
        case["refused"].as_str().map_or(Ok(()), |name| Err(VerifyError::Unbound(name.to_owned())))
    }

    #[test]
    fn the_shared_vectors_of_headers_hold() {
        let key = |it| ed25519_dalek::SigningKey::from_bytes(&[it; 32]).verifying_key().to_bytes();
        let name = "a.example".to_owned();
        let chain = Chain::of(&Digest::ZERO);
        let member = (name.clone(), PublicKey(key(1)), PublicKey(key(2)));
        let text = flat_policy(&Origin { name, chain, model: FaultModel::Bft }, &[member], 1);
        for case in vectors("cases") {
            let rules = if case["rules"] == 1 { ChainRules::V1 } else { ChainRules::V2 };
            let policy = Policy::parse(&[rules.policy_line(), &text].concat()).unwrap();
            let patterns: Vec<String> = from_value(case["incidental"].clone()).unwrap_or_default();
            let tolerance =
                patterns.iter().fold(Tolerance::default(), |it, name| it.with_incidental(name));
            let tolerance = tolerance.accepting_first_answer(case["accept_first_answer"] == true);
            let (sent, response) = exchange(&case);
            let checked = check_as_sent(&policy, &sent, &response, &SALT, &tolerance);
            assert_eq!(checked, expected(&case), "{case}");
        }
    }

    #[test]
    fn the_shared_vectors_of_signers_hold() {
        for case in vectors("signers") {
            let (sent, response) = exchange(&case);
            let bound = Comparison::new(&sent, &response, &SALT).unwrap().bound;
            assert_eq!(RequestRules::V1.check_signer(&sent, &bound), expected(&case), "{case}");
        }
    }
}
