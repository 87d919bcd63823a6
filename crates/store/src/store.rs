//! The handle to everything that a member stores for its program.

use super::{
    mail_spool::MailSpool, states::KeptStates, store_folder::StoreFolder, versions::ProgramVersions,
};
use std::path::{Path, PathBuf};

/// The store in a member's data folder, or in a backup. Making this handle changes nothing on disk.
#[derive(Clone, Debug)]
pub struct Store(PathBuf);

impl Store {
    /// Returns the store in this folder.
    #[must_use]
    pub fn at(data: &Path) -> Self {
        Self(data.to_owned())
    }

    /// Returns the store that has a program's private folder.
    #[must_use]
    pub fn of_program(home: &Path) -> Self {
        Self::at(home.parent().unwrap_or(home))
    }

    /// Returns its versions. That handle can delete none of the program's data.
    #[must_use]
    pub fn versions(&self) -> ProgramVersions {
        ProgramVersions { store: StoreFolder(self.0.join("versions")) }
    }

    /// Returns its kept states.
    #[must_use]
    pub fn states(&self) -> KeptStates {
        KeptStates::of(self.versions())
    }

    /// Returns the mail that waits for the sender.
    #[must_use]
    pub fn mail(&self) -> MailSpool {
        MailSpool::in_data(&self.0)
    }
}
