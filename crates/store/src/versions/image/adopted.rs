//! Builds the volumes that a deployment adds, from what the stopped program saw at their paths.
//!
//! That is its image's files, with the changes in its overlay. The program controls the overlay and
//! `work`, so no link is followed in either. Files are copied, because the overlay has given them
//! attributes that a fetched state would lack.

use super::{
    ImageStart, changes::is_opaque, claims::Copied, filled, further, shared, volumes::create_folder,
};
use crate::{
    files::{self, copy_entry_with, copying::Holes},
    versions::ProgramVersions,
};
use quorate_image::placing::place_volume;
use quorate_inodes::Table;
use quorate_system::{
    entries,
    files::{ignore_not_found, short},
};
use quorate_types::{Digest, UnixMillis};
use quorate_version::{
    FilesError, Profile, Service,
    image_parts::{self, Volume},
    layout::{self, PYTHON_CACHE},
};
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
pub struct AdoptedFolder {
    /// The name of its further image, or nothing for the program's own.
    pub image: String,
    /// Its path in that image, without the first slash.
    pub path: PathBuf,
}

impl ProgramVersions {
    /// Whether the state that `running` leaves may depend on the version `next`, which is missing,
    /// damaged or of a later release.
    pub fn lacks_next(&self, running: &Digest, next: &Digest) -> Result<bool, FilesError> {
        if running == next || self.rules_of(running).is_none_or(|rules| rules.image.is_none()) {
            return Ok(false);
        }
        if !self.derive(next)? || self.set_damaged_version_aside(next)? {
            return Ok(true);
        }
        let Some(rules) = self.rules_of(next) else { return Ok(true) };
        self.drop_damaged_bundle(&rules)?;
        Ok(rules.bundle_hash().is_some_and(|hash| !self.bundle_path(&hash).exists()))
    }

    /// Whether a version is stored, and shows that none before it has adopted files.
    pub fn precedes_adoption(&self, version: &Digest) -> bool {
        self.rules_of(version).is_some_and(|rules| !rules.behaviour().adopts_files)
    }

