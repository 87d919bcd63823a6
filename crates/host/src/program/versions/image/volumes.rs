//! Places an image's volumes, and fills new ones from the image.
//!
//! The volume `/PATH` is the folder `work/PATH`, so it is kept like any program's files. The
//! program controls `work`. A link there would make the next start mount the machine's files, so
//! each component must be a real folder. No process of the program runs between check and mount.

use crate::program::{
    FilesError, ImageRules,
    files::{
        self, copy_entry,
        lookup::{Found, Lookup},
    },
    image_parts::Volume,
    rules::volumes::is_reserved,
};
use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

impl Volume {
    pub(super) fn place_all(
        root: &(impl Lookup + ?Sized),
        rules: &ImageRules,
    ) -> Result<Vec<Self>, String> {
        let mut placed: Vec<Self> = Vec::new();
        // A folder comes before the paths inside it.
        for path in &rules.volumes {
            let volume = Self::place(root, path)?;
            let mut is_inner = false;
            for other in &mut placed {
                let by_name = volume.name.strip_prefix(&other.name).ok();
                if by_name != volume.target.strip_prefix(&other.target).ok()
                    || other.target.starts_with(&volume.target)
                {
                    return Err(format!(
                        "links in the image make the volumes {path:?} and \"/{}\" overlap, or lead \
                         out of each other; name the folders that they lead to",
                        other.name.display()
                    ));
                }
                if by_name.is_some() {
                    other.inner.push(volume.name.clone());
                    is_inner = true;
                }
            }
            if !is_inner {
                placed.push(volume);
            }
        }
        Ok(placed)
    }

    pub(super) fn place(root: &(impl Lookup + ?Sized), path: &str) -> Result<Self, String> {
        let name = PathBuf::from(path.trim_start_matches('/'));
        let target = root.resolve(&name).map_err(|error| format!("the image: {error}"))?;
        if target.to_str().is_none_or(is_reserved) {
            return Err(format!("the volume {path:?} is a link to a place that cannot be one"));
        }
        if target.ancestors().any(|folder| matches!(root.find(folder), Found::File)) {
            return Err(format!("the volume {path:?} is a file in the image; name its folder"));
        }
        Ok(Self { name, target, inner: Vec::new() })
    }

    /// Gives it those of these volumes that lie inside it.
    pub(super) fn around(self, names: &[&Path]) -> Self {
        let inner = names.iter().filter(|name| name.starts_with(&self.name));
        Self { inner: inner.map(PathBuf::from).collect(), ..self }
    }

    /// Creates its folder and those of the inner volumes, with the files of the image at `root`.
    /// Folders that exist stay as they are, and those that were `filled` before get no files.
    pub(super) fn fill(
        &self,
        work: &Path,
        root: &Path,
        time: Option<SystemTime>,
        is_deployed: bool,
        filled: &BTreeSet<PathBuf>,
    ) -> Result<(), FilesError> {
        let copy = |name: &Path| {
            let initial =
                root.join(&self.target).join(name.strip_prefix(&self.name).unwrap_or(name));
            if initial.is_dir() { self.copy_missing(&initial, work, name) } else { Ok(()) }
        };
        let fill = || {
            let Some(is_new) = create_folder(work, &self.name, time)? else {
                let reason = "a volume must be a folder, but its path has a link or a file";
                return Err(io::Error::other(reason));
            };
            // A deployment may add a volume around an older one.
            let may_be_new = is_deployed && !filled.contains(&self.name);
            // In a container, an inner volume is a mount point, which nobody can delete.
            for name in self.inner.iter().filter(|name| !is_new && filled.contains(*name)) {
                create_folder(work, name, time)?;
            }
            if is_new || may_be_new && self.only_leads_inside(work, &self.name)? {
                copy(&self.name)?;
            }
            for name in &self.inner {
                if create_folder(work, name, time)? == Some(true) {
                    copy(name)?;
                }
            }
            Ok(())
        };
        fill().map_err(FilesError::at(&work.join(&self.name)))
    }

    /// Returns its folder below `work`, and those of the inner volumes.
    pub(super) fn names(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.name].into_iter().chain(&self.inner)
    }

    /// Whether a folder holds nothing but the way to inner volumes.
    pub(super) fn only_leads_inside(&self, work: &Path, folder: &Path) -> io::Result<bool> {
        if !self.inner.iter().any(|inner| inner.starts_with(folder)) {
            return Ok(false);
        }
        for entry in fs::read_dir(work.join(folder))? {
            let entry = entry?;
            let name = folder.join(entry.file_name());
            if !entry.file_type()?.is_dir()
                || !self.inner.contains(&name) && !self.only_leads_inside(work, &name)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Copies a folder of the image into the existing folder `name`, with its modes and times.
    pub(super) fn copy_missing(&self, from: &Path, work: &Path, name: &Path) -> io::Result<()> {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let name = name.join(entry.file_name());
            let original = entry.metadata()?;
            let copy = work.join(&name);
            let exists = copy.symlink_metadata().is_ok();
            if original.is_dir() && !(exists && self.inner.contains(&name)) {
                fs::create_dir_all(&copy)?;
                self.copy_missing(&entry.path(), work, &name)?;
            } else if !exists {
                if original.file_type().is_fifo() {
                    files::make_pipe(&copy)?;
                    fs::set_permissions(&copy, original.permissions())?;
                } else {
                    copy_entry(&entry.path(), &copy)?;
                }
                files::set_exact_time(&copy, (original.mtime(), 0))?;
            }
        }
        let original = from.metadata()?;
        let copy = work.join(name);
        fs::set_permissions(&copy, original.permissions())?;
        files::set_exact_time(&copy, (original.mtime(), 0))
    }
}

/// Returns whether a folder below `work` was missing, or `None` if its path has a link or a file.
/// Whatever changes gets `time`.
pub(super) fn create_folder(
    work: &Path,
    path: &Path,
    time: Option<SystemTime>,
) -> io::Result<Option<bool>> {
    let mut folder = work.to_owned();
    let mut is_new = false;
    for name in path {
        let parent = folder.clone();
        folder.push(name);
        match folder.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Ok(None),
            Err(_) => {
                fs::create_dir(&folder)?;
                fs::set_permissions(&folder, Permissions::from_mode(0o755))?;
                if let Some(time) = time {
                    files::set_time(&parent, time).and(files::set_time(&folder, time))?;
                }
                is_new = true;
            }
        }
    }
    Ok(Some(is_new))
}

/// Whether a path below `top` is a folder, and has no link in it.
pub(super) fn is_real_folder(top: &Path, path: &Path) -> bool {
    // No link is followed, because the outermost folder is tested first.
    let mut folder = top.to_owned();
    path.iter().all(|name| {
        folder.push(name);
        folder.symlink_metadata().is_ok_and(|found| found.is_dir())
    })
}
