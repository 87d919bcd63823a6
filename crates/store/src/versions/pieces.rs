//! Reads and stores the pieces in which a version travels between replicas
//! ([`quorate_replica::checkpoints::versions`]).
//!
//! Roots, variables and scripts travel as they are stored, and the version's folder as one stream
//! (`folder`). Equal versions give the same bytes at all members.

mod folder;
#[cfg(test)]
mod tests;

use super::{FIRST_FILE, ProgramVersions, READY_FILE, inputs::Input};
use crate::files::sync_all;
use quorate_replica::checkpoints::{
    PART_BYTES,
    versions::{self, NoOffer, Offer, Piece, PieceName},
};
use quorate_system::{
    entries::remove_written,
    files::{make_folder, rename, short, write},
};
use quorate_types::{Digest, Sha256, Wire as _};
use quorate_version::{FilesError, Readiness};
use std::{
    fs::{self, File},
    io::{self, BufReader, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// Some bytes of a piece.
#[derive(Debug)]
enum Segment {
    Inline(Vec<u8>),
    /// A whole file, of this length.
    File(PathBuf, u64),
}

impl Segment {
    fn of_file(path: &Path) -> io::Result<Self> {
        Ok(Self::File(path.to_owned(), short(path)?.metadata()?.len()))
    }

    fn length(&self) -> u64 {
        match self {
            Self::Inline(bytes) => bytes.len() as u64,
            Self::File(_path, length) => *length,
        }
    }

    fn read_at(&self, part: &mut [u8], from: u64) -> io::Result<()> {
        match self {
            Self::Inline(bytes) => part.copy_from_slice(&bytes[from as usize..][..part.len()]),
            Self::File(path, _length) => File::open(short(path)?)?.read_exact_at(part, from)?,
        }
        Ok(())
    }
}

/// A stored piece that was hashed. It holds none of the files' bytes.
#[derive(Debug)]
pub struct OpenPiece {
    /// Each has its offset in the piece.
    segments: Vec<(u64, Segment)>,
    /// The piece's SHA-256.
    pub hash: Digest,
    /// The piece's length.
    pub bytes: u64,
}

impl OpenPiece {
    fn hash_all(segments: Vec<Segment>) -> io::Result<Self> {
        let mut piece = Self { segments: Vec::new(), hash: Digest::ZERO, bytes: 0 };
        for segment in segments {
            let offset = piece.bytes;
            piece.bytes += segment.length();
            piece.segments.push((offset, segment));
        }
        let mut hash = Sha256::default();
        for from in (0..piece.bytes).step_by(PART_BYTES as usize) {
            hash.update(&piece.read_part(from)?);
        }
        Ok(Self { hash: hash.finish(), ..piece })
    }

    /// Reads the part at an offset. It is empty after the piece's end.
    pub fn read_part(&self, from: u64) -> io::Result<Vec<u8>> {
        let end = from.saturating_add(PART_BYTES).min(self.bytes);
        let mut part = vec![0; end.saturating_sub(from) as usize];
        let has_ended = |(offset, segment): &(u64, Segment)| offset + segment.length() <= from;
        let later = &self.segments[self.segments.partition_point(has_ended)..];
        for (offset, segment) in later.iter().take_while(|(offset, _segment)| *offset < end) {
            let first = from.max(*offset);
            let last = end.min(offset + segment.length());
            let room = &mut part[(first - from) as usize..(last - from) as usize];
            segment.read_at(room, first - offset)?;
        }
        Ok(part)
    }
}

/// A piece that is being fetched. Dropping it removes its files.
pub struct IncomingPiece {
    scratch: PathBuf,
    file: File,
    hash: Sha256,
}

impl IncomingPiece {
    fn path(&self) -> PathBuf {
        self.scratch.join("piece")
    }

    /// Appends a part.
    pub fn append(&mut self, part: &[u8]) -> Result<(), FilesError> {
        self.hash.update(part);
        self.file.write_all(part).map_err(FilesError::at(&self.path()))
    }
}

impl Drop for IncomingPiece {
    fn drop(&mut self) {
        // The next start removes a leftover.
        let _ = remove_written(&self.scratch);
    }
}

impl ProgramVersions {
    /// Returns the piece that a version lacks next, or `None` if it is complete.
    pub fn missing_piece(&self, version: &Digest) -> Option<PieceName> {
        let piece = if self.contains(version) {
            let (_option, hash) = *self.missing_inputs(version).first()?;
            Piece::Input(hash)
        } else {
            Piece::Folder
        };
        Some(PieceName { version: *version, piece })
    }

    /// Reads and hashes a piece. The caller must know that its version is in use.
    pub fn open_piece(&self, name: &PieceName) -> Result<OpenPiece, NoOffer> {
        let segments = match name.piece {
            Piece::Folder => {
                folder::list(&self.folder(&name.version)).unwrap_or(Err(NoOffer::Lacks))?
            }
            Piece::Input(hash) => {
                let input = self.input_of(&name.version, &hash).ok_or(NoOffer::Lacks)?;
                vec![Segment::of_file(&self.input_path(input)).or(Err(NoOffer::Lacks))?]
            }
        };
        OpenPiece::hash_all(segments).or(Err(NoOffer::Lacks))
    }

    /// Returns the settings with which this replica starts a version, or any that has none.
    pub fn offered_readiness(
        &self,
        version: Option<&Digest>,
        own: &Readiness,
    ) -> versions::Readiness {
        let Readiness { output, wait } = match version {
            Some(version) => self.readiness(version, own),
            None => self.default_readiness(own),
        };
        versions::Readiness { output, wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX) }
    }

    /// Whether the peers have named the first version and their default readiness.
    pub fn has_defaults_of_peers(&self) -> bool {
        self.path().join(READY_FILE).exists()
    }

    /// Stores both.
    pub fn adopt_defaults(
        &self,
        first: &Digest,
        readiness: &versions::Readiness,
    ) -> Result<(), FilesError> {
        self.name_first(first)?;
        let path = self.path().join(READY_FILE);
        let text = serde_json::json!([readiness.output, readiness.wait_ms]).to_string();
        write(&path, text).map_err(FilesError::at(&path))
    }

    /// Creates the file for a piece.
    pub fn begin_piece(&self) -> Result<IncomingPiece, FilesError> {
        let create = || {
            let scratch = self.store.unfinished_folder()?;
            make_folder(&scratch)?;
            let file = File::create_new(scratch.join("piece"))?;
            Ok(IncomingPiece { scratch, file, hash: Sha256::default() })
        };
        create().map_err(FilesError::at(self.path()))
    }

    /// Stores a fetched piece. Returns `false` if it is not the file that was offered. A version
    /// waits at least as long as this replica's `own` settings say.
    pub fn adopt_piece(
        &self,
        mut incoming: IncomingPiece,
        name: &PieceName,
        offer: &Offer,
        own: &Readiness,
    ) -> Result<bool, FilesError> {
        let path = incoming.path();
        if std::mem::take(&mut incoming.hash).finish() != offer.hash {
            return Ok(false);
        }
        match name.piece {
            Piece::Folder => {
                let versions::Readiness { output, wait_ms } = &offer.readiness;
                let wait_ms = (u128::from(*wait_ms) > own.wait.as_millis()).then_some(*wait_ms);
                let ready = serde_json::json!([output, wait_ms]).to_string();
                let ready = (output.is_some() || wait_ms.is_some()).then_some(ready);
                let adopted = self.adopt_folder(&path, &name.version, ready);
                adopted.map_err(FilesError::at(&self.folder(&name.version)))?;
            }
            Piece::Input(hash) => self.adopt_input(&path, &name.version, &hash)?,
        }
        Ok(true)
    }

    /// The folder gets its name last, because the instance may start from it at once.
    fn adopt_folder(&self, path: &Path, version: &Digest, ready: Option<String>) -> io::Result<()> {
        let unpacked = path.with_file_name("version");
        folder::unpack(&mut BufReader::new(File::open(path)?), &unpacked)?;
        fs::remove_file(path)?;
        folder::check(&unpacked, version, &self.folder(version))?;
        if let Some(ready) = ready {
            fs::write(unpacked.join(READY_FILE), ready)?;
        }
        sync_all(&unpacked)?;
        self.commit(&unpacked, version).map(drop)
    }

    fn adopt_input(&self, path: &Path, version: &Digest, hash: &Digest) -> Result<(), FilesError> {
        match self.input_of(version, hash) {
            Some(input @ Input::Root { id, .. }) => {
                self.store.create_once(&self.input_path(input), |new| {
                    quorate_image::root::check_stored(id, path)
                        .and_then(|()| rename(path, new))
                        .map_err(FilesError::at(path))
                })
            }
            Some(input) => self.add_input(input, path),
            None => Err(FilesError::at(path)(io::Error::other("its version is gone"))),
        }
    }

    /// Stores the name of the first version, unless the store has one.
    pub fn name_first(&self, version: &Digest) -> Result<(), FilesError> {
        if self.stored_first().is_some() {
            return Ok(());
        }
        let path = self.path().join(FIRST_FILE);
        let written = make_folder(self.path()).and_then(|()| write(&path, version.to_wire()));
        written.map_err(FilesError::at(&path))
    }
}
