//! The program that an audit starts by itself, in each version that the log names.

use crate::{
    Error, Listener,
    files::{create_temp_folder, remove_folder},
};
use quorate_config::Config;
use quorate_host::{InstanceProblem, ReplayProgram, agreed::AgreedError, program::InstanceAddress};
use quorate_replica::retries::Retries;
use quorate_store::{Store, states::KeptStates};
use quorate_version::Mechanism;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// Dropping this stops the program, and then removes its folder.
pub(crate) struct OwnedProgram {
    pub(crate) program: ReplayProgram,
    /// The attempts at the first request after a start.
    pub(crate) retries: Option<Retries>,
    start_timeout: Duration,
    /// What to report if a start lacks its secret.
    no_secret: Error,
    _folder: Option<TemporaryFolder>,
}

pub(crate) struct TemporaryFolder(PathBuf);

impl TemporaryFolder {
    pub(crate) fn create() -> Result<Self, Error> {
        create_temp_folder("quorate-audit").map(Self)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        remove_folder(&self.0);
    }
}

impl OwnedProgram {
    /// Prepares a replica's program, if it has one. `audited` is a folder or a URL.
    pub(crate) fn of(
        config: &Config,
        audited: &Path,
        listener: &Listener,
    ) -> Result<Option<Self>, Error> {
        let folder = TemporaryFolder::create()?;
        let owned = Self::at(folder.0.join("program"), config, store_in(audited), listener)?;
        Ok(owned.map(|owned| Self { _folder: Some(folder), ..owned }))
    }

    /// Likewise, but in a private folder that the caller removes.
    pub(crate) fn at(
        home: PathBuf,
        config: &Config,
        audited: Option<KeptStates>,
        listener: &Listener,
    ) -> Result<Option<Self>, Error> {
        let (Some(mut plan), Some(replica)) = (config.program_plan(home), config.program()) else {
            return Ok(None);
        };
        plan.notices = listener.notice_board(plan.rules().has(Mechanism::Trace));
        let mut program = ReplayProgram::new(plan).map_err(failed)?;
        let versions = audited.map(|states| states.versions().clone());
        program.follow(replica, versions).map_err(failed)?;
        let secret = config.keys().join("common.key");
        let message =
            format!("the program needs {}, and the secrets of earlier epochs", secret.display());
        let no_secret = Error::failed(AgreedError::NoSecretYet.code(), message)
            .hint("use the configuration and the keys of a replica that has run");
        Ok(Some(Self::new(program, None, replica.start_timeout, no_secret)))
    }

    pub(crate) fn new(
        program: ReplayProgram,
        folder: Option<TemporaryFolder>,
        start_timeout: Duration,
        no_secret: Error,
    ) -> Self {
        Self { program, retries: None, start_timeout, no_secret, _folder: folder }
    }

    /// Starts the program unless it runs. Only a call does so, because a version may have been
    /// replaced without ever starting.
    pub(crate) async fn start(&mut self) -> Result<Option<InstanceAddress>, Error> {
        if self.program.process().is_some() {
            return Ok(None);
        }
        self.retries = Some(Retries::new(self.start_timeout));
        match self.program.restart().await {
            Err(problem) if problem.reason == AgreedError::NoSecretYet.to_string() => {
                Err(self.no_secret.clone())
            }
            started => started.map(Some).map_err(failed),
        }
    }

    /// Restarts the program and gives it more time, if an attempt is left.
    pub(crate) async fn retry(&mut self) -> Result<Option<InstanceAddress>, Error> {
        let Some(retries) = &mut self.retries else { return Ok(None) };
        retries.fail();
        if retries.is_over() {
            return Ok(None);
        }
        let address = self.program.restart().await.map_err(failed)?;
        if let Some(process) = self.program.process() {
            process.replay_in_real_time();
        }
        tokio::time::sleep(retries.wait()).await;
        Ok(Some(address))
    }
}

/// Returns the versions and the states of a backup, a data folder or a replica's folder.
pub(crate) fn store_in(audited: &Path) -> Option<KeptStates> {
    let stores = [audited, &audited.join("data")].map(|folder| Store::at(folder).states());
    stores.into_iter().find(|store| store.path().is_dir())
}

pub(crate) fn failed(problem: InstanceProblem) -> Error {
    Error::failed(problem.code, problem.reason)
}
