//! Lets the replica into a folder that its program has locked, for a moment.

use quorate_system::files::short;
use rustix::fs::{Mode, OFlags};
use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _},
    },
    path::Path,
};

const OWNER_RIGHTS: u32 = 0o700;

/// The folder gets its own mode back when this is dropped. The program may replace its path
/// meanwhile, so it is held by a descriptor.
pub(super) struct UnlockedFolder {
    folder: File,
    mode: u32,
}

impl UnlockedFolder {
    /// Returns `None` unless this is a locked folder.
    pub(super) fn new(path: &Path) -> Option<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let folder = File::from(rustix::fs::open(&*short(path).ok()?, flags, Mode::empty()).ok()?);
        let mode = folder.metadata().ok()?.mode();
        if mode & OWNER_RIGHTS == OWNER_RIGHTS {
            return None;
        }
        set_mode(&folder, mode | OWNER_RIGHTS).ok()?;
        Some(Self { folder, mode })
    }
}

impl Drop for UnlockedFolder {
    fn drop(&mut self) {
        // The same call has just succeeded.
        let _ = set_mode(&self.folder, self.mode);
    }
}

fn set_mode(folder: &File, mode: u32) -> io::Result<()> {
    fs::set_permissions(
        format!("/proc/self/fd/{}", folder.as_raw_fd()),
        Permissions::from_mode(mode),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_open_only_for_a_while_and_never_through_a_link() {
        let parent = tempfile::tempdir().unwrap();
        let [folder, link] = ["folder", "link"].map(|name| parent.path().join(name));
        fs::create_dir(&folder).and_then(|()| std::os::unix::fs::symlink(&folder, &link)).unwrap();
        fs::set_permissions(&folder, Permissions::from_mode(0o044)).unwrap();
        let mode = || folder.metadata().unwrap().mode() & 0o777;
        assert!(UnlockedFolder::new(&link).is_none());
        let unlocked = UnlockedFolder::new(&folder);
        assert_eq!(mode(), 0o744);
        drop(unlocked);
        assert_eq!(mode(), 0o044);
        fs::remove_dir(&folder).unwrap();
    }
}
