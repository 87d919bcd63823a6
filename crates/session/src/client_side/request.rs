//! The request that the client side sends to all instances.

use super::sessions::SessionState;
use crate::{
    auth::{CoveredRequest, hex},
    chain::{self, CHAIN, RETRY},
    exchange::set_header,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use quorate_types::Digest;

/// The headers that apply to one connection only.
const HOP_BY_HOP: &str = "connection keep-alive proxy-authenticate proxy-authorization \
    proxy-connection te trailer transfer-encoding upgrade";

/// A client's request with the headers that the client side adds.
#[derive(Debug)]
pub(super) struct OutgoingRequest {
    /// The name under which the gate records the request's operations.
    pub(super) name: String,
    pub(super) headers: HeaderMap,
    /// The part that the MAC covers, and its digest.
    pub(super) covered: CoveredRequest,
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
        let mut headers = forwarded_headers(head);
        set_header(&mut headers, "quorate-session", &format!("{session} {}", state.next));
        set_header(&mut headers, "quorate-time", &time_ms.to_string());
        set_header(&mut headers, CHAIN, &format!("{} {}", state.chain, hex(&state.head.0)));
        if let Some(retry) = retry {
            set_header(&mut headers, RETRY, retry);
        }
        state.head = chain::request_hash(CoveredRequest::new(head, &headers, body.clone()));
        state.next += 1;
        let derived = chain::derived_headers(time_ms, &state.head, retry);
        derived.iter().for_each(|(name, value)| set_header(&mut headers, name, value));
        let covered = CoveredRequest::new(head, &headers, body);
        Self { name: derived[0].1.clone(), headers, digest: covered.digest(), covered }
    }
}

/// Returns the client's headers that instances get.
fn forwarded_headers(head: &Parts) -> HeaderMap {
    let listed = head.headers.get_all(header::CONNECTION).iter().filter_map(|it| it.to_str().ok());
    let listed: Vec<&str> = listed.flat_map(|it| it.split(',')).map(str::trim).collect();
    let passes = |name: &HeaderName| {
        let name = name.as_str();
        !HOP_BY_HOP.split(' ').any(|it| it == name)
            && !name.starts_with("quorate-")
            // Some servers treat `_` and `-` in a header's name as equal.
            && !name.starts_with("quorate_")
            && !matches!(name, "traceparent" | "content-length" | "accept-encoding" | "expect")
            && !listed.iter().any(|listed| listed.eq_ignore_ascii_case(name))
    };
    let mut headers = HeaderMap::new();
    for (name, value) in head.headers.iter().filter(|(name, _)| passes(name)) {
        headers.append(name, value.clone());
    }
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers
}
