//! Parses the paths under `/.well-known/quorate/`. All other paths belong to the service.
//!
//! | path | resource |
//! |---|---|
//! | `policy` | the root of trust |
//! | `peers` | the replicas' link addresses and TLS keys, on a chain with layer 2 |
//! | `proof/N` | the tlog-proof of entry N |
//! | `exchange/N` | the request, response and salt of entry N, if the operator allows it |
//! | `engine/N` | the engine's part of the state after entry N, if it has one |
//! | `public-urls` | the service's public URLs, which `frontend` serves |
//! | `status`, `readyz` | this replica's status and readiness |
//! | `log/checkpoint` | its newest certified head; with `?after=SIZE`, it first waits for a larger one |
//! | `log/tile/L/K[.p/W]` | hashes, as C2SP tlog-tiles |
//! | `log/tile/entries/K[.p/W]` | entries |

use crate::{backend::Resource, codes};
use http::{Method, request::Parts};
use quorate_types::{Index, Refusal};

/// The reserved prefix.
pub(crate) const PREFIX: &str = "/.well-known/quorate/";

/// The page under [`PREFIX`] for health checks.
pub(crate) const READY: &str = "readyz";

/// The path of the page that lists the service's public URLs, the default one first.
pub const PUBLIC_URLS: &str = "/.well-known/quorate/public-urls";

pub(crate) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// Refuses methods other than GET and HEAD.
pub(crate) fn check_method(head: &Parts) -> Result<(), Refusal> {
    match head.method {
        Method::GET | Method::HEAD => Ok(()),
        _ => Err(codes::METHOD_NOT_ALLOWED.refusal("this page allows only GET and HEAD")),
    }
}

/// A page under [`PREFIX`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Page {
    Resource(Resource),
    Status,
    Ready,
}

impl Page {
    /// Parses a path that follows the prefix. Refuses an unknown one with `not-found`.
    pub(crate) fn parse(path: &str) -> Result<Self, Refusal> {
        let resource = match (path, path.split_once('/')) {
            ("status", _) => return Ok(Self::Status),
            (READY, _) => return Ok(Self::Ready),
            ("policy", _) => Some(Resource::Policy),
            ("policies", _) => Some(Resource::Policies),
            ("proposals", _) => Some(Resource::Proposals),
            ("peers", _) => Some(Resource::Peers),
            ("log/checkpoint", _) => Some(Resource::Checkpoint),
            (_, Some(("proof", index))) => parse_index(index).map(Resource::Proof),
            (_, Some(("engine", index))) => parse_index(index).map(Resource::Engine),
            (_, Some(("exchange", index))) => parse_index(index).map(Resource::Exchange),
            _ => path.strip_prefix("log/tile/").and_then(parse_tile),
        };
        let not_found = || codes::NOT_FOUND.refusal(format!("there is no page {PREFIX}{path}"));
        resource.map(Self::Resource).ok_or_else(not_found)
    }

    /// Returns whether the page never changes, which holds only for full tiles.
    pub(crate) fn is_immutable(&self) -> bool {
        let Self::Resource(resource) = self else { return false };
        matches!(resource, Resource::Tile { width: 256, .. } | Resource::Entries { width: 256, .. })
    }
}

/// Returns the size in the query `after=SIZE`, if there is one.
pub(crate) fn awaited_size(query: Option<&str>) -> Result<Option<u64>, Refusal> {
    let mut parameters = query.unwrap_or_default().split('&');
    let Some(text) = parameters.find_map(|one| one.strip_prefix("after=")) else { return Ok(None) };
    let malformed = || codes::READ_MALFORMED.refusal("`after` must be a number of entries");
    parse_number(text).map(Some).ok_or_else(malformed)
}

fn parse_index(text: &str) -> Option<Index> {
    // An index is below 2^63.
    parse_number(text).filter(|&index| index < 1 << 63).map(Index)
}

/// Parses a decimal number without a sign or leading zeros.
fn parse_number(text: &str) -> Option<u64> {
    let all_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let canonical = all_digits && (text == "0" || !text.starts_with('0'));
    text.parse().ok().filter(|_| canonical)
}

