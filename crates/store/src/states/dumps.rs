//! Keeps the dumps of a version whose files differ between members.
//!
//! ```text
//! DATA/versions/kept-ENTRY-dump/      a dump; it is an ordinary kept state
//!     pending                         it does not count yet
//! DATA/versions/raw-ENTRY-HASH.index  the hash of raw files, which no other member gets
//! DATA/versions/doubted/              raw files from which a replay has differed
//! DATA/program/before-dump/           the raw files of the last dump; no instance starts there
//! ```
//!
//! All other states of such a version are *raw*. One is *due* if a quorum has asked for a dump, or
//! if another version wrote it. The program then starts from a pending dump of it.
//!
//! A version that executes nothing leaves no trace, so the next one needs the raw files again.
//! Therefore **raw files stay until the log has a call after their dump**
//! (rule `dump-needs-a-call`). Removing the mark commits the dump, which then outranks them.
//!
//! From edition 5 on, a plain checkpoint before that call gives a checkpoint's dump up, and the
//! files are no longer due (rule `failed-dump-is-given-up`).
//!
//! # Rule `dump-needs-a-call`
//!
//! Until that call, the dump is not announced, and the next version dumps the raw files again. The
//! call must come before the next switch. If no client calls, a replica orders a probe: after
//! seconds, or after ten minutes if the program is new.
//!
//! # Rule `failed-dump-is-given-up`
//!
//! From edition 5 on, a replica whose dump fails at a checkpoint votes for a plain checkpoint.
//! While the log has no call since that dump, nothing can be lost, so the others follow f + 1 such
//! votes without a rehearsal. That checkpoint makes the raw files no longer due, and the program
//! starts from them. If a call comes first, the dump is committed, and the others fetch it. So f
//! replicas can neither give up a dump nor keep one that fails at all correct members. No replica
//! casts such a vote after a deployment, because files that another version wrote stay due.

use super::{
    COMMITTING, HASHING, KEPT_PREFIX, KeptStates,
    bug::{StateBug, seeded},
    kept_layer,
    manifest::{Form, Manifest, read_manifest, write_manifest},
    spare::StoreSpare,
    start::{KeptState, StartPoint},
    switch::DumpOrder,
};
use crate::files;
use quorate_replica::instance::FIRST_INDEX;
use quorate_system::{
    files::{make_folder, rename, sync_parent},
    locked,
};
use quorate_types::{Digest, Index};
use quorate_version::{DumpRules, FilesError, Profile, layout::ROOTS};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const PENDING_MARK: &str = "pending";
pub(super) const DOUBTED_FOLDER: &str = "doubted";
const BEFORE_DUMP_FOLDER: &str = "before-dump";

/// What has caused a dump that still needs a call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DumpCause {
    /// A checkpoint, or `deploy --again`.
    SameProgram,
    /// A deployment, which operators may still take back.
    NewProgram,
}

pub(super) fn is_pending(folder: &Path) -> bool {
    folder.join(PENDING_MARK).exists()
}

impl KeptStates {
    pub(super) fn scripts_of(&self, version: &Digest) -> Option<DumpRules> {
        self.versions().rules_of(version)?.dump
    }

    fn has_scripts(&self, version: &Digest) -> bool {
        self.scripts_of(version).is_some()
    }

    pub(super) fn dump_folder(&self, next: Index) -> PathBuf {
        self.path().join(format!("{KEPT_PREFIX}{next}-dump"))
    }

    pub(super) fn is_raw(&self, manifest: &Manifest) -> bool {
        manifest.form != Form::Dump
            && manifest.shipped.is_some()
            && self.has_scripts(&manifest.version)
    }

    /// Whether a state may prove to be raw once its version arrives.
    pub(super) fn may_be_raw(&self, manifest: &Manifest, folder: &Path) -> bool {
        let writer = manifest.shipped.and_then(|writer| self.versions().rules_of(&writer));
        manifest.form != Form::Dump
            && !self.versions().contains(&manifest.version)
            && !kept_layer::exists(folder)
            && writer.is_some_and(|rules| rules.behaviour().has_databases)
    }

