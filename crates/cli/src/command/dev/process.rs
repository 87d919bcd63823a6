//! Starts replicas and sequencers as processes of this binary.

use crate::{Failure, runtime::own_binary};
use quorate_system::Restart;
use std::{io, path::Path, process::Stdio, time::Duration};
use tokio::process::Command;

/// The restart policy for replicas and sequencers.
pub(super) const RESTART: Restart = Restart::after(Duration::from_secs(3));

/// Returns the command that runs `subcommand` with a configuration, and appends to a log file.
pub(super) fn command(subcommand: &str, config: &Path, log: &Path) -> Result<Command, Failure> {
    let file = crate::log::open(log).map_err(|error| Failure::file(log, &error))?;
    let mut command = Command::new(own_binary());
    command.args([subcommand, "--with-parent", "--config"]).arg(config);
    command.stdout(Stdio::null()).stderr(file);
    Ok(command)
}

/// Explains why the replica or sequencer of this name did not start.
pub(super) fn not_started(name: impl std::fmt::Display, error: &io::Error) -> Failure {
    Failure::failed("dev-spawn", format_args!("{name} cannot be started: {error}"))
}
