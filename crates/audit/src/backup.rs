//! A backup's manifest.
//!
//! A replica's manifest is not signed. It quickly detects, file by file, what was damaged or lost.
//! Deliberate changes are detected by the audit of the log and the snapshot.

pub mod capture;
pub mod encryption;
pub mod hold;
pub mod sequencer;
pub mod states;

use crate::{Error, Listener, overlay::Overlay};
use encryption::Encryption;
use quorate_config::Config;
use quorate_ledger::{DiskKey, Log};
use quorate_node::{
    ReplaySettings,
    backup::{BackupError, Folders},
};
use quorate_proof::Policy;
use quorate_system::files::short;
use quorate_types::Sha256;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fmt, fs, io,
    os::unix::{ffi::OsStrExt as _, fs::PermissionsExt as _},
    path::{Path, PathBuf},
};

/// The format of a replica's backup.
pub const FORMAT: &str = "quorate-backup/1";

/// Likewise, if its exchanges and its snapshot are encrypted.
pub const ENCRYPTED_FORMAT: &str = "quorate-backup/2";

pub(crate) const MANIFEST_NAME: &str = "manifest.json";

/// The folder of a program's versions and kept files. The manifest has one hash for all of it.
const VERSIONS: &str = "versions";

const NEW_BACKUP_HINT: &str = "run `quorate snapshot` again at a survivor, or pass a \
    member's data/versions/state-ENTRY-HASH* to `quorate recover` with --trust-state";

/// The size limit of a manifest. A backup has only about twenty files.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// Whose data a backup holds.
#[derive(Clone, Copy, Eq, PartialEq)]
enum BackupKind {
    Replica,
    Sequencer,
}

impl BackupKind {
    fn format(self) -> &'static str {
        match self {
            Self::Replica => FORMAT,
            Self::Sequencer => "quorate-sequencer-backup/1",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Replica => "replica",
            Self::Sequencer => "sequencer",
        }
    }
}

/// The contents of a replica's `manifest.json`.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// [`FORMAT`] or [`ENCRYPTED_FORMAT`].
    pub format: String,
    /// Which key it has, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// The origin of the chain.
    pub origin: String,
    /// The replica whose data was backed up.
    pub replica: u16,
    /// The service that executes the requests.
    pub service: String,
    /// The number of entries. All of them are certified.
    pub size: u64,
    /// The certified Merkle root of the entries.
    pub root: String,
    /// The slot of the last entry.
    pub slot: u64,
    /// That slot's agreed time, in Unix milliseconds.
    pub time: u64,
    /// The slot of the snapshot, if there is one.
    pub snapshot: Option<u64>,
    /// The version of Quorate that wrote the backup.
    pub version: String,
    /// All other files, sorted by path.
    pub files: Vec<ManifestFile>,
}

/// A file that the manifest lists.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestFile {
    /// The path within the backup, with `/` as the separator.
    path: String,
    bytes: u64,
    /// The hash, in hex.
    sha256: String,
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes: u64 = self.files.iter().map(|file| file.bytes).sum();
        write!(f, "{} entries of {} up to slot {}", self.size, self.origin, self.slot)?;
        if let Some(slot) = self.snapshot {
            write!(f, ", the snapshot of slot {slot}")?;
        }
        write!(f, ", {bytes} bytes")
    }
}

impl Manifest {
    /// Returns whether a folder has a manifest, and is therefore a backup.
    pub fn exists_in(dir: &Path) -> bool {
        dir.join(MANIFEST_NAME).is_file()
    }

    /// Returns the backup's key, unless it is plain. One of these files must have its secret.
    pub fn key(&self, secrets: &[PathBuf]) -> Result<Option<DiskKey>, Error> {
        self.encryption.as_ref().map(|encryption| encryption.key(secrets)).transpose()
    }

    /// Writes the manifest durably. It must be the backup's last file.
    pub fn write(&self, dir: &Path) -> Result<(), Error> {
        write_manifest(dir, self)
    }

