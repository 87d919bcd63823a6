//! Requests to cancel a statement. One that runs after a vote is cancelled once f + 1 ask for that.

use super::{core::locked, upstream::CancelKey};
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI32, Ordering},
    },
};
use tokio::sync::watch;

/// The open connections, by the keys that they got.
#[derive(Debug, Default)]
pub(super) struct Cancels {
    next: AtomicI32,
    connections: Mutex<HashMap<CancelKey, watch::Sender<()>>>,
}

/// Where a connection hears that its statement is to be cancelled.
#[derive(Debug)]
pub(super) struct Cancel {
    pub(super) key: CancelKey,
    heard: watch::Receiver<()>,
    all: Arc<Cancels>,
}

impl Cancels {
    pub(super) fn add(self: &Arc<Self>) -> Result<Cancel, getrandom::Error> {
        let mut secret = [0; 4];
        getrandom::fill(&mut secret)?;
        let number = self.next.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        let key = CancelKey { number, secret: i32::from_be_bytes(secret) };
        let (tell, heard) = watch::channel(());
        locked(&self.connections).insert(key, tell);
        Ok(Cancel { key, heard, all: Arc::clone(self) })
    }

    pub(super) fn cancel(&self, key: CancelKey) {
        if let Some(connection) = locked(&self.connections).get(&key) {
            connection.send_replace(());
        }
    }
}

impl Cancel {
    /// A request that comes between two statements cancels nothing.
    pub(super) fn forget_earlier(&mut self) {
        self.heard.mark_unchanged();
    }

    pub(super) async fn requested(&mut self) {
        let _ = self.heard.changed().await;
    }
}

impl Drop for Cancel {
    fn drop(&mut self) {
        locked(&self.all.connections).remove(&self.key);
    }
}
