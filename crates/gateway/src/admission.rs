//! Turns an HTTP request into the request that replicas order, or refuses it.
//!
//! Admission repairs nothing. It takes the target byte for byte, trims header values, and joins
//! lists that span several lines. It drops the headers that the chain's rules exclude.

use crate::{
    codes::{self, Code},
    coding,
    config::GatewayConfig,
    framing,
    integrity::{Digests, client_signature},
    internal_paths::may_reach_internal_path,
    limits::{HOPS, ROUTER_BYTES, ROUTER_LINES},
    response::ProofPreference,
    well_known::{PREFIX, READY},
};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Version,
    header::{
        ACCEPT, ACCEPT_LANGUAGE, ACCESS_CONTROL_REQUEST_METHOD, CONNECTION, CONTENT_LENGTH,
        CONTENT_RANGE, COOKIE, HOST, IF_MATCH, IF_NONE_MATCH, ORIGIN, UPGRADE,
    },
    request::Parts,
};
use quorate_proof::{
    ChainRules, Coverage, FieldRules, PublicUrl, RequestFault, RequestRules, joined_fields,
    passing::request_header_passes, public_url::FORWARDED, read::READ, repeated::is_harmless,
    split_target,
};
use quorate_system::locked;
use quorate_types::{Refusal, Request, Salt};
use std::{borrow::Cow, collections::BTreeMap, sync::Mutex};

/// The covered request headers whose values are lists.
const LIST_HEADERS: [HeaderName; 4] = [ACCEPT, ACCEPT_LANGUAGE, IF_MATCH, IF_NONE_MATCH];

/// Selects the request headers that admission keeps.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum HeaderFilter {
    /// The headers that the chain's rules allow. Replicas see no others.
    Covered,
    /// All end-to-end headers. A relay does not know which additional headers the service covers,
    /// and the upstream gateways drop the rest.
    EndToEnd,
}

