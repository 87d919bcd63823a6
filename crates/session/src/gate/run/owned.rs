//! The database connections that requests own.
//!
//! A request owns one database connection for each driver connection that it uses. A transaction
//! runs on the connection that all voters for its first operation used last, or else on a new one.
//! The gate resets a connection and returns it to the pool when the first of these happens:
//!
//! - At f + 1 instances, the driver's connection closed, or now serves another request or none.
//! - It was not used for the idle timeout. An open transaction is rolled back.
//! - Other requests need a connection, and it has no transaction and no [`LocalState`].
//!
//! [`LocalState`]: crate::gate::database::state::LocalState

use crate::gate::{audit::commit::AuditState, database::pool::PooledConnection};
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

/// How long a connection that has written is safe from reclaiming: `lastval()` may still follow.
const RECLAIM_GRACE: Duration = Duration::from_millis(100);

/// A database connection that a request owns.
pub(crate) struct OwnedConnection {
    pub(crate) id: u64,
    pub(crate) pooled: PooledConnection,
    pub(crate) audit: AuditState,
    /// The custom settings to query, if the transaction may have changed the connection's state.
    pub(crate) custom: Option<BTreeSet<String>>,
    /// Whether it has temporary tables, locks or other state that a reset would destroy.
    pub(crate) has_leftovers: bool,
    /// Whether it has a setting that the gate cannot query: a computed name, or a random seed.
    pub(crate) has_unknown_setting: bool,
    /// Whether the request may have changed data on it.
    pub(crate) has_changed: bool,
    /// Whether the unnamed portal may still have rows.
    pub(crate) has_portal: bool,
}

struct Entry {
    /// `None` while an operation or a borrower uses the connection.
    parked: Option<OwnedConnection>,
    since: Instant,
    /// The instances whose drivers no longer use the connection.
    left: Tally,
    /// The instance that has borrowed it for a read without a vote.
    borrower: Option<ReplicaId>,
    /// The instances whose reads delayed a voted operation. They may not borrow it again.
    barred: Tally,
}

pub(crate) struct OwnedConnections {
    committee: Committee,
    next: AtomicU64,
    entries: Mutex<BTreeMap<u64, Entry>>,
    changed: Notify,
}

impl OwnedConnections {
    pub(crate) fn new(committee: Committee) -> Self {
        Self { committee, next: 0.into(), entries: Mutex::default(), changed: Notify::new() }
    }

    pub(crate) fn add(&self, pooled: PooledConnection) -> OwnedConnection {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let [left, barred] = std::array::from_fn(|_| Tally::new(self.committee));
        let entry = Entry { parked: None, since: Instant::now(), left, borrower: None, barred };
        locked(&self.entries).insert(id, entry);
        let (audit, custom, has_leftovers, has_unknown_setting, has_changed, has_portal) =
            Default::default();
        OwnedConnection {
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

    /// Takes a connection for a voted operation, and interrupts an instance that has borrowed it.
    pub(crate) async fn claim(&self, id: u64) -> Option<OwnedConnection> {
        loop {
            let changed = self.changed.notified();
            {
                let mut entries = locked(&self.entries);
                let entry = entries.get_mut(&id)?;
                if let Some(owned) = entry.parked.take() {
                    entry.since = Instant::now();
                    return Some(owned);
                }
                if entry.borrower.is_some_and(|it| entry.barred.add(it)) {
                    self.changed.notify_waiters();
                }
            }
            changed.await;
        }
    }

    pub(crate) fn exists(&self, id: u64) -> bool {
        locked(&self.entries).contains_key(&id)
    }

    pub(crate) fn is_barred(&self, id: u64, replica: ReplicaId) -> bool {
        locked(&self.entries).get(&id).is_some_and(|it| it.barred.contains(replica))
    }

    /// Lends an unused connection to one instance, for a read without a vote.
    pub(crate) fn borrow(&self, id: u64, replica: ReplicaId) -> Option<OwnedConnection> {
        let mut entries = locked(&self.entries);
        let entry = entries.get_mut(&id).filter(|it| !it.barred.contains(replica))?;
        let owned = entry.parked.take()?;
        entry.borrower = Some(replica);
        Some(owned)
    }

    /// Waits until a voted operation needs the connection that this instance has borrowed.
    pub(crate) async fn wait_for_claim(&self, id: u64, replica: ReplicaId) {
        loop {
            let changed = self.changed.notified();
            if locked(&self.entries).get(&id).is_none_or(|it| it.barred.contains(replica)) {
                return;
            }
            changed.await;
        }
    }

    /// Puts a connection back. Releases it if it is idle and f + 1 instances have left it.
    pub(crate) async fn park(&self, owned: OwnedConnection) {
        let id = owned.id;
        if let Some(entry) = locked(&self.entries).get_mut(&id) {
            if entry.borrower.take().is_none() {
                entry.since = Instant::now();
            }
            entry.parked = Some(owned);
        }
        self.changed.notify_waiters();
        self.release_if_left(id).await;
    }

    /// Removes a connection's entry. The caller closes or releases the connection.
    pub(crate) fn remove(&self, id: u64) {
        locked(&self.entries).remove(&id);
        self.changed.notify_waiters();
    }

    /// Records that an instance's driver no longer uses a connection.
    pub(crate) async fn leave(&self, id: u64, replica: ReplicaId) {
        if let Some(entry) = locked(&self.entries).get_mut(&id) {
            entry.left.add(replica);
        }
        self.release_if_left(id).await;
    }

    async fn release_if_left(&self, id: u64) {
        let owned = locked(&self.entries).get_mut(&id).and_then(|entry| {
            let has_left = entry.left.has_one_correct();
            entry.parked.take_if(|owned| has_left && owned.pooled.upstream.is_idle())
        });
        if let Some(owned) = owned {
            self.remove(id);
            owned.pooled.release().await;
        }
    }

    /// Takes away the longest-unused connection among those whose requests can do without them.
    pub(crate) fn reclaim(&self) -> Option<PooledConnection> {
        let mut entries = locked(&self.entries);
        let spare = entries.iter().filter_map(|(id, entry)| {
            let owned = entry.parked.as_ref()?;
            let is_spare = owned.pooled.upstream.is_idle()
                && !owned.has_leftovers
                && (!owned.has_changed || entry.since.elapsed() > RECLAIM_GRACE);
            is_spare.then_some((entry.since, *id))
        });
        let id = spare.min()?.1;
        Some(entries.remove(&id)?.parked?.pooled)
    }

    /// Removes and returns the connections that were not used for this long.
    pub(crate) fn expired(&self, idle_timeout: Duration) -> Vec<OwnedConnection> {
        let mut entries = locked(&self.entries);
        let is_old = |it: &Entry| it.parked.is_some() && it.since.elapsed() > idle_timeout;
        let old: Vec<u64> = entries.iter().filter(|it| is_old(it.1)).map(|it| *it.0).collect();
        old.iter().filter_map(|id| entries.remove(id)?.parked).collect()
    }
}
