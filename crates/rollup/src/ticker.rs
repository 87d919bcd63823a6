//! A replica orders ticks while forced requests wait (rule `tick-while-forced`).
//!
//! Only log entries advance the layer clock. With no sequencer and no client traffic, a forced
//! request would never become due. A replica sees in its own log whether one waits, so a chain
//! without forced requests gets no ticks.
//!
//! # Rule `tick-while-forced`
//!
//! Replicas order ticks while forced requests wait. Otherwise the layer clock of an idle chain
//! would stop, and they would never become due.

use crate::{
    derive::queued_request,
    message::{BaseAnswer, PREFIX, SignedStep},
};
use quorate_types::{Exchange, Index, ReplicaId, Request, Salt, Wire as _};

/// How often the log is read: while no forced request waits, and while one does.
const IDLE_MS: u64 = 250;
const STEP_MS: u64 = 50;

/// How long the clock may stand still before the first replica ticks. Each of the next three waits
/// one step longer, so that one tick is usually enough.
const QUIET_MS: u64 = 150;

/// How often that time doubles while ticks get no answer.
const DOUBLINGS_MAX: u32 = 7;

/// The most entries that are read at a time. If none shows the queue, a tick's answer will.
const ENTRIES_MAX: u64 = 64;

/// Decides when one replica orders a tick.
#[derive(Clone, Copy, Debug)]
pub struct Ticker {
    quiet_ms: u64,
    /// The first unread entry.
    next: u64,
    has_waiting: bool,
    /// When the replica last ticked, or saw the clock advance.
    moved_at: u64,
    /// The number of ticks since the clock last advanced. It grows when no instance serves.
    unanswered: u32,
}

impl Ticker {
    /// Creates a ticker that has read nothing yet.
    pub fn new(replica: ReplicaId) -> Self {
        let quiet_ms = QUIET_MS + STEP_MS * u64::from(replica.0 % 4);
        Self { quiet_ms, next: 1, has_waiting: false, moved_at: 0, unanswered: 0 }
    }

    /// How long to wait before the next [`Self::is_due`].
    pub fn pause_ms(&self) -> u64 {
        if self.has_waiting { STEP_MS } else { IDLE_MS }
    }

    /// Reads the new entries of a log of this size, and returns whether to order a [`tick`] now.
    pub fn is_due(
        &mut self,
        now: u64,
        size: u64,
        exchange: impl Fn(Index) -> Option<Exchange>,
    ) -> bool {
        let first = self.next.max(size.saturating_sub(ENTRIES_MAX));
        match (first..size).rev().find_map(|index| has_waiting_after(&exchange(Index(index))?)) {
            Some(has_waiting) => {
                (self.has_waiting, self.moved_at, self.unanswered) = (has_waiting, now, 0)
            }
            None => self.has_waiting |= first > self.next,
        }
        self.next = self.next.max(size);
        let quiet_ms = self.quiet_ms << self.unanswered;
        let is_due = self.has_waiting && now.saturating_sub(self.moved_at) >= quiet_ms;
        if is_due {
            (self.moved_at, self.unanswered) = (now, DOUBLINGS_MAX.min(self.unanswered + 1));
        }
        is_due
    }
}

/// Returns the request that advances the clock.
pub fn tick(salt: Salt) -> Request {
    Request {
        method: "POST".to_owned(),
        path: format!("{PREFIX}step"),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: SignedStep::anonymous_tick().to_wire().into(),
        salt,
        signature: None,
    }
}

/// Whether forced requests wait after an entry. `None` if the entry does not show that.
fn has_waiting_after(exchange: &Exchange) -> Option<bool> {
    if queued_request(exchange).is_some() {
        return Some(true);
    }
    let Exchange { request, response } = exchange;
    let is_message = request.method == "POST" && request.path.starts_with(PREFIX);
    let answer = is_message.then(|| BaseAnswer::from_body(&response.body))??;
    Some(!answer.layer.waiting.is_empty())
}
