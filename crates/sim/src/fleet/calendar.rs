//! The queue of a load run's events. It holds millions, so it sorts only those that are due soon.

use quorate_types::Time;
use std::collections::BTreeMap;

const PAGE_NANOS: u64 = 1 << 16;

/// An event's time, and a number that breaks ties.
type Key = (Time, u64);

pub(super) struct Calendar<E> {
    /// The events up to the end of `page`.
    soon: BTreeMap<Key, E>,
    page: u64,
    later: BTreeMap<u64, Vec<(Key, E)>>,
}

impl<E> Calendar<E> {
    pub(super) fn new() -> Self {
        Self { soon: BTreeMap::new(), page: 0, later: BTreeMap::new() }
    }

    pub(super) fn insert(&mut self, key: Key, event: E) {
        match key.0.0 / PAGE_NANOS {
            page if page > self.page => self.later.entry(page).or_default().push((key, event)),
            _ => _ = self.soon.insert(key, event),
        }
    }

    pub(super) fn next_time(&mut self) -> Option<Time> {
        if self.soon.is_empty() {
            let (page, events) = self.later.pop_first()?;
            (self.page, self.soon) = (page, events.into_iter().collect());
        }
        self.soon.first_key_value().map(|((time, _), _)| *time)
    }

    pub(super) fn pop_first(&mut self) -> Option<(Key, E)> {
        self.next_time()?;
        self.soon.pop_first()
    }
}
