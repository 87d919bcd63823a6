//! Runs a program with checkpoints for a tool, without a replica.

use super::checkpoint_rule::{CheckpointRule, CheckpointVote};
use crate::{
    DiskMargin, InstanceProblem, Unbatcher,
    program::{InstanceAddress, Program, ProgramPlan, confinement::machine},
    status::state_loss::StateLoss,
    switching::{dumping, saving::SaveAttempts},
};
use quorate_proof::Policy;
use quorate_rollup::units::Position;
use quorate_sandbox::Author;
use quorate_store::{
    states::{KeptLayer, KeptStates, NextState, OpenState, StartPoint, StateFile},
    versions::ProgramVersions,
};
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::FilesError;
use std::{collections::BTreeMap, path::PathBuf};

/// A program, with a store of its own beside its folder.
#[derive(Debug)]
pub struct ReplayProgram {
    plan: ProgramPlan,
    states: KeptStates,
    start: StartPoint,
    /// The pending dump of that point, if it is due.
    dump: Option<StartPoint>,
    checkpoints: CheckpointRule,
    /// `None` before the first start, and after a checkpoint.
    process: Option<Program>,
    /// The version that runs after the next checkpoint.
    deployed: Option<Digest>,
    /// The auditor's own store, and that of the audited folder.
    sources: [Option<ProgramVersions>; 2],
    /// Why the audited folder could not supply the newest version.
    refusal: Option<String>,
    /// A missing version, whose new volumes the state may lack.
    skipped: Option<Digest>,
}

fn problem(error: FilesError) -> InstanceProblem {
    StateLoss::Program(error.into()).problem()
}

/// A tool does not try again, so the advice for replicas is left out.
fn problem_of_tool(loss: StateLoss) -> InstanceProblem {
    match &loss {
        StateLoss::NotSaved { cause, output, .. } => {
            InstanceProblem { reason: format!("{cause}{output}"), ..loss.problem() }
        }
        _ => loss.problem(),
    }
}

impl ReplayProgram {
    /// Stores the program's files, without starting it.
    pub fn new(plan: ProgramPlan) -> Result<Self, InstanceProblem> {
        let start = plan.store().states().start_point(&plan.version).map_err(problem)?;
        Ok(Self::at(start, plan))
    }

    fn at(start: StartPoint, plan: ProgramPlan) -> Self {
        Self {
            checkpoints: CheckpointRule::at(&start, &plan),
            states: plan.store().states(),
            start,
            plan,
            dump: None,
            process: None,
            deployed: None,
            sources: [None, None],
            refusal: None,
            skipped: None,
        }
    }

    fn move_to_newest_state(&mut self) -> Result<(), InstanceProblem> {
        self.start = self.states.start_point(&self.plan.version).map_err(problem)?;
        self.dump = None;
        self.checkpoints = CheckpointRule::at(&self.start, &self.plan);
        Ok(())
    }

    /// Takes every version from an audited store, and begins with `version`. With a `state`, which
    /// must name that version, it begins from there.
    pub fn of_audited(
        plan: ProgramPlan,
        audited: ProgramVersions,
        version: Digest,
        state: Option<&StateFile>,
    ) -> Result<Self, InstanceProblem> {
        let sources = [None, Some(audited)];
        let mut program = Self { sources, ..Self::at(StartPoint::genesis(version), plan) };
        program.deploy(version)?;
        if let Some(state) = state {
            program.states.install(state).map_err(problem)?;
            program.move_to_newest_state()?;
        } else {
            // The version has only just been copied.
            program.checkpoints = CheckpointRule::at(&program.start, &program.plan);
        }
        Ok(program)
    }

    /// Returns layer 2 to the state from which the program begins.
    pub fn resume_layer(&self, layer2: &mut Unbatcher) -> Result<(), InstanceProblem> {
        let Some(kept) = self.start.read_layer().map_err(problem)? else { return Ok(()) };
        if layer2.resume(&kept, self.start.next) {
            return Ok(());
        }
        Err(StateLoss::Load("the state's layer is damaged".to_owned()).problem())
    }

