//! Checks the form of a request. The gateway applies these checks, and every replica repeats them.

use crate::{
    chain_rules::ChainRules,
    coverage::Coverage,
    exchange::EXCHANGE_BYTES_MOST,
    idempotency::key_text,
    identity::{Client, client_of},
    passing::{BINDING_OVERHEAD_BYTES, FieldRules},
    request_rules::{RequestRules, SIGNER},
    text::{is_covered_value, is_token},
};
use quorate_types::Request;
use thiserror::Error;

/// The maximum length of an `Idempotency-Key`, including its quotes, in bytes.
pub const KEY_BYTES_MOST: usize = 255;

/// The minimum length of an anonymous client's key, without its quotes: 128 bits in base64.
pub const ANONYMOUS_KEY_LEAST: usize = 22;

/// An example key for error messages: a random UUID.
const KEY_EXAMPLE: &str = "8e03978e-40d5-43e8-bc93-6894a57f9324";

/// The part of an exchange's 65,535 bytes that is reserved for the response.
///
/// It is enough for every response that the replicas generate themselves. If a service's response
/// does not fit, building the exchange fails.
pub const RESPONSE_RESERVE: usize = 4096;

/// Why a request is refused.
///
/// Layer 2 logs these messages as responses, so they must never change.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum RequestFault {
    /// The method is not an RFC 9110 token.
    #[error("the method is not a token")]
    Method,
    /// The path does not start with `/`, or is not graphic ASCII without `?` and `#`.
    #[error("the path is not in origin form")]
    Path,
    /// The query does not start with `?`, or is not graphic ASCII without `#`.
    #[error("the query is not `?` and raw ASCII")]
    Query,
    /// The header is not allowed in this service's exchanges.
    #[error("field `{0}` is not covered")]
    Uncovered(String),
    /// The header is repeated or out of order.
    #[error("field `{0}` is repeated, or not in the order of coverage")]
    Order(String),
    /// The header's value is not trimmed ASCII.
    #[error("field `{0}` is not trimmed ASCII")]
    Value(String),
    /// The idempotency key needs quotes, and is not an RFC 8941 quoted string.
    #[error("the Idempotency-Key is not in double quotes, as \"{KEY_EXAMPLE}\" is")]
    Key,
    /// The key has more than 255 bytes.
    #[error("the Idempotency-Key has more than 255 bytes; \"{KEY_EXAMPLE}\" is enough")]
    KeyTooLong,
    /// An anonymous client's key is so short that others could guess it.
    #[error(
        "an anonymous client's Idempotency-Key needs at least 22 random characters, as in \
         \"{KEY_EXAMPLE}\""
    )]
    KeyTooShort,
    /// The request target is too long for an exchange.
    #[error("the request target is too long")]
    TargetTooLong,
    /// The covered headers are too long for an exchange.
    #[error("the covered request fields are too long")]
    FieldsTooLong,
}

impl RequestFault {
    /// The HTTP status with which a gateway responds: 400, 414 or 431.
    #[must_use]
    pub fn status(&self) -> u16 {
        match self {
            Self::TargetTooLong => 414,
            Self::FieldsTooLong => 431,
            _ => 400,
        }
    }

    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Method => "request-method",
            Self::Path => "request-path",
            Self::Query => "request-query",
            Self::Uncovered(_) => "field-uncovered",
            Self::Order(_) => "field-repeated",
            Self::Value(_) => "field-value",
            Self::Key => "key-form",
            Self::KeyTooLong => "key-too-long",
            Self::KeyTooShort => "key-too-short",
            Self::TargetTooLong => "target-too-long",
            Self::FieldsTooLong => "fields-too-long",
        }
    }
}

/// Splits a request target in origin form into path and query, as an exchange holds them.
///
/// Returns `None` for any other form (`*`, `http://..`, `host:port`), for `#`, and for bytes
/// outside graphic ASCII. It does not decode or normalize anything.
#[must_use]
pub fn split_target(target: &str) -> Option<(&str, &str)> {
    let index = target.find('?');
    let (path, query) = index.map_or((target, "?"), |index| target.split_at(index));
    (is_path(path) && is_query(query)).then_some((path, query))
}

/// Checks that a request has the form required for ordering under version 1 of the chain rules. It
/// does not verify signatures.
///
/// # Errors
/// [`RequestFault`], with the status for the client and a stable code.
pub fn check_request(request: &Request, coverage: &Coverage) -> Result<(), RequestFault> {
    check_request_under(request, FieldRules { chain: ChainRules::V1, coverage }, RequestRules::None)
}

