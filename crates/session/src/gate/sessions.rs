//! The sessions that the gate remembers, within bounds.
//!
//! Replies wait for slow replicas for a while. A session that is forgotten after something was
//! executed is not begun again: one that lags and one that lies could else have it executed twice.

use super::{
    journal::now_ms,
    scope::{Scope, Trouble},
};
use quorate_types::{Committee, ReplicaId};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

/// How long replies wait for a replica that lags.
const REPLIES_KEPT: Duration = Duration::from_secs(60);

/// How long a session's name counts. The client side puts the time into it.
const NAME_AGE_MS_MAX: u64 = 300_000;

/// How many sessions are remembered, and how many names of those that ended.
const SESSIONS_MAX: usize = 50_000;
const ENDED_MAX: usize = 1 << 20;

/// How long a session is kept in which nothing was executed.
const LONELY_KEPT: Duration = Duration::from_secs(15);

/// What one replica may add in a second, in bytes, and what a new session counts for: none can fill
/// the memory that all share.
const ADDED_MAX: usize = 32 << 20;
const SESSION_BYTES: usize = 16 << 10;

/// The longest name of a session.
const NAME_BYTES_MAX: usize = 200;

/// See [`Scope`].
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) name: Arc<str>,
    scope: Mutex<Scope>,
}

