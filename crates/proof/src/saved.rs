//! `request.http` and `response.http`: a saved exchange in HTTP/1.1 text form.

use crate::{
    exchange::has_body,
    request_check::split_target,
    text::{is_token, trimmed},
    verify::{ReceivedResponse, SentRequest, header_values},
};
use bytes::Bytes;
use thiserror::Error;

/// Why bytes are not a saved request or response.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub enum SavedError {
    /// No empty line ends the header section.
    #[error("no empty line ends the header section")]
    Unended,
    /// The first line is not `METHOD TARGET HTTP/1.1` or `HTTP/1.1 STATUS REASON`.
    #[error("the start line is not valid HTTP/1.1, or its target is not in origin form")]
    StartLine,
    /// The file holds an interim response. Only the final response can be verified.
    #[error("the file holds an interim response; save the final one")]
    Interim,
    /// A header line is not `NAME: VALUE`, is folded, or has a control character.
    #[error("a header line is malformed")]
    HeaderLine,
    /// The request does not have exactly one `Host` header.
    #[error("a request must have exactly one Host header")]
    Host,
    /// The message has a `Transfer-Encoding` header, which saved files must not have.
    #[error("Transfer-Encoding is not allowed in a saved file")]
    TransferEncoding,
    /// `Content-Length` is missing, repeated or malformed, or differs from the body's length.
    #[error("Content-Length does not match the body")]
    ContentLength,
}

impl SavedError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unended => "file-truncated",
            Self::StartLine => "file-start-line",
            Self::Interim => "file-interim",
            Self::HeaderLine => "file-header-line",
            Self::Host => "file-host",
            Self::TransferEncoding => "file-transfer-encoding",
            Self::ContentLength => "file-content-length",
        }
    }
}

/// Parses a saved request.
///
/// Header values are decoded as ISO 8859-1. Covered headers must be ASCII anyway, and uncovered
/// ones keep their bytes this way.
///
/// # Errors
/// [`SavedError`] for the first problem found.
pub fn parse_request(file: &[u8]) -> Result<SentRequest, SavedError> {
    let Parts { start, fields, body } = Parts::read(file)?;
    let (method, rest) = start.split_once(' ').ok_or(SavedError::StartLine)?;
    let target = rest.strip_suffix(" HTTP/1.1").ok_or(SavedError::StartLine)?;
    let (path, query) = split_target(target).ok_or(SavedError::StartLine)?;
    if !is_token(method) {
        return Err(SavedError::StartLine);
    }
    if header_values(&fields, "host").count() != 1 {
        return Err(SavedError::Host);
    }
    check_length(&fields, body)?;
    let method = method.to_owned();
    let path = path.to_owned();
    let query = query.to_owned();
    Ok(SentRequest { method, path, query, fields, body: Bytes::copy_from_slice(body) })
}

/// Parses a saved response to a request with this method.
///
/// # Errors
/// [`SavedError`] for the first problem found.
pub fn parse_response(file: &[u8], method: &str) -> Result<ReceivedResponse, SavedError> {
    let Parts { start, fields, body } = Parts::read(file)?;
    let rest = start.strip_prefix("HTTP/1.1 ").ok_or(SavedError::StartLine)?;
    let (status, _reason) = rest.split_once(' ').ok_or(SavedError::StartLine)?;
    if status.len() != 3 || !status.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(SavedError::StartLine);
    }
    let status = status.parse().map_err(|_| SavedError::StartLine)?;
    match status {
        100..=199 => return Err(SavedError::Interim),
        200..=599 => {}
        _ => return Err(SavedError::StartLine),
    }
    if has_body(method, status) {
        check_length(&fields, body)?;
    } else if !body.is_empty() || header_values(&fields, "content-length").count() > 1 {
        // If the response cannot have a body, the value of Content-Length does not matter.
        return Err(SavedError::ContentLength);
    }
    Ok(ReceivedResponse { status, fields, body: Bytes::copy_from_slice(body) })
}

/// Serializes a request for saving, with the required `Host` and `Content-Length` headers.
#[must_use]
pub fn write_request(request: &SentRequest, host: &str) -> Vec<u8> {
    let query = if request.query == "?" { "" } else { &request.query };
    let start = format!("{} {}{query} HTTP/1.1\r\nHost: {host}\r\n", request.method, request.path);
    let length = (!request.body.is_empty()).then_some(request.body.len());
    write_message(start.into_bytes(), &request.fields, length, &request.body)
}

