//! Keeps the last files that served until a replay has matched the log, because they may be the
//! only copy of answered writes.
//!
//! ```text
//! HOME/unchecked        `work` and `home` belong to a replay that has not matched yet
//! HOME/previous/        the `work` and `home` that served last
//! HOME/previous-ENTRY/  the same, from before an accepted difference; only operators delete it
//!                       if it has a `note`, it is a kept state that a quorum has contradicted
//! HOME/accepted         the newest entry that was a reason to keep such a folder
//! ```
//!
//! No instance ever starts from these files. No quorum vouches for them, and they may be torn.

use super::bug::{StateBug, seeded};
use crate::{
    files::{self, sync_all},
    store::Store,
};
use quorate_system::{
    entries,
    files::{make_folder, rename, sync_parent, write},
};
use quorate_types::Index;
use quorate_version::{
    FilesError,
    layout::{self, ROOTS},
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};
use tracing::warn;

const UNCHECKED: &str = "unchecked";
const PREVIOUS: &str = "previous";
const ACCEPTED: &str = "accepted";

/// The served files in a program's private folder.
#[derive(Clone, Debug)]
pub struct ServedFiles {
    home: PathBuf,
}

impl ServedFiles {
    /// Returns those of the program with this private folder.
    pub fn of(home: &Path) -> Self {
        Self { home: home.to_owned() }
    }

    /// Moves files that served out of the way of the next start. The program must have been
    /// stopped.
    pub fn set_aside(&self) -> Result<(), FilesError> {
        make_folder(&self.home).map_err(FilesError::at(&self.home))?;
        files::wait_for_previous(&self.home)?;
        Store::of_program(&self.home).states().undo_unfinished_switch(&self.home)?;
        // A file system that failed may have lost data that was never synced, and kept its stamps.
        let _ = fs::remove_file(layout::stamps(&self.home));
        self.move_and_mark().map_err(FilesError::at(&self.home))
    }

    fn move_and_mark(&self) -> io::Result<()> {
        let mark = self.home.join(UNCHECKED);
        let previous = self.home.join(PREVIOUS);
        if mark.try_exists()? {
            return Ok(());
        }
        if seeded(StateBug::MarkBeforeMove) {
            write(&mark, "")?;
        }
        for name in ROOTS {
            let from = self.home.join(name);
            let to = previous.join(name);
            if from.try_exists()? {
                make_folder(&previous)?;
                entries::remove_written(&to)?;
                entries::restore_permissions(&from, 0o700);
                fs::rename(from, to)?;
            }
        }
        if previous.exists() {
            sync_all(&previous)?;
        }
        write(&mark, "")
    }

