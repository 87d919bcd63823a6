//! Notices that this replica's clock is wrong (rule `clock-evidence`). It only reports.
//!
//! A correct replica has compared each decided batch's time with its own clock. So a time far in
//! this clock's future shows that it is behind. A time far in its past shows nothing, because the
//! batch may have waited on a full link or at a Byzantine primary. This replica then orders probes.
//! Their batch was judged after they were made, however long either took to arrive. With lanes,
//! voters judge the time of a slot that names the batch by its digest. Nobody else can foresee the
//! probes' salts, so no primary can propose that slot in advance.
//!
//! Voters allow more age to a large request, to a request that is alone in its batch, and to a
//! batch that a view change carries over. How much differs among them, so no such batch is
//! evidence. That is why probes come in pairs.
//!
//! # Rule `clock-evidence`
//!
//! A replica reports its clock as wrong only if decided batches prove it. So no delay and no
//! primary can blame a clock that is within 0.5 s of the voters'.
//!
//! Voters accept a batch only if its time is within 2 s of their clocks. So a replica compares
//! decided batches with its own clock.
//!
//! - It reports its clock as **behind** if three in a row are dated over 2 s in its future, the
//!   last by over 2.5 s.
//! - Batches in its past prove nothing, because they may have been delayed. If they keep arriving
//!   for 2 s, it orders two probes. It reports its clock as **ahead** if their batch is dated over
//!   2.5 s before it made them.
//! - That batch must be decided in the same view, and hold several items, none of 1 MiB or more.
//!   Voters let other batches be older.
//! - The probes' salts come from the replica's key, so no primary can propose a slot for their
//!   batch in advance.
//! - It orders no further probes while those wait, nor for 10 s, unless a report has ended
//!   meanwhile. It orders none under `cometbft`, whose voters allow more age after failed rounds.

use crate::{config::Config, pipeline::batch::transfer_time, reads::probe};
use quorate_crypto::VoteSigner;
use quorate_proof::sha256;
use quorate_types::{Batch, Digest, Item, Moment, Request, Salt, Time, UnixMillis};
use std::{sync::Arc, time::Duration};

/// How far correct clocks may differ. A primary can add this to the skew that voters allow.
const TOLERANCE: Duration = Duration::from_millis(500);

/// How many batches in a row must be out of time.
const BATCHES_MIN: u32 = 3;

/// How long late batches must keep arriving. After an outage, they arrive all at once.
const LATE_MIN: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_secs(10);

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
    /// The secret behind the probes' salts. Its signatures never leave this replica.
    signer: VoteSigner,
    run: Option<Run>,
    probe_path: Option<String>,
    /// The first salt of the last probes, and the moment at which they were made.
    probe: Option<(Salt, Moment)>,
    /// When they were made. A view change leaves this alone, because views may change all the time.
    probed_at: Option<Time>,
    /// Those probes, which may still wait to be ordered.
    last_probes: Vec<Arc<Request>>,
    is_probe_due: bool,
    finding: Option<Finding>,
}

impl ClockWatch {
    pub(crate) fn new(config: &Config, signer: VoteSigner) -> Self {
        Self {
            skew_max: config.limits.clock_skew_max,
            signer,
            probe_path: config.clock_probe_path.clone(),
            run: None,
            probe: None,
            probed_at: None,
            last_probes: Vec::new(),
            is_probe_due: false,
            finding: None,
        }
    }

    /// How far this clock is ahead of a quorum's, or behind it, if that is certainly too far.
    pub(crate) fn error_ms(&self) -> Option<i64> {
        self.finding.as_ref().map(|finding| finding.ahead_ms)
    }

    /// Forgets the probes, whose batch the new view may carry over.
    pub(crate) fn on_view_change(&mut self) {
        self.probe = None;
    }

