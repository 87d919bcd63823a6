//! Versions of the program, and what the instance held where one followed another.
//!
//! ```text
//! DATA/versions/VERSION/line     the version's command line
//! DATA/versions/VERSION/files/   its files, as they were accepted
//! DATA/versions/VERSION/ready    when it is ready, if its deployment said so
//! DATA/versions/first            which of them `quorate.toml` names
//! DATA/versions/kept-ENTRY/      what the instance held before that entry
//!     work/, home/               the program's folders then; not there if it was asked nothing
//!     note                       which version goes on, and whose files lie in `work/`
//! DATA/versions/state-ENTRY-HASH the same in one file, as other replicas may fetch it
//! ```
//!
//! Every version is kept for ever, so that the log can be executed again as it was executed. What
//! is kept of an instance spares that: it is the beginning for the newest version. The note is
//! written last and makes it count, so a crash leaves the state before or the new one.
//!
//! A version begins in the folder that its predecessor left. Of that one's files, those that the
//! program never changed go; then the new version's files come, but for those whose place is taken
//! by what the program wrote.

use super::{FilesError, ProgramPlan, Readiness, copy_files, files};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::sha256;
use quorate_system::files::{make_folder, sync_parent, write};
use quorate_types::{Digest, Index, UnixMillis, Wire};
use sha2::{Digest as _, Sha256};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

/// Where the service's requests begin: entry 0 is genesis.
const FIRST_INDEX: Index = Index(1);

/// What Python makes beside a program's files, for each machine anew.
pub(super) const PYTHON_CACHE: &str = "__pycache__";

/// The file with a version's own `ready_output` and `start_wait_ms`.
const READY_FILE: &str = "ready";

/// The file that names the version of the configuration.
const FIRST_FILE: &str = "first";

/// What the names of states begin with.
pub(super) const KEPT_PREFIX: &str = "kept-";

/// What the names of unfinished versions begin with.
pub(super) const UNFINISHED_PREFIX: &str = "unfinished-";

/// The versions that a replica has.
#[derive(Clone, Debug)]
pub struct Versions(pub(super) PathBuf);

/// What an instance can be started from.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct StartPoint {
    /// Everything before this entry was executed.
    pub(crate) next: Index,
    /// The version that goes on.
    pub(crate) version: Digest,
    /// The agreed time there; none at the beginning of the log.
    time: Option<UnixMillis>,
    /// What its predecessors left; none at the beginning of the log.
    kept: Option<KeptState>,
}

/// What an instance held before an entry.
#[derive(Clone, Debug, Eq, PartialEq)]
struct KeptState {
    folder: PathBuf,
    shipped: Option<Digest>,
}

/// What makes a [`KeptState`] count.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub(super) struct Manifest {
    pub(super) next: Index,
    pub(super) time: UnixMillis,
    pub(super) version: Digest,
    /// Whose files lie in the folder; none where there is no folder.
    pub(super) shipped: Option<Digest>,
}

/// What a program finds in its folder beside its files.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InheritedFiles {
    /// What was kept of its predecessors.
    kept: PathBuf,
    /// The files that the last of them brought; none where nothing was kept.
    shipped: Option<PathBuf>,
}

impl Versions {
    /// Those beside the private folder of a program.
    pub fn beside(home: &Path) -> Self {
        Self(home.with_file_name("versions"))
    }

    /// Removes what a crash left of versions that were being taken in. For the replica's start.
    pub(crate) fn remove_unfinished(&self) {
        for name in self.names().filter(|name| name.starts_with(UNFINISHED_PREFIX)) {
            // It only takes room.
            let _ = fs::remove_dir_all(self.0.join(name));
        }
    }

