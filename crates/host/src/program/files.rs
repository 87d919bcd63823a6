//! The folder that a program has for itself, made anew for each start.
//!
//! ```text
//! HOME/work/        what it works in: a copy of its files
//! HOME/home/        its user's folder
//! HOME/tmp/         its temporary files
//! HOME/private/     what it sees as `/tmp` and `/var/tmp`
//! HOME/agreed/      what gives it agreed time and randomness; it only reads that
//! HOME/output.log   what it wrote last; not its own
//! HOME/lock         held as long as anything of it runs; not its own
//! ```

use rustix::fs::{AtFlags, CWD, FlockOperation, Timespec, Timestamps, flock, utimensat};
use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use thiserror::Error;

/// The most files and folders that are copied.
const FILES_MAX: usize = 20_000;

/// The most bytes that are copied.
const BYTES_MAX: u64 = 1 << 30;

/// How long a program that was started before may take to end.
const PREVIOUS_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Folders that programs only read, and that are large.
const LINKED: [&str; 2] = ["node_modules", ".git"];

/// What makes a folder a virtual environment of Python.
const VENV_MARKER: &str = "pyvenv.cfg";

/// What makes a folder that of a replica, whose keys lie in it.
const REPLICA_MARKER: &str = "quorate.toml";

/// Why a program has no folder to work in.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum FilesError {
    /// The system refused something.
    #[error("{}: {reason}", path.display())]
    System {
        /// With what.
        path: PathBuf,
        /// What it said.
        reason: String,
    },
    /// There is more than a start should copy.
    #[error(
        "{} holds more than {FILES_MAX} files or {} MiB, which is too much to copy for a program",
        .0.display(),
        BYTES_MAX >> 20
    )]
    TooLarge(PathBuf),
    /// The program that was started before does not end.
    #[error("what was started before in {} still runs", .0.display())]
    Busy(PathBuf),
}

impl FilesError {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::System { .. } => "program-files",
            Self::TooLarge(_) => "program-files-too-large",
            Self::Busy(_) => "program-busy",
        }
    }

    pub(super) fn system(path: &Path, error: &io::Error) -> Self {
        Self::System { path: path.to_owned(), reason: error.to_string() }
    }

    /// The same, for calls of the system that concern this path.
    pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        let path = path.to_owned();
        move |error| Self::system(&path, &error)
    }
}

/// What the program works in.
pub(super) fn work(home: &Path) -> PathBuf {
    home.join("work")
}

/// What it takes for its user's folder.
pub(super) fn user_home(home: &Path) -> PathBuf {
    home.join("home")
}

/// Its temporary files.
pub(super) fn temporary(home: &Path) -> PathBuf {
    home.join("tmp")
}

/// What it sees in the place of the folders that all users share.
pub(super) fn private(home: &Path) -> PathBuf {
    home.join("private")
}

/// What gives it agreed time and randomness.
pub(super) fn agreed(home: &Path) -> PathBuf {
    home.join("agreed")
}

/// What it wrote to its output.
pub(super) fn log(home: &Path) -> PathBuf {
    home.join("output.log")
}

/// The file that is locked as long as it runs.
pub(super) fn lock(home: &Path) -> PathBuf {
    home.join("lock")
}

/// The folders that the program may write to.
pub(super) fn writable(home: &Path) -> [PathBuf; 3] {
    [work(home), user_home(home), temporary(home)]
}

/// Makes the folder anew, with a copy of these files. They are of this time, if one is given: at
/// other replicas they may have been copied or unpacked at other times, which show in answers.
pub(super) fn recreate(
    home: &Path,
    files: Option<&Path>,
    time: Option<SystemTime>,
) -> Result<(), FilesError> {
    let create =
        |path: &Path| fs::create_dir_all(path).map_err(|error| FilesError::system(path, &error));
    create(home)?;
    wait_for_previous(home)?;
    for folder in writable(home).into_iter().chain([private(home)]) {
        let removed = fs::remove_dir_all(&folder).or_else(|_| {
            restore_folder_permissions(&folder);
            fs::remove_dir_all(&folder)
        });
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(FilesError::system(&folder, &error));
            }
            _ => create(&folder)?,
        }
    }
    files.map_or(Ok(()), |files| copy(files, &work(home), time))
}

