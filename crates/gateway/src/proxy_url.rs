//! Translates between a relay's URL and the service's.
//!
//! A relay's client knows the relay's URL, and the service knows its public URL. A service that
//! protects its forms compares `Origin` or `Referer` with its own URL, and a redirect may contain
//! that URL. So a relay translates these headers, like any reverse proxy. It translates a URL only
//! if the origin is exactly the relay's or the service's.

use http::{
    header::{HOST, ORIGIN, REFERER},
    request::Parts,
    uri::Authority,
};
use quorate_proof::{PublicUrl, idempotency};
use quorate_types::{Request, Response};

/// The URL at which a request reached the relay.
#[derive(Debug)]
pub(crate) struct ProxyUrl(PublicUrl);

impl ProxyUrl {
    /// Returns the URL of a request whose host was checked, or `None` if it names no host. The
    /// scheme is `https` if the request shows that it came through a TLS front end.
    pub(crate) fn from_head(head: &Parts) -> Option<Self> {
        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let host = head.uri.authority().map(Authority::as_str).or(header(HOST.as_str()))?;
        let tls_url = PublicUrl::new(true, host)?;
        let has_tls_url =
            |name| header(name).is_some_and(|url| strip_origin(url, &tls_url).is_some());
        let is_tls = header("x-forwarded-proto") == Some("https")
            || has_tls_url(ORIGIN.as_str())
            || !head.headers.contains_key(ORIGIN) && has_tls_url(REFERER.as_str());
        PublicUrl::new(is_tls, host).map(Self)
    }

    /// Returns whether an `Origin` is the relay's own.
    pub(crate) fn is_origin(&self, origin: &str) -> bool {
        strip_origin(origin, &self.0) == Some("")
    }

    /// Replaces the relay's URL in `Origin`, `Referer` and WebDAV's `Destination`, unless the
    /// client signed the header. Awaits `service_url` only if there is something to replace.
    pub(crate) async fn translate_request(
        &self,
        request: &mut Request,
        service_url: impl Future<Output = PublicUrl>,
    ) {
        let signed = request.signature.as_ref().map_or("", |signature| &signature.params);
        let is_translated = |(name, value): &&mut (String, String)| {
            matches!(name.as_str(), "origin" | "referer" | "destination")
                && !signed.contains(&format!("\"{name}\""))
                && strip_origin(value, &self.0).is_some()
        };
        let headers: Vec<_> = request.fields.iter_mut().filter(is_translated).collect();
        if !headers.is_empty() {
            let service_url = service_url.await;
            headers.into_iter().for_each(|(_, value)| replace_origin(value, &self.0, &service_url));
        }
    }

    /// Replaces the service's URL in `Location` and `Content-Location`, so that a client that
    /// follows them keeps using the relay. Awaits `service_url` only for an absolute URL.
    pub(crate) async fn translate_response(
        &self,
        head: &Parts,
        response: &mut Response,
        service_url: impl Future<Output = PublicUrl>,
    ) {
        // A client that chose its own key can verify the response, so it must stay unchanged.
        if head.headers.contains_key(idempotency::HEADER) {
            return;
        }
        let is_absolute = |(name, value): &&mut (String, String)| {
            matches!(name.as_str(), "location" | "content-location") && value.contains("//")
        };
        let absolute: Vec<_> = response.fields.iter_mut().filter(is_absolute).collect();
        if !absolute.is_empty() {
            let service_url = service_url.await;
            absolute
                .into_iter()
                .for_each(|(_, value)| replace_origin(value, &service_url, &self.0));
        }
    }
}

/// Returns the rest of a URL that has this origin. `//HOST` matches any scheme.
fn strip_origin<'a>(url: &'a str, origin: &PublicUrl) -> Option<&'a str> {
    let (scheme, rest) = url.split_once("//")?;
    let is_scheme = |scheme: &str| scheme.eq_ignore_ascii_case(origin.scheme());
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let scheme_matches = scheme.is_empty() || scheme.strip_suffix(':').is_some_and(is_scheme);
    (scheme_matches && origin.is_host(authority)).then_some(rest)
}

fn replace_origin(url: &mut String, from: &PublicUrl, to: &PublicUrl) {
    if let Some(rest) = strip_origin(url, from) {
        *url = format!("{}://{}{rest}", to.scheme(), to.authority);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_translated_only_if_its_origin_matches_exactly() {
        let from = PublicUrl::parse("https://shop.example").unwrap();
        let to = PublicUrl::parse("http://127.0.0.1:8400").unwrap();
        let replaced = |url: &str| {
            let mut url = url.to_owned();
            replace_origin(&mut url, &from, &to);
            url
        };
        for origin in ["https://shop.example", "HTTPS://Shop.Example:443", "//shop.example"] {
            for rest in ["", "/", "/a?b=https://shop.example", "?a", "#a", "//other.example"] {
                let expected = format!("http://127.0.0.1:8400{rest}");
                assert_eq!(replaced(&format!("{origin}{rest}")), expected);
            }
        }
        for foreign in [
            "null",
            "http://shop.example/",
            "https://shop.example:8443/",
            "https://shop.example.other.example/",
            "https://shop.example@other.example/",
            "https://other.example/https://shop.example",
            "/a?next=https://shop.example/",
            "/a//shop.example/",
        ] {
            assert_eq!(replaced(foreign), foreign);
        }
    }

    #[test]
    fn a_request_shows_whether_it_came_through_a_tls_front_end() {
        for (name, value, scheme) in [
            ("origin", "http://proxy.example", "http"),
            ("origin", "https://proxy.example", "https"),
            ("origin", "https://other.example", "http"),
            ("referer", "https://proxy.example/a", "https"),
            ("x-forwarded-proto", "https", "https"),
        ] {
            let request = http::Request::get("/").header(HOST, "proxy.example").header(name, value);
            let (head, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(ProxyUrl::from_head(&head).unwrap().0.scheme(), scheme, "{name}: {value}");
        }
    }
}
