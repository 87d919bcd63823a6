//! Stores the versions of the program, and the instance's files at each switch between them.
//!
//! ```text
//! DATA/versions/VERSION/line     the version's command line
//! DATA/versions/VERSION/files/   its files, as they were accepted
//! DATA/versions/VERSION/files.linked/   under the rule `contained`: what they link to
//! DATA/versions/VERSION/ready    its readiness settings, if its deployment had any
//! DATA/versions/VERSION/notices  what the tracer has noticed about it
//! DATA/versions/VERSION/stopped-cleanly   it has saved here without an error
//! DATA/versions/VERSION/system, system-changed   the machine's files that it uses
//! DATA/versions/VERSION/files-hash   of the first version: the hash without the command line
//! DATA/versions/first            the version that `quorate.toml` names
//! DATA/versions/kept-ENTRY/      the instance's state before that entry
//!     work/, home/               the program's folders; absent if it executed nothing
//!     layer/                     on a chain with a layer 2: the layer and its position
//!     index, times               under the rule `folder`: what else there is to know of them
//!     stamps, hashed-by-file     which files are known copies, and the format of its hash
//!     note                       the manifest: the next version, and whose files `work/` has
//! DATA/versions/state-ENTRY-HASH.index   how to read such a folder as one packed state
//! DATA/versions/state-ENTRY-HASH a packed state that was fetched, or that an older release wrote
//! DATA/versions/spare/           an outdated folder, whose files the next start reuses
//! DATA/versions/signed-ENTRY-HASH   the signatures of f + 1 members on a packed state
//! DATA/versions/file-hashes      the hashes of the newest state's files
//! DATA/versions/damaged-NAME     a version, a root or a state that no longer has its hash
//! DATA/versions/vouched          the newest state that f + 1 members held
//! ```
//!
//! Every version is kept forever, so that each request can be replayed by its original version. A
//! kept state makes that replay unnecessary, because the newest version starts from it. The
//! manifest is written last and commits the state, so a crash leaves the old state or the new one.
//!
//! A version starts in the folder that its predecessor left. The predecessor's files that the
//! program never changed are removed. Then the new version's files are added, but they never
//! replace a file that the program wrote.
//!
//! A sequencer has the same store. Where a replica has an entry, it has a position.

mod again;
mod backup;
mod damage;
pub(super) mod env_file;
mod first;
pub(super) mod image;
mod inputs;
pub(super) mod linked;
pub(super) mod root;
mod rules;
mod untrusted;

pub use super::states::dropped::DroppedFiles;
pub(super) use super::states::retire::FolderLock;
pub use backup::CopiedVersions;
pub(super) use damage::{STATE_DAMAGED, shows_damage};
pub use first::VersionHashes;

use super::{
    FilesError, Preamble, ProgramPlan, Readiness, SystemWatch, copy_files,
    files::{
        self,
        copying::{Holes, copy_file, hole_bytes},
    },
    states::{
        folder::{FolderIndex, normalise},
        kept_layer::{self, KeptLayer},
        packed::BY_FILE_MARK,
        stamps::HashCache,
    },
};
use crate::FIRST_INDEX;
use borsh::{BorshDeserialize, BorshSerialize};
use linked::LinkedFiles;
use quorate_proof::sha256;
use quorate_rollup::units::Position;
use quorate_system::{
    files::{make_folder, rename, short, write},
    locked,
};
use quorate_types::{Digest, Index, UnixMillis, Wire};
use ring::digest::{Context, SHA256};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

/// The folder of compiled files that Python creates on each machine.
pub(super) const PYTHON_CACHE: &str = "__pycache__";

/// The file with a version's own `ready_output` and `start_wait_ms`.
const READY_FILE: &str = "ready";

/// The file with what the tracer has noticed about a version.
const NOTICES_FILE: &str = "notices";

/// The file that shows whether the originals of `files.linked` have changed.
const STAMP_FILE: &str = "stamp";

/// The file that names the version of the configuration.
const FIRST_FILE: &str = "first";

