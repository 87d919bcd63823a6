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
//! | `outside` | notices data outside the volumes |
//! | `changes` | lists the files there |
//! | `carried` | keeps those that a worker creates at its start |
//! | `own_files` | stores the replica's own files in the state |

pub(crate) mod adopted;
mod asked;
pub(crate) mod carried;
pub(crate) mod changes;
mod filled;
pub(crate) mod further;
pub(crate) mod mounted_times;
mod mounts;
mod outside;
pub(crate) mod own_files;
mod service;
pub(crate) mod shared;
pub(super) mod shipped;
#[cfg(test)]
mod tests;
mod users;
mod volumes;
mod words;

pub(crate) use filled::FILLED_FILE;
pub(crate) use outside::OutsideWrites;
pub(crate) use service::ServiceStart;

use super::{ProgramVersions, root::Layout};
use crate::program::{
    Bundle, FilesError, Image, ImageConfig, ImageRules, Profile, files,
    image_parts::{ImageCommand, ImageFolders, Volume},
    rules::user::ImageUser,
};
use nix::sys::signal::Signal;
use quorate_types::Digest;
use std::{
    collections::BTreeMap,
    fs,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::SystemTime,
};
use users::UserFiles;

/// How a stored image starts.
#[derive(Clone, Debug)]
pub(crate) struct ImageStart {
    /// Its unpacked files.
    pub(crate) root: PathBuf,
    /// A worker and a job have none.
    pub(crate) port: Option<u16>,
    pub(crate) user: ImageUser,
    /// The file with its owners, from edition 4 on.
    pub(crate) owners: PathBuf,
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) command: ImageCommand,
    pub(crate) folders: ImageFolders,
    /// `None` without a bundle.
    pub(crate) service: Option<ServiceStart>,
    records_volumes: bool,
}

impl Image {
    /// Returns a version's line. `run` replaces the image's `Cmd`.
    pub fn line(&self, run: Option<&str>) -> Result<String, FilesError> {
        let arguments = run.map(words::split).transpose();
        arguments.and_then(|words| self.config.line(words)).map_err(FilesError::Options)
    }

    /// Returns the port on which it gets requests under these rules.
    pub fn port(&self, rules: &ImageRules) -> Result<u16, FilesError> {
        self.config.port(rules).map_err(FilesError::Options)
    }

    /// Whether a folder holds the image's working folder, and that is not empty.
    #[must_use]
    pub fn may_have_code_in(&self, folder: &str) -> bool {
        let working = Path::new("/").join(&self.config.process.working_dir);
        working.starts_with(folder) && self.has_files_in(&working)
    }

    /// Checks that it could start under a version's complete rules.
    pub fn check(&self, rules: &ImageRules) -> Result<(), FilesError> {
        self.port(rules).and_then(|_port| self.check_without_port(rules))
    }

    fn check_without_port(&self, rules: &ImageRules) -> Result<(), FilesError> {
        let check = || {
            rules.check().and(self.config.stop_signal())?;
            Volume::place_all(self.files(), rules).map(drop)
        };
        check().map_err(FilesError::Options)
    }
}

fn words_of(line: &str) -> Result<Vec<String>, String> {
    let words: Vec<String> = serde_json::from_str(line).unwrap_or_default();
    if words.first().is_none_or(String::is_empty) {
        return Err("the image has no command; name one with --run".to_owned());
    }
    Ok(words)
}

/// The real-time signals, as container runtimes number them.
const REAL_TIME: RangeInclusive<i32> = 34..=64;

fn signal_named(name: &str) -> Option<i32> {
    for (prefix, base) in [("RTMIN", REAL_TIME.start()), ("RTMAX", REAL_TIME.end())] {
        if let Some(offset) = name.strip_prefix(prefix) {
            let offset = if offset.is_empty() { 0 } else { offset.parse::<i8>().ok()? };
            return Some(base + i32::from(offset)).filter(|number| REAL_TIME.contains(number));
        }
    }
    format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32)
}

impl ImageConfig {
    /// Returns the TCP ports that the image exposes.
    #[must_use]
    pub fn exposed_ports(&self) -> Vec<u16> {
        let exposed = self.process.exposed_ports.keys().map(|name| name.to_ascii_lowercase());
        let numbers = exposed.filter_map(|name| name.trim_end_matches("/tcp").parse().ok());
        let mut ports: Vec<u16> = numbers.filter(|port| *port > 0).collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    }

    fn line(&self, arguments: Option<Vec<String>>) -> Result<String, String> {
        let process = &self.process;
        // This is how an image resets the entrypoint of its base.
        let entrypoint = if process.entrypoint == [""] { &[] } else { &process.entrypoint[..] };
        let words = [entrypoint, arguments.as_ref().unwrap_or(&process.cmd)].concat();
        let line = serde_json::json!(words).to_string();
        words_of(&line).and(Ok(line))
    }

