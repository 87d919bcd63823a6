//! Describes where the bytes of a packed state lie in a kept folder, so that no copy is stored.
//!
//! ```text
//! HEAD  (OFFSET POSITION)*  PIECE*
//! ```
//!
//! Each row has a piece's offset in the packed state, and its position after the rows. So a part
//! is found without reading the whole layout.

use super::malformed;
use crate::states::retire::FolderLock;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_system::files::short;
use std::{
    ffi::OsStr,
    fs::File,
    io::{self, BufReader, Read, Seek as _, SeekFrom, Write},
    os::unix::{ffi::OsStrExt as _, fs::FileExt as _},
    path::{Component, Path, PathBuf},
};

const MAGIC: [u8; 22] = *b"quorate-state-layout/1";
const ROW_BYTES: u64 = 16;

/// Some bytes of a packed state, and then `length` bytes of a kept file, unless `file` is empty.
#[derive(BorshDeserialize, BorshSerialize, Default)]
pub(super) struct Piece {
    pub(super) bytes: Vec<u8>,
    pub(super) file: Vec<u8>,
    pub(super) length: u64,
}

#[derive(BorshDeserialize, BorshSerialize, Debug)]
struct Head {
    magic: [u8; MAGIC.len()],
    /// The name of the kept folder.
    folder: Vec<u8>,
    bytes: u64,
    pieces: u64,
}

/// Returns the contents of a layout's file.
pub(super) fn encode(folder: &Path, pieces: &[Piece]) -> io::Result<Vec<u8>> {
    let mut rows = Vec::new();
    let mut encoded = Vec::new();
    let mut bytes = 0_u64;
    for piece in pieces {
        (bytes, encoded.len() as u64).serialize(&mut rows)?;
        piece.serialize(&mut encoded)?;
        bytes += piece.bytes.len() as u64 + piece.length;
    }
    let folder = folder.file_name().unwrap_or_default().as_bytes().to_vec();
    let head = Head { magic: MAGIC, folder, bytes, pieces: pieces.len() as u64 };
    Ok([borsh::to_vec(&head)?, rows, encoded].concat())
}

fn join_inside(folder: &Path, name: &[u8]) -> io::Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(name));
    if path.components().any(|part| !matches!(part, Component::Normal(_))) {
        return Err(malformed("a path leads out of the folder"));
    }
    Ok(folder.join(path))
}

/// The open file of a layout.
#[derive(Debug)]
pub(crate) struct Layout {
    file: File,
    head: Head,
    pub(crate) folder: PathBuf,
}

impl Layout {
    /// Opens the layout of a folder in this store.
    pub(crate) fn open(path: &Path, store: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut start = Vec::new();
        (&file).take(256).read_to_end(&mut start)?;
        let rows_max = file.metadata()?.len() / ROW_BYTES;
        match Head::deserialize(&mut &start[..]) {
            Ok(head) if head.magic == MAGIC && head.pieces <= rows_max => {
                Ok(Self { folder: join_inside(store, &head.folder)?, file, head })
            }
            _ => Err(malformed("the file is not the index of a state")),
        }
    }

    /// Returns the length of the packed state.
    pub(crate) fn bytes(&self) -> u64 {
        self.head.bytes
    }

    /// Returns the offset and the position in the file of the piece that holds the byte `from`.
    fn find(&self, from: u64) -> io::Result<(u64, u64)> {
        let rows = borsh::object_length(&self.head)? as u64;
        let mut low = 0;
        let mut high = self.head.pieces;
        let mut found = (0, 0);
        while low < high {
            let middle = low.midpoint(high);
            let mut bytes = [0; ROW_BYTES as usize];
            self.file.read_exact_at(&mut bytes, rows + middle * ROW_BYTES)?;
            let row: (u64, u64) = borsh::from_slice(&bytes)?;
            if row.0 <= from {
                low = middle + 1;
                found = row;
            } else {
                high = middle;
            }
        }
        Ok((found.0, found.1.saturating_add(rows + self.head.pieces * ROW_BYTES)))
    }

    fn copy(&self, mut from: u64, end: u64, out: &mut impl Write) -> io::Result<()> {
        let (mut offset, position) = self.find(from)?;
        let mut pieces = BufReader::new(&self.file);
        pieces.seek(SeekFrom::Start(position))?;
        while from < end {
            let Piece { bytes, file, length } = Piece::deserialize_reader(&mut pieces)?;
            let mut inline = io::Cursor::new(&bytes);
            inline.set_position(from - offset);
            from += io::copy(&mut inline.take(end - from), out)?;
            let file_offset = offset.saturating_add(bytes.len() as u64);
            offset = file_offset.saturating_add(length);
            if from < end.min(offset) {
                let file = File::open(short(&join_inside(&self.folder, &file)?)?)?;
                copy_exactly(&file, from - file_offset, end.min(offset) - from, out)?;
                from = end.min(offset);
            }
        }
        Ok(())
    }
}

pub(super) fn copy_exactly(
    mut file: &File,
    from: u64,
    length: u64,
    out: &mut impl Write,
) -> io::Result<()> {
    file.seek(SeekFrom::Start(from))?;
    let mut part = BufReader::with_capacity(length.clamp(1, 256 << 10) as usize, file.take(length));
    if io::copy(&mut part, out)? != length {
        return Err(io::Error::other("a file changed while it was read"));
    }
    Ok(())
}

/// The bytes of a packed state. They stay readable, even if its replica removes it.
#[derive(Debug)]
pub(crate) enum StateBytes {
    Packed(File),
    Kept { layout: Layout, _lock: FolderLock },
}

impl StateBytes {
    pub(crate) fn kept(layout: Layout) -> io::Result<Self> {
        let lock = FolderLock::shared(&layout.folder).map_err(|error| {
            let folder = layout.folder.display();
            io::Error::new(error.kind(), format!("the index needs the folder {folder}: {error}"))
        })?;
        Ok(Self::Kept { _lock: lock, layout })
    }

    pub(crate) fn length(&self) -> io::Result<u64> {
        match self {
            Self::Packed(file) => Ok(file.metadata()?.len()),
            Self::Kept { layout, .. } => Ok(layout.bytes()),
        }
    }

    /// Writes up to `bytes_max` bytes from the offset `from` on.
    pub(crate) fn copy(&self, from: u64, bytes_max: u64, out: &mut impl Write) -> io::Result<()> {
        let end = from.saturating_add(bytes_max).min(self.length()?);
        match self {
            _ if from >= end => Ok(()),
            Self::Packed(file) => copy_exactly(file, from, end - from, out),
            Self::Kept { layout, .. } => layout.copy(from, end, out),
        }
    }

    /// Writes all bytes into a file, which is not durable yet.
    pub(crate) fn save(&self, path: &Path) -> io::Result<File> {
        let mut file = File::create(path)?;
        self.copy(0, u64::MAX, &mut file).and(Ok(file))
    }

    pub(crate) fn reader(&self) -> impl Read {
        BufReader::with_capacity(1 << 20, Reader { state: self, offset: 0 })
    }
}

struct Reader<'a> {
    state: &'a StateBytes,
    offset: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, mut buffer: &mut [u8]) -> io::Result<usize> {
        let room = buffer.len();
        self.state.copy(self.offset, room as u64, &mut buffer)?;
        self.offset += (room - buffer.len()) as u64;
        Ok(room - buffer.len())
    }
}