    pub(crate) fn on_decided(&mut self, at: Moment, batch: &Batch) {
        if batch.time.distance(at.clock) <= self.skew_max {
            self.run = None;
            return self.end_finding();
        }
        let is_late = batch.time < at.clock;
        self.run.take_if(|run| run.is_late != is_late);
        let run = self.run.get_or_insert(Run { is_late, count: 0, since: at.now });
        run.count = run.count.saturating_add(1);
        let is_long = run.count >= BATCHES_MIN;
        let has_lasted = at.now.since(run.since) >= LATE_MIN;
        if !is_late {
            if is_long {
                self.conclude(at, batch.time);
            }
        } else if let Some((salt, made)) = self.probe
            && requests(batch).any(|request| request.salt == salt)
        {
            if has_no_allowance(batch) {
                // A time after the probes were made shows only that they waited for a batch.
                self.conclude(made, batch.time.min(made.clock));
            }
        } else {
            let has_paused = self.probed_at.is_none_or(|made| at.now.since(made) >= PROBE_PAUSE);
            self.is_probe_due = is_long && has_lasted && has_paused;
        }
    }

    fn conclude(&mut self, at: Moment, decided: UnixMillis) {
        let ahead_ms = difference(at.clock, decided);
        let is_certain = at.clock.distance(decided) > self.skew_max.saturating_add(TOLERANCE);
        self.finding = is_certain.then_some(Finding { ahead_ms, at });
    }

    /// Returns two requests to order, if they are due and neither of the last ones `is_waiting`.
    pub(crate) fn take_probes(
        &mut self,
        at: Moment,
        nonce: &Digest,
        is_waiting: impl Fn(&Request) -> bool,
    ) -> Option<[Arc<Request>; 2]> {
        let is_due = std::mem::take(&mut self.is_probe_due);
        if !is_due || self.last_probes.iter().any(|probe| is_waiting(probe)) {
            return None;
        }
        let path = self.probe_path.as_ref()?;
        let moment = [at.now.0.to_be_bytes(), at.clock.0.to_be_bytes()].concat();
        let secret = self.signer.sign(&[b"quorate-clock-probe/1", &nonce.0[..], &moment].concat());
        let hash = sha256(&secret.0);
        let salts = [Salt(*hash.0.first_chunk()?), Salt(*hash.0.last_chunk()?)];
        let probes = salts.map(|salt| Arc::new(Request { path: path.clone(), ..probe(salt) }));
        self.probe = Some((salts[0], at));
        self.probed_at = Some(at.now);
        self.last_probes = probes.to_vec();
        Some(probes)
    }

    /// Ends a finding that is old, or that a step of the clock has outdated.
    pub(crate) fn tick(&mut self, at: Moment) {
        let Some(Finding { ahead_ms, at: found }) = self.finding else { return };
        let age = at.now.since(found.now);
        let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        let step_ms = difference(at.clock, found.clock).saturating_sub(age_ms);
        let left = Duration::from_millis(ahead_ms.saturating_add(step_ms).unsigned_abs());
        if age >= FINDING_LIFETIME || left <= self.skew_max {
            self.end_finding();
        }
    }

    /// A clock that was wrong may soon be wrong again, so the next probes need no pause.
    fn end_finding(&mut self) {
        if self.finding.take().is_some() {
            self.probe = None;
            self.probed_at = None;
        }
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.finding.is_none() || self.run.is_some(), "a timely batch ends a finding");
    }
}

fn difference(one: UnixMillis, other: UnixMillis) -> i64 {
    one.0.wrapping_sub(other.0).cast_signed()
}

fn requests(batch: &Batch) -> impl Iterator<Item = &Request> {
    batch.items.iter().filter_map(|item| match item {
        Item::Request(asked) => Some(&*asked.request),
        _ => None,
    })
}

