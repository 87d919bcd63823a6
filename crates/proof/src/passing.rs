//! Which header fields pass between clients and the service, and what of them an exchange holds.
//!
//! On chains of the first rules those that [`Coverage`] names pass, and no others. On those of the
//! second all end-to-end fields pass, but for short lists that `docs/http.md` publishes:
//!
//! - **In a response** each field that passes is covered. So a response announces the further
//!   fields that it has itself, in the order of their names; one that stands in several lines has
//!   its values joined by `, `, as RFC 9110 section 5.3 allows.
//! - **In a request** only the fields of every exchange are covered by their values, because a
//!   verifier does not see all others: browsers add some. One covered field of the response,
//!   [`BOUND`], holds a salted digest of each further one. Who sent a field can check it.
//!
//! [`FieldRules`] has one answer to every question about this, for gateways, replicas and audits.

use crate::{
    chain_rules::ChainRules,
    coverage::{Coverage, RESPONSE_FIELDS},
    exchange::{ExchangeError, exchange_base, has_body, with_defaults},
    identity::fingerprint_with,
    public_url::{FORWARDED, PublicUrl},
    request_check::{RequestFault, check_request_quoted, check_request_under},
    text::{is_covered_value, is_lower_token, push_byte_sequence, trimmed},
};
use quorate_types::{Digest, Request, Response, Salt};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// The response field that binds further request fields: `origin=:..:, referer=:..:`.
pub const BOUND: &str = "bound-request-fields";

/// The response field that names the entry whose answer a retry gets again, in an entry of its own.
pub const FIRST_ANSWER: &str = "first-answer";

/// The covered request fields by which clients show who they are. They are refreshed now and then.
pub const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// How many bytes of a digest stand for a request field. Nobody can find another value for a field
/// that was sent, which is all that is asked of them.
const BINDING_DIGEST_BYTES: usize = 16;

/// What [`BOUND`] takes for a field beside its name.
pub(crate) const BINDING_OVERHEAD_BYTES: usize = 32;

/// Which fields pass on a chain with this service, and what exchanges hold of them.
#[derive(Clone, Copy, Debug)]
pub struct FieldRules<'a> {
    /// The rules that the chain follows.
    pub chain: ChainRules,
    /// The service's own extra fields.
    pub coverage: &'a Coverage,
}

