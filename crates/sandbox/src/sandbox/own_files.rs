//! Finds the paths in an image that its only user may reach, so that Landlock closes the others.
//!
//! Landlock must deny only what the tracer has refused already, because members' kernels differ.
//! So wherever a rule for one file would not last, the file's whole folder is opened instead. The
//! overlay replaces the inode of a file that it copies, and has none that lasts for a hard link.

use crate::messages::ContainerPlan;
use quorate_inodes::{Access, Actor, ImageFiles};
use quorate_version::{
    image_parts::ImageFolders,
    rules::{mechanism::AGREED_HOME, user::ImageUser},
};
use rustix::{fs::FileType, thread::CapabilitySet};
use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The kernel and the replica fill these.
const NOT_OF_IMAGE: [&str; 4] = ["/dev", "/proc", "/sys", AGREED_HOME];

/// Returns a container's user and its image's entries, if it can never become another user.
pub(super) fn only_user(plan: &ContainerPlan) -> io::Result<Option<(Actor, ImageFiles)>> {
    let ImageUser { ids, groups } = &plan.user;
    if ids.user == 0 {
        return Ok(None);
    }
    let listed = ImageFiles::read(&plan.listed)?;
    let actor =
        Actor { ids: *ids, groups: groups.as_slice().into(), capabilities: CapabilitySet::empty() };
    Ok(plan.stays_one_user(&listed).then_some((actor, listed)))
}

/// The absolute paths below which a user may act.
#[derive(Debug, Default)]
pub(super) struct OwnFiles {
    pub(super) writable: BTreeSet<PathBuf>,
    /// It may read everything else.
    closed: BTreeSet<PathBuf>,
}

impl OwnFiles {
    /// The user begins in the folder `working`, even if it could not get there.
    pub(super) fn of(
        actor: &Actor,
        listed: &ImageFiles,
        image: &ImageFolders,
        working: &Path,
    ) -> Self {
        let root = Path::new("/");
        let mut own = Self::default();
        own.writable.extend(NOT_OF_IMAGE.map(PathBuf::from));
        own.writable.extend(image.volumes.iter().map(|volume| root.join(&volume.target)));
        own.writable.extend(image.mounts.iter().map(|mount| root.join(&mount.target)));
        for (name, file) in listed.all() {
            let access = actor.access_to(&file.rights);
            let is_folder = file.rights.is_folder();
            let is_writable = actor.owns(&file.rights) || access.contains(Access::WRITE_OK);
            let is_open =
                if is_folder { access.contains(Access::EXEC_OK) } else { !access.is_empty() };
            if is_open && !is_writable || file.rights.kind() == FileType::Symlink {
                continue;
            }
            let path = root.join(name);
            if path.ancestors().any(|above| own.writable.contains(above)) {
                continue;
            }
            if is_writable {
                let folder = if is_folder { &path } else { path.parent().unwrap_or(root) };
                own.writable.insert(folder.to_owned());
            } else if !working.starts_with(&path) {
                own.closed.insert(path);
            }
        }
        own
    }

    /// Returns the paths that cover all but the closed ones. This process must be in the new root.
    pub(super) fn readable(&self) -> io::Result<Vec<PathBuf>> {
        let mut readable = Vec::new();
        let mut pending = vec![PathBuf::from("/")];
        while let Some(path) = pending.pop() {
            let first_closed = self.closed.range(path.clone()..).next();
            match first_closed.filter(|closed| closed.starts_with(&path)) {
                None => readable.push(path),
                Some(closed) if *closed == path => {}
                Some(_inner) => match lasting_entries(&path)? {
                    Some(entries) => pending.extend(entries),
                    None => readable.push(path),
                },
            }
        }
        Ok(readable)
    }
}

/// Returns the entries of a folder that are no symbolic links, unless one is a hard link.
fn lasting_entries(folder: &Path) -> io::Result<Option<Vec<PathBuf>>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if !found.is_dir() && found.nlink() > 1 {
            return Ok(None);
        }
        entries.extend((!found.is_symlink()).then(|| entry.path()));
    }
    Ok(Some(entries))
}