/// The headers that a relay drops, because they are hop-by-hop or the relay writes them itself.
const RELAY_DROPPED_HEADERS: [&str; 16] = [
    "connection",
    "content-digest",
    "content-encoding",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "signature",
    "signature-input",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The header in which a router names the host that its client used. Only a public URL counts.
pub const CLIENT_HOST: &str = "quorate-host";

/// The rules by which this gateway admits requests.
#[derive(Debug)]
pub(crate) struct Admission {
    header_filter: HeaderFilter,
    authorities: Vec<String>,
    accepts_any_host: bool,
    pub(crate) public_urls: Mutex<Vec<PublicUrl>>,
    chain: ChainRules,
    requests: RequestRules,
    coverage: Coverage,
    /// The names of the covered request headers, in the order of coverage.
    covered_names: Vec<HeaderName>,
    internal_paths: Vec<String>,
    head_bytes_max: usize,
    header_lines_max: usize,
}

/// A request whose body has not been read yet.
#[derive(Debug)]
pub(crate) struct PartialRequest {
    request: Request,
    digests: Digests,
}

impl Admission {
    /// Creates the rules for a configuration that [`GatewayConfig::check`] accepted.
    pub(crate) fn new(config: &GatewayConfig, header_filter: HeaderFilter) -> Self {
        let authorities = std::iter::once(&config.authority).chain(&config.aliases);
        let names = config.coverage.request_fields();
        Self {
            header_filter,
            authorities: authorities.cloned().collect(),
            accepts_any_host: config.accepts_any_host,
            covered_names: names
                .filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok())
                .collect(),
            public_urls: config.public_urls.clone().into(),
            chain: config.chain,
            requests: config.requests,
            coverage: config.coverage.clone(),
            internal_paths: config.internal_paths.clone(),
            head_bytes_max: config.limits.head_bytes_max,
            header_lines_max: config.limits.header_lines_max,
        }
    }

    /// Checks the size, target, host and method. This applies to every request, on any path.
    pub(crate) fn check(&self, head: &Parts) -> Result<(), Refusal> {
        if head.version == Version::HTTP_2 {
            self.check_size(head)?;
        }
        framing::check_target(head.method.as_str(), target(head))?;
        match self.host(head) {
            // Load balancers send no host, or their target's address. That is safe here, because
            // the response has no proof and is the same for every client.
            Err(refusal) if is_health_check(head) && is_host_refusal(&refusal) => {}
            checked => _ = checked?,
        }
        if head.method == Method::TRACE {
            return Err(codes::METHOD_UNSUPPORTED.refusal("TRACE cannot be ordered"));
        }
        Ok(())
    }

    /// Builds the request to order from its head.
    pub(crate) fn parse_head(&self, head: &Parts) -> Result<PartialRequest, Refusal> {
        let headers = &head.headers;
        check_unsupported(headers)?;
        let (path, query) = split_target(target(head))
            .ok_or_else(|| codes::TARGET_FORM.refusal("the target is not a path"))?;
        if may_reach_internal_path(&self.internal_paths, path) {
            let detail = "only replicas may call this path of the service";
            return Err(codes::COPY_OWN_PATH.refusal(detail));
        }
        let headers = &*without_foreign_cookies(headers);
        let mut request = Request {
            method: head.method.as_str().to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            fields: self.covered_headers(headers, head.version)?,
            body: Bytes::new(),
            salt: random_salt()?,
            signature: client_signature(headers)?,
        };
        let rules = FieldRules { chain: self.chain, coverage: &self.coverage };
        if self.header_filter == HeaderFilter::Covered {
            let mut additional = additional_headers(headers, rules)?;
            additional.extend(self.forwarded_header(head)?);
            request.fields.extend(additional);
        }
        self.requests.complete(rules, &mut request);
        self.requests.check(rules, &request).map_err(|fault| refusal_for(&fault))?;
        if self.header_filter == HeaderFilter::EndToEnd {
            request.fields.extend(self.relayed_headers(headers)?);
        }
        let digests = Digests::from_headers(headers, request.signature.is_some())?;
        Ok(PartialRequest { request, digests })
    }

    /// Adds the body, and checks it against the client's `Content-Digest`.
    pub(crate) fn complete(
        &self,
        partial: PartialRequest,
        body: Bytes,
    ) -> Result<Request, Refusal> {
        let request = Request { body, ..partial.request };
        let name = self.authorities.first().map_or("", String::as_str);
        partial.digests.check(&request, name)?;
        Ok(request)
    }

    /// Whether a request header can reach the service.
    pub(crate) fn may_pass(&self, name: &HeaderName) -> bool {
        request_header_passes(name.as_str()) || self.covered_names.contains(name)
    }

    /// Returns the public URLs, one per line, or `None` if none is configured.
    pub(crate) fn public_urls(&self) -> Option<String> {
        let line = |url: &PublicUrl| format!("{}://{}\n", url.scheme(), url.authority);
        let urls = locked(&self.public_urls);
        (!urls.is_empty()).then(|| urls.iter().map(line).collect())
    }

    fn check_size(&self, head: &Parts) -> Result<(), Refusal> {
        let target = target(head).len();
        let line =
            |(name, value): (&HeaderName, &HeaderValue)| name.as_str().len() + value.len() + 4;
        let length = target + head.headers.iter().map(line).sum::<usize>();
        let (bytes, lines) =
            if head.headers.contains_key(HOPS) { (ROUTER_BYTES, ROUTER_LINES) } else { (0, 0) };
        framing::check_head_length(target, length, self.head_bytes_max + bytes)?;
        if head.headers.len() > self.header_lines_max + lines {
            return Err(framing::too_many_headers(self.header_lines_max));
        }
        Ok(())
    }

    /// Checks and returns the host that the request names. HTTP/1.0 may omit it.
    fn host<'a>(&self, head: &'a Parts) -> Result<Option<&'a str>, Refusal> {
        let header = single_value(&head.headers, &HOST, &codes::HOST_AMBIGUOUS)?;
        let header = header.map(|host| ascii_value(&HOST, host)).transpose()?;
        let authority = head.uri.authority().map(http::uri::Authority::as_str);
        let is_http2 = head.version == Version::HTTP_2;
        let host = match (authority, header) {
            // In HTTP/1, an absolute URL overrides Host (RFC 9112, section 3.2.2).
            (Some(authority), Some(header))
                if is_http2 && !authority.eq_ignore_ascii_case(header) =>
            {
                return Err(codes::HOST_AMBIGUOUS.refusal("Host differs from :authority"));
            }
            (Some(host), _) | (None, Some(host)) => host,
            (None, None) if head.version == Version::HTTP_10 => return Ok(None),
            (None, None) => return Err(codes::HOST_MISSING.refusal("the request names no host")),
        };

        if self.accepts_any_host
            || self.authorities.iter().any(|name| name.eq_ignore_ascii_case(host))
            || locked(&self.public_urls).iter().any(|url| url.is_host(host))
        {
            return Ok(Some(host));
        }
        Err(codes::HOST_FOREIGN.refusal(format!("this gateway does not serve {host}")))
    }

    /// Returns a `Forwarded` header if the client used another public URL than the default one.
    fn forwarded_header(&self, head: &Parts) -> Result<Option<(String, String)>, Refusal> {
        let Some(host) = self.host(head)? else { return Ok(None) };
        let host = head.headers.get(CLIENT_HOST).and_then(|it| it.to_str().ok()).unwrap_or(host);
        let urls = locked(&self.public_urls);
        let used = urls.iter().position(|url| url.is_host(host));
        let used = used.filter(|&used| used > 0 && self.chain >= ChainRules::V2);
        let url = used.and_then(|used| urls.get(used));
        Ok(url.map(|url| (FORWARDED.to_owned(), url.forwarded())))
    }

    /// Returns the covered headers that are present, in the order of coverage.
    fn covered_headers(
        &self,
        headers: &HeaderMap,
        version: Version,
    ) -> Result<Vec<(String, String)>, Refusal> {
        let mut covered = Vec::with_capacity(4);
        for name in &self.covered_names {
            let value = if version == Version::HTTP_2 && name == COOKIE {
                joined_cookie(headers)?
            } else if LIST_HEADERS.contains(name) {
                joined_list(headers, name)?
            } else {
                let value = single_value(headers, name, &codes::FIELD_REPEATED)?;
                value.map(|value| ascii_value(name, value).map(str::to_owned)).transpose()?
            };
            covered.extend(value.map(|value| (name.as_str().to_owned(), value)));
        }
        Ok(covered)
    }

    /// Returns the header lines that a relay forwards in addition to the covered ones.
    fn relayed_headers(&self, headers: &HeaderMap) -> Result<Vec<(String, String)>, Refusal> {
        let is_hop_by_hop = hop_by_hop_test(headers);
        let is_dropped = |name: &HeaderName| {
            RELAY_DROPPED_HEADERS.contains(&name.as_str())
                || name.as_str().starts_with("quorate-") && name != READ
                || self.covered_names.contains(name)
                || is_hop_by_hop(name.as_str())
        };
        let relayed = headers.iter().filter(|(name, _)| !is_dropped(name));
        relayed
            .map(|(name, value)| Ok((name.to_string(), ascii_value(name, value)?.into())))
            .collect()
    }
}