    /// Reads the manifest, and no other file.
    pub fn read(dir: &Path) -> Result<Self, Error> {
        read_manifest(dir, BackupKind::Replica)
    }

    /// Reads the manifest, and checks every file of the backup against it.
    pub fn read_and_check(dir: &Path) -> Result<Self, Error> {
        let manifest = Self::read(dir)?;
        check_files(&manifest.files, &list_files(dir)?).map(|()| manifest)
    }
}

fn write_manifest(dir: &Path, manifest: &impl Serialize) -> Result<(), Error> {
    let path = dir.join(MANIFEST_NAME);
    let failed = |error: io::Error| Error::file(&path, &error);
    let mut text = serde_json::to_string_pretty(manifest).map_err(|e| failed(e.into()))?;
    text.push('\n');
    quorate_system::files::write(&path, text).map_err(failed)
}

/// Reads a manifest, which must be of this kind.
fn read_manifest<T: DeserializeOwned>(dir: &Path, kind: BackupKind) -> Result<T, Error> {
    let path = dir.join(MANIFEST_NAME);
    let bytes = fs::File::open(&path)
        .and_then(|file| quorate_system::files::read_limited(file, MANIFEST_BYTES_MAX))
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::usage(
                "backup-format",
                format_args!("{} is not a backup: it has no {MANIFEST_NAME}", dir.display()),
            )
            .hint("`quorate snapshot` creates one"),
            _ => Error::file(&path, &error),
        })?;
    let value: serde_json::Value = serde_json::from_slice(&bytes).map_err(|error| {
        Error::not_verified("backup-damaged", format!("{MANIFEST_NAME} is not JSON: {error}"))
    })?;
    let format = value.get("format").and_then(serde_json::Value::as_str);
    let kinds = [BackupKind::Replica, BackupKind::Sequencer];
    let plain = format.map(|format| if format == ENCRYPTED_FORMAT { FORMAT } else { format });
    match kinds.into_iter().find(|kind| plain == Some(kind.format())) {
        Some(found) if found == kind => {}
        Some(found) => {
            let message = format!("the backup is a {}'s, not a {}'s", found.name(), kind.name());
            return Err(Error::usage("backup-other-member", message));
        }
        None => {
            let (format, known) = (format.unwrap_or("none"), kind.format());
            let message = format!("the backup's format is {format}; this version reads {known}");
            return Err(Error::usage("backup-format", message));
        }
    }
    serde_json::from_value(value)
        .map_err(|error| Error::not_verified("backup-damaged", format!("{MANIFEST_NAME}: {error}")))
}

/// Checks that a backup has exactly the files that its manifest lists.
fn check_files(all: &[ManifestFile], found: &[ManifestFile]) -> Result<(), Error> {
    let damaged = |message: String| Error::not_verified("backup-damaged", message);
    for listed in all {
        match found.iter().find(|file| file.path == listed.path) {
            Some(file) if file == listed => {}
            Some(file) if file.bytes != listed.bytes => {
                let (path, actual, expected) = (&file.path, file.bytes, listed.bytes);
                return Err(damaged(format!("{path} has {actual} bytes, not {expected}")));
            }
            Some(file) => {
                let path = &file.path;
                return Err(damaged(format!("{path} does not match its hash in the manifest")));
            }
            None => return Err(damaged(format!("{} is missing", listed.path))),
        }
    }
    let unlisted = found.iter().find(|file| !all.iter().any(|l| l.path == file.path));
    match unlisted {
        Some(file) => Err(damaged(format!("{} does not belong to the backup", file.path))),
        None => Ok(()),
    }
}

/// Warns if a configuration would replay a backup's requests differently than its replica did.
pub fn warn_of_other_settings(
    dir: &Path,
    from: &Folders<Overlay>,
    config: &Config,
    listener: &Listener,
) {
    if let Ok(Some(noted)) = ReplaySettings::read(dir)
        && let Ok(opened) = Log::open(from.log.clone(), from.owner)
        && let Err(error) = noted.check(config, &opened.log.reader())
    {
        listener.warning(error.code, &format!("--config differs from the backup: {error}"));
    }
}

