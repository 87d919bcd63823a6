//! A sequencer's checkpoint file: a format line, the payload's hash, and the payload.
//!
//! In format 1 the payload is [`Format1`]. Format 2 appends [`Format2Extra`].

use super::disk::DiskFailure;
use crate::{
    answers::FinalBatch, chain::ChainPoint, keys::SignedKey, layer::Upgrade, sequencer::Checkpoint,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_ledger::{Disk as _, DiskError, FileDisk};
use quorate_proof::sha256;
use quorate_types::{Index, Wire as _};

/// The file's name, and its temporary name while it is written.
const CHECKPOINT: &str = "checkpoint";
const UNFINISHED: &str = "checkpoint.new";

const FORMAT_1: &[u8; 24] = b"quorate-layer2-state/1\n\0";
const FORMAT_2: &[u8; 24] = b"quorate-layer2-state/2\n\0";

#[derive(BorshDeserialize, BorshSerialize)]
struct Format1 {
    point: ChainPoint,
    cursor: Index,
    first_block: u64,
    blocks: Vec<Bytes>,
    state: Vec<(Vec<u8>, Bytes)>,
}

#[derive(BorshDeserialize, BorshSerialize, Default)]
struct Format2Extra {
    batches: Vec<FinalBatch>,
    upgrade: Option<Upgrade>,
    signed: Vec<SignedKey>,
}

/// Replaces the checkpoint atomically.
pub(super) fn save(disk: &FileDisk, checkpoint: Checkpoint) -> Result<(), DiskFailure> {
    let Checkpoint { point, state, keys, cursor, batches, upgrade, signed } = checkpoint;
    let ((first_block, blocks), extra) = (keys, Format2Extra { batches, upgrade, signed });
    let state = state.iter().map(|(key, value)| (key.to_vec(), value.clone())).collect();
    let stored = (Format1 { point, cursor, first_block, blocks, state }, extra).to_wire();
    disk.truncate(UNFINISHED, 0).or_else(|error| match error {
        DiskError::Missing { .. } => Ok(()),
        error => Err(error),
    })?;
    disk.append(UNFINISHED, FORMAT_2)?;
    disk.append(UNFINISHED, &sha256(&stored).0)?;
    disk.append(UNFINISHED, &stored)?;
    disk.sync(UNFINISHED)?;
    disk.rename(UNFINISHED, CHECKPOINT)?;
    Ok(disk.sync(CHECKPOINT)?)
}

/// Loads the checkpoint, or returns that of an empty chain if there is no file.
pub(super) fn load(disk: &FileDisk) -> Result<Checkpoint, DiskFailure> {
    let files = disk.list()?;
    let Some((_, length)) = files.iter().find(|(name, _)| name == CHECKPOINT) else {
        return Ok(Checkpoint::start());
    };
    let mut bytes = vec![0; usize::try_from(*length).unwrap_or(0)];
    let read = disk.read(CHECKPOINT, 0, &mut bytes)?;
    bytes.truncate(read);
    parse(&bytes).ok_or_else(|| DiskFailure {
        code: "corrupt-log",
        message: "the checkpoint is damaged; with an empty `data` folder the sequencer reads all \
                  records from the replicas again"
            .to_owned(),
    })
}

fn parse(bytes: &[u8]) -> Option<Checkpoint> {
    let (format, rest) = bytes.split_first_chunk()?;
    let (digest, stored) = rest.split_first_chunk()?;
    if sha256(stored).0 != *digest {
        return None;
    }
    let (stored, extra) = match format {
        FORMAT_1 => (Format1::from_wire(stored, usize::MAX).ok()?, Format2Extra::default()),
        FORMAT_2 => <(Format1, Format2Extra)>::from_wire(stored, usize::MAX).ok()?,
        _ => return None,
    };
    let Format1 { point, cursor, first_block, blocks, state } = stored;
    let Format2Extra { batches, upgrade, signed } = extra;
    let (state, keys) = (state.into_iter().collect(), (first_block, blocks));
    Some(Checkpoint { point, state, keys, cursor, batches, upgrade, signed })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::Position;

    #[test]
    fn both_formats_are_read_and_any_damage_is_detected() {
        let (point, cursor) = (ChainPoint { next: Position(7), ..ChainPoint::START }, Index(3));
        let (blocks, state) = (vec![Bytes::from(vec![1; 32])], vec![(vec![2], Bytes::new())]);
        let stored = Format1 { point, cursor, first_block: 0, blocks, state }.to_wire();
        let first = [&FORMAT_1[..], &sha256(&stored).0, &stored].concat();
        let folder = tempfile::tempdir().unwrap();
        save(&FileDisk::open(folder.path()).unwrap(), parse(&first).unwrap()).unwrap();
        let second = std::fs::read(folder.path().join(CHECKPOINT)).unwrap();
        for bytes in [first, second] {
            let read = parse(&bytes).unwrap();
            assert_eq!((read.point, read.cursor, read.state.len()), (point, cursor, 1));
            for index in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[index] ^= 3;
                assert!(
                    parse(&changed).is_none() && parse(&bytes[..index]).is_none(),
                    "byte {index}"
                );
            }
        }
    }
}
