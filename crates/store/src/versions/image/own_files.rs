//! The files that the replica itself keeps in a program's state, beside the further images.
//!
//! It writes them while no process runs. A program without an image can reach their folder,
//! so no link is followed.

use super::further::{MARK, create_parent, is_marked};
use quorate_system::{entries, files::ignore_not_found};
use quorate_version::{FURTHER_FOLDER, layout};
use std::{
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// One of them.
#[derive(Clone, Copy, Debug)]
pub enum OwnFile {
    /// What workers have created at their starts.
    Workers,
    /// To whom the program has given its cookies.
    Cookies,
    /// When each mounted file has last changed.
    Mounts,
}

impl OwnFile {
    const ALL: [Self; 3] = [Self::Workers, Self::Cookies, Self::Mounts];

    /// No image can have such a name.
    fn name(self) -> &'static str {
        match self {
            Self::Workers => ".workers",
            Self::Cookies => ".cookies",
            Self::Mounts => ".mounts",
        }
    }

    /// Whether a path below `work` is that of such a file, or of their folder's mark.
    pub fn is_at(path: &Path) -> bool {
        let mut names = Self::ALL.into_iter().map(Self::name).chain([MARK]);
        path.strip_prefix(FURTHER_FOLDER)
            .is_ok_and(|rest| names.any(|name| rest == Path::new(name)))
    }

    /// Returns `None` if the state lacks it.
    pub fn read(self, home: &Path) -> io::Result<Option<Vec<u8>>> {
        let path = folder_in(home).join(self.name());
        let is_file = path.symlink_metadata().is_ok_and(|found| found.is_file());
        (is_marked(&folder_in(home)) && is_file).then(|| fs::read(path)).transpose()
    }

    /// Replaces it, or removes it if there are no bytes. Whatever changes gets `time`.
    pub fn write(self, home: &Path, bytes: &[u8], time: SystemTime) -> io::Result<()> {
        if self.read(home)?.unwrap_or_default() == bytes {
            return Ok(());
        }
        create_parent(home, Some(time)).map_err(io::Error::other)?;
        let path = folder_in(home).join(self.name());
        ignore_not_found(fs::remove_file(&path))?;
        if !bytes.is_empty() {
            let mut file = File::create_new(&path)?;
            file.write_all(bytes)?;
            file.set_permissions(Permissions::from_mode(0o644))?;
            entries::set_time(&path, time)?;
        }
        entries::set_time(&folder_in(home), time)
    }
}

fn folder_in(home: &Path) -> PathBuf {
    layout::work(home).join(FURTHER_FOLDER)
}
