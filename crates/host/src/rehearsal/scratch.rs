//! Runs the sealed instances of a rehearsal.

use super::{
    changes::{Baseline, InstanceFiles},
    marks::is_write,
    probes::LoggedCalls,
    routes::DiscardedRoutes,
    stage::{ChangedFiles, Origin, OutsideFile, Replayed, Setback, Side, Stage},
};
use crate::{
    CallHistory, CallRules, DiskMargin, PAUSE_MAX, REPLAY_TIMEOUT_FACTOR, ServiceInstance,
    call::instance::SLOW_TIMEOUT_FACTOR,
    program::{Program, ProgramError, ProgramPlan, ScriptFailure},
    status::{first_instance::ReplayLessons, full_disk::is_server_error, state_loss::StateLoss},
    switching::saving::try_stop,
};
use quorate_gateway::Audience;
use quorate_ledger::Disk;
use quorate_proof::sha256;
use quorate_sandbox::{Author, NOT_CONFINED, Notice, NoticeBoard, OUTSIDE_CALL, Stopped};
use quorate_store::{
    files::bytes_in,
    states::{ScratchFiles, StartPoint},
};
use quorate_types::{Call, Digest, Exchange, Index, Request, Response, UnixMillis};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// Why a rehearsal on a full disk tells nothing.
pub const NO_ROOM: &str = "the disk lacks room for a copy of the data";

pub(super) const UNREADABLE: &str = "the log cannot be read";

/// How often a 502 or a 503 is repeated.
const RETRY_PERIOD: Duration = Duration::from_millis(250);

impl<D: Disk> LoggedCalls for CallHistory<D> {
    fn call(&self, entry: Index) -> Option<Exchange> {
        let (_call, exchange) = self.call_at(entry, &self.item(entry).ok()?).ok()??;
        Some(exchange)
    }
}

pub(super) struct Scratch<'a, D> {
    pub(super) history: &'a CallHistory<D>,
    pub(super) rules: &'a CallRules,
    pub(super) disk: &'a DiskMargin,
    pub(super) discarded: &'a DiscardedRoutes,
    /// The program as it is configured, and where the replica's instance has started.
    pub(super) plan: &'a ProgramPlan,
    pub(super) last: StartPoint,
    pub(super) files: ScratchFiles,
    /// The entries since the last state, and the time of the last one.
    pub(super) entries: Range<u64>,
    pub(super) time: UnixMillis,
    /// The time of the repeats.
    pub(super) later: UnixMillis,
    pub(super) old: Digest,
    pub(super) new: Digest,
    pub(super) is_new_version: bool,
    pub(super) asks_dump: bool,
    pub(super) lessons: ReplayLessons,
    /// Whether a service of the old version has failed. Those of the new one then may too.
    pub(super) has_old_failed: bool,
    pub(super) running: Option<Running>,
    /// The folders of the last instance, even after its end.
    pub(super) folders: Option<InstanceFiles<'a>>,
}

pub(super) struct Running {
    program: Program,
    client: ServiceInstance,
    /// When a replica would give up this start.
    deadline: Instant,
    /// The time of its probes.
    time: UnixMillis,
    /// `None` until it replays a call.
    baseline: Option<Baseline>,
}

impl Running {
    /// Returns whether it has written any mail.
    async fn stop_after_saving(self, version: Digest) -> Result<bool, Setback> {
        let Self { mut program, client, time, .. } = self;
        // A server may wait for its open connections before it exits.
        drop(client);
        try_stop(&mut program, version, time).await.map_err(|(stopped, text)| match stopped {
            Stopped::Lost => doubt("the machine has killed a process"),
            _ => Setback::Failure(text),
        })?;
        Ok(program.has_written_mail())
    }
}

fn doubt(reason: impl ToString) -> Setback {
    Setback::Doubt(reason.to_string())
}

fn not_running() -> Setback {
    doubt("no instance runs")
}

impl<D> Scratch<'_, D> {
    pub(super) async fn stop(&mut self) {
        if let Some(mut running) = self.running.take() {
            running.client.disconnect();
            running.program.stop().await;
        }
    }

    /// Replaces the saved files with their dump, if the switch would. The old version then loads
    /// that too, so whatever a script leaves out is judged as strictly as at a checkpoint.
    async fn dump_if_due(&mut self) -> Result<(), Setback> {
        let Some((writer, next)) = self.files.due_for(self.new, self.asks_dump) else {
            return Ok(());
        };
        let mut program = Program::new(self.plan_at(&self.files.saved(writer))?);
        let saved = program.save_dump(&next).await;
        saved.map_err(|error| blame(&error, true, &program))?;
        self.files.keep_dump(next.dump).map_err(doubt)
    }

    /// Returns how a scratch instance starts from this point, if the disk has room for its files.
    fn plan_at(&self, start: &StartPoint) -> Result<ProgramPlan, Setback> {
        let stored = self.plan.at(&self.plan.store().states(), start);
        let mut plan = ProgramPlan {
            home: self.files.home.clone(),
            author: Author::Rehearser,
            inherits: self.files.inherited(start),
            system: None,
            notices: NoticeBoard::reporting_to(drop),
            ..stored.ok_or_else(|| doubt("a version is missing"))?
        };
        // The live instance competes with it.
        plan.saving.script_doublings = 1;
        let kept = plan.inherits.as_ref().map(|inherits| &inherits.kept);
        let bytes = kept.or(plan.version.files.as_ref()).map_or(0, |folder| bytes_in(folder));
        if self.disk.has_room_for(bytes) { Ok(plan) } else { Err(doubt(NO_ROOM)) }
    }

    fn version(&self, side: Side) -> Digest {
        match side {
            Side::Old => self.old,
            Side::New => self.new,
        }
    }
}

