//! A request as all middle tiers get it.

use super::sessions::Lanes;
use crate::{
    chain::{self, CHAIN, RETRY},
    saved::Asked,
    seal::{hex, request_digest, sealed_fields},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts, uri::PathAndQuery};
use quorate_types::Digest;

/// Header fields that end with the connection.
const OF_CONNECTION: [&str; 9] = [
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
pub(super) struct Agreed {
    /// Its name, under which the gate has its operations.
    pub(super) request: String,
    /// The fields that are sent.
    pub(super) fields: HeaderMap,
    /// What is sealed, and the digest of that.
    pub(super) asked: Asked,
    pub(super) digest: Digest,
}

impl Agreed {
    /// Makes a client's request the next of its session, at the time that programs will see.
    pub(super) fn next(
        head: &Parts,
        body: Bytes,
        session: &str,
        lanes: &mut Lanes,
        (time_ms, retry): (u64, Option<&str>),
    ) -> Self {
        let method = head.method.to_string();
        let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str).to_owned();
        let mut fields = passing(head);
        let place = [
            ("quorate-session", format!("{session} {}", lanes.next)),
            ("quorate-time", time_ms.to_string()),
            (CHAIN, format!("{} {}", lanes.chain, hex(&lanes.head.0))),
        ];
        insert(&mut fields, place);
        insert(&mut fields, retry.map(|it| (RETRY, it.to_owned())));
        lanes.head = chain::hash((&method, &target), sealed_fields(&fields), &body);
        lanes.next += 1;
        let derived = chain::derived(time_ms, &lanes.head, retry);
        let request = derived[0].1.clone();
        insert(&mut fields, derived);
        let sealed = sealed_fields(&fields);
        let digest = request_digest((&method, &target), &sealed, &body);
        Self { request, fields, asked: Asked { method, target, fields: sealed, body }, digest }
    }
}

fn insert(fields: &mut HeaderMap, ours: impl IntoIterator<Item = (&'static str, String)>) {
    for (name, value) in ours {
        if let Ok(value) = HeaderValue::try_from(value) {
            fields.insert(name, value);
        }
    }
}

/// The client's fields that middle tiers get.
fn passing(head: &Parts) -> HeaderMap {
    let named: Vec<String> = head
        .headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect();
    let passes = |name: &HeaderName| {
        let name = name.as_str();
        !OF_CONNECTION.contains(&name)
            && !name.starts_with("quorate-")
            // Some servers read this as the same name.
            && !name.starts_with("quorate_")
            && !matches!(name, "traceparent" | "content-length" | "accept-encoding" | "expect")
            && !named.iter().any(|named| named == name)
    };
    let mut fields = HeaderMap::new();
    for (name, value) in head.headers.iter().filter(|(name, _)| passes(name)) {
        fields.append(name, value.clone());
    }
    fields.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    fields
}