    /// Takes later versions from the replica with this plan, or else from an audited store.
    pub fn follow(
        &mut self,
        replica: &ProgramPlan,
        audited: Option<ProgramVersions>,
    ) -> Result<(), InstanceProblem> {
        let own = replica.store().versions();
        if let Some(first) = own.stored_first()
            && !self.plan.version.is_named()
        {
            // The replica knows only the name, but the audited store may have the version.
            self.states.versions().name_first(&first).map_err(problem)?;
            self.move_to_newest_state()?;
        }
        self.sources = [Some(own), audited];
        self.plan.readiness = replica.readiness.clone();
        self.deploy(self.start.version)?;
        self.checkpoints = CheckpointRule::at(&self.start, &self.plan);
        Ok(())
    }

    /// Continues from a later state. After an error, the program must execute nothing more.
    pub async fn begin_at(&mut self, state: &OpenState) -> Result<(), InstanceProblem> {
        if let Some(mut process) = self.process.take() {
            process.stop().await;
        }
        self.states.install_open(state).map_err(problem)?;
        self.skipped = None;
        if let Some(last) = self.states.last_switch() {
            self.deploy(last.running)?;
        }
        self.move_to_newest_state()
    }

    /// Lets a version take over at the next checkpoint.
    pub fn deploy(&mut self, version: Digest) -> Result<(), InstanceProblem> {
        self.deployed = Some(version);
        let [own, audited] = &self.sources;
        if let Some(own) = own
            && own.contains(&version)
        {
            self.states.versions().copy_version(own, &version).map_err(problem)?;
        }
        if let Some(audited) = audited {
            self.refusal =
                self.states.versions().copy_hashed_parts(audited, &version).map_err(problem)?;
        }
        Ok(())
    }

    /// Names the version that would run now, with the reason, if it is missing.
    pub fn missing_version(&self) -> Option<String> {
        let version = self.skipped.unwrap_or(self.start.version);
        if self.skipped.is_none() && self.states.versions().is_complete(&version) {
            return None;
        }
        let reason = self.refusal.as_ref().map(|reason| format!(" ({reason})"));
        Some(format!("{version}{}", reason.unwrap_or_default()))
    }

    /// Returns the process, unless it must be started first.
    pub fn process(&mut self) -> Option<&mut Program> {
        self.process.as_mut()
    }

    /// Starts the program from its last checkpoint. Returns where it listens.
    pub async fn restart(&mut self) -> Result<InstanceAddress, InstanceProblem> {
        self.dump_if_due().await?;
        let plan = self.plan.at(&self.states, self.dump.as_ref().unwrap_or(&self.start));
        let plan = plan.ok_or_else(|| StateLoss::MissingVersion(self.start.version).problem())?;
        let process =
            self.process.get_or_insert_with(|| Program::new(ProgramPlan { system: None, ..plan }));
        process.restart().await.map_err(|error| StateLoss::Program(error).problem())
    }

    async fn dump_if_due(&mut self) -> Result<(), InstanceProblem> {
        if self.dump.is_none() {
            let disk = DiskMargin::new(&self.plan.home, 0);
            let dumped = dumping::dump_if_due(&self.states, &self.start, &self.plan, &disk).await;
            self.dump = dumped.map_err(problem_of_tool)?;
        }
        Ok(())
    }

    async fn commit_dump(&mut self) -> Result<(), InstanceProblem> {
        let Some(dump) = self.dump.take() else { return Ok(()) };
        dumping::commit_dump(&self.states, &self.start, &dump).await.map_err(problem_of_tool)?;
        self.start = dump;
        Ok(())
    }

    /// Takes a checkpoint at which a program with scripts is dumped, and keeps that dump.
    pub async fn checkpoint_with_dump(
        &mut self,
        next: Index,
        time: UnixMillis,
    ) -> Result<(), InstanceProblem> {
        self.switch(next, time, None, Some(true)).await?;
        self.dump_if_due().await?;
        self.commit_dump().await
    }

