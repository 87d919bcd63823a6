//! Finds how far `log.keep_days` and `log.keep_bytes` let the log be pruned.

use quorate_config::Config;
use quorate_ledger::{FileDisk, LogError, LogReader};
use quorate_proof::Entry;
use quorate_replica::{Limits, replay::SIGNED_KEPT};
use quorate_types::{Index, UnixMillis};
use std::time::Duration;

pub(super) type Reader = LogReader<FileDisk>;

/// The limits in `[log]`, and what is kept despite them.
pub(super) struct KeepLimits {
    age_max: Option<Duration>,
    bytes_max: Option<u64>,
    /// This many entries and this much agreed time at the log's end.
    entries_min: u64,
    age_min: Duration,
}

/// The entries from which this replica needs its exchanges.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needed {
    /// For its own restart: the size at the older of its two snapshots.
    pub(super) saved: u64,
    /// For fresh instances of a program: the newest checkpoint that f + 1 replicas share.
    pub(super) vouched: u64,
}

impl KeepLimits {
    pub(super) fn of(config: &Config) -> Self {
        let table = &config.file().log;
        let replay_window = Limits::of(config.rules()).replay_window;
        let (entries, age_min) = match table.keep_entries {
            Some(few) if few < replay_window => (few, Duration::ZERO),
            entries => (entries.unwrap_or(replay_window), SIGNED_KEPT),
        };
        Self {
            age_max: table.keep_days.map(days),
            bytes_max: table.keep_bytes,
            entries_min: entries.max(config.file().snapshots.install_lag),
            age_min,
        }
    }

    /// Returns the index below which exchanges exceed the limits and are no longer needed, and what
    /// keeps that index lower than the limits alone would.
    pub(super) fn wanted(
        &self,
        reader: &Reader,
        now: UnixMillis,
        needed: Needed,
    ) -> Result<(u64, Option<&'static str>), LogError> {
        let (size, end) = (reader.size(), end_time(reader)?);
        let excess = self.excess(reader, now.min(end))?;
        if excess <= reader.pruned_below() {
            return Ok((0, None));
        }
        let recent = if self.age_min.is_zero() {
            size
        } else {
            first_since(reader, before(end, self.age_min))?
        };
        let bounds = [
            (size.saturating_sub(self.entries_min), ENTRIES_KEPT),
            (recent, "signed requests of the last ten minutes may be retried"),
            (needed.vouched, "the program has no later checkpoint that enough replicas share"),
            (needed.saved, "a restart needs the requests since the second newest snapshot"),
        ];
        let lowest =
            bounds.into_iter().filter(|(bound, _)| *bound < excess).min_by_key(|one| one.0);
        let (limit, reason) = lowest.unzip();
        Ok((reader.seal_up_to(limit.unwrap_or(excess)).map_or(0, |seal| seal.size), reason))
    }

    /// Neither this clock nor the agreed time may delete anything alone, so `now` is the earlier.
    fn excess(&self, reader: &Reader, now: UnixMillis) -> Result<u64, LogError> {
        let mut excess = match self.age_max {
            Some(age) => first_since(reader, before(now, age))?,
            None => 0,
        };
        let bytes = reader.exchange_bytes()?.saturating_sub(self.bytes_max.unwrap_or(u64::MAX));
        if bytes > 0 {
            let last = reader.index_reaching_bytes(Index(reader.pruned_below()), bytes)?;
            // The log is pruned only at seals, so this takes the first seal that frees enough.
            excess = excess.max(reader.seal_after(last.0).map_or(reader.size(), |seal| seal.size));
        }
        Ok(excess)
    }
}

const ENTRIES_KEPT: &str = "retries and lagging replicas may need the newest entries \
    (`log.keep_entries`); only `log.erase_after_days` overrides that";

pub(super) fn days(count: u64) -> Duration {
    Duration::from_secs(count.saturating_mul(24 * 60 * 60))
}

pub(super) fn before(time: UnixMillis, age: Duration) -> UnixMillis {
    UnixMillis(time.0.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
}

/// Returns the agreed time of the newest entry.
pub(super) fn end_time(reader: &Reader) -> Result<UnixMillis, LogError> {
    time_of(reader, reader.size().saturating_sub(1))
}

/// Finds the first kept entry that is not older than `time`. The entries' times ascend.
pub(super) fn first_since(reader: &Reader, time: UnixMillis) -> Result<u64, LogError> {
    let is_since = |index| Ok(time_of(reader, index)? >= time);
    quorate_ledger::first_match(reader.pruned_below(), reader.size(), is_since)
}

pub(super) fn time_of(reader: &Reader, index: u64) -> Result<UnixMillis, LogError> {
    let entry = reader.entry(Index(index))?.and_then(|text| Entry::parse(&text).ok());
    Ok(entry.map_or(UnixMillis(0), |entry| entry.time))
}
