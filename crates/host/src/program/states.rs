//! Offers the instance's state at a checkpoint as a stream that other replicas can fetch.
//!
//! Each replica hashes the state that it kept last. If f + 1 replicas name the same hash, at least
//! one of them is correct, and the state replaces all requests before it. A replica keeps that
//! state until a later one is confirmed in the same way, and it always keeps the newest two.
//!
//! A sequencer fetches such states too. It only unpacks them, because nobody trusts its states.

mod backup;
mod damage;
pub(super) mod dropped;
pub(super) mod folder;
mod hashes;
pub(crate) mod kept_layer;
pub(super) mod packed;
mod repair;
pub(super) mod retire;
pub(super) mod served;
pub(super) mod stamps;

pub use backup::{OpenState, StateFile};
pub use quorate_replica::checkpoints::PackedState;

use super::{
    FilesError,
    files::copying::Holes,
    versions::{
        COMMITTING, KEPT_PREFIX, Manifest, ProgramVersions, UNFINISHED_PREFIX, lock_folder,
        read_manifest, remove, sync_all, write_manifest,
    },
};
use kept_layer::KeptLayer;
use packed::{Layout, StateBytes, hash_entries, hash_packed, read_head, unpack};
use quorate_system::{
    files::{ignore_not_found, rename, sync_parent, write},
    locked,
};
use quorate_types::{Digest, Index, Wire as _};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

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

impl ProgramVersions {
    /// Returns the packed states of this replica, the oldest first.
    pub fn states(&self) -> Vec<PackedState> {
        let read = |name: &str| {
            let ((next, digest), path) = (parse_name(name)?, self.0.join(name));
            let bytes = if is_layout(&path) {
                let layout = Layout::open(&path, &self.0).ok()?;
                read_manifest(&layout.folder).filter(|manifest| manifest.next >= next)?;
                layout.bytes()
            } else {
                path.metadata().ok()?.len()
            };
            Some(PackedState { next, digest, bytes })
        };
        let mut states: Vec<_> = self.names().filter_map(|name| read(&name)).collect();
        states.sort_unstable();
        states.dedup();
        states
    }