/// Decides whether a program is to blame for a start or a call that has failed.
fn blame(error: &ProgramError, is_timeout_evidence: bool, program: &Program) -> Setback {
    let is_refused = |notice: &Notice| matches!(notice, Notice::OutsideCall(_) | Notice::SealedOut);
    let notices = program.plan().notices.all();
    if notices.iter().any(is_refused) {
        return doubt(format!("the program may need a server, and a rehearsal has none: {error}"));
    }
    let is_evidence = match error {
        ProgramError::Ended { output, .. } | ProgramError::JobFailed { output, .. } => {
            !output.contains(NOT_CONFINED)
        }
        ProgramError::Script { failure: ScriptFailure::NoRoom, .. } => return doubt(NO_ROOM),
        ProgramError::Script { failure, .. } => *failure != ScriptFailure::Lost,
        ProgramError::NotListening { .. }
        | ProgramError::PortsClosed { .. }
        | ProgramError::JobRunning { .. }
        | ProgramError::OneOffRunning { .. }
        | ProgramError::NotResting { .. }
        | ProgramError::NotReady { .. } => is_timeout_evidence,
        _ => false,
    };
    if !is_evidence {
        return doubt(error);
    }
    // A network of its own refuses the live instance's calls too, so they excuse nothing.
    let warnings = notices.iter().filter_map(|notice| notice.warning(Audience::Operators));
    let calls = warnings.filter(|warning| warning.code == OUTSIDE_CALL);
    let causes = String::from_iter(calls.map(|warning| format!("\n({})", warning.reason)));
    Setback::Failure(format!("{error}{causes}"))
}

impl<D: Disk> Scratch<'_, D> {
    /// Returns `false` if the replay must begin again, to treat refused requests in another way.
    async fn try_replay(&mut self, replayed: Replayed) -> Result<bool, Setback> {
        let Running { program, client, baseline, .. } =
            self.running.as_mut().ok_or_else(not_running)?;
        let lessons = &mut self.lessons;
        for entry in self.entries.clone().map(Index) {
            let item = self.history.item(entry).map_err(doubt)?;
            let Some((call, logged)) = self.history.call_at(entry, &item).map_err(doubt)? else {
                continue;
            };
            let is_discarded = self.discarded.covers(&call.request.path);
            let is_left_out =
                replayed == Replayed::Reads && is_write(&call.request) && !is_discarded;
            if is_left_out || lessons.leaves_out(entry, &logged) {
                continue;
            }
            if let Some(pause) = lessons.pause_before(&call) {
                sleep(pause).await;
            }
            if lessons.pacing.has_differed() {
                program.replay_in_real_time();
            }
            client.announce(program, &call).await;
            // The first announcement gives the files of the start their agreed times.
            if let (None, Some(folders)) = (&baseline, &self.folders) {
                *baseline = Some(folders.baseline().map_err(doubt)?);
            }
            let answer = client.call_scaled(&call, REPLAY_TIMEOUT_FACTOR).await;
            let answer = answer.map_err(|error| doubt(format!("at entry {entry}, {error}")))?;
            lessons.pacing.note_answer(&call, Instant::now());
            if replayed == Replayed::Reads || is_discarded {
                continue;
            }
            let Some(difference) =
                lessons.difference(&self.history.rules, (entry, &logged), answer)
            else {
                continue;
            };
            if replayed == Replayed::Exactly && lessons.shed.on_difference(&difference, &logged) {
                return Ok(false);
            }
            // The program may finish its writes after their responses.
            lessons.pacing.note_difference(entry);
            lessons.pause_limit = lessons.pause_limit.max(PAUSE_MAX / 10);
            if replayed == Replayed::Exactly || difference.loses_write {
                return Err(doubt(format!("a replay answers entry {entry} differently")));
            }
        }
        Ok(true)
    }
}

