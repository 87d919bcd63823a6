//! Sorts calls and files into *kinds*, and remembers those that a passed rehearsal has *covered*.
//!
//! A checkpoint may skip its rehearsal only if all its kinds are covered.
//!
//! A kind is covered once a rehearsal has done the following:
//!
//! - For a successful request's method and route, and each field of a write: sent such a request.
//! - For a field with marks: seen one after the restart, or none before it either.
//! - For a 4xx's method, route and status, and the number of refused logins for one account: got
//!   that status after the restart.
//! - For a changed file outside the volumes: found that it is a cache. Then the restarted instance
//!   has the same bytes, or reads alone produce them.
//!
//! A read's 404 has no kind, and nor has a 429 whose `Retry-After` is at most a minute. A replica
//! forgets its kinds at a restart, a new version or a failed rehearsal. Dumps and `deploy` never
//! skip their rehearsal.

use super::routes::route_of;
use std::{
    collections::{HashMap, HashSet},
    fmt,
    hash::{BuildHasher as _, RandomState},
};

/// Further kinds are never covered.
pub(super) const KINDS_MAX: usize = 65_536;

/// If more covered kinds differ only in one segment, that holds names, and counts as `*`.
const SIBLINGS_MAX: usize = 64;

/// The rest of a longer path is left out.
const SEGMENTS_MAX: usize = 16;

/// A word with more digits is an id.
const NAME_DIGITS_MAX: usize = 2;

/// What happens on a route. If too much is new for one rehearsal, the first sorts come first.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) enum Sort {
    /// A request with this method gets this status.
    Refusal(String, u16),
    /// One account is refused about so many times, which may have locked it.
    Attempts(u32),
    /// A request with this method succeeds.
    Write(String),
    /// A response shows a mark of a field. The route ends with the field's name.
    Shown,
    /// A write has marks in a field, likewise.
    Written,
    /// A write has a field, whatever its value.
    Field,
    Read,
    /// A file outside the volumes has changed. The route is its path.
    File,
    Deletion,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Kind {
    pub(super) sort: Sort,
    route: String,
}

impl Kind {
    pub(super) fn new(sort: Sort, path: &str) -> Self {
        let segments = Vec::from_iter(path.split('/').take(SEGMENTS_MAX));
        Self { sort, route: route_of(&segments.join("/")) }
    }

    pub(super) fn of_field(sort: Sort, path: &str, name: &str) -> Self {
        let parts = name.split(|character: char| !character.is_alphanumeric());
        let name = Vec::from_iter(parts.map(|part| if is_index(part) { "*" } else { part }));
        Self { sort, route: format!("{}/{}", Self::new(Sort::Read, path).route, name.join(".")) }
    }

    pub(super) fn of_file(name: &str, is_deletion: bool) -> Self {
        Self::new(if is_deletion { Sort::Deletion } else { Sort::File }, name)
    }

    /// Returns the kind of the same field, once a response shows it.
    pub(super) fn shown(&self) -> Self {
        Self { sort: Sort::Shown, route: self.route.clone() }
    }
}

/// Whether a part of a field's name is a position or an id. `address2` is neither.
fn is_index(part: &str) -> bool {
    let digits = part.bytes().filter(u8::is_ascii_digit).count();
    digits > NAME_DIGITS_MAX || digits > 0 && digits == part.len()
}

/// Names no field, because that is a part of a body.
impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let route = &self.route;
        let (of_field, _name) = route.rsplit_once('/').unwrap_or_default();
        match &self.sort {
            Sort::Refusal(method, status) => {
                write!(out, "the status {status} for {method} {route}")
            }
            Sort::Attempts(count) => write!(out, "{count} refused attempts at {route}"),
            Sort::Write(method) => write!(out, "{method} {route}"),
            Sort::Shown => write!(out, "a response with a field of {of_field}"),
            Sort::Written | Sort::Field => write!(out, "a field of {of_field}"),
            Sort::Read => write!(out, "GET {route}"),
            Sort::File | Sort::Deletion => write!(out, "the file {route}"),
        }
    }
}

/// The covered kinds. Their hashes have a secret key, so no client can make two of them equal.
#[derive(Clone, Debug, Default)]
pub(super) struct Covered {
    key: RandomState,
    kinds: HashSet<u64>,
    /// For each kind without one of its segments, how many covered ones match that.
    siblings: HashMap<u64, usize>,
}

impl Covered {
    pub(super) fn insert(&mut self, kind: &Kind) {
        if self.kinds.len() < KINDS_MAX && self.kinds.insert(self.hash(kind)) {
            for pattern in self.patterns(kind) {
                *self.siblings.entry(pattern).or_default() += 1;
            }
        }
    }

    pub(super) fn contains(&self, kind: &Kind) -> bool {
        let is_crowded = |pattern| self.siblings.get(pattern) > Some(&SIBLINGS_MAX);
        self.kinds.contains(&self.hash(kind)) || self.patterns(kind).iter().any(is_crowded)
    }

    fn hash(&self, kind: &Kind) -> u64 {
        self.key.hash_one((&kind.sort, &kind.route))
    }

    fn patterns(&self, kind: &Kind) -> Vec<u64> {
        let segments = Vec::from_iter(kind.route.split('/'));
        let without = |at| self.key.hash_one((&kind.sort, &segments[..at], &segments[at + 1..]));
        // Some programs answer a scanner's writes to any path.
        let is_fixed = segments.len() == 2 && matches!(kind.sort, Sort::Write(_));
        (0..segments.len()).filter(|_at| !is_fixed).map(without).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Spells a number without digits, which would make it an id.
    fn name(number: usize) -> String {
        number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect()
    }

    #[test]
    fn a_segment_with_many_names_covers_all_names_but_nothing_else() {
        let read = |path: &str| Kind::new(Sort::Read, path);
        let mut covered = Covered::default();
        for number in 0..=SIBLINGS_MAX {
            assert!(!covered.contains(&read("/users/zoe/posts/7")));
            covered.insert(&read(&format!("/users/{}/posts/{number}", name(number))));
        }
        assert!(covered.contains(&read("/users/zoe/posts/7")));
        assert!(!covered.contains(&read("/users/zoe/drafts/7")));
        assert!(!covered.contains(&Kind::new(Sort::Write("PUT".into()), "/users/zoe/posts/7")));
    }

    #[test]
    fn invented_writes_cover_no_other_route() {
        let write = |path: &str| Kind::new(Sort::Write("POST".into()), path);
        let mut covered = Covered::default();
        (0..2 * SIBLINGS_MAX).for_each(|it| covered.insert(&write(&format!("/{}", name(it)))));
        assert!(!covered.contains(&write("/orders")));
    }

    #[test]
    fn fields_differ_by_their_names_but_not_by_positions_or_ids() {
        let field = |name| Kind::of_field(Sort::Written, "/orders", name);
        assert_eq!(field("items[0][name]"), field("items[17][name]"));
        assert_eq!(field("row-5f3a91c2"), field("row-77b0e4d1"));
        assert_ne!(field("address1"), field("note2"));
        assert_ne!(field("order[delivery_instructions]"), field("order[invoice_address_line]"));
    }

    #[test]
    fn a_full_set_covers_no_further_kind() {
        let kind = |number| Kind::new(Sort::Read, &format!("/{0}/{0}", name(number)));
        let mut covered = Covered::default();
        (0..=KINDS_MAX).for_each(|number| covered.insert(&kind(number)));
        assert!(covered.contains(&kind(0)) && !covered.contains(&kind(KINDS_MAX)));
    }
}
