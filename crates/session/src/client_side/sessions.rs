//! Finds the session of each request, and keeps a session's requests in order for each instance.

use quorate_system::{clock::wall_clock, locked};
use quorate_types::Digest;
use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::{
    Mutex as AsyncMutex,
    oneshot::{self, Receiver, Sender},
};

/// How many sessions are remembered, and for how long without a request.
const SESSIONS_MAX: usize = 100_000;
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The cookie that identifies a client's session.
pub(crate) const COOKIE: &str = "quorate-session";

/// Returns a new session name and the time in it: the first 12 of its 32 hexadecimal digits.
pub(crate) fn random_name() -> std::io::Result<(String, u64)> {
    let time = wall_clock().0 & 0xffff_ffff_ffff;
    let random = u128::from_be_bytes(crate::random()?) >> 48;
    Ok((format!("{time:012x}{random:020x}"), time))
}

/// One client's session.
#[derive(Debug)]
pub(crate) struct Session {
    /// The value of its cookie.
    pub(crate) name: String,
    /// The lock serialises the session's requests.
    pub(crate) state: AsyncMutex<SessionState>,
}

/// A session's hash chain, and each instance's progress in it.
#[derive(Debug)]
pub(crate) struct SessionState {
    /// The number of the next request.
    pub(crate) next: u64,
    /// The id of the hash chain. Each client side starts a new chain, also after a restart.
    pub(crate) chain: String,
    /// The hash of the last request.
    pub(crate) head: Digest,
    pub(crate) queue: RequestQueue,
}

/// For each instance, a channel that closes when it has finished the previous request.
#[derive(Debug)]
pub(crate) struct RequestQueue {
    pending: Vec<Option<Receiver<()>>>,
}

impl RequestQueue {
    pub(crate) fn new(replicas: usize) -> Self {
        Self { pending: (0..replicas).map(|_| None).collect() }
    }

    /// Queues a request for an instance. The caller awaits the receiver before it sends the
    /// request, and drops the sender when it is done.
    pub(crate) fn enqueue(&mut self, replica: usize) -> (Option<Receiver<()>>, Sender<()>) {
        let (done, next) = oneshot::channel();
        (self.pending.get_mut(replica).and_then(|it| it.replace(next)), done)
    }
}

/// The sessions that a client side remembers.
#[derive(Debug)]
pub(crate) struct Sessions {
    replicas: usize,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Each session with the time of its last request.
    live: HashMap<String, (Arc<Session>, Instant)>,
    order: VecDeque<String>,
}

impl Sessions {
    pub(crate) fn new(replicas: usize) -> Self {
        Self { replicas, inner: Mutex::default() }
    }

    /// Returns the session that the cookie names, and whether the client needs a new cookie. A
    /// client without a valid cookie gets a session named `fresh`.
    pub(crate) fn find_or_create(&self, cookie: Option<&str>, fresh: &str) -> (Arc<Session>, bool) {
        let Inner { live, order } = &mut *locked(&self.inner);
        // Evict the oldest sessions if they are idle, or if the table is full.
        for _ in 0..2 {
            let Some(oldest) = order.pop_front() else { break };
            let idle = live.get(&oldest).map_or(IDLE_TIMEOUT, |(_, last_used)| last_used.elapsed());
            if idle < IDLE_TIMEOUT && live.len() < SESSIONS_MAX {
                order.push_back(oldest);
                break;
            }
            live.remove(&oldest);
        }
        if let Some((session, last_used)) = cookie.and_then(|name| live.get_mut(name)) {
            *last_used = Instant::now();
            return (Arc::clone(session), false);
        }
        // Keep the name in a valid cookie, even if the session was evicted or predates a restart.
        let is_name = |it: &&str| it.len() == 32 && it.bytes().all(|byte| byte.is_ascii_hexdigit());
        let reused = cookie.filter(is_name);
        let name = reused.unwrap_or(fresh).to_owned();
        let queue = RequestQueue::new(self.replicas);
        let initial = SessionState { next: 0, chain: fresh.to_owned(), head: Digest::ZERO, queue };
        let session = Arc::new(Session { name: name.clone(), state: AsyncMutex::new(initial) });
        live.insert(name.clone(), (Arc::clone(&session), Instant::now()));
        order.push_back(name);
        (session, reused.is_none())
    }
}

/// Returns the value of the session cookie in a `Cookie` header.
pub(crate) fn session_cookie(cookies: &str) -> Option<&str> {
    cookies.split(';').find_map(|cookie| {
        let (name, value) = cookie.trim().split_once('=')?;
        (name == COOKIE).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_named_at_its_first_request_and_found_by_its_cookie() {
        let sessions = Sessions::new(3);
        let (name, _) = random_name().unwrap();
        let (first, is_new) = sessions.find_or_create(None, &name);
        assert!(is_new && first.name == name);
        let cookies = format!("a=b; {COOKIE}={name}");
        let (second, is_new) =
            sessions.find_or_create(session_cookie(&cookies), &random_name().unwrap().0);
        assert!(!is_new && Arc::ptr_eq(&first, &second));
        assert_eq!(session_cookie("a=b"), None);
    }

    #[test]
    fn names_are_unique_and_ordered_by_time() {
        let names: Vec<_> = (0..100).map(|_| random_name().unwrap().0).collect();
        assert!(names.iter().all(|name| name.len() == 32));
        let different: std::collections::BTreeSet<_> = names.iter().collect();
        assert_eq!(different.len(), names.len());
        assert!(names[0][..12] <= names[99][..12]);
    }
}
