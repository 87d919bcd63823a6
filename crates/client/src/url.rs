//! `http` and `https` URLs, whose path and query are kept byte for byte.

use std::fmt;
use thiserror::Error;

/// The scheme, host and port of a gateway.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Endpoint {
    authority: String,
    uses_tls: bool,
}

/// A parsed URL: a gateway, a path and a query.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Url {
    /// The gateway.
    pub endpoint: Endpoint,
    /// The raw path, never empty.
    pub path: String,
    /// The raw query with its leading `?`, or just `?` if there is none, as in
    /// `quorate_types::Request`.
    pub query: String,
}

/// Why a text is not a usable URL.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum UrlError {
    /// The scheme is neither `http` nor `https`.
    #[error("`{0}` is neither an http:// nor an https:// URL")]
    Scheme(String),
    /// The URL has no host, has a user name, or has an invalid port.
    #[error("`{0}` has no valid host and port")]
    Authority(String),
    /// The URL has a space, a control or a non-ASCII character. Requests are ordered as raw ASCII.
    #[error("`{0}` contains a character that must be percent-encoded")]
    Character(String),
}

impl UrlError {
    /// The stable error code, for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Scheme(_) => "url-scheme",
            Self::Authority(_) => "url-authority",
            Self::Character(_) => "url-character",
        }
    }
}

impl Endpoint {
    /// Parses `HOST`, `HOST:PORT` or `[IPV6]:PORT` as a gateway without TLS. It converts the host
    /// to lower case and omits port 80.
    ///
    /// # Errors
    /// [`UrlError::Authority`] if the host or the port is invalid.
    pub fn parse(authority: &str) -> Result<Self, UrlError> {
        Self::read(authority, false)
    }

    fn read(authority: &str, uses_tls: bool) -> Result<Self, UrlError> {
        let invalid = || UrlError::Authority(authority.to_owned());
        let parsed: http::uri::Authority = authority.parse().map_err(|_| invalid())?;
        let (host, rest) = (parsed.host(), authority.strip_prefix(parsed.host()));
        let is_port_valid = match rest {
            Some("") => true,
            Some(port) => port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()),
            None => false,
        };
        if host.is_empty() || !is_port_valid {
            return Err(invalid());
        }
        let host = host.to_ascii_lowercase();
        let authority = match parsed.port_u16() {
            Some(port) if port != default_port(uses_tls) => format!("{host}:{port}"),
            None | Some(_) => host,
        };
        Ok(Self { authority, uses_tls })
    }

    /// The value of the `Host` header: `HOST:PORT`, or `HOST` for the scheme's default port.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns `HOST:PORT` to connect to. It always includes the port.
    #[must_use]
    pub fn address(&self) -> String {
        let has_port = self.authority.rsplit_once(':').is_some_and(|(_, port)| {
            !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit())
        });
        let default = default_port(self.uses_tls);
        if has_port { self.authority.clone() } else { format!("{}:{default}", self.authority) }
    }

    /// Whether the gateway uses TLS.
    #[must_use]
    pub fn is_by_tls(&self) -> bool {
        self.uses_tls
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.uses_tls { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority)
    }
}

fn default_port(uses_tls: bool) -> u16 {
    if uses_tls { 443 } else { 80 }
}

impl Url {
    /// Parses `http[s]://HOST[:PORT][/PATH][?QUERY]`. The default scheme is `http`. A fragment is
    /// dropped, because servers never see it. The path and query are not decoded or normalized.
    ///
    /// # Errors
    /// [`UrlError`] for an invalid scheme, host, port or character.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let (uses_tls, rest) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some((scheme, _)) if scheme.bytes().all(|b| b.is_ascii_alphanumeric()) => {
                return Err(UrlError::Scheme(text.to_owned()));
            }
            _ => (false, text),
        };
        let rest = rest.split_once('#').map_or(rest, |(rest, _)| rest);
        if !rest.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(UrlError::Character(text.to_owned()));
        }
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let endpoint = Endpoint::read(authority, uses_tls)?;
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let or = |text: &str, empty: &str| if text.is_empty() { empty } else { text }.to_owned();
        Ok(Self { endpoint, path: or(path, "/"), query: or(query, "?") })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.endpoint, target(&self.path, &self.query))
    }
}

/// Joins a path and a query, in the form of `quorate_types::Request`, into a request target.
#[must_use]
pub(crate) fn target(path: &str, query: &str) -> String {
    if query == "?" { path.to_owned() } else { format!("{path}{query}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_keeps_its_path_and_query_byte_for_byte() {
        let url = Url::parse("http://Shop.Example:7400/a%2f/../b;c?x=%20&&#part").unwrap();
        assert_eq!(url.endpoint.authority(), "shop.example:7400");
        assert_eq!((url.path.as_str(), url.query.as_str()), ("/a%2f/../b;c", "?x=%20&&"));
        assert_eq!(url.to_string(), "http://shop.example:7400/a%2f/../b;c?x=%20&&");
    }

    #[test]
    fn omitted_parts_have_defaults() {
        let url = Url::parse("127.0.0.1:7400").unwrap();
        assert_eq!((url.path.as_str(), url.query.as_str()), ("/", "?"));
        assert_eq!(url.to_string(), "http://127.0.0.1:7400/");
        assert_eq!(Url::parse("http://h?q").unwrap().query, "?q");
        assert_eq!(Url::parse("http://h:80/").unwrap().endpoint.authority(), "h");
        assert_eq!(Url::parse("http://h/").unwrap().endpoint.address(), "h:80");
        assert_eq!(Url::parse("http://[::1]/").unwrap().endpoint.address(), "[::1]:80");
        assert_eq!(Url::parse("http://[::1]:7400/").unwrap().endpoint.address(), "[::1]:7400");
    }

    #[test]
    fn tls_is_part_of_an_endpoints_identity() {
        let url = Url::parse("HTTPS://Shop.Example:443/a").unwrap();
        assert_eq!(url.to_string(), "https://shop.example/a");
        assert_eq!(url.endpoint.address(), "shop.example:443");
        assert!(url.endpoint.is_by_tls());
        assert_ne!(Endpoint::parse("shop.example").unwrap(), url.endpoint);
        assert_eq!(Url::parse("https://h:80/").unwrap().endpoint.authority(), "h:80");
        assert_eq!(Url::parse("http://h:443/").unwrap().endpoint.authority(), "h:443");
    }

    #[test]
    fn an_invalid_url_is_refused_with_the_reason() {
        let code = |text| Url::parse(text).unwrap_err().code();
        assert_eq!(code("ftp://h/"), "url-scheme");
        assert_eq!(code("http://"), "url-authority");
        assert_eq!(code("/kv/x"), "url-authority");
        assert_eq!(code("http://user@h/"), "url-authority");
        assert_eq!(code("http://h:99999/"), "url-authority");
        assert_eq!(code("http://h:/"), "url-authority");
        assert_eq!(code("http://h/a b"), "url-character");
        assert_eq!(code("http://h/\u{e4}"), "url-character");
    }
}
