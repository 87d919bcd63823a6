//! The reasons why an instance's state is unknown. Such an instance is called *lost*.

use super::metrics::InstanceProblem;
use crate::{
    agreed::AgreedError,
    call::instance::NoAnswer,
    program::{Program, ProgramError},
};
use quorate_replica::{difference::Difference, instance::Mismatch};
use quorate_store::versions::UNKNOWN_FIRST;
use quorate_types::{Digest, Index};
use std::time::Duration;
use thiserror::Error;
use tokio::time::timeout;

/// How long a crashed process may take to exit after its connections broke.
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);

/// The error code for a version of the program that this replica does not have.
pub const DEPLOY_MISSING: &str = "deploy-missing";

/// The error code for an instance that answers a replayed request differently from the log.
pub(crate) const REPLAY_DIFFERS: &str = "replay-differs";

/// The code for a replay that passes over requests which the program has turned away.
pub(crate) const REPLAY_SKIPS: &str = "replay-skips";

/// The reason why the instance's state is unknown.
#[derive(Clone, Debug, Error)]
pub(crate) enum StateLoss {
    /// The program has not been started yet.
    #[error("the service's program has not been started yet")]
    NotStarted,
    /// The program exited, or does not start.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// The log switches to a version of the program that this replica does not have.
    #[error("{}", missing_version_text(.0))]
    MissingVersion(Digest),
    /// The replica restarted or lost its disk, so it does not know what the instance executed.
    #[error("the replica restarted, and does not know what the instance has executed")]
    ReplicaRestarted,
    /// The process that listens is not the one that executed the earlier requests.
    #[error("the instance was restarted")]
    Replaced,
    /// The replicas agreed on an answer, and the instance gave another one or none.
    #[error("the instance's answers differ from the agreed ones")]
    Differs,
    /// The instance lagged, and answered a missed request differently from the log.
    #[error("the instance differs from the log: it answers {0}")]
    DiffersAfterLag(Box<Difference>),
    /// The instance was restored, and answered a replayed request differently from the log.
    #[error("the instance's replay differs from the log: it answers {0}")]
    ReplayDiffers(Box<Difference>),
    /// The replay would skip an entry, but the instance may not have been ready.
    #[error("skipping entry {0} could hide a lost write: the replay waits `start_timeout_ms`")]
    MaybeUnready(Index),
    /// The replay has differed at or after a request that the program had turned away.
    #[error("entry {0} differs at or after a request that the program once turned away")]
    Shed(Index),
    /// A later state was fetched, its own state was damaged, or its epoch became known.
    #[error("the instance restarts from another state, or in a new epoch")]
    Superseded,
    /// The instance executed a request that counts as not executed.
    #[error("the instance executed a request that too few other instances answered")]
    ExecutedAlone,
    /// A call failed.
    #[error("entry {}: {error}", .index.0)]
    Call { index: Index, error: NoAnswer },
    /// The program exited while it executed a request.
    #[error("entry {}: {error}", .index.0)]
    Crashed { index: Index, error: ProgramError },
    /// The program failed or differed, which its full disk may have caused.
    #[error("the program failed while its disk was full; make room for a copy of its files")]
    DiskFull,
    /// The disk lacks its margin, of this many MiB. The instance has got no call, and only lags.
    #[error("the program gets no requests until its disk has {0} MiB and some files free")]
    NoRoom(u64),
    /// The program failed or had to be killed while it saved its state.
    #[error("{cause}; {advice}{output}")]
    NotSaved { cause: String, advice: String, output: String },
    /// The reset failed.
    #[error("the reset of the instance failed: {0}")]
    Reset(String),
    /// The snapshot could not be loaded.
    #[error("the instance did not load its saved state: {0}")]
    Load(String),
    /// After loading the snapshot, the instance answered differently from the log.
    #[error("entry {}: with its saved state the instance answers differently from the log", .0.0)]
    SnapshotDiffers(Index),
    /// A request that the replay needs was pruned from the log.
    #[error(
        "the log lacks the request of entry {}, and this replica has no later state of the \
         instance yet: the other replicas have one",
        .0.0
    )]
    Pruned(Index),
    /// The entries up to the kept state are still on their way.
    #[error("this replica's log has not yet reached the kept state at entry {0}")]
    LogBehind(Index),
    /// The log cannot be read.
    #[error("cannot read this replica's log: {0}")]
    Log(String),
}

