//! Takes a person's name from an organisation's sign-on proxy, and leaves the rest of the sign-on.
//!
//! Every member reads what is ordered. A sign-on's cookies and tokens would let it become that
//! person at their own organisation, so only listed headers and the program's own cookies go on.
//!
//! A write may mean something else without one of its headers. So it is refused, unless that header
//! is known to come from a browser or a sign-on.
//!
//! Every member also knows the tokens in a person's forms. So only this side can tell that another
//! site has caused a request.
//!
//! Browsers send `Sec-Fetch-Site` only over HTTPS. Without it, the proxy recognises another site by
//! `Origin`, and refuses only writes. It drops a `Referer` of another origin. It reads a head of
//! 60,000 bytes, of which 14 KiB may remain. All people of one key share its `Idempotency-Key`s, so
//! each needs 22 characters.

use crate::{codes, framing::check_head_length, proxy_url::ProxyUrl};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{COOKIE, ORIGIN, REFERER},
    request::Parts,
};
use quorate_proof::{
    delivery::ACCEPT_GZIP,
    passing::BOUND,
    sha256,
    users::{NAME_RULE, SIGNED_USER, always_passes, cookie_of, cookies_in, is_name},
};
use quorate_system::locked;
use quorate_types::{Refusal, Response};
use std::{
    collections::{BTreeSet, HashSet},
    sync::{Mutex, Once},
};

/// The listener itself reads these.
const OF_LISTENER: [&str; 12] = [
    "accept-encoding",
    "access-control-request-headers",
    "access-control-request-method",
    "content-digest",
    "content-encoding",
    "content-length",
    "content-range",
    "expect",
    "host",
    "transfer-encoding",
    "upgrade",
    ACCEPT_GZIP,
];

/// What browsers, proxies and sign-ons add, and no page's script. A name may end with `*`.
const HARMLESS: &str = "accept-charset alt-used connection device-memory dnt downlink dpr \
    early-data ect keep-alive pragma priority proxy-connection purpose rtt save-data sec-* \
    service-worker* te upgrade-insecure-requests user-agent viewport-width width x-client-data \
    x-moz baggage cdn-loop cf-* forwarded sentry-trace traceparent tracestate true-client-ip via \
    x-amzn-* x-b3-* x-cloud-trace-context x-correlation-id x-envoy-* x-forwarded-* x-original-* \
    x-real-ip x-request-id x-request-start x-scheme \
    authorization gap-* mellon* oidc* proxy-authorization remote-* remote_* shib-* x-access-token \
    x-auth-request-* x-authentik-* x-goog-* x-ms-client-principal* x-ms-token-* x-pomerium-* \
    x-remote-* x-vouch-* x-webauth-* quorate-* signature signature-input signed-user";

/// What remains of a head must fit a gateway's limit, with its signature.
const HEAD_BYTES_MAX: usize = 14 << 10;

/// Begins the name of the second cookie, which marks another as the program's.
const MARK_PREFIX: &str = "quorate.";

const LOGGED_NAMES_MAX: usize = 64;

/// How a relay behind a sign-on proxy treats its requests.
#[derive(Debug)]
pub struct SignOn {
    user_header: HeaderName,
    passed: Vec<HeaderName>,
    /// The further headers that a write may lose.
    harmless: Vec<HeaderName>,
    origins: Vec<String>,
    dropped: Mutex<HashSet<HeaderName>>,
    missing_name: Once,
}

impl SignOn {
    /// `passed` are further headers for the program. The pages of `origins` may act for people.
    #[must_use]
    pub fn new(user_header: HeaderName, passed: Vec<HeaderName>, origins: Vec<String>) -> Self {
        let (harmless, dropped) = Default::default();
        Self { user_header, passed, harmless, origins, dropped, missing_name: Once::new() }
    }

    /// Lets writes lose these headers too.
    #[must_use]
    pub fn dropping(self, harmless: Vec<HeaderName>) -> Self {
        Self { harmless, ..self }
    }

