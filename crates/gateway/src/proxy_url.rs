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
        let has_tls_url = |name| header(name).is_some_and(|url| tls_url.strip_from(url).is_some());
        let is_tls = header("x-forwarded-proto") == Some("https")
            || has_tls_url(ORIGIN.as_str())
            || !head.headers.contains_key(ORIGIN) && has_tls_url(REFERER.as_str());
        PublicUrl::new(is_tls, host).map(Self)
    }

    /// Returns whether an `Origin` is the relay's own.
    pub(crate) fn is_origin(&self, origin: &str) -> bool {
        self.0.strip_from(origin) == Some("")
    }

    /// Returns whether a URL leads to the relay.
    pub(crate) fn is_origin_of(&self, url: &str) -> bool {
        self.0.strip_from(url).is_some()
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
                && self.is_origin_of(value)
        };
        let headers: Vec<_> = request.fields.iter_mut().filter(is_translated).collect();
        if !headers.is_empty() {
            let service_url = service_url.await;
            for (_name, value) in headers {
                *value = self.0.replace_in(value, &service_url);
            }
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
            for (_name, value) in absolute {
                *value = service_url.replace_in(value, &self.0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
