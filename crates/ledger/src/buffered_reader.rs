//! Sequential reads that avoid one disk access per record.

use crate::{
    disk::{Disk, DiskError},
    format::{FRAME_BYTES, frame_payload, u32_at},
};

/// Reads a file sequentially through a buffer.
pub(crate) struct BufferedReader<'d, D> {
    disk: &'d D,
    file: &'d str,
    /// The file offset of the next disk read.
    offset: u64,
    /// The size of the next disk read. It starts small, because most files are short.
    read_size: usize,
    buffer: Vec<u8>,
    /// The number of buffered bytes that the caller has taken.
    consumed: usize,
    at_eof: bool,
}

impl<'d, D: Disk> BufferedReader<'d, D> {
    const READ_BYTES_MIN: usize = 1 << 12;
    const READ_BYTES_MAX: usize = 1 << 16;

    /// Starts reading at `offset`.
    pub(crate) fn new(disk: &'d D, file: &'d str, offset: u64) -> Self {
        let read_size = Self::READ_BYTES_MIN;
        let buffer = Vec::new();
        Self { disk, file, offset, read_size, buffer, consumed: 0, at_eof: false }
    }

    /// Returns the next `count` bytes without consuming them, or `None` if the file is too short.
    pub(crate) fn peek(&mut self, count: usize) -> Result<Option<&[u8]>, DiskError> {
        if self.buffer.len() - self.consumed < count && !self.at_eof {
            // A damaged length must not cause a large allocation, so check that its last byte
            // exists.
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

    /// Like [`Self::peek`], but consumes the bytes.
    pub(crate) fn take(&mut self, count: usize) -> Result<Option<&[u8]>, DiskError> {
        if self.peek(count)?.is_none() {
            return Ok(None);
        }
        self.consumed += count;
        Ok(self.buffer.get(self.consumed - count..self.consumed))
    }

    /// Returns the next frame without consuming it, if it is complete and within `payload_max`.
    pub(crate) fn peek_frame(&mut self, payload_max: usize) -> Result<Option<&[u8]>, DiskError> {
        match self.peek(FRAME_BYTES)?.map(|header| u32_at(header, 0) as usize) {
            Some(length) if length <= payload_max => self.peek(FRAME_BYTES + length),
            _ => Ok(None),
        }
    }

    /// Like [`Self::peek_frame`], but consumes the frame. Does not check its checksum.
    pub(crate) fn take_frame(&mut self, payload_max: usize) -> Result<Option<&[u8]>, DiskError> {
        let Some(frame) = self.peek_frame(payload_max)? else { return Ok(None) };
        let length = frame.len();
        self.take(length)
    }

    /// Consumes the next frame and returns its payload, only if the frame is valid at `position`.
    pub(crate) fn take_payload(
        &mut self,
        position: u64,
        context: &[u8],
        payload_max: usize,
    ) -> Result<Option<&[u8]>, DiskError> {
        let frame = self.peek_frame(payload_max)?;
        let payload = frame.and_then(|frame| frame_payload(frame, position, context));
        let Some(length) = payload.map(<[u8]>::len) else { return Ok(None) };
        Ok(self.take(FRAME_BYTES + length)?.map(|frame| &frame[FRAME_BYTES..]))
    }
}