/// Refuses a backup of another chain.
pub fn check_origin(saved: &str, policy: &Policy) -> Result<(), Error> {
    let origin = policy.origin_text();
    if saved == origin {
        return Ok(());
    }
    let message = format!("the backup belongs to {saved}, not to {origin}");
    Err(Error::usage("backup-other-cluster", message))
}

/// Lists and hashes all files of a backup except the manifest, sorted by path.
pub fn list_files(dir: &Path) -> Result<Vec<ManifestFile>, Error> {
    let mut files = Vec::new();
    collect(dir, "", &mut files)?;
    files.retain(|file| file.path != MANIFEST_NAME);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

fn collect(dir: &Path, prefix: &str, files: &mut Vec<ManifestFile>) -> Result<(), Error> {
    for entry in fs::read_dir(dir).map_err(|error| Error::file(dir, &error))? {
        let entry = entry.map_err(|error| Error::file(dir, &error))?;
        let path = entry.path();
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let kind = entry.file_type().map_err(|error| Error::file(&path, &error))?;
        if kind.is_dir() && name == VERSIONS {
            files.push(hash_tree(&path, name)?);
        } else if kind.is_dir() && prefix.is_empty() {
            // The rest of a backup has only one level of folders.
            collect(&path, &format!("{name}/"), files)?;
        } else if kind.is_file() {
            files.push(hash_file(path, name)?);
        } else {
            let message = format!("{name} does not belong to the backup");
            return Err(Error::not_verified("backup-damaged", message));
        }
    }
    Ok(())
}

fn hash_file(location: PathBuf, path: String) -> Result<ManifestFile, Error> {
    let mut hash = Sha256::default();
    let bytes = fs::File::open(&location)
        .and_then(|mut file| io::copy(&mut file, &mut hash))
        .map_err(|error| Error::file(&location, &error))?;
    let sha256 = hash.finish().to_string();
    Ok(ManifestFile { path, bytes, sha256 })
}

/// Turns a backup error into a failure: damage gives exit code 3, everything else 1 or 2.
pub fn failure(error: &BackupError) -> Error {
    match error {
        BackupError::Exists(_) => Error::usage(error.code(), error),
        BackupError::LacksState { .. } => Error::failed(error.code(), error).hint(NEW_BACKUP_HINT),
        _ if error.is_damage() => Error::not_verified(error.code(), error),
        _ => Error::failed(error.code(), error),
    }
}

/// Hashes everything below a folder: names, contents, executable bits and the targets of links.
fn hash_tree(root: &Path, path: String) -> Result<ManifestFile, Error> {
    let mut hash = Sha256::default();
    let mut bytes = 0;
    let mut waiting = vec![PathBuf::new()];
    while let Some(name) = waiting.pop() {
        let full_path = root.join(&name);
        let failed = |error: io::Error| Error::file(&full_path, &error);
        let location = short(&full_path).map_err(failed)?;
        let metadata = location.symlink_metadata().map_err(failed)?;
        // Readers open the store's own files by name, and must not be led elsewhere.
        let is_own = name.iter().count() <= 2 && !name.to_string_lossy().starts_with("kept-");
        if is_own && !metadata.is_dir() && !metadata.is_file() {
            let message = format!("{path}/{} is neither a file nor a folder", name.display());
            return Err(Error::not_verified("backup-damaged", message));
        }
        let (kind, value) = if metadata.is_dir() {
            let entries = fs::read_dir(&location).map_err(failed)?;
            let entries = entries.map(|entry| Ok(name.join(entry?.file_name())));
            let mut entries = entries.collect::<io::Result<Vec<_>>>().map_err(failed)?;
            entries.sort_unstable();
            waiting.extend(entries);
            (b'd', Vec::new())
        } else if metadata.is_symlink() {
            (b'l', fs::read_link(&location).map_err(failed)?.as_os_str().as_bytes().to_vec())
        } else if metadata.is_file() {
            let file = hash_file(location.to_path_buf(), String::new())?;
            bytes += file.bytes;
            let is_executable = metadata.permissions().mode() & 0o100 != 0;
            (if is_executable { b'x' } else { b'f' }, file.sha256.into_bytes())
        } else {
            (b'?', Vec::new())
        };
        // Neither a name nor a value contains a zero byte.
        hash.update(&[&[kind], name.as_os_str().as_bytes(), &[0], &value, &[0]].concat());
    }
    Ok(ManifestFile { path, bytes, sha256: hash.finish().to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup() -> (tempfile::TempDir, Manifest) {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("log")).unwrap();
        fs::write(dir.path().join("log/log-entries"), b"abc").unwrap();
        fs::write(dir.path().join("policy.txt"), b"").unwrap();
        let manifest = Manifest {
            format: FORMAT.to_owned(),
            encryption: None,
            origin: "shop.example/quorate/5f2c9a17d0e84b63/bft".to_owned(),
            replica: 3,
            service: "kv".to_owned(),
            size: 17,
            root: "root".to_owned(),
            slot: 12,
            time: 1,
            snapshot: None,
            version: "0.1.0".to_owned(),
            files: list_files(dir.path()).unwrap(),
        };
        manifest.write(dir.path()).unwrap();
        (dir, manifest)
    }

    #[test]
    fn an_intact_backup_matches_its_manifest() {
        let (dir, manifest) = backup();
        assert_eq!(Manifest::read_and_check(dir.path()).unwrap(), manifest);
        let listed: Vec<_> = manifest.files.iter().map(|file| &file.path[..]).collect();
        assert_eq!(listed, ["log/log-entries", "policy.txt"]);
        let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!((manifest.files[0].bytes, &manifest.files[0].sha256[..]), (3, abc));
    }

    #[test]
    fn every_kind_of_damage_is_named() {
        type Change = fn(&Path);
        let changes: [(Change, &str); 7] = [
            (|dir| fs::write(dir.join("log/log-entries"), b"abd").unwrap(), "does not match"),
            (|dir| fs::write(dir.join("log/log-entries"), b"ab").unwrap(), "has 2 bytes, not 3"),
            (|dir| fs::remove_file(dir.join("log/log-entries")).unwrap(), "is missing"),
            (|dir| fs::write(dir.join("log/more"), b"").unwrap(), "log/more does not belong"),
            (|dir| fs::create_dir_all(dir.join("log/deep")).unwrap(), "log/deep does not belong"),
            (|dir| fs::write(dir.join(MANIFEST_NAME), b"{").unwrap(), "not JSON"),
            (
                |dir| {
                    let text = fs::read_to_string(dir.join(MANIFEST_NAME)).unwrap();
                    fs::write(dir.join(MANIFEST_NAME), text.replace("size", "sice")).unwrap();
                },
                "unknown field",
            ),
        ];
        for (change, expected) in changes {
            let (dir, _) = backup();
            change(dir.path());
            let failure = Manifest::read_and_check(dir.path()).unwrap_err();
            assert_eq!(failure.code, "backup-damaged");
            assert!(failure.message.contains(expected), "{failure:?}");
        }
    }

    #[test]
    fn a_missing_manifest_or_a_newer_format_is_not_reported_as_damage() {
        let (dir, _) = backup();
        let text = fs::read_to_string(dir.path().join(MANIFEST_NAME)).unwrap();
        fs::write(dir.path().join(MANIFEST_NAME), text.replace(FORMAT, "quorate-backup/9"))
            .unwrap();
        let failure = Manifest::read_and_check(dir.path()).unwrap_err();
        assert_eq!(failure.code, "backup-format");
        assert!(failure.message.contains("quorate-backup/9"), "{failure:?}");
        fs::remove_file(dir.path().join(MANIFEST_NAME)).unwrap();
        assert_eq!(Manifest::read_and_check(dir.path()).unwrap_err().code, "backup-format");
        assert!(!Manifest::exists_in(dir.path()));
    }
}
