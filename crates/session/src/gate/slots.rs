//! The database connections that requests own.
//!
//! A request gets a connection, a slot, for each driver connection that it uses. A transaction runs
//! on the slot that all of its first voters used before, or else on a new one. The request gives a
//! slot up, and the slot is reset, when the first of these happens:
//!
//! - The driver connections of f + 1 instances are closed, or name another request or none.
//! - It was not used for the idle timeout. An open transaction is rolled back.
//! - Other requests need a connection, and it has no transaction and no [`LocalState`].
//!
//! [`LocalState`]: super::state::LocalState

use super::{commit::AuditState, pool::PooledConnection};
use quorate_system::locked;
use quorate_types::{Committee, ReplicaId, Tally};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// How long a slot that may have a `lastval()` cannot be reclaimed for another request.
const RECLAIM_GRACE: Duration = Duration::from_millis(100);

/// A connection that a request owns.
pub(crate) struct Slot {
    pub(crate) id: u64,
    pub(crate) pooled: PooledConnection,
    pub(crate) audit: AuditState,
    /// The custom settings to query, if the transaction may have changed the connection's state.
    pub(crate) custom: Option<BTreeSet<String>>,
    pub(crate) has_leftovers: bool,
    pub(crate) has_unknown_setting: bool,
    pub(crate) has_changed: bool,
    /// Whether the unnamed portal may still have rows.
    pub(crate) has_portal: bool,
}

struct Entry {
    /// `None` while the slot is in use.
    slot: Option<Slot>,
    process: i32,
    since: Instant,
    left: Tally,
    /// The instance that has borrowed it for a read without a vote.
    borrower: Option<ReplicaId>,
    /// The instances that held it when a voted operation came. They may not borrow it again.
    barred: Tally,
}

pub(crate) struct Slots {
    committee: Committee,
    next: AtomicU64,
    entries: Mutex<BTreeMap<u64, Entry>>,
    changed: Notify,
}

impl Slots {
    pub(crate) fn new(committee: Committee) -> Self {
        Self { committee, next: 0.into(), entries: Mutex::default(), changed: Notify::new() }
    }

    pub(crate) fn add(&self, pooled: PooledConnection) -> Slot {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let [left, barred] = std::array::from_fn(|_| Tally::new(self.committee));
        let process = pooled.upstream.cancel_key.process_id;
        let entry =
            Entry { slot: None, process, since: Instant::now(), left, borrower: None, barred };
        locked(&self.entries).insert(id, entry);
        let (audit, custom, has_leftovers, has_unknown_setting, has_changed, has_portal) =
            Default::default();
        Slot {
            id,
            pooled,
            audit,
            custom,
            has_leftovers,
            has_unknown_setting,
            has_changed,
            has_portal,
        }
    }

    /// Takes a slot for a voted operation, and interrupts an instance that has borrowed it.
    pub(crate) async fn claim(&self, id: u64) -> Option<Slot> {
        loop {
            let changed = self.changed.notified();
            {
                let mut entries = locked(&self.entries);
                let entry = entries.get_mut(&id)?;
                if let Some(slot) = entry.slot.take() {
                    entry.since = Instant::now();
                    return Some(slot);
                }
                if entry.borrower.is_some_and(|it| entry.barred.add(it)) {
                    self.changed.notify_waiters();
                }
            }
            changed.await;
        }
    }

    /// Returns the id of a slot's server process.
    pub(crate) fn process(&self, id: u64) -> Option<i32> {
        Some(locked(&self.entries).get(&id)?.process)
    }

    /// Lends an unused slot to one instance.
    pub(crate) fn borrow(&self, id: u64, replica: ReplicaId) -> Option<Slot> {
        let mut entries = locked(&self.entries);
        let entry = entries.get_mut(&id).filter(|it| !it.barred.contains(replica))?;
        let slot = entry.slot.take()?;
        entry.borrower = Some(replica);
        Some(slot)
    }

    /// Waits until a voted operation needs a borrowed slot.
    pub(crate) async fn wait_for_claim(&self, id: u64, replica: ReplicaId) {
        loop {
            let changed = self.changed.notified();
            if locked(&self.entries).get(&id).is_none_or(|it| it.barred.contains(replica)) {
                return;
            }
            changed.await;
        }
    }

    /// Puts a slot back, unless its request has given it up.
    pub(crate) async fn park(&self, slot: Slot) {
        let id = slot.id;
        if let Some(entry) = locked(&self.entries).get_mut(&id) {
            if entry.borrower.take().is_none() {
                entry.since = Instant::now();
            }
            entry.slot = Some(slot);
        }
        self.changed.notify_waiters();
        self.release_if_left(id).await;
    }

    /// Forgets a slot that its user closes or releases.
    pub(crate) fn remove(&self, id: u64) {
        locked(&self.entries).remove(&id);
        self.changed.notify_waiters();
    }

    /// Records that an instance's connection no longer uses a slot.
    pub(crate) async fn leave(&self, id: u64, replica: ReplicaId) {
        if let Some(entry) = locked(&self.entries).get_mut(&id) {
            entry.left.add(replica);
        }
        self.release_if_left(id).await;
    }

    async fn release_if_left(&self, id: u64) {
        let slot = locked(&self.entries).get_mut(&id).and_then(|entry| {
            let has_left = entry.left.has_one_correct();
            entry.slot.take_if(|slot| has_left && slot.pooled.upstream.is_idle())
        });
        if let Some(slot) = slot {
            self.remove(id);
            slot.pooled.release().await;
        }
    }

    /// Takes the connection of the spare slot that has been unused the longest.
    pub(crate) fn reclaim(&self) -> Option<PooledConnection> {
        let mut entries = locked(&self.entries);
        let spare = entries.iter().filter_map(|(id, entry)| {
            let slot = entry.slot.as_ref()?;
            let is_spare = slot.pooled.upstream.is_idle()
                && !slot.has_leftovers
                && (!slot.has_changed || entry.since.elapsed() > RECLAIM_GRACE);
            is_spare.then_some((entry.since, *id))
        });
        let id = spare.min()?.1;
        Some(entries.remove(&id)?.slot?.pooled)
    }

    /// Removes and returns the slots that were not used for this long.
    pub(crate) fn expired(&self, idle_timeout: Duration) -> Vec<Slot> {
        let mut entries = locked(&self.entries);
        let is_old = |it: &Entry| it.slot.is_some() && it.since.elapsed() > idle_timeout;
        let old: Vec<u64> = entries.iter().filter(|it| is_old(it.1)).map(|it| *it.0).collect();
        old.iter().filter_map(|id| entries.remove(id)?.slot).collect()
    }
}