/// A replica that was killed leaves the end of its program to the guard, which takes a moment.
pub(super) fn wait_for_previous(home: &Path) -> Result<(), FilesError> {
    let path = lock(home);
    restore_permissions(home, 0o700);
    restore_permissions(&path, 0o600);
    restore_permissions(&log(home), 0o600);
    let file = File::create(&path).map_err(|error| FilesError::system(&path, &error))?;
    let deadline = Instant::now() + PREVIOUS_EXIT_TIMEOUT;
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if Instant::now() >= deadline {
            return Err(FilesError::Busy(home.to_owned()));
        }
        sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Gives the owner back the rights that a program took away, or it could never be started again.
fn restore_permissions(path: &Path, required: u32) {
    let metadata = path.symlink_metadata().ok().filter(|it| !it.is_symlink());
    if let Some(mode) =
        metadata.map(|it| it.permissions().mode()).filter(|it| it & required != required)
    {
        // What follows fails with the reason.
        let _ = fs::set_permissions(path, Permissions::from_mode(mode | required));
    }
}

/// The same for a folder and all folders in it.
fn restore_folder_permissions(folder: &Path) {
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        restore_permissions(&folder, 0o700);
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let inner = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        folders.extend(inner.map(|entry| entry.path()));
    }
}

/// Copies a folder into one that is there. What programs only read, and is large, is linked. The
/// folders of replicas are left out, and so is whatever is no file, folder or link.
///
/// # Errors
/// [`FilesError`]: the first thing that could not be copied.
pub fn copy_files(from: &Path, to: &Path) -> Result<(), FilesError> {
    copy(from, to, None)
}

/// The same. Files are of this time, if one is given.
pub(super) fn copy(from: &Path, to: &Path, time: Option<SystemTime>) -> Result<(), FilesError> {
    let error_at = |path: &Path| {
        let path = path.to_owned();
        move |error: io::Error| FilesError::system(&path, &error)
    };
    let from = from.canonicalize().map_err(error_at(from))?;
    let (mut files, mut bytes) = (0_usize, 0_u64);
    let mut folders = vec![(from.clone(), to.to_owned())];
    let mut created = vec![to.to_owned()];
    while let Some((source, target)) = folders.pop() {
        for entry in fs::read_dir(&source).map_err(error_at(&source))? {
            let entry = entry.map_err(error_at(&source))?;
            let (path, copy) = (entry.path(), target.join(entry.file_name()));
            let metadata = path.symlink_metadata().map_err(error_at(&path))?;
            files += 1;
            if metadata.is_file() {
                bytes = bytes.saturating_add(metadata.len());
            }
            if files > FILES_MAX || bytes > BYTES_MAX {
                return Err(FilesError::TooLarge(from));
            }
            if metadata.is_symlink() {
                copy_link(&from, &path, &copy).map_err(error_at(&path))?;
            } else if metadata.is_dir() && is_linked(&path) {
                symlink(&path, &copy).map_err(error_at(&copy))?;
            } else if metadata.is_dir() && !path.join(REPLICA_MARKER).exists() {
                fs::create_dir_all(&copy).map_err(error_at(&copy))?;
                created.push(copy.clone());
                folders.push((path, copy));
            } else if metadata.is_file() {
                fs::copy(&path, &copy).map_err(error_at(&path))?;
                let time = time.filter(|_| !is_python(&path));
                let time = time.map_or_else(|| metadata.modified(), Ok);
                time.and_then(|time| set_time(&copy, time)).map_err(error_at(&copy))?;
            }
        }
    }
    // Last, since a folder gets another time with each file in it.
    if let Some(time) = time {
        created.iter().try_for_each(|folder| set_time(folder, time).map_err(error_at(folder)))?;
    }
    Ok(())
}

/// Whether a folder is linked instead of copied.
pub(super) fn is_linked(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| LINKED.iter().any(|linked| name == *linked))
        || folder.join(VENV_MARKER).exists()
}

/// A link that leads out of the folder by a relative way would lead elsewhere from the copy.
fn copy_link(from: &Path, path: &Path, copy: &Path) -> io::Result<()> {
    let target = fs::read_link(path)?;
    match path.canonicalize() {
        Ok(resolved) if target.is_relative() && !resolved.starts_with(from) => {
            symlink(resolved, copy)
        }
        _ => symlink(target, copy),
    }
}

/// Python compares the time of such a file with that in its compiled form.
pub(super) fn is_python(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "py")
}

/// Servers make the `ETag` of a file of its time.
pub(super) fn set_time(path: &Path, time: SystemTime) -> io::Result<()> {
    let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = i64::try_from(time.as_secs()).map_err(io::Error::other)?;
    let time = Timespec { tv_sec: seconds, tv_nsec: time.subsec_nanos().into() };
    // Both, since to set one of them alone is told as a write to who watches the file.
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_gets_a_fresh_copy_of_the_files() {
        let (files, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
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
        let (files, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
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
}
