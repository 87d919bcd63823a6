//! Chooses the URL under which an instance sees a request. Programs store it, as in links.

use quorate_proof::{PublicUrl, public_url::FORWARDED};
use quorate_types::{Index, Request};

/// Returns the URL that the client used, if it counts in this entry, or else the first of `all`.
/// `first_use` names the first entry of a URL that a later epoch has added.
pub fn client_url(
    request: &Request,
    index: Index,
    all: &[PublicUrl],
    first_use: impl Fn(&PublicUrl) -> Option<Index>,
) -> Option<PublicUrl> {
    let used = request.field(FORWARDED).and_then(PublicUrl::of_forwarded);
    let is_known = |url: &PublicUrl| match first_use(url) {
        Some(first) => first <= index,
        None => all.is_empty() || all.contains(url),
    };
    used.filter(is_known).or_else(|| all.first().cloned())
}
