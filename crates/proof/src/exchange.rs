//! The exchange: a request and its response, serialized as an RFC 9421 signature base.

use crate::{
    coverage::Coverage,
    text::{digest_value, is_covered_value, push_byte_sequence, push_digest, push_number, trimmed},
    tree::sha256,
};
use quorate_types::{Digest, Request, Response, Salt, Sha256};
use thiserror::Error;

/// The maximum length of an exchange, in bytes.
pub const EXCHANGE_BYTES_MOST: usize = 65_535;

/// The tag that identifies this format in `@signature-params`.
const TAG: &str = "quorate-exchange/1";

/// The initial capacity for component identifiers, which is enough for a few headers.
const IDENTIFIERS_BYTES: usize = 384;

/// Why a request and a response cannot form an exchange.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ExchangeError {
    /// The status is outside 200 to 599, so the response is not a final one.
    #[error("status {0} is not a final status (200 to 599)")]
    Status(u16),
    /// A covered header that may appear only once is repeated.
    #[error("header `{0}` is repeated")]
    Repeated(String),
    /// A covered value has control characters, non-ASCII characters or surrounding whitespace.
    #[error("header `{0}` is not trimmed ASCII")]
    Value(String),
    /// The response's `quorate-covers` header does not match the coverage.
    #[error("Quorate-Covers does not match the headers that the service covers")]
    Announcement,
    /// The text is longer than [`EXCHANGE_BYTES_MOST`] bytes.
    #[error("the exchange has {0} bytes; the limit is 65,535")]
    TooLong(usize),
}

impl ExchangeError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Status(_) => "response-status",
            Self::Repeated(_) => "field-repeated",
            Self::Value(_) => "field-value",
            Self::Announcement => "covers-wrong",
            Self::TooLong(_) => "exchange-too-long",
        }
    }
}

/// Returns the `Content-Digest` value of a body: `sha-256=:..:`.
#[must_use]
pub fn content_digest(body: &[u8]) -> String {
    digest_value(&sha256(body))
}

/// The SHA-256 of an exchange's two bodies. Keeping them saves hashing a large body again.
#[derive(Clone, Copy, Debug)]
pub struct BodyDigests {
    /// The digest of the request's body.
    pub request: Digest,
    /// The digest of the [`response_content`].
    pub response: Digest,
}

impl BodyDigests {
    /// Suffices to learn whether an exchange is valid, because all digests have the same length.
    pub const UNHASHED: Self = Self { request: Digest::ZERO, response: Digest::ZERO };

    /// Hashes both bodies.
    #[must_use]
    pub fn of(request: &Request, response: &Response) -> Self {
        let response = sha256(response_content(&request.method, response));
        Self { request: sha256(&request.body), response }
    }
}

/// Returns SHA-256(salt || exchange), which represents the exchange in its public log entry.
#[must_use]
pub fn exchange_digest(salt: &Salt, base: &str) -> Digest {
    Sha256::of(&[&salt.0, base.as_bytes()])
}

/// Returns the body that is sent to the client. It is always empty for HEAD, 204 and 304.
#[must_use]
pub fn response_content<'a>(method: &str, response: &'a Response) -> &'a [u8] {
    if has_body(method, response.status) { &response.body } else { &[] }
}

/// Whether a response with this method and status can have a body (RFC 9110 section 6.4.1).
pub(crate) fn has_body(method: &str, status: u16) -> bool {
    method != "HEAD" && status != 204 && status != 304
}

/// Converts a service's response to the form that clients see.
///
/// It drops uncovered headers, trims values, adds the default `cache-control` and `quorate-covers`,
/// and puts the headers in the order of the exchange. It drops the body of a 204 or 304.
///
/// [`exchange_base`] later refuses repeated headers, non-ASCII values and invalid statuses.
#[must_use]
pub fn with_defaults(response: Response, coverage: &Coverage) -> Response {
    let Response { status, fields: mut given, body } = response;
    let mut fields = Vec::with_capacity(given.len() + 2);
    for name in coverage.response_fields() {
        if name == "quorate-covers" {
            fields.extend(coverage.header_value().map(|value| (name.to_owned(), value)));
            continue;
        }
        let before = fields.len();
        let matching = given.iter_mut().filter(|(field, _)| field.eq_ignore_ascii_case(name));
        fields.extend(matching.map(std::mem::take).map(normalised));
        if name == "cache-control" && fields.len() == before {
            fields.push((name.to_owned(), crate::delivery::CACHING_OF_OTHERS.to_owned()));
        }
    }
    let body = if has_body("", status) { body } else { Vec::new().into() };
    Response { status, fields, body }
}

/// Returns a header with a lower-case name and a trimmed value, in the same memory if it can.
pub(crate) fn normalised((mut name, value): (String, String)) -> (String, String) {
    name.make_ascii_lowercase();
    let short = trimmed(&value);
    (name, if short.len() == value.len() { value } else { short.to_owned() })
}

/// Builds the signature base of a request and its response, which has at most 65,535 bytes.
/// `authority` is the NAME part of the log's origin.
///
/// Covered headers must have lower-case names. Uncovered headers are ignored.
///
/// # Errors
/// [`ExchangeError`] if a covered header is repeated or not trimmed ASCII, the status is outside
/// 200 to 599, `quorate-covers` does not match `coverage`, or the exchange is too long.
pub fn exchange_base(
    authority: &str,
    request: &Request,
    response: &Response,
    coverage: &Coverage,
) -> Result<String, ExchangeError> {
    hashed_base(authority, request, response, coverage, BodyDigests::of(request, response))
}

