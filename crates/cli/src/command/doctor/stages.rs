//! The checks of one choice of settings, from the cheapest to the dearest.

use super::{
    checkpoint,
    compare::{CallResult, compare},
    databases,
    instances::{Instance, Launcher},
    progress::{length, say},
    replay::Replay,
    report::Report,
    settings::{Observations, Settings},
    timing::TimingCheck,
};
use crate::{Console, Failure};
use quorate_replica::reads::is_eligible;
use quorate_types::Call;
use quorate_version::route;
use std::{path::PathBuf, time::Duration};

/// About how often the timing, and then the checkpoints, wait for a start.
const TIMING_STARTS: u32 = 2;
const CHECKPOINT_STARTS: u32 = 9;

const SLOW_RESTARTS: &str = "warning: the program finishes writes after its responses, so restarts \
    are slow: a replay must repeat the clients' pauses; let it finish each write before it \
    responds";

/// The last check that an attempt has finished. Only one without findings goes on.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Stage {
    Compared,
    Timed,
    Restarted,
}

/// What the checks found under one choice of settings.
pub(super) struct Attempt {
    /// Those settings, with the ports and the times that the program turned out to need.
    pub(super) settings: Settings,
    pub(super) stage: Stage,
    pub(super) report: Report,
    /// The responses of instance 0.
    pub(super) expected: Vec<CallResult>,
    /// Whether the answers survive checkpoints, if that was tested.
    pub(super) checkpoints: checkpoint::Verdict,
    pub(super) seen: Observations,
    /// Why equal responses to these requests show little.
    pub(super) untested: Option<String>,
    /// What else the user should know.
    pub(super) notes: Vec<String>,
    /// Why each further option is there.
    pub(super) reasons: Vec<String>,
    /// Whether those ports and times may remove findings.
    pub(super) has_changed: bool,
    /// The shorter of its first two starts.
    usual_start: Duration,
    /// The files by which instance 0 shows its databases.
    database_files: Vec<PathBuf>,
}

impl Attempt {
    pub(super) fn loses_data(&self) -> bool {
        matches!(&self.checkpoints, Some(Err(problem)) if problem.code == "answers-differ")
    }

    /// Returns a warning if the program has several workers, and may keep state in their memory.
    pub(super) fn workers_warning(&self) -> Option<String> {
        let workers = self.seen.workers;
        let may_keep_state = self.loses_data() || !self.report.is_clean();
        if workers < 2 || !may_keep_state {
            return None;
        }
        Some(format!(
            "the program has several worker processes, and seems to keep state in memory; each \
             instance picks its own worker, so writes would get lost; run one worker instead \
             of {workers}, or keep that state in files"
        ))
    }
}

pub(super) struct Stages<'a> {
    pub(super) replay: &'a Replay,
    pub(super) launcher: &'a Launcher,
    pub(super) calls: Vec<Call>,
    /// The length of the pause and of the delayed start.
    pub(super) pause: Duration,
    pub(super) console: &'a Console,
}

