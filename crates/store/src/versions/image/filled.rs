//! Records which volumes were filled, from edition 4 on.
//!
//! A missing file does not tell a new volume from one whose file a request has deleted, and a new
//! member may lack the previous version. So the record is a file of the state. It is hashed, kept
//! and dropped with the others. The program can change it, so no link is followed to it.

use quorate_system::entries;
use rustix::fs::{Mode, OFlags};
use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// Its name in `work`. It has one line for each volume.
pub(crate) const FILLED_FILE: &str = ".quorate-volumes";

const BYTES_MAX: u64 = 64 << 10;

/// Returns the folders below `work` that were filled, or `None` if the state has no record.
pub(super) fn read(work: &Path) -> io::Result<Option<BTreeSet<PathBuf>>> {
    let path = work.join(FILLED_FILE);
    if !path.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return Ok(None);
    }
    entries::restore_permissions(&path, 0o400);
    let file =
        File::from(rustix::fs::open(&path, OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    let mut bytes = Vec::new();
    file.take(BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).lines().map(PathBuf::from).collect()))
}

/// Replaces the record. It and its folder get `time`.
pub(super) fn write(
    work: &Path,
    filled: &BTreeSet<PathBuf>,
    time: Option<SystemTime>,
) -> io::Result<()> {
    let path = work.join(FILLED_FILE);
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => entries::remove_written(&path)?,
        Ok(_) => fs::remove_file(&path)?,
        Err(_) => {}
    }
    let mut file = File::create_new(&path)?;
    filled.iter().try_for_each(|name| writeln!(file, "{}", name.display()))?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    time.map_or(Ok(()), |time| entries::set_time(&path, time).and(entries::set_time(work, time)))
}