/// The prefix of the folders of kept states.
pub(super) const KEPT_PREFIX: &str = "kept-";

/// The prefix of files and folders that are still being written.
pub(super) const UNFINISHED_PREFIX: &str = "unfinished-";

/// Held while a state is committed, because a fetch and a switch may fill the same folder.
pub(super) static COMMITTING: Mutex<()> = Mutex::new(());

/// The folder with a replica's versions of the program and its kept states.
#[derive(Clone, Debug)]
pub struct ProgramVersions(pub(super) PathBuf);

/// The point in the log from which an instance starts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct StartPoint {
    /// Everything before this entry was executed.
    pub(crate) next: Index,
    /// The version that executes the following requests.
    pub(crate) version: Digest,
    /// The agreed time at this point, or `None` at genesis.
    time: Option<UnixMillis>,
    /// The state that earlier runs left, or `None` at genesis.
    kept: Option<KeptState>,
}

impl StartPoint {
    pub(crate) fn genesis(version: Digest) -> Self {
        Self { next: FIRST_INDEX, version, time: None, kept: None }
    }

    /// Reads the layer 2 at this point. Returns `None` at genesis.
    pub(crate) fn read_layer(&self) -> Result<Option<KeptLayer>, FilesError> {
        let read = |folder| KeptLayer::read(folder, self.next).map_err(FilesError::at(folder));
        self.kept.as_ref().map(|kept| read(&kept.folder)).transpose()
    }

    /// Returns the seed of a program that resumes here. With a layer 2 it names the position,
    /// because a sequencer does not know the entry.
    fn seed(&self) -> String {
        match self.kept.as_ref().and_then(|kept| kept.position) {
            Some(position) => format!("position {position}"),
            None => format!("entry {}", self.next),
        }
    }
}

/// The state that a switch keeps.
#[derive(Debug)]
pub(crate) struct NextState {
    /// Everything before this entry was executed.
    pub(crate) next: Index,
    /// The time at which the program resumes.
    pub(crate) time: UnixMillis,
    /// The version that executes the following requests.
    pub(crate) version: Digest,
    /// The layer, on a chain with a layer 2.
    pub(crate) layer: Option<KeptLayer>,
}

/// The instance's files before an entry.
#[derive(Clone, Debug, Eq, PartialEq)]
struct KeptState {
    folder: PathBuf,
    /// Tells the folder from one that replaces it.
    inode: Option<u64>,
    shipped: Option<Digest>,
    /// The position of the next record, on a chain with a layer 2.
    position: Option<Position>,
}

/// The record that describes and commits a [`KeptState`].
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub(super) struct Manifest {
    pub(super) next: Index,
    pub(super) time: UnixMillis,
    pub(super) version: Digest,
    /// The version whose shipped files are in the folder, or `None` if no files were kept.
    pub(super) shipped: Option<Digest>,
}

/// The files that a program inherits from its earlier runs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InheritedFiles {
    /// The folder of the kept state.
    kept: PathBuf,
    /// The files that were shipped with the previous version, or `None` if no files were kept.
    shipped: Option<PathBuf>,
}

impl ProgramVersions {
    /// Returns the store next to a program's private folder.
    pub fn beside(home: &Path) -> Self {
        Self(home.with_file_name("versions"))
    }

    /// Removes the partial versions that a crash left. The replica calls this when it starts.
    pub(crate) fn remove_unfinished(&self) {
        for name in self.names().filter(|name| name.starts_with(UNFINISHED_PREFIX)) {
            // A leftover only wastes space.
            let _ = files::remove_written(&self.0.join(name));
        }
    }

    /// Creates a sequencer's store, or removes what a crash left in it.
    pub(crate) fn open(&self) -> Result<(), FilesError> {
        make_folder(&self.0).map_err(FilesError::at(&self.0))?;
        for name in self.names().filter(|name| name.starts_with(UNFINISHED_PREFIX)) {
            // This fails for folders, which are removed next.
            let _ = fs::remove_file(self.0.join(name));
        }
        self.remove_unfinished();
        self.remove_older_states()
    }

