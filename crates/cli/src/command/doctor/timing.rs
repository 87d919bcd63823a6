//! Checks that a replay gives the same responses, although it leaves out the clients' pauses, and
//! may start more slowly.
//!
//! The requests are sent, and after a pause again in reverse, with the reads first. So whatever
//! checks an expiry comes before the request that would renew it.

use super::{
    cause::Cause,
    checkpoint::pause_before,
    compare::{CallResult, compare},
    instances::{Instance, Launcher},
    replay::{self, Replay},
    report::Report,
    settings::Settings,
};
use crate::Failure;
use quorate_host::rehearsal::is_write;
use quorate_types::{Call, UnixMillis};
use quorate_version::Mechanism;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until};

/// How many of the last requests are repeated.
const REPEATED_MAX: usize = 200;

pub(super) struct TimingCheck<'a> {
    replay: &'a Replay,
    /// The calls of the plain comparison, and how many of them come before the pause.
    plain: &'a [Call],
    before: usize,
    pause: Duration,
    after: Vec<Call>,
    /// The position among the requests for each call.
    schedule: Vec<usize>,
}

impl<'a> TimingCheck<'a> {
    pub(super) fn new(replay: &'a Replay, plain: &'a [Call], pause: Duration) -> Self {
        // A last write may use up what would have expired, as a logout does.
        let before =
            plain.len() - usize::from(matches!(plain, [.., _, last] if is_write(&last.request)));
        let mut repeated: Vec<_> = (0..replay.requests.len()).rev().take(REPEATED_MAX).collect();
        repeated.sort_by_key(|at| is_write(&replay.requests[*at]));
        let resumed =
            plain.last().map_or(0, |it| it.time.0).saturating_add(1_000 * pause.as_secs());
        let call = |(number, at): (u64, &usize)| {
            let time = UnixMillis(resumed.saturating_add(number));
            replay::call(before as u64 + number, time, Arc::clone(&replay.requests[*at]))
        };
        let after = (1..).zip(&repeated).map(call).collect();
        let schedule = [&replay.schedule()[..before], &repeated].concat();
        Self { replay, plain, before, pause, after, schedule }
    }

    /// Compares a replay with an instance that pauses, and with one that starts slowly.
    pub(super) async fn run(
        &self,
        launcher: &Launcher,
        settings: &Settings,
        usual_start: Duration,
    ) -> Result<Report, Failure> {
        let replayed = self.send_quickly(launcher.instance(settings, 0).await?).await;
        let delay = self.pause.min(settings.start_timeout().saturating_sub(usual_start));
        let (paused, slow) = tokio::try_join!(
            async {
                Ok::<_, Failure>(self.send_with_pauses(launcher.instance(settings, 0).await?).await)
            },
            async {
                Ok(self
                    .send_quickly(launcher.slow_instance(settings, 1, usual_start, delay).await?)
                    .await)
            },
        )?;
        let report_on = |results: &[CallResult]| {
            Report::new(&self.replay.requests, &self.schedule, [&replayed, results], [0; 2])
        };
        let (paused, slow) = (report_on(&paused), report_on(&slow));
        Ok(match (paused.is_clean(), slow.is_clean()) {
            (true, _) => slow.blaming(Cause::SlowStart),
            (false, true) => paused.blaming(Cause::Pause),
            (false, false) => paused.blaming(Cause::Timing),
        })
    }

    /// Adds `settle` if that lets a replay do without the clients' pauses. Returns whether it can.
    pub(super) async fn avoid_pacing(
        &self,
        launcher: &Launcher,
        settings: &mut Settings,
        expected: &[CallResult],
    ) -> Result<bool, Failure> {
        if !self.needs_pacing(launcher, settings, expected).await? {
            return Ok(true);
        }
        let mut settling = settings.clone();
        if !settling.add_mechanisms(&[Mechanism::Settle].into())
            || self.needs_pacing(launcher, &settling, expected).await?
        {
            return Ok(false);
        }
        *settings = settling;
        Ok(true)
    }

    /// Whether the responses are only equal with the recorded pauses after writes.
    async fn needs_pacing(
        &self,
        launcher: &Launcher,
        settings: &Settings,
        expected: &[CallResult],
    ) -> Result<bool, Failure> {
        let (mut instance, mut differs) = (launcher.instance(settings, 0).await?, false);
        for (call, expected) in self.plain.iter().zip(expected) {
            differs |= !compare(expected, &instance.send(call).await, [0; 2]).is_empty();
        }
        instance.stop().await;
        Ok(differs)
    }

    async fn send_quickly(&self, mut instance: Instance) -> Vec<CallResult> {
        let mut results = instance.send_all(&self.plain[..self.before]).await;
        if self.before < self.plain.len() {
            pause_before(self.plain, self.before).await;
        }
        results.extend(instance.send_all(&self.after).await);
        instance.stop().await;
        results
    }

    /// Also keeps the recorded pauses, until those add up to one and a half of its own.
    async fn send_with_pauses(&self, mut instance: Instance) -> Vec<CallResult> {
        // A program may listen before it is ready, which only a replay would notice.
        sleep(self.pause / 10).await;
        let mut results = Vec::new();
        let mut left = 3 * self.pause / 2;
        let mut sent = Instant::now();
        for (at, call) in self.plain[..self.before].iter().enumerate() {
            let recorded =
                call.time.distance(self.plain[at.saturating_sub(1)].time).min(self.pause).min(left);
            left -= recorded;
            tokio::join!(sleep_until(sent + recorded), pause_before(self.plain, at));
            sent = Instant::now();
            results.push(instance.send(call).await);
        }
        sleep(self.pause).await;
        results.extend(instance.send_all(&self.after).await);
        instance.stop().await;
        results
    }
}
