//! Carries the fact that a checkpoint was held to a recovery, which restarts the program anyway.
//!
//! A restore ignores it, because a backup's supplier must not decide another member's votes.

use crate::Error;
use quorate_host::{CheckpointKind, rehearsal::Hold};
use quorate_store::states::KeptStates;
use quorate_system::files;
use std::path::Path;

/// An empty file in the backup.
const FILE: &str = "checkpoint-held";

/// Marks a backup if the replica with this data folder has a hold.
pub fn note_hold(data: &Path, states: &KeptStates, backup: &Path) -> Result<(), Error> {
    match Hold::read(data, CheckpointKind::Plain, states.kept_entry().unwrap_or_default()) {
        Some(_hold) => files::replace(&[(&backup.join(FILE), b"")])
            .map_err(|(path, error)| Error::file(path, &error)),
        None => Ok(()),
    }
}

/// Returns the warning for a recovery from this backup.
pub fn hold_warning(backup: &Path) -> Option<&'static str> {
    backup.join(FILE).exists().then_some(
        "a checkpoint was held when this backup was taken, so the restart at the recovery may lose \
         data; keep the backup, and check the service's data before clients return",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_host::rehearsal::{Fault, FaultKind, Verdict};
    use quorate_store::Store;
    use quorate_types::Index;

    #[test]
    fn only_a_backup_during_a_hold_makes_a_recovery_warn() {
        let [data, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let states = Store::at(data.path()).states();
        let lost = Verdict::Failed(Fault::of_program(FaultKind::LostData, String::new()));
        for hold in [None, Hold::after(None, lost, Index(1))] {
            Hold::store(hold.as_ref(), data.path(), CheckpointKind::Plain).unwrap();
            note_hold(data.path(), &states, backup.path()).unwrap();
            assert_eq!(hold_warning(backup.path()).is_some(), hold.is_some());
        }
    }
}