    /// Stores a copy of a version. Returns its digest, and whether it is new.
    pub fn add(&self, command: &str, files: Option<&Path>) -> Result<(Digest, bool), FilesError> {
        self.add_as(files, Unhashed::Keep, |_| Ok(command.to_owned()))
    }

    /// Like [`Self::add`], with the command line that `choose` returns for the copied files.
    fn add_as(
        &self,
        files: Option<&Path>,
        unhashed: Unhashed,
        choose: impl FnOnce(&Path) -> io::Result<String>,
    ) -> Result<(Digest, bool), FilesError> {
        let unfinished = self.unfinished_folder().map_err(FilesError::at(&self.0))?;
        let added = self.add_via(&unfinished, choose, files, unhashed);
        remove(&unfinished)?;
        added
    }

    /// Returns an unused path, which the next start of the replica removes.
    pub(super) fn unfinished_folder(&self) -> io::Result<PathBuf> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let folder = self.0.join(format!("{UNFINISHED_PREFIX}{}", NUMBER.fetch_add(1, Relaxed)));
        files::remove_written(&folder).and(Ok(folder))
    }

    fn add_via(
        &self,
        unfinished: &Path,
        choose: impl FnOnce(&Path) -> io::Result<String>,
        files: Option<&Path>,
        unhashed: Unhashed,
    ) -> Result<(Digest, bool), FilesError> {
        let copy = unfinished.join("files");

        make_folder(&copy).map_err(FilesError::at(&copy))?;
        if let Some(files) = files {
            copy_files(files, &copy)?;
        }
        let (file, to_error) = (unfinished.join("line"), FilesError::at(unfinished));
        let command = &choose(&copy).map_err(&to_error)?;
        // They would be mounted at this machine's paths, which differ between members.
        if Preamble::of(command).image.is_some()
            && let Some(link) = linked::outward_links(&copy).map_err(&to_error)?.first()
        {
            return Err(FilesError::Options(format!(
                "with --image, --files takes only data, and no links that leave it; remove {link:?}"
            )));
        }
        fs::write(&file, command).map_err(&to_error)?;
        let from = files.unwrap_or(&copy);
        let version = version_digest(command, &copy, from).map_err(&to_error)?;
        let to = self.folder(&version);
        if Preamble::of(command).contained && (unhashed == Unhashed::Refresh || !to.exists()) {
            contain(command, &copy, from, (&to, version)).map_err(FilesError::at(from))?;
        }
        if to.exists() {
            let stored = to.join("files");
            linked::relink(&stored)
                .and_then(|()| linked::repair(&stored, &copy))
                .map_err(&to_error)?;
            return Ok((version, false));
        }
        sync_all(unfinished).and_then(|()| rename(unfinished, &to)).map_err(&to_error)?;
        Ok((version, true))
    }

    /// Copies a version that this store lacks from another store, if that has it. The readiness
    /// settings are copied in any case, because an operator may have corrected them there.
    pub(crate) fn copy_version(&self, source: &Self, version: &Digest) -> Result<(), FilesError> {
        let folder = source.folder(version);
        if !self.contains(version) && source.contains(version) {
            let line = fs::read_to_string(folder.join("line")).map_err(FilesError::at(&folder))?;
            if self.add(&line, Some(&folder.join("files")))?.0 != *version {
                let changed = io::Error::other("the version's files changed after its deployment");
                return Err(FilesError::at(&folder)(changed));
            }
        }
        self.copy_inputs(source, version)?;
        let (output, wait_ms) = source.stored_readiness(version);
        if (output.clone(), wait_ms) == self.stored_readiness(version) {
            return Ok(());
        }
        self.set_readiness(version, output, wait_ms)
    }

    /// Stores a version's readiness settings, which override the configuration. A setting that is
    /// `None` keeps its stored value.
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

    /// Whether a version is stored.
    pub fn contains(&self, version: &Digest) -> bool {
        self.folder(version).exists()
    }

    /// Returns the point from which the instance starts: the newest kept state, or else genesis
    /// with the version that the configuration names.
    pub(crate) fn start_point(&self, plan: &ProgramPlan) -> Result<StartPoint, FilesError> {
        let Some((Manifest { next, time, version, shipped }, folder)) = self.newest() else {
            return self.first_version(plan).map(StartPoint::genesis);
        };
        if !self.is_complete(&version) {
            // After a lost disk, the configuration may name the missing version.
            self.first_version(plan)?;
            self.derive(&version)?;
        }
        let position = kept_layer::read_position(&folder, next).map_err(FilesError::at(&folder))?;
        let kept = Some(KeptState { inode: inode_of(&folder), folder, shipped, position });
        Ok(StartPoint { next, version, time: Some(time), kept })
    }

    /// Like [`Self::start_point`], but reuses a kept state that is still the newest. So waiting for
    /// a missing version does not copy the configured files again and again.
    pub(crate) fn refresh_start_point(
        &self,
        previous: Option<StartPoint>,
        plan: &ProgramPlan,
    ) -> Result<StartPoint, FilesError> {
        let current = previous.filter(|start| start.kept.is_some() && self.is_newest(start));
        current.map_or_else(|| self.start_point(plan), Ok)
    }

    /// Returns whether no state was kept or adopted since this point was read.
    pub(crate) fn is_newest(&self, start: &StartPoint) -> bool {
        let newest = self.newest().map(|(manifest, folder)| (manifest.next, folder));
        newest == start.kept.as_ref().map(|kept| (start.next, kept.folder.clone()))
            && !self.has_discarded(start)
    }

    /// Returns whether the state of this point was discarded, because it was damaged or a quorum
    /// contradicted it.
    pub(crate) fn has_discarded(&self, start: &StartPoint) -> bool {
        let Some(kept) = &start.kept else { return false };
        let is_gone = matches!(kept.folder.join("note").try_exists(), Ok(false));
        let is_replaced =
            inode_of(&kept.folder).zip(kept.inode).is_some_and(|(now, then)| now != then);
        is_replaced || is_gone && !self.has_reached(start.next)
    }

    /// Returns whether the kept state replaces every entry before `next`.
    pub(crate) fn has_reached(&self, next: Index) -> bool {
        self.newest().is_some_and(|(manifest, _)| manifest.next >= next)
    }

    /// Returns the entry before which the newest state was kept.
    pub fn kept_entry(&self) -> Option<Index> {
        self.newest().map(|(manifest, _)| manifest.next)
    }

    /// Returns the position at which a sequencer's kept files end, or 0 if it has none.
    pub(crate) fn kept_position(&self) -> Position {
        Position(self.newest().map_or(0, |(manifest, _)| manifest.next.0))
    }

    /// Returns the plan to start the program from this point, or `None` if the version is missing.
    pub(crate) fn plan(&self, start: &StartPoint, plan: &ProgramPlan) -> Option<ProgramPlan> {
        let command = fs::read_to_string(self.folder(&start.version).join("line")).ok()?;
        if !self.is_complete(&start.version) {
            return None;
        }
        let files = |version: &Digest| self.folder(version).join("files");
        let inherits = start.kept.as_ref().map(|kept| InheritedFiles {
            kept: kept.folder.clone(),
            shipped: kept.shipped.as_ref().map(files),
        });
        let agreed = plan.agreed.clone().map(|agreed| match start.time {
            Some(time) => agreed.resuming_at(start.seed(), time).in_epoch_before(start.next),
            None => agreed,
        });
        let files = Some(files(&start.version));
        let readiness = self.readiness(&start.version, &plan.readiness);
        let notices = plan.notices.recording_in(self.folder(&start.version).join(NOTICES_FILE));
        let system = Preamble::of(&command)
            .root
            .is_none()
            .then(|| SystemWatch { folder: self.folder(&start.version), start: start.next });
        Some(ProgramPlan {
            command,
            system,
            files,
            inherits,
            agreed,
            readiness,
            notices,
            ..plan.clone()
        })
    }

    /// Keeps a state. `has_executed` says whether the program has executed a request since `start`.
    /// If so, its folder is moved into the kept state. Otherwise it leaves nothing, and the files
    /// of `start` carry over. The program must have exited.
    ///
    /// # Errors
    /// [`FilesError`]. Then `start` is still valid.
    pub(crate) fn switch(
        &self,
        home: &Path,
        start: &StartPoint,
        has_executed: bool,
        state: &NextState,
    ) -> Result<(), FilesError> {
        let NextState { next, time, version, ref layer } = *state;
        let _committing = locked(&COMMITTING);
        // This state or a later one was fetched while the instance was catching up.
        if self.has_reached(next) {
            return self.remove_older_states();
        }
        // The instance's files come from a wrong state, so it must replay.
        if self.has_discarded(start) {
            return Ok(());
        }
        let lock = start.kept.as_ref().map(|kept| lock_folder(&kept.folder)).transpose()?;
        let folder = match &start.kept {
            Some(kept) if !has_executed => kept.folder.clone(),
            _ => self.0.join(format!("{KEPT_PREFIX}{next}")),
        };
        let to_error = FilesError::at(&folder);
        let shipped = match &start.kept {
            _ if has_executed => {
                files::wait_for_previous(home)?;
                self.remove_kept(&folder)?;
                make_folder(&folder).map_err(&to_error)?;
                for (from, to) in [(files::work(home), "work"), (files::user_home(home), "home")] {
                    fs::rename(from, folder.join(to)).map_err(&to_error)?;
                }
                self.write_index(home, &folder, start).map_err(&to_error)?;
                Some(start.version)
            }
            Some(kept) => kept.shipped,
            None => {
                self.remove_kept(&folder)?;
                make_folder(&folder).map_err(&to_error)?;
                None
            }
        };
        layer.iter().try_for_each(|layer| layer.write(&folder, next)).map_err(&to_error)?;
        write_manifest(&folder, &Manifest { next, time, version, shipped })?;
        drop(lock);
        self.drop_replaced_roots([&start.version, &version]);
        self.remove_older_states()
    }

    /// Describes the folders that a program has left, if its version has the rule `folder`.
    fn write_index(&self, home: &Path, kept: &Path, start: &StartPoint) -> io::Result<()> {
        let version = self.folder(&start.version);
        let rules = Preamble::of(&fs::read_to_string(version.join("line"))?);
        if !rules.folder {
            return Ok(());
        }
        if rules.edition >= 2 {
            fs::write(kept.join(BY_FILE_MARK), "")?;
        }
        // Without stamps, the files are read.
        let _ = fs::rename(files::stamps(home), files::stamps(kept));
        let previous = start.kept.as_ref().map(|it| FolderIndex::read(&it.folder)).transpose()?;
        FolderIndex::scan(
            kept,
            &version.join("files"),
            previous.flatten().unwrap_or_default(),
            HashCache::of_shipped(home),
            rules.edition,
        )
    }

    /// Creates the store of a replica whose instance wrote `shop.db` and was kept before `next`.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn kept_for_test(home: &Path, next: u64, text: &str) -> Self {
        let versions = Self::beside(home);
        for folder in [files::work(home), files::user_home(home)] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(files::work(home).join("shop.db"), text).unwrap();
        let (version, _) = versions.add("run", None).unwrap();
        let start = StartPoint::genesis(version);
        let state = NextState { next: Index(next), time: UnixMillis(next), version, layer: None };
        versions.switch(home, &start, true, &state).unwrap();
        versions.pack_newest().unwrap();
        versions
    }

    /// Returns the manifest and the folder of the newest kept state.
    pub(super) fn newest(&self) -> Option<(Manifest, PathBuf)> {
        let with_manifest =
            self.all_kept().filter_map(|folder| Some((read_manifest(&folder)?, folder)));
        with_manifest.max_by_key(|(manifest, _)| manifest.next)
    }

    pub(super) fn all_kept(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.names().filter(|name| name.starts_with(KEPT_PREFIX)).map(|name| self.0.join(name))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = String> + use<> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok())
    }

    /// Returns a version's folder.
    pub fn folder(&self, version: &Digest) -> PathBuf {
        self.0.join(version.to_string())
    }
}

