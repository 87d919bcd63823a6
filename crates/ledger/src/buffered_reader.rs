//! Reading a file in order, without asking the disk for each record.

use crate::disk::{Disk, DiskError};

/// Reads a file from front to back in large pieces.
pub(crate) struct BufferedReader<'d, D> {
    disk: &'d D,
    file: &'d str,
    /// Where the next piece of the file begins.
    offset: u64,
    /// How much is asked for at once: little at first, since most files end soon.
    read_size: usize,
    buffer: Vec<u8>,
    /// How much of the buffer was taken.
    consumed: usize,
    /// Whether the buffer reaches the file's end.
    at_eof: bool,
}

impl<'d, D: Disk> BufferedReader<'d, D> {
    const READ_BYTES_MIN: usize = 1 << 12;
    const READ_BYTES_MAX: usize = 1 << 16;

    /// From that place of the file on.
    pub(crate) fn new(disk: &'d D, file: &'d str, offset: u64) -> Self {
        let (read_size, buffer) = (Self::READ_BYTES_MIN, Vec::new());
        Self { disk, file, offset, read_size, buffer, consumed: 0, at_eof: false }
    }

    /// The file that is read.
    pub(crate) fn file(&self) -> &'d str {
        self.file
    }

    /// The next bytes, which stay; `None` if the file has fewer.
    pub(crate) fn peek(&mut self, count: usize) -> Result<Option<&[u8]>, DiskError> {
        if self.buffer.len() - self.consumed < count && !self.at_eof {
            // A damaged length must not cost memory: the last byte it promises has to be there.
            let last = self.offset + (count - (self.buffer.len() - self.consumed)) as u64 - 1;
            if count > Self::READ_BYTES_MAX && self.disk.read(self.file, last, &mut [0])? == 0 {
                return Ok(None);
            }
            self.buffer.drain(..self.consumed);
            self.consumed = 0;
            let buffered = self.buffer.len();
            self.buffer.resize(buffered + self.read_size.max(count - buffered), 0);
            self.read_size = Self::READ_BYTES_MAX.min(2 * self.read_size);
            let read = self.disk.read(self.file, self.offset, &mut self.buffer[buffered..])?;
            self.at_eof = buffered + read < self.buffer.len();
            self.buffer.truncate(buffered + read);
            self.offset += read as u64;
        }
        Ok(self.buffer.get(self.consumed..self.consumed + count))
    }

    /// The next bytes, and past them.
    pub(crate) fn take(&mut self, count: usize) -> Result<Option<&[u8]>, DiskError> {
        if self.peek(count)?.is_none() {
            return Ok(None);
        }
        self.consumed += count;
        Ok(self.buffer.get(self.consumed - count..self.consumed))
    }
}
