//! A disk on which the exchanges and the snapshot of a backup are encrypted.
//!
//! Each of the two files is one stream of ChaCha20, after its header. So lengths and offsets stay,
//! and a log opens without the key. The stream has no tag, because a quorum has certified the
//! contents, and every reader checks them against that.
//!
//! The key of a stream must be new for each backup. Its nonce is four bytes that are 0 for the
//! exchanges and 1 for the snapshot, and the number of the file's gibibyte in eight big-endian
//! bytes.

use crate::{Disk, DiskError, format::HEADER_BYTES, log::EXCHANGES};
use chacha20::{
    ChaCha20,
    cipher::{KeyIvInit as _, StreamCipher as _, StreamCipherSeek as _},
};
use std::fmt;

/// One nonce covers this many bytes, which is far below the end of its counter.
const SEGMENT_BYTES: u64 = 1 << 30;

/// The key of one backup.
#[derive(Clone, Copy)]
pub struct DiskKey(pub [u8; 32]);

impl fmt::Debug for DiskKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("DiskKey").finish_non_exhaustive()
    }
}

/// A folder of a backup. It may get one snapshot, and no encrypted byte may be written twice.
#[derive(Clone, Debug)]
pub struct Encrypted<D> {
    disk: D,
    key: Option<DiskKey>,
}

impl<D: Disk> Encrypted<D> {
    /// Without a key, all bytes pass unchanged.
    pub fn new(disk: D, key: Option<DiskKey>) -> Self {
        Self { disk, key }
    }

    /// Returns the key and the number of a file's stream, if it has one.
    fn stream_of(&self, file: &str) -> Option<(DiskKey, u32)> {
        let is_snapshot = file.starts_with("snapshot");
        self.key.filter(|_key| is_snapshot || file == EXCHANGES).zip(Some(is_snapshot.into()))
    }
}

/// Encrypts or decrypts the bytes at an offset.
fn apply((key, stream): (DiskKey, u32), offset: u64, bytes: &mut [u8]) {
    let plain = (HEADER_BYTES as u64).saturating_sub(offset).min(bytes.len() as u64);
    let mut offset = offset + plain;
    let mut rest = &mut bytes[plain as usize..];
    while !rest.is_empty() {
        let position = offset % SEGMENT_BYTES;
        let length = (SEGMENT_BYTES - position).min(rest.len() as u64);
        let (piece, later) = rest.split_at_mut(length as usize);
        let mut nonce = [0; 12];
        nonce[..4].copy_from_slice(&stream.to_be_bytes());
        nonce[4..].copy_from_slice(&(offset / SEGMENT_BYTES).to_be_bytes());
        let mut cipher = ChaCha20::new(&key.0.into(), &nonce.into());
        cipher.seek(position);
        cipher.apply_keystream(piece);
        offset += length;
        rest = later;
    }
}

impl<D: Disk> Disk for Encrypted<D> {
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let Some(stream) = self.stream_of(file) else { return self.disk.append(file, bytes) };
        let found = self.disk.list()?.into_iter().find(|(name, _length)| name == file);
        let mut bytes = bytes.to_vec();
        apply(stream, found.map_or(0, |(_name, length)| length), &mut bytes);
        self.disk.append(file, &bytes)
    }

    fn sync(&self, file: &str) -> Result<(), DiskError> {
        self.disk.sync(file)
    }

    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError> {
        let length = self.disk.read(file, offset, out)?;
        self.stream_of(file)
            .into_iter()
            .for_each(|stream| apply(stream, offset, &mut out[..length]));
        Ok(length)
    }

    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError> {
        self.disk.truncate(file, length)
    }

    fn punch_hole(&self, file: &str, from: u64, to: u64) -> Result<(), DiskError> {
        self.disk.punch_hole(file, from, to)
    }

    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.disk.rename(from, to)
    }

    fn close(&self, file: &str) {
        self.disk.close(file);
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        self.disk.remove(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FileDisk;

    #[test]
    fn only_the_key_reads_what_follows_a_header_and_from_any_offset() {
        let folder = tempfile::tempdir().unwrap();
        let plain = FileDisk::open(folder.path()).unwrap();
        let disk = Encrypted::new(plain.clone(), Some(DiskKey([7; 32])));
        let text = b"a password. ".repeat(30);
        let read = |disk: &dyn Fn(&mut [u8]) -> usize| {
            let mut out = vec![0; 1_000];
            let length = disk(&mut out);
            out[..length].to_vec()
        };
        let stored = [EXCHANGES, "snapshot.new", "log-entries"].map(|file| {
            text.chunks(50).for_each(|piece| disk.append(file, piece).unwrap());
            for offset in [0, 55, 57, 130, text.len()] {
                let found = read(&|out| disk.read(file, offset as u64, out).unwrap());
                assert_eq!(found, text[offset..]);
            }
            read(&|out| plain.read(file, 0, out).unwrap())
        });
        let count = |bytes: &Vec<u8>| bytes.windows(8).filter(|it| it == b"password").count();
        assert_eq!(stored.each_ref().map(count), [4, 4, 30]);
        assert_ne!(stored[0], stored[1]);
    }

    #[test]
    fn a_stream_goes_on_across_its_segments_and_never_repeats() {
        let stream = (DiskKey([7; 32]), 0);
        let at = |offset, length| {
            let mut bytes = vec![0; length];
            apply(stream, offset, &mut bytes);
            bytes
        };
        assert_eq!(
            at(SEGMENT_BYTES - 9, 20),
            [at(SEGMENT_BYTES - 9, 9), at(SEGMENT_BYTES, 11)].concat()
        );
        assert_ne!(at(SEGMENT_BYTES + 100, 16), at(100, 16));
    }
}
