//! A cluster that `dev --dir` made and that never came up, for example because its program does not
//! start. It holds nothing, so a run with other options makes a new one instead of refusing.

use crate::{audit, failure::Failure, files};
use quorate_config::Config;
use quorate_ledger::Log;
use std::{
    fs,
    io::ErrorKind,
    path::{Component, Path},
};

/// The file that marks such a cluster. It lists what was made, one name per line.
const MARKER: &str = "dev.unused";

/// Marks the cluster that is all there is in a folder.
pub(super) fn mark(dir: &Path) -> Result<(), Failure> {
    let mut names = String::new();
    for entry in fs::read_dir(dir).map_err(|error| Failure::file(dir, &error))? {
        let entry = entry.map_err(|error| Failure::file(dir, &error))?;
        names += &format!("{}\n", entry.file_name().to_string_lossy());
    }
    files::write(&dir.join(MARKER), names)
}

/// Notes that the cluster came up.
pub(super) fn unmark(dir: &Path) {
    // If the mark stays, the cluster's first entry protects it.
    let _ = fs::remove_file(dir.join(MARKER));
}

/// Whether a folder has such a cluster.
pub(super) fn is_marked(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

/// Removes a marked cluster, unless a replica's log has an entry beyond the first. Returns whether
/// it did.
pub(super) fn discard(dir: &Path) -> Result<bool, Failure> {
    let Ok(listed) = fs::read_to_string(dir.join(MARKER)) else { return Ok(false) };
    let is_name = |name: &&str| {
        let mut parts = Path::new(name).components();
        matches!((parts.next(), parts.next()), (Some(Component::Normal(_)), None))
    };
    let created: Vec<_> = listed.lines().filter(is_name).map(|name| dir.join(name)).collect();
    let policy = dir.join("policy.txt");
    // Without a policy, an earlier run had begun to remove it.
    if policy.exists() && !created.iter().all(|folder| has_no_requests(folder)) {
        return Ok(false);
    }
    for path in [policy].into_iter().chain(created).chain([dir.join(MARKER)]) {
        match if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) } {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Failure::file(&path, &error));
            }
            _ => {}
        }
    }
    Ok(true)
}

/// Whether a folder is no replica's, or that of a replica that has surely logged no request.
fn has_no_requests(folder: &Path) -> bool {
    let path = folder.join("quorate.toml");
    let log_size = || {
        let config = Config::load(&path).ok()?;
        let folders = audit::open_read_only(&config.data(), config.owner()).ok()?;
        Some(Log::open(folders.log, folders.owner).ok()?.log.size())
    };
    !path.exists() || log_size().is_some_and(|size| size <= 1)
}
