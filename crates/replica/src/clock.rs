//! Notices that this replica's clock is wrong (rule `clock-evidence`). It only reports.
//!
//! A correct replica has compared each decided batch's time with its own clock. So a time far in
//! this clock's future shows that it is behind. A time far in its past shows nothing, because the
//! batch may have waited on a full link or at a Byzantine primary. This replica then orders a probe.
//! Its batch was judged after the probe was made, however long either took to arrive.

use crate::reads::probe;
use quorate_proof::sha256;
use quorate_types::{Batch, Digest, Item, Moment, Request, Salt, Time, UnixMillis};
use std::{sync::Arc, time::Duration};

/// How far correct clocks may differ. A primary can add this to the skew that voters allow.
const TOLERANCE: Duration = Duration::from_millis(500);

/// How many batches in a row must be out of time.
const BATCHES_MIN: u32 = 3;

/// How long late batches must keep arriving. After an outage, they arrive all at once.
const LATE_MIN: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_secs(20);

/// An idle replica cannot see that the other clocks were corrected, so findings expire.
const FINDING_LIFETIME: Duration = Duration::from_secs(60);

/// Batches in a row whose times were all too far on one side of this clock.
struct Run {
    is_late: bool,
    count: u32,
    since: Time,
}

/// How far this clock was ahead at one moment. A clock that is behind has a negative value.
struct Finding {
    ahead_ms: i64,
    at: Moment,
}

/// Compares this replica's clock with the times of decided batches.
pub(crate) struct ClockWatch {
    skew_max: Duration,
    run: Option<Run>,
    /// The last probe's salt, and the moment at which it was made.
    probe: Option<(Salt, Moment)>,
    is_probe_due: bool,
    finding: Option<Finding>,
}

impl ClockWatch {
    pub(crate) fn new(skew_max: Duration) -> Self {
        Self { skew_max, run: None, probe: None, is_probe_due: false, finding: None }
    }

    /// How far this clock is ahead of a quorum's, or behind it, if that is certainly too far.
    pub(crate) fn error_ms(&self) -> Option<i64> {
        self.finding.as_ref().map(|finding| finding.ahead_ms)
    }

    /// Takes a decided batch. `allow` moves a clock towards its time, as far as voters would.
    pub(crate) fn on_decided(
        &mut self,
        at: Moment,
        batch: &Batch,
        allow: impl Fn(UnixMillis) -> UnixMillis,
    ) {
        let clock = allow(at.clock);
        if batch.time.distance(clock) <= self.skew_max {
            (self.run, self.finding) = (None, None);
            return;
        }
        let is_late = batch.time < clock;
        self.run.take_if(|run| run.is_late != is_late);
        let run = self.run.get_or_insert(Run { is_late, count: 0, since: at.now });
        run.count = run.count.saturating_add(1);
        let (is_long, has_lasted) = (run.count >= BATCHES_MIN, at.now.since(run.since) >= LATE_MIN);
        if !is_late {
            if is_long {
                self.conclude(at, at.clock, batch.time);
            }
        } else if let Some((salt, made)) = self.probe
            && has_probe(batch, salt)
        {
            self.conclude(made, allow(made.clock), batch.time);
        } else {
            let has_paused =
                self.probe.is_none_or(|(_, made)| at.now.since(made.now) >= PROBE_PAUSE);
            self.is_probe_due = is_long && has_lasted && has_paused;
        }
    }

    fn conclude(&mut self, at: Moment, clock: UnixMillis, decided: UnixMillis) {
        let ahead_ms = difference(clock, decided);
        let is_certain = clock.distance(decided) > self.skew_max.saturating_add(TOLERANCE);
        self.finding = is_certain.then_some(Finding { ahead_ms, at });
    }

    /// Returns a request to order, if one is due. Peers know the nonce, but not the moment.
    pub(crate) fn take_probe(&mut self, at: Moment, nonce: &Digest) -> Option<Arc<Request>> {
        if !std::mem::take(&mut self.is_probe_due) {
            return None;
        }
        let moment = [at.now.0.to_be_bytes(), at.clock.0.to_be_bytes()].concat();
        let hash = sha256(&[b"quorate-clock-probe/1", &nonce.0[..], &moment].concat());
        let salt = Salt(*hash.0.first_chunk()?);
        self.probe = Some((salt, at));
        Some(Arc::new(probe(salt)))
    }

