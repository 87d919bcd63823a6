//! An instance whose answer to a final record is not the one that the quorum confirmed.
//!
//! Its state may lack a write, so it executes nothing more, and confirms nothing. It is restarted,
//! and each attempt waits longer before the first call, because a program may listen before it is
//! ready. In the last attempt it goes on if a quorum of operators has accepted a difference in that
//! batch. Otherwise the sequencer does not lead, and keeps asking for such an acceptance.

use super::Member;
use crate::port::Effect;
use quorate_replica::retries::Retries;
use quorate_types::{Index, Refusal};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How often a sequencer that has stopped asks for an acceptance.
const ASK_EVERY_MS: u64 = 2_000;

/// Where an instance answered differently.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Difference {
    /// The record's position.
    pub place: u64,
    /// The entry of the base layer's log that holds its batch.
    pub entry: Index,
}

impl Difference {
    /// What is wrong, and the way out.
    #[must_use]
    pub fn reason(&self) -> String {
        let Self { place, entry } = self;
        format!(
            "the sequencer's instance replays position {place} (entry {entry}) differently from \
             the log, so it does not serve; fix the program and restart the sequencer, or have a \
             quorum of operators run `quorate accept-difference --entry {entry} --differs body`"
        )
    }

    pub(super) fn refusal(&self) -> Refusal {
        Refusal::new(502, "replay-differs", self.reason())
    }
}

/// The attempts to replay the records without a difference.
#[derive(Debug)]
pub(super) struct Replay {
    /// The first position and the entry of each batch. All records are kept, too.
    batches: BTreeMap<u64, Index>,
    /// The entries with a difference that is not known to be accepted, and its first position.
    open: BTreeMap<Index, u64>,
    accepted: BTreeSet<Index>,
    retries: Retries,
    /// Whether the running instance had the longest wait. Only then does an acceptance count.
    had_longest_wait: bool,
    /// The position at which the last attempt failed.
    failed_at: u64,
    /// When the instance may be called.
    call_after: u64,
    /// When the next question may be asked; never while one is on its way.
    ask_after: u64,
}

impl Replay {
    /// The last attempt waits for `wait_max`.
    pub(super) fn new(wait_max: Duration) -> Self {
        let (batches, open, accepted) = Default::default();
        let retries = Retries::new(wait_max);
        let (had_longest_wait, failed_at, call_after, ask_after) = (false, 0, 0, 0);
        Self {
            batches,
            open,
            accepted,
            retries,
            had_longest_wait,
            failed_at,
            call_after,
            ask_after,
        }
    }

    /// A batch is final.
    pub(super) fn note_batch(&mut self, first: u64, entry: Index) {
        self.batches.insert(first, entry);
    }

    /// The instance differs at a final position that the quorum confirmed.
    pub(super) fn differs(&mut self, place: u64) {
        let entry = self.batches.range(..=place).next_back().map(|(_, entry)| *entry);
        if let Some(entry) = entry.filter(|entry| !self.accepted.contains(entry)) {
            self.open.entry(entry).or_insert(place);
        }
    }

    /// Whether the instance has a difference that is not accepted.
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether the instance may be called.
    pub(super) fn is_ready(&self, now: u64) -> bool {
        !self.is_open() && now >= self.call_after
    }

    /// The difference, once the last attempt has failed.
    pub(super) fn stopped(&self) -> Option<Difference> {
        let first = self.open.first_key_value().filter(|_| self.retries.is_over());
        first.map(|(entry, place)| Difference { place: *place, entry: *entry })
    }

    /// The instance is at its beginning.
    pub(super) fn begin(&mut self, now: u64) {
        self.open.clear();
        self.accepted.clear();
        self.retries.resume();
        self.had_longest_wait = self.retries.is_last();
        let wait_ms = u64::try_from(self.retries.wait().as_millis()).unwrap_or(u64::MAX);
        self.call_after = now.saturating_add(wait_ms);
    }

    /// The instance has executed all records before a position without a difference.
    pub(super) fn reached(&mut self, next: u64) {
        if next > self.failed_at {
            self.retries.reset();
        }
    }

    /// Asks whether the first open difference is accepted, if it is time to.
    pub(super) fn ask(&mut self, now: u64, out: &mut Vec<Effect>) {
        if let Some((entry, _)) = self.open.first_key_value().filter(|_| now >= self.ask_after) {
            self.ask_after = u64::MAX;
            out.push(Effect::AskAccepted(*entry));
        }
    }
}

impl Member {
    /// The base layer's log says whether operators accept a difference in an entry.
    pub(super) fn accepted(&mut self, entry: Index, is_accepted: bool, out: &mut Vec<Effect>) {
        let replay = &mut self.instance.replay;
        replay.ask_after = 0;
        let Some(&place) = replay.open.get(&entry) else { return };
        // A shorter wait may be the cause, and then more may differ than was accepted.
        if is_accepted && replay.had_longest_wait {
            replay.retries.resume();
            replay.open.remove(&entry);
            replay.accepted.insert(entry);
            return out
                .push(Effect::Note(format!("operators accept a difference in entry {entry}")));
        }
        let was_stopped = replay.stopped().is_some();
        replay.failed_at = place;
        if is_accepted {
            replay.retries.skip_to_last();
        } else {
            replay.retries.fail();
        }
        match replay.stopped() {
            Some(difference) => {
                replay.ask_after = self.now + ASK_EVERY_MS;
                out.extend((!was_stopped).then(|| Effect::Note(difference.reason())));
            }
            None => {
                replay.open.clear();
                self.instance.restore();
                out.push(Effect::Note(format!(
                    "the instance's answer at position {place} is not the quorum's: restarting it"
                )));
            }
        }
    }
}
