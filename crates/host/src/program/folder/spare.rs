//! Fills a program's folders with files that would otherwise be deleted.
//!
//! After a checkpoint, the previous state is nearly equal to the new one. So its files are moved
//! into the working folder, and only the blocks that differ are written. That needs no journal,
//! because no state is ever restored from a working folder.

use super::{Listing, Name, list_roots};
use crate::program::{
    files,
    stamps::{ContentIds, Stamp},
    versions::copy_entry,
};
use rustix::fs::{SeekFrom, flistxattr, ioctl_ficlone, seek};
use std::{
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

const BLOCK_BYTES: usize = 4 << 10;
const CHUNK_BYTES: u64 = 256 << 10;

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
        let work = files::work(home).metadata()?;
        Ok(Self {
            entries: list_roots(&files::spare(home)).unwrap_or_default(),
            ids: Some(ContentIds::of(&files::spare(home))),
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
        to: &Path,
    ) -> io::Result<()> {
        let found = if original.is_file() { self.entries.get(name) } else { None };
        let (Some((path, metadata)), Some(ids)) = (found, &self.ids) else {
            return copy_entry(from, to);
        };
        if id.is_none() || ids.id_of_copy(metadata) != id || metadata.nlink() != 1 {
            let Some(file) = self.open_if_plain(path, metadata) else {
                return copy_entry(from, to);
            };
            if id.is_none() || ids.id(metadata) != id {
                mirror(&File::open(from)?, &file)?;
            } else {
                // This frees blocks that the program has reserved beyond the end.
                file.set_len(metadata.len())?;
            }
        } else if metadata.modified()? == original.modified()? {
            return fs::rename(path, to);
        }
        fs::rename(path, to)?;
        files::set_time(to, original.modified()?)
    }

    /// Opens a file, unless the program could tell it from a new copy by more than its bytes.
    fn open_if_plain(&self, path: &Path, metadata: &Metadata) -> Option<File> {
        if !metadata.is_file()
            || metadata.nlink() != 1
            || (metadata.uid(), metadata.gid()) != self.owner
        {
            return None;
        }
        files::restore_permissions(path, 0o600);
        let (file, mut names) =
            (File::options().read(true).write(true).open(path).ok()?, [0_u8; 32]);
        let length = flistxattr(&file, &mut names[..]).ok()?;
        let has_attributes = !matches!(&names[..length], b"" | b"security.selinux\0");
        let has_holes = seek(&file, SeekFrom::Hole(0)).ok()? < metadata.len();
        (!has_attributes && !has_holes).then_some(file)
    }
}

/// Gives `to` the bytes of `from`: by a clone, or else by writing the blocks that differ. Returns
/// the number of bytes that it wrote.
fn mirror(from: &File, to: &File) -> io::Result<usize> {
    let length = from.metadata()?.len();
    // New blocks are written even if they are zero, because holes would show in `st_blocks`.
    let common = length.min(to.metadata()?.len());
    to.set_len(common)?;
    if ioctl_ficlone(to, from).is_ok() {
        return Ok(0);
    }
    let chunk = |end: u64, at| CHUNK_BYTES.min(end.saturating_sub(at)) as usize;
    let (mut new, mut old, mut written) = (vec![0; chunk(length, 0)], vec![0; chunk(common, 0)], 0);
    for at in (0..length).step_by(CHUNK_BYTES as usize) {
        let (new, old) = (&mut new[..chunk(length, at)], &mut old[..chunk(common, at)]);
        from.read_exact_at(new, at)?;
        to.read_exact_at(old, at)?;
        let (mut old_blocks, mut start) = (old.chunks(BLOCK_BYTES), 0);
        let differ: Vec<_> =
            new.chunks(BLOCK_BYTES).map(|block| old_blocks.next() != Some(block)).collect();
        for run in differ.chunk_by(bool::eq) {
            let end = new.len().min(start + run.len() * BLOCK_BYTES);
            if run[0] {
                to.write_all_at(&new[start..end], at + start as u64)?;
                written += end - start;
            }
            start = end;
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
    use std::os::unix::fs::symlink;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: RngSeed::Fixed(7),
            ..Default::default()
        })]

        #[test]
        fn a_mirror_is_equal_and_costs_only_the_blocks_that_changed(
            old in 0..700_000_usize,
            new in 1..700_000_usize,
            changes in vec(any::<usize>(), 0..5),
        ) {
            let mut bytes = vec![0; new];
            changes.iter().for_each(|at| bytes[at % new] = 1);
            let [from, to] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
            fs::write(&from, &bytes).and(fs::write(&to, vec![0; old])).unwrap();
            let written = mirror(from.as_file(), to.as_file()).unwrap();
            prop_assert!(fs::read(&to).unwrap() == bytes);
            prop_assert!(written <= new.saturating_sub(old) + (changes.len() + 1) * BLOCK_BYTES);
            prop_assert_eq!(seek(&to, SeekFrom::Hole(0)), Ok(new as u64));
        }
    }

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
                    &path(name),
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
