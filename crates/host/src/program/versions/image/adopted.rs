//! Builds the volumes that a deployment adds, from what the stopped program saw at their paths.
//!
//! That is its image's files, with the changes in its overlay. The program controls the overlay and
//! `work`, so no link is followed in either. Files are copied, because the overlay has given them
//! attributes that a fetched state would lack.

use super::{
    ImageStart, ProgramVersions, changes::is_opaque, filled, further, volumes::create_folder,
};
use crate::program::{
    FilesError, Profile,
    files::{self, Holes, copy_entry_with},
    image_parts::Volume,
};
use quorate_system::files::{ignore_not_found, short};
use quorate_types::{Digest, UnixMillis};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// A folder outside the volumes whose files have become part of the state.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct AdoptedFolder {
    /// The name of its further image, or nothing for the program's own.
    pub(crate) image: String,
    /// Its path in that image, without the first slash.
    pub(crate) path: PathBuf,
}

impl ProgramVersions {
    /// Whether the state that `running` leaves depends on the version `next`, which is missing.
    pub(crate) fn lacks_next(&self, running: &Digest, next: &Digest) -> Result<bool, FilesError> {
        let has_image = self.rules_of(running).is_some_and(|rules| rules.image.is_some());
        Ok(has_image && !self.derive(next)?)
    }

    /// Adds such volumes to the program's `work` in `home`, if the version `next` adopts files.
    pub(in crate::program) fn adopt_files(
        &self,
        home: &Path,
        [running, next]: [&Digest; 2],
        time: UnixMillis,
    ) -> Result<Vec<AdoptedFolder>, FilesError> {
        if running == next {
            return Ok(Vec::new());
        }
        if self.lacks_next(running, next)? {
            let reason = "the next version is missing, and may add a volume to the state";
            return Err(FilesError::at(&self.folder(next))(io::Error::other(reason)));
        }
        let next = self.rules_of(next).unwrap_or_default();
        if !next.behaviour().adopts_files {
            return Ok(Vec::new());
        }
        let line = self.folder(running).join("line");
        let inputs =
            self.prepare_inputs(&fs::read_to_string(&line).map_err(FilesError::at(&line))?)?;
        let own = inputs.image.map(|image| (String::new(), image));
        let further = inputs.further.into_iter().map(|start| (start.name, start.image));
        let time = UNIX_EPOCH + Duration::from_millis(time.0);
        let mut adopted = Vec::new();
        for (name, image) in own.into_iter().chain(further) {
            let adoption = Adoption::new(home, &name, &image, time);
            let paths = adoption.run(&volumes_of(&next, &name)).map_err(FilesError::at(home))?;
            adopted
                .extend(paths.into_iter().map(|path| AdoptedFolder { image: name.clone(), path }));
        }
        Ok(adopted)
    }
}

/// Returns the volumes of one of a version's images.
fn volumes_of(rules: &Profile, name: &str) -> BTreeSet<String> {
    let own = rules.image.iter().filter(|_image| name.is_empty()).map(|image| &image.volumes);
    let further = rules.with.iter().filter(|image| image.name == name).map(|image| &image.volumes);
    own.chain(further).flatten().cloned().collect()
}

/// The folders of one image that has stopped.
pub(super) struct Adoption<'a> {
    image: &'a ImageStart,
    changes: PathBuf,
    /// The `work` of the whole program, and that of this image below it.
    work: PathBuf,
    own: PathBuf,
    time: SystemTime,
}

impl<'a> Adoption<'a> {
    pub(super) fn new(home: &Path, name: &str, image: &'a ImageStart, time: SystemTime) -> Self {
        let (private, own) = match name {
            "" => (home.to_owned(), PathBuf::new()),
            _ => (files::further(home).join(name), further::folder_of(name)),
        };
        Self { image, changes: files::changes(&private), work: files::work(home), own, time }
    }

