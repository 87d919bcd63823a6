//! Resets an instance to its initial state.

use crate::{call::connection::send, program::ProgramPlan, status::state_loss::StateLoss};
use bytes::Bytes;
use http::Method;
use quorate_client::Url;
use std::{path::PathBuf, process::Stdio, time::Duration};
use tokio::{process::Command, time::timeout};

/// How long a reset may take.
const RESET_TIMEOUT: Duration = Duration::from_secs(30);

/// The way to reset an instance to its initial state.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ResetMethod {
    /// A `POST` to this URL, which must return 2xx.
    Url(Url),
    /// A command, which must exit with success.
    Command {
        /// The program and its arguments.
        argv: Vec<String>,
        /// Its working directory.
        folder: PathBuf,
    },
    /// A restart in a fresh folder, if this replica runs the program itself.
    Program(Box<ProgramPlan>),
}

impl ResetMethod {
    /// Resets an instance that this replica does not run itself.
    pub(crate) async fn run(&self) -> Result<(), StateLoss> {
        let timed_out = |_| Err(format!("timed out after {} s", RESET_TIMEOUT.as_secs()));
        timeout(RESET_TIMEOUT, run(self)).await.unwrap_or_else(timed_out).map_err(StateLoss::Reset)
    }
}

async fn run(reset: &ResetMethod) -> Result<(), String> {
    match reset {
        // Starting the program resets it.
        ResetMethod::Program(_) => Ok(()),
        ResetMethod::Url(url) => {
            let sent = send(Method::POST, url, "", Bytes::new()).await;
            let status = sent.map_err(|error| error.to_string())?.1.status();
            if status.is_success() { Ok(()) } else { Err(format!("{url} answered {status}")) }
        }
        ResetMethod::Command { argv, folder } => {
            let (program, arguments) = argv.split_first().ok_or("the command is empty")?;
            let status = Command::new(program)
                .args(arguments)
                .current_dir(folder)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .kill_on_drop(true)
                .status()
                .await
                .map_err(|error| format!("{program} cannot be run: {error}"))?;
            if status.success() { Ok(()) } else { Err(format!("{program} ended with {status}")) }
        }
    }
}
