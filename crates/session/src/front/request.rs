//! A request as all middle tiers get it.

use super::sessions::SessionState;
use crate::{
    chain::{self, CHAIN, RETRY},
    saved::AuthenticatedRequest,
    seal::{covered_headers, hex, request_digest},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts, uri::PathAndQuery};
use quorate_types::Digest;

/// Header fields that end with the connection.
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

/// See the module.
#[derive(Debug)]
pub(super) struct OutgoingRequest {
    /// Its name, under which the gate has its operations.
    pub(super) name: String,
    /// The fields that are sent.
    pub(super) headers: HeaderMap,
    /// What is sealed, and the digest of that.
    pub(super) authenticated: AuthenticatedRequest,
    pub(super) digest: Digest,
}

impl OutgoingRequest {
    /// Makes a client's request the next of its session, at the time that programs will see.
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
        let request = derived[0].1.clone();
        insert(&mut headers, derived);
        let covered = covered_headers(&headers);
        let digest = request_digest(&method, &target, &covered, &body);
        Self {
            name: request,
            headers,
            authenticated: AuthenticatedRequest { method, target, headers: covered, body },
            digest,
        }
    }
}

fn insert(headers: &mut HeaderMap, added: impl IntoIterator<Item = (&'static str, String)>) {
    for (name, value) in added {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    }
}

/// The client's fields that middle tiers get.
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
            // Some servers read this as the same name.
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
