//! The rules for web pages from other origins (CORS, in the Fetch standard).
//!
//! A page of a listed origin may send its visitor's cookies. The service's own pages may call every
//! member's gateway, but without cookies, because each member controls what its origin serves. `*`
//! allows all others likewise.

use crate::GatewayConfig;
use http::{
    HeaderMap, HeaderValue,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
        ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
        ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS, ORIGIN, SET_COOKIE, VARY,
    },
};
use quorate_proof::{ChainRules, PublicUrl};
use quorate_system::locked;
use std::{net::IpAddr, sync::Mutex};

/// How many refused origins are logged.
const LOGGED_MAX: usize = 8;

#[derive(Clone, Copy, Eq, PartialEq)]
enum Access {
    None,
    WithoutCookies,
    WithCookies,
}

#[derive(Debug)]
pub(crate) struct Cors {
    listed: Vec<HeaderValue>,
    allows_all: bool,
    allows_local: bool,
    public_urls: Mutex<Vec<PublicUrl>>,
    /// The hosts whose pages need no CORS at this gateway.
    aliases: Vec<String>,
    logged: Mutex<Vec<HeaderValue>>,
    /// Whether headers outside the two lists reach the service and the client too.
    passes_all_headers: bool,
    /// The request headers that a page may set.
    allowed_headers: HeaderValue,
    /// The response headers that a page may read.
    exposed_headers: HeaderValue,
}

impl Cors {
    pub(crate) fn new(config: &GatewayConfig) -> Self {
        let own_request = "content-digest, prefer, quorate-read, signature, signature-input";
        let settable = config.coverage.request_fields().filter(|&name| name != "cookie");
        let readable = config.coverage.response_fields().filter(|&name| name != "set-cookie");
        let own_response = "content-digest, date, link, preference-applied, quorate-epoch, \
                            quorate-index, quorate-proof, quorate-salt, quorate-state, \
                            quorate-time, retry-after, server-timing";
        // Browsers read the asterisk as "all other headers", but only for requests without cookies.
        let wildcard = (config.chain > ChainRules::V1).then_some("*");
        let listed = config.cors_origins.iter().filter(|origin| *origin != "*");
        Self {
            listed: listed.filter_map(|origin| HeaderValue::from_str(origin).ok()).collect(),
            allows_all: config.cors_origins.iter().any(|origin| origin == "*"),
            allows_local: config.allows_local_pages,
            public_urls: config.public_urls.clone().into(),
            aliases: config.aliases.clone(),
            logged: Mutex::default(),
            passes_all_headers: wildcard.is_some(),
            allowed_headers: header_list(settable.chain([own_request]).chain(wildcard)),
            exposed_headers: header_list(readable.chain([own_response]).chain(wildcard)),
        }
    }

    /// Returns whether pages of this origin may read responses.
    pub(crate) fn allows(&self, origin: &HeaderValue) -> bool {
        self.allows_all || self.listed.contains(origin) || self.is_own(origin)
    }

    pub(crate) fn set_public_urls(&self, urls: Vec<PublicUrl>) {
        *locked(&self.public_urls) = urls;
    }

    fn is_own(&self, origin: &HeaderValue) -> bool {
        url_of(origin).is_some_and(|url| {
            self.allows_local && is_local(&url) || locked(&self.public_urls).contains(&url)
        })
    }

    /// A browser shows its user only a network error.
    fn log_refusal(&self, origin: &HeaderValue) {
        let Some(url) = url_of(origin) else { return };
        let mut logged = locked(&self.logged);
        let is_alias = self.aliases.iter().any(|alias| url.is_host(alias));
        if logged.len() < LOGGED_MAX && !logged.contains(origin) && !is_alias {
            logged.push(origin.clone());
            tracing::info!(
                ?origin,
                "a page of this origin may not read responses; if it is yours, list it in \
                 `cors_origins`, or with --origin at a proxy"
            );
        }
    }

    /// Adds the headers that let a page read the response.
    pub(crate) fn write(&self, headers: &mut HeaderMap, origin: Option<&HeaderValue>) {
        let access = self.allow_origin(headers, origin);
        if access == Access::None {
            return;
        }
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed_headers.clone());
        if access == Access::WithCookies && self.passes_all_headers {
            let names =
                headers.keys().filter(|name| **name != SET_COOKIE).map(|name| name.as_str());
            let names = header_list(names.filter(|name| !name.starts_with("access-control-")));
            headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, names);
        }
    }

    /// Adds the headers that let a page send the request that a preflight describes.
    pub(crate) fn write_preflight(&self, headers: &mut HeaderMap, preflight: &HeaderMap) {
        let access = self.allow_origin(headers, preflight.get(ORIGIN));
        if access == Access::None {
            return;
        }
        let methods = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS";
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(methods));
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, self.allowed_headers.clone());
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
        if access == Access::WithCookies && self.passes_all_headers {
            for asked in preflight.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
                headers.append(ACCESS_CONTROL_ALLOW_HEADERS, asked.clone());
            }
        }
    }

    fn allow_origin(&self, headers: &mut HeaderMap, origin: Option<&HeaderValue>) -> Access {
        if !self.allows_all || !self.listed.is_empty() {
            // The service's own `Vary` is covered by the proof, so it must not change.
            headers.entry(VARY).or_insert_with(|| HeaderValue::from(ORIGIN));
        }
        let Some(origin) = origin.filter(|origin| self.listed.contains(origin)) else {
            let allowed = match origin {
                _ if self.allows_all => HeaderValue::from_static("*"),
                Some(origin) if self.is_own(origin) => origin.clone(),
                _ => {
                    origin.inspect(|origin| self.log_refusal(origin));
                    return Access::None;
                }
            };
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
            return Access::WithoutCookies;
        };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        // Any page can take this origin, in a sandboxed frame.
        if origin == "null" {
            return Access::WithoutCookies;
        }
        headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        Access::WithCookies
    }
}

