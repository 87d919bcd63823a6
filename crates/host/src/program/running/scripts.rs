//! Runs a program's dump scripts, each once and in the sandbox of its image.
//!
//! The first built-in scripts compare only the counts of rows. So in a rehearsal, their successors
//! `note` the data before such a `save`, and `compare` it after the `load`.

use super::{
    Health, Program, file_clock::FileClock, part::Part, timeline::with_timers, wiring::Wiring,
};
use crate::program::{ProgramError, ProgramPlan, ScriptFailure};
use quorate_sandbox::{Author, NOT_CONFINED, Stopped};
use quorate_store::{
    files,
    versions::{UsedFolders, image::further::remove_others},
};
use quorate_system::room::Room;
use quorate_version::{DumpRules, DumpScript, FilesError, Profile, parse_digest};
use std::{path::Path, time::Duration};
use tokio::time::{sleep, timeout};

/// A script gets one more second for each of this many bytes.
const BYTES_PER_SECOND: u64 = 2 << 20;

const ROOM_PERIOD: Duration = Duration::from_millis(20);

impl ProgramPlan {
    /// Returns how long one script may take with the inherited files.
    pub(super) fn script_timeout(&self) -> Duration {
        let bytes = self.inherits.as_ref().map_or(0, |inherits| files::bytes_in(&inherits.kept));
        let for_files = Duration::from_secs(bytes / BYTES_PER_SECOND);
        (self.saving.timeout + self.start_timeout + for_files) * (1 << self.saving.script_doublings)
    }

    /// Returns how long all scripts may take to save and to load.
    #[must_use]
    pub fn dump_timeout(&self) -> Duration {
        match self.rules().scripts().count() {
            0 => Duration::ZERO,
            scripts => self.script_timeout() * 2 * scripts as u32,
        }
    }
}

impl Program {
    /// Fills the program's folder, and lets the `next` version's scripts replace its files with a
    /// dump.
    pub(crate) async fn save_dump(&mut self, next: &Profile) -> Result<(), ProgramError> {
        // The switch may have built one of the next version's volumes already.
        let parts = self.prepare(next.bundle.is_some()).await?;
        self.run_scripts(&parts, &next.dump.clone().unwrap_or_default(), "save").await?;
        let next = next.clone();
        let remove = move |plan: &ProgramPlan| {
            let bundle = plan.store().versions().bundle_of(&next)?;
            let used = UsedFolders::before_start(&next, bundle.as_ref());
            Ok(remove_others(&plan.home, &used, plan.start_time())?)
        };
        self.in_background(remove).await
    }

    /// Undoes that, if the program's folder was filled from a dump.
    pub(super) async fn load_dump(&self, parts: &[Part]) -> Result<(), ProgramError> {
        let loaders = self.plan.inherits.as_ref().and_then(|inherits| inherits.loaders.as_ref());
        let Some(scripts) = loaders else { return Ok(()) };
        if scripts.scripts.is_empty() {
            let reason = "its files are a dump, and it has no script; deploy it with --dump";
            return Err(FilesError::Options(reason.to_owned()).into());
        }
        self.run_scripts(parts, scripts, "load").await
    }

    async fn run_scripts(
        &self,
        parts: &[Part],
        DumpRules { scripts, .. }: &DumpRules,
        verb: &'static str,
    ) -> Result<(), ProgramError> {
        for part in parts.iter().filter(|part| part.has_state()) {
            let Some(hash) = scripts.get(&part.name).and_then(|hash| parse_digest(hash)) else {
                continue;
            };
            let script = self.plan.store().versions().read_script(&hash)?;
            // The checker's file would change a real dump's hash, through which old logs replay.
            let checker = script.checker().filter(|_checker| self.plan.author == Author::Rehearser);
            let mut runs = vec![(script, verb)];
            match checker {
                Some(checker) if verb == "save" => runs.insert(0, (checker, "note")),
                Some(checker) => runs.push((checker, "compare")),
                None => {}
            }
            for (script, verb) in runs {
                self.run_script(part, script, verb).await?;
            }
        }
        Ok(())
    }

    /// A script's processes end with it, or when this future is dropped.
    async fn run_script(
        &self,
        part: &Part,
        script: DumpScript,
        verb: &'static str,
    ) -> Result<(), ProgramError> {
        let job = match verb {
            "save" | "load" => format!("dump script {verb}"),
            _ => format!("check of the dump by {}", script.source.display()),
        };
        let run = part.with_script(script, verb);
        let prepare = move |plan: &ProgramPlan| Ok((run.prepare()?, plan.script_timeout()));
        let (mut prepared, limit) = self.in_background(prepare).await?;
        // A service's host name has to resolve.
        let named = if part.service().is_some() { std::slice::from_ref(part) } else { &[] };
        let mut wiring = Wiring::start(&self.plan, named).await?;
        let file_times = FileClock::start(&self.plan, part.table.clone());
        let timeline = self.plan.timeline(&wiring, Health::default(), None).await;
        prepared.timeline.clone_from(&timeline);
        let mut running = prepared.start(wiring.of_part(part, false)?, false).await?;
        let ended = timeout(limit, with_timers(timeline, || true, running.guard.wait()));
        let cut_short = tokio::select! {
            ended = ended => ended.err().map(|_elapsed| ScriptFailure::TimedOut(limit)),
            () = wait_for_lack_of_room(&self.plan.home) => Some(ScriptFailure::NoRoom),
        };
        running.stop().await;
        let (stopped, output) = running.outcome();
        drop(running);
        let is_lost = wiring.try_wait().is_some();
        wiring.stop().await;
        let home = part.plan.home.clone();
        let finish = move |_plan: &ProgramPlan| {
            files::clear_temporary(&home)?;
            if let Some(mut file_times) = file_times {
                file_times.begin_request(Duration::ZERO);
            }
            Ok(())
        };
        self.in_background(finish).await?;
        let failure = match (cut_short, stopped) {
            _ if is_lost => ScriptFailure::Lost,
            (Some(failure), _) => failure,
            (None, Stopped::Clean) => return Ok(()),
            (None, Stopped::Earlier) if !output.contains(NOT_CONFINED) => ScriptFailure::Failed,
            _ => ScriptFailure::Lost,
        };
        let command = format!("{} {job}", part.name).trim_start().to_owned();
        Err(ProgramError::Script { command, failure, output })
    }
}

/// A script that filled the disk would stop the replica's log too.
async fn wait_for_lack_of_room(home: &Path) {
    let margin = Room::MARGIN_MIN.on_disk_of(Room::free_and_total(home).1);
    while !Room::of(home).is_below(margin) {
        sleep(ROOM_PERIOD).await;
    }
}
