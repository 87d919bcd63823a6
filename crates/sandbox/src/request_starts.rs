//! Decides at which time a traced program's clock stands when a request begins. The replica and the
//! tracer each follow this rule, so the clock file and the tracer agree.

use quorate_types::UnixMillis;
use quorate_version::Behaviour;
use std::time::Duration;

/// After this long in one request, the clock runs on.
pub(crate) const LEASE: Duration = Duration::from_secs(30);

/// The requests of one batch have the same time. They begin this far apart, because programs make
/// ids from the clock.
pub const REQUEST_STEP: Duration = Duration::from_micros(10);

/// With this, no step meets a whole millisecond. A program that rounds its time there would get
/// another millisecond from one microsecond more.
pub const STEADY_OFFSET: Duration = Duration::from_micros(505);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestStart {
    /// Requests and batches of reads count from 1.
    pub(crate) number: u64,
    pub(crate) agreed: Duration,
    pub(crate) time: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct RequestStarts {
    count: u64,
    /// How long after its agreed time a request begins.
    offset: Duration,
    /// The last request that the log holds.
    logged: Option<RequestStart>,
}

impl RequestStarts {
    pub(crate) fn new(behaviour: Behaviour) -> Self {
        let offset = if behaviour.has_steady_clock { STEADY_OFFSET } else { Duration::ZERO };
        Self { offset, ..Self::default() }
    }

    pub(crate) fn begin(&mut self, time: UnixMillis) -> RequestStart {
        let mut start = self.begin_reads(time);
        if let Some(previous) = self.logged.filter(|it| it.agreed <= start.agreed) {
            start.time = start.time.max(previous.time + REQUEST_STEP);
        }
        *self.logged.insert(start)
    }

    pub(crate) fn begin_reads(&mut self, time: UnixMillis) -> RequestStart {
        self.count += 1;
        let agreed = Duration::from_millis(time.0);
        RequestStart { number: self.count, agreed, time: agreed + self.offset }
    }

    pub(crate) fn end(&mut self) {
        self.logged = None;
    }
}
