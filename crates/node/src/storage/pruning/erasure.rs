//! Finds the requests that are past `log.erase_after_days`, and what their erasure waits for.
//!
//! A request is *overdue* once both this clock and the newest entry's time say so. It then has up
//! to three copies: in the log, in the write-ahead log, and as its effect in an old snapshot.

use super::limits::{Needed, Reader, before, days, end_time, first_since, time_of};
use quorate_config::Config;
use quorate_ledger::{LogError, Seal};
use quorate_proof::{Entry, Hardening, state_digest};
use quorate_replica::{
    Signatures,
    entries::is_stripped,
    mail::Note,
    reads::{PROBE_PATH, probe},
    replay::ANSWERS_KEPT,
    signatures::record_of,
    ticks::may_delete_data,
};
use quorate_types::{Acceptance, Index, Request, Slot, UnixMillis};
use std::time::Duration;

/// The deadline advances in these steps, because each one adds a seal to the log.
const STEP_MS: u64 = 60 * 60 * 1000;

/// Returns the path of the requests that a replica orders only to cause a slot.
pub(crate) fn probe_path(config: &Config) -> String {
    if config.layer2().is_empty() {
        return PROBE_PATH.to_owned();
    }
    // A request outside this prefix would be forced on the sequencers.
    format!("{}clock", quorate_rollup::message::PREFIX)
}

/// What only new slots can do for an erasure.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Errand {
    /// Whether a request is overdue by this clock alone.
    pub(crate) lacks_time: bool,
    /// Whether one of the two snapshots precedes an overdue entry, or may still keep its response.
    pub(crate) lacks_snapshot: bool,
    /// The last slot that the write-ahead log must drop.
    pub(crate) last_slot: Option<Slot>,
}

impl Errand {
    /// Whether a write-ahead log with this lowest slot may hold an overdue request.
    pub(crate) fn has_votes(&self, lowest: Slot) -> bool {
        self.last_slot.is_some_and(|last| lowest <= last)
    }
}

/// What is overdue now.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Overdue {
    /// The exchanges before this entry can be pruned.
    pub(super) below: u64,
    pub(super) errand: Errand,
    /// Whether a program needs an overdue request, for lack of a later checkpoint.
    pub(super) lacks_checkpoint: bool,
}

pub(super) struct Deadline {
    pub(super) age: Duration,
    probe_path: String,
    /// Whether the responses that are kept for retries expire.
    drops_answers: bool,
}

impl Deadline {
    pub(super) fn of(config: &Config) -> Option<Self> {
        let age = days(config.file().log.erase_after_days?);
        Some(Self {
            age,
            probe_path: probe_path(config),
            drops_answers: config.hardening() >= Hardening::V2,
        })
    }

    pub(super) fn overdue(
        &self,
        reader: &Reader,
        now: UnixMillis,
        needed: Needed,
    ) -> Result<Overdue, LogError> {
        let first_due_after = |time| {
            let deadline = before(time, self.age).0;
            first_since(reader, UnixMillis(deadline - deadline % STEP_MS))
        };
        let (by_clock, overdue) =
            (first_due_after(now)?, first_due_after(now.min(end_time(reader)?))?);
        let pruned = reader.pruned_below();
        let erasable = overdue.min(needed.vouched).max(pruned);
        let last = erasable.checked_sub(1).map(|last| reader.item(Index(last))).transpose()?;
        // The first entry belongs to no slot.
        let last_slot = last.flatten().and_then(|item| item.opening).map(|opening| opening.slot);
        let errand = Errand {
            lacks_time: self.has_request(reader, overdue, by_clock)?,
            lacks_snapshot: erasable > 1 && self.first_clean(reader, erasable)? > needed.saved,
            last_slot,
        };
        let lacks_checkpoint = self.has_request(reader, erasable, overdue)?;
        Ok(Overdue { below: erasable.min(needed.saved), errand, lacks_checkpoint })
    }

    /// Returns the size from which a snapshot has nothing of the entries before `erasable`.
    fn first_clean(&self, reader: &Reader, erasable: u64) -> Result<u64, LogError> {
        if !self.drops_answers {
            return Ok(erasable);
        }
        // The log may be pruned beyond the deadline.
        let last = time_of(reader, erasable - 1)?.min(before(end_time(reader)?, self.age));
        let expiry = UnixMillis(last.0 + ANSWERS_KEPT.as_millis() as u64);
        Ok(reader.size().min(first_since(reader, expiry)? + 1).max(erasable))
    }

    /// Whether these entries hold a request that is no plain probe, no vote and no note on mail.
    fn has_request(&self, reader: &Reader, first: u64, end: u64) -> Result<bool, LogError> {
        if first >= end {
            return Ok(false);
        }
        for (_, item) in (first..end).zip(reader.items(Index(first))?) {
            // A late vote for a checkpoint must not demand the next one.
            let is_own = |request: &Request| {
                *request == Request { path: self.probe_path.clone(), ..probe(request.salt) }
                    && !may_delete_data(request)
                    || Note::is_in(request)
                    || Acceptance::in_request(request)
                        .is_some_and(|vote| *request == vote.into_request(request.salt))
            };
            if item?.exchange.is_some_and(|exchange| !is_own(&exchange.request)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Computes a seal for the last slot before `size`, unless the log has one. A replica seals only
/// its snapshots, and a quiet log may have none near the deadline.
pub(super) fn missing_seal(reader: &Reader, size: u64) -> Result<Option<Seal>, LogError> {
    let (first, mut signatures) = match reader.seal_up_to(size) {
        Some(seal) => (seal.size, Signatures::from_digest(seal.signatures)),
        None => (0, Signatures::NONE),
    };
    let mut found = None;
    for (index, item) in (first..size).zip(reader.items(Index(first))?) {
        let item = item?;
        // The entries that were fetched without exchanges end with a seal of their own.
        if is_stripped(&item) {
            break;
        }
        if let Some(signature) =
            item.exchange.as_ref().and_then(|one| one.request.signature.as_ref())
        {
            signatures.add(Index(index), signature);
        }
        if let (Some(opening), Ok(entry)) = (item.opening, Entry::parse(&item.entry))
            && state_digest(&record_of(&entry, &opening, signatures)) == entry.state
        {
            found = Some(Seal { size: index + 1, signatures: signatures.digest() });
        }
    }
    Ok(found)
}
