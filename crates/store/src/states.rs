//! Keeps the program's data at checkpoints, and offers it as streams that other replicas fetch.
//!
//! ```text
//! DATA/versions/kept-ENTRY/      the instance's state before that entry
//!     work/, home/               the program's folders; absent if it executed nothing
//!     layer/                     on a chain with a layer 2: the layer and its position
//!     index, times               under the rule `folder`: what else there is to know of them
//!     stamps, hashed-by-file     which files are known copies, and the format of its hash
//!     note                       the manifest: the next version, and whose files `work/` has
//! DATA/versions/state-ENTRY-HASH.index   how to read such a folder as one packed state
//! DATA/versions/state-ENTRY-HASH a packed state that was fetched, or that an older release wrote
//! DATA/versions/spare/           an outdated folder, whose files the next start reuses
//!     entry                      the entry of the state that it was, if it was one
//! DATA/versions/signed-ENTRY-HASH   the signatures of f + 1 members on a packed state
//! DATA/versions/file-hashes      the hashes of the newest state's files
//! DATA/versions/vouched          the newest state that f + 1 members held
//! ```
//!
//! Each replica hashes the state that it kept last. If f + 1 replicas name the same hash, at least
//! one of them is correct, and the state is *vouched*: it replaces all requests before it. A
//! sequencer has positions for entries, and offers nothing, because nobody trusts its states.
//!
//! # Invariants
//! 1. A folder counts only once it has its `note`. The newest entry never decreases, unless that
//!    state is damaged or a quorum contradicts it.
//! 2. No folder is retired while it is the newest, an offered state names it, or a reader locks it.
//!    A reader of a folder that is replaced gets an error or a wrong hash.
//! 3. Every offered state can be read, and has the hash in its name.
//! 4. Files that served stay until a replay has matched.
//! 5. Raw files stay until the log has a call after their dump (`dumps`).
//!
//! They also hold after a kill between any two changes of files (`tests/model/stops.rs`).
//!
//! # Every function that deletes a state
//! | function | deletes | kept safe by |
//! |---|---|---|
//! | `remove_state` | an offer, with its packed file | callers, which keep the vouched state |
//! | `erase_before` | the offers before an erased entry, and leftovers as old | likewise |
//! | `discard_fetched` | the parts of a fetch that has ended | callers, which run no fetch |
//! | `forget_states_in`, `forget_lost_states` | the offers of a folder that goes | 3 |
//! | `retire` | a folder that nothing needs, or its older layers | 2 |
//! | `remove_kept`, `remove_older_states` | a folder without a `note` | 1, 4 |
//! | `switch` | the `note` of unchanged files, for a later one | 1 |
//! | `commit_folder`, `commit_file` | what a fetched state of the same entry replaces | 1, 3 |
//! | `commit_dump` | the raw files of the dump before the last | 5 |
//! | `drop_pending_dump` | a dump that does not count | its raw files |
//! | `drop_doubted_files` | raw files from which a replay differed | a state of that entry |
//! | `repack` | the newest folder of a doctor's trial | its packed copy |
//! | `distrust` | the `note` of a folder in which a file changed | an older, vouched state |
//! | `set_damaged_states_aside` | nothing: it renames what lacks its hash | 3 |
//! | `give_up_states` | contradicted states, but it renames the oldest | the quorum's state |
//! | `ServedFiles::set_aside` and `confirm` | the files that served before the last ones | 4 |
//! | `create_folder` | the program's own folder | `switch` or `set_aside` before it |

pub(crate) mod backup;
mod bug;
mod damage;
pub(crate) mod dropped;
pub(crate) mod dumps;
pub(crate) mod export;
pub mod folder;
mod hashes;
pub(crate) mod install;
pub(crate) mod kept_layer;
mod manifest;
pub mod owners;
mod packed;
mod repair;
mod retire;
pub(crate) mod scratch;
pub(crate) mod served;
mod spare;
mod stamps;
pub(crate) mod start;
pub(crate) mod switch;

pub use backup::{CopiedVersions, OpenState, StateFile};
pub use dropped::{CarriedFiles, DataPaths, DroppedFiles, stranded::StrandedFiles};
pub use dumps::DumpCause;
pub use export::ExportFolder;
pub use install::{InheritedFiles, create_folder};
pub use kept_layer::KeptLayer;
pub use quorate_replica::checkpoints::PackedState;
pub use scratch::ScratchFiles;
pub use served::ServedFiles;
pub use start::{LastSwitch, StartPoint};
pub use switch::{DumpOrder, NextState};

