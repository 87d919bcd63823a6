//! Handles an instance whose answer to a final record differs from the one the quorum confirmed.
//!
//! Its state may lack a write, so it executes and confirms nothing more. The sequencer restarts it,
//! and waits longer before the first call of each attempt, because a program may listen before it
//! is ready. The last attempt continues if a quorum of operators has accepted a difference in that
//! batch. Otherwise the sequencer does not lead, and keeps asking for such an acceptance.

use crate::{
    port::Effect,
    sequencer::context::Context,
    units::{LocalTime, Position},
};
use quorate_replica::retries::Retries;
use quorate_types::{Index, Refusal};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How often a sequencer that has stopped asks for an acceptance.
const ASK_INTERVAL_MS: u64 = 2_000;

/// A record that an instance answered differently.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Difference {
    /// The record's position.
    pub position: u64,
    /// The entry of the base layer's log that holds its batch.
    pub entry: Index,
}

impl Difference {
    /// Describes the problem and how to fix it.
    pub fn reason(&self) -> String {
        let Self { position, entry } = self;
        format!(
            "the sequencer's instance replays position {position} (entry {entry}) differently from \
             the log, so it does not serve; fix the program and restart the sequencer, or have a \
             quorum of operators run `quorate accept-difference --entry {entry} --differs body`; \
             the last files that served are in program/previous"
        )
    }

    pub(crate) fn refusal(self) -> Refusal {
        Refusal::new(502, "replay-differs", self.reason())
    }
}

/// The attempts to replay the records without a difference.
#[derive(Debug)]
pub(super) struct Replay {
    /// The log entry of each batch, by its first position.
    batches: BTreeMap<Position, Index>,
    /// The first differing position of each entry whose difference is not known to be accepted.
    unaccepted: BTreeMap<Index, Position>,
    accepted: BTreeSet<Index>,
    retries: Retries,
    /// Whether the running instance had the longest wait. Only then does an acceptance count.
    had_longest_wait: bool,
    /// The position at which the last attempt failed.
    failed_at: Position,
    /// The earliest time at which the instance may be called.
    call_after: LocalTime,
    /// The earliest time to ask for an acceptance. It is the maximum while a query is in flight.
    ask_after: LocalTime,
}

impl Replay {
    /// Creates the state before the first attempt. The last attempt waits for `wait_max`.
    pub(crate) fn new(wait_max: Duration) -> Self {
        Self {
            batches: BTreeMap::new(),
            unaccepted: BTreeMap::new(),
            accepted: BTreeSet::new(),
            retries: Retries::new(wait_max),
            had_longest_wait: false,
            failed_at: Position(0),
            call_after: LocalTime(0),
            ask_after: LocalTime(0),
        }
    }

    /// Records the log entry of a final batch.
    pub(super) fn note_batch(&mut self, first: Position, entry: Index) {
        self.batches.insert(first, entry);
    }

    /// Forgets the batches that end before this position.
    pub(super) fn forget_before(&mut self, position: Position) {
        while self.batches.range(..=position).nth(1).is_some() {
            self.batches.pop_first();
        }
    }

    /// Forgets all differences, because the instance continues from a later state.
    pub(super) fn skip_differences(&mut self) {
        self.unaccepted.clear();
        self.retries.reset();
    }

    /// Records a difference at a final position that the quorum confirmed.
    pub(super) fn note_difference(&mut self, position: Position) {
        let entry = self.batches.range(..=position).next_back().map(|(_, entry)| *entry);
        if let Some(entry) = entry.filter(|entry| !self.accepted.contains(entry)) {
            self.unaccepted.entry(entry).or_insert(position);
        }
    }

    /// Whether the instance has a difference that is not accepted.
    pub(super) fn has_difference(&self) -> bool {
        !self.unaccepted.is_empty()
    }

    pub(super) fn last_accepted(&self) -> Option<Index> {
        self.accepted.last().copied()
    }

    /// Whether the instance may be called.
    pub(super) fn is_ready(&self, now: LocalTime) -> bool {
        !self.has_difference() && now >= self.call_after
    }

    /// Returns the difference once the last attempt has failed.
    pub(crate) fn fatal_difference(&self) -> Option<Difference> {
        let first = self.unaccepted.first_key_value().filter(|_| self.retries.is_over());
        first.map(|(entry, position)| Difference { position: position.0, entry: *entry })
    }

    /// Begins an attempt with a restarted instance.
    pub(super) fn begin(&mut self, now: LocalTime) {
        self.unaccepted.clear();
        self.accepted.clear();
        self.retries.resume();
        self.had_longest_wait = self.retries.is_last();
        let wait_ms = u64::try_from(self.retries.wait().as_millis()).unwrap_or(u64::MAX);
        self.call_after = now.saturating_add(wait_ms);
    }

    /// Records that the instance has executed all records before `next` without a difference.
    pub(super) fn note_progress(&mut self, next: Position) {
        if next > self.failed_at {
            self.retries.reset();
        }
    }

    /// Asks whether the first difference is accepted, if a query is due.
    pub(crate) fn ask_acceptance(&mut self, now: LocalTime, out: &mut Vec<Effect>) {
        if let Some(entry) = self.unaccepted.keys().next().filter(|_| now >= self.ask_after) {
            self.ask_after = LocalTime::MAX;
            out.push(Effect::ReadAcceptance(*entry));
        }
    }

    pub(super) fn differs_in(&self, entry: Index) -> bool {
        self.unaccepted.contains_key(&entry)
    }

    /// Handles the answer to whether operators accept a difference in an entry. Returns whether
    /// the instance must restart.
    pub(crate) fn on_acceptance(
        &mut self,
        entry: Index,
        is_accepted: bool,
        cx: &mut Context,
    ) -> bool {
        self.ask_after = LocalTime(0);
        let Some(&position) = self.unaccepted.get(&entry) else { return false };
        // A shorter wait may be the cause, and then more may differ than was accepted.
        if is_accepted && self.had_longest_wait {
            self.retries.resume();
            self.unaccepted.remove(&entry);
            self.accepted.insert(entry);
            cx.log(format!("operators accept a difference in entry {entry}"));
            return false;
        }
        let was_stopped = self.fatal_difference().is_some();
        self.failed_at = position;
        if is_accepted {
            self.retries.skip_to_last();
        } else {
            self.retries.fail();
        }
        match self.fatal_difference() {
            Some(difference) => {
                self.ask_after = cx.now + ASK_INTERVAL_MS;
                if !was_stopped {
                    cx.log(difference.reason());
                }
                false
            }
            None => {
                self.unaccepted.clear();
                cx.log(format!(
                    "the instance differs from the quorum at position {position}: restarting it"
                ));
                true
            }
        }
    }
}