impl InheritedFiles {
    /// Returns the folder with the files of the version that has left these.
    pub(super) fn shipped(&self) -> Option<&Path> {
        self.shipped.as_deref()
    }

    /// Recreates a program's folder with the kept files and the new version's files.
    /// The state follows the rules of its writer, and `rules` are those of the new version.
    pub(super) fn install(
        &self,
        home: &Path,
        new_files: &Path,
        time: Option<SystemTime>,
        rules: Preamble,
    ) -> Result<(), FilesError> {
        let (_lock, spare) = (lock_folder(&self.kept)?, files::spare(home));
        files::keep_as_spare(home)?;
        files::recreate(home, None, time)?;
        // This fails if the program has its own spare, or if the store has none.
        let _ = fs::rename(files::spare(self.kept.parent().unwrap_or(home)), &spare);
        let filled = self.fill(home, new_files, time, rules);
        if filled.is_err() {
            // A part of a copy must not keep a full disk full.
            let _ = files::recreate(home, None, time);
        }
        filled.and(files::remove_written(&spare).map_err(FilesError::at(&spare)))
    }

    fn fill(
        &self,
        home: &Path,
        new_files: &Path,
        time: Option<SystemTime>,
        rules: Preamble,
    ) -> Result<(), FilesError> {
        if let Some(index) = FolderIndex::read(&self.kept).map_err(FilesError::at(&self.kept))? {
            return index
                .install(&self.kept, (new_files, rules.edition), home, time)
                .map_err(FilesError::at(home));
        }
        self.install_without_index(home, new_files, time)?;
        if rules.folder {
            normalise(home, Some(new_files), time, rules.edition).map_err(FilesError::at(home))?;
        }
        Ok(())
    }

