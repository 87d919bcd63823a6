//! The bounded table of requests that the gate remembers.
//!
//! The gate keeps outcomes for slow instances for a while. Once it drops a request that executed
//! something, it refuses the name: a lagging instance and a Byzantine one could repeat the request.

use super::{Ballot, OperationError, OperationResult};
use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Committee, ReplicaId};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// How long replies are kept for a lagging instance.
const REPLIES_TTL: Duration = Duration::from_secs(60);

/// How long a request's name is valid. The client side puts the time into it.
const NAME_AGE_MS_MAX: u64 = 300_000;

/// How many requests are remembered, and how many names of ended ones.
const REQUESTS_MAX: usize = 50_000;
const ENDED_MAX: usize = 1 << 20;

/// How long a request that executed nothing is kept.
const UNEXECUTED_TTL: Duration = Duration::from_secs(15);

/// How many bytes one instance may add per second, and how many a new request counts for. The limit
/// keeps one instance from filling the memory that all share.
const ADDED_BYTES_MAX: usize = 32 << 20;
const REQUEST_BYTES: usize = 16 << 10;

/// How long a stopping gate waits for a request's next transaction, and how often it checks.
const NEXT_TRANSACTION_WAIT: Duration = Duration::from_secs(1);
const FINISH_PERIOD: Duration = Duration::from_millis(50);

/// The length limit for a request's name.
const NAME_BYTES_MAX: usize = 200;

/// One request, and its ballot.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) name: Arc<str>,
    ballot: Mutex<Ballot>,
    last_used: Mutex<Instant>,
    /// Wakes the tasks that wait for a change of the ballot.
    pub(crate) changed: Notify,
}

impl Request {
    pub(crate) fn ballot(&self) -> MutexGuard<'_, Ballot> {
        locked(&self.ballot)
    }

    /// Locks the ballot, and marks the request as used.
    pub(crate) fn touch(&self) -> MutexGuard<'_, Ballot> {
        *locked(&self.last_used) = Instant::now();
        self.ballot()
    }
}

/// All requests that are in progress or ended recently.
#[derive(Debug)]
pub(crate) struct Requests {
    committee: Committee,
    bytes_max: usize,
    /// The bytes that each instance added since the last sweep.
    added: Vec<AtomicUsize>,
    swept: Notify,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    live: HashMap<Arc<str>, Arc<Request>>,
    /// The names from oldest to newest.
    order: VecDeque<Arc<str>>,
    ended: HashSet<u128>,
    ended_order: VecDeque<(Instant, u128)>,
    is_stopping: bool,
}

impl Requests {
    /// Creates the table. `ended` has the recent requests from the audit log.
    pub(crate) fn new<'a>(
        committee: Committee,
        bytes_max: usize,
        ended: impl Iterator<Item = &'a str>,
    ) -> Self {
        let mut inner = Inner::default();
        ended.for_each(|name| inner.end(name));
        let added = (0..committee.n()).map(|_| AtomicUsize::new(0)).collect();
        Self { committee, bytes_max, added, swept: Notify::new(), inner: Mutex::new(inner) }
    }

    /// Waits until an instance may add this many bytes.
    pub(crate) async fn throttle(&self, replica: ReplicaId, bytes: usize) {
        let Some(added) = self.added.get(replica.position()) else { return };
        loop {
            let swept = self.swept.notified();
            // Only earlier bytes count, so that a batch above the limit still passes.
            if added.fetch_add(bytes, Ordering::Relaxed) < ADDED_BYTES_MAX {
                return;
            }
            swept.await;
        }
    }

    /// Returns the request with this name, and creates it if necessary.
    pub(crate) fn find_or_create(
        &self,
        name: &str,
        replica: ReplicaId,
    ) -> OperationResult<Arc<Request>> {
        let mut inner = locked(&self.inner);
        if let Some(request) = inner.live.get(name) {
            return Ok(Arc::clone(request));
        }
        let is_old = time_of(name).is_some_and(|time| time + NAME_AGE_MS_MAX < wall_clock().0);
        if is_old || inner.ended.contains(&name_hash(name)) {
            let reason = "the request has ended; see the audit log, and start a new one";
            return Err(OperationError::Aborted(reason.to_owned()));
        }
        if inner.is_stopping {
            return Err(OperationError::Aborted("it is stopping; retry the request".to_owned()));
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(OperationError::Limit("the request's name is longer than 200 bytes"));
        }
        if inner.live.len() >= REQUESTS_MAX || inner.ended.len() >= ENDED_MAX {
            return Err(OperationError::Limit("the gate has too many requests: wait a minute"));
        }
        self.added.get(replica.position()).map(|it| it.fetch_add(REQUEST_BYTES, Ordering::Relaxed));
        let name: Arc<str> = name.into();
        let (ballot, last_used) = (Mutex::new(Ballot::new(self.committee)), Instant::now().into());
        let changed = Notify::new();
        let request = Arc::new(Request { name: Arc::clone(&name), ballot, last_used, changed });
        inner.live.insert(Arc::clone(&name), Arc::clone(&request));
        inner.order.push_back(name);
        Ok(request)
    }

    /// Refuses new requests, and waits until the others have ended.
    pub(crate) async fn finish(&self) {
        locked(&self.inner).is_stopping = true;
        // The map holds one reference. Any other belongs to a vote or an open transaction.
        let is_open = |request: &Arc<Request>| {
            Arc::strong_count(request) > 1
                || locked(&request.last_used).elapsed() < NEXT_TRANSACTION_WAIT
        };
        while locked(&self.inner).live.values().any(is_open) {
            tokio::time::sleep(FINISH_PERIOD).await;
        }
    }

    /// Drops expired requests, and the oldest ones while the size limit is exceeded.
    pub(crate) fn sweep(&self) {
        self.added.iter().for_each(|added| added.store(0, Ordering::Relaxed));
        self.swept.notify_waiters();
        let mut inner = locked(&self.inner);
        let size = |inner: &Inner| inner.live.values().map(|it| it.ballot().size).sum::<usize>();
        let mut bytes = size(&inner);
        if bytes > self.bytes_max {
            inner.live.values().for_each(|it| it.ballot().drop_unvoted_results());
            bytes = size(&inner);
        }
        for _ in 0..inner.order.len() {
            let Some(name) = inner.order.pop_front() else { break };
            let Some(request) = inner.live.get(&name).cloned() else { continue };
            let age = locked(&request.last_used).elapsed();
            let (size, is_executed) = {
                let ballot = request.ballot();
                (ballot.size, ballot.is_executed())
            };
            let ttl = if is_executed { REPLIES_TTL } else { UNEXECUTED_TTL };
            // The map and this loop hold two references. Any other is a connection that uses it.
            let is_used = Arc::strong_count(&request) > 2;
            if is_used && bytes > self.bytes_max {
                let mut ballot = request.ballot();
                ballot.drop_delivered_results();
                bytes = (bytes + ballot.size).saturating_sub(size);
            }
            if is_used || age < ttl && bytes <= self.bytes_max {
                inner.order.push_back(name);
                continue;
            }
            bytes = bytes.saturating_sub(size);
            inner.live.remove(&name);
            if is_executed {
                inner.end(&name);
            }
        }
        let ttl = Duration::from_millis(NAME_AGE_MS_MAX);
        while let Some(&(_, name)) = inner.ended_order.front().filter(|it| it.0.elapsed() > ttl) {
            inner.ended_order.pop_front();
            inner.ended.remove(&name);
        }
    }
}