    /// Adds such volumes to the program's `work` in `home`, if the version `next` adopts files.
    /// A missing one adopts nothing, so callers ask [`Self::lacks_next`] first.
    pub(crate) fn adopt_files(
        &self,
        home: &Path,
        [running, next]: [&Digest; 2],
        time: UnixMillis,
    ) -> Result<Vec<AdoptedFolder>, FilesError> {
        if running == next || !self.contains(next) {
            return Ok(Vec::new());
        }
        let next = self.get(next)?.profile().clone();
        if !next.behaviour().adopts_files {
            return Ok(Vec::new());
        }
        let running = self.get(running)?;
        let inputs = self.prepare_inputs(&running)?;
        let bundle = self.bundle_of(&next)?;
        let heir = next.subnet().program;
        let moves = bundle
            .iter()
            .flat_map(|it| shared::find_moves(&layout::work(home), it, heir.as_deref()));
        let taking_over = Vec::from_iter(moves.map(|it| it.to));
        let named = running.profile().subnet().program;
        let program = named.or(heir).unwrap_or_default();
        let own = inputs.image.map(|image| (String::new(), image));
        let further = inputs.further.into_iter().map(|start| (start.name, start.image));
        let time = UNIX_EPOCH + Duration::from_millis(time.0);
        let mut adopted = Vec::new();
        for (name, image) in own.into_iter().chain(further) {
            let adoption = Adoption::new(home, &name, &image, time);
            let paths = match &bundle {
                Some(bundle) => {
                    let service = bundle.service(if name.is_empty() { &program } else { &name });
                    further::create_parent(home, Some(time))?;
                    service
                        .map_or(Ok(Vec::new()), |service| adoption.run_for(service, &taking_over))
                }
                None => adoption.run(&volumes_of(&next, &name)),
            };
            let paths = paths.map_err(FilesError::at(home))?;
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
    home: PathBuf,
    time: SystemTime,
}

impl<'a> Adoption<'a> {
    pub(super) fn new(home: &Path, name: &str, image: &'a ImageStart, time: SystemTime) -> Self {
        let (private, own) = match name {
            "" => (home.to_owned(), PathBuf::new()),
            _ => (layout::further(home).join(name), further::folder_of(name)),
        };
        Self {
            image,
            changes: layout::changes(&private),
            work: layout::work(home),
            own,
            home: home.to_owned(),
            time,
        }
    }

    /// Adopts the new ones among the next version's `volumes`. Returns their paths in the image.
    pub(super) fn run(&self, volumes: &BTreeSet<String>) -> io::Result<Vec<PathBuf>> {
        let names =
            Vec::from_iter(volumes.iter().map(|path| Path::new(path.trim_start_matches('/'))));
        let old = Vec::from_iter(self.image.folders.volumes.iter().map(|volume| &*volume.name));
        let mut adopted = Vec::new();
        for (path, name) in volumes.iter().zip(&names) {
            let is_inner = names.iter().any(|other| other != name && name.starts_with(other));
            if is_inner || self.was_mounted(name) {
                continue;
            }
            // The old image may have a file there.
            let Ok(volume) = place_volume(self.image.root.as_path(), path) else { continue };
            let volume = volume.around(&old);
            if self.adopt(&volume)? {
                self.record(name)?;
                adopted.push(volume.target);
            }
        }
        Ok(adopted)
    }

    /// Like [`Self::run`], for the volumes of the next version's service that no version has had.
    /// Those that are `taking_over` another must stay missing until its start.
    fn run_for(&self, service: &Service, taking_over: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
        let mut adopted = Vec::new();
        // An inner volume takes its files before the one around it.
        for (path, mount) in service.mounts.iter().rev() {
            let Some(folder) = mount.volume().map(image_parts::folder_of) else { continue };
            let Ok(Volume { name, target, .. }) = place_volume(self.image.root.as_path(), path)
            else {
                continue;
            };
            if taking_over.contains(&folder) || self.was_mounted(&name) || self.was_mounted(&target)
            {
                continue;
            }
            let mut entries = self.list(&target)?;
            entries.retain(|(name, _entry)| {
                adopted.iter().all(|inner| !target.join(name).starts_with(inner))
            });
            if entries.iter().any(|(_name, entry)| entry.is_written() && !entry.about.is_dir())
                && create_folder(&self.work, &folder, Some(self.time))? == Some(true)
            {
                self.copy(&entries, &target, &self.work.join(folder))?;
                adopted.push(target);
            }
        }
        Ok(adopted)
    }

    /// Whether the image that has stopped had a volume or another mount at a path, or around it.
    fn was_mounted(&self, path: &Path) -> bool {
        let own = self.image.folders.volumes.iter().map(|volume| &volume.name);
        let mounts = self.image.service.iter().flat_map(|service| &service.mounts);
        own.chain(mounts.map(|placed| &placed.target)).any(|old| path.starts_with(old))
    }

    /// Returns `false` if the program has written nothing there, or the state has other files.
    fn adopt(&self, volume: &Volume) -> io::Result<bool> {
        let entries = self.list(&volume.target)?;
        if !entries.iter().any(|(_name, entry)| entry.is_written()) {
            return Ok(false);
        }
        let name = self.own.join(&volume.name);
        let is_vacant = match create_folder(&self.work, &name, Some(self.time))? {
            Some(true) => true,
            Some(false) => {
                super::volumes::only_leads_inside(volume, &self.work.join(&self.own), &volume.name)?
            }
            None => false,
        };
        if is_vacant {
            self.copy(&entries, &volume.target, &self.work.join(name))?;
        }
        Ok(is_vacant)
    }

    /// Lists the folder at `target` with all below it, if the overlay has it. A folder precedes its
    /// entries. Volumes are left out, and so is what no state has.
    fn list(&self, target: &Path) -> io::Result<Vec<(PathBuf, Entry)>> {
        let mut top = Entry::root(&self.changes, &self.image.root)?;
        for name in target {
            match top.find(name)?.filter(|entry| entry.is_changed && entry.about.is_dir()) {
                Some(folder) => top = folder,
                None => return Ok(Vec::new()),
            }
        }
        let volumes = &self.image.folders.volumes;
        let mut entries = Vec::new();
        let mut pending = vec![(PathBuf::new(), top)];
        while let Some((path, entry)) = pending.pop() {
            for name in entry.names()? {
                let path = path.join(&name);
                let is_volume = volumes.iter().any(|volume| volume.target == target.join(&path))
                    || self.image.service.is_some() && self.was_mounted(&target.join(&path));
                let inner = entry.find(&name)?.filter(|inner| !is_volume && !inner.is_local());
                pending.extend(inner.map(|inner| (path, inner)));
            }
            entries.push((path, entry));
        }
        Ok(entries)
    }

    /// Copies these from `target` into a folder that holds at most the way to other volumes.
    fn copy(&self, entries: &[(PathBuf, Entry)], target: &Path, folder: &Path) -> io::Result<()> {
        let mut copies = BTreeMap::<u64, PathBuf>::new();
        let mut created = Vec::new();
        let mut seen = Vec::new();
        let table = Table::left_in(&self.home)?;
        table.iter().try_for_each(Table::outlast_births)?;
        for (name, entry) in entries {
            let to = folder.join(name);
            let kind = entry.about.file_type();
            let inode = entry.is_changed.then(|| entry.about.ino());
            if kind.is_dir() && short(&to)?.symlink_metadata().is_ok_and(|found| found.is_dir()) {
                // It leads to a volume.
            } else if kind.is_dir() {
                fs::create_dir(short(&to)?)?;
            } else if kind.is_char_device() || kind.is_block_device() {
                continue;
            } else if let Some(first) = inode.and_then(|inode| copies.get(&inode)) {
                fs::hard_link(short(first)?, short(&to)?)?;
                continue;
            } else if kind.is_fifo() {
                entries::make_pipe(&to)?;
            } else {
                entries::restore_permissions(&entry.path, 0o400);
                copy_entry_with(&entry.path, &to, Holes::Keep)?;
                copies.extend(inode.map(|inode| (inode, to.clone())));
            }
            let from = Path::new("/").iter().chain(target).chain(name).collect();
            seen.push(Copied { from, to: to.clone() });
            created.push((to, entry));
        }
        // A folder may be locked, and each new entry changes its time.
        created.iter().rev().try_for_each(|(copy, entry)| self.finish(copy, entry))?;
        let Some(table) = table else { return Ok(()) };
        entries::restore_folder_permissions(folder);
        self.image.claim_seen(&table, &self.changes, &seen)
    }

    /// The times in an overlay differ between members.
    fn finish(
        &self,
        copy: &Path,
        Entry { about: original, is_changed, .. }: &Entry,
    ) -> io::Result<()> {
        if !original.is_symlink() {
            fs::set_permissions(short(copy)?, original.permissions())?;
        }
        if *is_changed {
            entries::set_time(copy, self.time)
        } else {
            entries::set_exact_time(copy, (original.mtime(), 0))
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

/// An entry as the program saw it, or a device if it was deleted. Its path leads through no link.
struct Entry {
    path: PathBuf,
    about: Metadata,
    /// Whether it is in the overlay.
    is_changed: bool,
    /// The image's folder of the same name, unless this is no folder.
    original: Option<PathBuf>,
    /// Whether the program has deleted that, and created this.
    hides_original: bool,
}

impl Entry {
    fn root(changes: &Path, image: &Path) -> io::Result<Self> {
        Ok(Self {
            path: changes.to_owned(),
            about: changes.symlink_metadata()?,
            is_changed: true,
            original: Some(image.to_owned()),
            hides_original: false,
        })
    }

    /// Whether it shows that the program has written or deleted something. The sandbox creates
    /// folders too.
    fn is_written(&self) -> bool {
        self.is_changed && (!self.about.is_dir() || self.hides_original)
    }

    /// Whether it differs between members, and belongs to no state.
    fn is_local(&self) -> bool {
        self.about.file_type().is_socket()
            || self.path.ends_with(PYTHON_CACHE)
            || files::is_pid_file(&self.path, &self.about)
    }

    /// Returns the folders in the overlay and in the image that hold its entries.
    fn layers(&self) -> [Option<&Path>; 2] {
        let changes = (self.is_changed && self.about.is_dir()).then_some(&*self.path);
        changes.inspect(|folder| entries::restore_permissions(folder, 0o500));
        [changes, self.original.as_deref().filter(|_folder| !self.hides_original)]
    }

    fn names(&self) -> io::Result<BTreeSet<OsString>> {
        let [changed, original] = self.layers().map(names_in);
        Ok(&changed? | &original?)
    }

    fn find(&self, name: &OsStr) -> io::Result<Option<Self>> {
        let [changed, original] = self.layers().map(|folder| find_in(folder, name));
        let changed = changed?;
        let original = original?;
        let is_changed = changed.is_some();
        let Some((path, about)) = changed.or(original.clone()) else { return Ok(None) };
        let original = original.filter(|(_path, other)| other.is_dir() && about.is_dir());
        let is_merged = is_changed && original.is_some();
        if is_merged {
            entries::restore_permissions(&path, 0o500);
        }
        let hides_original = is_merged && is_opaque(&path);
        let original = original.map(|(folder, _about)| folder);
        Ok(Some(Self { path, about, is_changed, original, hides_original }))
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
