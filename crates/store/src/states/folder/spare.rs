//! Fills a program's folders with files that would otherwise be deleted.
//!
//! After a checkpoint, the previous state is nearly equal to the new one. So its files are moved
//! into the working folder, and only the blocks that differ are written. That needs no journal,
//! because no state is ever restored from a working folder.
//!
//! A folder `spare/` is in `data/versions/` or `data/program/`. Its file `entry` names the state
//! that its files were, and counts as 0 if it is missing.

use super::{Listing, Name, list_roots};
use crate::{
    files::{
        copy_entry_with,
        copying::{Holes, mirror},
    },
    states::stamps::{ContentIds, Stamp},
};
use quorate_system::{entries, files::short};
use quorate_version::{Behaviour, layout};
use rustix::fs::{SeekFrom, flistxattr, seek};
use std::{
    fs::{self, File, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The files of the spare folder. A program wrote it, so it was listed without following links.
#[derive(Default)]
pub(super) struct Spare {
    entries: Listing,
    ids: Option<ContentIds>,
    /// The user and the group that a new file would get.
    owner: (u32, u32),
}

impl Spare {
    /// The program's folders must be new.
    pub(super) fn of(home: &Path) -> io::Result<Self> {
        let work = layout::work(home).metadata()?;
        Ok(Self {
            entries: list_roots(&layout::spare(home), Behaviour::NEWEST).unwrap_or_default(),
            ids: Some(ContentIds::of(&layout::spare(home))),
            owner: (work.uid(), work.gid()),
        })
    }

    /// Copies a file or a link with this content id, apart from its mode. It uses the spare file
    /// `name` if it can.
    pub(super) fn copy(
        &self,
        name: &Name,
        (from, original): &(PathBuf, Metadata),
        id: Option<Stamp>,
        (to, holes): (&Path, Holes),
    ) -> io::Result<()> {
        let holes = holes.for_file(original);
        let found = if original.is_file() { self.entries.get(name) } else { None };
        let Some((path, metadata)) = found else { return copy_entry_with(from, to, holes) };
        let Some(ids) = &self.ids else { return copy_entry_with(from, to, holes) };
        let path = &short(path)?;
        let to = &short(to)?;
        if id.is_none() || ids.id_of_copy(metadata) != id || metadata.nlink() != 1 {
            let Some(file) = self.open_if_plain(path, metadata, holes) else {
                return copy_entry_with(from, to, holes);
            };
            if id.is_none() || ids.id(metadata) != id {
                mirror(&File::open(short(from)?)?, &file, holes)?;
            } else {
                // This frees blocks that the program has reserved beyond the end.
                file.set_len(metadata.len())?;
            }
        } else if metadata.modified()? == original.modified()? {
            return fs::rename(path, to);
        }
        fs::rename(path, to)?;
        entries::set_time(to, original.modified()?)
    }

    /// Opens a file, unless the program could tell it from a new copy by more than its bytes.
    fn open_if_plain(&self, path: &Path, metadata: &Metadata, holes: Holes) -> Option<File> {
        if !metadata.is_file()
            || metadata.nlink() != 1
            || (metadata.uid(), metadata.gid()) != self.owner
        {
            return None;
        }
        entries::restore_permissions(path, 0o600);
        let file = File::options().read(true).write(true).open(path).ok()?;
        let mut names = [0_u8; 32];
        let length = flistxattr(&file, &mut names[..]).ok()?;
        let has_attributes = !matches!(&names[..length], b"" | b"security.selinux\0");
        let has_holes =
            holes == Holes::Fill && seek(&file, SeekFrom::Hole(0)).ok()? < metadata.len();
        (!has_attributes && !has_holes).then_some(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_a_plain_file_is_reused_and_no_link_is_followed() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        for folder in ["spare/work", "spare/home", "work/folder", "outside"] {
            fs::create_dir_all(path(folder)).unwrap();
        }
        for file in ["outside/key", "outside/shared", "spare/work/plain", "new"] {
            fs::write(path(file), file).unwrap();
        }
        symlink(path("outside"), path("spare/work/folder")).unwrap();
        symlink(path("outside/key"), path("spare/work/link")).unwrap();
        fs::hard_link(path("outside/shared"), path("spare/work/hard")).unwrap();
        let spare = Spare::of(home.path()).unwrap();
        for name in ["work/plain", "work/folder/key", "work/link", "work/hard"] {
            spare
                .copy(
                    &name.into(),
                    &(path("new"), path("new").metadata().unwrap()),
                    None,
                    (&path(name), Holes::Fill),
                )
                .unwrap();
            assert_eq!(fs::read_to_string(path(name)).unwrap(), "new");
            let left = fs::read_to_string(path("spare").join(name));
            assert_eq!(
                left.ok().map(|text| text.starts_with("outside/")),
                (name != "work/plain").then_some(true)
            );
        }
    }
}
