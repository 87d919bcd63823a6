//! The two kinds of instance, and what each does at the same step of a restore.

use super::{external::ExternalInstance, history::CallHistory, own_program::OwnProgram};
use crate::{call::instance::ServiceInstance, layer2::Unbatcher, status::state_loss::StateLoss};
use quorate_ledger::Disk;
use quorate_replica::instance::{InstanceTracker, ReplayOrigin};
use quorate_types::Index;

/// Who runs the instance.
pub(super) enum InstanceKind<D> {
    /// This replica does, and restarts it from its last kept state.
    Program(Box<OwnProgram>),
    /// Its operator does.
    External(Box<ExternalInstance<D>>),
}

impl<D: Disk> InstanceKind<D> {
    pub(super) fn program(&self) -> Option<&OwnProgram> {
        match self {
            Self::Program(program) => Some(program),
            Self::External(_) => None,
        }
    }

    pub(super) fn program_mut(&mut self) -> Option<&mut OwnProgram> {
        match self {
            Self::Program(program) => Some(program),
            Self::External(_) => None,
        }
    }

    /// Returns whether the instance can be brought to a known state.
    pub(super) fn can_restore(&self) -> bool {
        match self {
            Self::Program(_) => true,
            Self::External(external) => external.can_restore(),
        }
    }

    /// Brings the instance to a known state, and tells the tracker.
    pub(super) async fn restore(
        &mut self,
        history: &CallHistory<D>,
        (instance, layer2): (&mut ServiceInstance, Option<&mut Unbatcher>),
        tracker: &mut InstanceTracker,
    ) -> Result<(), StateLoss> {
        let (origin, next) = match self {
            Self::Program(program) => {
                program.start(history, layer2, instance).await?;
                program.check_room()?;
                tracker.set_harmless(program.harmless_reads());
                (ReplayOrigin::Reset, program.schedule.scanned())
            }
            Self::External(external) => external.restore(history, layer2, instance).await?,
        };
        tracker.on_restored(origin, next);
        Ok(())
    }

    /// Scans the log up to the instance's next request. Returns whether a switch is due.
    pub(super) fn scan(
        &mut self,
        history: &CallHistory<D>,
        tracker: &mut InstanceTracker,
        layer2: Option<&mut Unbatcher>,
    ) -> Result<bool, StateLoss> {
        self.program_mut().map_or(Ok(false), |program| program.scan(history, tracker, layer2))
    }

    /// Fails if another process has taken the instance's place. An own program's exit is noticed.
    pub(super) fn check_same(
        &mut self,
        instance: &ServiceInstance,
        tracker: &InstanceTracker,
    ) -> Result<(), StateLoss> {
        match self {
            Self::Program(_) => Ok(()),
            Self::External(external) => external.check_same(instance, tracker),
        }
    }

    /// Whether a stopped instance deserves another attempt, because its start has changed.
    pub(super) fn has_new_start(
        &mut self,
        instance: &ServiceInstance,
        tracker: &InstanceTracker,
    ) -> bool {
        match self {
            Self::Program(program) => program.schedule.is_start_discarded(),
            // An operator may have fixed the instance and restarted it.
            Self::External(external) => external.check_same(instance, tracker).is_err(),
        }
    }

    /// Whether a checkpoint or a snapshot may need a settled state before this entry.
    pub(super) fn may_pause_before(&self, next: Index) -> bool {
        match self {
            Self::Program(program) => program.schedule.may_switch_before(next),
            Self::External(external) => external.is_snapshot_due(next),
        }
    }

    /// Returns why layer 2 runs without its program, if it does.
    pub(super) fn outage_cause(&self) -> Option<&StateLoss> {
        self.program()?.outage_cause()
    }

    /// Tells a program whether the following requests are executed for the first time.
    pub(super) async fn set_live(&mut self, is_live: bool) {
        if let Self::Program(program) = self {
            program.process.set_live(is_live).await;
        }
    }

    /// Commits the dump from which a program has started, once the log has a call after it.
    pub(super) async fn commit_dump(&mut self, history: &CallHistory<D>) -> Result<(), StateLoss> {
        match self {
            Self::Program(program) => program.schedule.commit_called_dump(history).await,
            Self::External(_) => Ok(()),
        }
    }

    pub(super) async fn stop(&mut self) {
        if let Self::Program(program) = self {
            program.stop().await;
        }
    }
}