impl<D: Disk> Stage for Scratch<'_, D> {
    fn has_calls(&self) -> bool {
        self.entries.clone().any(|entry| self.history.call(Index(entry)).is_some())
    }

    async fn move_switch(&mut self, end: u64) -> Result<(), Setback> {
        self.stop().await;
        self.folders = None;
        ScratchFiles::remove(&self.plan.home).map_err(doubt)?;
        self.entries.end = end;
        self.time = self.history.time_before(Index(end)).ok_or_else(|| doubt(UNREADABLE))?;
        let switch = (Index(end), self.time);
        self.files =
            ScratchFiles::new(&self.plan.home, self.last.clone(), switch).map_err(doubt)?;
        Ok(())
    }

    async fn start(&mut self, origin: Origin) -> Result<(), Setback> {
        self.stop().await;
        let start = match origin {
            Origin::LastState => self.files.last.clone(),
            Origin::Saved(side) => {
                self.dump_if_due().await?;
                self.files.saved(self.version(side))
            }
            Origin::Empty(side) => self.files.empty(self.version(side)),
        };
        let mut plan = self.plan_at(&start)?;
        // The live instance competes with it.
        plan.start_timeout *= 2;
        let start_timeout = plan.start_timeout;
        let mut program = Program::new(plan);
        let launched = program.launch().await;
        let deadline = Instant::now() + start_timeout;
        let started = async { program.wait_until_started(launched?).await }.await;
        // The running version has started in time before, so then only the machine is slow.
        let address = started.map_err(|error| blame(&error, self.is_new_version, &program))?;
        if !matches!(origin, Origin::Saved(Side::New) | Origin::Empty(Side::New)) {
            self.has_old_failed |= program.has_failed_service().await;
        } else if self.is_new_version
            && !self.has_old_failed
            && let Some(error) = program.find_failed_worker()
        {
            return Err(blame(&error, true, &program));
        }
        let logged = self.plan.store().versions().rules_of(&self.old);
        program.take_users_of(&logged.ok_or_else(|| doubt("a version is missing"))?);
        let client = ServiceInstance::new(address, self.rules.clone());
        self.folders =
            Some(InstanceFiles::of(program.plan(), &self.new, self.discarded).map_err(doubt)?);
        self.running = Some(Running { program, client, deadline, time: self.time, baseline: None });
        sleep(self.lessons.wait).await;
        Ok(())
    }

    async fn replay(&mut self, replayed: Replayed) -> Result<(), Setback> {
        while !self.try_replay(replayed).await? {
            self.start(Origin::LastState).await?;
        }
        Ok(())
    }

    async fn save(&mut self) -> Result<ChangedFiles, Setback> {
        // The probes are calls too, but the real switch would drop these files.
        if !self.has_calls() {
            self.stop().await;
            return Ok(ChangedFiles::default());
        }
        let mut running = self.running.take().ok_or_else(not_running)?;
        let baseline = running.baseline.take();
        self.has_old_failed |= running.program.has_failed_service().await;
        let has_mailed = running.stop_after_saving(self.old).await?;
        let mut changed = match baseline.zip(self.folders.as_ref()) {
            Some((baseline, folders)) => folders.changed_since(&baseline).map_err(doubt)?,
            None => ChangedFiles::default(),
        };
        // Otherwise a contact form would hold every checkpoint.
        changed.has_changed |= has_mailed;
        for folder in self.files.keep(&self.new).map_err(doubt)? {
            let is_of_image = |file: &OutsideFile| file.image.trim_end_matches('=') == folder.image;
            changed
                .outside
                .retain(|file| !(is_of_image(file) && file.path.starts_with(&folder.path)));
        }
        Ok(changed)
    }

    async fn end(&mut self) {
        if let Some(running) = self.running.take() {
            let _ = running.stop_after_saving(self.old).await;
        }
    }

    fn keep_missing(&self, files: &mut Vec<OutsideFile>) -> Result<(), Setback> {
        self.folders.as_ref().ok_or_else(not_running)?.keep_missing(files).map_err(doubt)
    }

    fn let_time_pass(&mut self) {
        if let Some(running) = &mut self.running {
            running.time = self.later;
        }
    }

    async fn ask(&mut self, request: Arc<Request>, seed: Index) -> Result<Response, Setback> {
        let Running { program, client, time, .. } =
            self.running.as_mut().ok_or_else(not_running)?;
        let index = Index(self.entries.end);
        let seed = sha256(format!("quorate-rehearsal {seed}").as_bytes());
        let call = Call { index, time: *time, seed, request };
        client.announce(program, &call).await;
        let result = client.call_scaled(&call, SLOW_TIMEOUT_FACTOR).await;
        // The program then answers with errors, but this machine may have killed its database.
        if let Some(error) =
            program.find_ended_image(result.as_ref().is_ok_and(is_server_error)).await
        {
            return Err(doubt(error));
        }
        let error = match result {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let reason = format!("at {} {}, {error}", call.request.method, call.request.path);
        Err(match StateLoss::of_call(index, error, Some(&mut *program)).await {
            StateLoss::Program(exit) => blame(&exit, false, program),
            _ => doubt(reason),
        })
    }

    async fn wait_for_start(&mut self) -> bool {
        let has_time =
            self.running.as_ref().is_some_and(|running| Instant::now() < running.deadline);
        if has_time {
            sleep(RETRY_PERIOD).await;
        }
        has_time
    }
}
