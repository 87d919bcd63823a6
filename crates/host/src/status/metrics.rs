//! Publishes the instance's state for status pages and metrics.

use super::{
    dump_status::DumpStatus,
    failed_calls::FailedCalls,
    findings::ReplayFindings,
    first_instance::FirstInstance,
    full_slots::WithheldEntries,
    outvoted::Outvoted,
    progress::ReplayProgress,
    state_loss::{REPLAY_DIFFERS, StateLoss},
    timer_status::TimerStatus,
    vote_status::VoteStatus,
};
use crate::{
    CheckpointStatus, DiskMargin, SwitchTime,
    program::{Health, InstanceAddress},
};
use quorate_gateway::{Audience, DifferenceStatus, Problem, ProgramWarning, codes};
use quorate_replica::{answers::is_unanswered, instance::FIRST_INDEX};
use quorate_store::states::StrandedFiles;
use quorate_system::{
    locked,
    metrics::{Counter, Exposition},
};
use quorate_types::{Digest, Index, Refusal, Response, Slot};
use std::{
    path::PathBuf,
    sync::{Mutex, atomic::Ordering},
    time::{Duration, Instant},
};

/// A longer replay deserves a warning.
const REPLAY_TIME_MAX: Duration = Duration::from_secs(60);

/// The state of an instance. The crate's documentation describes each state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum InstanceState {
    /// The instance has executed every request before `next`.
    InStep {
        /// The next position to execute.
        next: Index,
    },
    /// The host is restoring the instance.
    Restoring {
        /// The next position to execute.
        next: Index,
    },
    /// The instance's replay differs from the log, and the host waits for operators.
    Stopped,
    /// The instance's state is unknown, and the host cannot restore it.
    Fenced,
}

impl Default for InstanceState {
    fn default() -> Self {
        Self::InStep { next: FIRST_INDEX }
    }
}

impl InstanceState {
    /// Returns the name that status pages show.
    pub fn name(self) -> &'static str {
        match self {
            Self::InStep { .. } => "in-step",
            Self::Restoring { .. } => "restoring",
            Self::Stopped => "stopped",
            Self::Fenced => "fenced",
        }
    }
}

/// The reason why an instance is out of step.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InstanceProblem {
    /// A stable code that `quorate explain` knows.
    pub code: &'static str,
    /// A description for operators. It may quote the command line and the program's output.
    pub reason: String,
}

/// The status and the counters that the host publishes to other threads.
#[derive(Debug, Default)]
pub struct InstanceMetrics {
    published: Mutex<Published>,
    pub(super) withheld: WithheldEntries,
    /// What the read instance follows.
    pub(crate) first: FirstInstance,
    /// The free space that the program's disk must have.
    pub disk: DiskMargin,
    /// The last checkpoint or deployment.
    pub switch: SwitchTime,
    /// How its states compare with those of other replicas.
    pub checkpoints: CheckpointStatus,
    /// Why a checkpoint does not come.
    pub votes: VoteStatus,
    /// The dumps that have failed.
    pub dumps: DumpStatus,
    /// Whether its timers need a tick.
    pub timers: TimerStatus,
    /// How it has last differed from the agreed answers.
    pub outvoted: Outvoted,
    /// The number of requests that were sent to the instance.
    pub calls: Counter,
    /// The number of those requests that got no answer.
    pub failures: Counter,
    /// The number of those that were answered only after the plain timeout.
    pub(crate) slow_calls: Counter,
    /// The number of mails that were added to the spool.
    pub mails: Counter,
}

#[derive(Debug, Default)]
struct Published {
    state: InstanceState,
    problem: Option<InstanceProblem>,
    /// Whether that problem keeps the program from getting as far as a request.
    prevents_serving: bool,
    /// The version whose lack is that problem.
    missing_version: Option<Digest>,
    /// A version that is being fetched, and what operators are told about that.
    fetch: Option<(Digest, String)>,
    /// Whether the program has got a call since it started.
    was_called: bool,
    /// What its image could not see at its last start.
    stranded: StrandedFiles,
    health: Health,
    /// The largest of the files that served last, with its bytes, while the disk is full.
    largest: Option<(u64, PathBuf)>,
    /// How the instance's replay differs from the log.
    findings: Option<ReplayFindings>,
    /// The entry whose request the replay needs and the log lacks.
    missing_entry: Option<Index>,
    /// The URL of the program, if this replica runs it.
    address: Option<String>,
    /// The version of that program.
    version: Option<Digest>,
    /// The last slot in which a read timed out without harm to the instance.
    late_slot: Option<Slot>,
    progress: Option<ReplayProgress>,
    /// The time that the calls since the start point took, and that a restore would take again.
    /// It leaves out the time of `timers`.
    replay_time: Duration,
}

