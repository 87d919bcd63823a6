//! The settings with which replicas connect, and which of them is the odd one out.
//!
//! It takes f + 1 replicas to keep another out, so a Byzantine replica gains nothing by coming
//! first. What passes here is still compared in each vote.

use super::operation::{Settings, settings_difference};
use quorate_types::{Committee, ReplicaId, Tally};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::time::sleep;

/// How often, and how long each time, a replica waits for others to connect as it does.
const TRIES_MAX: usize = 40;
const PAUSE: Duration = Duration::from_millis(50);

/// A connection's settings at its start. They count as long as the connection holds them.
#[derive(Debug)]
pub(super) struct Defaults {
    by: ReplicaId,
    pub(super) settings: Arc<Settings>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Connected(Mutex<Vec<Weak<Defaults>>>);

impl Connected {
    /// Counts a connection in, or says which of its settings differs.
    pub(super) async fn admit(
        &self,
        committee: Committee,
        by: ReplicaId,
        settings: Settings,
    ) -> Result<Arc<Defaults>, String> {
        let own = Arc::new(Defaults { by, settings: Arc::new(settings) });
        self.open().push(Arc::downgrade(&own));
        for _ in 0..TRIES_MAX {
            if self.difference(committee, &own).is_none() {
                return Ok(own);
            }
            sleep(PAUSE).await;
        }
        self.difference(committee, &own).map_or(Ok(own), Err)
    }

    fn open(&self) -> MutexGuard<'_, Vec<Weak<Defaults>>> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|it| it.strong_count() > 0);
        open
    }

    fn difference(&self, committee: Committee, own: &Defaults) -> Option<String> {
        let open: Vec<_> = self.open().iter().filter_map(Weak::upgrade).collect();
        let mut holders = std::collections::BTreeMap::new();
        for it in &open {
            holders.entry(&it.settings).or_insert_with(|| Tally::new(committee)).add(it.by);
        }
        holders.retain(|_, tally| tally.has_one_correct());
        // A replica that agrees with the others in one pool may be the first to open a second.
        if holders.values().any(|tally| tally.contains(own.by)) {
            return None;
        }
        settings_difference(holders.keys().next()?, &own.settings)
    }
}
