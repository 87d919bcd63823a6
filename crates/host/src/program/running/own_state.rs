//! Reads and writes what the replica itself keeps in a program's state.

use super::{VersionRules, further::FurtherImages};
use crate::program::{ProgramPlan, people::CookieTable};
use quorate_store::versions::{CarriedFiles, OwnFile};
use quorate_system::locked;
use quorate_types::UnixMillis;
use quorate_version::FilesError;
use std::{
    io,
    time::{Duration, UNIX_EPOCH},
};

/// Returns the cookies in the state with which the program starts.
pub(super) fn read_cookies(plan: &ProgramPlan) -> Result<CookieTable, FilesError> {
    if !plan.behaviour().has_own_files {
        return Ok(CookieTable::default());
    }
    let read = || match OwnFile::Cookies.read(&plan.home)? {
        Some(bytes) => CookieTable::from_bytes(&bytes),
        None => Ok(CookieTable::default()),
    };
    read().map_err(FilesError::at(&plan.home))
}

/// Completes the state, once all processes have ended.
pub(super) fn save(
    plan: &ProgramPlan,
    further: &FurtherImages,
    VersionRules { users, cookies, .. }: &VersionRules,
    time: UnixMillis,
) -> io::Result<()> {
    if !plan.behaviour().has_own_files {
        return Ok(());
    }
    let time = UNIX_EPOCH + Duration::from_millis(time.0);
    let workers = further.parts().iter().filter_map(|part| part.worker_files.as_ref());
    CarriedFiles::save(&plan.home, workers, time)?;
    let is_listed = |name: &str| users.as_ref().is_some_and(|users| users.has_organisation(name));
    OwnFile::Cookies.write(&plan.home, &locked(cookies).to_bytes(is_listed)?, time)
}
