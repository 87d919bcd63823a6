//! Builds the HTTP response for a certified response or a refusal.

use crate::{
    backend::{ResourceBody, Timing},
    codes,
    config::GatewayConfig,
    cors::Cors,
    sequenced::SequencerResponse,
    well_known::PREFIX,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{
        ACCEPT_ENCODING, ACCESS_CONTROL_EXPOSE_HEADERS, ALLOW, CACHE_CONTROL, CONTENT_TYPE, LINK,
        RETRY_AFTER, WWW_AUTHENTICATE,
    },
};
use quorate_proof::{
    content_digest,
    read::{READ_PROOF, is_read_proof},
    response_content,
};
use quorate_types::{Proven, Refusal, Response as ServiceResponse};
use serde::Serialize;
use std::{fmt::Write as _, ops::Range};

pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");
const PREFER: HeaderName = HeaderName::from_static("prefer");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
const QUORATE_EPOCH: HeaderName = HeaderName::from_static("quorate-epoch");
const QUORATE_INDEX: HeaderName = HeaderName::from_static("quorate-index");
const QUORATE_PROOF: HeaderName = HeaderName::from_static("quorate-proof");
const QUORATE_READ_PROOF: HeaderName = HeaderName::from_static(READ_PROOF);
const QUORATE_SALT: HeaderName = HeaderName::from_static("quorate-salt");
const QUORATE_STATE: HeaderName = HeaderName::from_static("quorate-state");
const QUORATE_TIME: HeaderName = HeaderName::from_static("quorate-time");
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The head and body of a response.
pub(crate) type Reply = (Response<()>, Bytes);

/// Saves a browser the bytes of a proof that nobody reads, and that a front end may find too long.
pub(crate) fn without_inline_proof((response, _body): &mut Reply) {
    response.headers_mut().remove(QUORATE_PROOF);
    response.headers_mut().remove(QUORATE_READ_PROOF);
}

/// Returns the name and value of each preference (RFC 7240) that has a value.
pub(crate) fn preferences(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let values = headers.get_all(PREFER).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(preferences_in)
}

/// Like [`preferences`], for one line.
pub(crate) fn preferences_in(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split(',').filter_map(|preference| {
        let (name, value) = preference.split(';').next()?.split_once('=')?;
        Some((name.trim(), value.trim().trim_matches('"')))
    })
}

/// How the client wants its proof (`Prefer: proof=..`, RFC 7240).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ProofPreference {
    Inline,
    /// Inline, with one line for all cosignatures.
    Certificate,
    /// Inline, with one signature for all cosigners.
    Aggregate,
    Link,
    None,
}

impl ProofPreference {
    /// Returns the first `proof` preference that this gateway knows.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut proofs =
            preferences(headers).filter(|(name, _)| name.eq_ignore_ascii_case("proof"));
        proofs.find_map(|(_, value)| match value {
            "inline" => Some(Self::Inline),
            "certificate" => Some(Self::Certificate),
            "aggregate" => Some(Self::Aggregate),
            "link" => Some(Self::Link),
            "none" => Some(Self::None),
            _ => None,
        })
    }

    fn applied_header(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Inline => "proof=inline",
            Self::Certificate => "proof=certificate",
            Self::Aggregate => "proof=aggregate",
            Self::Link => "proof=link",
            Self::None => "proof=none",
        })
    }
}

/// Builds HTTP responses according to a gateway's configuration.
#[derive(Debug)]
pub(crate) struct ResponseWriter {
    inline_proof_bytes_max: usize,
    pub(crate) cors: Cors,
    challenge: HeaderValue,
}

impl ResponseWriter {
    /// Creates a writer for a configuration that [`GatewayConfig::check`] accepted.
    pub(crate) fn new(config: &GatewayConfig) -> Self {
        let challenge = format!("Signature realm=\"{}\"", config.authority.replace('"', ""));
        Self {
            inline_proof_bytes_max: config.limits.inline_proof_bytes_max,
            cors: Cors::new(config),
            challenge: HeaderValue::try_from(challenge)
                .unwrap_or(HeaderValue::from_static("Signature")),
        }
    }

    /// Builds a sequencer's response, with the headers that carry its receipts.
    pub(crate) fn sequenced(
        &self,
        SequencerResponse { response, receipt_headers }: SequencerResponse,
        method: &str,
        origin: Option<&HeaderValue>,
    ) -> Result<Reply, Refusal> {
        let digest = content_digest(response_content(method, &response));
        let (mut response, body) = without_proof(response, method)?;
        let mut values = HeaderBuffer::with_capacity(512);
        values.add(CONTENT_DIGEST, |out| out.push_str(&digest));
        for (name, value) in receipt_headers {
            values.add(HeaderName::from_static(name), |out| out.push_str(&value));
        }
        values.write(response.headers_mut())?;
        self.cors.write(response.headers_mut(), origin);
        Ok((response, body))
    }