impl InstanceMetrics {
    pub(crate) fn with_margin(disk: DiskMargin) -> Self {
        Self { disk, ..Self::default() }
    }

    /// Returns the instance's state.
    pub fn state(&self) -> InstanceState {
        locked(&self.published).state
    }

    /// Returns why the instance is out of step, if it is.
    pub fn problem(&self) -> Option<InstanceProblem> {
        let problem = locked(&self.published).problem.clone();
        // Findings have more detail than the failed attempt, and an acceptance clears them.
        problem.filter(|it| it.code != REPLAY_DIFFERS).or_else(|| {
            self.findings()
                .map(|it| InstanceProblem { code: REPLAY_DIFFERS, reason: it.to_string() })
        })
    }

    /// Returns the version that the instance has last found missing, while that is its problem.
    pub fn missing_version(&self) -> Option<Digest> {
        let published = locked(&self.published);
        published.problem.as_ref().and(published.missing_version)
    }

    /// Publishes how the fetch of a version goes.
    pub fn publish_fetch(&self, fetch: Option<(Digest, String)>) {
        locked(&self.published).fetch = fetch;
    }

    /// Returns that, if it is about the missing version. It replaces the problem's reason.
    pub fn fetch_report(&self) -> Option<String> {
        let (version, report) = locked(&self.published).fetch.clone()?;
        (self.missing_version() == Some(version)).then_some(report)
    }

    /// Returns whether the program will not serve without help, as far as that is known. One that
    /// is starting or replaying still may.
    pub fn is_broken(&self) -> bool {
        let published = locked(&self.published);
        published.findings.is_some() || published.problem.is_some() && published.prevents_serving
    }

    /// Returns the first entry after the program's last switch, and the version since then.
    pub fn last_start(&self) -> Option<(Index, Digest)> {
        self.first.state.borrow().0.as_ref().map(|start| (start.point.next, start.point.version))
    }

    /// Returns the clients' requests at which the program has failed since its last switch.
    pub fn failed_calls(&self) -> FailedCalls {
        *locked(&self.first.failed_calls)
    }

    /// Returns whether the program has got a call since it started.
    pub fn was_called(&self) -> bool {
        locked(&self.published).was_called
    }

    pub(crate) fn publish_called(&self, was_called: bool) {
        locked(&self.published).was_called = was_called;
    }

    /// Returns how the replay differs from the log, until that is accepted or a replay matches.
    pub(crate) fn findings(&self) -> Option<ReplayFindings> {
        locked(&self.published).findings.clone()
    }

    /// Returns the entry that the replay cannot get past. A later checkpoint would replace it.
    pub fn blocked_at(&self) -> Option<Index> {
        let differing = self.findings().filter(ReplayFindings::persists).map(|it| it.first.entry);
        differing.max(locked(&self.published).missing_entry)
    }

    pub(crate) fn publish_missing(&self, entry: Index) {
        locked(&self.published).missing_entry = Some(entry);
    }

    pub(crate) fn has_findings(&self) -> bool {
        locked(&self.published).findings.is_some()
    }

    /// Publishes findings. They replace the reason for which the replay began.
    pub(crate) fn publish_findings(&self, findings: Option<ReplayFindings>) {
        let mut published = locked(&self.published);
        if findings.is_some() {
            published.problem = None;
        }
        published.findings = findings;
    }

    /// Returns the last slot that was full, or in which a read timed out and the instance stayed in
    /// step. The requests were at fault then, not the instance.
    pub fn late_slot(&self) -> Option<Slot> {
        locked(&self.published).late_slot
    }

    pub(crate) fn publish_late(&self, slot: Slot) {
        locked(&self.published).late_slot = Some(slot);
    }

