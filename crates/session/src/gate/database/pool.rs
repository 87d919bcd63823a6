//! A pool of database connections, which are reset between uses.

use super::{Database, settings::Settings, upstream::Upstream};
use quorate_system::locked;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// How long an operation waits for a connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a waiting operation tries to take an unused connection from another request.
const RECLAIM_PERIOD: Duration = Duration::from_millis(10);

/// A bounded number of connections of one login.
#[derive(Clone)]
pub(crate) struct Pool(Arc<Inner>);

struct Inner {
    database: Database,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<Upstream>>,
    /// When each connection was taken, by the id of its server process.
    in_use: Mutex<BTreeMap<i32, Instant>>,
}

/// A connection that belongs to one user until it is released. Dropping the value closes it.
pub(crate) struct PooledConnection {
    pub(crate) upstream: Upstream,
    lease: Lease,
}

struct Lease {
    pool: Pool,
    process: i32,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Lease {
    fn drop(&mut self) {
        locked(&self.pool.0.in_use).remove(&self.process);
    }
}

impl Pool {
    pub(crate) fn new(database: &Database, connections_max: usize) -> Self {
        let (permits, database) = (Arc::new(Semaphore::new(connections_max)), database.clone());
        let (idle, in_use) = Default::default();
        Self(Arc::new(Inner { database, permits, idle, in_use }))
    }

    pub(crate) fn database(&self) -> &Database {
        &self.0.database
    }

    /// Returns a connection that behaves like a new one with these settings.
    pub(crate) async fn take(&self, settings: &Settings) -> io::Result<PooledConnection> {
        self.take_or_reclaim(settings, || None).await
    }

    /// Like [`Self::take`], but calls `reclaim` to free a connection while all are in use.
    pub(crate) async fn take_or_reclaim(
        &self,
        settings: &Settings,
        reclaim: impl Fn() -> Option<PooledConnection>,
    ) -> io::Result<PooledConnection> {
        let permit = timeout(ACQUIRE_TIMEOUT, async {
            let mut acquiring = std::pin::pin!(Arc::clone(&self.0.permits).acquire_owned());
            loop {
                if self.0.permits.available_permits() == 0
                    && let Some(pooled) = reclaim()
                {
                    pooled.release().await;
                }
                if let Ok(permit) = timeout(RECLAIM_PERIOD, &mut acquiring).await {
                    return permit.ok();
                }
            }
        });
        let busy = || io::Error::other("all of the gate's connections to it are in use");
        let permit = permit.await.ok().flatten().ok_or_else(busy)?;
        let mut upstream = loop {
            let Some(mut upstream) = self.take_idle(settings) else {
                break Upstream::connect_with(&self.0.database, &settings.startup).await?;
            };
            if upstream.finish_reset().await.is_ok() && !upstream.is_closed() {
                break upstream;
            }
        };
        upstream.apply(settings).await?;
        let process = upstream.cancel_key.process_id;
        locked(&self.0.in_use).insert(process, Instant::now());
        let lease = Lease { pool: self.clone(), process, _permit: permit };
        Ok(PooledConnection { upstream, lease })
    }

    /// Takes an idle connection that can get these settings. A reset cannot change the startup
    /// settings or remove the names of custom settings, so both must already fit.
    fn take_idle(&self, settings: &Settings) -> Option<Upstream> {
        let mut idle = locked(&self.0.idle);
        let fits = |it: &Upstream| {
            it.settings.startup == settings.startup
                && it.settings.defined.is_subset(&settings.defined)
        };
        let best = idle.iter().enumerate().filter(|it| fits(it.1));
        if let Some((index, _)) = best.max_by_key(|it| it.1.settings.defined.len()) {
            return Some(idle.remove(index));
        }
        if idle.len() > self.0.permits.available_permits() {
            idle.remove(0);
        }
        None
    }

    /// Returns the server processes that have been in use for longer than this.
    pub(crate) fn in_use(&self, longer_than: Duration) -> Vec<i32> {
        let in_use = locked(&self.0.in_use);
        in_use.iter().filter(|it| it.1.elapsed() > longer_than).map(|it| *it.0).collect()
    }
}

impl PooledConnection {
    /// Rolls back, resets and keeps the connection for the next user.
    pub(crate) async fn release(self) {
        let Self { mut upstream, lease } = self;
        // Close a connection that waits for Sync: resetting it would commit its open transaction.
        let is_usable =
            upstream.phase == crate::gate::vote::operation::Phase::Ready && !upstream.must_discard;
        if is_usable && upstream.reset().await.is_ok() {
            locked(&lease.pool.0.idle).push(upstream);
        }
    }
}