    /// Builds a certified response. Only one from this gateway's own replica has a `timing`, and
    /// gets `Server-Timing` and a link to the proof.
    ///
    /// # Errors
    /// `answer-malformed` if a covered header is not valid HTTP. The proof would not verify without
    /// that header.
    pub(crate) fn certified(
        &self,
        proven: Proven,
        timing: Option<Timing>,
        method: &str,
        origin: Option<&HeaderValue>,
        preference: Option<ProofPreference>,
    ) -> Result<Reply, Refusal> {
        let digest = content_digest(response_content(method, &proven.response));
        let (mut response, body) = without_proof(proven.response, method)?;
        let headers = response.headers_mut();
        // The proof covers the service's `Link` header, so adding a second line would break it. In
        // that case the response carries the proof inline.
        let has_links = headers.contains_key(LINK);
        let preference = match preference {
            Some(ProofPreference::Link) if has_links => Some(ProofPreference::Inline),
            preference => preference,
        };
        let mut values = HeaderBuffer::with_capacity(512 + proven.proof.len() * 4 / 3);
        let facts = proven.facts;
        values.add(CONTENT_DIGEST, |out| out.push_str(&digest));
        values.add_display(QUORATE_INDEX, facts.index);
        values.add_display(QUORATE_EPOCH, facts.epoch);
        values.add_display(QUORATE_TIME, facts.time);
        values.add(QUORATE_STATE, |out| push_binary(out, "sha-256=", &facts.state.0));
        values.add(QUORATE_SALT, |out| push_binary(out, "", &facts.salt.0));
        if is_read_proof(&proven.proof) {
            // No log holds this proof, so no link could lead to it.
            values.add(QUORATE_READ_PROOF, |out| push_binary(out, "", proven.proof.as_bytes()));
            values.write(headers)?;
            self.cors.write(headers, origin);
            if headers.contains_key(ACCESS_CONTROL_EXPOSE_HEADERS) {
                headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, QUORATE_READ_PROOF.into());
            }
            return Ok((response, body));
        }
        let inline =
            self.should_inline(&proven.proof, preference) || has_links && preference.is_none();
        if inline {
            values.add(QUORATE_PROOF, |out| push_binary(out, "", proven.proof.as_bytes()));
        }
        if timing.is_some() && !has_links && preference != Some(ProofPreference::None) {
            let parameters = "rel=\"describedby\"; type=\"text/plain\"";
            values.add_display(LINK, format_args!("<{PREFIX}proof/{}>; {parameters}", facts.index));
        }
        if let Some(timing) = timing {
            values.add(SERVER_TIMING, |out| push_timing(out, timing));
        }
        values.write(headers)?;
        if let Some(preference) = preference {
            headers.entry(PREFERENCE_APPLIED).or_insert_with(|| preference.applied_header());
        }
        self.cors.write(headers, origin);
        Ok((response, body))
    }

    /// Returns whether to put the proof in a header: on request, or by default if it is small.
    fn should_inline(&self, proof: &str, preference: Option<ProofPreference>) -> bool {
        match preference {
            Some(
                ProofPreference::Inline | ProofPreference::Certificate | ProofPreference::Aggregate,
            ) => true,
            Some(ProofPreference::Link | ProofPreference::None) => false,
            None => proof.len().div_ceil(3) * 4 + 2 <= self.inline_proof_bytes_max,
        }
    }

    /// Builds an RFC 9457 problem document, with this gateway's challenge and CORS headers.
    pub(crate) fn refusal(&self, refusal: &Refusal, origin: Option<&HeaderValue>) -> Reply {
        let (mut response, body) = problem(refusal);
        let headers = response.headers_mut();
        if refusal.status == 401 {
            headers.insert(WWW_AUTHENTICATE, self.challenge.clone());
        }
        if refusal.code == codes::CONTENT_ENCODING.name {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        self.cors.write(headers, origin);
        (response, body)
    }

    /// Builds the response for a published resource. Caches may keep an immutable one forever, and
    /// must revalidate any other.
    pub(crate) fn resource(
        &self,
        fetched: ResourceBody,
        is_immutable: bool,
        origin: Option<&HeaderValue>,
    ) -> Reply {
        let mut response = Response::new(());
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(fetched.content_type));
        let caching = if is_immutable { "public, max-age=31536000, immutable" } else { "no-cache" };
        headers.insert(CACHE_CONTROL, HeaderValue::from_static(caching));
        self.cors.write(headers, origin);
        (response, fetched.body)
    }

    /// Builds the response to a CORS preflight.
    pub(crate) fn preflight(&self, request: &HeaderMap) -> Response<()> {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::NO_CONTENT;
        self.cors.write_preflight(response.headers_mut(), request);
        response
    }
}

