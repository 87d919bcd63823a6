//! Publishes several new files and folders together, or not at all.
//!
//! ```text
//! DIR/.LABEL.unfinished/         locked by the process that writes
//! DIR/.LABEL.unfinished/new/     what is being written
//! DIR/.LABEL.unfinished/ready/   the same once it is complete, while it is moved into DIR
//! ```
//!
//! After an error, dropping the value removes all of it. After a kill, the next run discards `new`
//! or finishes moving `ready`. Nothing outside the hidden folder is ever removed or overwritten.

use super::{make_folder, short, sync_parent};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

/// A hidden folder in which a command writes the files that [`Self::commit`] publishes.
#[derive(Debug)]
pub struct Staging {
    dir: PathBuf,
    root: PathBuf,
    new: PathBuf,
    _lock: File,
    _created: CreatedFolders,
}

/// The folders created for a staging, innermost first. They are removed if they stay empty.
#[derive(Debug)]
struct CreatedFolders(Vec<PathBuf>);

impl Drop for CreatedFolders {
    fn drop(&mut self) {
        let _ = self.0.iter().try_for_each(fs::remove_dir);
    }
}

impl Staging {
    /// Begins to write into `dir`, which is created if it is missing. Runs with the same label
    /// exclude each other, and clean up after each other.
    ///
    /// # Errors
    /// An I/O error; [`ErrorKind::WouldBlock`] while another process writes there.
    pub fn begin(dir: &Path, label: &str) -> io::Result<Self> {
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
        let created =
            CreatedFolders(dir.ancestors().take_while(is_missing).map(Into::into).collect());
        make_folder(dir)?;
        let root = dir.join(Self::name(label));
        let lock = lock(&root)?;
        let (new, ready) = (root.join("new"), root.join("ready"));
        if ready.exists() {
            // If one of the names exists by now, the existing file stays.
            match publish(&ready, dir) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => fs::remove_dir_all(&ready)?,
            }
        }
        let staging = Self { dir: dir.to_owned(), root, new, _lock: lock, _created: created };
        if staging.new.exists() {
            fs::remove_dir_all(&staging.new)?;
        }
        fs::create_dir(&staging.new)?;
        Ok(staging)
    }

    /// Cleans up after a run that was killed, if there was one.
    pub fn recover(dir: &Path, label: &str) -> io::Result<()> {
        match dir.join(Self::name(label)).exists() {
            true => Self::begin(dir, label).map(drop),
            false => Ok(()),
        }
    }

    /// Returns the name of the hidden folder.
    #[must_use]
    pub fn name(label: &str) -> String {
        // A label may be a file name of the maximum length, so it is shortened.
        format!(".{}.unfinished", label.chars().take(60).collect::<String>())
    }

    /// Returns the folder to write into.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.new
    }

    /// Makes the written files durable, and moves them into the destination.
    ///
    /// # Errors
    /// An I/O error; [`ErrorKind::AlreadyExists`] if a name is taken. Nothing is published then.
    pub fn commit(self) -> io::Result<()> {
        sync_tree(&self.new)?;
        let ready = self.root.join("ready");
        fs::rename(&self.new, &ready)?;
        sync_parent(&ready)?;
        sync_parent(&self.root)?;
        publish(&ready, &self.dir)
    }

    /// Like [`Self::commit`], and then [`give_to_owner`](super::give_to_owner) for each entry.
    pub fn commit_to_owner(self) -> io::Result<()> {
        let paths = fs::read_dir(&self.new)?.map(|entry| Ok(self.dir.join(entry?.file_name())));
        let paths: Vec<_> = paths.collect::<io::Result<_>>()?;
        self.commit()?;
        paths.iter().try_for_each(|path| super::give_to_owner(path))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // A kill during the removal must not leave a partial `ready` that looks complete.
        let _ = fs::rename(self.root.join("ready"), &self.new);
        let _ = fs::remove_dir_all(&self.root);
    }
}

/// Creates the hidden folder if it is missing, and locks it.
fn lock(root: &Path) -> io::Result<File> {
    let busy = || io::Error::new(ErrorKind::WouldBlock, "another command is writing there");
    let is_new = match DirBuilder::new().mode(0o700).create(root) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        created => created.is_ok(),
    };
    let folder = File::open(root)?;
    match folder.try_lock() {
        Err(TryLockError::WouldBlock) => return Err(busy()),
        // Some network file systems cannot lock a folder. No name is overwritten there either.
        Ok(()) | Err(TryLockError::Error(_)) => {}
    }
    let (opened, named) = (folder.metadata()?, root.symlink_metadata()?);
    // In a shared folder, somebody else must not get to choose what is published.
    let is_own = is_new || named.uid() == rustix::process::geteuid().as_raw();
    if !named.is_dir() || !is_own {
        let message = format!("{} is in the way, and is not this user's folder", root.display());
        return Err(io::Error::new(ErrorKind::PermissionDenied, message));
    }
    // The process that held the lock may have removed the folder meanwhile.
    if opened.ino() == named.ino() { Ok(folder) } else { Err(busy()) }
}