    /// Adopts the new ones among the next version's `volumes`. Returns their paths in the image.
    pub(super) fn run(&self, volumes: &BTreeSet<String>) -> io::Result<Vec<PathBuf>> {
        let names =
            Vec::from_iter(volumes.iter().map(|path| Path::new(path.trim_start_matches('/'))));
        let old = Vec::from_iter(self.image.folders.volumes.iter().map(|volume| &*volume.name));
        let mut adopted = Vec::new();
        for (path, name) in volumes.iter().zip(&names) {
            let is_inner = names.iter().any(|other| other != name && name.starts_with(other));
            if is_inner || old.iter().any(|old| name.starts_with(old)) {
                continue;
            }
            // The old image may have a file there.
            let Ok(volume) = Volume::place(self.image.root.as_path(), path) else { continue };
            let volume = volume.around(&old);
            if self.adopt(&volume)? {
                self.record(name)?;
                adopted.push(volume.target);
            }
        }
        Ok(adopted)
    }

    /// Returns `false` if the program has written nothing there, or the state has other files.
    fn adopt(&self, volume: &Volume) -> io::Result<bool> {
        let mut folder = View::root(&self.changes, &self.image.root);
        for name in &volume.target {
            match folder.find(name)? {
                Some(Entry { view: Some(view), is_changed: true, .. }) => folder = view,
                _ => return Ok(false),
            }
        }
        if !self.has_changes(&folder, &volume.target)? {
            return Ok(false);
        }
        let name = self.own.join(&volume.name);
        let is_vacant = match create_folder(&self.work, &name, Some(self.time))? {
            Some(true) => true,
            Some(false) => volume.only_leads_inside(&self.work.join(&self.own), &volume.name)?,
            None => false,
        };
        if is_vacant {
            self.copy(folder, &volume.target, &self.work.join(name))?;
        }
        Ok(is_vacant)
    }

