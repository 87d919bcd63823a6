//! Remembers to whom the program has given each cookie.
//!
//! Every member can read every cookie. So one passes only for the person who got it. The table
//! belongs to the instance: a state holds it, and a replay rebuilds it.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Sha256};
use std::{
    collections::{BTreeMap, HashMap},
    io,
};

/// Each organisation has this many, so it can push out only its own people's.
const COOKIES_MAX: usize = 65_536;

/// The cookies of all organisations.
#[derive(Debug, Default)]
pub(crate) struct CookieTable(BTreeMap<String, Issued>);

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
    pub(crate) fn add(&mut self, organisation: &str, person: &str, cookie: &str) {
        self.0.entry(organisation.to_owned()).or_default().add(hash(person, cookie));
    }

    pub(crate) fn has(&self, organisation: &str, person: &str, cookie: &str) -> bool {
        self.0.get(organisation).is_some_and(|it| it.positions.contains_key(&hash(person, cookie)))
    }

    /// Returns the cookies of these organisations for a state. Without any, there are no bytes.
    pub(crate) fn to_bytes(&self, is_kept: impl Fn(&str) -> bool) -> io::Result<Vec<u8>> {
        let kept = self.0.iter().filter(|(name, _issued)| is_kept(name));
        let hashes = |issued: &Issued| issued.by_position.values().copied().collect();
        let stored = Stored(kept.map(|(name, issued)| (name.clone(), hashes(issued))).collect());
        if stored.0.is_empty() { Ok(Vec::new()) } else { borsh::to_vec(&stored) }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let mut table = Self::default();
        for (name, hashes) in borsh::from_slice::<Stored>(bytes)?.0 {
            let issued = table.0.entry(name).or_default();
            hashes.into_iter().for_each(|hash| issued.add(hash));
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_organisation_pushes_out_only_its_own_oldest_cookies_also_across_a_restart() {
        let mut table = CookieTable::default();
        table.add("acme", "acme.ana", "sid=1");
        for cookie in ["renewed=1", "old=1", "renewed=1"] {
            table.add("dyn", "dyn.max", cookie);
        }
        let mut restarted = CookieTable::from_bytes(&table.to_bytes(|_| true).unwrap()).unwrap();
        for table in [&mut table, &mut restarted] {
            (1..COOKIES_MAX).for_each(|number| table.add("dyn", "dyn.max", &format!("a={number}")));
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
