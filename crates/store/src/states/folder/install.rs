//! Recreates a program's folders from an index, and adds the files of the version that starts.

use super::{
    FolderIndex, IndexEntry, Kind, Listing, Name, TIMES_FILE, list, list_roots, name_of, path_of,
    shipped_mode, spare::Spare,
};
use crate::{
    files::{
        copy_all, copy_entry,
        copying::{Holes, hole_bytes},
        local::{is_local_name, may_be_local},
    },
    states::stamps::{ContentIds, HashCache, Stamp},
};
use quorate_replica::checkpoints::FileTime;
use quorate_system::{entries, files::short};
use quorate_version::{
    Behaviour,
    layout::{self, ROOTS},
};
use rustix::fs::{CWD, Mode, mkfifoat};
use std::{
    collections::BTreeMap,
    fs::{self, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

/// What an entry gets once all entries exist.
struct Attributes {
    is_folder: bool,
    mode: u32,
    /// `None` means the time of the switch.
    time: Option<FileTime>,
    content: Option<Stamp>,
}

impl Attributes {
    /// Changes an entry, unless it has these attributes. Returns what it has afterwards.
    fn apply(
        &self,
        path: &Path,
        switch_time: Option<SystemTime>,
        behaviour: Behaviour,
    ) -> io::Result<Metadata> {
        let path = &short(path)?;
        let found = path.symlink_metadata()?;
        let times = [(found.mtime(), found.mtime_nsec()), (found.atime(), found.atime_nsec())];
        let has_mode = found.is_symlink() || found.mode() & 0o7777 == self.mode;
        match (self.time, switch_time) {
            _ if behaviour.keeps_real_time(path) => entries::set_exact_time(path, times[0])?,
            (Some(time), _) if has_mode && times == [time.parts(); 2] => return Ok(found),
            (Some(time), _) => entries::set_exact_time(path, time.parts())?,
            (None, Some(time)) => entries::set_time(path, time)?,
            (None, None) => {}
        }
        if !has_mode {
            fs::set_permissions(path, Permissions::from_mode(self.mode))?;
        }
        path.symlink_metadata()
    }

    fn of_shipped(metadata: &Metadata) -> Self {
        Self {
            is_folder: metadata.is_dir(),
            mode: shipped_mode(metadata),
            time: None,
            content: None,
        }
    }
}

/// The files from which a state is restored.
struct Sources {
    kept: Listing,
    shipped: Listing,
    ids: ContentIds,
    hashes: HashCache,
}

/// The folders that are being filled.
struct Installation<'a> {
    home: &'a Path,
    /// The behaviour of the version that starts.
    behaviour: Behaviour,
    holes: Holes,
    spare: Spare,
    created: BTreeMap<Name, Attributes>,
}

impl Installation<'_> {
    /// Creates an entry of the index, unless the new version has dropped it.
    fn restore(
        &mut self,
        (name, entry): (&Name, &IndexEntry),
        time: FileTime,
        Sources { kept, shipped, ids, hashes }: &mut Sources,
    ) -> io::Result<()> {
        let long = self.home.join(path_of(name));
        let to = short(&long)?;
        let is_folder = matches!(entry.kind, Kind::Folder { .. });
        let mut attributes =
            Attributes { is_folder, mode: entry.mode, time: Some(time), content: None };
        match (&entry.kind, shipped.get(name).filter(|it| !it.1.is_dir())) {
            (Kind::Folder { .. }, _) => fs::create_dir_all(to)?,
            (Kind::Written, _) => {
                let missing = || {
                    io::Error::other(format!("the kept state lacks {}", path_of(name).display()))
                };
                let file = kept.get(name).ok_or_else(missing)?;
                attributes.content = ids.id(&file.1);
                self.spare.copy(name, file, attributes.content, (&to, self.holes))?;
            }
            (Kind::HardLink(first), _) => {
                fs::hard_link(short(&self.home.join(path_of(first)))?, to)?
            }
            (Kind::Fifo, _) => mkfifoat(CWD, &*to, Mode::RWXU)?,
            (Kind::Shipped(hash, mode), Some(file @ (from, metadata))) => {
                attributes.content = ids.id(metadata);
                self.spare.copy(name, file, attributes.content, (&to, self.holes))?;
                if entry.mode == *mode {
                    attributes.mode = shipped_mode(metadata);
                }
                if hashes.shipped(from, metadata)? != *hash {
                    attributes.time = None;
                }
            }
            (Kind::Shipped(..), None) => {
                self.touch_parent(name);
                return Ok(());
            }
        }
        self.created.insert(name.clone(), attributes);
        Ok(())
    }

    fn parent(&mut self, name: &[u8]) -> Option<&mut Attributes> {
        self.created.get_mut(name_of(path_of(name).parent()?)).filter(|it| it.is_folder)
    }

    fn touch_parent(&mut self, name: &[u8]) {
        self.parent(name).into_iter().for_each(|parent| parent.time = None);
    }

    /// Returns the path for a new entry, unless it is taken, or its folder is gone or has become a
    /// link.
    fn vacancy(&mut self, name: &[u8]) -> Option<PathBuf> {
        let to = self.home.join(path_of(name));
        self.parent(name)?;
        short(&to).and_then(|to| to.symlink_metadata()).is_err().then_some(to)
    }

    /// Adds an entry that is local to this replica, if there is a vacancy for it.
    fn add_local(&mut self, name: &Name, from: &Path, metadata: &Metadata) -> io::Result<()> {
        let Some(to) = self.vacancy(name) else { return Ok(()) };
        if metadata.is_dir() { copy_all(from, &to) } else { copy_entry(from, &to) }
    }

    /// Adds an entry of the version, if there is a vacancy for it.
    fn add(&mut self, name: &Name, from: &Path, metadata: &Metadata) -> io::Result<()> {
        if is_local_name(path_of(name), self.behaviour) {
            return self.add_local(name, from, metadata);
        }
        let Some(to) = self.vacancy(name) else { return Ok(()) };
        self.touch_parent(name);
        self.created.insert(name.clone(), Attributes::of_shipped(metadata));
        if metadata.is_dir() { fs::create_dir(to) } else { copy_entry(from, &to) }
    }

    /// Sets modes and times, and then records the stamps. A folder comes after its entries, because
    /// its mode may lock it.
    fn finish(self, switch_time: Option<SystemTime>) -> io::Result<()> {
        let mut ids = ContentIds::new(self.home);
        for (name, attributes) in self.created.iter().rev() {
            let metadata =
                attributes.apply(&self.home.join(path_of(name)), switch_time, self.behaviour)?;
            if let Some(id) = attributes.content {
                ids.insert(&metadata, id);
            }
        }
        ids.write(&layout::stamps(self.home));
        Ok(())
    }
}