    /// Whether a replica without layer 2 takes a checkpoint if a slot ends before this entry.
    pub fn has_checkpoint(&self, next: Index) -> bool {
        self.checkpoints.is_due(&self.plan, next)
    }

    /// Counts a vote for a checkpoint, which was logged under this policy.
    pub fn count_vote(&mut self, vote: CheckpointVote, policy: &Policy) {
        self.checkpoints.count(vote, policy);
    }

    /// Stops the program and keeps its files, as a replica does before the entry `next`.
    pub async fn checkpoint(
        &mut self,
        next: Index,
        time: UnixMillis,
        position: Option<Position>,
    ) -> Result<(), InstanceProblem> {
        self.switch(next, time, position, self.checkpoints.is_dump()).await
    }

    async fn switch(
        &mut self,
        next: Index,
        time: UnixMillis,
        position: Option<Position>,
        is_dump: Option<bool>,
    ) -> Result<(), InstanceProblem> {
        let version = self.start.version;
        let mut was_called = false;
        if let Some(mut process) = self.process.take() {
            let mut saving = SaveAttempts::only_one();
            let point = format!("entry {next}");
            let disk = DiskMargin::new(&self.plan.home, 0);
            let saved = saving.stop(&mut process, version, time, (&point, &disk)).await;
            saved.map_err(problem_of_tool)?;
            was_called = process.was_called();
        }
        if was_called {
            self.commit_dump().await?;
        }
        let dump = self.states.dump_order(&version, is_dump);
        let version = self.deployed.take().unwrap_or(version);
        let versions = self.states.versions();
        let may_adopt = was_called && position.is_none();
        if may_adopt && versions.lacks_next(&self.start.version, &version).map_err(problem)? {
            self.skipped = Some(version);
        } else if versions.precedes_adoption(&version) {
            self.skipped = None;
        }
        let layer = position.map(KeptLayer::at);
        let state = NextState { next, time, version, layer, dump };
        self.states.switch(&self.plan.home, &self.start, was_called, &state).map_err(problem)?;
        self.move_to_newest_state()
    }

    /// Returns the first entry that its state does not replace.
    pub fn first_entry(&self) -> Index {
        self.start.next
    }

    /// Keeps the program from every other process, if its version can do without them.
    pub fn seal(&mut self) {
        let rules = self.states.versions().rules_of(&self.start.version).unwrap_or_default();
        if rules.can_be_sealed() && machine::why_not_sealed(&rules).is_none() {
            self.plan.author = Author::Rehearser;
        }
    }

    /// Stops the program, so that its folder has all data, and no dump.
    pub async fn leave_files(&mut self, time: UnixMillis) -> Result<(), InstanceProblem> {
        let version = self.start.version;
        if let Some(mut process) = self.process.take() {
            let disk = DiskMargin::new(&self.plan.home, 0);
            let mut saving = SaveAttempts::only_one();
            let saved = saving.stop(&mut process, version, time, ("the log's end", &disk)).await;
            return saved.map_err(problem_of_tool);
        }
        let plan = self.plan.at(&self.states, &self.start);
        let plan = plan.ok_or_else(|| StateLoss::MissingVersion(version).problem())?;
        Program::new(plan).fill_folder().await.map_err(|error| StateLoss::Program(error).problem())
    }

    /// Returns the folder of the last checkpoint.
    pub fn kept_folder(&self) -> Option<PathBuf> {
        self.start.kept_folder().map(PathBuf::from)
    }

    /// Replaces the last checkpoint with what another replica would fetch of it. Returns the hash
    /// of each of its entries.
    pub fn pack_and_unpack(&mut self) -> Result<BTreeMap<PathBuf, Digest>, InstanceProblem> {
        let hashes = self.states.repack().map_err(problem)?;
        self.move_to_newest_state()?;
        Ok(hashes)
    }
}
