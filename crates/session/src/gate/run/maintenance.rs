//! The gate's periodic tasks.

use crate::gate::{
    core::Core,
    database::{pool::Pool, upstream::Upstream},
};
use std::{io, sync::Arc, time::Duration};
use tokio::time::sleep;

/// How often the gate checks for private connections that block others. This is well below
/// PostgreSQL's `deadlock_timeout`, so that no read without a vote causes a deadlock error.
const LOCK_PERIOD: Duration = Duration::from_millis(100);

const TERMINATE_BLOCKERS: &str = "SELECT pg_catalog.pg_terminate_backend(blocker) FROM \
    (SELECT DISTINCT pg_catalog.unnest(pg_catalog.pg_blocking_pids(pid)) AS blocker \
    FROM pg_catalog.pg_locks WHERE NOT granted) AS blockers WHERE blocker = ANY ($1::int[])";

/// Aborts idle transactions, and drops expired requests.
pub(crate) async fn expire_idle(core: Arc<Core>) {
    loop {
        sleep(Duration::from_secs(1)).await;
        core.requests.sweep();
        for owned in core.owned.expired(core.idle_timeout) {
            core.abort(owned).await;
        }
    }
}

/// Keeps the cached catalog fresh.
pub(crate) async fn refresh_catalog(core: &Core) {
    loop {
        sleep(Duration::from_secs(1)).await;
        core.refresh_catalog().await;
    }
}

/// Terminates connections of these pools that hold a lock for which another connection waits.
pub(crate) async fn terminate_blockers(pools: &[Pool]) {
    let mut upstream = None;
    loop {
        sleep(LOCK_PERIOD).await;
        let processes = pools.iter().flat_map(|it| it.in_use(LOCK_PERIOD));
        let processes: Vec<String> = processes.map(|it| it.to_string()).collect();
        let Some(pool) = pools.first().filter(|_| !processes.is_empty()) else { continue };
        let result = async {
            let mut it = match upstream.take() {
                Some(it) => it,
                None => Upstream::connect(pool.database()).await?,
            };
            it.query(TERMINATE_BLOCKERS, &[Some(&format!("{{{}}}", processes.join(",")))]).await?;
            Ok::<_, io::Error>(it)
        };
        upstream = result.await.ok();
    }
}