/// Like [`check_request`], for any version of the chain rules.
pub(crate) fn check_request_under(
    request: &Request,
    rules: FieldRules<'_>,
    requests: RequestRules,
) -> Result<(), RequestFault> {
    check_target(&request.method, &request.path, &request.query)?;
    check_headers(request, rules, requests)?;
    check_key(request)?;
    check_length(request, rules)
}

/// Checks the form of the method, path and query.
pub(crate) fn check_target(method: &str, path: &str, query: &str) -> Result<(), RequestFault> {
    if !is_token(method) {
        return Err(RequestFault::Method);
    }
    if !is_path(path) {
        return Err(RequestFault::Path);
    }
    if is_query(query) { Ok(()) } else { Err(RequestFault::Query) }
}

fn is_path(path: &str) -> bool {
    path.starts_with('/') && path.bytes().all(|byte| is_target_byte(byte) && byte != b'?')
}

fn is_query(query: &str) -> bool {
    query.starts_with('?') && query.bytes().all(is_target_byte)
}

fn is_target_byte(byte: u8) -> bool {
    byte.is_ascii_graphic() && byte != b'#'
}

/// Checks that the covered headers come first, in coverage order, followed by the extra headers,
/// sorted by name. Each must appear once and have a trimmed ASCII value.
fn check_headers(
    request: &Request,
    rules: FieldRules<'_>,
    requests: RequestRules,
) -> Result<(), RequestFault> {
    let coverage = rules.coverage;
    let mut order = coverage.request_fields();
    let mut previous = "";
    for (name, value) in &request.fields {
        let is_next = order.any(|covered| covered == name);
        let is_extra = !is_next
            && (rules.is_further(name)
                || rules.is_forwarded(name, value)
                || requests != RequestRules::None && name == SIGNER);
        if is_extra && name.as_str() > previous {
            previous = name;
        } else if !is_next {
            let known = is_extra || coverage.request_fields().any(|covered| covered == name);
            let fault = if known { RequestFault::Order } else { RequestFault::Uncovered };
            return Err(fault(name.clone()));
        }
        if !is_covered_value(value) {
            return Err(RequestFault::Value(name.clone()));
        }
    }
    Ok(())
}

fn check_key(request: &Request) -> Result<(), RequestFault> {
    let Some(value) = request.field("idempotency-key") else { return Ok(()) };
    if value.len() > KEY_BYTES_MOST {
        return Err(RequestFault::KeyTooLong);
    }
    let key = key_text(value).ok_or(RequestFault::Key)?;
    if key.len() < ANONYMOUS_KEY_LEAST && client_of(request) == Client::Anonymous {
        return Err(RequestFault::KeyTooShort);
    }
    Ok(())
}

/// Returns the text between the quotes of an RFC 8941 string, with its escapes unchanged.
pub(crate) fn quoted_string(value: &str) -> Option<&str> {
    let inner = value.strip_prefix('"')?.strip_suffix('"')?;
    let mut bytes = inner.bytes();
    while let Some(byte) = bytes.next() {
        let is_valid = match byte {
            b'\\' => matches!(bytes.next(), Some(b'"' | b'\\')),
            b'"' => false,
            _ => (b' '..=b'~').contains(&byte),
        };
        if !is_valid {
            return None;
        }
    }
    Some(inner)
}

/// Checks that an exchange has room for the request's lines and for a response.
fn check_length(request: &Request, rules: FieldRules<'_>) -> Result<(), RequestFault> {
    let target = request.method.len() + request.path.len() + request.query.len();
    // An extra header's digest may be longer than its value.
    let overhead = |name: &str| if rules.is_covered(name) { 0 } else { BINDING_OVERHEAD_BYTES };
    let header_bytes =
        |(name, value): &(String, String)| 2 * name.len() + value.len() + 16 + overhead(name);
    let announced = rules.coverage.header_value().map_or(0, |value| value.len());
    let fields: usize = request.fields.iter().map(header_bytes).sum::<usize>() + announced;
    match EXCHANGE_BYTES_MOST - RESPONSE_RESERVE {
        limit if target + fields <= limit => Ok(()),
        _ if target > fields => Err(RequestFault::TargetTooLong),
        _ => Err(RequestFault::FieldsTooLong),
    }
}
