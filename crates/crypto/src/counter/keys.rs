//! The counter keys that are valid in each view.

use quorate_types::{PublicKey, ReplicaId, View};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

/// The number of tables kept per instance. A lagging replica may receive votes of earlier views.
const TABLES_MAX: usize = 64;

/// The keys for a range of views, indexed by replica. A replica that may not vote has `None`.
#[derive(Clone, Debug)]
struct Table {
    until: View,
    keys: Arc<[Option<PublicKey>]>,
}

/// The counter keys that a replica's engine trusts. The engine writes them, and the verify stage
/// reads them through a clone.
#[derive(Clone, Debug, Default)]
pub struct CounterKeys {
    tables: Arc<Mutex<BTreeMap<u32, BTreeMap<View, Table>>>>,
    first: Arc<OnceLock<Vec<Option<PublicKey>>>>,
}

impl PartialEq for CounterKeys {
    /// Returns whether both handles share one table.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.tables, &other.tables)
    }
}

impl Eq for CounterKeys {}

impl CounterKeys {
    /// Creates an empty table.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the key that a replica votes with in `view`, if it is known.
    #[must_use]
    pub fn key(&self, instance: u32, view: View, replica: ReplicaId) -> Option<PublicKey> {
        let tables = self.lock();
        let (_, table) = tables.get(&instance)?.range(..=view).next_back()?;
        table.keys.get(replica.position()).copied().flatten().filter(|_| view <= table.until)
    }

    /// Records an instance's keys for the views `since..=until`.
    pub fn set(
        &self,
        instance: u32,
        (since, until): (View, View),
        keys: &Arc<[Option<PublicKey>]>,
    ) {
        let mut all = self.lock();
        let tables = all.entry(instance).or_default();
        let known = tables.get(&since).filter(|table| table.keys == *keys);
        let until = known.map_or(until, |table| table.until.max(until));
        tables.insert(since, Table { until, keys: Arc::clone(keys) });
        if tables.len() > TABLES_MAX {
            tables.pop_first();
        }
    }

    /// Names the keys with which all instances of a later epoch begin, before the engine starts.
    pub fn set_first(&self, keys: Vec<Option<PublicKey>>) {
        let _ = self.first.set(keys);
    }

    /// Those keys. A new cluster has none, and its replicas must all meet to agree on some.
    #[must_use]
    pub fn first(&self) -> Option<&[Option<PublicKey>]> {
        self.first.get().map(Vec::as_slice)
    }

    /// Returns an independent copy of the current keys.
    #[must_use]
    pub fn deep_clone(&self) -> Self {
        Self {
            tables: Arc::new(Mutex::new(self.lock().clone())),
            first: Arc::new(OnceLock::clone(&self.first)),
        }
    }

    // No code that holds the lock can panic in the middle of a change.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, BTreeMap<View, Table>>> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_valid_only_in_its_views() {
        let keys = CounterKeys::new();
        let table = |byte| -> Arc<[_]> { Arc::new([Some(PublicKey([byte; 32])), None]) };
        let key_in = |view| keys.key(0, View(view), ReplicaId(0)).map(|key| key.0[0]);
        keys.set(0, (View(4), View(4)), &table(1));
        keys.set(0, (View(4), View(6)), &table(1));
        keys.set(0, (View(4), View(5)), &table(1));
        keys.set(0, (View(9), View(9)), &table(2));
        let seen: Vec<_> = (3..=10).map(key_in).collect();
        assert_eq!(
            seen,
            [None, Some(1), Some(1), Some(1), None, None, Some(2), None],
            "a view that was never established has no keys"
        );
        assert_eq!(keys.key(0, View(4), ReplicaId(1)), None);
        assert_eq!(keys.key(1, View(4), ReplicaId(0)), None);
    }
}
