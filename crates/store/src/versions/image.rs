//! Runs a container image: a root that brings its own command.
//!
//! Its volumes are the state, and all its other writes end with the process. The version's line is
//! a JSON list of words, which no shell reads.
//!
//! | module | job |
//! |---|---|
//! | this one | derives a start from the image's configuration |
//! | `further` | does so for an image that runs beside it |
//! | `service` | lays a service's settings over that configuration |
//! | `mounts` | places a service's mounts, and writes what they show |
//! | `mounted_times` | gives mounted files their times |
//! | `shared` | creates, fills, moves and deletes the volumes of services |
//! | `asked` | finds the volumes that an image and the options ask for |
//! | `shipped` | checks the files that come with it |
//! | `words` | splits `--run` into words |
//! | `users` | looks up its user |
//! | `volumes`, `filled` | place the volumes, fill new ones, and record that |
//! | `adopted` | builds a new volume from what the program had written there |
//! | `claims` | gives the files that enter a volume their owners |
//! | `outside` | notices data outside the volumes |
//! | `changes` | lists the files there |
//! | `carried` | keeps those that a worker creates at its start |
//! | `own_files` | stores the replica's own files in the state |

pub(crate) mod adopted;
pub(crate) mod carried;
pub mod changes;
mod claims;
pub(crate) mod filled;
pub mod further;
pub(crate) mod mounted_times;
mod mounts;
pub(crate) mod own_files;
pub(crate) mod service;
pub mod shared;
pub(crate) mod shipped;
#[cfg(test)]
mod tests;
mod volumes;

pub(crate) use filled::FILLED_FILE;
pub(crate) use service::ServiceStart;

use super::ProgramVersions;
use quorate_image::{ImageConfig, placing::place_volumes, process::words_of, users::UserFiles};
use quorate_inodes::Table;
use quorate_types::Digest;
use quorate_version::{
    Bundle, FilesError, Profile,
    image_parts::{ImageCommand, ImageFolders, Volume},
    layout,
    rules::user::ImageUser,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// How a stored image starts.
#[derive(Clone, Debug)]
pub struct ImageStart {
    /// Its unpacked files.
    pub root: PathBuf,
    /// A worker and a job have none.
    pub port: Option<u16>,
    /// The user of its first process.
    pub user: ImageUser,
    /// The file with its owners, from edition 4 on.
    pub owners: PathBuf,
    /// The file that lists its entries, if it runs as a container.
    pub listed: Option<PathBuf>,
    /// The variables of that process.
    pub variables: BTreeMap<String, String>,
    /// What that process runs.
    pub command: ImageCommand,
    /// Its working directory and its volumes.
    pub folders: ImageFolders,
    /// `None` without a bundle.
    pub service: Option<ServiceStart>,
    records_volumes: bool,
}

impl ProgramVersions {
    /// Returns the id of a stored image's user, and the home that its list of users gives that id.
    pub(crate) fn account_of(&self, version: &Digest) -> Option<(u32, PathBuf)> {
        let start = self.prepare_inputs(&self.get(version).ok()?).ok()?.image?;
        let id = start.user.ids.user;
        Some((id, UserFiles::read(&start.root).home_of(&id.to_string()).into()))
    }
}

impl ImageStart {
    /// Returns the start of a version whose image is unpacked, or `None` if it has no image.
    pub(crate) fn of_program(
        store: &ProgramVersions,
        rules: &Profile,
        line: &str,
        bundle: Option<&Bundle>,
    ) -> Result<Option<Self>, FilesError> {
        let Some((id, own)) = rules.root_hash().zip(rules.image.as_ref()) else { return Ok(None) };
        let service = bundle.zip(own.name.as_ref()).and_then(|(all, name)| all.service(name));
        let config = store.roots().image_config(id)?.with(service);
        let start = || {
            let line = if service.is_some() { config.line(None)? } else { line.to_owned() };
            let start = Self::of(store, rules, &config, &line)?;
            let start = Self { port: Some(config.port(own)?), ..start };
            start.with_service(bundle.zip(service))
        };
        start().map(Some).map_err(FilesError::Options)
    }

    /// Returns the start of the unpacked image that these rules name, without a port.
    fn of(
        store: &ProgramVersions,
        version: &Profile,
        config: &ImageConfig,
        line: &str,
    ) -> Result<Self, String> {
        let image = version.unpacked_root().zip(version.image.as_ref());
        let (unpacked, rules) = image.ok_or("an image is named by 64 hex digits")?;
        let root = store.roots().files(unpacked);
        let listed = version.behaviour().has_container.then(|| store.roots().list(unpacked));
        let (user, home) = config.user(rules, &root, unpacked.layout)?;
        Ok(Self {
            port: None,
            variables: config.variables(&home),
            user,
            owners: store.roots().owners(unpacked),
            listed: listed.transpose().map_err(|error| error.to_string())?,
            command: ImageCommand { words: words_of(line)?, stop_signal: config.stop_signal()? },
            folders: ImageFolders {
                working: Path::new("/").join(&config.process.working_dir),
                volumes: place_volumes(root.as_path(), rules)?,
                mounts: Vec::new(),
                account: None,
                holds_further: version.has_further_folder(),
                keeps_libraries: version.behaviour().keeps_libraries,
                is_used: false,
                is_read_only: false,
                shared_bytes: None,
                hosts: version.further_names(),
                host_name: rules.name.clone(),
            },
            root,
            service: None,
            records_volumes: version.behaviour().records_volumes,
        })
    }

    /// Gives its user an account, if the image has none. PostgreSQL's tools need one.
    pub fn add_missing_account(&mut self) {
        let ids = self.user.ids;
        let has_account = UserFiles::read(&self.root).has_account(ids.user);
        self.folders.account = (!has_account).then_some(ids);
    }

    /// Makes sure that each volume is a folder below the program's folder `home`. The state
    /// `is_deployed` if another version has left it.
    pub fn fill_volumes(
        &self,
        home: &Path,
        time: Option<SystemTime>,
        is_deployed: bool,
        table: Option<&Table>,
    ) -> Result<(), FilesError> {
        // That of a further image is a link, which the replica has made.
        let work = layout::work(home).canonicalize().map_err(FilesError::at(home))?;
        let record = if self.records_volumes { filled::read(&work) } else { Ok(None) };
        let record = record.map_err(FilesError::at(&work))?;
        // With a record, only a new volume can look like one that a deployment has added.
        let is_deployed = is_deployed || record.is_some();
        let filled = record.clone().unwrap_or_default();
        for volume in &self.folders.volumes {
            let copies = volumes::fill(volume, &work, &self.root, time, is_deployed, &filled)?;
            self.claim(table, &copies).map_err(FilesError::at(&work))?;
        }
        let all = self.folders.volumes.iter().flat_map(Volume::names).cloned().collect();
        if self.records_volumes && record.as_ref() != Some(&all) {
            filled::write(&work, &all, time).map_err(FilesError::at(&work))?;
        }
        Ok(())
    }
}
