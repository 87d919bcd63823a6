//! Copies a file's bytes, with or without its holes.
//!
//! A sparse file can be far longer than its disk. From edition 3 on, copies keep its holes, and the
//! tracer hides them. An older program can see them, so they are filled wherever that fits.

use quorate_system::room::Room;
use quorate_version::Behaviour;
use rustix::{
    fs::{FallocateFlags, SeekFrom, fallocate, ioctl_ficlone, seek},
    io::Errno,
};
use std::{
    fs::{self, File, Metadata},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
};

const BLOCK_BYTES: usize = 4 << 10;
const CHUNK_BYTES: u64 = 256 << 10;

/// A replica has a working folder, and keeps two states.
const COPIES: u64 = 3;

/// What a copy does with holes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Holes {
    Keep,
    Fill,
}

impl Holes {
    /// Decides for a program, and for holes of this size that would be filled at `to`.
    pub(crate) fn decide(behaviour: Behaviour, bytes: u64, to: &Path) -> Self {
        if behaviour.hides_holes || bytes > 0 && bytes > Room::of(to).bytes / COPIES {
            Self::Keep
        } else {
            Self::Fill
        }
    }

    /// Narrows this to one file. A copy of a file without holes gets none.
    pub(crate) fn for_file(self, original: &Metadata) -> Self {
        if hole_bytes(original) > 0 { self } else { Self::Fill }
    }
}

/// Returns about how much of a file takes no space.
pub(crate) fn hole_bytes(file: &Metadata) -> u64 {
    if file.is_file() { file.len().saturating_sub(file.blocks().saturating_mul(512)) } else { 0 }
}

/// Creates a copy with the bytes and the mode of a file.
pub(crate) fn copy_file(
    (from, original): (&Path, &Metadata),
    to: &Path,
    holes: Holes,
) -> io::Result<()> {
    if holes.for_file(original) == Holes::Fill {
        return fs::copy(from, to).map(drop);
    }
    let copy = File::options().read(true).write(true).create(true).truncate(true).open(to)?;
    mirror(&File::open(from)?, &copy, holes)?;
    copy.set_permissions(original.permissions())
}

/// Fills an empty file from a stream, and leaves holes for blocks of zeros. Returns its length.
pub(crate) fn write_sparsely(mut from: impl Read, to: &File) -> io::Result<u64> {
    let mut chunk = Vec::new();
    let mut length = 0;
    while from.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
        let has_data =
            chunk.chunks(BLOCK_BYTES).map(|block| block != &[0; BLOCK_BYTES][..block.len()]);
        write_blocks(to, &chunk, length, &Vec::from_iter(has_data))?;
        length += chunk.len() as u64;
        chunk.clear();
    }
    to.set_len(length).and(Ok(length))
}

/// Gives `to` the bytes of `from`: by a clone, or else by writing the blocks that differ. Returns
/// the number of bytes that it wrote.
pub(crate) fn mirror(from: &File, to: &File, holes: Holes) -> io::Result<usize> {
    let length = from.metadata()?.len();
    let common = length.min(to.metadata()?.len());
    to.set_len(common)?;
    if ioctl_ficlone(to, from).is_ok() {
        return Ok(0);
    }
    if holes == Holes::Fill {
        // New blocks are written even if they are zero, because holes would show in `st_blocks`.
        return patch(from, to, 0..length, common);
    }
    to.set_len(length)?;
    let mut at = 0;
    let mut written = 0;
    while at < length {
        let data = match seek(from, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => length,
            found => found?,
        };
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if at < data.min(common) && fallocate(to, punch, at, data - at).is_err() {
            written += patch(from, to, at..data.min(common), length)?;
        }
        at = if data < length { seek(from, SeekFrom::Hole(data))? } else { length };
        written += patch(from, to, data..at, length)?;
    }
    Ok(written)
}

/// Writes the blocks of a range that differ, or lie beyond the `old_length` of `to`.
fn patch(from: &File, to: &File, range: Range<u64>, old_length: u64) -> io::Result<usize> {
    let chunk = |end: u64, at| CHUNK_BYTES.min(end.saturating_sub(at)) as usize;
    let old_end = range.end.min(old_length);
    let mut new = vec![0; chunk(range.end, range.start)];
    let mut old = vec![0; chunk(old_end, range.start)];
    let mut written = 0;
    for at in range.clone().step_by(CHUNK_BYTES as usize) {
        let new = &mut new[..chunk(range.end, at)];
        let old = &mut old[..chunk(old_end, at)];
        from.read_exact_at(new, at)?;
        to.read_exact_at(old, at)?;
        let mut old_blocks = old.chunks(BLOCK_BYTES);
        let differ = new.chunks(BLOCK_BYTES).map(|block| old_blocks.next() != Some(block));
        written += write_blocks(to, new, at, &Vec::from_iter(differ))?;
    }
    Ok(written)
}

/// Writes the chosen blocks of a chunk that begins at the offset `at`.
fn write_blocks(to: &File, chunk: &[u8], at: u64, chosen: &[bool]) -> io::Result<usize> {
    let mut start = 0;
    let mut written = 0;
    for run in chosen.chunk_by(bool::eq) {
        let end = chunk.len().min(start + run.len() * BLOCK_BYTES);
        if run[0] {
            to.write_all_at(&chunk[start..end], at + start as u64)?;
            written += end - start;
        }
        start = end;
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    fn sparse_file(length: usize, places: &[usize]) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(length as u64).unwrap();
        for at in places {
            file.as_file().write_all_at(&[*at as u8 | 1], (at % length) as u64).unwrap();
        }
        file
    }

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
                let written = mirror(from.as_file(), to.as_file(), Holes::Fill).unwrap();
                prop_assert!(fs::read(&to).unwrap() == bytes);
                let changed = (changes.len() + 1) * BLOCK_BYTES;
                prop_assert!(written <= new.saturating_sub(old) + changed);
                prop_assert_eq!(seek(&to, SeekFrom::Hole(0)), Ok(new as u64));
            }

            #[test]
            fn a_mirror_or_a_stream_keeps_the_holes_and_none_of_the_old_bytes(
                lengths in [1..3_000_000_usize, 1..3_000_000_usize],
                places in [vec(any::<usize>(), 0..5), vec(any::<usize>(), 0..50)],
            ) {
                let [from, mirrored] = [0, 1].map(|one| sparse_file(lengths[one], &places[one]));
                let bytes = fs::read(&from).unwrap();
    let streamed = sparse_file(0, &[]);
                mirror(from.as_file(), mirrored.as_file(), Holes::Keep).unwrap();
                write_sparsely(&bytes[..], streamed.as_file()).unwrap();
                for copy in [mirrored, streamed] {
                    prop_assert!(fs::read(&copy).unwrap() == bytes);
                    prop_assert!(copy.as_file().metadata().unwrap().blocks() * 512 < 128 << 10);
                }
            }
        }

    #[test]
    fn an_older_program_gets_holes_only_if_their_filling_cannot_fit() {
        let decide = |edition, bytes| {
            Holes::decide(Behaviour::of_edition(edition), bytes, &std::env::temp_dir())
        };
        assert_eq!(
            [decide(2, 1), decide(2, u64::MAX), decide(3, 1)],
            [Holes::Fill, Holes::Keep, Holes::Keep]
        );
    }
}
