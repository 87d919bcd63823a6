//! Derives the plan of one start from the configured plan, and from what the store holds.

use super::{ProgramPlan, Saving, plan::SystemWatch};
use quorate_replica::instance::FIRST_INDEX;
use quorate_store::{
    Store,
    states::{KeptStates, StartPoint},
    versions::{NOTICES_FILE, ProgramVersions},
};
use quorate_types::{Digest, Index};
use quorate_version::Profile;

impl ProgramPlan {
    /// Returns the store that lies beside its private folder.
    #[must_use]
    pub fn store(&self) -> Store {
        Store::of_program(&self.home)
    }

    /// Returns the plan to start from this point, or `None` if the version is missing.
    pub(crate) fn at(&self, states: &KeptStates, start: &StartPoint) -> Option<Self> {
        let plan = self.of_version(states.versions(), &start.version, start.next)?;
        let agreed = self.agreed.clone().map(|agreed| match start.time {
            Some(time) => agreed.resuming_at(start.seed(), time).in_epoch_before(start.next),
            None => agreed,
        });
        Some(Self { inherits: states.inherited(start), agreed, ..plan })
    }

    /// Returns the plan to start a stored version before an entry, in a fresh folder.
    pub(super) fn of_version(
        &self,
        versions: &ProgramVersions,
        version: &Digest,
        start: Index,
    ) -> Option<Self> {
        let stored = versions.complete_version(version)?;
        let folder = versions.folder(version);
        let named = self.saving.keep_killed.as_ref();
        let survives_crashes = named.is_some_and(|named| versions.is_named_by(version, named));
        Some(Self {
            saving: Saving { survives_crashes, ..self.saving.clone() },
            readiness: versions.readiness(version, &self.readiness),
            notices: self.notices.recording_in(folder.join(NOTICES_FILE)),
            system: stored.profile().root.is_none().then_some(SystemWatch { folder, start }),
            version: stored,
            inherits: None,
            ..self.clone()
        })
    }

    /// Returns the plan of the version that executed the start of the log, as far as a store knows
    /// it. Writes nothing.
    #[must_use]
    pub fn first(&self, versions: &ProgramVersions) -> Self {
        let first = versions.fixed_first(&self.version);
        let first = first.and_then(|version| self.of_version(versions, &version, FIRST_INDEX));
        first.unwrap_or_else(|| self.clone())
    }

    /// Returns the rules of the version that a replica with this configured program runs.
    #[must_use]
    pub fn running_rules(&self) -> Profile {
        let states = self.store().states();
        let stored =
            states.last_switch().and_then(|last| states.versions().rules_of(&last.running));
        stored.unwrap_or_else(|| self.rules().clone())
    }
}