    /// Returns the version that has written the files at a point, if they are due, and the rules
    /// with the scripts that dump them.
    pub fn due_at(&self, start: &StartPoint) -> Option<(Digest, Profile)> {
        let kept = start.kept.as_ref()?;
        let writer = kept.shipped?;
        let is_due = kept.form == Form::Due || kept.form == Form::Files && writer != start.version;
        let next = self.versions().rules_of(&start.version)?;
        (is_due && next.dump.is_some()).then_some((writer, next))
    }

    /// Returns what a checkpoint of this version says, if its votes have decided for or against a
    /// dump.
    pub fn dump_order(&self, version: &Digest, is_dump: Option<bool>) -> DumpOrder {
        let rules = self.versions().rules_of(version).filter(|rules| rules.dump.is_some());
        match rules.zip(is_dump) {
            Some((_rules, true)) => DumpOrder::Make,
            Some((rules, false)) if rules.gives_up_dumps() => DumpOrder::GiveUp,
            _ => DumpOrder::None,
        }
    }

    /// Whether votes can give up the dump that is due at a point. Files that another version wrote
    /// would stay due, so checkpoints would follow each other forever.
    pub fn may_give_up_dump(&self, start: &StartPoint) -> bool {
        let is_own =
            |kept: &KeptState| kept.form == Form::Due && kept.shipped == Some(start.version);
        start.kept.as_ref().is_some_and(is_own)
            && self.dump_order(&start.version, Some(false)) == DumpOrder::GiveUp
    }

    /// Removes what a failed dump has left, here and in the program's folder `home`.
    pub fn discard_failed_dump(&self, home: &Path) -> Result<(), FilesError> {
        let _committing = locked(&COMMITTING);
        self.drop_pending_dump().and(files::recreate(home, None, None))
    }

    /// Returns the entry of the last dump, or of the last state that needed none.
    pub fn last_dump(&self) -> Index {
        let is_due = |manifest: &Manifest| {
            manifest.form == Form::Due || manifest.shipped != Some(manifest.version)
        };
        match self.newest() {
            Some((manifest, _folder)) if !self.is_raw(&manifest) || is_due(&manifest) => {
                manifest.next
            }
            _ => self.offered().last().map_or(FIRST_INDEX, |state| state.next),
        }
    }

    /// Returns the cause of the dump that waits for a call, if there is one.
    pub fn pending_dump(&self) -> Option<DumpCause> {
        let (Manifest { next, version, shipped, .. }, _folder) = self.newest()?;
        if !is_pending(&self.dump_folder(next)) {
            return None;
        }
        let is_same = self.versions().is_named_by(&version, &shipped?.to_string());
        Some(if is_same { DumpCause::SameProgram } else { DumpCause::NewProgram })
    }

    /// Keeps what the scripts have left in `home` as the pending dump of a due state. Returns the
    /// point from which the program starts, or `None` if another state has replaced the due one.
    pub fn keep_dump(
        &self,
        home: &Path,
        due: &StartPoint,
    ) -> Result<Option<StartPoint>, FilesError> {
        let _committing = locked(&COMMITTING);
        if !self.is_newest(due) {
            return Ok(None);
        }
        self.drop_pending_dump()?;
        let to = self.dump_folder(due.next);
        let folder = self.store.unfinished_folder().map_err(FilesError::at(&to))?;
        let manifest = self.move_dump(home, &folder, due).map_err(FilesError::at(&to))?;
        if !seeded(StateBug::DumpCountsAtOnce) {
            fs::write(folder.join(PENDING_MARK), "").map_err(FilesError::at(&to))?;
        }
        write_manifest(&folder, &manifest)?;
        self.remove_kept(&to)?;
        rename(&folder, &to).map_err(FilesError::at(&to))?;
        Ok(Some(StartPoint { kept: Some(KeptState::of(to, &manifest)), ..due.clone() }))
    }

    /// Moves a dump from `home` into a new folder, and returns its manifest.
    pub(super) fn move_dump(
        &self,
        home: &Path,
        folder: &Path,
        due: &StartPoint,
    ) -> io::Result<Manifest> {
        let shipped = due.kept.as_ref().and_then(|kept| kept.shipped);
        let writer = StartPoint { version: shipped.unwrap_or(due.version), ..due.clone() };
        make_folder(folder)?;
        for root in ROOTS {
            fs::rename(home.join(root), folder.join(root))?;
        }
        self.write_index(home, folder, &writer)?;
        let time = due.time.unwrap_or_default();
        Ok(Manifest { next: due.next, time, version: due.version, shipped, form: Form::Dump })
    }

