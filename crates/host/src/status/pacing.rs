//! Slows a replay down where it has differed before.
//!
//! Some programs answer a write, and finish it afterwards. Their clients paused, and a replay does
//! not. So the next attempt keeps the logged time between the write and the entry that differed.
//! If many entries differ, it does so after every write, up to a limit that each attempt raises.
//! Only the last attempt keeps all of that time, because it cannot gain on steady writes.

use quorate_replica::instance::is_read_only;
use quorate_types::{Call, Index, UnixMillis};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// The longest pause after a write.
pub const PAUSE_MAX: Duration = Duration::from_secs(5);

const ENTRIES_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Pacing {
    differed: BTreeSet<Index>,
    /// The last write, and when it was answered.
    write: Option<(Index, UnixMillis, Instant)>,
    /// When the last call was sent, and how long the last write took.
    sent: Option<Instant>,
    write_time: Duration,
}

impl Pacing {
    pub(crate) fn note_difference(&mut self, entry: Index) {
        if self.differed.len() < ENTRIES_MAX {
            self.differed.insert(entry);
        }
    }

    pub(crate) fn has_differed(&self) -> bool {
        !self.differed.is_empty()
    }

    pub(crate) fn note_answer(&mut self, call: &Call, now: Instant) {
        if !is_read_only(&call.request) {
            self.write = Some((call.index, call.time, now));
            self.write_time = now - self.sent.unwrap_or(now);
        }
    }

    /// Returns the longest pause after any write, in an attempt that waits this long to begin.
    /// [`Duration::MAX`] stands for the last attempt.
    pub(crate) fn limit(&self, wait: Duration) -> Duration {
        if self.differed.len() < ENTRIES_MAX { Duration::ZERO } else { wait }
    }

    /// Returns how long to wait before this call of a replay.
    pub(crate) fn pause_before(
        &mut self,
        call: &Call,
        limit: Duration,
        now: Instant,
    ) -> Option<Duration> {
        self.sent = Some(now);
        let (_, time, answered) = self.write.filter(|(index, ..)| *index < call.index)?;
        let mut distance = call.time.distance(time);
        if !self.differed.contains(&call.index) {
            distance = distance.saturating_sub(self.write_time);
            if limit < Duration::MAX {
                distance = (distance / 4 * 3).min(limit);
            }
        }
        let pause = distance.min(PAUSE_MAX).saturating_sub(now - answered);
        self.sent = Some(now + pause);
        (!pause.is_zero()).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Digest, Request, Salt};

    /// Replays calls whose entries are also their seconds. Returns the pauses in milliseconds.
    fn replay<'a>(
        pacing: &mut Pacing,
        wait: Duration,
        calls: impl IntoIterator<Item = (u64, &'a str)>,
    ) -> Vec<u128> {
        let mut now = Instant::now();
        let mut pauses = Vec::new();
        for (at, method) in calls {
            let path = Default::default();
            let query = Default::default();
            let fields = Default::default();
            let body = Default::default();
            let signature = Default::default();
            let method = method.into();
            let salt = Salt([0; 16]);
            let request = Request { method, path, query, fields, body, salt, signature }.into();
            let call = Call {
                index: Index(at),
                time: UnixMillis(at * 1_000),
                seed: Digest::ZERO,
                request,
            };
            let pause = pacing.pause_before(&call, pacing.limit(wait), now).unwrap_or_default();
            now += pause;
            pacing.note_answer(&call, now);
            pauses.push(pause.as_millis());
        }
        pauses
    }

    #[test]
    fn only_an_entry_that_differed_keeps_its_distance_from_the_last_write() {
        let mut pacing = Pacing::default();
        [3, 4, 60].into_iter().for_each(|entry| pacing.note_difference(Index(entry)));
        let calls = [(1, "POST"), (2, "GET"), (3, "GET"), (4, "POST"), (60, "GET")];
        assert_eq!(replay(&mut pacing, PAUSE_MAX, calls), [0, 0, 2_000, 1_000, 5_000]);
    }

    #[test]
    fn after_many_differences_every_write_gets_a_pause_up_to_the_attempts_wait() {
        let mut pacing = Pacing::default();
        (2..=201).for_each(|entry| pacing.note_difference(Index(entry)));
        for (wait, pause) in
            [(Duration::ZERO, 0), (PAUSE_MAX / 10, 500), (PAUSE_MAX, 750), (Duration::MAX, 1_000)]
        {
            let calls = (1..=201).map(|at| (at, "POST"));
            let pauses = replay(&mut pacing, wait, calls);
            assert_eq!(pauses[1..], [vec![1_000; 64], vec![pause; 136]].concat());
        }
    }
}
