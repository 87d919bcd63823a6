//! The names of calls, and the URLs of their destinations.

use crate::path::is_ambiguous;
use std::{fmt, net::Ipv6Addr, str::FromStr};

/// The path of a service's outbox.
pub const OUTBOX_PATH: &str = "/.well-known/quorate/outbox";

/// Whether a name has 1 to 32 characters of `a-z0-9_-`.
#[must_use]
pub fn is_destination_name(name: &str) -> bool {
    (1..=32).contains(&name.len())
        && is_made_of(name, b"_-")
        && !name.bytes().any(|it| it.is_ascii_uppercase())
}

fn is_made_of(text: &str, punctuation: &[u8]) -> bool {
    text.bytes().all(|it| it.is_ascii_alphanumeric() || punctuation.contains(&it))
}

/// Identifies a call in its service's outbox.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct CallName {
    destination: String,
    id: String,
}

impl CallName {
    /// Checks a destination's name, and an ID of 22 to 64 characters of `A-Za-z0-9_-`.
    #[must_use]
    pub fn new(destination: &str, id: &str) -> Option<Self> {
        let is_id = (22..=64).contains(&id.len()) && is_made_of(id, b"_-");
        (is_id && is_destination_name(destination))
            .then(|| Self { destination: destination.to_owned(), id: id.to_owned() })
    }

    /// The inverse of [`Self::path`].
    #[must_use]
    pub fn of_path(path: &str) -> Option<Self> {
        let (destination, id) =
            path.strip_prefix(OUTBOX_PATH)?.strip_prefix('/')?.split_once('/')?;
        Self::new(destination, id)
    }

    /// The path of the call's fetch and of its result.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{OUTBOX_PATH}/{self}")
    }

    /// The caller's name for the destination.
    #[must_use]
    pub fn destination(&self) -> &str {
        &self.destination
    }

    /// The ID.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl fmt::Display for CallName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.destination, self.id)
    }
}

/// The URL under which all calls to a destination go. Its scheme and host are in lower case, it has
/// no trailing slash, and it needs no encoding in a query.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DestinationUrl {
    text: String,
    host: String,
    path: String,
}

impl DestinationUrl {
    /// The host, without its port. An IPv6 address has brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The path, which may be empty.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Whether the scheme is `https`.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.text.starts_with("https:")
    }

    /// The query of a fetch, which ties the proof to this URL.
    #[must_use]
    pub fn fetch_query(&self) -> String {
        format!("?to={self}")
    }
}

impl FromStr for DestinationUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, rest) = text.trim_end_matches('/').split_once("://").unwrap_or_default();
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let [scheme, authority] = [scheme, authority].map(str::to_ascii_lowercase);
        if !matches!(&*scheme, "http" | "https") || text.len() > 1_024 {
            return Err("expected an http:// or https:// URL of at most 1,024 bytes");
        }
        let host = match authority.rsplit_once(':') {
            Some((host, port)) if is_made_of(port, b"") && port.parse::<u16>().is_ok() => host,
            _ => &authority,
        };
        let is_host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => !host.is_empty() && is_made_of(host, b".-_"),
        };
        if !is_host {
            return Err("expected a host and an optional port, without a user or a query");
        }
        if !is_made_of(path, b"/.-_~:@") || is_ambiguous(path) {
            return Err("expected a plain path, without a query, escapes or dot segments");
        }
        let text = format!("{scheme}://{authority}{path}");
        Ok(Self { text, host: host.to_owned(), path: path.to_owned() })
    }
}

impl fmt::Display for DestinationUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