    /// Lets a pending dump replace its raw files. Returns `false` if another state has done so.
    pub fn commit_dump(&self, due: &StartPoint, dump: &StartPoint) -> Result<bool, FilesError> {
        // The raw files must not get an offer afterwards.
        let _hashing = locked(&HASHING);
        let _committing = locked(&COMMITTING);
        let mark = self.dump_folder(dump.next).join(PENDING_MARK);
        if !self.is_newest(due) || self.has_discarded(dump) || !mark.exists() {
            return Ok(false);
        }
        // The raw files have one if they were trusted, or were hashed before their version arrived.
        for state in self.offered().iter().filter(|state| state.next == dump.next) {
            self.remove_state(state)?;
        }
        fs::remove_file(&mark).and_then(|()| sync_parent(&mark)).map_err(FilesError::at(&mark))?;
        // The scripts have needed the writer's root again.
        if let Some(writer) = due.kept.as_ref().and_then(|kept| kept.shipped) {
            self.versions().drop_replaced_roots([&writer, &dump.version]);
        }
        self.retire_unused().and(Ok(true))
    }

    pub(super) fn drop_pending_dump(&self) -> Result<(), FilesError> {
        for folder in self.kept_folders().filter(|folder| is_pending(folder)) {
            self.store.remove_at_once(&folder).map_err(FilesError::at(&folder))?;
        }
        Ok(())
    }

    pub(super) fn before_dump(&self) -> StoreSpare<'_> {
        StoreSpare::at(&self.store, self.home().join(BEFORE_DUMP_FOLDER))
    }

    /// Takes over the unfinished folder of raw files that nothing needs. They may hold every row
    /// since the previous dump, so they are erased with the first request after that.
    pub(super) fn retire_raw(&self, folder: &Path, manifest: &Manifest) -> io::Result<()> {
        let previous = self.offered().into_iter().rfind(|state| state.next < manifest.next);
        let since = previous.map_or(Index(0), |state| state.next.next());
        if self.kept_entry() == Some(manifest.next) {
            make_folder(&self.home())?;
            return self.before_dump().replace_with_state(folder, since);
        }
        self.spare().replace_with_state(folder, since)
    }

    /// Makes the next start begin at the last dump, because a replay from the newest raw files has
    /// differed. No peer can confirm those. Returns whether there were any.
    pub fn doubt_raw_files(&self) -> Result<bool, FilesError> {
        let _hashing = locked(&HASHING);
        let _committing = locked(&COMMITTING);
        let doubted = self.path().join(DOUBTED_FOLDER);
        let Some((manifest, folder)) = self.newest() else { return Ok(false) };
        // An operator may have supplied them in place of the log.
        let is_offered = !self.states_in(&folder).map_err(FilesError::at(&folder))?.is_empty()
            || self.offered().iter().any(|state| state.next >= manifest.next);
        if !self.is_raw(&manifest) || is_offered || doubted.exists() {
            return Ok(false);
        }
        let moved = rename(&folder, &doubted).and_then(|()| self.forget_states_in(&folder));
        moved.map_err(FilesError::at(&folder)).and(Ok(true))
    }

    /// Takes that back, because the replay from the dump got no further. Returns whether it has.
    pub fn return_to_doubted_files(&self) -> Result<bool, FilesError> {
        let _committing = locked(&COMMITTING);
        self.drop_doubted_files()?;
        let doubted = self.path().join(DOUBTED_FOLDER);
        let Some(manifest) = read_manifest(&doubted) else { return Ok(false) };
        let folder = self.path().join(format!("{KEPT_PREFIX}{}", manifest.next));
        self.remove_kept(&folder)?;
        rename(&doubted, &folder).map_err(FilesError::at(&folder)).and(Ok(true))
    }

    /// Removes such files once another state has reached their entry.
    pub(super) fn drop_doubted_files(&self) -> Result<(), FilesError> {
        let doubted = self.path().join(DOUBTED_FOLDER);
        if read_manifest(&doubted).is_some_and(|manifest| self.has_reached(manifest.next)) {
            self.store.remove_at_once(&doubted).map_err(FilesError::at(&doubted))?;
        }
        Ok(())
    }
}