    /// This revives deleted files and resets all times. Older logs need that for their replay.
    fn install_without_index(
        &self,
        home: &Path,
        new_files: &Path,
        time: Option<SystemTime>,
    ) -> Result<(), FilesError> {
        let (work, to_error) = (files::work(home), FilesError::at(home));
        let Some(shipped) = &self.shipped else { return files::copy(new_files, &work, time) };
        copy_all(&self.kept.join("work"), &work).map_err(&to_error)?;
        copy_all(&self.kept.join("home"), &files::user_home(home)).map_err(&to_error)?;
        // A fetched state has no unchanged shipped files, and their version may be missing here.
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

/// What happens to the unhashed parts of a version that is stored already.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Unhashed {
    /// They stay, because the version may be running, and its log must replay.
    Keep,
    /// They follow the configured folder, like the rest of a first version that is about to start.
    Refresh,
}

/// Adds what `copy`, a copy of the files `from`, links to. If the version is stored already and an
/// unhashed part has changed, as after a `pip install`, the stored version gets the new parts.
fn contain(
    command: &str,
    copy: &Path,
    from: &Path,
    (stored, version): (&Path, Digest),
) -> io::Result<()> {
    let found = LinkedFiles::find(copy, from)?;
    let (stamp, new, old) =
        (found.stamp(), linked::folder_of(copy), linked::folder_of(&stored.join("files")));
    if fs::read(stored.join(STAMP_FILE)).is_ok_and(|it| it == stamp.0) {
        return Ok(());
    }
    found.write(copy)?;
    if version_digest(command, copy, copy)? != version {
        return Err(io::Error::other("the files changed while they were copied"));
    }
    // A part whose original is gone must not be lost.
    let is_whole = linked::outward_links(copy)?
        .iter()
        .all(|it| new.join(it).exists() || !old.join(it).exists());
    if stored.exists() && new.exists() && is_whole {
        make_folder(&old).and_then(|()| sync_all(&new))?;
        renameat_with(CWD, &new, CWD, &old, RenameFlags::EXCHANGE)?;
        return write(&stored.join(STAMP_FILE), stamp.0);
    }
    fs::write(copy.with_file_name(STAMP_FILE), stamp.0)
}

/// Hashes a version's command line, and `folder`, which is a copy of the files `from`. The targets
/// of absolute links differ between operators, and are not hashed.
fn version_digest(command: &str, folder: &Path, from: &Path) -> io::Result<Digest> {
    hash_version(command, &hash_files(&Preamble::of(command), folder, from)?)
}

/// The path, the kind and the hash of each entry of a version.
type HashedFiles = Vec<(Vec<u8>, u8, Digest)>;

fn hash_files(rules: &Preamble, folder: &Path, from: &Path) -> io::Result<HashedFiles> {
    let mut listed = Vec::new();
    for path in list_entries(folder, rules.folder)? {
        let (kind, hash) = hash_entry(&folder.join(&path))?;
        listed.push((path.as_os_str().as_bytes().to_vec(), kind as u8, hash));
    }
    if rules.contained {
        for entry in LinkedFiles::find(folder, from)?.hashed() {
            let (path, (kind, hash)) = entry?;
            listed.push((path.as_os_str().as_bytes().to_vec(), kind as u8, hash));
        }
    }
    listed.sort();
    Ok(listed)
}

fn hash_version(command: &str, listed: &HashedFiles) -> io::Result<Digest> {
    borsh::to_vec(&("quorate-program/1", command, listed)).map(|bytes| sha256(&bytes))
}

/// Returns the kind and the hash of one entry of a version.
pub(super) fn hash_entry(path: &Path) -> io::Result<(char, Digest)> {
    let path = &short(path)?;
    let metadata = path.symlink_metadata()?;
    Ok(if metadata.is_symlink() {
        let target = fs::read_link(path)?;
        let target = if target.is_absolute() { PathBuf::new() } else { target };
        ('l', sha256(target.as_os_str().as_bytes()))
    } else if metadata.is_dir() {
        ('d', Digest::ZERO)
    } else {
        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        (if is_executable { 'x' } else { 'f' }, hash_file(path)?)
    })
}

fn inode_of(folder: &Path) -> Option<u64> {
    folder.metadata().ok().map(|metadata| metadata.ino())
}

pub(super) fn lock_folder(folder: &Path) -> Result<FolderLock, FilesError> {
    FolderLock::shared(folder).map_err(FilesError::at(folder))
}

pub(super) fn read_manifest(folder: &Path) -> Option<Manifest> {
    Manifest::from_wire(&fs::read(folder.join("note")).ok()?, 256).ok()
}

/// Commits a state, after making all its files durable.
pub(super) fn write_manifest(folder: &Path, manifest: &Manifest) -> Result<(), FilesError> {
    sync_all(folder).map_err(FilesError::at(folder))?;
    write(&folder.join("note"), manifest.to_wire()).map_err(FilesError::at(folder))
}

/// Hashes a file without reading all of it into memory.
pub(super) fn hash_file(path: &Path) -> io::Result<Digest> {
    // Without the processor's SHA instructions, this library is the faster one.
    let (mut hash, mut file) =
        (Context::new(&SHA256), BufReader::with_capacity(64 << 10, File::open(short(path)?)?));
    while !file.fill_buf()?.is_empty() {
        hash.update(file.buffer());
        file.consume(file.buffer().len());
    }
    hash.finish().as_ref().try_into().map(Digest).map_err(io::Error::other)
}

/// Lists the files and links below a folder, relative to it.
pub(super) fn list_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    list_entries(folder, false)
}

