//! Moves packed states into a backup and out of one, with the signatures that prove them.

use super::{
    FETCH_FILE, PackedState, has_hash, open_bytes,
    packed::{StateBytes, hash_packed, read_head},
};
use crate::program::{
    FilesError,
    versions::{ProgramVersions, remove},
};
use quorate_replica::checkpoints::signatures::StateSignatures;
use quorate_system::files::{make_folder, write};
use quorate_types::{Digest, UnixMillis, Wire as _};
use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

/// More than the signatures of the largest cluster take.
const SIGNATURES_BYTES_MAX: usize = 1 << 17;

/// How many of the newest states are opened although they have no signatures.
const UNSIGNED_MAX: usize = 2;

/// A packed state that stays readable, even if its replica removes it.
#[derive(Debug)]
pub struct OpenState {
    /// What its name says.
    pub state: PackedState,
    /// The signatures beside it. They are not verified.
    pub signatures: StateSignatures,
    bytes: StateBytes,
}

/// A file with a packed state, described by its own bytes.
#[derive(Clone, Debug)]
pub struct StateFile {
    /// The state.
    pub state: PackedState,
    /// The version that continues from it.
    pub version: Digest,
    /// The agreed time at which it was kept.
    pub time: UnixMillis,
    path: PathBuf,
}

impl StateFile {
    /// Reads and hashes a packed state, or the one that a replica's `.index` file describes.
    pub fn read(path: &Path) -> Result<Self, FilesError> {
        let read = || {
            if !path.metadata()?.is_file() {
                return Err(io::Error::other("name a file state-ENTRY-HASH or its .index"));
            }
            let packed = open_bytes(path)?;
            let (manifest, _) = read_head(&mut packed.reader())?;
            let (digest, bytes) = (hash_packed(&packed)?, packed.length()?);
            let state = PackedState { next: manifest.next, digest, bytes };
            Ok(Self { state, version: manifest.version, time: manifest.time, path: path.into() })
        };
        read().map_err(FilesError::at(path))
    }
}

impl ProgramVersions {
    pub(super) fn signatures_path(&self, state: &PackedState) -> PathBuf {
        self.path().join(format!("signed-{}-{}", state.next, state.digest))
    }

    /// Reads the signatures beside a state, without verifying them. A damaged file has none.
    pub fn signatures(&self, state: &PackedState) -> StateSignatures {
        let read = || {
            let (file, mut bytes) = (File::open(self.signatures_path(state)).ok()?, Vec::new());
            file.take(SIGNATURES_BYTES_MAX as u64).read_to_end(&mut bytes).ok()?;
            StateSignatures::from_wire(&bytes, SIGNATURES_BYTES_MAX).ok()
        };
        read().unwrap_or_default()
    }

    /// Replaces the signatures beside a state.
    pub fn put_signatures(
        &self,
        state: &PackedState,
        signatures: &StateSignatures,
    ) -> Result<(), FilesError> {
        let path = self.signatures_path(state);
        write(&path, signatures.to_wire()).map_err(FilesError::at(&path))
    }

    /// Whether the program has passed a checkpoint or a deployment.
    pub fn has_kept_state(&self) -> bool {
        self.newest().is_some()
    }

    /// Opens the newest packed states, and those with signatures.
    pub fn open_states(&self) -> Vec<OpenState> {
        let mut open = Vec::new();
        for state in self.states().into_iter().rev() {
            let signatures = self.signatures(&state);
            if (open.len() < UNSIGNED_MAX || !signatures.0.is_empty())
                && let Ok(bytes) = self.open_bytes(&state)
            {
                open.push(OpenState { state, signatures, bytes });
            }
        }
        open
    }

    /// Packs and opens the newest kept state, unless its replica has packed it. This writes only to
    /// the new folder `scratch`, and removes that again.
    pub fn open_unpacked(&self, scratch: &Path) -> Result<Option<OpenState>, FilesError> {
        make_folder(scratch).map_err(FilesError::at(scratch))?;
        let store = Self(scratch.to_owned());
        let packed = self.pack_newest_into(&store);
        let signatures = StateSignatures::default();
        Ok(remove(scratch).and(packed)?.map(|(state, bytes)| OpenState {
            state,
            signatures,
            bytes,
        }))
    }

    /// Copies a state into a backup's store, and checks the copy.
    pub fn put_state(
        &self,
        OpenState { state, signatures, bytes }: &OpenState,
    ) -> Result<(), FilesError> {
        let path = self.state_path(state.next, &state.digest);
        let copy = || {
            make_folder(self.path())?;
            let copy = bytes.save(&path)?;
            if !has_hash(&path, &state.digest)? {
                return Err(io::Error::other(
                    "the replica's state is damaged; back up another one",
                ));
            }
            copy.sync_all()
        };
        copy().map_err(FilesError::at(&path))?;
        if signatures.0.is_empty() { Ok(()) } else { self.put_signatures(state, signatures) }
    }

    /// Makes a file the start point of a new store, as if it had been fetched.
    pub fn install(&self, StateFile { state, path, .. }: &StateFile) -> Result<(), FilesError> {
        make_folder(self.path()).map_err(FilesError::at(self.path()))?;
        let copy = || open_bytes(path)?.save(&self.path().join(FETCH_FILE))?.metadata();
        let bytes = copy().map_err(FilesError::at(path))?.len();
        if bytes != state.bytes || !self.adopt_fetched(state)? {
            return Err(FilesError::at(path)(io::Error::other("it changed while it was read")));
        }
        Ok(())
    }
}