    /// Takes in a copy of a version; tells its name, and whether it was not here before.
    ///
    /// # Errors
    /// [`FilesError`].
    pub fn add(&self, command: &str, files: Option<&Path>) -> Result<(Digest, bool), FilesError> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let name = format!("{UNFINISHED_PREFIX}{}", NUMBER.fetch_add(1, Relaxed));
        let unfinished = self.0.join(name);
        let added = self.add_via(&unfinished, command, files);
        remove(&unfinished)?;
        added
    }

    fn add_via(
        &self,
        unfinished: &Path,
        command: &str,
        files: Option<&Path>,
    ) -> Result<(Digest, bool), FilesError> {
        let copy = unfinished.join("files");
        remove(unfinished)?;
        make_folder(&copy).map_err(|error| FilesError::system(&copy, &error))?;
        if let Some(files) = files {
            copy_files(files, &copy)?;
        }
        let (file, to_error) = (unfinished.join("line"), FilesError::at(unfinished));
        fs::write(&file, command).map_err(&to_error)?;
        let version = version_digest(command, &copy).map_err(&to_error)?;
        let to = self.folder(&version);
        if to.exists() {
            return Ok((version, false));
        }
        sync_all(unfinished).and_then(|()| fs::rename(unfinished, &to)).map_err(&to_error)?;
        sync_parent(&to).map_err(&to_error)?;
        Ok((version, true))
    }

    /// Stores when a version is ready, in place of what the configuration says. Without any
    /// setting, what was stored before stays.
    ///
    /// # Errors
    /// [`FilesError`].
    pub fn set_readiness(
        &self,
        version: &Digest,
        output: Option<String>,
        wait_ms: Option<u64>,
    ) -> Result<(), FilesError> {
        if output.is_none() && wait_ms.is_none() {
            return Ok(());
        }
        let path = self.folder(version).join(READY_FILE);
        let stored = self.stored_readiness(version);
        let bytes = serde_json::json!([output.or(stored.0), wait_ms.or(stored.1)]).to_string();
        write(&path, bytes).map_err(FilesError::at(&path))
    }

    fn stored_readiness(&self, version: &Digest) -> (Option<String>, Option<u64>) {
        let bytes = fs::read(self.folder(version).join(READY_FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    fn readiness(&self, version: &Digest, configured: &Readiness) -> Readiness {
        let (output, wait_ms) = self.stored_readiness(version);
        Readiness {
            output: output.or_else(|| configured.output.clone()),
            wait: wait_ms.map_or(configured.wait, Duration::from_millis),
        }
    }

    /// Whether a version is here.
    pub(crate) fn contains(&self, version: &Digest) -> bool {
        self.folder(version).exists()
    }

    /// What the instance is to be started from: the newest state that was kept, or the beginning of
    /// the log with the version that the configuration names.
    ///
    /// # Errors
    /// [`FilesError`].
    pub(crate) fn start_point(&self, plan: &ProgramPlan) -> Result<StartPoint, FilesError> {
        match self.newest() {
            Some((manifest, folder)) => {
                let Manifest { next, time, version, shipped } = manifest;
                if !self.contains(&version) {
                    // After a lost disk the configuration may name it.
                    self.first_version(plan)?;
                }
                Ok(StartPoint {
                    next,
                    version,
                    time: Some(time),
                    kept: Some(KeptState { folder, shipped }),
                })
            }
            None => Ok(StartPoint {
                next: FIRST_INDEX,
                version: self.first_version(plan)?,
                time: None,
                kept: None,
            }),
        }
    }

    /// How to start a program from there; `None` if the version is not here.
    pub(crate) fn plan(&self, start_point: &StartPoint, plan: &ProgramPlan) -> Option<ProgramPlan> {
        let command = fs::read_to_string(self.folder(&start_point.version).join("line")).ok()?;
        let files = |version: &Digest| self.folder(version).join("files");
        let inherits = start_point.kept.as_ref().map(|kept| InheritedFiles {
            kept: kept.folder.clone(),
            shipped: kept.shipped.as_ref().map(files),
        });
        let agreed = plan.agreed.clone().map(|agreed| match start_point.time {
            Some(time) => agreed.resuming_at(start_point.next, time),
            None => agreed,
        });
        let files = Some(files(&start_point.version));
        let readiness = self.readiness(&start_point.version, &plan.readiness);
        Some(ProgramPlan { line: command, files, inherits, agreed, readiness, ..plan.clone() })
    }

    /// How to start the program as the beginning of the log was executed, as far as that is known
    /// here. Writes nothing, since the replica may run.
    pub fn first_known(&self, plan: &ProgramPlan) -> ProgramPlan {
        let others = self.stored_first().filter(|first| self.has_others(first));
        let start_point =
            others.map(|version| StartPoint { next: FIRST_INDEX, version, time: None, kept: None });
        start_point
            .and_then(|start_point| self.plan(&start_point, plan))
            .unwrap_or_else(|| plan.clone())
    }

    /// Has a version follow before an entry. `asked` tells whether the instance that was started
    /// from `base` executed anything: a version that did not leaves nothing. The program must have
    /// ended, and its folder is gone afterwards if it was kept.
    ///
    /// # Errors
    /// [`FilesError`]. Then `base` is still there.
    pub(crate) fn switch(
        &self,
        home: &Path,
        start_point: &StartPoint,
        has_executed: bool,
        next: Index,
        time: UnixMillis,
        version: Digest,
    ) -> Result<(), FilesError> {
        let folder = match &start_point.kept {
            Some(kept) if !has_executed => kept.folder.clone(),
            _ => self.0.join(format!("{KEPT_PREFIX}{next}")),
        };
        let to_error = FilesError::at(&folder);
        let shipped = match &start_point.kept {
            _ if has_executed => {
                files::wait_for_previous(home)?;
                remove(&folder)?;
                make_folder(&folder).map_err(&to_error)?;
                for (from, to) in [(files::work(home), "work"), (files::user_home(home), "home")] {
                    fs::rename(from, folder.join(to)).map_err(&to_error)?;
                }
                Some(start_point.version)
            }
            Some(kept) => kept.shipped,
            None => {
                make_folder(&folder).map_err(&to_error)?;
                None
            }
        };
        write_manifest(&folder, &Manifest { next, time, version, shipped })?;
        for other in self.all_kept().filter(|other| *other != folder) {
            remove(&other)?;
        }
        Ok(())
    }

    /// The version that the configuration names. As soon as there is another one, it is the one
    /// that the instance was last started with: changes then go by deployments.
    fn first_version(&self, plan: &ProgramPlan) -> Result<Digest, FilesError> {
        let known = self.stored_first();
        if let Some(known) = known.filter(|known| self.contains(known) && self.has_others(known)) {
            return Ok(known);
        }
        let path = self.0.join(FIRST_FILE);
        let (version, _) = self.add(&plan.line, plan.files.as_deref())?;
        if known != Some(version) {
            fs::write(&path, version.to_wire()).map_err(FilesError::at(&path))?;
            if let Some(known) = known {
                remove(&self.folder(&known))?;
            }
        }
        Ok(version)
    }

    /// Those of a replica whose instance wrote `shop.db`, and was kept before an entry.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn kept_for_test(home: &Path, next: u64, text: &str) -> Self {
        let versions = Self::beside(home);
        for folder in [files::work(home), files::user_home(home)] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(files::work(home).join("shop.db"), text).unwrap();
        let (version, _) = versions.add("run", None).unwrap();
        let start_point = StartPoint { next: FIRST_INDEX, version, time: None, kept: None };

        versions.switch(home, &start_point, true, Index(next), UnixMillis(next), version).unwrap();
        versions.pack_newest().unwrap();
        versions
    }

    fn stored_first(&self) -> Option<Digest> {
        Digest::from_wire(&fs::read(self.0.join(FIRST_FILE)).ok()?, 32).ok()
    }

    fn has_others(&self, version: &Digest) -> bool {
        let version = version.to_string();
        self.names().any(|name| name.len() == version.len() && name != version)
    }

    /// The newest state that was kept.
    pub(super) fn newest(&self) -> Option<(Manifest, PathBuf)> {
        let with_manifest = self.all_kept().filter_map(|folder| {
            let bytes = fs::read(folder.join("note")).ok()?;
            Some((Manifest::from_wire(&bytes, 256).ok()?, folder))
        });
        with_manifest.max_by_key(|(manifest, _)| manifest.next)
    }

    fn all_kept(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.names().filter(|name| name.starts_with(KEPT_PREFIX)).map(|name| self.0.join(name))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = String> + use<> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok())
    }

    pub(super) fn folder(&self, version: &Digest) -> PathBuf {
        self.0.join(version.to_string())
    }
}

