//! Decides when the stored files of a program are compared with their hashes.
//!
//! That precedes every start, except the one after a switch, which must stay short and uses files
//! that were just written. An instance that waits for something does not repeat the checks.

use super::run_blocking;
use crate::status::state_loss::StateLoss;
use quorate_store::states::{KeptStates, StartPoint};
use quorate_types::Digest;
use quorate_version::FilesError;
use std::mem::take;

/// What is known about the files in a store.
#[derive(Debug)]
pub(crate) struct FileChecks {
    states: KeptStates,
    is_due: bool,
    intact_version: Option<Digest>,
    has_differed: bool,
    /// The version whose root was unpacked again. Once is enough, however often its replay differs.
    unpacked_version: Option<Digest>,
    has_found_damage: bool,
    /// How often files were replaced under their old paths.
    replacements: u64,
}

impl FileChecks {
    pub(crate) fn new(states: KeptStates) -> Self {
        Self {
            states,
            is_due: true,
            intact_version: None,
            has_differed: false,
            unpacked_version: None,
            has_found_damage: false,
            replacements: 0,
        }
    }

    /// Records that the program starts, after which any time may pass.
    pub(crate) fn on_start(&mut self) {
        self.is_due = true;
    }

    /// Records that a state was just kept.
    pub(crate) fn on_switch(&mut self) {
        self.is_due = false;
    }

    /// Records that a replay has differed from the log.
    pub(crate) fn on_difference(&mut self) {
        self.has_differed = true;
    }

    /// Tells a start from an earlier one with the same paths, but other files.
    pub(crate) fn replacements(&self) -> u64 {
        self.replacements
    }

    fn note_damage(&mut self) {
        self.has_found_damage = true;
        self.replacements += 1;
    }

    /// Returns whether wrong files were given up since the last call.
    pub(crate) fn take_damage(&mut self) -> bool {
        take(&mut self.has_found_damage)
    }

    /// Returns the start point that `find` gives once no damaged files are in use. `find` gets the
    /// `previous` one if it may reuse that.
    pub(crate) async fn find_start<F>(
        &mut self,
        mut previous: Option<StartPoint>,
        find: F,
    ) -> Result<StartPoint, StateLoss>
    where
        F: Fn(Option<StartPoint>) -> Result<StartPoint, FilesError> + Clone + Send + 'static,
    {
        let version = previous.as_ref().map(|start| start.version);
        if take(&mut self.has_differed) && version != self.unpacked_version {
            self.unpacked_version = version;
            let rules = version.and_then(|version| self.states.versions().rules_of(&version));
            self.replacements += u64::from(rules.is_some_and(|rules| rules.root.is_some()));
            let states = self.states.clone();
            run_blocking(move || version.map_or(Ok(()), |version| states.drop_copies(&version)))
                .await?;
        }
        if previous.as_ref().is_some_and(|start| self.states.has_discarded(start)) {
            self.note_damage();
        }
        if self.is_due {
            let states = self.states.clone();
            if run_blocking(move || states.set_damaged_states_aside()).await? {
                self.note_damage();
            }
            self.is_due = false;
            self.intact_version = None;
            previous = None;
        }
        let find_again = find.clone();
        let start = run_blocking(move || find(previous)).await?;
        if self.is_damaged(start.version).await? {
            run_blocking(move || find_again(None)).await
        } else {
            Ok(start)
        }
    }

    /// Checks a version that is about to start, and sets it aside if it is damaged.
    pub(crate) async fn is_damaged(&mut self, version: Digest) -> Result<bool, StateLoss> {
        if self.intact_version == Some(version) || !self.states.versions().contains(&version) {
            return Ok(false);
        }
        let states = self.states.clone();
        let is_damaged =
            run_blocking(move || states.versions().set_damaged_version_aside(&version)).await?;
        if is_damaged {
            self.note_damage();
            self.is_due = true;
        } else {
            self.intact_version = Some(version);
        }
        Ok(is_damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::fixture::Fixture;
    use std::fs;

    #[tokio::test]
    async fn a_damaged_first_version_is_copied_again_only_if_its_original_is_unchanged() {
        let fixture = Fixture::new(&[("app", "100")]);
        let states = fixture.states.clone();
        let plan = fixture.plan.clone();
        let find = move |previous| states.refresh_start_point(previous, &plan.version);
        let mut checks = FileChecks::new(fixture.states.clone());
        let start = checks.find_start(None, find.clone()).await.unwrap();
        let stored = fixture.states.versions().folder(&start.version).join("files/app");
        let mut after_damage = async |is_switch: bool| {
            fs::write(&stored, "900").unwrap();
            checks.on_start();
            if is_switch {
                checks.on_switch();
            }
            assert_eq!(checks.find_start(Some(start.clone()), find.clone()).await.unwrap(), start);
            (checks.take_damage(), fs::read_to_string(&stored).unwrap_or_default())
        };
        assert_eq!(after_damage(true).await, (false, "900".into()), "a checkpoint hashes nothing");
        assert_eq!(after_damage(false).await, (true, "100".into()));
        fixture.write(&[("app", "200")]);
        assert_eq!(after_damage(false).await, (true, String::new()));
        assert_eq!(checks.replacements(), 2, "the read instance restarts too");
        assert_eq!(fixture.states.versions().stored_first(), Some(start.version));
    }
}
