//! Decides when an instance skips a long replay, and starts from its peers' state instead.
//!
//! It does so if it is more than one checkpoint behind, or lacks a version that has been replaced.
//! The replay pauses meanwhile, until nothing has arrived for 30 s. A fetch may take longer than a
//! checkpoint's interval, so an instance that has fetched a state must catch up by itself.

use super::Fetcher;
use quorate_types::Index;

/// How long a replay waits for a fetch that makes no progress.
pub const STALL_MS: u64 = 30_000;

/// The longest pause in all. A Byzantine source can send wrong bytes for much longer.
const PAUSE_MS_MAX: u64 = 300_000;

/// Without an interval, a new replica replays up to this many entries rather than fetch a state.
pub const SHORT_REPLAY: u64 = 100;

/// The same for a replica that has a state already.
const LONG_REPLAY: u64 = 10_000;

/// A version of the program that an instance needs and lacks.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MissingVersion {
    /// A later state does without it.
    Replaced,
    /// No state helps, because the version still runs.
    Running,
}

/// How far a replica's instance has come.
#[derive(Clone, Copy, Debug, Default)]
pub struct InstanceProgress {
    /// It has executed everything before this entry.
    pub next: Index,
    /// The index after the log's last entry.
    pub log_end: Index,
    /// The entries between its checkpoints, if that is known.
    pub interval: Option<u64>,
    /// What keeps it from starting.
    pub missing: Option<MissingVersion>,
    /// The entry that its replay cannot get past.
    pub blocked_at: Option<Index>,
    /// From this entry on, it gives up a state that a quorum of other members contradicts.
    pub follows_quorum_from: Option<Index>,
}

#[derive(Debug, Default)]
pub(super) struct Shortcut {
    was_taken: bool,
    attempt: Option<Attempt>,
}

#[derive(Debug)]
struct Attempt {
    /// The most bytes that any fetch has received. One that fails again and again gains nothing.
    received: u64,
    log_end: Index,
    has_log: bool,
    deadline: u64,
    began: u64,
}

impl Shortcut {
    /// Returns the lowest `next` of a state to fetch now. `kept` is that of the newest own state.
    pub(super) fn needed(
        &mut self,
        now: u64,
        instance: &InstanceProgress,
        kept: Option<Index>,
        fetcher: &Fetcher,
    ) -> Option<Index> {
        let attempt = self.attempt.take();
        let reached = instance.next.max(kept.unwrap_or_default());
        let ahead = || fetcher.vouched(reached.next()).map(|state| state.next);
        let Some(newest) = ahead().max() else {
            if instance.next >= instance.log_end || Some(instance.next) > kept {
                self.was_taken = false;
            }
            return None;
        };
        let spacing =
            instance.interval.unwrap_or(if kept.is_none() { SHORT_REPLAY } else { LONG_REPLAY });
        let is_far = newest.0 - reached.0 > spacing || ahead().min() < Some(newest);
        match instance.missing {
            Some(MissingVersion::Replaced) => {}
            Some(MissingVersion::Running) => {
                self.was_taken = false;
                return None;
            }
            None if self.was_taken || !is_far && attempt.is_none() => return None,
            None => {}
        }
        let log_end = instance.log_end;
        let deadline = now.saturating_add(STALL_MS);
        let attempt = self.attempt.insert(attempt.unwrap_or(Attempt {
            received: 0,
            log_end,
            has_log: false,
            began: now,
            deadline,
        }));
        if fetcher.received() > attempt.received || !attempt.has_log && log_end > attempt.log_end {
            attempt.deadline = deadline;
        }
        attempt.received = attempt.received.max(fetcher.received());
        attempt.log_end = log_end;
        // A state would be outdated by the time that a long log has arrived.
        attempt.has_log |= log_end.0.saturating_add(spacing) >= newest.0;
        attempt.has_log.then_some(reached.next())
    }

    pub(super) fn on_adopted(&mut self) {
        *self = Self { was_taken: true, attempt: None };
    }

    pub(super) fn pauses_replay(&self, now: u64) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| {
            now < attempt.deadline.min(attempt.began.saturating_add(PAUSE_MS_MAX))
        })
    }
}
