//! Hedges one question, so that a paused or slow replica delays its answer only briefly.
//!
//! The next replica is asked when the last one's head start is over, when all that were asked have
//! become silent, or after a failure. At most f + 1 attempts are open, so one is at a correct
//! replica. A replica that fails is asked again after all others, with growing pauses.

use super::context::{Context, SILENCE_MS, Session};
use quorate_types::ReplicaId;
use std::collections::VecDeque;

/// The time before the next replica is also asked, and the time after which an attempt has failed.
const HEAD_START_MS: u64 = 300;
const TIMEOUT_MS: u64 = 10_000;

/// What each MiB of the question adds to the timeout. It adds as much again to the head start.
const TIMEOUT_MS_PER_MIB: u64 = 1_000;

/// The first failure causes no pause. Later pauses grow from the first value to the second.
const PAUSE_MS_FIRST: u64 = 10;
const PAUSE_MS_MAX: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Race {
    /// The replicas without an open attempt, in the order in which they are asked.
    idle: VecDeque<ReplicaId>,
    /// The open attempts, oldest first.
    open: Vec<Attempt>,
    head_start_ms: u64,
    timeout_ms: u64,
    pause_ms: u64,
    next_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    replica: ReplicaId,
    session: Option<Session>,
    since: u64,
}

impl Race {
    /// Creates a race among these replicas, for a question of this size.
    pub(super) fn new(idle: VecDeque<ReplicaId>, bytes: usize) -> Self {
        let mebibytes = (bytes >> 20) as u64;
        let head_start_ms = HEAD_START_MS * (1 + mebibytes);
        let timeout_ms = TIMEOUT_MS + TIMEOUT_MS_PER_MIB * mebibytes;
        Self { idle, open: Vec::new(), head_start_ms, timeout_ms, pause_ms: 0, next_at: 0 }
    }

    /// Opens the next attempt if one is due, and returns the replica to ask.
    pub(super) fn next(&mut self, cx: &mut Context) -> Option<ReplicaId> {
        while let Some(attempt) = self.open.iter().copied().find(|it| self.is_lost(cx, it)) {
            if cx.links.session(attempt.replica) == attempt.session {
                cx.warn(attempt.replica, "did not answer in time");
            }
            self.fail(cx, attempt.replica);
        }
        let is_silent =
            |it: &Attempt| cx.now - it.since.max(cx.links.heard_at(it.replica)) >= SILENCE_MS;
        let is_stalled = !self.open.is_empty() && self.open.iter().all(is_silent);
        if self.open.len() >= cx.committee.one_correct() || cx.now < self.next_at && !is_stalled {
            return None;
        }
        let replica = *self.idle.iter().find(|it| cx.links.session(**it).is_some())?;
        self.begin(cx, replica);
        Some(replica)
    }

    fn is_lost(&self, cx: &Context, attempt: &Attempt) -> bool {
        cx.links.session(attempt.replica) != attempt.session
            || cx.now - attempt.since >= self.timeout_ms
    }

    /// Opens an attempt at this replica, or gives its open one a new head start.
    pub(super) fn begin(&mut self, cx: &Context, replica: ReplicaId) {
        self.idle.retain(|idle| *idle != replica);
        self.open.retain(|attempt| attempt.replica != replica);
        if self.open.len() >= cx.committee.one_correct() {
            self.idle.push_back(self.open.remove(0).replica);
        }
        self.open.push(Attempt { replica, session: cx.links.session(replica), since: cx.now });
        self.next_at = cx.now + self.head_start_ms;
    }

    /// Whether an attempt at this replica is open, and its link has stayed up.
    pub(super) fn is_open(&self, cx: &Context, replica: ReplicaId) -> bool {
        self.open.iter().any(|it| it.replica == replica && it.session == cx.links.session(replica))
    }

    /// Ends the attempt at this replica, if one is open.
    pub(super) fn fail(&mut self, cx: &mut Context, replica: ReplicaId) {
        let Some(index) = self.open.iter().position(|it| it.replica == replica) else { return };
        self.open.remove(index);
        self.idle.push_back(replica);
        cx.links.avoid(replica, cx.now);
        self.next_at = cx.now + self.pause_ms;
        self.pause_ms = (2 * self.pause_ms).clamp(PAUSE_MS_FIRST, PAUSE_MS_MAX);
    }

    /// Notes which replica answered. Later races begin without those that it overtook.
    pub(super) fn win(&self, cx: &mut Context, winner: ReplicaId) {
        for attempt in self.open.iter().take_while(|attempt| attempt.replica != winner) {
            cx.links.avoid(attempt.replica, cx.now);
        }
    }
}