    /// Records that the instance has matched the log up to its end, and gives up the older files.
    pub fn confirm(&self) -> Result<(), FilesError> {
        let mark = self.home.join(UNCHECKED);
        match fs::remove_file(&mark) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            removed => removed.and_then(|()| sync_parent(&mark)).map_err(FilesError::at(&mark))?,
        }
        if let Err(error) =
            Store::of_program(&self.home).states().recycle(&self.home.join(PREVIOUS))
        {
            warn!(%error, code = "program-files", "the program's previous files were not deleted");
        }
        Ok(())
    }

    /// Returns the folder with the files that served before the replay in progress.
    pub fn previous(&self) -> Option<PathBuf> {
        Some(self.home.join(PREVIOUS)).filter(|folder| folder.exists())
    }

    /// Returns the folder with the last files that served.
    pub fn folder(&self) -> Option<String> {
        let previous = self.home.join(PREVIOUS);
        if previous.exists() {
            return Some(PREVIOUS.to_owned());
        }
        let entry_of = |name: &str| name.strip_prefix("previous-")?.parse::<u64>().ok();
        let all = fs::read_dir(&self.home).ok()?.flatten();
        let newest = all.filter_map(|folder| entry_of(folder.file_name().to_str()?)).max()?;
        Some(format!("{PREVIOUS}-{newest}"))
    }

    /// Takes over the folder of a kept state that a quorum has contradicted.
    pub(crate) fn keep_contradicted(&self, folder: &Path, entry: Index) -> io::Result<()> {
        let mut names = (entry.0..).map(|number| self.home.join(format!("{PREVIOUS}-{number}")));
        make_folder(&self.home)?;
        names.find(|path| !path.exists()).map_or(Ok(()), |kept| rename(folder, &kept))
    }

    /// Returns the name of such a folder.
    pub(crate) fn contradicted(&self) -> Option<String> {
        let all = fs::read_dir(&self.home).ok()?.flatten();
        let mut names = all.filter_map(|folder| folder.file_name().into_string().ok());
        names.find(|name| name.starts_with(PREVIOUS) && self.home.join(name).join("note").exists())
    }

    /// Keeps the older files for good, once for each `reason`. That is the entry of the newest
    /// acceptance, or of a later write that it loses. An acceptance may cover all later reads, and
    /// must not cost a copy for each restart.
    pub fn pass_difference(&self, entry: Index, reason: Index) -> Result<(), FilesError> {
        let note = self.home.join(ACCEPTED);
        let previous = self.home.join(PREVIOUS);
        let noted = fs::read_to_string(&note).ok().and_then(|text| text.parse::<u64>().ok());
        if noted >= Some(reason.0) {
            return Ok(());
        }
        let mut names = [entry.0]
            .into_iter()
            .chain(reason.0..)
            .map(|number| self.home.join(format!("{PREVIOUS}-{number}")));
        if previous.exists()
            && let Some(kept) = names.find(|path| !path.exists())
        {
            rename(&previous, &kept).map_err(FilesError::at(&kept))?;
            warn!(folder = %kept.display(), "kept the files from before an accepted difference");
        }
        fs::write(&note, reason.to_string()).map_err(FilesError::at(&note))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ServedFiles {
        fn start_and_write(&self, text: &str) {
            self.set_aside().unwrap();
            files::recreate(&self.home, None, None).unwrap();
            for root in ROOTS {
                fs::write(self.home.join(root).join("rows"), text).unwrap();
            }
        }

        fn read(&self, folder: &str) -> [String; 2] {
            ROOTS.map(|root| {
                fs::read_to_string(self.home.join(folder).join(root).join("rows"))
                    .unwrap_or_default()
            })
        }
    }

    fn served() -> (tempfile::TempDir, ServedFiles) {
        let home = tempfile::tempdir().unwrap();
        let files = ServedFiles::of(home.path());
        files.start_and_write("sold");
        files.confirm().unwrap();
        (home, files)
    }

    #[test]
    fn served_files_outlast_failed_replays_and_a_kill_between_the_renames() {
        for is_killed in [false, true] {
            let (home, files) = served();
            if is_killed {
                fs::create_dir(home.path().join(PREVIOUS)).unwrap();
                fs::rename(home.path().join("work"), home.path().join("previous/work")).unwrap();
            }
            for _ in 0..3 {
                files.start_and_write("wrong");
                assert_eq!(files.read(&files.folder().unwrap()), ["sold"; 2]);
            }
            files.confirm().unwrap();
            assert_eq!(files.folder(), None);
        }
    }

    #[test]
    fn each_accepted_difference_keeps_the_files_once() {
        let (home, files) = served();
        for later in [8, 9] {
            files.start_and_write("accepted");
            files.pass_difference(Index(7), Index(12)).unwrap();
            files.pass_difference(Index(later), Index(12)).unwrap();
            files.confirm().unwrap();
            assert_eq!(files.folder().unwrap(), "previous-7");
        }
        files.start_and_write("another");
        for entry in [7, 15] {
            files.pass_difference(Index(entry), Index(20)).unwrap();
        }
        assert_eq!(
            [files.read("previous-7"), files.read("previous-20")],
            [["sold"; 2], ["accepted"; 2]]
        );
        assert!(!home.path().join(PREVIOUS).exists());
    }
}