/// Parses `L/K[.p/W]` or `entries/K[.p/W]`.
fn parse_tile(path: &str) -> Option<Resource> {
    let (level, rest) = path.split_once('/')?;
    let (n, width) = match rest.split_once(".p/") {
        Some((n, width)) => (n, parse_number(width).filter(|width| (1..256).contains(width))?),
        None => (rest, 256),
    };
    let (n, width) = (parse_tile_number(n)?, u16::try_from(width).ok()?);
    if level == "entries" {
        return Some(Resource::Entries { n, width });
    }
    let level = parse_number(level).filter(|&level| level < 64)?;
    Some(Resource::Tile { level: u8::try_from(level).ok()?, n, width })
}

/// Parses groups of three digits, where all but the last start with `x`: `x001/x234/067`.
fn parse_tile_number(text: &str) -> Option<u64> {
    let mut number: u64 = 0;
    let mut groups = text.split('/').peekable();
    let mut first = true;
    while let Some(group) = groups.next() {
        let last = groups.peek().is_none();
        let digits = if last { group } else { group.strip_prefix('x')? };
        let all_digits = digits.len() == 3 && digits.bytes().all(|byte| byte.is_ascii_digit());
        // A leading group of zeros would be a second spelling of the same number.
        if !all_digits || (first && !last && digits == "000") {
            return None;
        }
        number = number.checked_mul(1000)?.checked_add(digits.parse().ok()?)?;
        first = false;
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_parses_to_its_page() {
        for (path, page) in [
            ("policy", Page::Resource(Resource::Policy)),
            ("peers", Page::Resource(Resource::Peers)),
            ("status", Page::Status),
            ("readyz", Page::Ready),
            ("proof/0", Page::Resource(Resource::Proof(Index(0)))),
            ("exchange/617", Page::Resource(Resource::Exchange(Index(617)))),
            ("engine/617", Page::Resource(Resource::Engine(Index(617)))),
            ("log/checkpoint", Page::Resource(Resource::Checkpoint)),
            ("log/tile/0/000", Page::Resource(Resource::Tile { level: 0, n: 0, width: 256 })),
            ("log/tile/63/067.p/1", Page::Resource(Resource::Tile { level: 63, n: 67, width: 1 })),
            (
                "log/tile/1/x001/x234/067.p/255",
                Page::Resource(Resource::Tile { level: 1, n: 1_234_067, width: 255 }),
            ),
            (
                "log/tile/entries/x001/000",
                Page::Resource(Resource::Entries { n: 1000, width: 256 }),
            ),
        ] {
            assert_eq!(Page::parse(path), Ok(page), "{path}");
        }
    }

    #[test]
    fn a_non_canonical_path_is_not_found() {
        for path in [
            "",
            "polic",
            "policy/",
            "Policy",
            "proof",
            "proof/",
            "proof/-1",
            "proof/01",
            "proof/+1",
            "proof/1/2",
            "proof/9223372036854775808",
            "proof/1%30",
            "exchange/a",
            "log",
            "log/",
            "log/tile",
            "log/tile/0",
            "log/tile/0/0",
            "log/tile/0/0000",
            "log/tile/0/x000/001",
            "log/tile/64/000",
            "log/tile/00/000",
            "log/tile/0/000.p/0",
            "log/tile/0/000.p/256",
            "log/tile/0/000.p/01",
            "log/tile/0/x001",
            "log/tile/0/001/000",
            "log/tile/-1/000",
            "log/tile/0/x99999999999999999999/000",
            "log/tile/data/000",
            "../policy",
        ] {
            assert_eq!(
                Page::parse(path).map_err(|refusal| refusal.code),
                Err("not-found"),
                "{path}"
            );
        }
        let endless = format!("log/tile/0/{}001", "x001/".repeat(40));
        assert!(Page::parse(&endless).is_err());
    }

    #[test]
    fn only_full_tiles_are_immutable() {
        for (path, immutable) in [
            ("log/tile/0/000", true),
            ("log/tile/entries/000", true),
            ("log/tile/0/000.p/3", false),
            ("log/checkpoint", false),
            ("proof/3", false),
        ] {
            assert_eq!(Page::parse(path).unwrap().is_immutable(), immutable, "{path}");
        }
    }
}
