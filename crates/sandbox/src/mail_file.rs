//! The file to which a network's holder appends the program's mail, and which its replica reads.
//!
//! It has no name, so no program can reach it, and it goes with its start. Each mail has its length
//! in eight bytes before it.

use super::timer_file::path_of;
use borsh::{BorshDeserialize, BorshSerialize};
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    fs::File,
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

const LENGTH_BYTES: u64 = 8;

/// A mail as its program has handed it over.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default, Eq, PartialEq)]
pub struct WrittenMail {
    /// The sender in the envelope.
    pub sender: String,
    /// The recipients in the envelope.
    pub recipients: Vec<String>,
    /// The headers and the text.
    pub body: Vec<u8>,
    /// Whether its image is not the one that gets the requests.
    pub is_further: bool,
}

/// An open file of mail.
#[derive(Debug)]
pub struct MailFile(File);

impl MailFile {
    /// Creates it on the file system of a folder.
    pub fn create(folder: &Path) -> io::Result<Self> {
        tempfile::tempfile_in(folder).map(Self)
    }

    /// Returns the path by which the holder opens it.
    pub fn path(&self) -> PathBuf {
        path_of(&self.0)
    }

    /// Opens an existing file for appending.
    pub fn open(path: &Path) -> io::Result<Self> {
        File::options().append(true).open(path).map(Self)
    }

    /// Adds one mail.
    pub fn append(&mut self, mail: &WrittenMail) -> io::Result<()> {
        let bytes = borsh::to_vec(mail)?;
        self.0.write_all(&(bytes.len() as u64).to_le_bytes())?;
        self.0.write_all(&bytes)
    }

    /// Returns where the mail at this offset lies, once it is complete.
    pub fn mail_at(&self, offset: u64) -> Option<Range<u64>> {
        let mut length = [0; LENGTH_BYTES as usize];
        self.0.read_exact_at(&mut length, offset).ok()?;
        let start = offset + LENGTH_BYTES;
        let end = start.checked_add(u64::from_le_bytes(length))?;
        (end <= self.0.metadata().ok()?.len()).then_some(start..end)
    }

    /// Reads the mail in these bytes of the file.
    pub fn read(&self, range: &Range<u64>) -> io::Result<WrittenMail> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.0.read_exact_at(&mut bytes, range.start)?;
        borsh::from_slice(&bytes)
    }

    /// Erases everything before this offset.
    pub fn erase_before(&self, end: u64) {
        // Otherwise the bytes stay until the program's next start.
        let _ = fallocate(&self.0, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, end);
    }
}
