//! Restores the end marker that CometBFT's write-ahead log needs for a replay.
//!
//! After a crash CometBFT replays its votes for block h from the marker that ends block h - 1. It
//! writes no marker for a block that it applied during its start, or got by block or state sync.
//! After a crash in the next block it would forget its votes and its lock, yet refuse to sign
//! again. If that happens to f + 1 validators, the chain stops for good.
//!
//! So before each start the last marker is raised to the block below CometBFT's last signature.
//! The replay then also reads some older messages, which CometBFT ignores.

use bytes::Bytes;
use prost::Message;
use std::{
    cmp::Reverse,
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
};

/// A record begins with its checksum and its length.
const HEADER_BYTES: usize = 8;

/// A longer record is not a marker.
const MARKER_BYTES_MAX: usize = 64;

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    time: Bytes,
    #[prost(message, optional, tag = "2")]
    event: Option<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(message, optional, tag = "4")]
    end: Option<End>,
}

#[derive(Clone, PartialEq, Message)]
struct End {
    #[prost(uint64, tag = "1")]
    height: u64,
}

/// The record that ends a block.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Marker {
    time: Bytes,
    height: u64,
}

impl Marker {
    fn to_bytes(&self) -> Vec<u8> {
        let event = Some(Event { end: Some(End { height: self.height }) });
        let record = Record { time: self.time.clone(), event }.encode_to_vec();
        let length = u32::try_from(record.len()).unwrap_or(u32::MAX);
        [&crc32c(&record).to_be_bytes()[..], &length.to_be_bytes(), &record].concat()
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let record = bytes.get(HEADER_BYTES..).filter(|it| it.len() <= MARKER_BYTES_MAX)?;
        let Record { time, event } = Record::decode(record).ok()?;
        Some(Self { time, height: event?.end?.height }).filter(|it| it.to_bytes() == bytes)
    }
}

/// Returns the file in `folder` that must change so that block `height` has a marker, with its new
/// bytes. CometBFT must not be running.
pub(super) fn repaired(folder: &Path, height: u64) -> io::Result<Option<(PathBuf, Vec<u8>)>> {
    let mut last = None;
    for path in files_newest_first(folder)? {
        let bytes = fs::read(&path)?;
        let Some((range, marker)) = last_marker(&bytes) else { continue };
        // CometBFT begins an empty file with a marker for block 0, even after older files.
        let is_real = marker.height > 0;
        last = Some((path, bytes, range, marker));
        if is_real {
            break;
        }
    }
    let too_low = last.filter(|(.., marker)| marker.height < height);
    let Some((path, mut bytes, range, marker)) = too_low else { return Ok(None) };
    bytes.splice(range, Marker { height, ..marker }.to_bytes());
    Ok(Some((path, bytes)))
}

/// CometBFT writes to `wal`, and moves full files to `wal.000`, `wal.001` and so on.
fn files_newest_first(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let number = |path: &Path| match path.file_name()?.to_str()? {
        "wal" => Some(u64::MAX),
        name => name.strip_prefix("wal.")?.parse().ok(),
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| number(path).is_some());
    paths.sort_by_key(|path| Reverse(number(path)));
    Ok(paths)
}

/// Reads only complete records. CometBFT truncates a torn record itself.
fn last_marker(bytes: &[u8]) -> Option<(Range<usize>, Marker)> {
    let record_at = |start: usize| {
        let length = bytes.get(start + 4..start + HEADER_BYTES)?.try_into().ok()?;
        let end = (start + HEADER_BYTES).checked_add(u32::from_be_bytes(length) as usize)?;
        (end <= bytes.len()).then_some(start..end)
    };
    let records = std::iter::successors(record_at(0), |previous| record_at(previous.end));
    records.filter_map(|range| Some((range.clone(), Marker::read(&bytes[range])?))).last()
}

/// The Castagnoli checksum, bit by bit: it covers only a few bytes.
fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

#[cfg(test)]
mod tests {
    use super::{super::frames::tests::random_numbers, *};

    /// A record of another kind.
    const VOTE: &[u8] = b"\0\0\0\0\0\0\0\x04\x12\x02\x12\x00";

    fn marker(height: u64) -> Vec<u8> {
        Marker { time: Bytes::from_static(b"\x08\x01"), height }.to_bytes()
    }

    #[test]
    fn the_checksum_is_the_one_of_rfc_3720() {
        assert_eq!((crc32c(&[0; 32]), crc32c(b"123456789")), (0x8a91_36aa, 0xe306_9283));
    }

    #[test]
    fn only_the_last_marker_is_raised_and_only_if_it_is_too_low() {
        let folder = tempfile::tempdir().unwrap();
        let log = |last| [&marker(0)[..], VOTE, &marker(last), VOTE, &VOTE[..9]].concat();
        let files = [("wal.999", marker(1)), ("wal.1000", log(127)), ("wal", marker(0))];
        for (name, bytes) in files.into_iter().chain([("wal.CORRUPTED", marker(500))]) {
            fs::write(folder.path().join(name), bytes).unwrap();
        }
        let repaired = |height| repaired(folder.path(), height).unwrap();
        assert_eq!((repaired(126), repaired(127)), (None, None));
        assert_eq!(repaired(128), Some((folder.path().join("wal.1000"), log(128))));
    }

    #[test]
    fn a_damaged_marker_is_never_taken_for_another() {
        for seed in 0..2_000 {
            let (mut next, mut log) = (random_numbers(seed), [VOTE, &marker(7), VOTE].concat());
            let position = next() as usize % log.len();
            log[position] = next() as u8;
            log.truncate(next() as usize % (2 * log.len()));
            assert!(last_marker(&log).is_none_or(|(_, it)| it.height == 7), "seed {seed}");
        }
    }
}
