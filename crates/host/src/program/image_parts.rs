//! What the sandbox must know of an image. It knows nothing of the version that has that image.

use super::{
    files::ROOTS,
    process_status::{ProcessStatus, SignalSet},
    rules::mechanism::AGREED_HOME,
};
use serde::{Deserialize, Serialize};
use std::{
    io,
    path::{Path, PathBuf},
};

/// The folder in `work` that holds the states of the further images.
pub const FURTHER_FOLDER: &str = "quorate";

/// The first process of an image.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ImageCommand {
    pub(crate) words: Vec<String>,
    pub(crate) stop_signal: i32,
}

impl ImageCommand {
    /// Keeps the program from inheriting that its stop signal is ignored, as a shell arranges for a
    /// job in the background. An idle handler has the same effect here, and is not inherited.
    pub(crate) fn restore_stop_signal(&self) -> io::Result<()> {
        if ProcessStatus::own()?.has(SignalSet::Ignored, self.stop_signal) {
            drop(tokio::signal::unix::signal(self.stop_signal.into())?);
        }
        Ok(())
    }
}

/// What the sandbox needs to know of an image, besides its root.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ImageFolders {
    pub(crate) working: PathBuf,
    pub(crate) volumes: Vec<Volume>,
    /// The names of the version's further images.
    pub(crate) hosts: Vec<String>,
    /// Its own name, if it has one. MariaDB's entrypoint deletes its root on a host `localhost`.
    pub(crate) host_name: Option<String>,
    /// Whether its `work` holds the states of those.
    pub(crate) holds_further: bool,
}

impl ImageFolders {
    /// Returns the paths at which the program sees its state.
    pub(crate) fn of_state(&self) -> Vec<PathBuf> {
        let volumes = self.volumes.iter().map(|volume| Path::new("/").join(&volume.target));
        volumes.chain(ROOTS.map(|root| Path::new(AGREED_HOME).join(root))).collect()
    }
}

/// A volume that is not inside another. Its paths are relative.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Volume {
    /// Its folder below `work`.
    pub(crate) name: PathBuf,
    /// Where that leads in the image, without links.
    pub(crate) target: PathBuf,
    /// The names of the volumes inside it.
    #[serde(skip)]
    pub(crate) inner: Vec<PathBuf>,
}
