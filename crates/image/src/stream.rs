//! Reads parts of archives, which may be compressed, in constant memory.

use super::entries::{Entries, damaged, refuse, unquoted};
use quorate_types::{Digest, Sha256};
use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    os::unix::fs::FileExt as _,
};

const BUFFER_BYTES: usize = 128 << 10;

/// The most bytes after an archive's last entry.
const PADDING_BYTES_MAX: u64 = 4 << 20;

const COMPRESSORS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"BZh", "bzip2"), (b"\xfd7zXZ", "xz"), (b"\x28\xb5\x2f\xfd", "zstd")];

/// A range of a file.
#[derive(Debug)]
pub(crate) struct Section {
    file: File,
    pub(crate) start: u64,
    pub(crate) length: u64,
    position: u64,
}

impl Section {
    pub(crate) fn new(file: File, start: u64, length: u64) -> Self {
        Self { file, start, length, position: 0 }
    }

    pub(crate) fn whole(file: &File) -> io::Result<Self> {
        Ok(Self::new(file.try_clone()?, 0, file.metadata()?.len()))
    }

    /// Returns the program that has compressed it, if any.
    pub(crate) fn compressor(&self) -> io::Result<Option<&'static str>> {
        let mut magic = [0; 5];
        if self.length >= magic.len() as u64 {
            self.file.read_exact_at(&mut magic, self.start)?;
        }
        Ok(COMPRESSORS.iter().find(|(start, _)| magic.starts_with(start)).map(|(_, name)| *name))
    }

    fn decompressed(self) -> io::Result<Box<dyn BufRead>> {
        let compressor = self.compressor()?;
        let raw = BufReader::with_capacity(BUFFER_BYTES, self);
        let plain: Box<dyn Read> = match compressor {
            None => return Ok(Box::new(raw)),
            Some("gzip") => Box::new(flate2::bufread::MultiGzDecoder::new(raw)),
            Some("zstd") => Box::new(zstd::Decoder::with_buffer(raw)?),
            Some(other) => {
                return refuse(format!("it is compressed with {other}; use gzip or zstd"));
            }
        };
        Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, plain)))
    }

    /// Reads all of it.
    pub(crate) fn into_bytes(mut self, bytes_max: u64) -> io::Result<Vec<u8>> {
        if self.length > bytes_max {
            return refuse(format!("it is larger than {} MiB", bytes_max >> 20));
        }
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes).and(Ok(bytes))
    }

    /// Returns the SHA-256 of its bytes.
    pub(crate) fn hash(self) -> io::Result<Digest> {
        let source = Box::new(BufReader::with_capacity(BUFFER_BYTES, self));
        let mut stream = Stream::new(source, io::sink());
        stream.skip(u64::MAX)?;
        Ok(stream.hash.finish())
    }

    /// Reads the archive in it from start to end, and writes its plain bytes to `copy`.
    pub(crate) fn scan(self, copy: impl Write, bytes_max: u64) -> io::Result<Scanned> {
        let mut stream = Stream::new(self.decompressed()?, copy);
        let entries = Entries::read(&mut stream, bytes_max)?;
        let padding = stream.skip(PADDING_BYTES_MAX).map_err(unquoted)?;
        if padding == PADDING_BYTES_MAX || stream.position < entries.end {
            return Err(damaged());
        }
        stream.copy.flush()?;
        Ok(Scanned { entries, length: stream.position, hash: stream.hash.finish() })
    }
}

impl Read for Section {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let wanted = self.length.saturating_sub(self.position).min(bytes.len() as u64) as usize;
        let length = self.file.read_at(&mut bytes[..wanted], self.start + self.position)?;
        self.position += length as u64;
        Ok(length)
    }
}

impl Seek for Section {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = self.position.saturating_add(distance(to)?);
        Ok(self.position)
    }
}

/// The parser of archives only skips forward.
fn distance(to: SeekFrom) -> io::Result<u64> {
    match to {
        SeekFrom::Current(bytes @ 0..) => Ok(bytes.cast_unsigned()),
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// An archive's entries, and the number and the hash of its plain bytes.
pub(crate) struct Scanned {
    pub(crate) entries: Entries,
    pub(crate) length: u64,
    pub(crate) hash: Digest,
}

/// Hashes and copies all bytes, also those that its reader skips.
struct Stream<W> {
    source: Box<dyn BufRead>,
    copy: W,
    hash: Sha256,
    position: u64,
}

impl<W: Write> Stream<W> {
    fn new(source: Box<dyn BufRead>, copy: W) -> Self {
        Self { source, copy, hash: Sha256::default(), position: 0 }
    }

    /// Passes the next bytes to a function. Returns their number, which is 0 at the end.
    fn next(&mut self, bytes_max: u64, take: impl FnOnce(&[u8])) -> io::Result<usize> {
        let buffer = self.source.fill_buf()?;
        let length = bytes_max.min(buffer.len() as u64) as usize;
        self.hash.update(&buffer[..length]);
        self.copy.write_all(&buffer[..length])?;
        take(&buffer[..length]);
        self.source.consume(length);
        self.position += length as u64;
        Ok(length)
    }

    /// Returns how many of these bytes there were.
    fn skip(&mut self, bytes: u64) -> io::Result<u64> {
        let start = self.position;
        while self.next(bytes - (self.position - start), |_| ())? > 0 {}
        Ok(self.position - start)
    }
}

impl<W: Write> Read for Stream<W> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.next(bytes.len() as u64, |next| bytes[..next.len()].copy_from_slice(next))
    }
}

impl<W: Write> Seek for Stream<W> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.skip(distance(to)?).and(Ok(self.position))
    }
}