impl InheritedFiles {
    /// Fills a program's new folder with what was kept, and with its own files.
    pub(super) fn install(
        &self,
        home: &Path,
        new_files: &Path,
        time: Option<SystemTime>,
    ) -> Result<(), FilesError> {
        let (work, to_error) = (files::work(home), FilesError::at(home));
        let Some(shipped) = &self.shipped else { return files::copy(new_files, &work, time) };
        copy_all(&self.kept.join("work"), &work).map_err(&to_error)?;
        copy_all(&self.kept.join("home"), &files::user_home(home)).map_err(&to_error)?;
        // A state that came from another replica has none of these, whose version may not be here.
        let shipped_paths =
            if shipped.exists() { list_files(shipped).map_err(&to_error)? } else { Vec::new() };
        for path in shipped_paths {
            if is_same(&shipped.join(&path), &work.join(&path)).map_err(&to_error)? {
                fs::remove_file(work.join(&path)).map_err(&to_error)?;
            }
        }
        for path in list_files(new_files).map_err(&to_error)? {
            let (from, to) = (new_files.join(&path), work.join(&path));
            if to.symlink_metadata().is_err() {
                to.parent().map_or(Ok(()), fs::create_dir_all).map_err(&to_error)?;
                copy_entry(&from, &to).map_err(&to_error)?;
            }
        }
        time.map_or(Ok(()), |time| set_all_times(&work, time).map_err(&to_error))
    }
}

