//! Decides who gets a response again, by repeating its `Idempotency-Key`.
//!
//! Replicas recognise a retry by its key alone, because a client may refresh its token between two
//! attempts. Another client may choose or guess the same key, and any header can be a credential.
//! So a gateway repeats a response only to a request that has all headers of the first.

use crate::{
    as_sent::Tolerance,
    call::CALL_PROOF,
    idempotency::{HEADER, is_secret},
    passing::{BOUND, Bindings, FIRST_ANSWER},
    request_check::ANONYMOUS_KEY_LEAST,
    request_rules::SIGNER,
};
use quorate_types::{Index, Request, Response, Salt};
use std::sync::LazyLock;

/// Browsers, libraries and front ends change these between attempts, and none is a credential.
const HARMLESS: [&str; 17] = [
    "sec-*",
    "referer",
    "priority",
    "dnt",
    "cache-control",
    "pragma",
    "origin",
    "prefer",
    "*request-id",
    "*trace-id",
    "sentry-trace",
    "x-datadog-*",
    "amz-sdk-request",
    "x-stripe-client-telemetry",
    "x-amz-cf-id",
    "x-azure-ref",
    "x-varnish",
];

const UUID_DIGITS: usize = 32;

static TOLERANCE: LazyLock<Tolerance> =
    LazyLock::new(|| HARMLESS.into_iter().fold(Tolerance::default(), Tolerance::with_incidental));

/// Whether a header says nothing about its sender. `name` must be in lower case.
#[must_use]
pub fn is_harmless(name: &str) -> bool {
    name == SIGNER || TOLERANCE.is_incidental(name)
}

/// Why a retry may not get the response.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Withheld {
    /// The first request, in this entry, had another `Authorization` or `Cookie`.
    Credentials(Option<Index>),
    /// The retry lacks this header of the first request, or has another value.
    Header(String),
}

/// Whether another client could know a request's key.
#[must_use]
pub fn has_guessable_key(request: &Request) -> bool {
    request.field(HEADER).is_some_and(|key| !is_secret(key))
}

/// Whether nobody else can compute the ID under which layer 2 publishes the response to a forced
/// request. That follows from the key, and from `Authorization` only if the key is short.
#[must_use]
pub fn may_be_forced(request: &Request) -> bool {
    let key = request.field(HEADER).unwrap_or_default().trim_matches('"');
    let digits = key.bytes().filter(|byte| *byte != b'-');
    let is_random =
        digits.clone().count() >= UUID_DIGITS && digits.clone().all(|it| it.is_ascii_hexdigit());
    let is_scoped = key.len() < ANONYMOUS_KEY_LEAST && request.signature.is_none();
    !has_guessable_key(request) || is_random || is_scoped
}

/// Whether a response answers an outside call. Its key is the call's secret ID, and each replica
/// sends it with a proof and credentials of its own.
#[must_use]
pub fn answers_call(response: &Response) -> bool {
    Bindings::parse(response.field(BOUND), &Salt([0; 16])).names().any(|name| name == CALL_PROOF)
}

/// Checks that a request may get a response whose exchange has this salt.
///
/// # Errors
/// [`Withheld`] if it was first given to a request that may be another client's.
pub fn check_repeated(request: &Request, response: &Response, salt: &Salt) -> Result<(), Withheld> {
    if !has_guessable_key(request) {
        return Ok(());
    }
    if let Some(first) = response.field(FIRST_ANSWER) {
        // The replicas' own refusal holds no data.
        let is_refusal = response.status == 409
            && str::from_utf8(&response.body).is_ok_and(|it| it.contains("\"answered-before\""));
        let first = first.parse().ok().map(Index);
        return if is_refusal { Ok(()) } else { Err(Withheld::Credentials(first)) };
    }
    if *salt == request.salt || answers_call(response) {
        return Ok(());
    }
    let bound = Bindings::parse(response.field(BOUND), salt);
    let differs = |name: &&str| !is_harmless(name) && !bound.has(name, request.field(name));
    bound.names().find(differs).map_or(Ok(()), |name| Err(Withheld::Header(name.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChainRules, Coverage, FieldRules};

    const KEY: &str = "monthly-export-2027-01";

    fn request(salt: u8, key: &str, headers: &[(&str, &str)]) -> Request {
        let fields = [(HEADER, key)].into_iter().chain(headers.iter().copied());
        Request {
            method: "POST".to_owned(),
            path: "/exports".to_owned(),
            query: "?".to_owned(),
            fields: fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            body: Default::default(),
            salt: Salt([salt; 16]),
            signature: None,
        }
    }

    fn check(key: &str, first: &[(&str, &str)], retry: &[(&str, &str)]) -> Result<(), Withheld> {
        let first = request(1, key, first);
        let rules = FieldRules { chain: ChainRules::V2, coverage: &Coverage::default() };
        let response = rules.response(&first, Response::new(200));
        check_repeated(&request(2, key, retry), &response, &first.salt)
    }

    #[test]
    fn a_retry_needs_every_header_of_the_first_request_unless_that_is_harmless() {
        let first = [("x-api-key", "a"), ("x-b3-traceid", "1"), ("x-varnish", "1"), (SIGNER, "1")];
        assert_eq!(check(KEY, &first, &[("x-api-key", "a"), ("x-front-end", "b")]), Ok(()));
        for retry in [&[("x-api-key", "b")][..], &[]] {
            assert_eq!(check(KEY, &first, retry), Err(Withheld::Header("x-api-key".to_owned())));
        }
    }

    #[test]
    fn a_secret_key_and_a_first_request_with_a_calls_proof_need_no_header() {
        for key in ["secret-0123456789abcdef", "\"secret-0123456789abcdef\""] {
            assert_eq!(check(key, &[("x-api-key", "a")], &[]), Ok(()));
        }
        assert_eq!(check(KEY, &[(CALL_PROOF, "1"), ("x-api-key", "a")], &[]), Ok(()));
        assert!(check(KEY, &[("x-api-key", "a")], &[(CALL_PROOF, "1")]).is_err());
    }

    #[test]
    fn only_a_key_that_no_other_client_can_use_may_be_forced() {
        let uuid = "\"7c9e6679-7425-40de-944b-e07fc1f90ae7\"";
        let keys = [KEY, uuid, "secret-of-sufficient-length", "export-1"];
        assert_eq!(keys.map(|key| may_be_forced(&request(1, key, &[]))), [false, true, true, true]);
    }

    #[test]
    fn a_response_for_other_credentials_is_withheld_unless_it_only_names_its_entry() {
        let retry = request(2, KEY, &[]);
        let check = |response: Response| {
            check_repeated(&retry, &response.with_field(FIRST_ANSWER, "7"), &retry.salt)
        };
        assert_eq!(check(Response::new(409)), Err(Withheld::Credentials(Some(Index(7)))));
        assert_eq!(check(Response::problem(409, "answered-before", "")), Ok(()));
    }
}
