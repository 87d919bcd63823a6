//! Tracks whether the instances execute a slot. A waiting request's timeout counts from its end.

use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Call, Index, Refusal, UnixMillis};
use std::{
    collections::VecDeque,
    sync::Mutex,
    time::{Duration, Instant},
};

/// While the instances are so far behind, a gateway takes no further request.
const BACKLOG_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct InstanceWork(Mutex<Slots>);

#[derive(Debug, Default)]
struct Slots {
    /// The last call of each slot that the log lacks, with its time.
    open: VecDeque<(Index, UnixMillis)>,
    ended: Option<Instant>,
}

impl InstanceWork {
    pub(crate) fn begin(&self, calls: &[Call]) {
        locked(&self.0).open.extend(calls.last().map(|call| (call.index, call.time)));
    }

    /// Ends the slots whose calls are before this entry.
    pub(crate) fn end_before(&self, end: u64) {
        let mut slots = locked(&self.0);
        let count = slots.open.len();
        slots.open.retain(|(last, _time)| last.0 >= end);
        if slots.open.len() < count {
            slots.ended = Some(Instant::now());
        }
    }

    /// Returns the last moment at which the instances had work.
    pub(crate) fn last_moment(&self) -> Option<Instant> {
        let slots = locked(&self.0);
        if slots.open.is_empty() { slots.ended } else { Some(Instant::now()) }
    }

    /// Refuses a request before it is submitted. A switch explains a backlog for a while.
    pub(crate) fn check_backlog(&self, switch_end: Option<Instant>) -> Result<(), Refusal> {
        let oldest = locked(&self.0).open.front().map(|(_last, time)| *time);
        let age = |time: UnixMillis| Duration::from_millis(wall_clock().0.saturating_sub(time.0));
        if oldest.is_none_or(|time| age(time) < BACKLOG_MAX)
            || switch_end.is_some_and(|end| end.elapsed() < BACKLOG_MAX)
        {
            return Ok(());
        }
        let detail = "the service is still busy with requests of a minute ago";
        Err(Refusal::new(503, "overloaded", detail).retry_after(5))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slot_that_is_old_and_not_logged_closes_the_gateway() {
        let work = InstanceWork::default();
        assert_eq!(work.last_moment(), None);
        let ago = |seconds: u64| UnixMillis(wall_clock().0 - seconds * 1000);
        locked(&work.0).open.extend([(Index(5), ago(61)), (Index(7), ago(30))]);
        work.end_before(5);
        assert!(work.check_backlog(None).is_err());
        assert!(work.check_backlog(Some(Instant::now())).is_ok());
        work.end_before(6);
        assert!(work.check_backlog(None).is_ok());
        let before = Instant::now();
        assert!(work.last_moment() >= Some(before));
        work.end_before(8);
        assert_eq!(work.last_moment(), work.last_moment());
    }
}
