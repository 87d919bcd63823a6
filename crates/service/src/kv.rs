//! The built-in key-value service.
//!
//! | request | response |
//! |---|---|
//! | `PUT /kv/{key}` | 201 for a new key, 204 for a replaced value; both with `ETag` |
//! | `GET`, `HEAD /kv/{key}` | 200 with the value and its `ETag`, or 404 |
//! | `DELETE /kv/{key}` | 204 or 404 |
//! | `POST /kv/{key}/cas` | 200 and the new `ETag`, or 409 with `{"actual":..}` |
//!
//! - **Keys** are one percent-decoded path segment: `/kv/a%2Fb` is the key `a/b`, and `/kv/a` and
//!   `/kv/%61` are the same key. An invalid escape gets 400, a decoded key of more than 1,024 bytes
//!   gets 414, and an empty key gets 404. The query is ignored.
//! - **Values** are raw bytes. `GET` returns the `Content-Type` of the `PUT`, or
//!   `application/octet-stream` if it had none.
//! - **`ETag`** is the quoted index of the last write: `"17"`. A failed `If-Match` gets 412. An
//!   `If-None-Match` that matches (`*` matches any value) gets 304 for `GET` and `HEAD`, and 412
//!   otherwise. Both headers take lists, and `If-Match` uses strong comparison.
//! - **`cas`** (compare and set) takes exactly `{"expect":E,"set":S}`. Each is a string, or `null`
//!   for no value. If the value equals `E` byte for byte, it becomes `S`, with no `Content-Type`.
//!   The 200 has an `ETag` even if no value remains. If the actual value is not UTF-8, the 409
//!   replaces invalid bytes with U+FFFD and adds `"utf8":false`.
//! - **Errors** are problem documents: `not-found`, `method-not-allowed`, `key-encoding`,
//!   `kv-key-too-long`, `precondition-failed`, `cas-malformed`.

use crate::{Service, context::Context};
use bytes::Bytes;
use quorate_types::{
    Index, Request, Response,
    bug::{Bug, seeded},
};
use serde::Deserialize;
use std::borrow::Cow;

/// The key-value service. It keeps all its data in the context's state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kv;

/// The maximum length of a decoded key.
pub const KEY_BYTES_MAX: usize = 1024;

/// The `Content-Type` of a value that was written without one.
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

impl Service for Kv {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        let result = Operation::parse(request).and_then(|operation| match operation {
            Operation::Read(key) => read(cx, request, &key),
            Operation::Write(key) => write(cx, request, &key),
            Operation::Delete(key) => delete(cx, request, &key),
            Operation::Cas(key, cas) => compare_and_set(cx, request, &key, &cas),
        });
        // Both variants hold a response. `Err` only allows early returns.
        result.unwrap_or_else(|problem| problem)
    }

    fn tenant_of(&self, key: &[u8]) -> Option<Vec<u8>> {
        Some(key.to_vec())
    }
}

/// A parsed request.
enum Operation {
    Read(Vec<u8>),
    Write(Vec<u8>),
    Delete(Vec<u8>),
    Cas(Vec<u8>, Cas),
}

/// The body of `POST /kv/{key}/cas`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cas {
    // Serde lets a plain `Option` be omitted, but a forgotten `set` must not delete the value.
    #[serde(deserialize_with = "Option::deserialize")]
    expect: Option<String>,
    #[serde(deserialize_with = "Option::deserialize")]
    set: Option<String>,
}