impl Stages<'_> {
    /// Sends the calls to two instances. Only the first attempt reports its progress.
    pub(super) async fn compare(
        &self,
        mut settings: Settings,
        is_first: bool,
    ) -> Result<Attempt, Failure> {
        let mut first = self.launcher.first_instance(&mut settings, self.console).await?;
        if is_first && settings.spec().is_some() {
            let start = length(first.start_time());
            say(self.console, format!("[1/4] comparing two instances; a start takes {start}"));
        }
        let expected = first.send_all(&self.calls).await;
        if let Err(failure) = first.check_plain().await {
            first.stop().await;
            return Err(failure);
        }
        let mut second = self.launcher.instance(&settings, 1).await?;
        let ports = [first.port, second.port];
        let results = match is_first {
            true => self.send_and_tell(&mut second, &expected, ports).await,
            false => second.send_all(&self.calls).await,
        };
        let home = first.home();
        let (seen, seen_second) = (first.stop().await, second.stop().await);
        let has_changed = settings.fit(&seen) | settings.fit(&seen_second);
        let mut report = self.report_on([&expected, &results], ports);
        if report.is_clean() && settings.spec().is_some_and(|spec| !spec.read_routes.is_empty()) {
            let results = self.without_reads(&settings, &expected).await?;
            report = self.report_on([&expected, &results], ports).blaming_reads();
        }
        Ok(Attempt {
            report: report.under(&settings),
            settings,
            stage: Stage::Compared,
            expected,
            checkpoints: None,
            untested: None,
            notes: Vec::new(),
            reasons: Vec::new(),
            has_changed,
            usual_start: seen.start.min(seen_second.start),
            seen,
            database_files: home.as_deref().map(databases::find_marks).unwrap_or_default(),
        })
    }

    /// Sends the calls to instance 1 alone, and returns whether it still agrees.
    pub(super) async fn compare_again(&self, attempt: &Attempt) -> Result<bool, Failure> {
        let mut instance = self.launcher.instance(&attempt.settings, 1).await?;
        let results = instance.send_all(&self.calls).await;
        instance.stop().await;
        Ok(self.report_on([&attempt.expected, &results], [0; 2]).is_clean())
    }

    /// Checks a pause and a slow start, unless that is done, skipped or pointless.
    pub(super) async fn time(&self, attempt: &mut Attempt) -> Result<(), Failure> {
        let is_due = attempt.stage == Stage::Compared && attempt.report.is_clean();
        if is_due && attempt.settings.spec().is_some() && !self.pause.is_zero() {
            let starts = (TIMING_STARTS + CHECKPOINT_STARTS) * attempt.seen.start;
            let text = format!("[2/4] a slow start and a pause of {} s", self.pause.as_secs());
            self.announce(&text, 2 * self.pause + starts);
            attempt.report = self.time_again(attempt).await?;
            attempt.stage = Stage::Timed;
        }
        Ok(())
    }

    pub(super) async fn time_again(&self, attempt: &Attempt) -> Result<Report, Failure> {
        let timing = TimingCheck::new(self.replay, &self.calls, self.pause);
        let report = timing.run(self.launcher, &attempt.settings, attempt.usual_start).await?;
        Ok(report.under(&attempt.settings))
    }

    /// Checks a replay without the clients' pauses, and checkpoints.
    pub(super) async fn restart(&self, attempt: &mut Attempt) -> Result<(), Failure> {
        let Attempt { settings, expected, notes, seen, database_files, .. } = attempt;
        if settings.spec().is_none() || !attempt.report.is_clean() {
            return Ok(());
        }
        let (launcher, calls) = (self.launcher, &self.calls);
        if checkpoint::is_meaningful(calls) {
            self.announce("[3/4] a replay without pauses", CHECKPOINT_STARTS * seen.start);
            let timing = TimingCheck::new(self.replay, calls, self.pause);
            if !timing.avoid_pacing(launcher, settings, expected).await? {
                notes.push(SLOW_RESTARTS.to_owned());
            }
        }
        self.announce("[4/4] checkpoints", (CHECKPOINT_STARTS - 1) * seen.start);
        let check = checkpoint::Check { launcher, calls, plain: expected };
        attempt.checkpoints = check.run(settings, database_files, notes).await;
        attempt.stage = Stage::Restarted;
        Ok(())
    }

    fn announce(&self, stage: &str, left: Duration) {
        let minutes = left.as_secs().div_ceil(60).max(1);
        say(self.console, format!("{stage}; about {minutes} min to go"));
    }

    fn report_on(&self, results: [&[CallResult]; 2], ports: [u16; 2]) -> Report {
        Report::new(&self.replay.requests, &self.replay.schedule(), results, ports)
    }

    /// Names the first difference as soon as it shows.
    async fn send_and_tell(
        &self,
        instance: &mut Instance,
        expected: &[CallResult],
        ports: [u16; 2],
    ) -> Vec<CallResult> {
        let mut has_told = false;
        let tell = |at: usize, result: &CallResult| {
            if !has_told && let Some(difference) = compare(&expected[at], result, ports).first() {
                let (request, location) = (&self.calls[at].request, &difference.location);
                let place = format!("{} {}: {location}", request.method, request.path);
                say(self.console, format!("the first difference is in {place}"));
                has_told = true;
            }
        };
        instance.send_each(&self.calls, tell).await
    }

    /// Returns the results of an instance that gets no request to a read route.
    async fn without_reads(
        &self,
        settings: &Settings,
        expected: &[CallResult],
    ) -> Result<Vec<CallResult>, Failure> {
        let mut instance = self.launcher.instance(settings, 1).await?;
        let mut results = expected.to_vec();
        for (call, result) in self.calls.iter().zip(&mut results) {
            let has_route = settings
                .spec()
                .is_some_and(|it| route::is_read_path(&it.read_routes, &call.request.path));
            if !(has_route && is_eligible(&call.request)) {
                *result = instance.send(call).await;
            }
        }
        instance.stop().await;
        Ok(results)
    }
}