impl From<Mismatch> for StateLoss {
    fn from(mismatch: Mismatch) -> Self {
        match mismatch {
            Mismatch::Differs => Self::Differs,
            Mismatch::ExecutedAlone => Self::ExecutedAlone,
        }
    }
}

fn missing_version_text(version: &Digest) -> String {
    if *version == UNKNOWN_FIRST {
        let text = "this member has joined without the service's program, and waits until other \
                    members send it (`copy.share_versions`)";
        return text.to_owned();
    }
    format!(
        "the log switches to version {version} of the service's program, which is missing here. \
         Usually this member fetches it by itself, and `quorate status` shows the progress. If it \
         cannot, repeat that version's `quorate deploy` here"
    )
}

impl StateLoss {
    /// Returns why a call has failed. The program's exit explains more than a broken connection.
    pub(crate) async fn of_call(
        index: Index,
        error: NoAnswer,
        program: Option<&mut Program>,
    ) -> Self {
        // Connections break a moment before the process is gone.
        if matches!(error, NoAnswer::Broken(_))
            && let Some(program) = program
            && let Ok(exit) = timeout(EXIT_TIMEOUT, program.wait_for_crash()).await
        {
            return Self::Crashed { index, error: exit };
        }
        Self::Call { index, error }
    }

    /// A stable code that `quorate explain` knows.
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::NotStarted => "program-starting",
            Self::Program(error) | Self::Crashed { error, .. } => error.code(),
            Self::MissingVersion(_) => DEPLOY_MISSING,
            Self::ReplicaRestarted | Self::MaybeUnready(_) | Self::Superseded => "copy-unknown",
            Self::Replaced => "copy-replaced",
            Self::Differs | Self::DiffersAfterLag(_) => "copy-differs",
            Self::ReplayDiffers(_) => REPLAY_DIFFERS,
            Self::Shed(_) => REPLAY_SKIPS,
            Self::ExecutedAlone => "copies-silent",
            Self::Call { error, .. } => error.code(),
            Self::DiskFull | Self::NoRoom(_) => "disk-full",
            Self::NotSaved { .. } => "program-not-saved",
            Self::Reset(_) => "copy-reset-failed",
            Self::Load(_) => "copy-load-failed",
            Self::SnapshotDiffers(_) => "copy-snapshot-unusable",
            Self::Pruned(_) => "state-missing",
            Self::LogBehind(_) | Self::Log(_) => "log-unreadable",
        }
    }

    /// Returns the loss as status pages show it.
    pub(crate) fn problem(&self) -> InstanceProblem {
        InstanceProblem { code: self.code(), reason: self.to_string() }
    }

    /// Returns whether another attempt costs next to nothing for as long as the cause lasts.
    pub(crate) fn is_cheap_to_retry(&self) -> bool {
        matches!(self, Self::MissingVersion(_) | Self::LogBehind(_) | Self::NoRoom(_))
            || self.code() == AgreedError::NoSecretYet.code()
    }

    /// Returns whether the program does not get as far as a request. Other losses end by
    /// themselves, or follow from the request at hand.
    pub(crate) fn prevents_serving(&self) -> bool {
        matches!(
            self,
            Self::Program(_)
                | Self::MissingVersion(_)
                | Self::ReplayDiffers(_)
                | Self::DiskFull
                | Self::NoRoom(_)
                | Self::NotSaved { .. }
                | Self::Reset(_)
                | Self::Load(_)
                | Self::Pruned(_)
                | Self::Log(_)
        )
    }

    /// Returns whether the program waits for the secret, because some replicas have never run.
    pub(crate) fn is_waiting_for_secret(&self) -> bool {
        matches!(self, Self::Program(error) if error.is_waiting_for_secret())
    }

    /// Returns whether the failure came with a request that the instance may have received.
    pub(crate) fn is_caused_by_request(&self) -> bool {
        match self {
            Self::Call { error, .. } => error.may_have_arrived(),
            Self::Crashed { .. } => true,
            _ => false,
        }
    }
}