impl Operation {
    fn parse(request: &Request) -> Result<Self, Response> {
        let rest = request.path.strip_prefix("/kv/").ok_or_else(no_such_path)?;
        let (segment, action) = match rest.split_once('/') {
            None => (rest, None),
            Some((segment, action)) => (segment, Some(action)),
        };
        if segment.is_empty() || action.is_some_and(|action| action != "cas") {
            return Err(no_such_path());
        }
        match (request.method.as_str(), action) {
            ("GET" | "HEAD", None) => Ok(Self::Read(parse_key(segment)?)),
            ("PUT", None) => Ok(Self::Write(parse_key(segment)?)),
            ("DELETE", None) => Ok(Self::Delete(parse_key(segment)?)),
            ("POST", Some(_)) => {
                let key = parse_key(segment)?;
                let cas = serde_json::from_slice(&request.body).map_err(|_| cas_malformed())?;
                Ok(Self::Cas(key, cas))
            }
            (_, action) => Err(Response::problem(
                405,
                "method-not-allowed",
                "/kv/{key} takes GET, HEAD, PUT and DELETE; /kv/{key}/cas takes POST",
            )
            .with_field("allow", if action.is_some() { "POST" } else { "GET, HEAD, PUT, DELETE" })),
        }
    }
}

fn read(cx: &mut Context<'_>, request: &Request, key: &[u8]) -> Result<Response, Response> {
    let index = cx.index();
    let visible = |current: &Value| !seeded(Bug::StaleRead) || current.write_index.next() != index;
    let Some(current) = Value::load(cx, key).filter(visible) else { return Err(no_such_key()) };
    check_match(request, Some(&current))?;
    if none_match_fails(request, Some(&current)) {
        return Ok(response_with_etag(304, current.write_index));
    }
    let content_type =
        if current.content_type.is_empty() { DEFAULT_CONTENT_TYPE } else { &current.content_type };
    Ok(response_with_etag(200, current.write_index).with_body(content_type, current.body.clone()))
}

fn write(cx: &mut Context<'_>, request: &Request, key: &[u8]) -> Result<Response, Response> {
    let current = Value::load(cx, key);
    check_write(request, current.as_ref())?;
    let content_type = request.field("content-type").unwrap_or_default().to_owned();
    let value = Value { write_index: cx.index(), content_type, body: request.body.clone() };
    value.store(cx, key);
    Ok(response_with_etag(if current.is_some() { 204 } else { 201 }, value.write_index))
}

fn delete(cx: &mut Context<'_>, request: &Request, key: &[u8]) -> Result<Response, Response> {
    let Some(current) = Value::load(cx, key) else { return Err(no_such_key()) };
    check_write(request, Some(&current))?;
    cx.state().delete(key);
    Ok(Response::new(204))
}

fn compare_and_set(
    cx: &mut Context<'_>,
    request: &Request,
    key: &[u8],
    cas: &Cas,
) -> Result<Response, Response> {
    let current = Value::load(cx, key);
    check_write(request, current.as_ref())?;
    let actual = current.as_ref().map(|current| &current.body[..]);
    let is_expected = actual == cas.expect.as_ref().map(String::as_bytes);
    if !is_expected && !seeded(Bug::CasWithoutCompare) {
        return Err(Response::new(409).with_body("application/json", conflict_body(actual)));
    }
    let write_index = cx.index();
    match &cas.set {
        Some(set) => {
            let body = Bytes::copy_from_slice(set.as_bytes());
            Value { write_index, content_type: String::new(), body }.store(cx, key);
        }
        None => {
            cx.state().delete(key);
        }
    }
    Ok(response_with_etag(200, write_index))
}

/// A stored value. Its encoding is the index (8 bytes), the length of `content_type` (4 bytes),
/// `content_type` and `body`. Numbers are big-endian.
struct Value {
    write_index: Index,
    /// The `Content-Type` of the `PUT`, or empty if it had none.
    content_type: String,
    body: Bytes,
}

impl Value {
    fn load(cx: &mut Context<'_>, key: &[u8]) -> Option<Self> {
        let stored = cx.state().get(key)?;
        let (write_index, rest) = stored.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (content_type, body) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some(Self {
            write_index: Index(u64::from_be_bytes(*write_index)),
            content_type: String::from_utf8_lossy(content_type).into_owned(),
            body: stored.slice_ref(body),
        })
    }

