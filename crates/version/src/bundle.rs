//! The settings and the mounted files of a version's services, as a Compose file gives them.
//!
//! They hold passwords, so only their hash is part of the version's command line. It covers one
//! canonical JSON text. So no key here changes its name or its position, and a new one is left out
//! unless it is set.
//!
//! ```text
//! DATA/versions/roots/HASH.bundle   that text, with mode 0600
//! ```
//!
//! # Format
//!
//! A bundle's hash covers one JSON text without white space. An object's keys are in the order
//! given here, and maps and sets are in byte order. The text has `services`, in the order of their
//! start, and then `files`. The version's command line is `service NAME`, with the program's name,
//! and `with` has the other services in the same order.
//!
//! A service has these keys. `name` is always written, and the others only if they are set.
//!
//! - **`name`:** its name, in lower case.
//! - **`job`:** `true` if the start waits for its exit.
//! - **`entrypoint`, `command`:** lists of words, which replace the image's. `entrypoint` also
//!   drops its `Cmd`.
//! - **`variables`:** a map, which overrides the image's.
//! - **`user`, `working_folder`, `stop_signal`:** texts, which replace the image's.
//! - **`exposed`:** the TCP ports that replace the image's; `[]` for a worker.
//! - **`host_name`, `aliases`:** its host name, unless that is `name`, and a set of further names.
//!   From edition 6 on, the host name may be any line of 64 bytes. DNS then lacks it.
//! - **`mounts`:** by absolute target: `{"volume":{"name":NAME,"writable":BOOL,"fills":BOOL}}`,
//!   `{"files":POSITION}` or `"temporary"`.
//! - **`restart`:** `"always"` or `{"on_failure":MOST}`, where 0 sets no limit. A version before
//!   edition 6 has the bundle without this key, and without the next two.
//! - **`read_only`:** `true` if it can write only to its mounts.
//! - **`protection`:** see `crates/version/src/protection.rs`.
//!
//! An entry of `files` is `{"file":BASE64}`, `{"program":BASE64}` or `{"folder":{NAME:ENTRY}}`. No
//! owner, time, project name or order of keys enters a bundle. A deployment with a bundle, or after
//! one, inherits none of `root`, `image`, `env_file`, `bundle` and `with`. It drops the program's
//! own dump script if another service gets the requests.
//!
//! # What a program sees
//!
//! - **A volume.** It is `work/quorate/.volumes/NAME` of the state, which only its mounts show. A
//!   start deletes those that no service mounts.
//! - **NAME of an unnamed one:** `SERVICE@TARGET`, or `@PATH` for a folder of the project. In the
//!   path, `%` becomes `%25`, `+` becomes `%2B`, and `/` becomes `+`.
//! - **A missing volume.** It takes over the first folder with entries that one of its services has
//!   at the target: its unnamed volume if nobody mounts that, `work/quorate/SERVICE/TARGET`, or for
//!   the program `work/TARGET`, unless another service has another missing volume there and no
//!   folder for it. Inner folders move first. Otherwise the first mount with `fills` whose image
//!   has entries there fills it. Both go by the order of the start.
//! - **A volume that a deployment adds.** Unless it will take a folder over, it gets what a service
//!   has written at the target outside all mounts, as in edition 5.
//! - **Mounted files.** They are read-only, and before edition 6 have the time 0. A `file` has the
//!   mode 0644, and a `program` or a `folder` 0755.
//! - **`temporary`:** It is empty at each start, with the mode 1777 and the time 0.
//! - **A target.** It follows the image's links, but none inside another mount. Outer targets are
//!   mounted first.
//! - **A mount point inside another mount.** It is created before any process runs. In a volume, it
//!   is state, with the start's agreed time, and elsewhere it has the time 0. A file has the
//!   mode 0644.
//! - **Start and stop.** Services start one at a time, so some may follow the program. A job has
//!   started once it has exited with 0. They stop in reverse. Positions in the network
//!   (`crates/version/src/subnet.rs`) follow `with`, which includes jobs.
//! - **Further names.** Services get them in the order of their start: `host_name`, and then
//!   `aliases`. A name that is taken is skipped. They follow the images' names in `/etc/hosts`, and
//!   DNS knows them.
//! - **A dump script.** Of the further names, only its own service's resolve.
//!   `QUORATE_STATE_FOLDERS` has the outermost writable volumes. If its user has no account,
//!   `/etc/passwd` gets `userUID:x:UID:GID::/:/bin/sh`, in the overlay and with the file's time
//!   kept.

pub mod changes;
mod check;
#[cfg(test)]
pub(crate) mod tests;

pub use changes::VersionChanges;

use crate::{
    edition::{Basis, Behaviour},
    error::FilesError,
    protection::Protection,
    restart_policy::RestartPolicy,
    rules::{preamble::is_default, profile::Profile},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use quorate_proof::sha256;
use quorate_system::files::write_private;
use quorate_types::Digest;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::File,
    io::{self, Read as _},
    path::Path,
    sync::Arc,
};