fn has_no_allowance(batch: &Batch) -> bool {
    let is_small = |request: &Request| transfer_time(request.bytes(), 0).is_zero();
    batch.items.len() > 1 && requests(batch).all(is_small)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{config, keyring};
    use quorate_types::{Asked, Index, ReplicaId};

    const START_MS: i64 = 1 << 40;

    struct Member {
        watch: ClockWatch,
        elapsed_ms: i64,
        error_ms: i64,
        /// Whether its probes are still waiting.
        is_full: bool,
    }

    impl Member {
        fn new(error_ms: i64) -> Self {
            Self::with_key_of(ReplicaId(0), error_ms)
        }

        fn with_key_of(replica: ReplicaId, error_ms: i64) -> Self {
            let signer = VoteSigner::Mac { keyring: keyring(), replica };
            Self {
                watch: ClockWatch::new(&config(), signer),
                elapsed_ms: 0,
                error_ms,
                is_full: false,
            }
        }

        fn moment(&self) -> Moment {
            let now = Time(0).plus(Duration::from_millis(self.elapsed_ms.cast_unsigned()));
            let clock = UnixMillis((START_MS + self.elapsed_ms + self.error_ms).cast_unsigned());
            Moment { now, clock }
        }

        /// A primary dates a batch `shift_ms` from the true time. It arrives after `delay_ms`.
        /// Returns the probes that follow.
        fn decide(&mut self, items: Vec<Item>, shift_ms: i64, delay_ms: i64) -> Vec<Item> {
            let time = UnixMillis((START_MS + self.elapsed_ms + shift_ms).cast_unsigned());
            self.elapsed_ms += delay_ms;
            self.watch.on_decided(self.moment(), &Batch { time, items });
            let probes =
                self.watch.take_probes(self.moment(), &Digest::ZERO, |_probe| self.is_full);
            let probes = probes.into_iter().flatten();
            probes.map(|request| Item::Request(Asked { request, since: Index(0) })).collect()
        }

        /// Decides ten batches, each with the previous one's probes. Returns the number of pairs.
        fn run(&mut self, shift_ms: i64, delay_ms: i64) -> usize {
            let mut next = Vec::new();
            let mut probes = 0;
            for _ in 0..10 {
                next = self.decide(next, shift_ms, delay_ms);
                probes += next.len() / 2;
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
    fn a_clock_that_goes_wrong_again_is_found_as_quickly() {
        let mut member = Member::new(0);
        for error_ms in [3_000, 0, 3_000] {
            member.error_ms = error_ms;
            member.run(0, 400);
            assert_eq!(member.error_after(0).unwrap_or(0), error_ms);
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
    fn a_batch_that_voters_may_have_let_be_older_is_no_evidence() {
        let large = Request { body: vec![0; 1 << 20].into(), ..probe(Salt([0; 16])) };
        let large = Item::Request(Asked { request: Arc::new(large), since: Index(0) });
        for case in ["alone", "large", "view change", "none of these"] {
            let mut member = Member::new(0);
            let mut probes = (0..3).map(|_| member.decide(Vec::new(), 0, 3_000)).last().unwrap();
            match case {
                "alone" => probes.truncate(1),
                "large" => probes.push(large.clone()),
                "view change" => member.watch.on_view_change(),
                _ => {}
            }
            member.decide(probes, -9_000, 0);
            assert_eq!(member.watch.error_ms().is_some(), case == "none of these", "{case}");
        }
    }

    #[test]
    fn a_primary_that_foresees_the_moment_of_the_probes_cannot_date_their_batch_in_advance() {
        let probes = |member: &mut Member| {
            (0..3).map(|_| member.decide(Vec::new(), 0, 3_000)).last().unwrap()
        };
        for (key, is_blamed) in [(0, true), (1, false)] {
            let foreseen = probes(&mut Member::with_key_of(ReplicaId(key), 0));
            let mut member = Member::new(0);
            probes(&mut member);
            member.decide(foreseen, -9_000, 0);
            assert_eq!(member.watch.error_ms().is_some(), is_blamed, "with the key of r{key}");
        }
    }

    #[test]
    fn probes_that_wait_long_for_their_batch_do_not_blame_the_clock() {
        let mut member = Member::new(0);
        let probes = (0..3).map(|_| member.decide(Vec::new(), 0, 3_000)).last().unwrap();
        assert_eq!(probes.len(), 2);
        member.elapsed_ms += 4_000;
        member.decide(probes, 0, 3_000);
        assert_eq!(member.watch.error_ms(), None);
    }

    #[test]
    fn probes_keep_their_pause_across_view_changes_and_wait_for_the_last_ones() {
        for (is_full, expected) in [(false, 3), (true, 1)] {
            let mut member = Member { is_full, ..Member::new(3_000) };
            let mut pairs = 0;
            for _second in 0..30 {
                pairs += member.decide(Vec::new(), 0, 1_000).len() / 2;
                member.watch.on_view_change();
            }
            assert_eq!(pairs, expected);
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
