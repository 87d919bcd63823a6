//! The policy chain, which is stored beside the log from the first change of members on.
//!
//! The file has no checksum, because its signatures and digests cover every byte.

use crate::{
    Disk, DiskError, LogError,
    disk::{read_exactly, replace_atomically},
};
use quorate_proof::{GroupId, PolicyChain, PolicyTree, Strict, epochs::CHAIN_BYTES_MAX};

/// The file's name in the log's folder.
pub const FILE: &str = "policies";

/// After a split, this file names the half that the log belongs to. Both have the same chain.
const GROUP_FILE: &str = "policies-group";

/// Reads the stored chain's text, if there is one.
///
/// # Errors
/// If the disk fails.
pub fn read(disk: &impl Disk) -> Result<Option<String>, DiskError> {
    read_file(disk, FILE)
}

/// Returns the half that the folder claims to belong to, if its group has split.
///
/// # Errors
/// If the disk fails.
pub fn group(disk: &impl Disk) -> Result<Option<GroupId>, DiskError> {
    Ok(read_file(disk, GROUP_FILE)?.and_then(|it| GroupId::parse(it.trim())))
}

fn read_file(disk: &impl Disk, file: &str) -> Result<Option<String>, DiskError> {
    let Some((_, length)) = disk.list()?.into_iter().find(|(name, _)| name == file) else {
        return Ok(None);
    };
    let length = usize::try_from(length).unwrap_or(usize::MAX).min(CHAIN_BYTES_MAX + 1);
    let bytes = read_exactly(disk, file, 0, length)?.unwrap_or_default();
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Replaces the stored chain durably. A crash leaves the old one or the new one.
///
/// # Errors
/// If the disk fails.
pub fn write(disk: &impl Disk, chain: &PolicyChain) -> Result<(), LogError> {
    let unsynced = |error: DiskError| LogError::FsyncFailed { reason: error.to_string() };
    if chain.split_index().is_some() {
        replace_atomically(
            disk,
            "policies.new",
            GROUP_FILE,
            format!("{}\n", chain.group()).as_bytes(),
            unsynced,
        )?;
    }
    replace_atomically(disk, "policies.new", FILE, chain.text().as_bytes(), unsynced)
}

/// Stores a chain with epoch proofs in a copy of the log, unless that has a chain as long.
///
/// # Errors
/// If the disk fails.
pub fn update(disk: &impl Disk, chain: &PolicyChain) -> Result<(), LogError> {
    let is_current = |text: String| {
        PolicyTree::parse(&text, &Strict)
            .is_ok_and(|tree| tree.overlapping(chain.group()).any(|it| it.epoch() >= chain.epoch()))
    };
    if chain.end().is_none() || read(disk)?.is_some_and(is_current) {
        Ok(())
    } else {
        write(disk, chain)
    }
}
