//! The program's private folder, which is recreated for each start.
//! `quorate_version::layout` names its parts.

pub(crate) mod copying;
pub(crate) mod entries;
pub mod file_times;
pub mod local;
pub mod reserve;
mod unlocked;

pub(crate) use entries::{
    copy_all, copy_entry, copy_entry_with, hash_entry, is_same, list_entries, list_files, remove,
    sync_all,
};
pub use file_times::FileTimes;
pub(crate) use local::is_pid_file;

use quorate_inodes::Table;
use quorate_system::entries::{remove_written, restore_permissions, set_time};
use quorate_version::{
    FilesError,
    error::{BYTES_MAX, FILES_MAX},
    layout::{
        further, is_linked, is_python, lock, log, private, spare, stamps, temporary, user_home,
        work, writable,
    },
};
use rustix::fs::{FlockOperation, flock, ioctl_ficlone};
use std::{
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant, SystemTime},
};

/// How long the previous run of the program may take to exit.
const PREVIOUS_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The file that marks a replica's folder, which holds its keys.
const REPLICA_MARKER: &str = "quorate.toml";

/// Recreates the folder with a copy of `files`. If `time` is given, it becomes their modification
/// time. Their original times differ between replicas, and would show in responses.
pub(crate) fn recreate(
    home: &Path,
    files: Option<&Path>,
    time: Option<SystemTime>,
) -> Result<(), FilesError> {
    fs::create_dir_all(home).map_err(FilesError::at(home))?;
    wait_for_previous(home)?;
    for folder in writable(home).into_iter().chain([private(home)]) {
        let removed = remove_written(&folder);
        removed.and_then(|()| fs::create_dir_all(&folder)).map_err(FilesError::at(&folder))?;
    }
    remove_written(&further(home)).and(Table::remove(home)).map_err(FilesError::at(home))?;
    files.map_or(Ok(()), |files| copy(files, &work(home), time))
}

/// Empties the folders that no state keeps, because an overlay cannot be mounted twice.
pub fn clear_temporary(home: &Path) -> Result<(), FilesError> {
    wait_for_previous(home)?;
    for folder in [temporary(home), private(home)] {
        let removed = remove_written(&folder);
        removed.and_then(|()| fs::create_dir(&folder)).map_err(FilesError::at(&folder))?;
    }
    Ok(())
}

/// Returns the room that the files below a folder take, as far as they can be read.
pub fn bytes_in(folder: &Path) -> u64 {
    let entries = list_entries(folder, false).unwrap_or_default();
    let files = entries.iter().filter_map(|path| folder.join(path).symlink_metadata().ok());
    files.map(|metadata| metadata.blocks() * 512).sum()
}

/// Makes the folders of the last run the spare, unless there is one. They must be disposable.
pub(crate) fn keep_as_spare(home: &Path) -> Result<(), FilesError> {
    let has_files = |folder| fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some());
    if (has_files(work(home)) || has_files(user_home(home))) && !spare(home).exists() {
        wait_for_previous(home)?;
        // Without a spare, the files are copied.
        let _ = fs::create_dir(spare(home)).and_then(|()| {
            [work, user_home, stamps]
                .iter()
                .try_for_each(|folder| fs::rename(folder(home), folder(&spare(home))))
        });
    }
    Ok(())
}

/// Returns whether the file system of a program's folder can share blocks between two files.
pub fn can_clone(home: &Path) -> bool {
    let path = home.join("clone");
    let files = File::create_new(&path).ok().zip(File::open(lock(home)).ok());
    let _ = fs::remove_file(path);
    files.is_some_and(|(to, from)| ioctl_ficlone(to, from).is_ok())
}

/// Waits until the previous run has exited. The guard of a killed replica needs a moment.
pub(crate) fn wait_for_previous(home: &Path) -> Result<(), FilesError> {
    restore_permissions(home, 0o700);
    // A program without an image can write its whole folder, so no link is followed here.
    let is_folder = |path: &PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_dir());
    let entries = Some(further(home)).filter(is_folder).and_then(|path| fs::read_dir(path).ok());
    for private in
        entries.into_iter().flatten().flatten().map(|entry| entry.path()).filter(is_folder)
    {
        if lock(&private).symlink_metadata().is_ok_and(|found| found.is_file()) {
            wait_for_guard(&private)?;
        }
    }
    wait_for_guard(home)
}

