//! What the sandbox must know of an image. It knows nothing of the version that has that image.

use super::{
    files::ROOTS,
    process_status::{ProcessStatus, SignalSet},
    rules::{mechanism::AGREED_HOME, user::Owner},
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
    /// Those of its service. Each comes after those that it lies in.
    pub(crate) mounts: Vec<ServiceMount>,
    /// The user that gets a line in `/etc/passwd`.
    pub(crate) account: Option<Owner>,
    /// The names of the version's further images.
    pub(crate) hosts: Vec<String>,
    /// Its own name, if it has one. MariaDB's entrypoint deletes its root on a host `localhost`.
    pub(crate) host_name: Option<String>,
    /// Whether its `work` holds the states of those.
    pub(crate) holds_further: bool,
    /// Whether `/etc/ld.so.preload` names the library for OpenSSL.
    pub(crate) keeps_libraries: bool,
    /// Whether the overlay has the changes of an earlier run, and so the replica's files in `/etc`.
    pub(crate) is_used: bool,
}

impl ImageFolders {
    /// Returns the paths at which the program sees its state.
    pub(crate) fn of_state(&self) -> Vec<PathBuf> {
        let volumes = self.of_volumes().map(|(target, _folder)| target);
        volumes.chain(ROOTS.map(|root| Path::new(AGREED_HOME).join(root))).collect()
    }

    /// Returns where it sees each volume, and that volume's folder below `work`. Inner ones come
    /// first.
    pub(crate) fn of_volumes(&self) -> impl Iterator<Item = (PathBuf, &Path)> {
        let own = self.volumes.iter().map(|volume| (&volume.target, &volume.name));
        let shared =
            self.mounts.iter().rev().filter_map(|it| Some((&it.target, it.volume.as_ref()?)));
        own.chain(shared).map(|(target, folder)| (Path::new("/").join(target), folder.as_path()))
    }

    /// Returns where it sees the volumes that it may change, unless they lie in another of those.
    pub(crate) fn of_outermost_volumes(&self) -> Vec<PathBuf> {
        let shared = self.mounts.iter().filter(|it| it.is_writable && it.volume.is_some());
        let targets = self.volumes.iter().map(|volume| &volume.target);
        let targets = targets.chain(shared.map(|mount| &mount.target));
        let mut all = Vec::from_iter(targets.map(|target| Path::new("/").join(target)));
        all.dedup_by(|later, earlier| later.starts_with(earlier));
        all
    }
}

/// A file or a folder of the replica's that a service sees.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ServiceMount {
    /// Its absolute path on the machine, which no service can change.
    pub(crate) source: PathBuf,
    /// A relative path, in which no link may be.
    pub(crate) target: PathBuf,
    pub(crate) is_writable: bool,
    /// Whether it lies in another mount, which has its mount point.
    pub(crate) is_nested: bool,
    /// For a volume, its folder below `work`.
    pub(crate) volume: Option<PathBuf>,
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
