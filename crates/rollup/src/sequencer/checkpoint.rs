//! A sequencer's checkpoint: a final state, and its stored forms.
//!
//! A checkpoint is stored as a snapshot of the ledger: a manifest, and the service's map in chunks.
//! Earlier builds wrote one file instead: a format line, the payload's hash, and the payload. In
//! format 1 the payload is [`Format1`]. Format 2 appends [`Format2Extra`].

use crate::{
    answers::FinalBatch, chain::ChainPoint, keys::SignedKey, layer::Upgrade, taken::TakenRequests,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::sha256;
use quorate_service::{CHUNKS, State};
use quorate_types::{Index, Wire as _};

const FORMAT_1: &[u8; 24] = b"quorate-layer2-state/1\n\0";
const FORMAT_2: &[u8; 24] = b"quorate-layer2-state/2\n\0";
/// The start of a manifest, whose payload is that of format 2 without the service's map, and the
/// [`TakenRequests`].
const FORMAT_3: &[u8; 24] = b"quorate-layer2-state/3\n\0";

/// A final state. Recovery applies the write-ahead log to it.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// The end of the records that it covers.
    pub point: ChainPoint,
    /// The service's state.
    pub state: State,
    /// The key table: the number of its first block, and all blocks.
    pub keys: (u64, Vec<Bytes>),
    /// The entry at which reading the base layer's log resumes.
    pub cursor: Index,
    /// The newest batches before it, for final receipts.
    pub batches: Vec<FinalBatch>,
    /// The upgrade of the layer, if one is known.
    pub upgrade: Option<Upgrade>,
    /// The keys of signed requests that are still remembered.
    pub signed: Vec<SignedKey>,
    /// The forced requests that were executed.
    pub taken: TakenRequests,
}

#[derive(BorshDeserialize, BorshSerialize)]
struct Format1 {
    point: ChainPoint,
    cursor: Index,
    first_block: u64,
    blocks: Vec<Bytes>,
    state: Vec<(Bytes, Bytes)>,
}

#[derive(BorshDeserialize, BorshSerialize, Default)]
struct Format2Extra {
    batches: Vec<FinalBatch>,
    upgrade: Option<Upgrade>,
    signed: Vec<SignedKey>,
}

impl Checkpoint {
    /// Returns the checkpoint of an empty chain.
    pub fn start() -> Self {
        let (point, state) = (ChainPoint::START, State::new());
        let (batches, upgrade, signed) = (Vec::new(), None, Vec::new());
        Self {
            point,
            state,
            keys: (0, Vec::new()),
            cursor: Index(1),
            batches,
            upgrade,
            signed,
            taken: TakenRequests::default(),
        }
    }

    /// Returns a checkpoint that needs no write-ahead log. The cursor may be past records that only
    /// that log has, so it moves back to the last batch that begins before them.
    #[must_use]
    pub fn without_log(self) -> Self {
        let batch = self.batches.last().map_or(Index(1), FinalBatch::entry);
        Self { cursor: self.cursor.min(batch), ..self }
    }

    /// Encodes everything but the service's state.
    pub fn manifest(&self) -> Vec<u8> {
        let Self {
            point,
            cursor,
            keys: (first_block, blocks),
            batches,
            upgrade,
            signed,
            taken,
            ..
        } = self.clone();
        let first = Format1 { point, cursor, first_block, blocks, state: Vec::new() };
        [&FORMAT_3[..], &(first, Format2Extra { batches, upgrade, signed }, taken).to_wire()]
            .concat()
    }

    /// Encodes the service's state, one part at a time.
    pub fn chunks(&self) -> impl Iterator<Item = Bytes> + '_ {
        // Appending to a Vec cannot fail.
        self.state.chunks().map(|items| borsh::to_vec(&items).unwrap_or_default().into())
    }

    /// Reads what [`Self::manifest`] and [`Self::chunks`] wrote. Returns `None` if it is malformed.
    pub fn read(manifest: &[u8], chunks: &[impl AsRef<[u8]>]) -> Option<Self> {
        let stored =
            manifest.strip_prefix(FORMAT_3).filter(|_| chunks.len() == usize::from(CHUNKS))?;
        let (first, extra, taken) =
            <(Format1, Format2Extra, TakenRequests)>::from_wire(stored, stored.len()).ok()?;
        let mut checkpoint = Self { taken, ..Self::from_formats(first, extra) };
        for chunk in chunks.iter().map(AsRef::as_ref) {
            checkpoint.state.extend(Vec::<(Bytes, Bytes)>::from_wire(chunk, chunk.len()).ok()?);
        }
        Some(checkpoint)
    }

    /// Reads the checkpoint file of an earlier build. Returns `None` if it is damaged.
    pub fn read_released(bytes: &[u8]) -> Option<Self> {
        let (format, rest) = bytes.split_first_chunk()?;
        let (digest, stored) = rest.split_first_chunk()?;
        if sha256(stored).0 != *digest {
            return None;
        }
        let (first, extra) = match format {
            FORMAT_1 => (Format1::from_wire(stored, usize::MAX).ok()?, Format2Extra::default()),
            FORMAT_2 => <(Format1, Format2Extra)>::from_wire(stored, usize::MAX).ok()?,
            _ => return None,
        };
        Some(Self::from_formats(first, extra))
    }

    fn from_formats(first: Format1, extra: Format2Extra) -> Self {
        let Format1 { point, cursor, first_block, blocks, state } = first;
        let Format2Extra { batches, upgrade, signed } = extra;
        let (state, keys) = (state.into_iter().collect(), (first_block, blocks));
        Self {
            point,
            state,
            keys,
            cursor,
            batches,
            upgrade,
            signed,
            taken: TakenRequests::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::Position;

    #[test]
    fn the_released_formats_are_read_and_any_damage_is_detected() {
        let (point, cursor) = (ChainPoint { next: Position(7), ..ChainPoint::START }, Index(3));
        let (blocks, state) =
            (vec![Bytes::from(vec![1; 32])], vec![(Bytes::from("a"), Bytes::new())]);
        let first = Format1 { point, cursor, first_block: 0, blocks, state }.to_wire();
        let second = [first.clone(), Format2Extra::default().to_wire()].concat();
        for (format, stored) in [(FORMAT_1, first), (FORMAT_2, second)] {
            let bytes = [&format[..], &sha256(&stored).0, &stored].concat();
            let read = Checkpoint::read_released(&bytes).unwrap();
            let read =
                Checkpoint::read(&read.manifest(), &read.chunks().collect::<Vec<_>>()).unwrap();
            assert_eq!(
                (read.point, read.cursor, read.state.len(), read.keys.1.len()),
                (point, cursor, 1, 1)
            );
            for index in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[index] ^= 3;
                assert!(Checkpoint::read_released(&changed).is_none(), "byte {index}");
                assert!(Checkpoint::read_released(&bytes[..index]).is_none(), "{index} bytes");
            }
        }
    }
}
