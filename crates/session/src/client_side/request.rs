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
use std::net::IpAddr;

/// The headers that apply to one connection only.
const HOP_BY_HOP: &str = "connection keep-alive proxy-authenticate proxy-authorization \
    proxy-connection te trailer transfer-encoding upgrade";

const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PROTO: &str = "x-forwarded-proto";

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
    /// Appends a client's request, with the headers from [`forward`], to its session. Programs see
    /// `time_ms` as the current time.
    pub(super) fn next(
        head: &Parts,
        body: Bytes,
        session: &str,
        state: &mut SessionState,
        time_ms: u64,
        retry: Option<&str>,
    ) -> Self {
        let mut headers = head.headers.clone();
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

/// Returns the headers that instances get for those that the client at `peer` has sent.
pub(super) fn forward(sent: &HeaderMap, peer: IpAddr, has_tls: bool) -> HeaderMap {
    let listed = sent.get_all(header::CONNECTION).iter().filter_map(|it| it.to_str().ok());
    let listed: Vec<&str> = listed.flat_map(|it| it.split(',')).map(str::trim).collect();
    let passes = |name: &HeaderName| {
        let name = name.as_str();
        // Some servers treat `_` and `-` in a header's name as equal.
        let dashed = name.replace('_', "-");
        let is_own = dashed.starts_with("quorate-")
            || dashed != name && [FORWARDED_FOR, FORWARDED_PROTO].contains(&&*dashed);
        !is_own
            && !HOP_BY_HOP.split(' ').any(|it| it == name)
            && !matches!(name, "traceparent" | "content-length" | "accept-encoding" | "expect")
            && !listed.iter().any(|listed| listed.eq_ignore_ascii_case(name))
    };
    let mut headers = HeaderMap::new();
    for (name, value) in sent.iter().filter(|(name, _)| passes(name)) {
        headers.append(name, value.clone());
    }
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    let peer = peer.to_canonical().to_string();
    let claimed = headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes);
    let addresses = Vec::from_iter(claimed.chain([peer.as_bytes()])).join(&b", "[..]);
    if let Ok(addresses) = HeaderValue::from_bytes(&addresses) {
        headers.insert(FORWARDED_FOR, addresses);
    }
    if has_tls {
        set_header(&mut headers, FORWARDED_PROTO, "https");
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_forwarded_address_is_the_peers_whatever_the_client_sends() {
        let claimed = (FORWARDED_FOR, "192.0.2.1");
        for (sent, expected) in [
            (&[][..], "10.0.0.9"),
            (&[claimed], "192.0.2.1, 10.0.0.9"),
            (&[claimed, (FORWARDED_FOR, "é")], "192.0.2.1, é, 10.0.0.9"),
            (&[claimed, ("connection", "X-Forwarded-For, X-Forwarded-Proto")], "10.0.0.9"),
            (&[("x_forwarded-for", "192.0.2.1"), ("x_forwarded_proto", "http")], "10.0.0.9"),
        ] {
            let sent =
                sent.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            let headers = forward(&sent.collect(), "::ffff:10.0.0.9".parse().unwrap(), true);
            assert_eq!(headers[FORWARDED_FOR].as_bytes(), expected.as_bytes());
            assert_eq!((headers.len(), headers[FORWARDED_PROTO].as_bytes()), (3, &b"https"[..]));
        }
    }
}
