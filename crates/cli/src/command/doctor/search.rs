//! Compares instances, and adds settings until all responses are equal or none helps.

use super::{
    checkpoint,
    compare::CallResult,
    instances::{Launcher, Service},
    replay::Replay,
    report::Report,
    settings::{Observations, Settings},
    timing::TimingCheck,
};
use crate::{Console, Failure};
use quorate_host::{program::Mechanism, route};
use quorate_replica::{instance::is_read_only, reads::is_eligible};
use quorate_types::Call;
use std::{collections::BTreeSet, time::Duration};

/// How often the check is repeated with further settings.
const ATTEMPTS_MAX: usize = 10;

/// How often a guess that removed all findings has to do so again.
const CONFIRMATIONS: usize = 2;

/// The interval that the command gets if the program survives checkpoints. It also bounds the
/// replay after a request that crashes the program.
const CHECKPOINT_ENTRIES: u64 = 10_000;

/// About how often the checks after the first comparison start the program.
const FURTHER_STARTS: u32 = 10;

const SLOW_RESTARTS: &str = "warning: the program finishes writes after its responses, so restarts \
    are slow: a replay must repeat the clients' pauses; let it finish each write before it \
    responds";

/// A setting that no finding calls for. It stays only if it helps.
#[derive(Clone, Copy)]
enum Guess {
    /// Some programs listen before they are ready.
    StartWait,
    /// Some programs go on working after a response.
    Settle,
    /// Some programs expire values, or save them, from a timer.
    Timers,
    /// Generators may mix addresses into their seeds. This eases exploits, so it comes last.
    FixedAddresses,
}

/// What the checks found under one choice of settings.
pub(super) struct Attempt {
    /// Those settings, with the ports and the times that the program turned out to need.
    pub(super) settings: Settings,
    pub(super) report: Report,
    /// Whether the answers survive checkpoints, if that was tested.
    pub(super) checkpoints: checkpoint::Verdict,
    pub(super) seen: Observations,
    /// Why equal responses to these requests show little.
    pub(super) untested: Option<String>,
    /// What else the user should know.
    pub(super) notes: Vec<String>,
    /// Whether those ports and times may remove findings.
    has_changed: bool,
    /// Whether it got as far as the pause and the slow start.
    has_paused: bool,
}

impl Attempt {
    /// Whether it has got further than another attempt, or has fewer findings at the same check.
    fn is_better_than(&self, other: &Self) -> bool {
        let has_got_further = self.has_paused && !other.has_paused;
        let has_fewer = self.has_paused == other.has_paused && self.report.has_fewer(&other.report);
        self.report.is_clean() || has_got_further || has_fewer
    }

    fn loses_data(&self) -> bool {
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

pub(super) struct Search<'a> {
    pub(super) replay: &'a Replay,
    /// The length of the pause and of the delayed start.
    pub(super) pause: Duration,
    pub(super) console: &'a Console,
}

impl Search<'_> {
    /// Returns the first attempt, and the best later one.
    pub(super) async fn run(
        &self,
        settings: Settings,
    ) -> Result<(Attempt, Option<Attempt>), Failure> {
        let first = self.attempt(settings).await?;
        let mut best = None;
        let mut guesses =
            vec![Guess::StartWait, Guess::Settle, Guess::Timers, Guess::FixedAddresses];
        for _ in 0..ATTEMPTS_MAX {
            let last = best.as_ref().unwrap_or(&first);
            let Some((settings, guess)) = last.next_settings(&mut guesses) else { break };
            self.progress(&format!("trying {}", settings.options().unwrap_or_default()));
            match self.attempt(settings).await {
                Ok(next) if guess.is_some() && !next.is_better_than(last) => {}
                Ok(next) if guess.is_some() && self.was_luck(&next, last).await? => {}
                Ok(next) => best = Some(next),
                Err(failure) => {
                    self.console.warning(
                        &failure.code,
                        &format!("with further settings, {}", failure.message),
                    );
                    break;
                }
            }
        }
        let saved = self.save_with_timers(best.as_ref().unwrap_or(&first)).await;
        Ok((first, saved.or(best)))
    }