/// More than any bundle within its limits has.
const VALUES_MAX: usize = 300_000;

/// The first edition with bundles.
pub const FIRST_EDITION: u8 = 5;

/// What a bundle holds.
#[derive(Clone, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BundleContents {
    /// In the order of their start. One of them is the program.
    pub services: Vec<Service>,
    /// The files and folders that they mount.
    pub files: Vec<FileTree>,
}

/// What replaces the settings of an image.
#[derive(Clone, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Service {
    /// Its name among the version's images.
    pub name: String,
    /// Whether the start waits for it to exit.
    #[serde(skip_serializing_if = "is_default")]
    pub job: bool,
    /// It also drops the image's `Cmd`.
    #[serde(skip_serializing_if = "is_default")]
    pub entrypoint: Option<Vec<String>>,
    /// The words after the entrypoint.
    #[serde(skip_serializing_if = "is_default")]
    pub command: Option<Vec<String>>,
    /// They override the image's.
    #[serde(skip_serializing_if = "is_default")]
    pub variables: BTreeMap<String, String>,
    /// The user of its first process.
    #[serde(skip_serializing_if = "is_default")]
    pub user: Option<String>,
    /// The folder in which that starts.
    #[serde(skip_serializing_if = "is_default")]
    pub working_folder: Option<String>,
    /// The signal that stops it.
    #[serde(skip_serializing_if = "is_default")]
    pub stop_signal: Option<String>,
    /// The TCP ports that it exposes. A worker has none.
    #[serde(skip_serializing_if = "is_default")]
    pub exposed: Option<BTreeSet<u16>>,
    /// What it calls its host, unless that is its name.
    #[serde(skip_serializing_if = "is_default")]
    pub host_name: Option<String>,
    /// The further names that lead to it.
    #[serde(skip_serializing_if = "is_default")]
    pub aliases: BTreeSet<String>,
    /// By their absolute paths.
    #[serde(skip_serializing_if = "is_default")]
    pub mounts: BTreeMap<String, Mount>,
    /// After which of its exits it starts again.
    #[serde(skip_serializing_if = "is_default")]
    pub restart: RestartPolicy,
    /// Whether it can write only to its mounts.
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// What else keeps it from doing harm.
    #[serde(skip_serializing_if = "is_default")]
    pub protection: Protection,
}

/// What a service finds at a path.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum Mount {
    /// A folder of the state, which other services may mount too.
    Volume {
        /// The name of that folder.
        name: String,
        /// Whether this service may change it.
        writable: bool,
        /// Whether a new one gets the files that this service's image has there.
        fills: bool,
    },
    /// The entry of [`BundleContents::files`] at this position, which is read-only.
    Files(usize),
    /// A folder that is empty at each start.
    Temporary,
}

/// A file, or a folder with all that is in it.
#[derive(Clone, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FileTree {
    /// A file with the mode 0644.
    File(#[serde(serialize_with = "encode", deserialize_with = "decode")] Vec<u8>),
    /// A file with the mode 0755.
    Program(#[serde(serialize_with = "encode", deserialize_with = "decode")] Vec<u8>),
    /// A folder with the mode 0755.
    Folder(BTreeMap<String, FileTree>),
}

fn encode<S: Serializer>(bytes: &[u8], json: S) -> Result<S::Ok, S::Error> {
    json.serialize_str(&BASE64_STANDARD.encode(bytes))
}

fn decode<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<u8>, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(json)?).map_err(D::Error::custom)
}

impl Mount {
    /// Returns the name of a volume that is called after a path. No named volume has an `@`.
    #[must_use]
    pub fn name_of_path(prefix: &str, path: &str) -> String {
        let escaped = path.replace('%', "%25").replace('+', "%2B").replace('/', "+");
        format!("{prefix}@{escaped}")
    }

    /// Whether its service can change the file at this path below `work`.
    #[must_use]
    pub fn can_change(&self, file: &Path) -> bool {
        matches!(self, Self::Volume { name, writable: true, .. }
            if file.starts_with(crate::image_parts::folder_of(name)))
    }

    /// Returns the name of its volume, if it has one.
    #[must_use]
    pub fn volume(&self) -> Option<&str> {
        let Self::Volume { name, .. } = self else { return None };
        Some(name)
    }
}

impl Service {
    /// Gives it an unnamed volume at a path, unless a mount is there, or a writable volume is
    /// around it. Returns whether it has.
    pub fn add_volume(&mut self, path: &str) -> bool {
        let is_new = !self.keeps(path);
        if is_new {
            let name = Mount::name_of_path(&self.name, path);
            self.mounts
                .insert(path.to_owned(), Mount::Volume { name, writable: true, fills: true });
        }
        is_new
    }

    /// Whether a mount is at a path, or the nearest one around it is a writable volume.
    #[must_use]
    pub fn keeps(&self, path: &str) -> bool {
        let nearest =
            self.mounts.iter().rfind(|(target, _mount)| Path::new(path).starts_with(target));
        nearest.is_some_and(|(target, mount)| {
            target == path || matches!(mount, Mount::Volume { writable: true, .. })
        })
    }
}