/// Like [`exchange_base`], for bodies that are hashed already.
pub(crate) fn hashed_base(
    authority: &str,
    request: &Request,
    response: &Response,
    coverage: &Coverage,
    bodies: BodyDigests,
) -> Result<String, ExchangeError> {
    if !(200..=599).contains(&response.status) {
        return Err(ExchangeError::Status(response.status));
    }
    if response.field("quorate-covers") != coverage.header_value().as_deref() {
        return Err(ExchangeError::Announcement);
    }
    let mut base = BaseBuilder::with_capacity(capacity(authority, request, response));
    base.push_request(authority, request, coverage)?;
    base.push_digest_line(";req", &bodies.request);
    base.push_response(response, coverage)?;
    base.push_digest_line("", &bodies.response);
    let text = base.finish();
    if text.len() > EXCHANGE_BYTES_MOST {
        return Err(ExchangeError::TooLong(text.len()));
    }
    Ok(text)
}

/// Returns a capacity that avoids reallocation. Each name appears twice, and each value once.
fn capacity(authority: &str, request: &Request, response: &Response) -> usize {
    let fields = request.fields.iter().chain(&response.fields);
    let bytes: usize = fields.map(|(name, value)| 2 * name.len() + value.len() + 24).sum();
    640 + authority.len() + request.method.len() + request.path.len() + request.query.len() + bytes
}

/// Builds a signature base line by line, and collects the identifiers for its last line.
struct BaseBuilder {
    lines: String,
    /// The component identifiers of the lines so far, separated by spaces.
    identifiers: String,
}

impl BaseBuilder {
    fn with_capacity(capacity: usize) -> Self {
        let identifiers = String::with_capacity(IDENTIFIERS_BYTES);
        Self { lines: String::with_capacity(capacity), identifiers }
    }

    /// Starts a component's line. `parameters` is `;req`, `;bs` or empty.
    fn start_line(&mut self, name: &str, parameters: &str) {
        let start = self.lines.len();
        self.lines.push('"');
        self.lines.push_str(name);
        self.lines.push('"');
        self.lines.push_str(parameters);
        if start > 0 {
            self.identifiers.push(' ');
        }
        self.identifiers.push_str(&self.lines[start..]);
        self.lines.push_str(": ");
    }

    fn push_line(&mut self, name: &str, parameters: &str, value: &str) {
        self.start_line(name, parameters);
        self.lines.push_str(value);
        self.lines.push('\n');
    }

    fn push_digest_line(&mut self, parameters: &str, body: &Digest) {
        self.start_line("content-digest", parameters);
        push_digest(&mut self.lines, body);
        self.lines.push('\n');
    }

    fn push_request(
        &mut self,
        authority: &str,
        request: &Request,
        coverage: &Coverage,
    ) -> Result<(), ExchangeError> {
        self.push_line("@method", ";req", &request.method);
        self.push_line("@authority", ";req", authority);
        self.push_line("@path", ";req", &request.path);
        self.push_line("@query", ";req", &request.query);
        for name in coverage.request_fields() {
            if let Some(value) = single_header(&request.fields, name)? {
                self.push_line(name, ";req", value);
            }
        }
        Ok(())
    }

    fn push_response(
        &mut self,
        response: &Response,
        coverage: &Coverage,
    ) -> Result<(), ExchangeError> {
        self.start_line("@status", "");
        push_number(&mut self.lines, response.status.into());
        self.lines.push('\n');
        for name in coverage.response_fields() {
            if name == "set-cookie" {
                self.push_cookies(&response.fields)?;
            } else if let Some(value) = single_header(&response.fields, name)? {
                self.push_line(name, "", value);
            }
        }
        Ok(())
    }

    /// Writes all `set-cookie` values as byte sequences in one line (RFC 9421 section 2.1.3).
    fn push_cookies(&mut self, fields: &[(String, String)]) -> Result<(), ExchangeError> {
        let mut first = true;
        for (name, value) in fields.iter().filter(|(name, _)| name == "set-cookie") {
            if first {
                self.start_line(name, ";bs");
            } else {
                self.lines.push_str(", ");
            }
            first = false;
            push_byte_sequence(&mut self.lines, check_value(name, value)?.as_bytes());
        }
        if !first {
            self.lines.push('\n');
        }
        Ok(())
    }

    /// Adds the last line, which lists the identifiers of all earlier lines.
    fn finish(mut self) -> String {
        self.lines.push_str("\"@signature-params\": (");
        self.lines.push_str(&self.identifiers);
        self.lines.push_str(");tag=\"");
        self.lines.push_str(TAG);
        self.lines.push('"');
        self.lines
    }
}

/// Returns the value of a header that may appear at most once.
fn single_header<'a>(
    fields: &'a [(String, String)],
    name: &str,
) -> Result<Option<&'a str>, ExchangeError> {
    let mut matching = fields.iter().filter(|(field, _)| field == name);
    let Some((_, value)) = matching.next() else { return Ok(None) };
    if matching.next().is_some() {
        return Err(ExchangeError::Repeated(name.to_owned()));
    }
    check_value(name, value).map(Some)
}

fn check_value<'a>(name: &str, value: &'a str) -> Result<&'a str, ExchangeError> {
    if is_covered_value(value) { Ok(value) } else { Err(ExchangeError::Value(name.to_owned())) }
}
