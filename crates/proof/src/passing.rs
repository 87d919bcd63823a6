//! The headers that pass between clients and the service, and how an exchange covers them.
//!
//! Under version 1 of the chain rules, only the headers in [`Coverage`] pass. Under version 2, all
//! end-to-end headers pass, except for the short lists in `docs/reference/http.md`. An *extra*
//! header is one that passes although the service's coverage does not name it.
//!
//! - **In a response**, every header that passes is covered. Each response lists its own extra
//!   headers in `Quorate-Covers`, sorted by name. The values of a repeated header are joined with
//!   `, `, as RFC 9110 section 5.3 allows.
//! - **In a request**, extra headers are not covered by value, because a verifier may not see all
//!   of them: browsers add some. Instead, the covered response header [`BOUND`] holds a salted
//!   digest of each extra header. A client can check the digests of the headers that it sent.
//!
//! Gateways, replicas and audits all apply these rules through [`FieldRules`].

use crate::{
    chain_rules::ChainRules,
    coverage::{Coverage, RESPONSE_FIELDS, covers_value},
    delivery::CACHING_OF_OTHERS,
    exchange::{BodyDigests, ExchangeError, has_body, hashed_base, normalised, with_defaults},
    idempotency::has_bare_key,
    identity::fingerprint_with,
    public_url::{FORWARDED, PublicUrl},
    request_check::{RequestFault, check_request_under},
    request_rules::RequestRules,
    text::{is_covered_value, is_lower_token, push_byte_sequence, trimmed},
    tree::sha256,
};
use quorate_types::{Digest, Request, Response, Salt, Sha256};
use std::collections::BTreeMap;

/// The response header that holds the digests of extra request headers:
/// `origin=:..:, referer=:..:`.
pub const BOUND: &str = "bound-request-fields";

/// The response header that names the entry of the first response, when a retry gets that response
/// again in a new entry.
pub const FIRST_ANSWER: &str = "first-answer";

const COVERS: &str = "quorate-covers";

/// The covered request headers that authenticate a client. Their values may change between retries.
pub const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// The length of a request header's digest. It only has to resist second preimages.
const BINDING_DIGEST_BYTES: usize = 16;

/// The bytes that [`BOUND`] needs for each header, in addition to the header's name.
pub(crate) const BINDING_OVERHEAD_BYTES: usize = 32;

/// The rules for which headers pass and how exchanges cover them, for one chain and service.
#[derive(Clone, Copy, Debug)]
pub struct FieldRules<'a> {
    /// The rules that the chain follows.
    pub chain: ChainRules,
    /// The headers that the service's configuration covers.
    pub coverage: &'a Coverage,
}

