//! The URL at which a client reached the service.
//!
//! A service uses it to build links and to compare origins, so all its instances must get the same
//! URL. If it is not the default one, the admitting gateway records it in the ordered request, in
//! the `forwarded` header (RFC 7239). A client can never set that header.

/// The request header that records the URL.
pub const FORWARDED: &str = "forwarded";

/// A URL without a path, such as `https://shop.example:8443`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct PublicUrl {
    /// Whether clients use TLS.
    pub is_by_tls: bool,
    /// The host and port from a client's `Host` header, in lower case and without the default port.
    pub authority: String,
}

/// Removes the default port from a valid, lower-case authority.
fn canonical_authority(is_by_tls: bool, authority: &str) -> Option<&str> {
    let default_port = if is_by_tls { ":443" } else { ":80" };
    let authority = authority.strip_suffix(default_port).unwrap_or(authority);
    let is_allowed =
        |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9') || b".-:[]_~".contains(&byte);
    (!authority.is_empty() && authority.bytes().all(is_allowed)).then_some(authority)
}

impl PublicUrl {
    /// Creates a URL from a scheme and an authority. Returns `None` if the authority is invalid.
    #[must_use]
    pub fn new(is_by_tls: bool, authority: &str) -> Option<Self> {
        let authority = canonical_authority(is_by_tls, &authority.to_ascii_lowercase())?.to_owned();
        Some(Self { is_by_tls, authority })
    }

    /// Parses `http[s]://HOST[:PORT]`.
    #[must_use]
    pub fn parse(url: &str) -> Option<Self> {
        let by_tls = url.strip_prefix("https://");
        let authority = by_tls.or_else(|| url.strip_prefix("http://"))?;
        Self::new(by_tls.is_some(), authority.strip_suffix('/').unwrap_or(authority))
    }

    /// Returns the value of the [`FORWARDED`] header.
    #[must_use]
    pub fn forwarded(&self) -> String {
        ["host=\"", &self.authority, "\";proto=", self.scheme()].concat()
    }

    /// Parses a [`FORWARDED`] value. It accepts only the form that [`Self::forwarded`] writes.
    #[must_use]
    pub fn of_forwarded(value: &str) -> Option<Self> {
        let (is_by_tls, authority) = Self::forwarded_parts(value)?;
        Some(Self { is_by_tls, authority: authority.to_owned() })
    }

    /// Like [`Self::of_forwarded`], but allocates nothing. Every replica checks every request.
    pub(crate) fn forwarded_parts(value: &str) -> Option<(bool, &str)> {
        let is_by_tls = value.ends_with('s');
        let end = if is_by_tls { "\";proto=https" } else { "\";proto=http" };
        let authority = value.strip_prefix("host=\"")?.strip_suffix(end)?;
        (canonical_authority(is_by_tls, authority)? == authority).then_some((is_by_tls, authority))
    }

    /// `https` or `http`.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.is_by_tls { "https" } else { "http" }
    }

    /// The explicit port, or else the scheme's default port.
    #[must_use]
    pub fn port(&self) -> &str {
        let named = self.authority.rsplit_once(':').map(|(_, port)| port);
        let default_port = if self.is_by_tls { "443" } else { "80" };
        named.filter(|port| port.bytes().all(|byte| byte.is_ascii_digit())).unwrap_or(default_port)
    }

    /// Whether a `Host` value names this authority.
    #[must_use]
    pub fn is_host(&self, host: &str) -> bool {
        Self::new(self.is_by_tls, host).is_some_and(|host| host.authority == self.authority)
    }

    /// Returns the rest of a URL that has this origin. `//HOST` matches any scheme.
    #[must_use]
    pub fn strip_from<'a>(&self, url: &'a str) -> Option<&'a str> {
        let (scheme, rest) = url.split_once("//")?;
        let is_scheme = |scheme: &str| scheme.eq_ignore_ascii_case(self.scheme());
        let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let scheme_matches = scheme.is_empty() || scheme.strip_suffix(':').is_some_and(is_scheme);
        (scheme_matches && self.is_host(authority)).then_some(rest)
    }

    /// Returns a URL with the origin `other` if it has this one, and otherwise as it is.
    #[must_use]
    pub fn replace_in(&self, url: &str, other: &Self) -> String {
        match self.strip_from(url) {
            Some(rest) => format!("{}://{}{rest}", other.scheme(), other.authority),
            None => url.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_forwarded_value_parses() {
        for (url, port) in [
            ("https://shop.example", "443"),
            ("https://shop.example:8443", "8443"),
            ("http://127.0.0.1:7400", "7400"),
            ("http://[::1]", "80"),
        ] {
            let url = PublicUrl::parse(url).unwrap();
            assert_eq!(PublicUrl::of_forwarded(&url.forwarded()), Some(url.clone()));
            assert_eq!(url.port(), port);
        }
        for invalid in [
            "host=\"a\";proto=ftp",
            "host=\"a:443\";proto=https",
            "host=\"A\";proto=http",
            "host=a;proto=http",
            "host=\"a\";proto=http;for=b",
            "host=\"a/b\";proto=http",
            "host=\"\";proto=http",
            "",
        ] {
            assert_eq!(PublicUrl::of_forwarded(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_url_is_translated_only_if_its_origin_matches_exactly() {
        let from = PublicUrl::parse("https://shop.example").unwrap();
        let to = PublicUrl::parse("http://127.0.0.1:8400").unwrap();
        let replaced = |url: &str| from.replace_in(url, &to);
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
    fn the_default_port_is_optional() {
        let url = PublicUrl::parse("https://shop.example:443/").unwrap();
        assert_eq!(url.authority, "shop.example");
        assert!(url.is_host("Shop.example:443") && url.is_host("shop.example"));
        assert!(!url.is_host("shop.example:80") && !url.is_host("shop.example:8443"));
    }
}
