//! Tracks a cluster that `dev --dir` created but that never became ready, for example because its
//! program does not start. It holds no data, so a run with other options replaces it.

use crate::{Failure, files};
use quorate_audit::overlay;
use quorate_config::Config;
use quorate_ledger::Log;
use quorate_system::entries::remove_written;
use std::{
    fs,
    io::ErrorKind,
    path::{Component, Path},
};

/// The file that marks such a cluster. It lists the created files, one name per line.
const MARKER: &str = "dev.unused";

/// Marks a new cluster. The folder must contain nothing else.
pub(super) fn mark(dir: &Path) -> Result<(), Failure> {
    let mut names = String::new();
    for entry in fs::read_dir(dir).map_err(|error| Failure::file(dir, &error))? {
        let entry = entry.map_err(|error| Failure::file(dir, &error))?;
        names += &format!("{}\n", entry.file_name().to_string_lossy());
    }
    files::write(&dir.join(MARKER), names)
}

/// Removes the marker once the cluster is ready.
pub(super) fn unmark(dir: &Path) {
    // If the marker stays, the cluster's first request still prevents its removal.
    let _ = fs::remove_file(dir.join(MARKER));
}

pub(super) fn is_marked(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

/// Removes a marked cluster, unless a replica's log has more than the first entry. Returns whether
/// it was removed.
pub(super) fn discard(dir: &Path) -> Result<bool, Failure> {
    let Ok(listed) = fs::read_to_string(dir.join(MARKER)) else { return Ok(false) };
    let is_name = |name: &&str| {
        let mut parts = Path::new(name).components();
        matches!((parts.next(), parts.next()), (Some(Component::Normal(_)), None))
    };
    let created: Vec<_> = listed.lines().filter(is_name).map(|name| dir.join(name)).collect();
    let policy = dir.join("policy.txt");
    // A missing policy means that an earlier run had begun the removal.
    if policy.exists() && !created.iter().all(|folder| has_no_requests(folder)) {
        return Ok(false);
    }
    for path in [policy].into_iter().chain(created).chain([dir.join(MARKER)]) {
        match if path.is_dir() { remove_written(&path) } else { fs::remove_file(&path) } {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Failure::file(&path, &error));
            }
            _ => {}
        }
    }
    Ok(true)
}

/// Returns `true` if the folder is not a replica's, or if its replica certainly logged no request.
fn has_no_requests(folder: &Path) -> bool {
    let path = folder.join("quorate.toml");
    let log_size = || {
        let config = Config::load(&path).ok()?;
        let folders = overlay::open_read_only(&config.data(), config.owner()).ok()?;
        Some(Log::open(folders.log, folders.owner).ok()?.log.size())
    };
    !path.exists() || log_size().is_some_and(|size| size <= 1)
}