impl FieldRules<'_> {
    /// Whether a request header is an extra one: it reaches the service, but is not covered by
    /// value. `name` must be in lower case.
    #[must_use]
    pub fn is_further(self, name: &str) -> bool {
        self.chain >= ChainRules::V2 && !self.is_covered(name) && request_header_passes(name)
    }

    /// Whether this is the header in which the gateway records the URL that its client used.
    pub(crate) fn is_forwarded(self, name: &str, value: &str) -> bool {
        self.chain >= ChainRules::V2
            && name == FORWARDED
            && PublicUrl::forwarded_parts(value).is_some()
    }

    pub(crate) fn is_covered(self, name: &str) -> bool {
        self.coverage.request_fields().any(|covered| covered == name)
    }

    /// Checks that a request has the form required for ordering. It does not verify signatures.
    ///
    /// # Errors
    /// [`RequestFault`], with the status for the client and a stable code.
    pub fn check_request(self, request: &Request) -> Result<(), RequestFault> {
        check_request_under(request, self, RequestRules::None)
    }

    /// Like [`Self::check_request`], but refuses an idempotency key without quotes. It is needed to
    /// replay logs that contain such a refusal as a response.
    ///
    /// # Errors
    /// [`RequestFault::Key`] for a key without quotes, and otherwise as for
    /// [`Self::check_request`].
    pub fn check_request_quoted(self, request: &Request) -> Result<(), RequestFault> {
        match self.check_request(request) {
            // These results come from the checks that follow the check of the key's form.
            Ok(())
            | Err(
                RequestFault::KeyTooShort
                | RequestFault::TargetTooLong
                | RequestFault::FieldsTooLong,
            ) if has_bare_key(request) => Err(RequestFault::Key),
            checked => checked,
        }
    }

    /// Converts a service's response to the form that clients see and logs store. It drops headers
    /// that do not pass, and adds default headers and `Quorate-Covers`. It is idempotent.
    ///
    /// It leaves any other problem for [`Self::base`] to refuse.
    #[must_use]
    pub fn response(self, request: &Request, response: Response) -> Response {
        match self.chain {
            ChainRules::V1 => with_defaults(response, self.coverage),
            ChainRules::V2 => self.response_v2(request, response),
        }
    }

    fn response_v2(self, request: &Request, response: Response) -> Response {
        let Response { status, fields: given, body } = response;
        let mut fields: Vec<(String, String)> = Vec::with_capacity(given.len() + 4);
        let is_head = request.method == "HEAD" && has_body("", status);
        let is_standard = |name: &str| RESPONSE_FIELDS.contains(&name);
        for (name, value) in given.into_iter().map(normalised) {
            let passes = match is_standard(&name) {
                true => name != COVERS,
                false => self.response_header_passes(&name, is_head) && is_covered_value(&value),
            };
            let is_list = name == "cache-control" || !is_standard(&name);
            match fields.iter_mut().find(|(known, _)| *known == name) {
                _ if !passes => {}
                Some((_, first)) if is_list => push_joined(first, &value),
                _ => fields.push((name, value)),
            }
        }
        let mut response = Response { status, fields, body: Vec::new().into() };
        if is_head && !body.is_empty() && response.field("content-length").is_none() {
            // Report the length of the body that a GET would have received.
            response = response.with_field("content-length", body.len().to_string());
        }
        if has_body(&request.method, status) {
            response.body = body;
        }
        if response.field("cache-control").is_none() {
            response = response.with_field("cache-control", CACHING_OF_OTHERS);
        }
        response.fields.extend(self.binding_value(request).map(|bound| (BOUND.to_owned(), bound)));
        order_and_announce(&mut response.fields, &self.coverage.request);
        response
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

    /// Builds the signature base of a request and a response from [`Self::response`].
    ///
    /// # Errors
    /// As for [`crate::exchange_base`].
    pub fn base(
        self,
        authority: &str,
        request: &Request,
        response: &Response,
    ) -> Result<String, ExchangeError> {
        self.hashed_base(authority, request, response, BodyDigests::of(request, response))
    }

    /// Like [`Self::base`], for bodies that are hashed already.
    pub fn hashed_base(
        self,
        authority: &str,
        request: &Request,
        response: &Response,
        bodies: BodyDigests,
    ) -> Result<String, ExchangeError> {
        let base = |coverage| hashed_base(authority, request, response, coverage, bodies);
        if self.chain == ChainRules::V1 {
            return base(self.coverage);
        }
        let announced = response.field(COVERS).map(Coverage::parse).transpose();
        base(&announced.map_err(|_| ExchangeError::Announcement)?.unwrap_or_default())
    }

    /// Hashes the parts of a request that a retry must repeat. Version 2 omits extra headers, which
    /// browsers change between attempts, and credentials, which clients refresh.
    #[must_use]
    pub fn fingerprint(self, request: &Request) -> Digest {
        self.fingerprints(request, &sha256(&request.body))[0]
    }

    /// Like [`Self::fingerprint`], but includes the credentials. If it equals that of the first
    /// attempt, the first response's proof also covers this request.
    #[must_use]
    pub fn whole_fingerprint(self, request: &Request) -> Digest {
        self.fingerprints(request, &sha256(&request.body))[1]
    }

    /// Returns [`Self::fingerprint`] and [`Self::whole_fingerprint`], given the body's digest.
    #[must_use]
    pub fn fingerprints(self, request: &Request, body: &Digest) -> [Digest; 2] {
        let is_v1 = self.chain == ChainRules::V1;
        let whole = fingerprint_with(request, body, |name| is_v1 || self.is_covered(name));
        if is_v1 || CREDENTIALS.iter().all(|name| request.field(name).is_none()) {
            return [whole; 2];
        }
        let is_included = |name: &str| self.is_covered(name) && !CREDENTIALS.contains(&name);
        [fingerprint_with(request, body, is_included), whole]
    }

    /// Returns the value of [`BOUND`], or `None` if the request has no extra headers.
    fn binding_value(self, request: &Request) -> Option<String> {
        let mut out = String::new();
        for (name, value) in request.fields.iter().filter(|(name, _)| !self.is_covered(name)) {
            out.reserve(name.len() + BINDING_OVERHEAD_BYTES);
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

/// Puts the standard headers first, in the order of the exchange, and the extra ones after them, by
/// name. It adds `Quorate-Covers`, which names those and the covered `request` headers.
fn order_and_announce(fields: &mut Vec<(String, String)>, request: &[String]) {
    let extra_rank = RESPONSE_FIELDS.len();
    let rank = |name: &str| RESPONSE_FIELDS.iter().position(|it| *it == name).unwrap_or(extra_rank);
    fields.sort_by(|(one, _), (other, _)| (rank(one), one).cmp(&(rank(other), other)));
    let first_extra = fields.partition_point(|(name, _)| rank(name) < extra_rank);
    let extra = fields[first_extra..].iter().map(|(name, _)| name);
    if let Some(value) = covers_value(request, extra) {
        // It is the last of the standard headers.
        fields.insert(first_extra, (COVERS.to_owned(), value));
    }
}

/// Returns the first 16 bytes of SHA-256(salt || "NAME: VALUE").
fn header_digest(salt: &Salt, name: &str, value: &str) -> [u8; BINDING_DIGEST_BYTES] {
    let hash = Sha256::of(&[&salt.0, name.as_bytes(), b": ", value.as_bytes()]).0;
    std::array::from_fn(|index| hash[index])
}

/// Returns the first header that the client sent and that, according to `bound`, did not reach the
/// service unchanged. It ignores headers that never pass.
pub(crate) fn find_unbound_header(
    rules: FieldRules<'_>,
    sent: &[(String, String)],
    salt: &Salt,
    bound: Option<&str>,
) -> Option<String> {
    let bound = Bindings::parse(bound, salt);
    let mut extra = bound_headers(rules, sent);
    extra.find(|(name, value)| !bound.has(name, Some(value))).map(|(name, _)| name)
}

/// Returns the extra headers that must reach the service unchanged. A proxy may add its own
/// preferences to `Prefer`.
pub(crate) fn bound_headers(
    rules: FieldRules<'_>,
    sent: &[(String, String)],
) -> impl Iterator<Item = (String, String)> {
    passing_headers(sent).filter(move |(name, _)| rules.is_further(name) && name != "prefer")
}

/// Returns the headers that a gateway passes on under version 2, joined and sorted by name.
pub(crate) fn passing_headers(sent: &[(String, String)]) -> impl Iterator<Item = (String, String)> {
    let lines = sent.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let given = joined_fields(lines);
    let connection = given.get("connection").cloned().unwrap_or_default();
    given.into_iter().filter(move |(name, value)| {
        request_header_passes(name)
            && is_covered_value(value)
            && !connection.split(',').any(|it| it.trim().eq_ignore_ascii_case(name))
    })
}

/// The digests in a response's [`BOUND`].
pub(crate) struct Bindings<'a> {
    digests: BTreeMap<&'a str, &'a str>,
    salt: &'a Salt,
}

impl<'a> Bindings<'a> {
    pub(crate) fn parse(bound: Option<&'a str>, salt: &'a Salt) -> Self {
        let members = bound.into_iter().flat_map(|it| it.split(", "));
        Self { digests: members.filter_map(|it| it.split_once('=')).collect(), salt }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.digests.keys().copied()
    }

    /// Whether the service saw this value, or for `None`, no such header.
    pub(crate) fn has(&self, name: &str, value: Option<&str>) -> bool {
        let expected = value.map(|value| {
            let mut digest = String::new();
            push_byte_sequence(&mut digest, &header_digest(self.salt, name, value));
            digest
        });
        self.digests.get(name).copied() == expected.as_deref()
    }
}

/// Maps each lower-case header name to its values, joined with `, ` (RFC 9110 section 5.3).
#[must_use]
pub fn joined_fields<'a>(
    fields: impl Iterator<Item = (&'a str, &'a str)>,
) -> BTreeMap<String, String> {
    let mut joined: BTreeMap<String, String> = BTreeMap::new();
    for (name, value) in fields {
        push_joined(joined.entry(name.to_ascii_lowercase()).or_default(), trimmed(value));
    }
    joined
}

/// Appends another value of the same header. An empty value adds nothing to the list.
fn push_joined(first: &mut String, next: &str) {
    if !first.is_empty() && !next.is_empty() {
        first.push_str(", ");
    }
    first.push_str(next);
}

/// Whether a header is hop-by-hop (RFC 9110 section 7.6.1). This includes `Proxy`, which CGI
/// programs mistake for their proxy setting.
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

/// Whether a header carries tracing context, which differs at each hop.
fn is_tracing(name: &str) -> bool {
    matches!(name, "baggage" | "traceparent" | "tracestate")
}

/// Whether a request header passes. Its name may contain only letters, digits and hyphens, because
/// CGI, WSGI and similar interfaces treat `X_Forwarded_For` as `X-Forwarded-For`.
#[must_use]
pub fn request_header_passes(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_stripped = matches!(
        name,
        // The gateway handles these itself.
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
            // Only a proxy may set these, never a client.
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

/// Whether a response header passes under version 2, in addition to the standard covered ones.
/// `name` must be in lower case.
#[must_use]
pub fn response_field_passes(name: &str) -> bool {
    let is_stripped = matches!(
        name,
        // The gateway handles these itself.
        "alt-svc"
            | "content-digest"
            | "content-encoding"
            | "content-length"
            | "date"
            | "server"
            | "server-timing"
            | "via"
            // These differ between instances, and are not part of the result.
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
