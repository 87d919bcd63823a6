//! Remembers to whom the program has given each cookie.
//!
//! Every member can read every cookie. So one passes only for the person who got it. The table
//! belongs to the instance: a state holds it, and a replay rebuilds it.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Index, Sha256};
use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    io,
};

/// Each organisation has this many, so it can push out only its own people's.
const COOKIES_MAX: usize = 65_536;

/// The cookies of all organisations.
#[derive(Debug, Default)]
pub(crate) struct CookieTable {
    organisations: BTreeMap<String, Issued>,
    /// The newest cookies that were new to this start, each with its entry and its organisation.
    recent: VecDeque<(Index, String, Digest)>,
}

/// The hashes of one organisation's cookies, each with its position in the order of their issue.
#[derive(Debug, Default)]
struct Issued {
    positions: HashMap<Digest, u64>,
    by_position: BTreeMap<u64, Digest>,
}

/// Each organisation's hashes, the oldest first.
#[derive(BorshDeserialize, BorshSerialize)]
struct Stored(BTreeMap<String, Vec<Digest>>);

/// A name has no space.
fn hash(person: &str, cookie: &str) -> Digest {
    Sha256::of(&[person.as_bytes(), b" ", cookie.as_bytes()])
}

impl Issued {
    fn add(&mut self, hash: Digest) {
        let position = self.by_position.last_key_value().map_or(0, |(last, _hash)| last + 1);
        if let Some(earlier) = self.positions.insert(hash, position) {
            self.by_position.remove(&earlier);
        }
        self.by_position.insert(position, hash);
        if self.by_position.len() > COOKIES_MAX
            && let Some((_position, oldest)) = self.by_position.pop_first()
        {
            self.positions.remove(&oldest);
        }
    }
}

impl CookieTable {
    /// Notes that a person has got a cookie, which is `NAME=VALUE`.
    pub(crate) fn add(&mut self, entry: Index, organisation: &str, person: &str, cookie: &str) {
        let hash = hash(person, cookie);
        let issued = self.organisations.entry(organisation.to_owned()).or_default();
        if !issued.positions.contains_key(&hash) {
            if self.recent.len() == COOKIES_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back((entry, organisation.to_owned(), hash));
        }
        issued.add(hash);
    }

    /// Forgets the cookies that this start has first noted in these entries.
    pub(crate) fn forget(&mut self, is_forgotten: impl Fn(Index) -> bool) {
        for (entry, organisation, hash) in self.recent.drain(..) {
            if is_forgotten(entry)
                && let Some(issued) = self.organisations.get_mut(&organisation)
                && let Some(position) = issued.positions.remove(&hash)
            {
                issued.by_position.remove(&position);
            }
        }
    }

    pub(crate) fn has(&self, organisation: &str, person: &str, cookie: &str) -> bool {
        self.organisations
            .get(organisation)
            .is_some_and(|it| it.positions.contains_key(&hash(person, cookie)))
    }

    /// Returns the cookies of these organisations for a state. Without any, there are no bytes.
    pub(crate) fn to_bytes(&self, is_kept: impl Fn(&str) -> bool) -> io::Result<Vec<u8>> {
        let kept = self
            .organisations
            .iter()
            .filter(|(name, it)| is_kept(name) && !it.positions.is_empty());
        let hashes = |issued: &Issued| issued.by_position.values().copied().collect();
        let stored = Stored(kept.map(|(name, issued)| (name.clone(), hashes(issued))).collect());
        if stored.0.is_empty() { Ok(Vec::new()) } else { borsh::to_vec(&stored) }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let mut table = Self::default();
        for (name, hashes) in borsh::from_slice::<Stored>(bytes)?.0 {
            let issued = table.organisations.entry(name).or_default();
            hashes.into_iter().for_each(|hash| issued.add(hash));
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_that_have_set_different_cookies_in_an_entry_save_the_same_table() {
        let saved = [Some("sid=a"), Some("sid=b"), None].map(|differing| {
            let mut table = CookieTable::default();
            table.add(Index(1), "acme", "acme.ana", "sid=1");
            differing.into_iter().for_each(|cookie| table.add(Index(2), "dyn", "dyn.max", cookie));
            table.forget(|entry| entry == Index(2));
            assert!(table.has("acme", "acme.ana", "sid=1"));
            table.to_bytes(|_| true).unwrap()
        });
        assert!(saved.iter().all(|bytes| *bytes == saved[0]));
    }

    #[test]
    fn an_organisation_pushes_out_only_its_own_oldest_cookies_also_across_a_restart() {
        let mut table = CookieTable::default();
        table.add(Index(1), "acme", "acme.ana", "sid=1");
        for cookie in ["renewed=1", "old=1", "renewed=1"] {
            table.add(Index(1), "dyn", "dyn.max", cookie);
        }
        let mut restarted = CookieTable::from_bytes(&table.to_bytes(|_| true).unwrap()).unwrap();
        for table in [&mut table, &mut restarted] {
            (1..COOKIES_MAX)
                .for_each(|number| table.add(Index(1), "dyn", "dyn.max", &format!("a={number}")));
            assert!(
                table.has("acme", "acme.ana", "sid=1") && !table.has("acme", "acme.bo", "sid=1")
            );
            assert!(
                table.has("dyn", "dyn.max", "renewed=1") && !table.has("dyn", "dyn.max", "old=1")
            );
        }
        assert!(table.to_bytes(|_| true).unwrap() == restarted.to_bytes(|_| true).unwrap());
        assert!(table.to_bytes(|name| name == "gone").unwrap().is_empty());
    }
}
