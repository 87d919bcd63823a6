//! What the sandbox must know of an image. It knows nothing of the version that has that image.

use super::{
    layout::ROOTS,
    rules::{mechanism::AGREED_HOME, user::Owner},
};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The folder in `work` that holds the states of the further images.
pub const FURTHER_FOLDER: &str = "quorate";

/// The first process of an image.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ImageCommand {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// The number of the signal that stops it.
    pub stop_signal: i32,
}

/// What the sandbox needs to know of an image, besides its root.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ImageFolders {
    /// The working directory.
    pub working: PathBuf,
    /// The folders that hold its state.
    pub volumes: Vec<Volume>,
    /// Those of its service. Each comes after those that it lies in.
    pub mounts: Vec<ServiceMount>,
    /// The user that gets a line in `/etc/passwd`.
    pub account: Option<Owner>,
    /// The names of the version's further images.
    pub hosts: Vec<String>,
    /// Its own name, if it has one. MariaDB's entrypoint deletes its root on a host `localhost`.
    pub host_name: Option<String>,
    /// Whether its `work` holds the states of those.
    pub holds_further: bool,
    /// Whether `/etc/ld.so.preload` names the library for OpenSSL.
    pub keeps_libraries: bool,
    /// Whether the overlay has the changes of an earlier run, and so the replica's files in `/etc`.
    pub is_used: bool,
    /// Whether only its mounts are writable.
    pub is_read_only: bool,
    /// The size of its `/dev/shm`, if that has a limit.
    pub shared_bytes: Option<u64>,
}

impl ImageFolders {
    /// Returns the paths at which the program sees its state.
    pub fn of_state(&self) -> Vec<PathBuf> {
        let volumes = self.of_volumes().map(|(target, _folder)| target);
        volumes.chain(ROOTS.map(|root| Path::new(AGREED_HOME).join(root))).collect()
    }

    /// Returns where it sees each volume, and that volume's folder below `work`. Inner ones come
    /// first.
    pub fn of_volumes(&self) -> impl Iterator<Item = (PathBuf, &Path)> {
        let own = self.volumes.iter().map(|volume| (&volume.target, &volume.name));
        let shared =
            self.mounts.iter().rev().filter_map(|it| Some((&it.target, it.volume.as_ref()?)));
        own.chain(shared).map(|(target, folder)| (Path::new("/").join(target), folder.as_path()))
    }

    /// Returns where it sees the volumes that it may change, unless they lie in another of those.
    pub fn of_outermost_volumes(&self) -> Vec<PathBuf> {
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
pub struct ServiceMount {
    /// Its absolute path on the machine, which no service can change.
    pub source: PathBuf,
    /// A relative path, in which no link may be.
    pub target: PathBuf,
    /// Whether the service may change it.
    pub is_writable: bool,
    /// Whether its files can be executed.
    pub executes: bool,
    /// Whether it lies in another mount, which has its mount point.
    pub is_nested: bool,
    /// For a volume, its folder below `work`.
    pub volume: Option<PathBuf>,
    /// The size of a temporary folder that has a limit. It is kept in memory then.
    pub bytes: Option<u64>,
}

/// A volume that is not inside another. Its paths are relative.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Volume {
    /// Its folder below `work`.
    pub name: PathBuf,
    /// Where that leads in the image, without links.
    pub target: PathBuf,
    /// The names of the volumes inside it.
    #[serde(skip)]
    pub inner: Vec<PathBuf>,
}

/// Its name in the folder of the further images. No image's name begins with a dot.
pub const VOLUMES_FOLDER: &str = ".volumes";

/// Returns the path of a volume below `work`.
pub fn folder_of(name: &str) -> PathBuf {
    Path::new(FURTHER_FOLDER).join(VOLUMES_FOLDER).join(name)
}

impl Volume {
    /// Gives it those of these volumes that lie inside it.
    pub fn around(self, names: &[&Path]) -> Self {
        let inner = names.iter().filter(|name| name.starts_with(&self.name));
        Self { inner: inner.map(PathBuf::from).collect(), ..self }
    }

    /// Returns its folder below `work`, and those of the inner volumes.
    pub fn names(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.name].into_iter().chain(&self.inner)
    }
}