/// Serializes the response to a request with this method for saving. If the proof was linked, add
/// it as `Quorate-Proof` first.
#[must_use]
pub fn write_response(response: &ReceivedResponse, method: &str) -> Vec<u8> {
    let start = format!("HTTP/1.1 {} {}\r\n", response.status, reason_phrase(response.status));
    // The proof of a response to HEAD covers the length that it states.
    let stated = header_values(&response.fields, "content-length").next();
    let stated = stated.filter(|_length| method == "HEAD").and_then(|length| length.parse().ok());
    let length = has_body(method, response.status).then_some(response.body.len()).or(stated);
    write_message(start.into_bytes(), &response.fields, length, &response.body)
}

/// The headers that the writer sets itself, and the hop-by-hop headers that it drops.
const REPLACED: [&str; 6] =
    ["host", "content-length", "transfer-encoding", "connection", "keep-alive", "te"];

fn write_message(
    mut out: Vec<u8>,
    fields: &[(String, String)],
    length: Option<usize>,
    body: &[u8],
) -> Vec<u8> {
    let replaced = |name: &str| REPLACED.iter().any(|own| name.eq_ignore_ascii_case(own));
    for (name, value) in fields.iter().filter(|(name, _)| !replaced(name)) {
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b": ");
        out.extend(value.chars().map(|c| u8::try_from(c).unwrap_or(b'?')));
        out.extend_from_slice(b"\r\n");
    }
    if let Some(length) = length {
        out.extend_from_slice(format!("Content-Length: {length}\r\n").as_bytes());
    }
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(body);
    out
}

/// Returns the RFC 9110 phrase for the statuses that Quorate uses. Parsers must not depend on it.
fn reason_phrase(status: u16) -> &'static str {
    match status {
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        204 => "No Content",
        304 => "Not Modified",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        409 => "Conflict",
        412 => "Precondition Failed",
        422 => "Unprocessable Content",
        500 => "Internal Server Error",
        _ => "Status",
    }
}

/// An HTTP message, split into its start line, headers and body.
struct Parts<'a> {
    start: String,
    fields: Vec<(String, String)>,
    body: &'a [u8],
}

impl<'a> Parts<'a> {
    fn read(file: &'a [u8]) -> Result<Self, SavedError> {
        let end = file.windows(4).position(|four| four == b"\r\n\r\n");
        let (head, body) =
            end.and_then(|end| file.split_at_checked(end)).ok_or(SavedError::Unended)?;
        let body = body.get(4..).unwrap_or_default();
        let head: String = head.iter().copied().map(char::from).collect();
        let mut lines = head.split("\r\n");
        // This also refuses a bare CR or LF.
        if lines.clone().any(|line| line.contains(|c: char| c.is_ascii_control() && c != '\t')) {
            return Err(SavedError::HeaderLine);
        }
        let start = lines.next().ok_or(SavedError::StartLine)?.to_owned();
        let fields = lines.map(parse_header).collect::<Result<Vec<_>, _>>()?;
        if header_values(&fields, "transfer-encoding").next().is_some() {
            return Err(SavedError::TransferEncoding);
        }
        Ok(Self { start, fields, body })
    }
}

fn parse_header(line: &str) -> Result<(String, String), SavedError> {
    let (name, value) = line.split_once(':').ok_or(SavedError::HeaderLine)?;
    // This also refuses a folded line, because a token cannot start with whitespace.
    if !is_token(name) {
        return Err(SavedError::HeaderLine);
    }
    Ok((name.to_owned(), trimmed(value).to_owned()))
}

/// Checks the body's length against `Content-Length`. Without that header, the body must be empty.
fn check_length(fields: &[(String, String)], body: &[u8]) -> Result<(), SavedError> {
    let mut values = header_values(fields, "content-length");
    let first = values.next();
    let second = values.next();
    let matches = match (first, second) {
        (None, _) => body.is_empty(),
        (Some(value), None) => crate::text::number(value) == u64::try_from(body.len()).ok(),
        (Some(_), Some(_)) => false,
    };
    if matches { Ok(()) } else { Err(SavedError::ContentLength) }
}