    /// Returns the states whose layouts name a folder. There are several if the program executed
    /// nothing between them. A layout that cannot be read now is an error, because it may name it.
    pub(super) fn states_in(&self, folder: &Path) -> io::Result<Vec<PackedState>> {
        let mut states = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if let Some((next, digest)) = entry.file_name().to_str().and_then(parse_name)
                && is_layout(&entry.path())
            {
                match Layout::open(&entry.path(), &self.0) {
                    Ok(layout) if layout.folder == folder => {
                        states.push(PackedState { next, digest, bytes: layout.bytes() })
                    }
                    Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                        ignore_not_found(Err(error))?
                    }
                    _ => {}
                }
            }
        }
        Ok(states)
    }

    pub(super) fn forget_states_in(&self, folder: &Path) -> io::Result<()> {
        for state in self.states_in(folder)? {
            let path = self.layout_path(state.next, &state.digest);
            ignore_not_found(fs::remove_file(&path)).and_then(|()| sync_parent(&path))?;
        }
        Ok(())
    }

    /// Removes the layouts whose folders are gone, as after a downgrade.
    pub(super) fn forget_lost_states(&self) {
        for path in self.names().map(|name| self.0.join(name)).filter(|path| is_layout(path)) {
            if let Ok(layout) = Layout::open(&path, &self.0)
                && matches!(layout.folder.try_exists(), Ok(false))
            {
                // A leftover only wastes space.
                let _ = fs::remove_file(path);
            }
        }
    }

    /// Hashes the state that was kept last and stores its layout, unless that was done before.
    pub fn pack_newest(&self) -> Result<(), FilesError> {
        self.pack_newest_into(self).map(drop)
    }

    /// Stores the layout in `to`, and opens the state.
    fn pack_newest_into(&self, to: &Self) -> Result<Option<(PackedState, StateBytes)>, FilesError> {
        let Some((manifest, folder)) = self.newest() else { return Ok(None) };
        if self.states().iter().any(|state| state.next >= manifest.next) {
            return Ok(None);
        }
        let (_lock, to_error) = (lock_folder(&folder)?, FilesError::at(&folder));
        let (digest, layout) =
            self.hash_folder(&folder, &manifest, to.0 == self.0).map_err(&to_error)?;
        let path = to.layout_path(manifest.next, &digest);
        let layout = write(&path, layout)
            .and_then(|()| Layout::open(&path, &self.0))
            .map_err(FilesError::at(&path))?;
        let state = PackedState { next: manifest.next, digest, bytes: layout.bytes() };
        Ok(Some((state, StateBytes::kept(layout).map_err(to_error)?)))
    }

    /// Packs the newest state, and adopts the result in its place. Returns its entries' hashes.
    pub(crate) fn repack(&self) -> Result<BTreeMap<PathBuf, Digest>, FilesError> {
        self.pack_newest()?;
        let Some(((manifest, folder), state)) = self.newest().zip(self.states().pop()) else {
            return Ok(BTreeMap::new());
        };
        let hashes = hash_entries(&folder, &manifest).map_err(FilesError::at(&folder))?;
        let file = self.0.join(FETCH_FILE);
        self.open_bytes(&state)
            .and_then(|bytes| bytes.save(&file))
            .map_err(FilesError::at(&file))?;
        self.remove_kept(&folder)?;
        self.adopt_fetched(&state).and(Ok(hashes))
    }

    /// Returns the path of a packed state.
    pub fn state_path(&self, next: Index, digest: &Digest) -> PathBuf {
        self.0.join(format!("{STATE_PREFIX}{next}-{digest}"))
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
        let path = self.0.join(VOUCHED_FILE);
        write(&path, state.to_wire()).map_err(FilesError::at(&path))
    }

    /// Returns the state that was noted last.
    pub fn vouched(&self) -> Option<PackedState> {
        PackedState::from_wire(&fs::read(self.0.join(VOUCHED_FILE)).ok()?, 64).ok()
    }

    /// Reads up to `bytes_max` bytes at the offset `from`. The result is empty at the end.
    pub fn read_part(&self, state: &PackedState, from: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        self.open_bytes(state)?.copy(from, bytes_max, &mut part)?;
        Ok(part)
    }

    /// Writes the next part of the file that is being fetched.
    pub fn write_fetched_part(&self, from: u64, part: &[u8]) -> io::Result<()> {
        let path = self.0.join(FETCH_FILE);
        let file = File::options().create(true).write(true).truncate(from == 0).open(path)?;
        file.write_all_at(part, from)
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
        let file = self.0.join(FETCH_FILE);
        File::open(&file).and_then(|file| file.sync_all()).map_err(FilesError::at(&file))?;
        let _committing = locked(&COMMITTING);
        prepare()?;
        // The instance may have recovered during the fetch, and be starting from its own state.
        if self.has_reached(manifest.next) {
            remove(&folder)?;
        } else {
            self.commit_folder(&folder, &manifest)?;
        }
        // The file comes last, because a replica that has it does not fetch the state again.
        self.commit_file(&file, manifest.next, &state.digest)?;
        Ok(true)
    }

    /// Makes the fetched file a sequencer's start point, unless a later state is kept.
    /// Returns the file's entry and layer, or `None` if its hash is wrong.
    pub(crate) fn adopt_by_position(
        &self,
        state: &PackedState,
    ) -> Result<Option<(Index, KeptLayer)>, FilesError> {
        let adopted = self.keep_by_position(state);
        let file = self.0.join(FETCH_FILE);
        // The next fetch or the next start removes a leftover.
        let _ = (fs::remove_file(file), remove(&self.0.join(UNPACK_FOLDER)));
        adopted
    }

    fn keep_by_position(
        &self,
        state: &PackedState,
    ) -> Result<Option<(Index, KeptLayer)>, FilesError> {
        let Some((manifest, folder)) = self.unpack_fetched(state)? else { return Ok(None) };
        let (entry, to_error) = (manifest.next, FilesError::at(&folder));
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
        let (file, folder) = (self.0.join(FETCH_FILE), self.0.join(UNPACK_FOLDER));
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
        let edition = self.rules_of(&manifest.version).map_or(3, |rules| rules.edition);
        unpack(file, folder, Holes::decide(edition, length, folder))
    }

    /// Turns an unpacked folder into a kept state.
    fn commit_folder(&self, folder: &Path, manifest: &Manifest) -> Result<(), FilesError> {
        // A switch may have reused an older folder for the state that this one replaces.
        let same = self.newest().filter(|(newest, _)| newest.next == manifest.next);
        let to = same.map_or(self.0.join(format!("{KEPT_PREFIX}{}", manifest.next)), |it| it.1);
        write_manifest(folder, manifest)?;
        sync_all(folder).map_err(FilesError::at(&to))?;
        // A crash must not leave a part of the state that is replaced.
        let replaced = self.0.join(format!("{UNFINISHED_PREFIX}replaced"));
        remove(&replaced)?;
        self.forget_states_in(&to).map_err(FilesError::at(&to))?;
        if to.exists() {
            rename(&to, &replaced).map_err(FilesError::at(&to))?;
        }
        rename(folder, &to).map_err(FilesError::at(&to))?;
        remove(&replaced)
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

/// Parses a hash in the exact form that file names use.
pub fn parse_digest(text: &str) -> Option<Digest> {
    let digest = Digest(hex::FromHex::from_hex(text).ok()?);
    (digest.to_string() == text).then_some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::{
        Preamble, files,
        versions::{NextState, tests::Fixture},
    };
    use quorate_types::UnixMillis;

    pub(super) fn with_checkpoint(
        replica: &tempfile::TempDir,
        next: u64,
        text: &str,
    ) -> ProgramVersions {
        ProgramVersions::kept_for_test(&replica.path().join("program"), next, text)
    }

    /// Writes a peer's newest state into the file that is being fetched.
    pub(super) fn fetch(source: &ProgramVersions, target: &ProgramVersions) -> PackedState {
        let state = source.states().pop().unwrap();
        target.write_fetched_part(0, &source.read_part(&state, 0, state.bytes).unwrap()).unwrap();
        state
    }

    /// Returns the entry and the data of the newest kept state.
    pub(super) fn kept(versions: &ProgramVersions) -> (u64, String) {
        let (manifest, folder) = versions.newest().unwrap();
        (manifest.next.0, fs::read_to_string(folder.join("work/shop.db")).unwrap())
    }

    /// A replica with a program of some edition.
    pub(super) fn replica(edition: u8) -> Fixture {
        let mut fixture = Fixture::new(&[("app", "1")]);
        fixture.plan.command = Preamble { edition, ..Preamble::NEWEST }.join("run");
        fixture
    }

    /// Lets its program write some data, and keeps and hashes that.
    pub(super) fn checkpoint(Fixture { versions, plan, .. }: &Fixture, next: u64, text: &str) {
        let start = versions.start_point(plan).unwrap();
        versions.plan(&start, plan).unwrap().create_folder(None).unwrap();
        fs::write(files::work(&plan.home).join("shop.db"), text).unwrap();
        let state = NextState {
            next: Index(next),
            time: UnixMillis(next),
            version: start.version,
            layer: None,
        };
        versions.switch(&plan.home, &start, true, &state).unwrap();
        versions.pack_newest().unwrap();
    }

    #[test]
    fn a_state_goes_from_one_replica_to_another_in_parts() {
        let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
        let source = with_checkpoint(&folders[0], 9, "tea");
        let state = source.states()[0];
        assert_eq!(with_checkpoint(&folders[1], 9, "tea").states(), [state]);
        let target = ProgramVersions::beside(&folders[2].path().join("program"));
        fs::create_dir_all(&target.0).unwrap();
        let mut from = 0;
        while from < state.bytes {
            let part = source.read_part(&state, from, 50).unwrap();
            target.write_fetched_part(from, &part).unwrap();
            from += part.len() as u64;
        }
        let another = PackedState { digest: Digest([0; 32]), ..state };
        assert!(!target.adopt_fetched(&another).unwrap());
        assert!(target.adopt_fetched(&state).unwrap());
        assert_eq!(target.states(), [state], "it can serve the file to others");
        let (manifest, kept) = target.newest().unwrap();
        assert_eq!(manifest.next, Index(9));
        assert_eq!(fs::read_to_string(kept.join("work/shop.db")).unwrap(), "tea");
    }

    #[test]
    fn of_a_fetched_state_and_a_switch_the_first_to_reach_an_entry_is_kept() {
        let peer = tempfile::tempdir().unwrap();
        let source = with_checkpoint(&peer, 9, "tea");
        let state = source.states()[0];
        let adopt = |target: &ProgramVersions| {
            assert!(target.adopt_fetched(&fetch(&source, target)).unwrap())
        };
        for switch_at in [7, 9] {
            let replica = tempfile::tempdir().unwrap();
            adopt(&with_checkpoint(&replica, 5, "milk"));
            assert_eq!(kept(&with_checkpoint(&replica, switch_at, "milk")), (9, "tea".to_owned()));
        }
        let replica = tempfile::tempdir().unwrap();
        let recovered = with_checkpoint(&replica, 9, "milk");
        adopt(&recovered);
        assert_eq!(kept(&recovered), (9, "milk".to_owned()));
        assert!(recovered.states().contains(&state), "it is not fetched again");
        assert!(!recovered.names().any(|name| name.starts_with(UNFINISHED_PREFIX)));
    }
}
