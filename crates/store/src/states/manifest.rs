//! The record that describes and commits a kept state. A packed state begins with it.
//!
//! A state's `note` ends with one byte, and with the version that wrote the files unless that byte
//! is 0. It is 1 for a program's files, 2 if those are due for a dump, and 3 for a dump.

use crate::files::sync_all;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_system::files::write;
use quorate_types::{Digest, Index, UnixMillis, Wire as _};
use quorate_version::FilesError;
use std::{fs, io, path::Path};

/// What a state's files are.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Form {
    /// Those that the program has left.
    Files = 1,
    /// Likewise, and they must be dumped before it goes on.
    Due = 2,
    /// What a script has made of those.
    Dump = 3,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Manifest {
    pub(super) next: Index,
    pub(super) time: UnixMillis,
    pub(super) version: Digest,
    /// The version whose shipped files are in the folder, or `None` if no files were kept.
    pub(super) shipped: Option<Digest>,
    pub(super) form: Form,
}

impl Manifest {
    /// Orders states. A dump follows the files from which it was made.
    pub(super) fn rank(&self) -> (Index, bool) {
        (self.next, self.form == Form::Dump)
    }
}

/// The form takes the place of the tag of `shipped`, so a state without dumps keeps its bytes.
impl BorshSerialize for Manifest {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        (self.next, self.time, self.version).serialize(writer)?;
        match self.shipped {
            Some(shipped) => (self.form as u8, shipped).serialize(writer),
            None => 0_u8.serialize(writer),
        }
    }
}

impl BorshDeserialize for Manifest {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (next, time, version, tag) = <(_, _, _, u8)>::deserialize_reader(reader)?;
        if tag == 0 {
            return Ok(Self { next, time, version, shipped: None, form: Form::Files });
        }
        let form = [Form::Files, Form::Due, Form::Dump].into_iter().find(|form| *form as u8 == tag);
        let form = form.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { next, time, version, shipped: Some(Digest::deserialize_reader(reader)?), form })
    }
}

pub(super) fn read_manifest(folder: &Path) -> Option<Manifest> {
    Manifest::from_wire(&fs::read(folder.join("note")).ok()?, 256).ok()
}

/// Commits a state, after making all its files durable.
pub(super) fn write_manifest(folder: &Path, manifest: &Manifest) -> Result<(), FilesError> {
    sync_all(folder).map_err(FilesError::at(folder))?;
    write(&folder.join("note"), manifest.to_wire()).map_err(FilesError::at(folder))
}