/// Contents that were checked, with their hash.
#[derive(Clone, Eq, PartialEq)]
pub struct Bundle {
    contents: Arc<BundleContents>,
    /// The hash of its text.
    pub hash: Digest,
}

/// Shows no value.
impl fmt::Debug for Bundle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Bundle").finish_non_exhaustive()
    }
}

/// Returns the refusal of a bundle in this file.
pub fn refusal(path: &Path, reason: impl ToString) -> FilesError {
    FilesError::Bundle { path: path.to_owned(), reason: reason.to_string() }
}

fn text_of(contents: &BundleContents) -> Vec<u8> {
    serde_json::to_vec(contents).expect("all of its keys are texts")
}

impl Bundle {
    /// The most bytes of its text, in which a file takes a third more than its own.
    pub const BYTES_MAX: usize = 64 << 20;

    /// The most folders around one of its files.
    pub const DEPTH_MAX: usize = 32;

    /// The most files and folders in it.
    pub const ENTRIES_MAX: usize = 20_000;

    /// Checks contents. An error quotes no variable's value and no command.
    pub fn new(contents: BundleContents) -> Result<Self, String> {
        contents.check()?;
        let text = text_of(&contents);
        if text.len() > Self::BYTES_MAX {
            return Err(check::too_large());
        }
        Ok(Self { hash: sha256(&text), contents: Arc::new(contents) })
    }

    /// Reads its text from a file or a stream.
    pub fn parse(input: impl io::Read) -> Result<Self, String> {
        let mut text = Vec::new();
        let read = input.take(Self::BYTES_MAX as u64 + 1).read_to_end(&mut text);
        // Each value takes far more memory than its text.
        let values = text.iter().filter(|byte| b"{,".contains(byte)).count();
        if read.map_err(|error| error.to_string())? > Self::BYTES_MAX || values > VALUES_MAX {
            return Err(check::too_large());
        }
        // The parser's message would quote a value.
        Self::new(serde_json::from_slice(&text).map_err(|error| {
            format!("it is damaged at byte {}, or a later release has made it", error.column())
        })?)
    }

    /// Reads a file that [`Self::write`] has written.
    pub fn read(path: &Path) -> Result<Self, FilesError> {
        let file = File::open(path).map_err(|error| refusal(path, error))?;
        Self::parse(file).map_err(|reason| refusal(path, reason))
    }

    /// Returns the line of a version whose program is this service. Its command is in the bundle.
    #[must_use]
    pub fn line_of(service: &str) -> String {
        format!("service {service}")
    }

    /// Returns its canonical text.
    #[must_use]
    pub fn text(&self) -> Vec<u8> {
        text_of(&self.contents)
    }

    /// Writes that text to a file that only its owner can read.
    pub fn write(&self, to: &Path) -> io::Result<()> {
        write_private(to, self.text())
    }

    /// Returns the SHA-256 of that text.
    #[must_use]
    pub fn hash(&self) -> Digest {
        self.hash
    }

    /// Returns what it holds.
    #[must_use]
    pub fn contents(&self) -> &BundleContents {
        &self.contents
    }

    /// Returns it without the keys that an edition lacks. Earlier releases would refuse those, and
    /// get another hash from the same Compose file.
    #[must_use]
    pub fn in_edition(&self, edition: u8) -> Self {
        let behaviour = Behaviour::of(Basis { edition, image: true, ..Basis::default() });
        let known = |service: &Service| Service {
            restart: if behaviour.restarts_services { service.restart } else { RestartPolicy::No },
            read_only: service.read_only && behaviour.has_container,
            protection: if behaviour.has_container {
                service.protection.clone()
            } else {
                Protection::default()
            },
            ..service.clone()
        };
        let services = Vec::from_iter(self.contents.services.iter().map(known));
        if services == self.contents.services {
            return self.clone();
        }
        let contents = BundleContents { services, ..self.contents().clone() };
        Self { hash: sha256(&text_of(&contents)), contents: Arc::new(contents) }
    }

    /// Returns the service with this name.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.contents.services.iter().find(|service| service.name == name)
    }

    /// Returns the names of the volumes that its services mount.
    #[must_use]
    pub fn volumes(&self) -> BTreeSet<&str> {
        let mounts = self.contents.services.iter().flat_map(|service| service.mounts.values());
        mounts.filter_map(Mount::volume).collect()
    }

    /// Reads a bundle, which must have this hash.
    pub fn read_with(hash: &Digest, path: &Path) -> Result<Self, FilesError> {
        let bundle = Self::read(path)?;
        let mut forms =
            (FIRST_EDITION..=Profile::NEWEST.edition).rev().map(|it| bundle.in_edition(it));
        let found = forms.find(|form| form.hash == *hash);
        found.ok_or_else(|| refusal(path, "it has another hash; restore the original"))
    }
}