/// Builds a problem document with `"proven": false`, without CORS headers.
pub(crate) fn problem(refusal: &Refusal) -> Reply {
    #[derive(Serialize)]
    struct Problem<'a> {
        r#type: &'static str,
        title: &'static str,
        status: u16,
        code: &'a str,
        detail: &'a str,
        proven: bool,
    }
    let status = StatusCode::from_u16(refusal.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    let problem = Problem {
        r#type: "about:blank",
        title: status.canonical_reason().unwrap_or("Refused"),
        status: status.as_u16(),
        code: refusal.code,
        detail: &refusal.detail,
        proven: false,
    };
    let mut body = serde_json::to_vec(&problem).unwrap_or_default();
    body.push(b'\n');
    let mut response = Response::new(());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(seconds) = refusal.retry_after_s {
        headers.insert(RETRY_AFTER, seconds.into());
    }
    if refusal.code == codes::METHOD_NOT_ALLOWED.name {
        headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    (response, body.into())
}

/// Converts the service's response to HTTP, without the proof headers.
pub(crate) fn without_proof(source: ServiceResponse, method: &str) -> Result<Reply, Refusal> {
    let has_no_body = response_content(method, &source).is_empty();
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::from_u16(source.status).map_err(malformed)?;
    let headers = response.headers_mut();
    headers.reserve(24);
    for (name, value) in source.fields {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(malformed)?;
        let value = HeaderValue::from_maybe_shared(Bytes::from(value)).map_err(malformed)?;
        headers.append(name, value);
    }
    Ok((response, if has_no_body { Bytes::new() } else { source.body }))
}

fn malformed(error: impl std::fmt::Display) -> Refusal {
    codes::ANSWER_MALFORMED.refusal(format!("the service's response is not valid HTTP: {error}"))
}

/// Appends `prefix` and an RFC 8941 byte sequence.
fn push_binary(out: &mut String, prefix: &str, bytes: &[u8]) {
    out.push_str(prefix);
    out.push(':');
    BASE64.encode_string(bytes, out);
    out.push(':');
}

/// Appends a `Server-Timing` value, which is in milliseconds.
fn push_timing(out: &mut String, timing: Timing) {
    let parts = [("order", timing.order_us), ("exec", timing.exec_us), ("sign", timing.sign_us)];
    for (position, (name, us)) in parts.into_iter().enumerate() {
        let separator = if position == 0 { "" } else { ", " };
        let _ = write!(out, "{separator}{name};dur={}.{:03}", us / 1000, us % 1000);
    }
}

/// Collects header values in a single allocation.
struct HeaderBuffer {
    text: String,
    ranges: Vec<(HeaderName, Range<usize>)>,
}

impl HeaderBuffer {
    fn with_capacity(bytes: usize) -> Self {
        Self { text: String::with_capacity(bytes), ranges: Vec::with_capacity(9) }
    }

    fn add(&mut self, name: HeaderName, write: impl FnOnce(&mut String)) {
        let start = self.text.len();
        write(&mut self.text);
        self.ranges.push((name, start..self.text.len()));
    }

    fn add_display(&mut self, name: HeaderName, value: impl std::fmt::Display) {
        self.add(name, |out| _ = write!(out, "{value}"));
    }

    fn write(self, headers: &mut HeaderMap) -> Result<(), Refusal> {
        let text = Bytes::from(self.text);
        for (name, range) in self.ranges {
            let value = HeaderValue::from_maybe_shared(text.slice(range)).map_err(malformed)?;
            headers.insert(name, value);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preference(values: &[&'static str]) -> Option<ProofPreference> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(PREFER, HeaderValue::from_static(value));
        }
        ProofPreference::from_headers(&headers)
    }

    #[test]
    fn the_first_known_proof_preference_is_used() {
        assert_eq!(preference(&[]), None);
        assert_eq!(preference(&["proof=link"]), Some(ProofPreference::Link));
        assert_eq!(
            preference(&["respond-async, Proof=\"none\"; a=b"]),
            Some(ProofPreference::None)
        );
        assert_eq!(preference(&["wait=5", "proof=inline"]), Some(ProofPreference::Inline));
        assert_eq!(preference(&["proof=link, proof=inline"]), Some(ProofPreference::Link));
        assert_eq!(preference(&["proof=other", "proofs=link", "proof"]), None);
    }

    #[test]
    fn timing_is_in_milliseconds() {
        let mut out = String::new();
        push_timing(&mut out, Timing { order_us: 1_234, exec_us: 5, sign_us: 2_000_000 });
        assert_eq!(out, "order;dur=1.234, exec;dur=0.005, sign;dur=2000.000");
    }

    #[test]
    fn a_problem_document_says_that_nothing_is_proven() {
        let refusal = codes::CLIENT_BUSY.refusal("a \"quote\"");
        let (response, body) = problem(&refusal);
        let json: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(json["proven"], false);
        assert_eq!(json["code"], "client-busy");
        assert_eq!(json["detail"], "a \"quote\"");
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert!(!response.headers().contains_key(QUORATE_INDEX));
    }
}
