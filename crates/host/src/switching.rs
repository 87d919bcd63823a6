//! What replicas and sequencers both do to stop a program, and to start it from kept files.

pub(super) mod dumping;
pub(super) mod file_checks;
pub(super) mod saving;

use crate::{program::ProgramError, status::state_loss::StateLoss};
use quorate_version::FilesError;
use tokio::task::spawn_blocking;

/// Runs file operations on another thread, so that the host's thread can handle waiting calls.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FilesError> + Send + 'static,
) -> Result<T, StateLoss> {
    match spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| StateLoss::Program(ProgramError::Files(error))),
        Err(error) => Err(StateLoss::Reset(error.to_string())),
    }
}
