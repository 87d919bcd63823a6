//! Compares the kept state with its stored hash. Bit rot keeps a file's stamp, so every file is
//! read.

use super::{
    COMMITTING, KEPT_PREFIX, KeptStates, STATE_PREFIX,
    bug::{StateBug, seeded},
    folder::INDEX_FILE,
    has_hash,
    manifest::{Manifest, read_manifest},
    packed::pack,
};
use crate::{
    files::remove,
    store_folder::{damage_warning, shows_damage},
};
use quorate_replica::checkpoints::PackedState;
use quorate_system::{entries::hash_file, locked, warning::ProgramWarning};
use quorate_version::FilesError;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub(super) const STATE_DAMAGED: &str = "state-damaged";

impl KeptStates {
    /// Returns a warning while a damaged state lies aside.
    pub fn damage_warning(&self) -> Option<ProgramWarning> {
        let is_state =
            |name: String| name.starts_with(KEPT_PREFIX) || name.starts_with(STATE_PREFIX);
        let has_any = self.store.damaged_names().any(is_state);
        has_any.then(|| damage_warning(STATE_DAMAGED, "checkpoint"))
    }

    /// Goes back to the newest state that is not known to be damaged. Returns whether any was.
    pub fn set_damaged_states_aside(&self) -> Result<bool, FilesError> {
        let _committing = locked(&COMMITTING);
        let is_unreadable = |folder: &PathBuf| {
            let matches = fs::read(folder.join("note")).map(|_| read_manifest(folder).is_some());
            folder.join("note").exists() && shows_damage(matches)
        };
        let mut was_damaged = false;
        while let Some(folder) =
            self.all_kept().find(is_unreadable).or_else(|| self.newest_if_damaged())
        {
            was_damaged = true;
            if seeded(StateBug::HashForgottenFirst) {
                self.forget_states_in(&folder).map_err(FilesError::at(&folder))?;
            }
            // Its layouts stay until then, because a crash must not leave it without a hash.
            self.store.set_aside(&folder, STATE_DAMAGED)?;
            self.forget_states_in(&folder)
                .and_then(|()| self.forget_stamps())
                .map_err(FilesError::at(&folder))?;
        }
        // A replica never fetches a state whose file it has, so it must use that file.
        for state in self.offered().iter().rev().filter(|state| !self.has_reached(state.next)) {
            was_damaged = true;
            self.unpack_again(state)?;
        }
        Ok(was_damaged)
    }

    fn newest_if_damaged(&self) -> Option<PathBuf> {
        let (manifest, folder) = self.newest()?;
        if shows_damage(self.has_stored_hash(&manifest, &folder)) { Some(folder) } else { None }
    }

    fn packed_file_of(&self, manifest: &Manifest) -> Option<PackedState> {
        let is_packed = |state: &PackedState| self.state_path(state.next, &state.digest).exists();
        self.offered().into_iter().find(|state| state.next == manifest.next && is_packed(state))
    }

    /// A state without a stored hash passes.
    pub(super) fn has_stored_hash(&self, manifest: &Manifest, folder: &Path) -> io::Result<bool> {
        let (own, layout) = self.layouts_of(folder)?.into_iter().max().unzip();
        // Without an index, the hash of a new packing would depend on which versions are here.
        let can_pack =
            |state: &PackedState| state.next >= manifest.next && folder.join(INDEX_FILE).exists();
        match (own.or_else(|| self.packed_file_of(manifest)).filter(can_pack), own.zip(layout)) {
            (Some(state), _) => Ok(pack(folder, manifest, None, hash_file)?.0 == state.digest),
            (None, Some((state, layout))) => has_hash(&layout, &state.digest),
            (None, None) => Ok(true),
        }
    }

    /// Makes a packed file the kept state, unless it is damaged too.
    fn unpack_again(&self, state: &PackedState) -> Result<(), FilesError> {
        let file = self.state_path(state.next, &state.digest);
        if shows_damage(has_hash(&file, &state.digest)) {
            return self.store.set_aside(&file, STATE_DAMAGED);
        }
        let folder = self.store.unfinished_folder().map_err(FilesError::at(self.path()))?;
        fs::create_dir(&folder).map_err(FilesError::at(&folder))?;
        let unpacked = self
            .unpack_into(&file, &folder)
            .and_then(|manifest| self.commit_folder(&folder, &manifest));
        // A part of a copy must not keep a full disk full.
        unpacked.and(remove(&folder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::{checkpoint, fetch, kept, replica, with_checkpoint};

    fn flip_last_bit(path: &Path) {
        let mut bytes = fs::read(path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    }

    #[test]
    fn a_replica_goes_back_to_its_newest_intact_state_and_deletes_nothing() {
        for (edition, name) in [(0, "work/shop.db"), (3, "work/shop.db"), (3, "index"), (3, "note")]
        {
            let replica = replica(edition);
            let states = &replica.states;
            checkpoint(&replica, 5, "milk");
            checkpoint(&replica, 9, "tea");
            assert_eq!(states.set_damaged_states_aside(), Ok(false));
            flip_last_bit(&states.path().join("kept-9").join(name));
            assert_eq!(states.set_damaged_states_aside(), Ok(true), "{name}");
            assert_eq!((kept(states), states.offered().len()), ((5, "milk".into()), 1));
            assert_eq!(states.damage_warning().unwrap().code, STATE_DAMAGED);
            assert!(states.versions().damage_warning().is_none());
            assert!(states.path().join("damaged-kept-9/work/shop.db").exists());
            fs::remove_file(states.path().join("kept-5/work/shop.db")).unwrap();
            assert_eq!(states.set_damaged_states_aside(), Ok(true));
            assert_eq!((states.newest(), states.offered()), (None, Vec::new()));
        }
    }

    #[test]
    fn a_state_without_an_index_is_checked_through_its_layout() {
        let folder = tempfile::tempdir().unwrap();
        let states = with_checkpoint(&folder, 9, "tea");
        assert_eq!(states.set_damaged_states_aside(), Ok(false));
        flip_last_bit(&states.path().join("kept-9/work/shop.db"));
        assert_eq!((states.set_damaged_states_aside(), states.newest()), (Ok(true), None));
    }

    #[test]
    fn a_fetched_state_is_unpacked_again_unless_its_file_is_damaged_too() {
        let source = replica(3);
        let target = replica(3);
        checkpoint(&source, 9, "tea");
        let states = &target.states;
        states.start_point(&target.plan.version).unwrap();
        let state = fetch(&source.states, states);
        assert_eq!(
            (states.adopt_fetched(&state), states.set_damaged_states_aside()),
            (Ok(true), Ok(false))
        );
        let data = states.path().join("kept-9/work/shop.db");
        let file = states.state_path(state.next, &state.digest);
        flip_last_bit(&data);
        assert_eq!(
            (states.set_damaged_states_aside(), kept(states)),
            (Ok(true), (9, "tea".into()))
        );
        // A crash may come between setting the folder aside and unpacking the file.
        fs::remove_dir_all(states.path().join("kept-9")).unwrap();
        assert_eq!(
            (states.set_damaged_states_aside(), kept(states)),
            (Ok(true), (9, "tea".into()))
        );
        fs::write(states.path().join("kept-9/note"), "damaged").unwrap();
        fs::write(file, "damaged").unwrap();
        assert_eq!(states.set_damaged_states_aside(), Ok(true));
        assert_eq!((states.newest(), states.offered()), (None, Vec::new()));
    }
}
