//! Runs a program with checkpoints for a tool, without a replica.

use crate::{
    DiskMargin, InstanceProblem,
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

/// A program, with a store of its own beside its folder.
#[derive(Debug)]
pub struct ReplayProgram {
    plan: ProgramPlan,
    versions: ProgramVersions,
    start: StartPoint,
    /// `None` before the first start, and after a checkpoint.
    process: Option<Program>,
    /// The version that runs after the next checkpoint.
    deployed: Option<Digest>,
    /// The auditor's own store, and that of the audited folder.
    sources: [Option<ProgramVersions>; 2],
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
        let versions = ProgramVersions::beside(&plan.home);

        Ok(Self {
            start: versions.start_point(&plan).map_err(problem)?,
            plan,
            versions,
            process: None,
            deployed: None,
            sources: [None, None],
        })
    }

    /// Takes later versions from the replica with this plan, or else from an audited store.
    pub fn follow(
        &mut self,
        replica: &ProgramPlan,
        audited: Option<ProgramVersions>,
    ) -> Result<(), InstanceProblem> {
        self.sources = [Some(ProgramVersions::beside(&replica.home)), audited];
        self.plan.readiness = replica.readiness.clone();
        self.deploy(self.start.version)
    }

    /// Lets a version take over at the next checkpoint.
    pub fn deploy(&mut self, version: Digest) -> Result<(), InstanceProblem> {
        self.deployed = Some(version);
        let [own, audited] = &self.sources;
        if let Some(own) = own
            && own.contains(&version)
        {
            self.versions.copy_version(own, &version).map_err(problem)?;
        }
        // Through an unhashed part, the audited party would choose the code that checks it.
        if let Some(audited) = audited {
            self.versions.copy_if_fully_hashed(audited, &version).map_err(problem)?;
        }
        Ok(())
    }

    /// Returns the version that would run now, if it is missing.
    pub fn missing_version(&self) -> Option<Digest> {
        Some(self.start.version).filter(|version| !self.versions.is_complete(version))
    }

    /// Returns the process, unless it must be started first.
    pub fn process(&mut self) -> Option<&mut Program> {
        self.process.as_mut()
    }

    /// Starts the program from its last checkpoint. Returns where it listens.
    pub async fn restart(&mut self) -> Result<Endpoint, InstanceProblem> {
        let plan = self.versions.plan(&self.start, &self.plan);
        let plan = plan.ok_or_else(|| StateLoss::MissingVersion(self.start.version).problem())?;
        let process =
            self.process.get_or_insert_with(|| Program::new(ProgramPlan { system: None, ..plan }));
        process.restart().await.map_err(|error| StateLoss::Program(error).problem())
    }

    /// Whether a replica without layer 2 takes a checkpoint if a slot ends before this entry.
    pub fn has_checkpoint(&self, next: Index) -> bool {
        let interval = self.versions.interval_of(&self.start.version, self.plan.checkpoint_entries);
        self.plan.has_checkpoint(interval, self.start.next, next)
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
            let disk = DiskMargin::new(&self.plan.home, 0);
            let saved = saving.stop(&mut process, version, time, (&point, &disk)).await;
            saved.map_err(problem_of_tool)?;
            was_called = process.was_called();
        }
        let version = self.deployed.take().unwrap_or(version);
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