impl Inner {
    fn end(&mut self, name: &str) {
        let hash = name_hash(name);
        if self.ended.insert(hash) && time_of(name).is_some() {
            // Only a name with a time expires. Any other has to be remembered forever.
            self.ended_order.push_back((Instant::now(), hash));
        }
    }
}

fn name_hash(name: &str) -> u128 {
    let hash = Sha256::digest(name.as_bytes());
    hash.iter().take(16).fold(0, |sum, &byte| sum << 8 | u128::from(byte))
}

/// Returns the time in a name from the client side: the first 12 of 32 hexadecimal digits.
fn time_of(name: &str) -> Option<u64> {
    let is_generated = name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let time = is_generated.then(|| crate::chain::time_of(name)).flatten()?;
    // A trace id from another source may contain any number here.
    (time <= wall_clock().0 + NAME_AGE_MS_MAX).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::{super::Vote, *};
    use quorate_types::FaultModel;

    const R0: ReplicaId = ReplicaId(0);

    fn requests(bytes_max: usize) -> Requests {
        let committee = Committee::new(3, FaultModel::Hybrid).unwrap();
        Requests::new(committee, bytes_max, ["before"].into_iter())
    }

    #[test]
    fn a_request_that_executed_something_cannot_start_again() {
        let requests = requests(0);
        for name in ["busy", "idle"] {
            let request = requests.find_or_create(name, R0).unwrap();
            if name == "busy" {
                for replica in [R0, ReplicaId(1)] {
                    let operation = Arc::default();
                    let vote =
                        Vote { replica, position: None, operation, counts: true, signatures: None };
                    request.ballot().submit(vote, false).unwrap();
                }
                request.ballot().size = 1;
                request.ballot().advance();
            }
        }
        requests.sweep();
        assert!(
            requests.find_or_create("busy", R0).is_err()
                && requests.find_or_create("idle", R0).is_ok()
        );
        assert!(requests.find_or_create("before", R0).is_err());
    }

    #[test]
    fn a_name_with_an_old_time_is_refused() {
        let name = |time: u64| format!("{time:012x}{:020x}", 7);
        assert!(requests(9).find_or_create(&name(wall_clock().0), R0).is_ok());
        assert!(
            requests(9).find_or_create(&name(wall_clock().0 - 2 * NAME_AGE_MS_MAX), R0).is_err()
        );
    }

    #[tokio::test]
    async fn a_stopping_gate_refuses_new_requests_and_waits_for_the_open_ones() {
        let requests = requests(1 << 30);
        let open = requests.find_or_create("open", R0).unwrap();
        let mut finished = std::pin::pin!(requests.finish());
        let waited = NEXT_TRANSACTION_WAIT + 2 * FINISH_PERIOD;
        assert!(tokio::time::timeout(waited, &mut finished).await.is_err());
        assert!(requests.find_or_create("new", R0).is_err());
        assert!(requests.find_or_create("open", ReplicaId(1)).is_ok());
        drop(open);
        finished.await;
    }

    #[tokio::test]
    async fn an_instance_that_floods_waits_and_the_others_continue() {
        let requests = requests(1 << 30);
        requests.throttle(R0, ADDED_BYTES_MAX).await;
        let mut waiting = std::pin::pin!(requests.throttle(R0, 1));
        assert!(tokio::time::timeout(Duration::ZERO, &mut waiting).await.is_err());
        requests.throttle(ReplicaId(1), 1).await;
        requests.sweep();
        waiting.await;
    }
}