impl FolderIndex {
    /// Fills a program's empty folders. Whatever the version `new_files` changes gets `time`.
    pub(crate) fn install(
        &self,
        kept: &Path,
        (new_files, behaviour): (&Path, Behaviour),
        home: &Path,
        time: Option<SystemTime>,
    ) -> io::Result<()> {
        let times = fs::read(kept.join(TIMES_FILE))?;
        let shipped = list(new_files, ROOTS[0], behaviour)?;
        if times.len() != self.entries.len() * FileTime::BYTES {
            return Err(io::Error::other("the times of the kept files do not match their index"));
        }
        // The index decides which of these belong to the state, by the rules of its writer.
        let listed = list_roots(kept, Behaviour::NEWEST)?;
        let sparse = listed.values().map(|(_, file)| hole_bytes(file)).fold(0, u64::saturating_add);
        let holes = Holes::decide(behaviour, sparse, home);
        let spare = Spare::of(home)?;
        let mut installation =
            Installation { home, behaviour, holes, spare, created: BTreeMap::new() };
        let mut sources = Sources {
            kept: listed,
            shipped,
            ids: ContentIds::of(kept),
            hashes: HashCache::of_shipped(home),
        };
        for (entry, time) in self.entries.iter().zip(times.as_chunks().0) {
            installation.restore(entry, FileTime(*time), &mut sources)?;
        }
        let Sources { kept, shipped, hashes, .. } = sources;
        hashes.save();
        for (name, entry) in self.entries.iter().rev() {
            let is_dropped = entry.kind == Kind::Folder { is_shipped: true }
                && !shipped.get(name).is_some_and(|it| it.1.is_dir());
            // A folder stays if the program has files in it.
            if is_dropped && fs::remove_dir(home.join(path_of(name))).is_ok() {
                installation.created.remove(name);
                installation.touch_parent(name);
            }
        }
        for (name, (from, metadata)) in kept {
            if may_be_local(path_of(&name)) && !self.entries.contains_key(&name) {
                installation.add_local(&name, &from, &metadata)?;
            }
        }
        for (name, (from, metadata)) in
            shipped.into_iter().filter(|(name, _)| !self.deleted.contains(name))
        {
            installation.add(&name, &from, &metadata)?;
        }
        installation.finish(time)
    }
}

/// Makes folders that were filled without an index equal at all replicas: every entry gets the
/// usual mode and this time. It also adds the empty folders of the version `new_files`.
pub(crate) fn normalise(
    home: &Path,
    new_files: Option<&Path>,
    time: Option<SystemTime>,
    behaviour: Behaviour,
) -> io::Result<()> {
    let found = list_roots(home, behaviour)?.into_iter();
    let created = found.map(|(name, it)| (name, Attributes::of_shipped(&it.1))).collect();
    let mut installation =
        Installation { home, behaviour, holes: Holes::Fill, spare: Spare::default(), created };
    let shipped =
        new_files.map(|files| list(files, ROOTS[0], behaviour)).transpose()?.unwrap_or_default();
    for (name, (from, metadata)) in shipped {
        installation.add(&name, &from, &metadata)?;
    }
    installation.finish(time)
}
