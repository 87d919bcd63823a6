//! Reads the files of an audit log, and checks their hash chain and signatures.

use super::{
    memory::{CONTINUED, LogMemory},
    signed::check_line,
};
use crate::auth::PublicKey;
use quorate_types::Digest;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use std::{
    collections::HashSet,
    fs::File,
    io::{self, BufRead as _, BufReader},
    path::{Path, PathBuf},
};
use thiserror::Error;

/// How many nonces a check remembers, to detect a signature that is used twice.
const NONCES_MAX: usize = 1 << 20;

/// The first bytes of gzip, zstd, xz and bzip2.
const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh"];

/// An error that makes an audit log unusable.
#[derive(Debug, Error)]
pub enum AuditLogError {
    /// The file cannot be read or written.
    #[error("{path}: {1}", path = .0.display())]
    File(PathBuf, io::Error),
    /// The hash chain is broken at this line. The first line has the number 1.
    #[error("{path}: the hash chain is broken at line {1}", path = .0.display())]
    Changed(PathBuf, u64),
    /// The first file does not begin where the second one ends.
    #[error(
        "{later} does not continue {earlier}: pass each file once, oldest first",
        later = .0.display(),
        earlier = .1.display()
    )]
    NotContinued(PathBuf, PathBuf),
    /// The operation in this line lacks the signatures of f + 1 instances.
    #[error("{path}: f + 1 instances did not sign the operation in line {1}", path = .0.display())]
    Unsigned(PathBuf, u64),
}

/// The summary of an audit log.
#[derive(Debug, Default)]
pub struct AuditSummary {
    /// The number of lines.
    pub lines: u64,
    /// How many operations were executed.
    pub operations: u64,
    /// How many transactions were committed.
    pub committed: u64,
    /// How often an instance asked for a different operation than the others.
    pub deviations: u64,
    /// The hash of the last line. With it, an auditor can later prove that no earlier line changed.
    pub head: String,
    /// How many operations have signatures that were checked.
    pub signed: u64,
    /// Where the lines begin, if the log has earlier files that were not read.
    pub continues: Option<Continuation>,
    pub(crate) memory: LogMemory,
    /// The offsets in the last file at which its own events begin, and its last complete line ends.
    pub(super) start: u64,
    pub(super) end: u64,
}

/// The start of a later file of an audit log.
#[derive(Debug, Eq, PartialEq)]
pub struct Continuation {
    /// The file's number. The log's first file has the number 1.
    pub file: u64,
    /// The hash of the last line of the file before it.
    pub previous: String,
}

/// Checks the signatures of operations, from the first signed one on.
struct SignatureCheck<'a> {
    keys: &'a [Vec<PublicKey>],
    nonces: HashSet<String>,
}

impl SignatureCheck<'_> {
    fn accepts(&mut self, operation: &Map<String, Value>) -> bool {
        if self.nonces.len() > NONCES_MAX {
            self.nonces.clear();
        }
        let check = |(index, set): (_, &Vec<_>)| Some((index, check_line(operation, set)?));
        let Some((index, used)) = self.keys.iter().enumerate().find_map(check) else {
            return false;
        };
        self.keys = &self.keys[index..];
        used.into_iter().all(|nonce| self.nonces.insert(nonce))
    }
}

impl AuditSummary {
    /// Reads one file and checks its hash chain. Ignores a last line that a crash cut off.
    pub fn read(path: &Path) -> Result<Self, AuditLogError> {
        Self::check(&[path], &[])
    }

    /// Like [`Self::read`], for consecutive files, oldest first. It also checks the signatures of
    /// all operations from the first signed one on; earlier ones ran before the gate had keys.
    /// `keys` lists the gate's key sets, oldest first. After a line that a newer set signed, the
    /// older sets are no longer accepted.
    pub fn check(
        paths: &[impl AsRef<Path>],
        keys: &[Vec<PublicKey>],
    ) -> Result<Self, AuditLogError> {
        let (mut summary, mut earlier) = (Self::default(), None);
        let mut signatures = SignatureCheck { keys, nonces: HashSet::new() };
        for (count, path) in (1..).zip(paths.iter().map(AsRef::as_ref)) {
            let cut_line = summary.add_file(path, earlier.replace(path), &mut signatures)?;
            if let Some(line) = cut_line
                && count < paths.len()
            {
                return Err(AuditLogError::Changed(path.to_owned(), line));
            }
        }
        Ok(summary)
    }

    /// Returns the number of the last line, if it is cut off.
    fn add_file(
        &mut self,
        path: &Path,
        earlier: Option<&Path>,
        signatures: &mut SignatureCheck<'_>,
    ) -> Result<Option<u64>, AuditLogError> {
        let file_error = |reason| AuditLogError::File(path.to_owned(), reason);
        let not_continued =
            |earlier: &Path| AuditLogError::NotContinued(path.into(), earlier.into());
        let mut reader = BufReader::new(File::open(path).map_err(file_error)?);
        let first = reader.fill_buf().map_err(file_error)?;
        if COMPRESSED.iter().any(|start| first.starts_with(start)) {
            return Err(file_error(io::Error::other("it is compressed; unpack it first")));
        }
        let (mut bytes, mut number) = (Vec::new(), 0);
        (self.start, self.end) = (0, 0);
        loop {
            bytes.clear();
            // A crash may cut a line within a character.
            let length = reader.read_until(b'\n', &mut bytes).map_err(file_error)? as u64;
            let Some(text) = bytes.strip_suffix(b"\n") else { break };
            number += 1;
            let line: Map<String, Value> = serde_json::from_slice(text).unwrap_or_default();
            let member = |name: &str| line.get(name).and_then(Value::as_str);
            let (event, previous) = (member("do").unwrap_or_default(), member("previous"));
            if number == 1 && event == CONTINUED {
                self.start = length;
                let file = line.get("file").and_then(Value::as_u64);
                if let (None, Some(file), Some(previous)) = (earlier, file, previous) {
                    previous.clone_into(&mut self.head);
                    self.continues = Some(Continuation { file, previous: previous.to_owned() });
                }
            }
            if previous != Some(&self.head) {
                return Err(match earlier {
                    Some(earlier) if number == 1 => not_continued(earlier),
                    _ => AuditLogError::Changed(path.to_owned(), number),
                });
            }
            let is_signed = self.signed > 0 || line.contains_key("signatures");
            if event == "operation" && is_signed && !signatures.keys.is_empty() {
                if !signatures.accepts(&line) {
                    return Err(AuditLogError::Unsigned(path.to_owned(), number));
                }
                self.signed += 1;
            }
            self.head = hash(text);
            self.end += length;
            self.lines += 1;
            self.operations += u64::from(event == "operation");
            self.committed += u64::from(event == "committed");
            self.deviations += u64::from(event == "deviation");
            self.memory.add(&line);
        }
        match earlier {
            // A later file has its first line from the start.
            Some(earlier) if number == 0 => Err(not_continued(earlier)),
            _ if bytes.is_empty() => Ok(None),
            _ => Ok(Some(number + 1)),
        }
    }
}

/// Returns the hash with which the next line names this one.
pub(super) fn hash(line: &[u8]) -> String {
    Digest(Sha256::digest(line).into()).to_string()
}