    fn port(&self, rules: &ImageRules) -> Result<u16, String> {
        let ports = self.exposed_ports();
        match (rules.port, &ports[..]) {
            (Some(port), _) | (None, &[port]) => Ok(port),
            (None, []) => Err("the image exposes no port; name it with --service-port".to_owned()),
            (None, _) => Err(format!(
                "the image exposes the ports {ports:?}; pass the one for plain HTTP as --service-port"
            )),
        }
    }

    fn stop_signal(&self) -> Result<i32, String> {
        let name = self.process.stop_signal.trim().to_ascii_uppercase();
        let signal = match name.parse::<i32>() {
            _ if name.is_empty() => Some(libc::SIGTERM),
            Ok(number) => Some(number),
            Err(_) => signal_named(name.trim_start_matches("SIG")),
        };
        let exists = |number: &i32| Signal::try_from(*number).is_ok() || REAL_TIME.contains(number);
        signal.filter(exists).ok_or_else(|| {
            format!("the image's stop signal {name:?} is not supported; build it with another")
        })
    }

    /// Returns the image's variables, which may override this `HOME`.
    fn variables(&self, home: &str) -> BTreeMap<String, String> {
        let own = self.process.env.iter().filter_map(|variable| variable.split_once('='));
        let all = [("HOME", home)].into_iter().chain(own);
        all.map(|(name, value)| (name.into(), value.into())).collect()
    }

    /// Returns who the first process is, and its `HOME`.
    fn user(
        &self,
        rules: &ImageRules,
        root: &Path,
        layout: Layout,
    ) -> Result<(ImageUser, String), String> {
        let files = UserFiles::read(root);
        if layout != Layout::Container {
            let home = files.without_other_encodings().home_of(&self.process.user);
            return Ok((ImageUser::agreed(), home));
        }
        let name = rules.user.as_ref().unwrap_or(&self.process.user);
        Ok((files.resolve(name)?, files.home_of(name)))
    }
}

impl ProgramVersions {
    /// Returns the id of a stored image's user, and the home that its list of users gives that id.
    pub(in crate::program) fn account_of(&self, version: &Digest) -> Option<(u32, PathBuf)> {
        let command = fs::read_to_string(self.folder(version).join("line")).ok()?;
        let start = self.prepare_inputs(&command).ok()?.image?;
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
        let (user, home) = config.user(rules, &root, unpacked.layout)?;
        Ok(Self {
            port: None,
            variables: config.variables(&home),
            user,
            owners: store.roots().owners(unpacked),
            command: ImageCommand { words: words_of(line)?, stop_signal: config.stop_signal()? },
            folders: ImageFolders {
                working: Path::new("/").join(&config.process.working_dir),
                volumes: Volume::place_all(root.as_path(), rules)?,
                mounts: Vec::new(),
                account: None,
                holds_further: version.has_further_folder(),
                keeps_libraries: version.behaviour().keeps_libraries,
                is_used: false,
                hosts: version.further_names(),
                host_name: rules.name.clone(),
            },
            root,
            service: None,
            records_volumes: version.behaviour().records_volumes,
        })
    }

    /// Gives its user an account, if the image has none. PostgreSQL's tools need one.
    pub(crate) fn add_missing_account(&mut self) {
        let ids = self.user.ids;
        let has_account = UserFiles::read(&self.root).has_account(ids.user);
        self.folders.account = (!has_account).then_some(ids);
    }

    /// Makes sure that each volume is a folder below the program's folder `home`. The state
    /// `is_deployed` if another version has left it.
    pub(crate) fn fill_volumes(
        &self,
        home: &Path,
        time: Option<SystemTime>,
        is_deployed: bool,
    ) -> Result<(), FilesError> {
        // That of a further image is a link, which the replica has made.
        let work = files::work(home).canonicalize().map_err(FilesError::at(home))?;
        let record = if self.records_volumes { filled::read(&work) } else { Ok(None) };
        let record = record.map_err(FilesError::at(&work))?;
        // With a record, only a new volume can look like one that a deployment has added.
        let is_deployed = is_deployed || record.is_some();
        let filled = record.clone().unwrap_or_default();
        for volume in &self.folders.volumes {
            volume.fill(&work, &self.root, time, is_deployed, &filled)?;
        }
        let all = self.folders.volumes.iter().flat_map(Volume::names).cloned().collect();
        if self.records_volumes && record.as_ref() != Some(&all) {
            filled::write(&work, &all, time).map_err(FilesError::at(&work))?;
        }
        Ok(())
    }
}
