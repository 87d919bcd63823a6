//! A sequencer's instance of a program, with the files that it keeps.

use super::{
    replica_instance::CheckpointFile,
    service::{Files, Program},
};
use bytes::Bytes;
use quorate_proof::sha256;
use quorate_replica::checkpoints::PackedState;
use quorate_rollup::port::{InstanceEvent, InstanceJob, InstanceProblem};
use quorate_types::{Digest, Index, Wire as _};

#[derive(Debug, Default)]
pub(super) struct Host {
    /// The files of the last switch, and whether the secret is saved. Both outlive a crash.
    pub(super) files: Files,
    pub(super) has_secret: bool,
    /// The number of faults that keep the program from starting.
    pub(super) failures: u32,
    pub(super) missing_versions: Vec<Digest>,
    /// The program's state, unless it is unknown.
    program: Option<Program>,
    is_running: bool,
    fetched: Vec<u8>,
}

impl Host {
    /// Ends the program. Returns whether it was running.
    pub(super) fn kill(&mut self) -> bool {
        self.program = None;
        std::mem::take(&mut self.is_running)
    }

    pub(super) fn perform(&mut self, job: InstanceJob) -> InstanceEvent {
        match job {
            InstanceJob::Restart => {
                let problem =
                    self.problem().map(|code| InstanceProblem { code, reason: code.into() });
                self.program = Some(Program::start(&self.files));
                self.is_running = problem.is_none();
                let Files { next, version, .. } = self.files;
                InstanceEvent::Restarted { next, version, problem }
            }
            InstanceJob::Call { call, .. } => {
                self.program.take_if(|_| !self.is_running);
                InstanceEvent::Answered(self.program.as_mut().map(|program| program.call(&call)))
            }
            InstanceJob::Switch { next, version, .. } => {
                // An adopted checkpoint may have replaced the files from which the program started.
                let program = self.program.take().filter(|it| it.started_at == self.files.next);
                if let Some(program) = program.filter(|_| next > self.files.next) {
                    self.files = program.files(next, version);
                }
                self.is_running = false;
                InstanceEvent::Switched
            }
        }
    }

    fn problem(&self) -> Option<&'static str> {
        if self.files.version.is_some_and(|version| self.missing_versions.contains(&version)) {
            return Some("deploy-missing");
        }
        (self.failures > 0 || !self.has_secret).then_some("program-ended")
    }

    pub(super) fn write_part(&mut self, from: u64, bytes: &[u8]) {
        if from == 0 {
            self.fetched.clear();
        }
        self.fetched.extend_from_slice(bytes);
    }

    /// Keeps the fetched checkpoint, and returns the first entry after it and the layer's state.
    pub(super) fn adopt(&mut self, state: &PackedState) -> Option<(Index, Bytes)> {
        let bytes =
            Some(std::mem::take(&mut self.fetched)).filter(|it| sha256(it) == state.digest)?;
        let file = CheckpointFile::from_wire(&bytes, usize::MAX).ok()?;
        if file.files.next >= self.files.next {
            self.files = file.files;
        }
        Some((file.next, file.layer.into()))
    }
}