use super::{store_folder::StoreFolder, versions::ProgramVersions};
use crate::files::{copying::Holes, remove, sync_all};
use manifest::{Form, Manifest, read_manifest, write_manifest};
use packed::{Layout, StateBytes, hash_entries, hash_packed, read_head, unpack};
use quorate_rollup::units::Position;
use quorate_system::{
    files::{ignore_not_found, make_folder, rename, sync_parent, write},
    locked,
};
use quorate_types::{Digest, Index, Wire as _};
use quorate_version::{Behaviour, FilesError, parse_digest};
use retire::lock_folder;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Mutex,
};

/// The prefix of the folders of kept states.
const KEPT_PREFIX: &str = "kept-";

/// Held while a state is committed, because a fetch and a switch may fill the same folder.
static COMMITTING: Mutex<()> = Mutex::new(());

/// Held while a state is hashed.
static HASHING: Mutex<()> = Mutex::new(());

/// The prefix of the layouts of raw states, which are not offered.
const RAW_PREFIX: &str = "raw-";

/// The prefix of the file names, which have the form `state-ENTRY-HASH`.
const STATE_PREFIX: &str = "state-";

/// The extension of a state's [`Layout`]. Releases up to 0.5.0 ignore such a name.
const LAYOUT_EXTENSION: &str = "index";

/// The file that names the newest state that f + 1 replicas held.
const VOUCHED_FILE: &str = "vouched";

/// The file that is being fetched.
const FETCH_FILE: &str = "unfinished-state";

/// The folder into which that file is unpacked.
const UNPACK_FOLDER: &str = "unfinished-kept";

/// The kept states in a store. Only this handle can delete the program's data.
#[derive(Clone, Debug)]
pub struct KeptStates {
    store: StoreFolder,
    versions: ProgramVersions,
}

impl KeptStates {
    /// Returns the states in the store of these versions.
    pub fn of(versions: ProgramVersions) -> Self {
        Self { store: versions.store.clone(), versions }
    }

    /// Returns the versions in the same store. They know nothing of states.
    pub fn versions(&self) -> &ProgramVersions {
        &self.versions
    }

    /// Returns the store's folder.
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Returns the private folder of the program whose states these are.
    fn home(&self) -> PathBuf {
        self.path().with_file_name("program")
    }

    /// Removes the partial versions and states that a crash left. The replica calls this when it
    /// starts, before it fetches anything.
    pub fn remove_unfinished(&self) {
        self.store.remove_unfinished();
        // The next export or erasure tries again.
        let _ = self.path().parent().map(ExportFolder::remove_leftover);
        // The next dump removes a leftover.
        let _ = self.drop_pending_dump();
    }

    /// Creates a sequencer's store, or removes what a crash left in it.
    pub fn open(&self) -> Result<(), FilesError> {
        make_folder(self.path()).map_err(FilesError::at(self.path()))?;
        self.remove_unfinished();
        self.undo_unfinished_switch(&self.home())?;
        self.remove_older_states()
    }

    /// Returns the manifest and the folder of the newest kept state.
    fn newest(&self) -> Option<(Manifest, PathBuf)> {
        let with_manifest =
            self.all_kept().filter_map(|folder| Some((read_manifest(&folder)?, folder)));
        with_manifest.max_by_key(|(manifest, _)| manifest.rank())
    }

    fn all_kept(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.kept_folders().filter(|folder| !dumps::is_pending(folder))
    }

    /// Also returns a pending dump.
    fn kept_folders(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.store
            .names()
            .filter(|name| name.starts_with(KEPT_PREFIX))
            .map(|name| self.path().join(name))
    }

    /// Returns whether the kept state replaces every entry before `next`.
    pub fn has_reached(&self, next: Index) -> bool {
        self.newest().is_some_and(|(manifest, _)| manifest.next >= next)
    }

    /// Returns the entry before which the newest state was kept.
    pub fn kept_entry(&self) -> Option<Index> {
        self.newest().map(|(manifest, _)| manifest.next)
    }

    /// Returns the position at which a sequencer's kept files end, or 0 if it has none.
    pub fn kept_position(&self) -> Position {
        Position(self.newest().map_or(0, |(manifest, _)| manifest.next.0))
    }

    /// Whether the program has passed a checkpoint or a deployment.
    pub fn has_kept_state(&self) -> bool {
        self.newest().is_some()
    }

