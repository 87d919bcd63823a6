//! The replicated state at a stable head, as it is saved and transferred.

use crate::{message::StateMap, pipeline::signatures::Signatures};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::Frontier;
use quorate_service::{CHUNKS, State};
use quorate_types::{Slot, StableCertificate, Wire};
use std::{fmt, sync::Arc};

/// A state that a quorum certified, with the log's frontier at it.
#[derive(Clone)]
pub struct Snapshot {
    /// The certificate of the state and of the log up to it.
    pub certificate: Arc<StableCertificate>,
    /// The right edge of the log.
    pub frontier: Frontier,
    /// The service's keys and values.
    pub service: State,
    /// The replay table.
    pub replay: State,
    /// The running hash over the clients' signatures.
    pub signatures: Signatures,
}

#[derive(BorshDeserialize, BorshSerialize)]
struct Description {
    certificate: StableCertificate,
    frontier: Frontier,
    signatures: Signatures,
}

/// The reason why some bytes are not a snapshot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SnapshotError(&'static str);

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a snapshot: {}", self.0)
    }
}

impl std::error::Error for SnapshotError {}

impl Snapshot {
    /// The last slot that the state includes.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.certificate.slot()
    }

    /// The bytes of the description, for the disk.
    #[must_use]
    pub fn manifest(&self) -> Vec<u8> {
        let certificate = StableCertificate::clone(&self.certificate);
        let frontier = self.frontier.clone();
        let signatures = self.signatures;
        Description { certificate, frontier, signatures }.to_wire()
    }

    /// The bytes of all chunks in order, the service's first, for the disk.
    pub fn chunks(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.service.chunks().chain(self.replay.chunks()).map(|items| chunk(&items))
    }

    /// Reads what [`Self::manifest`] and [`Self::chunks`] wrote. The replica checks the roots
    /// against the certificate later, when it installs the snapshot.
    pub fn read(
        manifest: &[u8],
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Self, SnapshotError> {
        let mut service = State::new();
        let mut replay = State::new();
        let Description { certificate, frontier, signatures } =
            parse(manifest, chunks, |map, key, value| {
                match map {
                    StateMap::Service => service.put(key, value),
                    StateMap::Replay => replay.put(key, value),
                };
            })?;
        Ok(Self { certificate: Arc::new(certificate), frontier, service, replay, signatures })
    }

    /// Like [`Self::read`], but keeps only the slot and the size of the log there.
    pub fn check(
        manifest: &[u8],
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(Slot, u64), SnapshotError> {
        let description = parse(manifest, chunks, |_, _, _| {})?;
        Ok((description.certificate.slot(), description.frontier.size()))
    }

    /// One of the two maps.
    #[must_use]
    pub fn map(&self, map: StateMap) -> &State {
        match map {
            StateMap::Service => &self.service,
            StateMap::Replay => &self.replay,
        }
    }
}

/// The wire form of some items, which [`parse`] reads.
fn chunk(items: &[(&[u8], &Bytes)]) -> Bytes {
    if items.is_empty() {
        return Bytes::from_static(&[0; 4]);
    }
    let length: usize = items.iter().map(|(key, value)| 8 + key.len() + value.len()).sum();
    let mut bytes = Vec::with_capacity(4 + length);
    // Appending to a Vec cannot fail; see `Wire::to_wire`.
    let _ = items.serialize(&mut bytes);
    Bytes::from(bytes)
}

fn parse(
    manifest: &[u8],
    chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    mut put: impl FnMut(StateMap, Bytes, Bytes),
) -> Result<Description, SnapshotError> {
    const WRONG_COUNT: SnapshotError = SnapshotError("it has the wrong number of chunks");
    let description = Description::from_wire(manifest, 1 << 20)
        .map_err(|_| SnapshotError("its manifest is malformed"))?;
    let mut chunks = chunks.into_iter();
    for map in [StateMap::Service, StateMap::Replay] {
        for _ in 0..CHUNKS {
            let chunk = chunks.next().ok_or(WRONG_COUNT)?;
            let items = Vec::<(Bytes, Bytes)>::from_wire(chunk.as_ref(), usize::MAX)
                .map_err(|_| SnapshotError("a chunk is malformed"))?;
            items.into_iter().for_each(|(key, value)| put(map, key, value));
        }
    }
    if chunks.next().is_some() { Err(WRONG_COUNT) } else { Ok(description) }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Snapshot({})", self.slot())
    }
}
