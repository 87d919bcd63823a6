//! Replaces a state that a quorum of other members contradicts.
//!
//! The contradicted files stay beside the program's folder. While they do, nothing else is
//! replaced, because members with different releases of a library such as SQLite may always differ.

use super::{
    KeptStates,
    manifest::{Manifest, read_manifest},
    served::ServedFiles,
};
use quorate_replica::checkpoints::PackedState;
use quorate_system::{entries, files::rename, warning::ProgramWarning};
use quorate_types::Index;
use quorate_version::FilesError;
use std::{fs, io};
use tracing::warn;

impl KeptStates {
    fn served(&self) -> ServedFiles {
        ServedFiles::of(&self.home())
    }

    /// Returns the lowest `next` of a state that a quorum may replace, if it may replace any.
    /// Before edition 3, its state may hold a failed save.
    pub fn follows_quorum_from(&self) -> Option<Index> {
        if self.served().contradicted().is_some() {
            return None;
        }
        let is_older = |manifest: &Manifest| {
            let writer = self.versions().rules_of(&manifest.shipped.unwrap_or(manifest.version));
            writer.is_none_or(|rules| !rules.behaviour().follows_quorum)
        };
        let older = self.all_kept().filter_map(|folder| read_manifest(&folder)).filter(is_older);
        Some(older.map(|manifest| manifest.next.next()).max().unwrap_or_default())
    }

    /// Like [`Self::adopt_fetched`], in place of this replica's states from that entry on.
    pub fn replace_with_fetched(&self, state: &PackedState) -> Result<bool, FilesError> {
        let give_up = || self.give_up_states(state.next).map_err(FilesError::at(self.path()));
        let is_adopted = self.adopt_after(state, give_up)?;
        if is_adopted && let Some(ProgramWarning { code, reason }) = self.repair_warning() {
            warn!(code, "{reason}");
        }
        Ok(is_adopted)
    }

    /// The newest state goes first, so that a crash leaves a start point from which a replay works.
    fn give_up_states(&self, from: Index) -> io::Result<()> {
        self.drop_pending_dump().map_err(io::Error::other)?;
        let mut wrong = Vec::from_iter(
            self.all_kept().filter_map(|folder| Some((read_manifest(&folder)?.next, folder))),
        );
        wrong.retain(|(next, _)| *next >= from);
        wrong.sort();
        while let Some((_, folder)) = wrong.pop() {
            if wrong.is_empty() {
                self.served().keep_contradicted(&folder, from)?;
            } else {
                let unfinished = self.store.unfinished_folder()?;
                rename(&folder, &unfinished).and_then(|()| entries::remove_written(&unfinished))?;
            }
            self.forget_states_in(&folder)?;
        }
        let later = self.offered().into_iter().filter(|state| state.next >= from);
        let mut files = later.map(|state| self.state_path(state.next, &state.digest));
        files.try_for_each(fs::remove_file).and_then(|()| self.forget_stamps())
    }

    /// Returns a warning while contradicted files are kept.
    pub fn repair_warning(&self) -> Option<ProgramWarning> {
        let reason = format!(
            "a quorum had other files, so this replica took theirs; its own are in program/{} in \
             the data folder, and it replaces no more until you delete that",
            self.served().contradicted()?
        );
        Some(ProgramWarning { code: "state-replaced".to_owned(), reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::{
        switch::NextState,
        tests::{checkpoint, fetch, kept, replica},
    };
    use quorate_types::UnixMillis;

    #[test]
    fn the_state_of_a_quorum_replaces_all_from_its_entry_on_and_the_instance_must_restart() {
        for has_later in [false, true] {
            let source = replica(3);
            let target = replica(3);
            checkpoint(&source, 9, "tea");
            checkpoint(&target, 5, "milk");
            checkpoint(&target, 9, "tee");
            if has_later {
                checkpoint(&target, 12, "tee and milk");
            }
            let states = &target.states;
            let home = &target.plan.home;
            let start = states.start_point(&target.plan.version).unwrap();
            states.plan(&start, &target.plan).unwrap().create_folder(None).unwrap();
            assert!(!states.has_discarded(&start));
            let state = fetch(&source.states, states);
            assert_eq!(states.replace_with_fetched(&state), Ok(true));
            assert!(states.has_discarded(&start) && !states.is_newest(&start));
            let next = NextState {
                next: Index(20),
                time: UnixMillis(20),
                version: start.version,
                layer: None,
                dump: crate::states::switch::DumpOrder::None,
            };
            states.switch(home, &start, true, &next).unwrap();
            assert_eq!((kept(states), &states.offered()[1..]), ((9, "tea".into()), &[state][..]));
            assert_eq!(fs::read_to_string(home.join("previous-9/work/shop.db")).unwrap(), "tee");
            assert!(states.follows_quorum_from().is_none() && states.repair_warning().is_some());
            fs::remove_dir_all(home.join("previous-9")).unwrap();
            assert_eq!(states.follows_quorum_from(), Some(Index(0)));
        }
    }

    #[test]
    fn no_earlier_edition_follows_a_quorum_and_a_forged_file_replaces_nothing() {
        let source = replica(2);
        let target = replica(2);
        checkpoint(&source, 9, "tea");
        checkpoint(&target, 9, "tee");
        assert_eq!(target.states.follows_quorum_from(), Some(Index(10)));
        let state = PackedState {
            digest: quorate_types::Digest::ZERO,
            ..fetch(&source.states, &target.states)
        };
        assert_eq!(target.states.replace_with_fetched(&state), Ok(false));
        assert_eq!(kept(&target.states), (9, "tee".into()));
    }
}