/// Waits until no process of the program in this folder runs.
pub fn wait_for_guard(home: &Path) -> Result<(), FilesError> {
    let path = lock(home);
    restore_permissions(&path, 0o600);
    restore_permissions(&log(home), 0o600);
    let file = File::create(&path).map_err(FilesError::at(&path))?;
    let deadline = Instant::now() + PREVIOUS_EXIT_TIMEOUT;
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if Instant::now() >= deadline {
            return Err(FilesError::Busy(home.to_owned()));
        }
        sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Copies a folder into an existing one. Large read-only folders are linked. Replicas' folders are
/// skipped, and so is anything that is not a file, a folder or a link.
pub(crate) fn copy_files(from: &Path, to: &Path) -> Result<(), FilesError> {
    copy(from, to, None)
}

/// Like [`copy_files`], and sets the modification times to `time` if it is given.
pub(crate) fn copy(from: &Path, to: &Path, time: Option<SystemTime>) -> Result<(), FilesError> {
    let from = from.canonicalize().map_err(FilesError::at(from))?;
    let (entries, bytes) = list_copied(&from, usize::MAX)?;
    if bytes > BYTES_MAX {
        check_room(to, bytes).map_err(FilesError::at(to))?;
    }
    let mut created = vec![to.to_owned()];
    for (name, metadata) in entries {
        let path = from.join(&name);
        let copy = to.join(&name);
        if metadata.is_symlink() {
            copy_link(&from, &path, &copy).map_err(FilesError::at(&path))?;
        } else if metadata.is_dir() && is_linked(&path) {
            symlink(&path, &copy).map_err(FilesError::at(&copy))?;
        } else if metadata.is_dir() {
            fs::create_dir_all(&copy).map_err(FilesError::at(&copy))?;
            created.push(copy);
        } else if metadata.is_file() {
            fs::copy(&path, &copy).map_err(FilesError::at(&path))?;
            let time = if is_python(&path) { None } else { time };
            let time = time.map_or_else(|| metadata.modified(), Ok);
            time.and_then(|time| set_time(&copy, time)).map_err(FilesError::at(&copy))?;
        }
    }
    // Folders come last, because creating a file changes its folder's time.
    let Some(time) = time else { return Ok(()) };
    created.iter().try_for_each(|folder| set_time(folder, time).map_err(FilesError::at(folder)))
}

/// Returns the entries that a copy gets, each after its folder, and the size of the files.
fn list_copied(
    from: &Path,
    entries_max: usize,
) -> Result<(Vec<(PathBuf, Metadata)>, u64), FilesError> {
    let mut entries = Vec::new();
    let mut bytes = 0_u64;
    let mut folders = vec![PathBuf::new()];
    while let Some(parent) = folders.pop() {
        let source = from.join(&parent);
        for entry in fs::read_dir(&source).map_err(FilesError::at(&source))? {
            let entry = entry.map_err(FilesError::at(&source))?;
            let path = entry.path();
            let name = parent.join(entry.file_name());
            let metadata = entry.metadata().map_err(FilesError::at(&path))?;
            if metadata.is_file() {
                bytes = bytes.saturating_add(metadata.len());
            } else if metadata.is_dir() && !is_linked(&path) {
                if path.join(REPLICA_MARKER).exists() {
                    continue;
                }
                folders.push(name.clone());
            }
            if entries.len() == entries_max {
                return Err(FilesError::TooLarge(from.to_owned()));
            }
            entries.push((name, metadata));
        }
    }
    Ok((entries, bytes))
}

/// Refuses a large folder that is a program's only because a command ran in it.
pub fn check_implied_folder(folder: &Path) -> Result<(), FilesError> {
    match list_copied(folder, FILES_MAX) {
        Ok((_, ..=BYTES_MAX)) => Ok(()),
        Ok(_) | Err(FilesError::TooLarge(_)) => Err(FilesError::TooLarge(folder.to_owned())),
        // The copy reports this, unless it was a file that has just been removed.
        Err(_) => Ok(()),
    }
}

/// Refuses a copy that would only fill the disk.
fn check_room(folder: &Path, bytes: u64) -> io::Result<()> {
    let free = quorate_system::room::Room::of(folder).bytes;
    if free < bytes {
        let needed = bytes >> 20;
        let free = free >> 20;
        let reason = format!(
            "a copy of the program's files needs {needed} MiB, and this disk has {free} MiB free"
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
    }
    Ok(())
}

/// Copies a link.
fn copy_link(from: &Path, path: &Path, copy: &Path) -> io::Result<()> {
    symlink(target_in_copy(from, path)?, copy)
}

/// A relative link out of `from` becomes absolute, so that it keeps its target.
fn target_in_copy(from: &Path, link: &Path) -> io::Result<PathBuf> {
    let target = fs::read_link(link)?;
    Ok(match link.canonicalize() {
        Ok(resolved) if target.is_relative() && !resolved.starts_with(from) => resolved,
        _ => target,
    })
}

/// Returns an entry that a copy of the folder would have as an absolute link.
pub(crate) fn find_outward_link(folder: &Path) -> Result<Option<PathBuf>, FilesError> {
    let from = folder.canonicalize().map_err(FilesError::at(folder))?;
    let (entries, _bytes) = list_copied(&from, usize::MAX)?;
    let leads_out = |(name, metadata): &(PathBuf, Metadata)| {
        let path = from.join(name);
        metadata.is_dir() && is_linked(&path)
            || metadata.is_symlink()
                && target_in_copy(&from, &path).is_ok_and(|it| it.is_absolute())
    };
    Ok(entries.into_iter().find(leads_out).map(|(name, _metadata)| name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

    #[test]
    fn each_start_gets_a_fresh_copy_of_the_files() {
        let files = tempfile::tempdir().unwrap();
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(files.path().join("static")).unwrap();
        fs::write(files.path().join("static/logo"), "logo").unwrap();
        fs::write(files.path().join("app.db"), "empty").unwrap();
        recreate(home.path(), Some(files.path()), None).unwrap();
        let work = work(home.path());
        let time = |path: &Path| path.metadata().unwrap().modified().unwrap();
        assert_eq!(time(&work.join("static/logo")), time(&files.path().join("static/logo")));
        fs::write(work.join("app.db"), "full").unwrap();
        fs::write(work.join("new"), "").unwrap();
        let agreed = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        recreate(home.path(), Some(files.path()), Some(agreed)).unwrap();
        assert_eq!(fs::read_to_string(work.join("app.db")).unwrap(), "empty");
        assert!(!work.join("new").exists());
        assert_eq!([time(&work.join("static/logo")), time(&work.join("static"))], [agreed; 2]);
    }

    #[test]
    fn dependencies_are_linked_and_keys_are_not_copied() {
        let files = tempfile::tempdir().unwrap();
        let to = tempfile::tempdir().unwrap();
        for folder in ["node_modules/a", "env/lib", "cluster/r0/keys", "src"] {
            fs::create_dir_all(files.path().join(folder)).unwrap();
        }
        fs::write(files.path().join("env/pyvenv.cfg"), "").unwrap();
        fs::write(files.path().join("cluster/r0/quorate.toml"), "").unwrap();
        symlink("../src", files.path().join("src/self")).unwrap();
        symlink("/etc/hostname", files.path().join("absolute")).unwrap();
        symlink("nowhere", files.path().join("broken")).unwrap();
        copy_files(files.path(), to.path()).unwrap();
        let is_link = |name: &str| to.path().join(name).symlink_metadata().unwrap().is_symlink();
        assert!(is_link("node_modules") && is_link("env") && is_link("broken"));
        assert!(!is_link("src") && is_link("src/self"));
        assert_eq!(fs::read_link(to.path().join("src/self")).unwrap(), Path::new("../src"));
        assert!(!to.path().join("cluster/r0").exists());
    }

    #[test]
    fn a_program_cannot_lock_its_replica_out_of_its_folder() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        recreate(home, None, None).unwrap();
        fs::create_dir_all(private(home).join("a/b")).unwrap();
        for path in [private(home).join("a"), work(home), lock(home), home.to_owned()] {
            fs::set_permissions(path, Permissions::from_mode(0o000)).unwrap();
        }
        recreate(home, None, None).unwrap();
        assert_eq!(home.metadata().unwrap().permissions().mode() & 0o700, 0o700);
        assert!(!private(home).join("a").exists());
    }

    #[test]
    fn a_folder_whose_program_still_runs_is_left_alone() {
        let home = tempfile::tempdir().unwrap();
        recreate(home.path(), None, None).unwrap();
        let held = File::open(lock(home.path())).unwrap();
        flock(&held, FlockOperation::LockExclusive).unwrap();
        assert_eq!(
            recreate(home.path(), None, None),
            Err(FilesError::Busy(home.path().to_owned()))
        );
    }

    #[test]
    fn a_large_folder_must_be_named_and_must_fit_the_disk() {
        let files = tempfile::tempdir().unwrap();
        let database = File::create(files.path().join("shop.db")).unwrap();
        for (bytes, is_accepted) in [(BYTES_MAX, true), (BYTES_MAX + 1, false)] {
            database.set_len(bytes).unwrap();
            assert_eq!(check_implied_folder(files.path()).is_ok(), is_accepted);
        }
        assert_eq!([0, 1].map(|most| list_copied(files.path(), most).is_ok()), [false, true]);
        assert!(check_room(files.path(), 1).is_ok());
        assert!(check_room(files.path(), u64::MAX).unwrap_err().to_string().contains("MiB free"));
    }
}