    fn store(&self, cx: &mut Context<'_>, key: &[u8]) {
        // A header's value is limited by the request head, so it is far below 2^32 bytes.
        let length = u32::try_from(self.content_type.len()).unwrap_or(u32::MAX).to_be_bytes();
        let index = self.write_index.0.to_be_bytes();
        let stored = [&index, &length[..], self.content_type.as_bytes(), &self.body].concat();
        cx.state().put(key, stored);
    }
}

/// Decodes a path segment into a key.
fn parse_key(segment: &str) -> Result<Vec<u8>, Response> {
    let key = percent_decoded(segment).ok_or_else(|| {
        Response::problem(400, "key-encoding", "a % in the key is not followed by two hex digits")
    })?;
    match key.len() {
        0..=KEY_BYTES_MAX => Ok(key),
        _ => Err(Response::problem(414, "kv-key-too-long", "a key has at most 1024 bytes")),
    }
}

fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    let decoded: Vec<u8> = percent_encoding::percent_decode_str(text).collect();
    // A valid escape is two bytes longer than its value, and an invalid one stays as it is.
    (decoded.len() + 2 * text.matches('%').count() == text.len()).then_some(decoded)
}

/// Checks `If-Match` and `If-None-Match` for a request that writes.
fn check_write(request: &Request, current: Option<&Value>) -> Result<(), Response> {
    check_match(request, current)?;
    if none_match_fails(request, current) { Err(precondition_failed()) } else { Ok(()) }
}

fn check_match(request: &Request, current: Option<&Value>) -> Result<(), Response> {
    match request.field("if-match") {
        Some(tags) if !matches_etag(tags, current, |tag| tag) => Err(precondition_failed()),
        _ => Ok(()),
    }
}

fn none_match_fails(request: &Request, current: Option<&Value>) -> bool {
    request
        .field("if-none-match")
        .is_some_and(|tags| matches_etag(tags, current, strip_weak_prefix))
}

/// Removes a tag's `W/`, because `If-None-Match` compares weakly (RFC 9110 section 13.1.2).
fn strip_weak_prefix(tag: &str) -> &str {
    tag.strip_prefix("W/").unwrap_or(tag)
}

/// Returns whether a list of entity tags, or `*`, matches the value. Splitting at every comma is
/// safe: this service's tags have none, and a fragment of a foreign tag is never fully quoted.
fn matches_etag(tags: &str, current: Option<&Value>, normalise: impl Fn(&str) -> &str) -> bool {
    let Some(current) = current else { return false };
    let tags = tags.trim();
    tags == "*" || tags.split(',').any(|tag| normalise(tag.trim()) == etag(current.write_index))
}

fn etag(write_index: Index) -> String {
    format!("\"{}\"", write_index.0)
}

fn response_with_etag(status: u16, write_index: Index) -> Response {
    Response::new(status).with_field("etag", etag(write_index))
}

fn conflict_body(actual: Option<&[u8]>) -> String {
    let Some(actual) = actual else { return r#"{"actual":null}"#.to_owned() };
    let text = String::from_utf8_lossy(actual);
    // The conversion allocates only if it replaced invalid bytes.
    let note = if matches!(text, Cow::Owned(_)) { r#","utf8":false"# } else { "" };
    format!("{{\"actual\":{}{note}}}", serde_json::Value::from(text))
}

fn no_such_path() -> Response {
    Response::problem(404, "not-found", "there are /kv/{key} and /kv/{key}/cas, and nothing else")
}

fn no_such_key() -> Response {
    Response::problem(404, "not-found", "no value has this key")
}

fn precondition_failed() -> Response {
    Response::problem(412, "precondition-failed", "the value is not one that the request names")
}

fn cas_malformed() -> Response {
    Response::problem(
        400,
        "cas-malformed",
        "the content must be {\"expect\":E,\"set\":S}, each a string or null",
    )
}