    /// Leaves only the headers that may be ordered, and names the person in `Signed-User`.
    pub(crate) fn filter(&self, head: &mut Parts) -> Result<(), Refusal> {
        let mut name = self.name_in(&head.headers)?;
        if name.is_none() {
            self.missing_name.call_once(|| {
                let header = &self.user_header;
                tracing::info!(%header, "a request lacks the name, which only public routes allow");
            });
        }
        let is_write = !matches!(head.method, Method::GET | Method::HEAD | Method::OPTIONS);
        if self.is_from_other_site(head) {
            if is_write {
                return Err(codes::ORIGIN_REFUSED.refusal("another site's page has sent this"));
            }
            // A link may lead here, but no image, frame or script of another site acts as anybody.
            let is_link = head.headers.get("sec-fetch-dest").is_some_and(|it| it == "document");
            name = name.filter(|_name| is_link && head.method == Method::GET);
        }
        let own_url = ProxyUrl::from_head(head);
        let is_own = |url: &str| own_url.as_ref().is_some_and(|own| own.is_origin_of(url));
        let mut kept = HeaderMap::with_capacity(head.headers.len());
        for (header, value) in &head.headers {
            if header == REFERER && !value.to_str().is_ok_and(is_own) {
                continue;
            }
            if self.passes(header) {
                kept.append(header, value.clone());
            } else if !self.is_harmless(header) {
                self.log_dropped(header);
                if is_write {
                    return Err(codes::HEADER_UNLISTED.refusal(format!(
                        "the program would not get the header {header}, so nothing was sent. If it \
                         needs it, the operators add it to `headers` of `users`, and pass \
                         --pass-header {header} to this proxy; otherwise --drop-header {header}"
                    )));
                }
            }
        }
        if let Some(name) = name {
            kept.extend(cookies_of_program(&head.headers).map(|cookies| (COOKIE, cookies)));
            kept.insert(SIGNED_USER, name);
        }
        head.headers = kept;
        let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
        // The signature repeats each name.
        let lines = head.headers.iter().map(|(name, value)| 2 * name.as_str().len() + value.len());
        check_head_length(
            target,
            target + lines.map(|line| line + 7).sum::<usize>(),
            HEAD_BYTES_MAX,
        )
    }

    fn passes(&self, header: &HeaderName) -> bool {
        let name = header.as_str();
        always_passes(name) || OF_LISTENER.contains(&name) || self.passed.contains(header)
    }

    fn is_harmless(&self, header: &HeaderName) -> bool {
        let matches = |known: &str| match known.strip_suffix('*') {
            Some(prefix) => header.as_str().starts_with(prefix),
            None => header == known,
        };
        [&COOKIE, &self.user_header].contains(&header)
            || self.harmless.contains(header)
            || HARMLESS.split(' ').any(matches)
    }

    /// Some sign-ons send an empty header on the routes that they exempt.
    fn name_in(&self, headers: &HeaderMap) -> Result<Option<HeaderValue>, Refusal> {
        let header = &self.user_header;
        match Vec::from_iter(headers.get_all(header))[..] {
            [] => Ok(None),
            [name] if name.is_empty() => Ok(None),
            [name] if name.to_str().is_ok_and(is_name) => Ok(Some(name.clone())),
            [_name] => Err(codes::USER_NAME
                .refusal(format!("the sign-on has sent a bad name in {header}: {NAME_RULE}"))),
            _ => Err(codes::USER_NAME
                .refusal(format!("{header} is repeated, but the sign-on must overwrite it"))),
        }
    }

    fn is_from_other_site(&self, Parts { headers, .. }: &Parts) -> bool {
        let is_allowed = |origin: &HeaderValue| self.origins.iter().any(|it| origin == it);
        let mut sites = headers.get_all("sec-fetch-site").iter();
        sites.any(|site| site != "same-origin" && site != "none")
            && !headers.get(ORIGIN).is_some_and(is_allowed)
    }

    /// Tells the operator of each header once, so that a missing `--pass-header` is found.
    fn log_dropped(&self, header: &HeaderName) {
        let mut dropped = locked(&self.dropped);
        if dropped.len() < LOGGED_NAMES_MAX && dropped.insert(header.clone()) {
            tracing::info!(%header, "this header is not passed on");
        }
    }

    /// Marks each cookie that the program sets, and removes the headers that only a proof needs.
    pub(crate) fn finish(response: &mut Response) {
        response.fields.retain(|(name, _value)| name != BOUND && name != "quorate-covers");
        let lines = response.fields.iter().filter(|(name, _line)| name == "set-cookie");
        let marks = lines.filter_map(|(name, line)| {
            let attributes = line.find(';').map_or("", |start| &line[start..]);
            Some((name.clone(), mark_of(&cookie_of(line)?)? + attributes))
        });
        response.fields.extend(Vec::from_iter(marks));
    }
}

/// Returns the second cookie for `NAME=VALUE`. It needs no secret, because only the browser of
/// whoever knows the value could hold it.
fn mark_of(cookie: &str) -> Option<String> {
    let (name, _value) = cookie.split_once('=')?;
    let digest = URL_SAFE_NO_PAD.encode(&sha256(cookie.as_bytes()).0[..15]);
    Some(format!("{MARK_PREFIX}{name}={digest}"))
}