/// The name of a version: a hash over its command line and files. Where links lead out of the
/// folder, and what is in folders that are linked, is each operator's own and does not count.
fn version_digest(command: &str, folder: &Path) -> io::Result<Digest> {
    let mut listed = Vec::new();
    for path in list_files(folder)? {
        let metadata = folder.join(&path).symlink_metadata()?;
        let (kind, hash) = if metadata.is_symlink() {
            let target = fs::read_link(folder.join(&path))?;
            let target = if target.is_absolute() { PathBuf::new() } else { target };
            ('l', sha256(target.as_os_str().as_bytes()))
        } else {
            let is_executable = metadata.permissions().mode() & 0o100 != 0;
            (if is_executable { 'x' } else { 'f' }, hash_file(&folder.join(&path))?)
        };
        listed.push((path.as_os_str().as_bytes().to_vec(), kind as u8, hash));
    }
    listed.sort();
    borsh::to_vec(&("quorate-program/1", command, listed)).map(|bytes| sha256(&bytes))
}

/// Makes a state count, once everything that it consists of is durable.
pub(super) fn write_manifest(folder: &Path, manifest: &Manifest) -> Result<(), FilesError> {
    let to_error = FilesError::at(folder);
    let (new, path) = (folder.join("note.new"), folder.join("note"));
    fs::write(&new, manifest.to_wire()).and_then(|()| sync_all(folder)).map_err(&to_error)?;
    fs::rename(new, &path).and_then(|()| sync_parent(&path)).map_err(to_error)
}

/// The hash of a file, of which little is in memory at a time.
pub(super) fn hash_file(path: &Path) -> io::Result<Digest> {
    let (mut file, mut hash, mut part) = (File::open(path)?, Sha256::new(), vec![0; 64 << 10]);
    loop {
        match file.read(&mut part)? {
            0 => return Ok(Digest(hash.finalize().into())),
            length => hash.update(part.get(..length).unwrap_or_default()),
        }
    }
}

/// The files and links below a folder, relative to it.
fn list_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut found, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(parent) = folders.pop() {
        for entry in fs::read_dir(folder.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            match entry.file_type()?.is_dir() {
                true if entry.file_name() == PYTHON_CACHE => {}
                true => folders.push(path),
                false => found.push(path),
            }
        }
    }
    Ok(found)
}

/// Whether there are equal files, or links to the same place.
pub(super) fn is_same(one: &Path, other: &Path) -> io::Result<bool> {
    let (Ok(a), Ok(b)) = (one.symlink_metadata(), other.symlink_metadata()) else {
        return Ok(false);
    };
    Ok(match (a.is_symlink(), b.is_symlink()) {
        (true, true) => fs::read_link(one)? == fs::read_link(other)?,
        (false, false) if a.is_file() && b.is_file() && a.len() == b.len() => {
            hash_file(one)? == hash_file(other)?
        }
        _ => false,
    })
}

/// Copies everything below a folder, however much it is: it is the service's state.
fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    let mut folders = vec![(from.to_owned(), to.to_owned())];
    let mut created = Vec::new();
    while let Some((from, to)) = folders.pop() {
        fs::create_dir_all(&to)?;
        for entry in fs::read_dir(&from)? {
            let entry = entry?;
            let (path, copied) = (entry.path(), to.join(entry.file_name()));
            match entry.file_type()?.is_dir() {
                true => folders.push((path, copied)),
                false => copy_entry(&path, &copied)?,
            }
        }
        created.push((to, from.metadata()?.permissions()));
    }
    // Last of all, since a program may have closed a folder to itself.
    created.into_iter().rev().try_for_each(|(to, permissions)| fs::set_permissions(to, permissions))
}

/// Copies a file or a link; what is neither, such as a socket, is left out.
fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else if metadata.is_file() {
        fs::copy(from, to)?;
        files::set_time(to, metadata.modified()?)?;
    }
    Ok(())
}

/// Gives everything in a folder one time, as files that are copied for a start have it: what the
/// program wrote is of other times at each replica, and these show in answers.
fn set_all_times(folder: &Path, time: SystemTime) -> io::Result<()> {
    let mut folders = vec![folder.to_owned()];
    let mut visited = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let (path, kind) = (entry.path(), entry.file_type()?);
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() && !files::is_python(&path) {
                // One that its program closed to itself shows nowhere.
                let _ = files::set_time(&path, time);
            }
        }
        visited.push(folder);
    }
    visited.iter().try_for_each(|folder| files::set_time(folder, time))
}

/// Makes everything on the folder's file system durable.
pub(super) fn sync_all(folder: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(folder)?)?)
}

pub(super) fn remove(folder: &Path) -> Result<(), FilesError> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(FilesError::system(folder, &error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