fn url_of(origin: &HeaderValue) -> Option<PublicUrl> {
    PublicUrl::parse(origin.to_str().ok()?)
}

fn is_local(url: &PublicUrl) -> bool {
    let host = url.authority.strip_suffix(&format!(":{}", url.port())).unwrap_or(&url.authority);
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || host.ends_with(".localhost") || address.is_ok_and(|it| it.is_loopback())
}

/// Joins header names into one value. Covered names are tokens, so the value is valid.
fn header_list<'a>(names: impl Iterator<Item = &'a str>) -> HeaderValue {
    let names: Vec<_> = names.collect();
    HeaderValue::try_from(names.join(", ")).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderName;

    const APP: &str = "https://app.example";

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        lines.iter().map(parse).collect::<Vec<(HeaderName, HeaderValue)>>().into_iter().collect()
    }

    /// Returns the headers of a preflight's response, and those of an ordinary one.
    fn responses(list: &[&str], origin: &str) -> [HeaderMap; 2] {
        let cors_origins = list.iter().map(ToString::to_string).collect();
        let defaults = GatewayConfig::new("shop.example");
        let cors = Cors::new(&GatewayConfig { cors_origins, chain: ChainRules::V2, ..defaults });
        let request = headers(&[("origin", origin), ("access-control-request-headers", "x-csrf")]);
        let (mut preflight, mut response) = (HeaderMap::new(), headers(&[("x-total", "7")]));
        cors.write_preflight(&mut preflight, &request);
        cors.write(&mut response, request.get(ORIGIN));
        [preflight, response]
    }

    #[test]
    fn only_a_listed_origin_may_send_cookies() {
        let cases = [
            (&[APP][..], APP, Some(APP), true),
            (&[APP], "https://b.example", None, false),
            (&["*"], APP, Some("*"), false),
            (&["*", APP], APP, Some(APP), true),
            (&["*", APP], "https://b.example", Some("*"), false),
            (&["*"], "*", Some("*"), false),
            (&["null"], "null", Some("null"), false),
        ];
        for (list, origin, allowed, has_cookies) in cases {
            for response in responses(list, origin) {
                let named = response.get(ACCESS_CONTROL_ALLOW_ORIGIN);
                assert_eq!(
                    named.map(|value| value.to_str().unwrap()),
                    allowed,
                    "{list:?} {origin}"
                );
                assert_eq!(response.contains_key(ACCESS_CONTROL_ALLOW_CREDENTIALS), has_cookies);
                assert_eq!(response.contains_key(VARY), list != ["*"]);
            }
        }
    }

    #[test]
    fn by_default_only_the_services_own_pages_may_read_and_they_get_no_cookies() {
        let origins = ["https://shop.example", "http://shop.example", APP, "http://[::1]:5173"];
        let allowed = |cors: &Cors| {
            origins.map(|origin| {
                let mut response = HeaderMap::new();
                cors.write(&mut response, Some(&HeaderValue::from_static(origin)));
                assert!(!response.contains_key(ACCESS_CONTROL_ALLOW_CREDENTIALS));
                response.get(ACCESS_CONTROL_ALLOW_ORIGIN).is_some_and(|named| named == origin)
            })
        };
        let url = |text| PublicUrl::parse(text).unwrap();
        let public_urls = vec![url("https://shop.example:443")];
        let config = GatewayConfig { public_urls, ..GatewayConfig::new("shop.example") };
        assert_eq!(allowed(&Cors::new(&config)), [true, false, false, false]);
        let cors = Cors::new(&GatewayConfig { allows_local_pages: true, ..config });
        cors.set_public_urls(vec![url(APP)]);
        assert_eq!(allowed(&cors), [false, false, true, true]);
    }

    #[test]
    fn a_page_with_cookies_gets_each_header_by_its_name() {
        let [preflight, response] = responses(&[APP], APP);
        let allowed = preflight.get_all(ACCESS_CONTROL_ALLOW_HEADERS).iter().next_back();
        let exposed = response.get_all(ACCESS_CONTROL_EXPOSE_HEADERS).iter().next_back();
        assert_eq!([allowed.unwrap(), exposed.unwrap()], ["x-csrf", "x-total, vary"]);
    }
}
