//! The rules for web pages from other origins (CORS, in the Fetch standard).
//!
//! A page of a listed origin may send its visitor's cookies. `*` allows all others without them.

use crate::GatewayConfig;
use http::{
    HeaderMap, HeaderValue,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
        ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
        ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS, ORIGIN, SET_COOKIE, VARY,
    },
};
use quorate_proof::ChainRules;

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
            passes_all_headers: wildcard.is_some(),
            allowed_headers: header_list(settable.chain([own_request]).chain(wildcard)),
            exposed_headers: header_list(readable.chain([own_response]).chain(wildcard)),
        }
    }

    /// Returns whether pages of this origin may read responses.
    pub(crate) fn allows(&self, origin: &HeaderValue) -> bool {
        self.allows_all || self.listed.contains(origin)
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
            if !self.allows_all {
                return Access::None;
            }
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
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
    fn a_page_with_cookies_gets_each_header_by_its_name() {
        let [preflight, response] = responses(&[APP], APP);
        let allowed = preflight.get_all(ACCESS_CONTROL_ALLOW_HEADERS).iter().next_back();
        let exposed = response.get_all(ACCESS_CONTROL_EXPOSE_HEADERS).iter().next_back();
        assert_eq!([allowed.unwrap(), exposed.unwrap()], ["x-csrf", "x-total, vary"]);
    }
}