/// Returns the cookies that have their mark.
fn cookies_of_program(headers: &HeaderMap) -> Option<HeaderValue> {
    let lines = headers.get_all(COOKIE).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    let lines = Vec::from_iter(lines);
    let all = || lines.iter().flat_map(|line| cookies_in(line));
    let marks = BTreeSet::from_iter(all().filter(|cookie| cookie.starts_with(MARK_PREFIX)));
    let is_marked = |cookie: &&str| mark_of(cookie).is_some_and(|mark| marks.contains(&*mark));
    let kept = Vec::from_iter(all().filter(is_marked)).join("; ");
    HeaderValue::try_from(kept).ok().filter(|cookies| !cookies.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the headers that remain, without `Host`, or else the code of the refusal.
    fn filtered(method: &str, lines: &[&str]) -> String {
        let sign_on = SignOn::new(
            HeaderName::from_static("x-user"),
            vec![HeaderName::from_static("x-page-size")],
            vec!["https://app.example".to_owned()],
        )
        .dropping(vec![HeaderName::from_static("x-full-name")]);
        let mut request = http::Request::builder().method(method).header("host", "notes.example");
        for (name, value) in lines.iter().map(|line| line.split_once(": ").unwrap()) {
            request = request.header(name, value.as_bytes());
        }
        let mut head = request.body(()).unwrap().into_parts().0;
        if let Err(refusal) = sign_on.filter(&mut head) {
            return refusal.code.to_owned();
        }
        let kept = head.headers.iter().filter(|(name, _value)| *name != "host");
        Vec::from_iter(kept.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())))
            .join("|")
    }

    #[test]
    fn nothing_of_a_sign_on_remains_but_the_name() {
        let large = format!("cookie: _sign_on={}", "a".repeat(30_000));
        let lines = [
            "x-user: ana",
            "x-full-name: Ana Pe\u{f1}a",
            "authorization: Bearer a",
            "signed-user: bob",
            "signature: quorate=:a:",
            "connection: signed-user",
            "referer: https://login.example/?code=a",
            "x-page-size: 5",
            &large,
        ];
        assert_eq!(filtered("POST", &lines), "x-page-size: 5|signed-user: ana");
        assert_eq!(filtered("POST", &lines[1..]), "x-page-size: 5");
        let own = "referer: https://notes.example/a";
        assert_eq!(filtered("GET", &[own, "x-user: "]), own);
        let long = format!("accept: {}", "a".repeat(HEAD_BYTES_MAX));
        assert_eq!(filtered("GET", &[&long]), "head-too-large");
        for names in [&["x-user: ana", "x-user: bob"][..], &["x-user: a b"], &["x-user: Pe\u{f1}a"]]
        {
            assert_eq!(filtered("GET", names), "user-name");
        }
    }

    #[test]
    fn a_write_that_would_lose_an_unknown_header_is_refused() {
        let lines =
            ["x-user: ana", "user-agent: a", "sec-ch-ua: b", "x-http-method-override: DELETE"];
        assert_eq!(filtered("POST", &lines), "header-unlisted");
        assert_eq!(filtered("POST", &lines[..3]), "signed-user: ana");
        assert_eq!(filtered("GET", &lines), "signed-user: ana");
    }

    #[test]
    fn another_site_can_only_link_to_a_person() {
        for site in ["sec-fetch-site: cross-site", "sec-fetch-site: same-site"] {
            let is_signed = |method, other| {
                filtered(method, &["x-user: ana", site, other]).ends_with("signed-user: ana")
            };
            assert!(is_signed("GET", "sec-fetch-dest: document"));
            assert!(is_signed("POST", "origin: https://app.example"));
            assert!(!is_signed("GET", "sec-fetch-dest: image"));
            assert!(!is_signed("GET", "sec-fetch-dest: iframe"));
            let form = ["x-user: ana", site, "sec-fetch-dest: document"];
            assert_eq!(filtered("POST", &form), "origin-refused");
        }
    }

    #[test]
    fn only_the_cookies_that_the_program_has_set_come_back() {
        let mut response = Response::new(200).with_field("set-cookie", "sid=1; Path=/a; Secure");
        SignOn::finish(&mut response);
        let (mark, attributes) = response.fields[1].1.split_once("; ").unwrap();
        assert_eq!(attributes, "Path=/a; Secure");
        let first = format!("cookie: _sign_on=a; city=Z\u{fc}rich; sid=2; {mark}");
        let lines = ["x-user: ana", &first, "cookie: sid=1"];
        assert_eq!(filtered("GET", &lines), "cookie: sid=1|signed-user: ana");
        assert_eq!(filtered("GET", &lines[1..]), "");
    }
}