    /// Returns whether the read instance takes reads.
    pub fn takes_reads(&self) -> bool {
        self.first.takes_reads.load(Ordering::Relaxed)
    }

    /// Returns the URL of the program that this replica runs, once it listens.
    pub fn address(&self) -> Option<String> {
        locked(&self.published).address.clone()
    }

    pub(crate) fn publish_address(&self, address: &InstanceAddress) {
        locked(&self.published).address = Some(address.to_string());
    }

    /// Returns the version of the program that this replica runs or is about to run.
    pub fn version(&self) -> Option<Digest> {
        locked(&self.published).version
    }

    /// Publishes which version is to run. A change clears the problem of the previous version.
    pub(crate) fn publish_version(&self, version: Option<Digest>) {
        let mut published = locked(&self.published);
        if published.version != version {
            published.problem = None;
        }
        published.version = version;
    }

    /// Publishes why the instance is out of step. With `is_final`, an earlier reason stays, because
    /// later ones only follow from it.
    pub(crate) fn publish_problem(&self, loss: &StateLoss, is_final: bool) {
        let mut published = locked(&self.published);
        if !is_final || published.problem.is_none() {
            published.problem = Some(loss.problem());
            published.prevents_serving = loss.prevents_serving();
            published.missing_version = match loss {
                StateLoss::MissingVersion(version) => Some(*version),
                _ => None,
            };
        }
    }

    /// Publishes the instance's state. Returns whether the name of the state changed.
    pub(crate) fn publish_state(&self, state: InstanceState) -> bool {
        let mut published = locked(&self.published);
        let changed = published.state.name() != state.name();
        published.state = state;
        published.progress.take_if(|_| changed);
        if matches!(state, InstanceState::InStep { .. }) {
            published.problem = None;
        }
        changed
    }

    /// Publishes how far a replay has come.
    pub(crate) fn publish_replay(&self, next: Index, end: Index) {
        self.publish_state(InstanceState::Restoring { next });
        let progress = &mut locked(&self.published).progress;
        let now = Instant::now();
        progress.get_or_insert_with(|| ReplayProgress::new(next, now)).advance(next, end, now);
    }

    pub(crate) fn add_replay_time(&self, call: Duration) {
        locked(&self.published).replay_time += call;
    }

    pub(crate) fn reset_replay_time(&self) {
        locked(&self.published).replay_time = Duration::ZERO;
    }

    /// Returns a warning if a restart of the program would take long.
    pub fn replay_warning(&self) -> Option<ProgramWarning> {
        let reason = "a restart or a crashing request costs a replay of over a minute; if all \
                      state is in files, set a lower interval with `deploy --checkpoint-entries`";
        let is_long = locked(&self.published).replay_time > REPLAY_TIME_MAX;
        is_long
            .then(|| ProgramWarning { code: "replay-long".to_owned(), reason: reason.to_owned() })
    }

    pub(crate) fn publish_health(&self, health: Health) {
        locked(&self.published).health = health;
    }

    /// Returns what keeps a program that runs from doing its job.
    pub fn program_problems(&self, audience: Audience) -> Vec<Problem> {
        let mut problems = locked(&self.published).health.problems(audience);
        problems.extend(self.largest_file_problem(audience));
        problems.extend(self.failed_calls().problem());
        problems
    }

    pub(crate) fn publish_largest(&self, largest: Option<(u64, PathBuf)>) {
        locked(&self.published).largest = largest;
    }

    fn largest_file_problem(&self, audience: Audience) -> Option<Problem> {
        let (bytes, path) = locked(&self.published).largest.clone()?;
        let reason = format!(
            "the disk is full, and the largest of the failed instance's files is {path:?}, with {} \
             MiB; enlarge the disk, or delete that file if it holds no answered write",
            bytes >> 20
        );
        // A file's name may be a user's.
        let is_shown = audience == Audience::Operators && self.disk.check_before().is_err();
        is_shown.then(|| Problem { code: "disk-full".to_owned(), reason, fails_check: true })
    }

    pub(crate) fn publish_stranded(&self, stranded: StrandedFiles) {
        locked(&self.published).stranded = stranded;
    }

