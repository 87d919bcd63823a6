//! Runs a program with checkpoints for a tool, without a replica.

use crate::{
    InstanceProblem,
    program::{
        FilesError, Program, ProgramPlan, SaveAttempts,
        kept_layer::KeptLayer,
        versions::{NextState, ProgramVersions, StartPoint},
    },
    state_loss::StateLoss,
};
use quorate_client::Endpoint;
use quorate_rollup::units::Position;
use quorate_types::{Digest, Index, UnixMillis};
use std::{collections::BTreeMap, path::PathBuf};

/// One version of a program, with a store of its own beside its folder.
#[derive(Debug)]
pub struct ReplayProgram {
    plan: ProgramPlan,
    versions: ProgramVersions,
    start: StartPoint,
    /// `None` before the first start, and after a checkpoint.
    process: Option<Program>,
}

fn problem(error: FilesError) -> InstanceProblem {
    StateLoss::Program(error.into()).problem()
}

impl ReplayProgram {
    /// Stores the program's files, without starting it.
    pub fn new(mut plan: ProgramPlan) -> Result<Self, InstanceProblem> {
        let versions = ProgramVersions::beside(&plan.home);
        plan.checkpoint_entries = plan.rules().checkpoint_entries.or(plan.checkpoint_entries);
        Ok(Self {
            start: versions.start_point(&plan).map_err(problem)?,
            plan,
            versions,
            process: None,
        })
    }

    /// Returns the process, unless it must be started first.
    pub fn process(&mut self) -> Option<&mut Program> {
        self.process.as_mut()
    }

    /// Starts the program from its last checkpoint. Returns where it listens.
    pub async fn restart(&mut self) -> Result<Endpoint, InstanceProblem> {
        let plan = self.versions.plan(&self.start, &self.plan);
        let plan = plan.ok_or_else(|| StateLoss::MissingVersion(self.start.version).problem())?;
        let process = self.process.get_or_insert_with(|| Program::new(plan));
        process.restart().await.map_err(|error| StateLoss::Program(error).problem())
    }

    /// Whether a replica without layer 2 takes a checkpoint if a slot ends before this entry.
    pub fn has_checkpoint(&self, next: Index) -> bool {
        self.plan.has_checkpoint(self.plan.checkpoint_entries, self.start.next, next)
    }

    /// Stops the program and keeps its files, as a replica does before the entry `next`.
    pub async fn checkpoint(
        &mut self,
        next: Index,
        time: UnixMillis,
        position: Option<Position>,
    ) -> Result<(), InstanceProblem> {
        let (version, mut was_called) = (self.start.version, false);
        if let Some(mut process) = self.process.take() {
            let (mut saving, point) = (SaveAttempts::default(), format!("entry {next}"));
            saving.stop(&mut process, version, time, &point).await.map_err(|loss| {
                InstanceProblem {
                    reason: format!(
                        "the program did not exit within {:?} of SIGTERM",
                        self.plan.saving.timeout
                    ),
                    ..loss.problem()
                }
            })?;
            was_called = process.was_called();
        }
        let state = NextState { next, time, version, layer: position.map(KeptLayer::at) };
        self.versions.switch(&self.plan.home, &self.start, was_called, &state).map_err(problem)?;
        self.start = self.versions.start_point(&self.plan).map_err(problem)?;
        Ok(())
    }

    /// Replaces the last checkpoint with what another replica would fetch of it. Returns the hash
    /// of each of its entries.
    pub fn pack_and_unpack(&mut self) -> Result<BTreeMap<PathBuf, Digest>, InstanceProblem> {
        let hashes = self.versions.repack().map_err(problem)?;
        self.start = self.versions.start_point(&self.plan).map_err(problem)?;
        Ok(hashes)
    }
}