    /// Returns an attempt with `timers`, if only they keep a checkpoint from losing data.
    async fn save_with_timers(&self, last: &Attempt) -> Option<Attempt> {
        let mut settings = last.settings.clone();
        if !last.loses_data() || !settings.add_mechanisms(&[Mechanism::Timers].into()) {
            return None;
        }
        self.progress(&format!("trying {}", settings.options().unwrap_or_default()));
        let is_safe = |attempt: &Attempt| matches!(attempt.checkpoints, Some(Ok(())));
        // Most such programs keep their state in memory, which a short attempt shows.
        let short = Search { pause: Duration::ZERO, ..*self };
        let attempt = short.attempt(settings.clone()).await.ok().filter(is_safe)?;
        if self.pause.is_zero() {
            return Some(attempt);
        }
        self.attempt(settings).await.ok().filter(is_safe)
    }

    /// Whether an attempt without findings may only have won a race in the check that `failed`.
    async fn was_luck(&self, attempt: &Attempt, failed: &Attempt) -> Result<bool, Failure> {
        let pause = if failed.has_paused { self.pause } else { Duration::ZERO };
        let again = Search { pause, ..*self };
        for _ in (0..CONFIRMATIONS).filter(|_| attempt.report.is_clean()) {
            if !again.attempt(attempt.settings.clone()).await?.report.is_clean() {
                self.console.warning(
                    "answers-differ",
                    "only some runs differ, so threads or processes race",
                );
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn progress(&self, text: &str) {
        if !self.console.is_json() {
            self.console.note(text);
        }
    }

    async fn attempt(&self, mut settings: Settings) -> Result<Attempt, Failure> {
        let (replay, launcher) = (self.replay, Launcher::new(self.replay.recording.as_ref())?);
        let calls = replay.calls(launcher.start_time());
        self.progress("checking two instances, one after the other");
        let mut first = launcher.instance(&settings, 0).await?;
        let expected = first.send_all(&calls).await;
        if let Err(failure) = first.check_plain().await {
            first.stop().await;
            return Err(failure);
        }
        let mut second = launcher.instance(&settings, 1).await?;
        let results = second.send_all(&calls).await;
        let ports = [first.port, second.port];
        let (seen, seen_second) = (first.stop().await, second.stop().await);
        let has_changed = settings.fit(&seen) | settings.fit(&seen_second);
        let report_on = |results: &[CallResult]| {
            Report::new(&replay.requests, &replay.schedule(), [&expected, results], ports)
        };
        let (mut report, mut checkpoints, mut notes) = (report_on(&results), None, Vec::new());
        let mut has_paused = false;
        if let Some(spec) = settings.spec() {
            if report.is_clean() && !spec.read_routes.is_empty() {
                report = report_on(&without_reads(&launcher, &settings, &calls, &expected).await?)
                    .blaming_reads();
            }
            let (timing, seconds) =
                (TimingCheck::new(replay, &calls, self.pause), self.pause.as_secs());
            if report.is_clean() && seconds > 0 {
                has_paused = true;
                let minutes = (2 * self.pause + FURTHER_STARTS * seen.start).as_secs().div_ceil(60);
                self.progress(&format!(
                    "checking a slow start and a pause of {seconds} s; about {minutes} min are left"
                ));
                report =
                    timing.run(&launcher, &settings, seen.start.min(seen_second.start)).await?;
            }
            if report.is_clean() {
                self.progress("checking replays and checkpoints");
                if checkpoint::is_meaningful(&calls)
                    && !timing.avoid_pacing(&launcher, &mut settings, &expected).await?
                {
                    notes.push(SLOW_RESTARTS.to_owned());
                }
                checkpoints =
                    checkpoint::check(&launcher, &mut settings, &calls, &expected, &mut notes)
                        .await;
                notes.extend(unchecked_timers(&settings, seconds));
            }
        }
        notes.extend(settings.drop_version_headers(&expected));
        notes.extend(super::file_routes::notes(&settings, &calls, &expected));
        notes.extend(header_notes(&expected));
        let untested = untested(&calls, &expected);
        match checkpoints {
            Some(Err(_)) => propose_checkpoints(&mut settings, false),
            Some(Ok(())) if untested.is_none() => propose_checkpoints(&mut settings, true),
            _ => {}
        }
        Ok(Attempt {
            settings,
            report,
            checkpoints,
            seen,
            untested,
            notes,
            has_changed,
            has_paused,
        })
    }
}

fn header_notes(results: &[CallResult]) -> std::collections::BTreeSet<String> {
    let warnings = results.iter().flatten().flat_map(quorate_host::header_warnings);
    warnings.map(|text| format!("warning: {text} (header-not-ascii)")).collect()
}

fn unchecked_timers(settings: &Settings, seconds: u64) -> Option<String> {
    if settings.spec()?.rules().has(Mechanism::Timers) {
        return None;
    }
    let longer = if seconds > 0 { format!(" of more than {seconds} s") } else { String::new() };
    Some(format!("timers{longer} were not checked; see --pause"))
}

/// Switches checkpoints on or off. An interval that the user chose stays, if they are safe.
fn propose_checkpoints(settings: &mut Settings, are_safe: bool) {
    if let Service::Managed(spec) = &mut settings.service {
        let interval = spec.checkpoint_entries.unwrap_or(CHECKPOINT_ENTRIES);
        spec.checkpoint_entries = are_safe.then_some(interval);
        if !are_safe {
            spec.dump_entries = None;
        }
    }
}

/// Equal errors count as equal responses, so this says whether all requests or all writes failed.
fn untested(calls: &[Call], results: &[CallResult]) -> Option<String> {
    let has_writes = calls.iter().any(|it| !is_read_only(&it.request));
    let mut statuses = BTreeSet::new();
    for (call, result) in calls.iter().zip(results) {
        if !has_writes || !is_read_only(&call.request) {
            statuses.extend(result.as_ref().ok().map(|it| it.status));
        }
    }
    statuses.first().filter(|lowest| **lowest >= 400)?;
    let kind = if has_writes { "write" } else { "request" };
    let statuses = Vec::from_iter(statuses.iter().map(u16::to_string)).join(" or ");
    Some(format!("every {kind} failed with {statuses}, so the check covers only errors"))
}

/// Returns the results of an instance that gets no request to a read route.
async fn without_reads(
    launcher: &Launcher,
    settings: &Settings,
    calls: &[Call],
    expected: &[CallResult],
) -> Result<Vec<CallResult>, Failure> {
    let (mut instance, mut results) = (launcher.instance(settings, 1).await?, expected.to_vec());
    for (call, result) in calls.iter().zip(&mut results) {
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

impl Attempt {
    /// Returns the settings to try next, if any may remove findings. A guess is made only once.
    fn next_settings(&self, guesses: &mut Vec<Guess>) -> Option<(Settings, Option<Guess>)> {
        let (mut next, report) = (self.settings.clone(), &self.report);
        let (Service::Managed(spec), false) = (&mut next.service, report.is_clean()) else {
            return None;
        };
        let is_amended = report.amend(spec, &mut next.rules);
        let has_runtime = report.has_unexplained() && next.add_mechanisms(&self.seen.runtimes);
        if self.has_changed || is_amended || has_runtime {
            return Some((next, None));
        }
        let made = guesses.iter().position(|guess| match guess {
            Guess::StartWait => report.may_be_early() && next.add_start_wait(&self.seen),
            Guess::Settle => {
                report.may_race_with_requests() && next.add_mechanisms(&[Mechanism::Settle].into())
            }
            Guess::Timers => {
                report.may_depend_on_timers() && next.add_mechanisms(&[Mechanism::Timers].into())
            }
            Guess::FixedAddresses => {
                report.may_depend_on_addresses()
                    && next.add_mechanisms(&[Mechanism::FixedAddresses].into())
            }
        })?;
        Some((next, Some(guesses.remove(made))))
    }
}
