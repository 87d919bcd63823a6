//! Cancel requests. A statement that runs after a vote is cancelled once f + 1 instances ask.

use crate::gate::database::upstream::CancelKey;
use quorate_system::locked;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI32, Ordering},
    },
};
use tokio::sync::watch;

/// The open connections, by their cancel keys.
#[derive(Debug, Default)]
pub(crate) struct CancelRegistry {
    next: AtomicI32,
    connections: Mutex<HashMap<CancelKey, watch::Sender<()>>>,
}

/// Receives the cancel requests for one connection.
#[derive(Debug)]
pub(crate) struct CancelListener {
    pub(crate) key: CancelKey,
    receiver: watch::Receiver<()>,
    registry: Arc<CancelRegistry>,
}

impl CancelRegistry {
    pub(crate) fn register(self: &Arc<Self>) -> std::io::Result<CancelListener> {
        let process_id = self.next.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        let key = CancelKey { process_id, secret: i32::from_be_bytes(crate::random()?) };
        let (sender, receiver) = watch::channel(());
        locked(&self.connections).insert(key, sender);
        Ok(CancelListener { key, receiver, registry: Arc::clone(self) })
    }

    pub(crate) fn cancel(&self, key: CancelKey) {
        if let Some(connection) = locked(&self.connections).get(&key) {
            connection.send_replace(());
        }
    }
}

impl CancelListener {
    /// Drops earlier cancel requests: one that arrives between two statements cancels nothing.
    pub(crate) fn clear_pending(&mut self) {
        self.receiver.mark_unchanged();
    }

    pub(crate) async fn requested(&mut self) {
        let _ = self.receiver.changed().await;
    }
}

impl Drop for CancelListener {
    fn drop(&mut self) {
        locked(&self.registry.connections).remove(&self.key);
    }
}