fn list_entries(folder: &Path, with_folders: bool) -> io::Result<Vec<PathBuf>> {
    let (mut found, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(parent) = folders.pop() {
        for entry in fs::read_dir(folder.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            match entry.file_type()?.is_dir() {
                true if entry.file_name() == PYTHON_CACHE => {}
                true => {
                    found.extend(with_folders.then(|| path.clone()));
                    folders.push(path);
                }
                false => found.push(path),
            }
        }
    }
    Ok(found)
}

/// Returns whether both paths are equal files, or links with the same target.
pub(super) fn is_same(one: &Path, other: &Path) -> io::Result<bool> {
    let (Ok(one), Ok(other)) = (&short(one), &short(other)) else { return Ok(false) };
    let (Ok(a), Ok(b)) = (one.symlink_metadata(), other.symlink_metadata()) else {
        return Ok(false);
    };
    Ok(match (a.is_symlink(), b.is_symlink()) {
        (true, true) => {
            // The version's link may have been repaired since the program's was copied from it.
            let (a, b) = (fs::read_link(one)?, fs::read_link(other)?);
            a == b || a.is_absolute() && b.is_absolute() && a.exists() && !b.exists()
        }
        (false, false) if a.is_file() && b.is_file() && a.len() == b.len() => {
            have_equal_bytes(one, other, a.len())?
        }
        _ => false,
    })
}

fn have_equal_bytes(one: &Path, other: &Path, length: u64) -> io::Result<bool> {
    const PART_BYTES: u64 = 64 << 10;
    let (mut files, mut parts) = ([File::open(one)?, File::open(other)?], [Vec::new(), Vec::new()]);
    for offset in (0..length).step_by(PART_BYTES as usize) {
        for (file, part) in files.iter_mut().zip(&mut parts) {
            part.resize(PART_BYTES.min(length - offset) as usize, 0);
            file.read_exact(part)?;
        }
        if parts[0] != parts[1] {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Copies everything below a folder. There is no size limit, because it is the service's state.
pub(super) fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    let mut folders = vec![(from.to_owned(), to.to_owned())];
    let mut created = Vec::new();
    while let Some((from, to)) = folders.pop() {
        fs::create_dir_all(short(&to)?)?;
        for entry in fs::read_dir(short(&from)?)? {
            let entry = entry?;
            let (path, copied) = (from.join(entry.file_name()), to.join(entry.file_name()));
            match entry.file_type()?.is_dir() {
                true => folders.push((path, copied)),
                false => copy_entry(&path, &copied)?,
            }
        }
        created.push((to, short(&from)?.metadata()?.permissions()));
    }
    // Permissions come last, because a program may have locked itself out of a folder.
    created
        .into_iter()
        .rev()
        .try_for_each(|(to, permissions)| fs::set_permissions(short(&to)?, permissions))
}

/// Copies a file or a link. Anything else, such as a socket, is skipped.
pub(super) fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    let bytes = hole_bytes(&short(from)?.symlink_metadata()?);
    copy_entry_with(from, to, Holes::decide(0, bytes, to))
}

/// Like [`copy_entry`], which keeps holes only if their filling cannot fit.
pub(super) fn copy_entry_with(from: &Path, to: &Path, holes: Holes) -> io::Result<()> {
    let (from, to) = (&short(from)?, &short(to)?);
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else if metadata.is_file() {
        copy_file((from, &metadata), to, holes)?;
        files::set_time(to, metadata.modified()?)?;
    }
    Ok(())
}

/// Gives everything below a folder the same modification time, as a fresh copy has. The times at
/// which the program wrote files differ between replicas, and would show in responses.
fn set_all_times(folder: &Path, time: SystemTime) -> io::Result<()> {
    let mut folders = vec![folder.to_owned()];
    let mut visited = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(short(&folder)?)? {
            let entry = entry?;
            let (path, kind) = (folder.join(entry.file_name()), entry.file_type()?);
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() && !files::is_python(&path) {
                // A file that the program has made inaccessible cannot show in a response.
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
    files::remove_all(folder).map_err(FilesError::at(folder))
}

#[cfg(test)]
pub(crate) mod tests;
