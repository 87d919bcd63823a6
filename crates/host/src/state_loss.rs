//! The reasons why an instance's state is not known.

use super::{instance::NoAnswer, program::ProgramError};
use quorate_replica::difference::Difference;
use quorate_types::{Digest, Index};
use thiserror::Error;

/// The code of an instance whose version of the program is not here.
pub const DEPLOY_MISSING: &str = "deploy-missing";

/// The code of an instance that answers a replayed request differently from the log.
pub(super) const REPLAY_DIFFERS: &str = "replay-differs";

/// Why it is not known what the instance holds.
#[derive(Clone, Debug, Error)]
pub(super) enum StateLoss {
    /// Its program was not started yet.
    #[error("the service's program is to be started")]
    NotStarted,
    /// Its program ended, or does not start.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// Another version of the program goes on, which is not here.
    #[error(
        "version {0} of the service's program goes on, and is not here: `quorate deploy --config` \
         with its command line and files brings it"
    )]
    MissingVersion(Digest),
    /// This process does not know what went before it.
    #[error("the replica was started again, and the instance may have executed more than is known")]
    ReplicaRestarted,
    /// Another process listens in its place than the one that executed what went before.
    #[error("the instance was restarted")]
    Replaced,
    /// It answered otherwise, or not at all, where an answer was agreed on.
    #[error("the instance's answers are not those that were agreed on")]
    Differs,
    /// It lagged, and answered a request that it had missed differently from the log.
    #[error("the instance differs from the log: it answers {0}")]
    DiffersAfterLag(Box<Difference>),
    /// It was restored, and answered a replayed request differently from the log.
    #[error("the instance's replay differs from the log: it answers {0}")]
    ReplayDiffers(Box<Difference>),
    /// The replay would pass over an entry, but the instance may not have been ready.
    #[error("passing over entry {0} could hide a lost write: the replay waits `start_timeout_ms`")]
    MaybeUnready(Index),
    /// It executed what counts as not executed.
    #[error("it executed a request that too few other instances answered")]
    ExecutedAlone,
    /// A call failed.
    #[error("entry {}: {error}", .index.0)]
    Call { index: Index, error: NoAnswer },
    /// Its program ended while it executed a request.
    #[error("entry {}: {error}", .index.0)]
    Crashed { index: Index, error: ProgramError },
    /// It could not be reset.
    #[error("the instance was not reset: {0}")]
    Reset(String),
    /// Its saved state could not be put back.
    #[error("the instance did not take its saved state back: {0}")]
    Load(String),
    /// After its saved state was put back, it did not answer as was agreed.
    #[error("entry {}: with its saved state the instance answers differently from the log", .0.0)]
    SnapshotDiffers(Index),
    /// What it executed was pruned from the log.
    #[error(
        "the log lacks the request of entry {}, and no later state of the instance is here yet: \
         the other replicas have one",
        .0.0
    )]
    Pruned(Index),
    /// The log does not show what it executed.
    #[error("the log cannot be read here: {0}")]
    Log(String),
}

impl StateLoss {
    /// A stable code that `quorate explain` knows.
    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::NotStarted => "program-starting",
            Self::Program(error) | Self::Crashed { error, .. } => error.code(),
            Self::MissingVersion(_) => DEPLOY_MISSING,
            Self::ReplicaRestarted | Self::MaybeUnready(_) => "copy-unknown",
            Self::Replaced => "copy-replaced",
            Self::Differs | Self::DiffersAfterLag(_) => "copy-differs",
            Self::ReplayDiffers(_) => REPLAY_DIFFERS,
            Self::ExecutedAlone => "copies-silent",
            Self::Call { error, .. } => error.code(),
            Self::Reset(_) => "copy-reset-failed",
            Self::Load(_) => "copy-load-failed",
            Self::SnapshotDiffers(_) => "copy-snapshot-unusable",
            Self::Pruned(_) => "state-missing",
            Self::Log(_) => "log-unreadable",
        }
    }

    /// Whether a program waits for replicas that never ran.
    pub(super) fn is_waiting_for_secret(&self) -> bool {
        matches!(self, Self::Program(error) if error.is_waiting_for_secret())
    }

    /// Whether it came with a request that the instance may have seen.
    pub(super) fn is_caused_by_request(&self) -> bool {
        match self {
            Self::Call { error, .. } => error.may_have_arrived(),
            Self::Crashed { .. } => true,
            _ => false,
        }
    }
}
