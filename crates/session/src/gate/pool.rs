//! Connections to the database that are used again.

use super::{
    operation::Settings,
    upstream::{Database, Upstream},
};
use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// How long an operation waits for a connection.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// See the module.
#[derive(Clone)]
pub(crate) struct Pool {
    database: Arc<Database>,
    permits: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<Upstream>>>,
}

/// A connection that belongs to one user until it is put back. One that is dropped is closed.
pub(crate) struct Taken {
    pub(crate) upstream: Upstream,
    _permit: OwnedSemaphorePermit,
}

impl Pool {
    /// So many connections at most.
    pub(crate) fn new(database: Arc<Database>, connections_max: usize) -> Self {
        let permits = Arc::new(Semaphore::new(connections_max));
        Self { database, permits, idle: Arc::default() }
    }

    /// A connection, if possible one with these settings.
    pub(crate) async fn take(&self, settings: &Settings) -> io::Result<Taken> {
        let permit = timeout(WAIT_MAX, Arc::clone(&self.permits).acquire_owned()).await;
        let busy = || io::Error::other("all of the gate's connections to it are in use");
        let permit = permit.map_err(|_| busy())?.map_err(|_| busy())?;
        let idle = {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            let same = idle.iter().rposition(|it| *it.settings == *settings);
            same.map(|at| idle.swap_remove(at)).or_else(|| idle.pop())
        };
        let upstream = match idle {
            Some(mut upstream) => match upstream.is_closed() {
                false => upstream,
                // The database was started anew: the others are gone, too.
                true => Upstream::connect(&self.database).await?,
            },
            None => Upstream::connect(&self.database).await?,
        };
        Ok(Taken { upstream, _permit: permit })
    }

    /// Keeps a connection for the next user.
    pub(crate) fn put(&self, taken: Taken) {
        if taken.upstream.status == b'I' {
            self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(taken.upstream);
        }
    }
}
