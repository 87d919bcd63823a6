//! Keeps the files of a program that has stopped for a checkpoint or a deployment.

use super::{
    COMMITTING, KEPT_PREFIX, KeptStates,
    bug::{StateBug, seeded},
    folder::FolderIndex,
    kept_layer::KeptLayer,
    manifest::{Form, Manifest, write_manifest},
    owners,
    packed::BY_FILE_MARK,
    retire::lock_folder,
    stamps::HashCache,
    start::StartPoint,
};
use crate::{files, versions::read_version};
use quorate_system::{
    files::{make_folder, rename},
    locked,
};
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::{
    FilesError,
    layout::{self, ROOTS},
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The state that a switch keeps.
#[derive(Debug)]
pub struct NextState {
    /// Everything before this entry was executed.
    pub next: Index,
    /// The time at which the program resumes.
    pub time: UnixMillis,
    /// The version that executes the following requests.
    pub version: Digest,
    /// The layer, on a chain with a layer 2.
    pub layer: Option<KeptLayer>,
    /// Whether it is dumped.
    pub dump: DumpOrder,
}

/// What the votes for a checkpoint say about a dump.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DumpOrder {
    /// Nothing, so files that are due stay so.
    None,
    /// It is to be dumped.
    Make,
    /// If the files are still due, their dump has failed, and the program starts from them.
    GiveUp,
}

impl StartPoint {
    /// Returns the form of the state that follows this point. Every member finds the same one, even
    /// if it lacks the next version.
    fn form_after(&self, has_executed: bool, state: &NextState) -> Form {
        let carried = if has_executed { None } else { self.kept.as_ref() };
        let has_files = has_executed || carried.is_some_and(|kept| kept.shipped.is_some());
        match carried.map(|kept| kept.form) {
            Some(Form::Dump) => Form::Dump,
            _ if !has_files || state.version != self.version => Form::Files,
            form => match state.dump {
                DumpOrder::None => form.unwrap_or(Form::Files),
                DumpOrder::Make => Form::Due,
                DumpOrder::GiveUp => Form::Files,
            },
        }
    }
}

impl KeptStates {
    /// Keeps a state. `has_executed` says whether the program has executed a request since `start`.
    /// If so, its folder is moved into the kept state. Otherwise it leaves nothing, and the files
    /// of `start` carry over. The program must have exited.
    ///
    /// # Errors
    /// [`FilesError`]. Then `start` is still valid.
    pub fn switch(
        &self,
        home: &Path,
        start: &StartPoint,
        has_executed: bool,
        state: &NextState,
    ) -> Result<(), FilesError> {
        let NextState { next, time, version, ref layer, .. } = *state;
        let form = start.form_after(has_executed, state);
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
            _ => self.path().join(format!("{KEPT_PREFIX}{next}")),
        };
        let to_error = FilesError::at(&folder);
        let shipped = match &start.kept {
            _ if has_executed => {
                files::wait_for_previous(home)?;
                // A layer 2 must go on without a missing version, so it adopts nothing.
                if layer.is_none() {
                    self.versions().adopt_files(home, [&start.version, &version], time)?;
                }
                self.remove_kept(&folder)?;
                make_folder(&folder).map_err(&to_error)?;
                if seeded(StateBug::NoteBeforeFiles) {
                    let empty = Manifest { next, time, version, shipped: None, form: Form::Files };
                    write_manifest(&folder, &empty)?;
                }
                for (from, to) in [(layout::work(home), "work"), (layout::user_home(home), "home")]
                {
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
        write_manifest(&folder, &Manifest { next, time, version, shipped, form })?;
        drop(lock);
        self.drop_pending_dump()?;
        self.versions().drop_replaced_roots([&start.version, &version]);
        self.remove_older_states()
    }

    /// Whether a switch after executed requests, without a layer 2, cannot be taken yet. A state
    /// that lacks the files of a new volume must never exist, because a member might sign it.
    pub fn awaits_version(
        &self,
        start: &StartPoint,
        next: Index,
        version: &Digest,
    ) -> Result<bool, FilesError> {
        let is_needed = !self.has_reached(next) && !self.has_discarded(start);
        Ok(is_needed && self.versions().lacks_next(&start.version, version)?)
    }

    /// Returns the folders that a switch has taken from `home`, if it did not get to its `note`.
    /// They may be the only copy of answered writes.
    pub(super) fn undo_unfinished_switch(&self, home: &Path) -> Result<(), FilesError> {
        let _committing = locked(&COMMITTING);
        let newest = self.kept_entry();
        for (entry, folder) in self.without_note() {
            if Some(entry) <= newest {
                continue;
            }
            for root in ROOTS {
                if folder.join(root).exists() && !home.join(root).exists() {
                    make_folder(home).map_err(FilesError::at(home))?;
                    rename(&folder.join(root), &home.join(root))
                        .map_err(FilesError::at(&folder))?;
                }
            }
        }
        Ok(())
    }

    /// Removes what such a switch has left until this entry, once a later state has replaced it.
    pub(super) fn erase_unfinished_switches(&self, until: Index) -> Result<(), FilesError> {
        let _committing = locked(&COMMITTING);
        for (entry, folder) in self.without_note() {
            if entry <= until && self.has_reached(entry) {
                self.remove_kept(&folder)?;
            }
        }
        Ok(())
    }

    /// Returns the folders that do not count, with the entries in their names.
    fn without_note(&self) -> impl Iterator<Item = (Index, PathBuf)> + '_ {
        self.store.names().filter_map(|name| {
            let entry = Index(name.strip_prefix(KEPT_PREFIX)?.parse().ok()?);
            let folder = self.path().join(name);
            matches!(folder.join("note").try_exists(), Ok(false)).then_some((entry, folder))
        })
    }

    /// Describes the folders that a program has left, if its version has the rule `folder`.
    pub(super) fn write_index(
        &self,
        home: &Path,
        kept: &Path,
        start: &StartPoint,
    ) -> io::Result<()> {
        let version = self.versions().folder(&start.version);
        let rules = read_version(&version)?.profile().clone();
        let behaviour = rules.behaviour();
        if !behaviour.preserves_folder {
            return Ok(());
        }
        if behaviour.hashes_by_file {
            fs::write(kept.join(BY_FILE_MARK), "")?;
        }
        owners::save(home, kept)?;
        // Without stamps, the files are read.
        let _ = fs::rename(layout::stamps(home), layout::stamps(kept));
        let previous = start.kept.as_ref().map(|it| FolderIndex::read(&it.folder)).transpose()?;
        FolderIndex::scan(
            kept,
            &version.join("files"),
            previous.flatten().unwrap_or_default(),
            HashCache::of_shipped(home),
            behaviour,
        )
    }

    /// Creates the store of a replica whose instance wrote `shop.db` and was kept before `next`.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn kept_for_test(home: &Path, next: u64, text: &str) -> Self {
        let states = crate::Store::of_program(home).states();
        for folder in [layout::work(home), layout::user_home(home)] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(layout::work(home).join("shop.db"), text).unwrap();
        let (version, _) = states.versions().add("run", None).unwrap();
        let start = StartPoint::genesis(version);
        let state = NextState {
            next: Index(next),
            time: UnixMillis(next),
            version,
            layer: None,
            dump: DumpOrder::None,
        };
        states.switch(home, &start, true, &state).unwrap();
        states.pack_newest().unwrap();
        states
    }
}
