//! Requests to cancel a statement: it is cancelled once f + 1 replicas want that.

use super::{
    core::Core,
    scope::{Place, Trouble},
    sessions::Session,
    upstream::{CancelKey, cancel},
};
use quorate_types::ReplicaId;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI32, Ordering},
    },
};

/// What a replica's connection waits for.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    pub(super) by: ReplicaId,
    pub(super) session: Arc<Session>,
    pub(super) place: Place,
}

/// Who waits, by the keys that connections got, and what runs at the database.
#[derive(Debug, Default)]
pub(super) struct Cancels {
    connections: AtomicI32,
    waiting: Mutex<HashMap<CancelKey, Waiting>>,
    running: Mutex<HashMap<(Arc<str>, usize), CancelKey>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cancels {
    /// A key for a new connection.
    pub(super) fn key(&self) -> Result<CancelKey, getrandom::Error> {
        let mut secret = [0; 4];
        getrandom::fill(&mut secret)?;
        let number = self.connections.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        Ok(CancelKey { number, secret: i32::from_be_bytes(secret) })
    }

    /// A connection waits; `None` once it does not any more.
    pub(super) fn wait(&self, key: CancelKey, waiting: Option<Waiting>) {
        match waiting {
            Some(waiting) => drop(locked(&self.waiting).insert(key, waiting)),
            None => drop(locked(&self.waiting).remove(&key)),
        }
    }

    /// A transaction's statement runs at the database; `None` once it does not any more.
    pub(super) fn run(&self, session: &Session, transaction: usize, key: Option<CancelKey>) {
        let place = (Arc::clone(&session.name), transaction);
        match key {
            Some(key) => drop(locked(&self.running).insert(place, key)),
            None => drop(locked(&self.running).remove(&place)),
        }
    }
}

impl Core {
    /// A replica wants the statement cancelled for which this connection waits.
    pub(super) async fn cancel(&self, key: CancelKey) {
        let waiting = locked(&self.cancels.waiting).get(&key).cloned();
        let Some(Waiting { by, session, place }) = waiting else { return };
        if !session.scope().cancel(place, by) {
            return;
        }
        let running = (Arc::clone(&session.name), place.transaction);
        let running = locked(&self.cancels.running).get(&running).copied();
        if let Some(key) = running {
            if let Err(error) = cancel(&self.database, key).await {
                tracing::warn!(%error, "a statement could not be cancelled");
            }
        } else if session.scope().agreed(place).is_none() {
            let reason = "f + 1 replicas cancelled the statement before it ran";
            self.end_for_all(&session, place, Trouble::Aborted(reason.to_owned())).await;
        }
    }
}
