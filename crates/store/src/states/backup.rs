//! Moves packed states into a backup and out of one, with the signatures that prove them.

use super::{
    FETCH_FILE, KEPT_PREFIX, KeptStates, STATE_PREFIX, has_hash, open_bytes,
    packed::{hash_packed, layout::StateBytes, read_head},
};
use crate::files::{copy_all, remove};
use quorate_replica::checkpoints::{PackedState, signatures::StateSignatures};
use quorate_rollup::units::Position;
use quorate_system::files::{ignore_not_found, make_folder, write};
use quorate_types::{Digest, UnixMillis, Wire as _};
use quorate_version::FilesError;
use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

/// More than the signatures of the largest cluster take.
const SIGNATURES_BYTES_MAX: usize = 1 << 17;

/// How many of the newest states are opened although they have no signatures.
const UNSIGNED_MAX: usize = 2;

/// How often the kept state is copied while newer ones replace it.
const ATTEMPTS_MAX: u32 = 20;

/// The contents of a copied store.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct CopiedVersions {
    /// The number of versions.
    pub versions: usize,
    /// The position at which the kept files end, if there are any.
    pub kept: Option<Position>,
}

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
            let digest = hash_packed(&packed)?;
            let bytes = packed.length()?;
            let state = PackedState { next: manifest.next, digest, bytes };
            Ok(Self { state, version: manifest.version, time: manifest.time, path: path.into() })
        };
        read().map_err(FilesError::at(path))
    }
}

impl KeptStates {
    /// Copies a sequencer's newest kept state and all versions into a new store.
    ///
    /// # Errors
    /// [`FilesError`], also if a version no longer has its hash.
    pub fn copy_to(&self, to: &Self) -> Result<CopiedVersions, FilesError> {
        // Listing treats a folder that cannot be read as an empty one.
        ignore_not_found(fs::read_dir(self.path()).map(drop))
            .map_err(FilesError::at(self.path()))?;
        make_folder(to.path()).map_err(FilesError::at(to.path()))?;
        // The versions come second, so that they include those that the kept state names.
        let kept = self.copy_kept(to)?;
        self.versions().copy_first_to(to.versions())?;
        Ok(CopiedVersions { versions: self.versions().copy_versions_to(to.versions())?, kept })
    }

    /// A state changes or is removed only with a newer manifest. So a copy is consistent if the
    /// newest manifest stayed the same.
    fn copy_kept(&self, to: &Self) -> Result<Option<Position>, FilesError> {
        for _ in 0..ATTEMPTS_MAX {
            let newest = self.newest();
            let Some((manifest, folder)) = &newest else { return Ok(None) };
            let copy = to.path().join(format!("{KEPT_PREFIX}{}", manifest.next));
            let copied = copy_all(folder, &copy);
            if self.newest() == newest {
                return copied
                    .map(|()| Some(Position(manifest.next.0)))
                    .map_err(FilesError::at(folder));
            }
            remove(&copy)?;
        }
        let reason = "checkpoints replace the kept files faster than they can be copied; try again \
                      under less load";
        Err(FilesError::at(self.path())(io::Error::other(reason)))
    }

    pub(super) fn signatures_path(&self, state: &PackedState) -> PathBuf {
        self.path().join(format!("signed-{}-{}", state.next, state.digest))
    }

    /// Reads the signatures beside a state, without verifying them. A damaged file has none.
    pub fn signatures(&self, state: &PackedState) -> StateSignatures {
        let read = || {
            let file = File::open(self.signatures_path(state)).ok()?;
            let mut bytes = Vec::new();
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

    /// Opens the newest packed states, and those with signatures.
    pub fn open_states(&self) -> Vec<OpenState> {
        let mut open = Vec::new();
        for state in self.offered().into_iter().rev() {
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
        let Some(newest) = self.newest() else { return Ok(None) };
        make_folder(scratch).map_err(FilesError::at(scratch))?;
        let packed = self.pack_into(newest, scratch, STATE_PREFIX);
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

    /// Makes another store's state the start point of this one, as if it had been fetched.
    pub fn install_open(&self, open: &OpenState) -> Result<(), FilesError> {
        let file = self.path().join(FETCH_FILE);
        open.bytes.save(&file).map_err(FilesError::at(&file))?;
        if self.adopt_fetched(&open.state)? {
            return Ok(());
        }
        Err(FilesError::at(&file)(io::Error::other("it is not the state that its name says")))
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