    /// Ends a finding that is old, or that a step of the clock has outdated.
    pub(crate) fn tick(&mut self, at: Moment) {
        self.finding.take_if(|Finding { ahead_ms, at: found }| {
            let age = at.now.since(found.now);
            let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
            let step_ms = difference(at.clock, found.clock).saturating_sub(age_ms);
            let left = Duration::from_millis(ahead_ms.saturating_add(step_ms).unsigned_abs());
            age >= FINDING_LIFETIME || left <= self.skew_max
        });
    }
}

fn difference(one: UnixMillis, other: UnixMillis) -> i64 {
    one.0.wrapping_sub(other.0).cast_signed()
}

fn has_probe(batch: &Batch, salt: Salt) -> bool {
    batch
        .items
        .iter()
        .any(|item| matches!(item, Item::Request(asked) if asked.request.salt == salt))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Asked, Index};

    const START_MS: i64 = 1 << 40;

    struct Member {
        watch: ClockWatch,
        elapsed_ms: i64,
        error_ms: i64,
    }

    impl Member {
        fn new(error_ms: i64) -> Self {
            Self { watch: ClockWatch::new(Duration::from_secs(2)), elapsed_ms: 0, error_ms }
        }

        fn moment(&self) -> Moment {
            let now = Time(0).plus(Duration::from_millis(self.elapsed_ms.cast_unsigned()));
            let clock = UnixMillis((START_MS + self.elapsed_ms + self.error_ms).cast_unsigned());
            Moment { now, clock }
        }

        /// A primary dates a batch `shift_ms` from the true time, and it takes `delay_ms` to arrive.
        /// Returns the probe that follows.
        fn decide(&mut self, items: Vec<Item>, shift_ms: i64, delay_ms: i64) -> Option<Item> {
            let time = UnixMillis((START_MS + self.elapsed_ms + shift_ms).cast_unsigned());
            self.elapsed_ms += delay_ms;
            self.watch.on_decided(self.moment(), &Batch { time, items }, |clock| clock);
            let request = self.watch.take_probe(self.moment(), &Digest::ZERO)?;
            Some(Item::Request(Asked { request, since: Index(0) }))
        }

        /// Decides ten batches, each with the previous one's probe. Returns the number of probes.
        fn run(&mut self, shift_ms: i64, delay_ms: i64) -> usize {
            let (mut next, mut probes) = (None, 0);
            for _ in 0..10 {
                next = self.decide(Vec::from_iter(next), shift_ms, delay_ms);
                probes += usize::from(next.is_some());
            }
            probes
        }

        fn error_after(&mut self, pause_ms: i64) -> Option<i64> {
            self.elapsed_ms += pause_ms;
            self.watch.tick(self.moment());
            self.watch.error_ms()
        }
    }

    #[test]
    fn a_wrong_clock_is_found_on_either_side() {
        for (error_ms, found, probes) in [(2_600, 2_600, 1), (-3_000, -2_600, 0)] {
            let mut member = Member::new(error_ms);
            assert_eq!((member.run(0, 400), member.error_after(0)), (probes, Some(found)));
        }
    }

    #[test]
    fn no_delay_and_no_primary_makes_a_good_clock_look_wrong() {
        for (error_ms, shift_ms) in [(500, -2_000), (-500, 2_000), (0, 0)] {
            for delay_ms in [0, 400, 3_000, 60_000] {
                let mut member = Member::new(error_ms);
                member.run(shift_ms, delay_ms);
                assert_eq!(member.watch.error_ms(), None, "{error_ms} {shift_ms} {delay_ms}");
            }
        }
    }

    #[test]
    fn old_batches_that_arrive_at_once_cause_no_probe() {
        assert_eq!(Member::new(0).run(-60_000, 10), 0);
    }

    #[test]
    fn a_finding_ends_with_a_timely_batch_a_corrected_clock_or_a_minute() {
        let [mut timely, mut corrected, mut idle] = [10_000, -10_000, 10_000].map(Member::new);
        for member in [&mut timely, &mut corrected, &mut idle] {
            member.run(0, 400);
            assert!(member.error_after(50_000).is_some());
        }
        timely.decide(Vec::new(), 10_000, 0);
        corrected.error_ms = 0;
        let errors = [timely.error_after(0), corrected.error_after(0), idle.error_after(10_000)];
        assert_eq!(errors, [None; 3]);
    }
}