fn is_health_check(head: &Parts) -> bool {
    let page = head.uri.path().strip_prefix(PREFIX);
    page == Some(READY) && matches!(head.method, Method::GET | Method::HEAD)
}

fn is_host_refusal(refusal: &Refusal) -> bool {
    [codes::HOST_MISSING, codes::HOST_FOREIGN].iter().any(|code| code.name == refusal.code)
}

/// Returns whether this is a CORS preflight, which the gateway answers without ordering it.
pub(crate) fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Returns the `Content-Length`, if present. hyper has already validated the number.
pub(crate) fn content_length(headers: &HeaderMap) -> Result<Option<u64>, Refusal> {
    let value = single_value(headers, &CONTENT_LENGTH, &codes::FRAMING_AMBIGUOUS)?;
    Ok(value.and_then(|value| value.to_str().ok()?.parse().ok()))
}

fn check_unsupported(headers: &HeaderMap) -> Result<(), Refusal> {
    // A server may ignore an offer to upgrade (RFC 9110, section 7.8), and clients offer h2c and
    // TLS with ordinary requests. But a WebSocket handshake is useless without the upgrade.
    let offers = headers.get_all(UPGRADE).iter().filter_map(|value| value.to_str().ok());
    let mut names = offers.flat_map(|value| value.split([',', '/'])).map(str::trim);
    if names.any(|name| name.eq_ignore_ascii_case("websocket")) {
        return Err(codes::UPGRADE_UNSUPPORTED.refusal("WebSockets are not supported"));
    }
    let accept = headers.get(ACCEPT).map_or(&[][..], HeaderValue::as_bytes);
    let media_type = accept.split(|&byte| byte == b';').next().unwrap_or_default().trim_ascii();
    if media_type.eq_ignore_ascii_case(b"text/event-stream") && !accept.contains(&b',') {
        return Err(codes::EVENT_STREAM_UNSUPPORTED.refusal("event streams are not supported"));
    }
    coding::is_gzip(headers)?;
    if headers.contains_key(CONTENT_RANGE) {
        return Err(codes::CONTENT_RANGE.refusal("Content-Range cannot be ordered"));
    }
    Ok(())
}

/// Returns the value of a header. Refuses with `code` if the header is repeated.
fn single_value<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    code: &Code,
) -> Result<Option<&'a HeaderValue>, Refusal> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        (_, Some(_)) => Err(code.refusal(format!("the header {name} is repeated"))),
    }
}

/// Returns a header value in the form that an exchange stores: trimmed ASCII.
fn ascii_value<'a>(name: &HeaderName, value: &'a HeaderValue) -> Result<&'a str, Refusal> {
    let text = value.to_str().map_err(|_| {
        codes::FIELD_VALUE.refusal(format!("the header {name} is not printable ASCII"))
    })?;
    Ok(text.trim_matches([' ', '\t']))
}

/// Returns a test for the header names that `Connection` lists as hop-by-hop.
fn hop_by_hop_test(headers: &HeaderMap) -> impl Fn(&str) -> bool {
    let values = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let options: Vec<_> = values.flat_map(|value| value.split(',')).map(str::trim).collect();
    move |name| options.iter().any(|option| name.eq_ignore_ascii_case(option))
}