impl FieldRules<'_> {
    /// Whether a request field, in lower case, reaches the service beside the covered ones.
    #[must_use]
    pub fn is_further(self, name: &str) -> bool {
        self.chain >= ChainRules::V2 && !self.is_covered(name) && request_header_passes(name)
    }

    /// Whether this is the gateway's word for the URL that its client used.
    pub(crate) fn is_forwarded(self, name: &str, value: &str) -> bool {
        self.chain >= ChainRules::V2
            && name == FORWARDED
            && PublicUrl::of_forwarded(value).is_some()
    }

    pub(crate) fn is_covered(self, name: &str) -> bool {
        self.coverage.request_fields().any(|covered| covered == name)
    }

    /// Whether a request has the form in which requests are ordered. No signature is checked here.
    ///
    /// # Errors
    /// [`RequestFault`], with the status for the client and a stable code.
    pub fn check_request(self, request: &Request) -> Result<(), RequestFault> {
        check_request_under(request, self)
    }

    /// As [`Self::check_request`], but a key without quotes is refused. It is for replaying logs
    /// that hold such a refusal as an answer.
    ///
    /// # Errors
    /// [`RequestFault`].
    pub fn check_request_quoted(self, request: &Request) -> Result<(), RequestFault> {
        check_request_quoted(request, self)
    }

    /// A service's response as clients see it and logs hold it: what does not pass is dropped, and
    /// defaults and announcements are added. A response that went through here stays as it is.
    ///
    /// What cannot be repaired is left for [`Self::base`] to refuse.
    #[must_use]
    pub fn response(self, request: &Request, response: Response) -> Response {
        match self.chain {
            ChainRules::V1 => with_defaults(response, self.coverage),
            ChainRules::V2 => self.response_v2(request, response),
        }
    }

    fn response_v2(self, request: &Request, response: Response) -> Response {
        let Response { status, fields: given, mut body } = response;
        let mut standard: Vec<(String, String)> = Vec::with_capacity(given.len() + 2);
        let mut extra: BTreeMap<String, String> = BTreeMap::new();
        let is_head = request.method == "HEAD" && has_body("", status);
        for (name, value) in given {
            let (name, value) = (name.to_ascii_lowercase(), trimmed(&value));
            if RESPONSE_FIELDS.contains(&name.as_str()) {
                let first = standard.iter_mut().find(|(known, _)| *known == name);
                match first.filter(|_| name == "cache-control") {
                    Some((_, first)) => push_joined(first, value),
                    None => standard.push((name, value.to_owned())),
                }
            } else if self.response_header_passes(&name, is_head) && is_covered_value(value) {
                let joined = extra.get_mut(&name);
                match joined {
                    Some(joined) => push_joined(joined, value),
                    None => _ = extra.insert(name, value.to_owned()),
                }
            }
        }
        if is_head && !body.is_empty() {
            // What a GET would have been answered with.
            extra.entry("content-length".to_owned()).or_insert_with(|| body.len().to_string());
        }
        if request.method == "HEAD" {
            body.clear();
        }
        extra.extend(self.binding_value(request).map(|bound| (BOUND.to_owned(), bound)));
        let request = self.coverage.request.clone();
        let coverage = Coverage { request, response: extra.keys().cloned().collect() };
        standard.extend(extra);
        with_defaults(Response { status, fields: standard, body }, &coverage)
    }

    fn response_header_passes(self, name: &str, is_head: bool) -> bool {
        match name {
            BOUND => false,
            "content-length" => is_head,
            _ => {
                self.coverage.response.iter().any(|covered| covered == name)
                    || response_field_passes(name)
            }
        }
    }

    /// The signature base of a request and a response that [`Self::response`] gave.
    ///
    /// # Errors
    /// As [`exchange_base`].
    pub fn base(
        self,
        authority: &str,
        request: &Request,
        response: &Response,
    ) -> Result<String, ExchangeError> {
        match (self.chain, response.field("quorate-covers")) {
            (ChainRules::V1, _) => exchange_base(authority, request, response, self.coverage),
            (ChainRules::V2, announced) => {
                let coverage = announced.map(Coverage::parse).transpose();
                let coverage = coverage.map_err(|_| ExchangeError::Announcement)?;
                exchange_base(authority, request, response, &coverage.unwrap_or_default())
            }
        }
    }

    /// What two requests under one key must share to be the same. Further fields do not count:
    /// browsers change them between two tries. Neither do credentials, which are refreshed.
    #[must_use]
    pub fn fingerprint(self, request: &Request) -> Digest {
        let is_included = |name: &str| {
            self.chain == ChainRules::V1 || self.is_covered(name) && !CREDENTIALS.contains(&name)
        };
        fingerprint_with(request, is_included)
    }

    /// The same with credentials: what the first answer's proof has in common with this request.
    #[must_use]
    pub fn whole_fingerprint(self, request: &Request) -> Digest {
        fingerprint_with(request, |name| self.chain == ChainRules::V1 || self.is_covered(name))
    }

    /// The value of [`BOUND`]; `None` where the request has no further fields.
    fn binding_value(self, request: &Request) -> Option<String> {
        let mut out = String::new();
        for (name, value) in request.fields.iter().filter(|(name, _)| !self.is_covered(name)) {
            if !out.is_empty() {
                out.push_str(", ");
            }
            out.push_str(name);
            out.push('=');
            push_byte_sequence(&mut out, &header_digest(&request.salt, name, value));
        }
        (!out.is_empty()).then_some(out)
    }
}

/// The first 16 bytes of SHA-256(salt || "NAME: VALUE"), which stand for a request field.
fn header_digest(salt: &Salt, name: &str, value: &str) -> [u8; BINDING_DIGEST_BYTES] {
    let hash = Sha256::new().chain_update(salt.0).chain_update(name);
    let hash: [u8; 32] = hash.chain_update(": ").chain_update(value).finalize().into();
    std::array::from_fn(|index| hash[index])
}