impl Session {
    pub(crate) fn scope(&self) -> MutexGuard<'_, Scope> {
        self.scope.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Sessions {
    committee: Committee,
    bytes_max: usize,
    /// What each replica added since the last sweep.
    added: Vec<AtomicUsize>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    live: HashMap<Arc<str>, Arc<Session>>,
    /// From the one that began first.
    order: VecDeque<Arc<str>>,
    ended: HashSet<u128>,
    ended_order: VecDeque<(Instant, u128)>,
}

impl Sessions {
    /// With the names of those that the audit log says ended lately.
    pub(crate) fn new<'a>(
        committee: Committee,
        bytes_max: usize,
        ended: impl Iterator<Item = &'a str>,
    ) -> Self {
        let mut inner = Inner::default();
        ended.for_each(|name| inner.end(name));
        let added = (0..committee.n()).map(|_| AtomicUsize::new(0)).collect();
        Self { committee, bytes_max, added, inner: Mutex::new(inner) }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a replica may add so many bytes now.
    pub(crate) fn add(&self, by: ReplicaId, bytes: usize) -> Result<(), Trouble> {
        let before = self.added.get(by.position()).map(|it| it.fetch_add(bytes, Ordering::Relaxed));
        match before {
            // One that is alone may be as large as messages get.
            Some(before) if before == 0 || before + bytes <= ADDED_MAX => Ok(()),
            _ => Err(Trouble::Full("this replica asks for too much: wait a second")),
        }
    }

    /// The session of this name, new or not.
    pub(crate) fn enter(&self, name: &str, by: ReplicaId) -> Result<Arc<Session>, Trouble> {
        let mut inner = self.inner();
        if let Some(session) = inner.live.get(name) {
            return Ok(Arc::clone(session));
        }
        let is_old = time_of(name).is_some_and(|time| time + NAME_AGE_MS_MAX < now_ms());
        if is_old || inner.ended.contains(&short(name)) {
            let reason = "the session ended, and what it did is in the audit log: begin another";
            return Err(Trouble::Aborted(reason.to_owned()));
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(Trouble::Full("the session's name is too long: 200 bytes will do"));
        }
        if inner.live.len() >= SESSIONS_MAX || inner.ended.len() >= ENDED_MAX {
            return Err(Trouble::Full("the gate remembers too many sessions: wait a minute"));
        }
        self.add(by, SESSION_BYTES)?;
        let name: Arc<str> = name.into();
        let scope = Mutex::new(Scope::new(self.committee));
        let session = Arc::new(Session { name: Arc::clone(&name), scope });
        inner.live.insert(Arc::clone(&name), Arc::clone(&session));
        inner.order.push_back(name);
        Ok(session)
    }

    /// Forgets what is too old, and the oldest where there is too much.
    pub(crate) fn sweep(&self, is_open: impl Fn(&Arc<str>) -> bool) {
        self.added.iter().for_each(|added| added.store(0, Ordering::Relaxed));
        let mut inner = self.inner();
        let mut bytes: usize = inner.live.values().map(|it| it.scope().size()).sum();
        for _ in 0..inner.order.len() {
            let Some(name) = inner.order.pop_front() else { break };
            let Some(session) = inner.live.get(&name).cloned() else { continue };
            let (age, size, is_executed) = {
                let scope = session.scope();
                (scope.touched.elapsed(), scope.size(), scope.is_executed())
            };
            let kept = if is_executed { REPLIES_KEPT } else { LONELY_KEPT };
            // Beside the map and this loop, somebody waits for a statement that takes long.
            let is_used = Arc::strong_count(&session) > 2;
            if ((age < kept || is_used) && bytes <= self.bytes_max) || is_open(&name) {
                inner.order.push_back(name);
                continue;
            }
            bytes = bytes.saturating_sub(size);
            inner.live.remove(&name);
            if is_executed {
                inner.end(&name);
            }
        }
        let kept = Duration::from_millis(NAME_AGE_MS_MAX);
        while inner.ended_order.front().is_some_and(|(at, _)| at.elapsed() > kept) {
            if let Some((_, name)) = inner.ended_order.pop_front() {
                inner.ended.remove(&name);
            }
        }
    }
}

impl Inner {
    fn end(&mut self, name: &str) {
        let short = short(name);
        if self.ended.insert(short) && time_of(name).is_some() {
            // Without a time in it, the name has to be remembered for good.
            self.ended_order.push_back((Instant::now(), short));
        }
    }
}

fn short(name: &str) -> u128 {
    let hash = Sha256::digest(name.as_bytes());
    hash.iter().take(16).fold(0, |sum, &byte| sum << 8 | u128::from(byte))
}

/// The time in a name of 32 hexadecimal digits, which the client side makes: its first 12.
fn time_of(name: &str) -> Option<u64> {
    let is_made = name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let time = is_made.then(|| u64::from_str_radix(name.get(..12)?, 16).ok()).flatten()?;
    // The id of a trace that others began holds any number.
    (time <= now_ms() + NAME_AGE_MS_MAX).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::{super::operation::Effect, super::operation::Operation, *};
    use quorate_types::FaultModel;

    const R0: ReplicaId = ReplicaId(0);

    fn sessions(bytes_max: usize) -> Sessions {
        let committee = Committee::new(3, FaultModel::Hybrid).unwrap();
        Sessions::new(committee, bytes_max, ["before"].into_iter())
    }

    #[test]
    fn a_session_in_which_something_was_executed_does_not_begin_again() {
        let sessions = sessions(0);
        let operation = Arc::new(Operation::plain("a", &Arc::default(), Effect::Write));
        for name in ["busy", "idle"] {
            let session = sessions.enter(name, R0).unwrap();
            if name == "busy" {
                session.scope().begin(ReplicaId(0), Arc::clone(&operation));
                session.scope().begin(ReplicaId(1), Arc::clone(&operation));
            }
        }
        sessions.sweep(|_| false);
        assert!(sessions.enter("busy", R0).is_err() && sessions.enter("idle", R0).is_ok());
        assert!(sessions.enter("before", R0).is_err());
    }

    #[test]
    fn a_name_with_an_old_time_is_refused() {
        let name = |time: u64| format!("{time:012x}{:020x}", 7);
        assert!(sessions(9).enter(&name(now_ms()), R0).is_ok());
        assert!(sessions(9).enter(&name(now_ms() - 2 * NAME_AGE_MS_MAX), R0).is_err());
    }

    #[test]
    fn a_replica_that_floods_is_stopped_and_the_others_go_on() {
        let sessions = sessions(1 << 30);
        let flood = (0..10_000).filter(|n| sessions.enter(&format!("flood-{n}"), R0).is_ok());
        assert_eq!(flood.count(), ADDED_MAX / SESSION_BYTES);
        assert!(sessions.enter("other", ReplicaId(1)).is_ok());
        sessions.sweep(|_| false);
        assert!(sessions.enter("later", R0).is_ok());
    }
}
