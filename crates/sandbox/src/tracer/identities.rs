//! Gives each file one inode number and one birth time for its whole life, from edition 1 on.
//!
//! The number is a hash of the path at which the file was first seen, and of how many files were
//! seen there before. The real inode number and birth time tell files apart.

use quorate_inodes::number_of;
use quorate_version::{Behaviour, rules::user::Owner};
use std::{
    collections::{HashMap, VecDeque},
    fs::{File, Metadata},
    hash::Hash,
    os::unix::fs::MetadataExt as _,
    time::{Duration, Instant, SystemTime},
};

/// An entry is remembered until at least this many others have been used.
const REMEMBERED_MIN: usize = 50_000;

/// Birth times are coarser than a file's life can be, but not than this.
const TICK_MAX: Duration = Duration::from_millis(20);
const HELD_MAX: usize = 256;

#[derive(Clone, Copy)]
pub(super) struct Identity {
    pub(super) inode: u64,
    pub(super) birth: [u64; 2],
    /// The owner that root sees. It stays when the file is renamed.
    pub(super) owner: Owner,
}

pub(super) struct Identities {
    /// The key is the real device, inode number and birth time.
    files: RecentMap<(u64, u64, Option<SystemTime>), Identity>,
    /// How many files were seen at each path, by its hash.
    counts: RecentMap<u64, u64>,
    /// The newest files stay open for a tick. Otherwise another could get the same key.
    held: VecDeque<(Instant, File)>,
}

impl Identities {
    pub(super) fn new(behaviour: Behaviour) -> Self {
        Self {
            files: RecentMap::new(behaviour),
            counts: RecentMap::new(behaviour),
            held: VecDeque::new(),
        }
    }

    /// Returns a number that grows whenever files must be seen again to stay remembered.
    pub(super) fn generation(&self) -> u64 {
        self.files.generation
    }

    /// Returns the identity of a file that was seen recently.
    pub(super) fn known(&self, real: &Metadata) -> Option<Identity> {
        self.files.newer.get(&(real.dev(), real.ino(), real.created().ok())).copied()
    }

    /// Returns the identity of a file that has this agreed name, time and owner now.
    pub(super) fn of(
        &mut self,
        file: File,
        name: &[u8],
        time: [u64; 2],
        owner: Owner,
    ) -> Option<Identity> {
        while self.held.len() >= HELD_MAX
            || self.held.front().is_some_and(|it| it.0.elapsed() > TICK_MAX)
        {
            self.held.pop_front();
        }
        let real = file.metadata().ok()?;
        // The kernel names a file that never had a path by its real inode number.
        let name =
            name.strip_suffix(format!("#{} (deleted)", real.ino()).as_bytes()).unwrap_or(name);
        Some(*self.files.entry((real.dev(), real.ino(), real.created().ok()), || {
            self.held.push_back((Instant::now(), file));
            let count = self.counts.entry(number_of(name), || 0);
            *count += 1;
            Identity {
                inode: number_of(&[name, &count.to_be_bytes()].concat()),
                birth: time,
                owner,
            }
        }))
    }
}

/// A map that forgets the entries which were not used for long.
struct RecentMap<K, V> {
    newer: HashMap<K, V>,
    older: HashMap<K, V>,
    /// Counts from 1, and grows when the newer entries become the older ones.
    generation: u64,
    /// Whether using a newer entry changes nothing. The library hides such uses from the tracer.
    ignores_repeats: bool,
}

impl<K: Eq + Hash, V> RecentMap<K, V> {
    fn new(behaviour: Behaviour) -> Self {
        let ignores_repeats = behaviour.forgets_on_growth;
        Self { newer: HashMap::new(), older: HashMap::new(), generation: 1, ignores_repeats }
    }

    fn entry(&mut self, key: K, create: impl FnOnce() -> V) -> &mut V {
        if self.newer.len() >= REMEMBERED_MIN
            && !(self.ignores_repeats && self.newer.contains_key(&key))
        {
            self.older = std::mem::take(&mut self.newer);
            self.generation += 1;
        }
        self.newer
            .entry(key)
            .or_insert_with_key(|key| self.older.remove(key).unwrap_or_else(create))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_is_in_use_is_never_forgotten() {
        let mut map = RecentMap::new(Behaviour::of_edition(1));
        for key in 1..3 * REMEMBERED_MIN {
            map.entry(key, || key);
            assert_eq!(*map.entry(0, || key), 1);
        }
        assert!(map.newer.len() + map.older.len() <= 2 * REMEMBERED_MIN);
    }

    #[test]
    fn from_edition_3_on_only_an_added_entry_begins_a_generation() {
        for (edition, after_repeat) in [(2, 2), (3, 1)] {
            let mut map = RecentMap::new(Behaviour::of_edition(edition));
            for key in (0..REMEMBERED_MIN).chain([0]) {
                map.entry(key, || ());
            }
            assert_eq!(map.generation, after_repeat);
            map.entry(REMEMBERED_MIN, || ());
            assert_eq!(map.generation, 2);
        }
    }
}