    /// Returns the packed states that this replica offers, the oldest first.
    pub fn offered(&self) -> Vec<PackedState> {
        let read = |name: &str| {
            let (next, digest) = parse_name(name)?;
            let path = self.path().join(name);
            let bytes = if is_layout(&path) {
                let layout = Layout::open(&path, self.path()).ok()?;
                read_manifest(&layout.folder).filter(|manifest| manifest.next >= next)?;
                layout.bytes()
            } else {
                path.metadata().ok()?.len()
            };
            Some(PackedState { next, digest, bytes })
        };
        let mut states: Vec<_> = self.store.names().filter_map(|name| read(&name)).collect();
        states.sort_unstable();
        states.dedup();
        states
    }

    /// Returns the layouts that name a folder, with their states. There are several if the program
    /// executed nothing between them. One that cannot be read now is an error, as it may name it.
    fn layouts_of(&self, folder: &Path) -> io::Result<Vec<(PackedState, PathBuf)>> {
        let mut layouts = Vec::new();
        for entry in fs::read_dir(self.path())? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if let Some((next, digest)) = parse_name(&name.replacen(RAW_PREFIX, STATE_PREFIX, 1))
                && is_layout(&path)
            {
                match Layout::open(&path, self.path()) {
                    Ok(layout) if layout.folder == folder => {
                        layouts.push((PackedState { next, digest, bytes: layout.bytes() }, path))
                    }
                    Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                        ignore_not_found(Err(error))?
                    }
                    _ => {}
                }
            }
        }
        Ok(layouts)
    }

    /// Returns those of these states that are offered.
    pub(crate) fn states_in(&self, folder: &Path) -> io::Result<Vec<PackedState>> {
        let mut layouts = self.layouts_of(folder)?;
        layouts.retain(|(state, path)| *path == self.layout_path(state.next, &state.digest));
        Ok(layouts.into_iter().map(|(state, _path)| state).collect())
    }

    pub(crate) fn forget_states_in(&self, folder: &Path) -> io::Result<()> {
        for (_state, path) in self.layouts_of(folder)? {
            ignore_not_found(fs::remove_file(&path)).and_then(|()| sync_parent(&path))?;
        }
        Ok(())
    }

    /// Removes the layouts whose folders are gone, as after a downgrade.
    pub(crate) fn forget_lost_states(&self) {
        for path in
            self.store.names().map(|name| self.path().join(name)).filter(|path| is_layout(path))
        {
            if let Ok(layout) = Layout::open(&path, self.path())
                && matches!(layout.folder.try_exists(), Ok(false))
            {
                // A leftover only wastes space.
                let _ = fs::remove_file(path);
            }
        }
    }

    /// Hashes the state that was kept last and stores its layout, unless that was done before.
    pub fn pack_newest(&self) -> Result<(), FilesError> {
        let _hashing = locked(&HASHING);
        let Some((manifest, folder)) = self.newest() else { return Ok(()) };
        if self.may_be_raw(&manifest, &folder) {
            return Ok(());
        }
        if !self.is_raw(&manifest) {
            return self.pack_into((manifest, folder), self.path(), STATE_PREFIX).map(drop);
        }
        let layouts = self.layouts_of(&folder).map_err(FilesError::at(&folder))?;
        if layouts.iter().all(|(state, _path)| state.next < manifest.next) {
            self.pack_into((manifest, folder), self.path(), RAW_PREFIX)?;
        }
        Ok(())
    }

    /// Stores a state's layout in `to`, and opens the state, unless it is offered already.
    fn pack_into(
        &self,
        (manifest, folder): (Manifest, PathBuf),
        to: &Path,
        prefix: &str,
    ) -> Result<Option<(PackedState, StateBytes)>, FilesError> {
        if self.offered().iter().any(|state| state.next >= manifest.next) {
            return Ok(None);
        }
        let _lock = lock_folder(&folder)?;
        let to_error = FilesError::at(&folder);
        let (digest, layout) =
            self.hash_folder(&folder, &manifest, to == self.path()).map_err(&to_error)?;
        let path = to.join(format!("{prefix}{}-{digest}.{LAYOUT_EXTENSION}", manifest.next));
        let layout = write(&path, layout)
            .and_then(|()| Layout::open(&path, self.path()))
            .map_err(FilesError::at(&path))?;
        let state = PackedState { next: manifest.next, digest, bytes: layout.bytes() };
        Ok(Some((state, StateBytes::kept(layout).map_err(to_error)?)))
    }

    /// Packs the newest state, and adopts the result in its place. Returns its entries' hashes.
    pub fn repack(&self) -> Result<BTreeMap<PathBuf, Digest>, FilesError> {
        self.pack_newest()?;
        let Some(((manifest, folder), state)) = self.newest().zip(self.offered().pop()) else {
            return Ok(BTreeMap::new());
        };
        let hashes = hash_entries(&folder, &manifest).map_err(FilesError::at(&folder))?;
        let file = self.path().join(FETCH_FILE);
        self.open_bytes(&state)
            .and_then(|bytes| bytes.save(&file))
            .map_err(FilesError::at(&file))?;
        self.remove_kept(&folder)?;
        self.adopt_fetched(&state).and(Ok(hashes))
    }

    /// Returns the path of a packed state.
    pub fn state_path(&self, next: Index, digest: &Digest) -> PathBuf {
        self.path().join(format!("{STATE_PREFIX}{next}-{digest}"))
    }

    fn layout_path(&self, next: Index, digest: &Digest) -> PathBuf {
        self.state_path(next, digest).with_extension(LAYOUT_EXTENSION)
    }

    fn open_bytes(&self, PackedState { next, digest, .. }: &PackedState) -> io::Result<StateBytes> {
        open_bytes(&self.state_path(*next, digest))
            .or_else(|_| open_bytes(&self.layout_path(*next, digest)))
    }

    fn commit_file(&self, file: &Path, next: Index, digest: &Digest) -> Result<(), FilesError> {
        let state_path = self.state_path(next, digest);
        rename(file, &state_path).map_err(FilesError::at(&state_path))
    }

    /// Removes a state with its signatures. Its folder may become the spare.
    pub fn remove_state(&self, state: &PackedState) -> Result<(), FilesError> {
        let PackedState { next, digest, .. } = state;
        for path in [
            self.signatures_path(state),
            self.state_path(*next, digest),
            self.layout_path(*next, digest),
        ] {
            ignore_not_found(fs::remove_file(&path)).map_err(FilesError::at(&path))?;
        }
        self.retire_unused()
    }

    /// Stores that f + 1 replicas hold this state.
    pub fn note_vouched(&self, state: &PackedState) -> Result<(), FilesError> {
        let path = self.path().join(VOUCHED_FILE);
        write(&path, state.to_wire()).map_err(FilesError::at(&path))
    }

    /// Returns the state that was noted last.
    pub fn vouched(&self) -> Option<PackedState> {
        PackedState::from_wire(&fs::read(self.path().join(VOUCHED_FILE)).ok()?, 64).ok()
    }

    /// Reads up to `bytes_max` bytes at the offset `from`. The result is empty at the end.
    pub fn read_part(&self, state: &PackedState, from: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        self.open_bytes(state)?.copy(from, bytes_max, &mut part)?;
        Ok(part)
    }

    /// Writes the next part of the file that is being fetched.
    pub fn write_fetched_part(&self, from: u64, part: &[u8]) -> io::Result<()> {
        let path = self.path().join(FETCH_FILE);
        let file = File::options().create(true).write(true).truncate(from == 0).open(path)?;
        file.write_all_at(part, from)
    }

    /// Removes what a fetch has left, because no erasure would reach it. No fetch may be running.
    pub fn discard_fetched(&self) -> Result<(), FilesError> {
        let file = self.path().join(FETCH_FILE);
        ignore_not_found(fs::remove_file(&file)).map_err(FilesError::at(&file))?;
        remove(&self.path().join(UNPACK_FOLDER))
    }

    /// Makes the fetched file the instance's start point. Returns `false` if its hash is wrong.
    pub fn adopt_fetched(&self, state: &PackedState) -> Result<bool, FilesError> {
        self.adopt_after(state, || Ok(()))
    }

    /// Like [`Self::adopt_fetched`], and runs `prepare` once the new state is ready.
    fn adopt_after(
        &self,
        state: &PackedState,
        prepare: impl FnOnce() -> Result<(), FilesError>,
    ) -> Result<bool, FilesError> {
        let Some((manifest, folder)) = self.unpack_fetched(state)? else { return Ok(false) };
        let file = self.path().join(FETCH_FILE);
        File::open(&file).and_then(|file| file.sync_all()).map_err(FilesError::at(&file))?;
        let _committing = locked(&COMMITTING);
        prepare()?;
        // The instance may have recovered during the fetch, and be starting from its own state.
        if self.newest().is_some_and(|(newest, _)| newest.rank() >= manifest.rank()) {
            remove(&folder)?;
        } else {
            self.commit_folder(&folder, &manifest)?;
        }
        // The file comes last, because a replica that has it does not fetch the state again.
        self.commit_file(&file, manifest.next, &state.digest)?;
        if manifest.form == Form::Dump {
            self.retire_unused()?;
        }
        Ok(true)
    }

    /// Makes the fetched file a sequencer's start point, unless a later state is kept.
    /// Returns the file's entry and layer, or `None` if its hash is wrong.
    pub fn adopt_by_position(
        &self,
        state: &PackedState,
    ) -> Result<Option<(Index, KeptLayer)>, FilesError> {
        let adopted = self.keep_by_position(state);
        // The next fetch or the next start removes a leftover.
        let _ = self.discard_fetched();
        adopted
    }

    fn keep_by_position(
        &self,
        state: &PackedState,
    ) -> Result<Option<(Index, KeptLayer)>, FilesError> {
        let Some((manifest, folder)) = self.unpack_fetched(state)? else { return Ok(None) };
        let entry = manifest.next;
        let to_error = FilesError::at(&folder);
        let layer = KeptLayer::read(&folder, entry).map_err(&to_error)?;
        if layer.position >= self.kept_position() {
            let next = Index(layer.position.0);
            KeptLayer::at(layer.position).write(&folder, next).map_err(&to_error)?;
            kept_layer::remove_others(&folder, &[next]).map_err(&to_error)?;
            self.commit_folder(&folder, &Manifest { next, ..manifest })?;
            self.remove_older_states()?;
        }
        Ok(Some((entry, layer)))
    }

    /// Unpacks the fetched file into a folder that does not count yet. Returns `None` if the file's
    /// hash is wrong.
    fn unpack_fetched(
        &self,
        state: &PackedState,
    ) -> Result<Option<(Manifest, PathBuf)>, FilesError> {
        let file = self.path().join(FETCH_FILE);
        let folder = self.path().join(UNPACK_FOLDER);
        if !has_hash(&file, &state.digest).map_err(FilesError::at(&file))? {
            return Ok(None);
        }
        remove(&folder)?;
        fs::create_dir_all(&folder).map_err(FilesError::at(&folder))?;
        Ok(Some((self.unpack_into(&file, &folder)?, folder)))
    }

    /// A packed state has no holes, so all of its length may be such.
    fn unpack_into(&self, file: &Path, folder: &Path) -> Result<Manifest, FilesError> {
        let read = || {
            let mut opened = File::open(file)?;
            Ok((opened.metadata()?.len(), read_head(&mut opened)?.0))
        };
        let (length, manifest) = read().map_err(FilesError::at(file))?;
        // A new member lacks the version. If that proves to be older, its start fills the holes.
        let rules = self.versions().rules_of(&manifest.version);
        let behaviour = rules.map_or(Behaviour::NEWEST, |rules| rules.behaviour());
        unpack(file, folder, Holes::decide(behaviour, length, folder))
    }

    /// Turns an unpacked folder into a kept state.
    fn commit_folder(&self, folder: &Path, manifest: &Manifest) -> Result<(), FilesError> {
        // A switch may have reused an older folder for the state that this one replaces.
        let to = match self.newest() {
            Some((newest, reused)) if newest.rank() == manifest.rank() => reused,
            _ if manifest.form == Form::Dump => self.dump_folder(manifest.next),
            _ => self.path().join(format!("{KEPT_PREFIX}{}", manifest.next)),
        };
        write_manifest(folder, manifest)?;
        sync_all(folder).map_err(FilesError::at(&to))?;
        if !to.join("note").try_exists().map_err(FilesError::at(&to))? {
            self.remove_kept(&to)?;
            return rename(folder, &to).map_err(FilesError::at(&to));
        }
        self.forget_states_in(&to)
            .and_then(|()| self.store.replace(&to, folder))
            .map_err(FilesError::at(&to))
    }
}

fn is_layout(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == LAYOUT_EXTENSION)
}

/// Opens a packed state, or a layout in its store.
fn open_bytes(path: &Path) -> io::Result<StateBytes> {
    if is_layout(path) {
        StateBytes::kept(Layout::open(path, path.parent().unwrap_or(path))?)
    } else {
        File::open(path).map(StateBytes::Packed)
    }
}

fn has_hash(path: &Path, digest: &Digest) -> io::Result<bool> {
    match hash_packed(&open_bytes(path)?) {
        // The bytes are malformed.
        Err(error) if error.raw_os_error().is_none() => Ok(false),
        hashed => Ok(hashed? == *digest),
    }
}

fn parse_name(name: &str) -> Option<(Index, Digest)> {
    let stem = if is_layout(Path::new(name)) { name.rsplit_once('.')?.0 } else { name };
    let (next, digest) = stem.strip_prefix(STATE_PREFIX)?.split_once('-')?;
    Some((Index(next.parse().ok()?), parse_digest(digest)?))
}

#[cfg(test)]
pub(crate) mod tests;
