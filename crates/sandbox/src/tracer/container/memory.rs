//! Watches the memory of a service with `mem_limit`.
//!
//! Members use different amounts, so no allocation may fail. Instead, the guard samples the
//! service's share of anonymous and shared memory.
//!
//! - A request that passes the limit, and has itself added over a quarter of it, ends the instance.
//!   It then counts as a request that crashes the program.
//! - Any other excess gives a warning.
//! - A replay is exempt, or a slow leak would stop the service for good.

use crate::{process_status::ProcessStatus, tracer::family::Family};
use std::time::{Duration, Instant};

/// Samples follow each other this soon at the start of a request, and this late in the end.
const PERIOD_MIN: Duration = Duration::from_millis(20);
const PERIOD_MAX: Duration = Duration::from_secs(1);

/// Sampling takes at most this share of a processor.
const SHARE: u32 = 50;

#[derive(Debug, Eq, PartialEq)]
pub(in crate::tracer) enum Excess {
    ByRequest,
    Gradual,
}

pub(in crate::tracer) struct Memory {
    pub(in crate::tracer) limit_bytes: u64,
    /// When the present request began. `None` before the first, and in a replay.
    request: Option<Instant>,
    /// The first sample in that request. It may count a shared page more than once.
    first_bytes: Option<u64>,
    /// Before this, no sample may be taken.
    earliest: Instant,
    due: Instant,
}

impl Memory {
    pub(super) fn new(limit_bytes: u64) -> Self {
        let now = Instant::now();
        Self { limit_bytes, request: None, first_bytes: None, earliest: now, due: now }
    }

    pub(in crate::tracer) fn on_request(&mut self, is_live: bool) {
        self.request = is_live.then(Instant::now);
        self.first_bytes = None;
        self.due = self.earliest;
    }

    /// Returns how long the guard may sleep.
    pub(in crate::tracer) fn time_to_sample(&self) -> Option<Duration> {
        self.request.and(Some(self.due.saturating_duration_since(Instant::now())))
    }

    /// Takes a sample if one is due.
    pub(in crate::tracer) fn sample(&mut self, family: &Family) -> Option<Excess> {
        let request = self.request?;
        let began = Instant::now();
        if began < self.due {
            return None;
        }
        let mut bytes = sum_of(family, "status", ["RssAnon:", "RssShmem:"]);
        // The kernel needs far longer for the shares.
        if bytes > self.limit_bytes {
            bytes = sum_of(family, "smaps_rollup", ["Pss_Anon:", "Pss_Shmem:"]);
        }
        self.earliest = began + (began.elapsed() * SHARE).max(PERIOD_MIN);
        self.due = self.earliest.max(began + (request.elapsed() / 4).min(PERIOD_MAX));
        self.judge(bytes)
    }

    fn judge(&mut self, bytes: u64) -> Option<Excess> {
        let added = bytes.saturating_sub(*self.first_bytes.get_or_insert(bytes));
        let excess = if added > self.limit_bytes / 4 { Excess::ByRequest } else { Excess::Gradual };
        (bytes > self.limit_bytes).then_some(excess)
    }
}

fn sum_of(family: &Family, file: &str, labels: [&str; 2]) -> u64 {
    let of_process = |process: &i32| {
        let found = ProcessStatus::at(format!("/proc/{process}/{file}"));
        labels.map(|label| found.bytes(label))
    };
    family.members.keys().flat_map(of_process).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_request_that_has_added_much_is_blamed() {
        let mut memory = Memory::new(100);
        memory.on_request(true);
        assert_eq!([10, 90].map(|bytes| memory.judge(bytes)), [None, None]);
        memory.on_request(true);
        let judged = [90, 115, 116].map(|bytes| memory.judge(bytes));
        assert_eq!(judged, [None, Some(Excess::Gradual), Some(Excess::ByRequest)]);
        memory.on_request(false);
        assert_eq!(memory.time_to_sample(), None);
    }
}
