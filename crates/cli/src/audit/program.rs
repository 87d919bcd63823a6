//! The program that an audit starts by itself, in each version that the log names.

use crate::{
    Console, Failure,
    files::{create_temp_folder, remove_folder},
    notices::notice_board,
};
use quorate_client::Endpoint;
use quorate_config::Config;
use quorate_host::{InstanceProblem, ReplayProgram, agreed::AgreedError, program::Mechanism};
use quorate_node::backup::versions_in;
use quorate_replica::retries::Retries;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// Dropping this stops the program, and then removes its folder.
pub(super) struct OwnedProgram {
    pub(super) program: ReplayProgram,
    /// The attempts at the first request after a start.
    pub(super) retries: Option<Retries>,
    start_timeout: Duration,
    secret: PathBuf,
    _folder: TemporaryFolder,
}

struct TemporaryFolder(PathBuf);

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        remove_folder(&self.0);
    }
}

impl OwnedProgram {
    /// Prepares a replica's program, if it has one. `audited` is a folder or a URL.
    pub(super) fn of(
        config: &Config,
        audited: &Path,
        console: &Console,
    ) -> Result<Option<Self>, Failure> {
        let folder = TemporaryFolder(create_temp_folder("quorate-audit")?);
        let (Some(mut plan), Some(replica)) =
            (config.program_plan(folder.0.join("program")), config.program())
        else {
            return Ok(None);
        };
        plan.notices = notice_board(plan.rules().has(Mechanism::Trace), console);
        let mut program = ReplayProgram::new(plan).map_err(failed)?;
        let stores = [versions_in(audited), versions_in(&audited.join("data"))];
        program
            .follow(replica, stores.into_iter().find(|store| store.path().is_dir()))
            .map_err(failed)?;
        Ok(Some(Self {
            program,
            retries: None,
            start_timeout: replica.start_timeout,
            secret: config.keys().join("common.key"),
            _folder: folder,
        }))
    }

    /// Starts the program unless it runs. Only a call does so, because a version may have been
    /// replaced without ever starting.
    pub(super) async fn start(&mut self) -> Result<Option<Endpoint>, Failure> {
        if self.program.process().is_some() {
            return Ok(None);
        }
        self.retries = Some(Retries::new(self.start_timeout));
        match self.program.restart().await {
            Err(problem) if problem.reason == AgreedError::NoSecretYet.to_string() => {
                let message = format!(
                    "the program needs {}, and the secrets of earlier epochs",
                    self.secret.display()
                );
                Err(Failure::failed(problem.code, message)
                    .hint("use the configuration and the keys of a replica that has run"))
            }
            started => started.map(Some).map_err(failed),
        }
    }

    /// Restarts the program and gives it more time, if an attempt is left.
    pub(super) async fn retry(&mut self) -> Result<Option<Endpoint>, Failure> {
        let Some(retries) = &mut self.retries else { return Ok(None) };
        retries.fail();
        if retries.is_over() {
            return Ok(None);
        }
        let endpoint = self.program.restart().await.map_err(failed)?;
        tokio::time::sleep(retries.wait()).await;
        Ok(Some(endpoint))
    }
}

pub(super) fn failed(problem: InstanceProblem) -> Failure {
    Failure::failed(problem.code, problem.reason)
}