/// The first field that a client sent and that did not reach the service as it was sent, by what
/// the response says of it. Fields that never pass do not count.
pub(crate) fn find_unbound_header(
    rules: FieldRules<'_>,
    sent: &[(String, String)],
    salt: &Salt,
    bound: Option<&str>,
) -> Option<String> {
    let given = joined_fields(sent.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let connection = given.get("connection").cloned().unwrap_or_default();
    let is_connection_option =
        |name: &str| connection.split(',').any(|it| it.trim().eq_ignore_ascii_case(name));
    let extra =
        given.into_iter().filter(|(name, _)| rules.is_further(name) && !is_connection_option(name));
    // A proxy on the way adds its own preferences.
    let mut extra = extra.filter(|(name, value)| name != "prefer" && is_covered_value(value));
    let is_bound = |name: &str, value: &str| {
        let mut expected = format!("{name}=");
        push_byte_sequence(&mut expected, &header_digest(salt, name, value));
        bound.is_some_and(|bound| bound.split(", ").any(|bound| bound == expected))
    };
    extra.find(|(name, value)| !is_bound(name, value)).map(|(name, _)| name)
}

/// Fields by their names in lower case, the values of several lines joined (RFC 9110 section 5.3).
#[must_use]
pub fn joined_fields<'a>(
    fields: impl Iterator<Item = (&'a str, &'a str)>,
) -> BTreeMap<String, String> {
    let mut joined: BTreeMap<String, String> = BTreeMap::new();
    for (name, value) in fields {
        let value = trimmed(value);
        match joined.get_mut(&name.to_ascii_lowercase()) {
            Some(first) => push_joined(first, value),
            None => _ = joined.insert(name.to_ascii_lowercase(), value.to_owned()),
        }
    }
    joined
}

/// Joins two lines of one field; an empty one adds nothing to a list.
fn push_joined(first: &mut String, next: &str) {
    if !first.is_empty() && !next.is_empty() {
        first.push_str(", ");
    }
    first.push_str(next);
}

/// Fields that speak of a connection and not of a message (RFC 9110 section 7.6.1), and `Proxy`,
/// which programs behind CGI take for the name of a proxy.
fn is_hop_by_hop(name: &str) -> bool {
    name.starts_with("proxy-")
        || matches!(
            name,
            "connection"
                | "http2-settings"
                | "keep-alive"
                | "proxy"
                | "te"
                | "trailer"
                | "transfer-encoding"
                | "upgrade"
        )
}

/// Fields by which tracing tools find what belongs together: each hop has its own.
fn is_tracing(name: &str) -> bool {
    matches!(name, "baggage" | "traceparent" | "tracestate")
}

/// Whether a request field passes. Names of other characters than letters, digits and hyphens do
/// not: behind CGI, WSGI and the like `X_Forwarded_For` is `X-Forwarded-For`.
fn request_header_passes(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_stripped = matches!(
        name,
        // The gateway's part of the conversation.
        "accept-encoding"
            | "content-digest"
            | "content-encoding"
            | "content-length"
            | "content-range"
            | "date"
            | "expect"
            | "host"
            | "signature"
            | "signature-input"
            // What a proxy says, and a client must not.
            | "cdn-loop"
            | "client-ip"
            | "forwarded"
            | "front-end-https"
            | "true-client-ip"
            | "via"
            | "x-client-ip"
            | "x-cluster-client-ip"
            | "x-host"
            | "x-original-host"
            | "x-original-url"
            | "x-real-ip"
            | "x-rewrite-url"
            | "x-scheme"
            | "x-url-scheme"
    );
    let reserved_prefixes = ["quorate-", "x-forwarded-", "access-control-request-"];
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(is_allowed)
        && !is_stripped
        && !is_hop_by_hop(name)
        && !is_tracing(name)
        && !reserved_prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether a response field, in lower case, passes on chains of the second rules, beside those of
/// every exchange.
#[must_use]
pub fn response_field_passes(name: &str) -> bool {
    let is_stripped = matches!(
        name,
        // The gateway's part of the conversation.
        "alt-svc"
            | "content-digest"
            | "content-encoding"
            | "content-length"
            | "date"
            | "server"
            | "server-timing"
            | "via"
            // What differs between instances, and says nothing about the answer.
            | "x-correlation-id"
            | "x-process-time"
            | "x-request-id"
            | "x-response-time"
            | "x-runtime"
            | "x-trace-id"
    );
    is_lower_token(name)
        && !is_stripped
        && !is_hop_by_hop(name)
        && !is_tracing(name)
        && !name.starts_with("quorate-")
        && !name.starts_with("access-control-")
}

#[cfg(test)]
mod tests;