/// Moves all entries or none. Files move last, because they signal that the folders are complete.
fn publish(from: &Path, to: &Path) -> io::Result<()> {
    let entry = |entry: io::Result<fs::DirEntry>| {
        entry.and_then(|entry| Ok((!entry.file_type()?.is_dir(), entry.file_name())))
    };
    let mut names: Vec<(bool, OsString)> =
        fs::read_dir(from)?.map(entry).collect::<io::Result<_>>()?;
    names.sort_unstable();
    for (moved, (_, name)) in names.iter().enumerate() {
        if let Err(error) = rename_new(&from.join(name), &to.join(name)) {
            for (_, name) in &names[..moved] {
                fs::rename(to.join(name), from.join(name))?;
            }
            return Err(error);
        }
    }
    File::open(to)?.sync_all()
}

fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    if renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).is_ok() {
        return Ok(());
    }
    if to.symlink_metadata().is_ok() {
        let message = format!("{} exists already", to.display());
        return Err(io::Error::new(ErrorKind::AlreadyExists, message));
    }
    // Not every file system supports the flag.
    fs::rename(from, to)
}

fn sync_tree(root: &Path) -> io::Result<()> {
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(short(&folder)?)? {
            let entry = entry?;
            let (path, kind) = (folder.join(entry.file_name()), entry.file_type()?);
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() {
                File::open(short(&path)?)?.sync_all()?;
            }
        }
        File::open(short(&folder)?)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_is_too_long_for_a_system_call_is_published() {
        let dir = tempfile::tempdir().unwrap();
        let (staging, mut deep) = (Staging::begin(dir.path(), "data").unwrap(), PathBuf::new());
        for _ in 0..30 {
            deep.push("d".repeat(200));
            fs::create_dir(short(&staging.path().join(&deep)).unwrap()).unwrap();
        }
        deep.push("file");
        fs::write(short(&staging.path().join(&deep)).unwrap(), "deep").unwrap();
        staging.commit_to_owner().unwrap();
        assert_eq!(fs::read(short(&dir.path().join(deep)).unwrap()).unwrap(), b"deep");
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = entries.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn write(dir: &Path) {
        fs::create_dir_all(dir.join("keys")).unwrap();
        fs::write(dir.join("a.txt"), "new").unwrap();
    }

    #[test]
    fn a_failure_leaves_nothing_and_a_commit_leaves_only_the_result() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("a/b");
        write(Staging::begin(&dir, "x").unwrap().path());
        assert!(names(home.path()).is_empty());
        let staging = Staging::begin(&dir, "x").unwrap();
        assert_eq!(Staging::begin(&dir, "x").unwrap_err().kind(), ErrorKind::WouldBlock);
        write(staging.path());
        staging.commit().unwrap();
        assert_eq!(names(&dir), ["a.txt", "keys"]);
    }

    #[test]
    fn a_name_that_is_taken_keeps_its_file_and_nothing_else_is_published() {
        let home = tempfile::tempdir().unwrap();
        let staging = Staging::begin(home.path(), "x").unwrap();
        write(staging.path());
        fs::write(home.path().join("a.txt"), "old").unwrap();
        assert_eq!(staging.commit().unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(names(home.path()), ["a.txt"]);
        assert_eq!(fs::read_to_string(home.path().join("a.txt")).unwrap(), "old");
    }

    #[test]
    fn after_a_kill_incomplete_output_is_discarded_and_complete_output_is_published() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join(Staging::name("x"));
        write(&root.join("new"));
        Staging::recover(home.path(), "x").unwrap();
        assert!(names(home.path()).is_empty());
        write(&root.join("ready"));
        fs::rename(root.join("ready/keys"), home.path().join("keys")).unwrap();
        Staging::recover(home.path(), "x").unwrap();
        assert_eq!(names(home.path()), ["a.txt", "keys"]);
    }

    #[test]
    fn a_link_in_place_of_the_hidden_folder_is_not_followed() {
        let home = tempfile::tempdir().unwrap();
        write(&home.path().join("other/new"));
        std::os::unix::fs::symlink("other", home.path().join(Staging::name("x"))).unwrap();
        assert!(Staging::begin(home.path(), "x").is_err());
        assert_eq!(names(&home.path().join("other/new")), ["a.txt", "keys"]);
    }
}
