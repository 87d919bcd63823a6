//! The request that the client side sends to all instances.

use super::sessions::SessionState;
use crate::{
    auth::{covered_headers, hex, request_digest},
    chain::{self, CHAIN, RETRY},
    saved::AuthenticatedRequest,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts, uri::PathAndQuery};
use quorate_types::Digest;

/// The headers that apply to one connection only.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// A client's request with the headers that the client side adds.
#[derive(Debug)]
pub(super) struct OutgoingRequest {
    /// The name under which the gate records the request's operations.
    pub(super) name: String,
    pub(super) headers: HeaderMap,
    /// The part that the MAC covers, and its digest.
    pub(super) authenticated: AuthenticatedRequest,
    pub(super) digest: Digest,
}

impl OutgoingRequest {
    /// Appends a client's request to its session. Programs see `time_ms` as the current time.
    pub(super) fn next(
        head: &Parts,
        body: Bytes,
        session: &str,
        state: &mut SessionState,
        time_ms: u64,
        retry: Option<&str>,
    ) -> Self {
        let method = head.method.to_string();
        let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str).to_owned();
        let mut headers = forwarded_headers(head);
        let position = [
            ("quorate-session", format!("{session} {}", state.next)),
            ("quorate-time", time_ms.to_string()),
            (CHAIN, format!("{} {}", state.chain, hex(&state.head.0))),
        ];
        insert(&mut headers, position);
        insert(&mut headers, retry.map(|it| (RETRY, it.to_owned())));
        state.head = chain::request_hash(&method, &target, covered_headers(&headers), &body);
        state.next += 1;
        let derived = chain::derived_headers(time_ms, &state.head, retry);
        let name = derived[0].1.clone();
        insert(&mut headers, derived);
        let covered = covered_headers(&headers);
        let digest = request_digest(&method, &target, &covered, &body);
        let authenticated = AuthenticatedRequest { method, target, headers: covered, body };
        Self { name, headers, authenticated, digest }
    }
}

fn insert(headers: &mut HeaderMap, added: impl IntoIterator<Item = (&'static str, String)>) {
    for (name, value) in added {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    }
}

/// Returns the client's headers that instances get.
fn forwarded_headers(head: &Parts) -> HeaderMap {
    let listed: Vec<String> = head
        .headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect();
    let passes = |name: &HeaderName| {
        let name = name.as_str();
        !HOP_BY_HOP.contains(&name)
            && !name.starts_with("quorate-")
            // Some servers treat `_` and `-` in a header's name as equal.
            && !name.starts_with("quorate_")
            && !matches!(name, "traceparent" | "content-length" | "accept-encoding" | "expect")
            && !listed.iter().any(|listed| listed == name)
    };
    let mut headers = HeaderMap::new();
    for (name, value) in head.headers.iter().filter(|(name, _)| passes(name)) {
        headers.append(name, value.clone());
    }
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers
}