/// Returns the headers that the service gets in addition to the covered ones. A proof binds only
/// printable ASCII, so any other value is refused, unless the service cannot miss it.
fn additional_headers(
    headers: &HeaderMap,
    rules: FieldRules<'_>,
) -> Result<BTreeMap<String, String>, Refusal> {
    let is_hop_by_hop = hop_by_hop_test(headers);
    let passes = |(name, value): &(&HeaderName, &HeaderValue)| {
        let name = name.as_str();
        rules.is_further(name)
            && !is_hop_by_hop(name)
            && (value.to_str().is_ok() || !is_harmless(name))
    };
    let values = headers.iter().filter(passes);
    let values = values.map(|(name, value)| Ok((name.as_str(), ascii_value(name, value)?)));
    Ok(joined_fields(values.collect::<Result<Vec<_>, Refusal>>()?.into_iter()))
}

/// Joins the lines of a covered list header (RFC 9110, section 5.3).
fn joined_list(headers: &HeaderMap, name: &HeaderName) -> Result<Option<String>, Refusal> {
    let lines =
        headers.get_all(name).iter().map(|value| Ok((name.as_str(), ascii_value(name, value)?)));
    let lines = lines.collect::<Result<Vec<_>, Refusal>>()?;
    Ok(joined_fields(lines.into_iter()).remove(name.as_str()))
}

/// Drops the cookies that are not printable ASCII. Any site of the same domain can store one, and a
/// refusal would then lock that browser out. A request that is signed or asks for a proof is still
/// refused, because its client would reject the response after the request has taken effect.
fn without_foreign_cookies(headers: &HeaderMap) -> Cow<'_, HeaderMap> {
    let lines = headers.get_all(COOKIE);
    if lines.iter().all(|line| line.to_str().is_ok())
        || headers.contains_key("signature")
        || ProofPreference::from_headers(headers).is_some_and(|form| form != ProofPreference::None)
    {
        return Cow::Borrowed(headers);
    }
    let mut cleaned = headers.clone();
    cleaned.remove(COOKIE);
    for line in lines {
        let cookies = line.as_bytes().split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let kept = Vec::from_iter(cookies.filter(|cookie| cookie.is_ascii() && !cookie.is_empty()));
        if !kept.is_empty()
            && let Ok(line) = HeaderValue::from_bytes(&kept.join(&b"; "[..]))
        {
            cleaned.append(COOKIE, line);
        }
    }
    Cow::Owned(cleaned)
}

/// Joins the crumbs of an HTTP/2 cookie (RFC 9113, section 8.2.3).
fn joined_cookie(headers: &HeaderMap) -> Result<Option<String>, Refusal> {
    let crumbs = headers.get_all(COOKIE).iter().map(|crumb| ascii_value(&COOKIE, crumb));
    let crumbs = crumbs.collect::<Result<Vec<_>, _>>()?;
    Ok((!crumbs.is_empty()).then(|| crumbs.join("; ")))
}

pub(crate) fn random_salt() -> Result<Salt, Refusal> {
    let mut salt = [0; Salt::SIZE];
    getrandom::fill(&mut salt).map_err(|error| codes::RANDOMNESS.refusal(error.to_string()))?;
    Ok(Salt(salt))
}

fn target(head: &Parts) -> &str {
    head.uri.path_and_query().map_or("", |target| target.as_str())
}

fn refusal_for(fault: &RequestFault) -> Refusal {
    let (status, code) = (fault.status(), fault.code());
    Refusal { status, code, detail: fault.to_string(), retry_after_s: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cookies_outside_ascii_are_dropped_and_none_of_a_client_that_verifies() {
        let kept = |lines: &[&str], other: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(other, HeaderValue::from_static("proof=inline"));
            for line in lines {
                headers.append(COOKIE, HeaderValue::from_bytes(line.as_bytes()).unwrap());
            }
            joined_cookie(&without_foreign_cookies(&headers)).map_err(|refusal| refusal.code)
        };
        let some = |text: &str| Ok(Some(text.to_owned()));
        assert_eq!(kept(&["a=1;b=2"], "accept"), some("a=1;b=2"));
        assert_eq!(kept(&["a=1; city=Z\u{fc}rich;b=2"], "accept"), some("a=1; b=2"));
        assert_eq!(kept(&["\u{e9}=1", "b=2"], "accept"), some("b=2"));
        assert_eq!(kept(&["\u{e9}=1"], "accept"), Ok(None));
        assert_eq!(kept(&["\u{e9}=1"], "signature"), Err("field-value"));
        assert_eq!(kept(&["\u{e9}=1"], "prefer"), Err("field-value"));
    }
}