    /// The sandbox creates the folders that lead to volumes, so those are no change.
    fn has_changes(&self, folder: &View, path: &Path) -> io::Result<bool> {
        let volumes = &self.image.folders.volumes;
        for name in names_in(folder.changes.as_deref())? {
            let path = path.join(&name);
            let leads_to_volume = volumes.iter().any(|volume| volume.target.starts_with(&path));
            let inner = folder.find(&name)?.and_then(|entry| entry.view);
            match inner {
                Some(inner) if leads_to_volume && !self.has_changes(&inner, &path)? => {}
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Copies what the program saw in the folder at `path`, apart from its volumes.
    fn copy(&self, folder: View, path: &Path, to: &Path) -> io::Result<()> {
        let mut copies = BTreeMap::<u64, PathBuf>::new();
        let mut folders = Vec::new();
        let mut pending = vec![(folder, path.to_owned(), to.to_owned())];
        while let Some((folder, path, to)) = pending.pop() {
            for name in folder.names()? {
                let path = path.join(&name);
                let to = to.join(&name);
                let is_volume = self.image.folders.volumes.iter().any(|it| it.target == path);
                let Some(entry) = folder.find(&name)?.filter(|_entry| !is_volume) else { continue };
                let exists = short(&to)?.symlink_metadata().ok().map(|found| found.is_dir());
                match (entry.view, exists) {
                    (Some(inner), Some(true)) => pending.push((inner, path, to)),
                    (Some(inner), None) => {
                        fs::create_dir(short(&to)?)?;
                        pending.push((inner, path, to));
                    }
                    (None, None) => {
                        let inode = entry.is_changed.then(|| entry.about.ino());
                        if let Some(first) = inode.and_then(|inode| copies.get(&inode)) {
                            fs::hard_link(short(first)?, short(&to)?)?;
                        } else if copy_file(&entry.path, &entry.about, &to)? {
                            self.finish(&to, &entry.about, entry.is_changed)?;
                            copies.extend(inode.map(|inode| (inode, to)));
                        }
                    }
                    (_, Some(_)) => {}
                }
            }
            folders.push((to, folder));
        }
        // A folder may be locked, and each new entry changes its time.
        for (to, View { about, changes, .. }) in folders.into_iter().rev() {
            about.iter().try_for_each(|about| self.finish(&to, about, changes.is_some()))?;
        }
        Ok(())
    }

    /// The times in an overlay differ between members.
    fn finish(&self, copy: &Path, original: &Metadata, is_changed: bool) -> io::Result<()> {
        if !original.is_symlink() {
            fs::set_permissions(short(copy)?, original.permissions())?;
        }
        if is_changed {
            files::set_time(copy, self.time)
        } else {
            files::set_exact_time(copy, (original.mtime(), 0))
        }
    }

    /// Keeps the next start from adding the new image's files.
    fn record(&self, name: &Path) -> io::Result<()> {
        let work = self.work.join(&self.own);
        let mut names = filled::read(&work)?.unwrap_or_default();
        names.insert(name.to_owned());
        filled::write(&work, &names, Some(self.time))
    }
}

/// Returns `false` for a socket or a device, which no state has.
fn copy_file(from: &Path, about: &Metadata, to: &Path) -> io::Result<bool> {
    if about.file_type().is_fifo() {
        files::make_pipe(to)?;
    } else if about.is_file() || about.is_symlink() {
        files::restore_permissions(from, 0o400);
        copy_entry_with(from, to, Holes::Keep)?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// A folder as the program saw it. Its paths lead through no link.
struct View {
    /// Its part in the overlay, and its part in the image unless that is hidden.
    changes: Option<PathBuf>,
    image: Option<PathBuf>,
    /// `None` for `/`.
    about: Option<Metadata>,
}

/// An entry of such a folder.
struct Entry {
    path: PathBuf,
    about: Metadata,
    /// Whether it is in the overlay.
    is_changed: bool,
    /// `None` unless it is a folder.
    view: Option<View>,
}

impl View {
    fn root(changes: &Path, image: &Path) -> Self {
        files::restore_permissions(changes, 0o500);
        Self { changes: Some(changes.to_owned()), image: Some(image.to_owned()), about: None }
    }

    fn names(&self) -> io::Result<BTreeSet<OsString>> {
        Ok(&names_in(self.changes.as_deref())? | &names_in(self.image.as_deref())?)
    }

    /// A deleted entry is found as a device.
    fn find(&self, name: &OsStr) -> io::Result<Option<Entry>> {
        let changed = find_in(self.changes.as_deref(), name)?;
        let original = find_in(self.image.as_deref(), name)?;
        let is_changed = changed.is_some();
        let Some((path, about)) = changed.or(original.clone()) else { return Ok(None) };
        if !about.is_dir() {
            return Ok(Some(Entry { path, about, is_changed, view: None }));
        }
        let mut image = original.filter(|(_path, about)| about.is_dir()).map(|(path, _about)| path);
        if is_changed {
            files::restore_permissions(&path, 0o500);
            image.take_if(|_image| is_opaque(&path));
        }
        let changes = is_changed.then(|| path.clone());
        let view = Some(Self { changes, image, about: Some(about.clone()) });
        Ok(Some(Entry { path, about, is_changed, view }))
    }
}

fn names_in(folder: Option<&Path>) -> io::Result<BTreeSet<OsString>> {
    let Some(folder) = folder else { return Ok(BTreeSet::new()) };
    fs::read_dir(short(folder)?)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn find_in(folder: Option<&Path>, name: &OsStr) -> io::Result<Option<(PathBuf, Metadata)>> {
    let Some(path) = folder.map(|folder| folder.join(name)) else { return Ok(None) };
    let about = short(&path)?.symlink_metadata();
    match about {
        Ok(about) => Ok(Some((path, about))),
        Err(error) => ignore_not_found(Err(error)).and(Ok(None)),
    }
}

#[cfg(test)]
mod tests;