    /// Returns a warning if the program runs an image, and has files outside its volumes.
    pub fn stranded_warning(&self, audience: Audience) -> Option<ProgramWarning> {
        locked(&self.published).stranded.warning(audience)
    }

    /// Returns about how long the current replay will still take.
    pub fn replay_time_left(&self) -> Option<Duration> {
        locked(&self.published).progress.as_ref()?.time_left()
    }

    /// Returns how the instance's replay differs from the log, if it does.
    pub fn difference(&self) -> Option<DifferenceStatus> {
        self.findings().map(|findings| findings.status())
    }

    /// Returns the refusal that replaces a proven `copies-silent` while the instance's replay
    /// differs. The chain's rules fix the proven text, so that text cannot name the cause.
    pub fn explain_unanswered(&self, response: &Response) -> Option<Refusal> {
        let findings = is_unanswered(response).then(|| self.findings())??;
        let detail = format!(
            "too few instances answered, and the request counts as not executed \
             (copies-silent). At this replica: {findings}"
        );
        Some(Refusal::new(502, REPLAY_DIFFERS, detail.replace('\n', " ")))
    }

    /// Returns why the replica is not ready, if its instance differs and no other one has answered.
    pub fn readiness_refusal(&self) -> Option<Refusal> {
        let findings = self.findings().filter(|it| !it.others_answer)?;
        Some(codes::TOO_FEW_INSTANCES.refusal(format!(
            "no instance has answered since this replica started, and its own instance answers {} \
             (replay-differs); run `quorate status` for the fix",
            findings.first
        )))
    }
}

/// Adds the metrics that alerts about the instance need.
pub fn write_metrics(instance: Option<&InstanceMetrics>, metrics: &mut Exposition) {
    let help = "1 if this replica has an instance of the service, running or not";
    metrics.gauge("has_instance", help, u8::from(instance.is_some()));
    let time = instance.map_or(Duration::ZERO, |instance| {
        instance.timers.spent() + locked(&instance.published).replay_time
    });
    let help = "The time that the instance took for the requests that a restore would replay";
    metrics.gauge("replay_seconds", help, time.as_secs_f64());
    let slow = instance.map_or(0, |instance| instance.slow_calls.get());
    let help = "Requests that the instance answered only after `call_timeout_ms`; 0 with layer 2";
    metrics.counter("copy_slow_calls_total", help, slow);
    let none = CheckpointStatus::default();
    instance.map_or(&none, |instance| &instance.checkpoints).write_metrics(metrics);
    let none = VoteStatus::default();
    instance.map_or(&none, |instance| &instance.votes).write_metrics(metrics);
    let pause = instance.map(|instance| instance.switch.last_pause()).unwrap_or_default();
    let help = "How long the instance paused at its last checkpoint or deployment";
    metrics.gauge("checkpoint_pause_seconds", help, pause.as_secs_f64());
    let findings = instance.and_then(InstanceMetrics::findings);
    let (entry, parts) = findings.map(|it| (it.first.entry.0, it.first.parts)).unwrap_or_default();
    let help = "The first entry at which the instance's replay differs from the log, or 0; the \
                label `differs` names the parts";
    metrics.labelled_gauge("replay_differs_entry", help, ("differs", &parts.to_string()), entry);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_that_is_only_restarting_is_not_broken() {
        let metrics = InstanceMetrics::default();
        for passing in [StateLoss::ReplicaRestarted, StateLoss::ExecutedAlone] {
            metrics.publish_problem(&passing, false);
            assert!(!metrics.is_broken(), "{passing}");
        }
        metrics.publish_problem(&StateLoss::MissingVersion(Digest::ZERO), false);
        assert!(metrics.is_broken());
        metrics.publish_version(Some(Digest::ZERO));
        assert!(!metrics.is_broken(), "the next version gets its own chance");
    }

    #[test]
    fn a_long_replay_has_a_warning_until_the_next_start_point() {
        let metrics = InstanceMetrics::default();
        for is_long in [false, true] {
            metrics.add_replay_time(Duration::from_secs(40));
            assert_eq!(metrics.replay_warning().is_some(), is_long);
        }
        metrics.reset_replay_time();
        assert_eq!(metrics.replay_warning(), None);
    }
}
