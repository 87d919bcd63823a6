//! The audit log: the operations that the gate executed, and the instances that voted for them.
//!
//! Each line is a JSON object with the SHA-256 of the previous line, so a changed or removed line
//! in the middle is detected. Votes are written to the file before their operation runs, and are on
//! disk before it commits. After a crash, the log lists the commits without an outcome, and the
//! gate asks the database about them.
//!
//! If the disk is full, lines wait in memory, and nothing runs until they are written. So the gate
//! continues by itself once there is space.

use super::{idempotency_keys::IdempotencyKeys, signed::check_line};
use crate::auth::PublicKey;
use quorate_system::{clock::wall_clock, files::sync_parent, locked};
use quorate_types::Digest;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fs::{File, OpenOptions, TryLockError},
    io::{self, BufRead as _, BufReader, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread,
};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

/// How many operations may wait for the disk.
const WAITING_MAX: usize = 10_000;

/// How many bytes may wait in memory while the disk is full. Beyond that, the log stops.
const UNWRITTEN_BYTES_MAX: usize = 256 << 20;

/// After a restart, the gate refuses the requests that ran an operation within this time.
const REMEMBERED_MS: u64 = 600_000;

/// How many nonces a check remembers, to detect a signature that is used twice.
const NONCES_MAX: usize = 1 << 20;

/// The file's name in the gate's folder.
pub const AUDIT_LOG: &str = "audit.log";

/// An error that makes an audit log unusable.
#[derive(Debug, Error)]
pub enum AuditLogError {
    /// The file cannot be read or written.
    #[error("{path}: {1}", path = .0.display())]
    File(PathBuf, io::Error),
    /// The hash chain is broken at this line. The first line has the number 1.
    #[error("{path}: the hash chain is broken at line {1}", path = .0.display())]
    Changed(PathBuf, u64),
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
    /// The requests that committed a change under an `Idempotency-Key`.
    pub(crate) keys: IdempotencyKeys,
    /// The transactions whose commit has no logged outcome, by request and transaction number.
    pub(crate) unsettled: BTreeMap<(String, u64), TransactionId>,
    /// The requests that executed something recently.
    pub(crate) sessions: BTreeSet<String>,
    /// The offset at which the last complete line ends.
    end: u64,
}

/// The data with which the database can determine whether a transaction committed.
#[derive(Clone, Debug)]
pub(crate) struct TransactionId {
    pub(crate) number: String,
    /// The server's start time.
    pub(crate) server: String,
    /// How many bytes of the server's write-ahead log were on disk when the gate queried the id.
    pub(crate) wal: Option<u64>,
}

impl AuditSummary {
    /// Reads a whole log and checks its hash chain. Ignores a last line that a crash cut off.
    pub fn read(path: &Path) -> Result<Self, AuditLogError> {
        Self::check(path, &[])
    }

    /// Like [`Self::read`], but also checks the signatures of all operations from the first signed
    /// one on; earlier ones ran before the gate had keys. `keys` lists the gate's key sets, oldest
    /// first. After a line that a newer set signed, the older sets are no longer accepted.
    pub fn check(path: &Path, mut keys: &[Vec<PublicKey>]) -> Result<Self, AuditLogError> {
        let mut nonces = HashSet::new();
        let file_error = |reason| AuditLogError::File(path.to_owned(), reason);
        let mut reader = BufReader::new(File::open(path).map_err(file_error)?);
        let (mut summary, mut line) = (Self::default(), Vec::new());
        loop {
            line.clear();
            // A crash may cut a line within a character.
            let length = reader.read_until(b'\n', &mut line).map_err(file_error)?;
            let Some(text) = line.strip_suffix(b"\n") else { return Ok(summary) };
            summary.lines += 1;
            let value: Map<String, Value> = serde_json::from_slice(text).unwrap_or_default();
            if value.get("previous") != Some(&json!(summary.head)) {
                return Err(AuditLogError::Changed(path.to_owned(), summary.lines));
            }
            let is_operation = value.get("do") == Some(&json!("operation")) && !keys.is_empty();
            if is_operation && (summary.signed > 0 || value.contains_key("signatures")) {
                if nonces.len() > NONCES_MAX {
                    nonces.clear();
                }
                let check = |(index, set): (_, &Vec<_>)| Some((index, check_line(&value, set)?));
                let (index, used) = keys.iter().enumerate().find_map(check).unzip();
                keys = &keys[index.unwrap_or(0)..];
                if !used.is_some_and(|used| used.into_iter().all(|it| nonces.insert(it))) {
                    return Err(AuditLogError::Unsigned(path.to_owned(), summary.lines));
                }
                summary.signed += 1;
            }
            summary.head = hash(text);
            summary.end += length as u64;
            summary.add(&value);
        }
    }

    fn add(&mut self, line: &Map<String, Value>) {
        let text = |name: &str| line.get(name).and_then(Value::as_str).unwrap_or_default();
        let number = |name: &str| line.get(name).and_then(Value::as_u64).unwrap_or(0);
        let session = text("session").to_owned();
        let position = (session.clone(), number("transaction"));
        match text("do") {
            "operation" => {
                self.operations += 1;
                if number("at") >= wall_clock().0.saturating_sub(REMEMBERED_MS) {
                    self.sessions.insert(session);
                }
            }
            "changes" => {
                let (number, server) = (text("xid").to_owned(), text("server").to_owned());
                let wal = line.get("wal").and_then(Value::as_u64);
                self.unsettled.insert(position, TransactionId { number, server, wal });
            }
            "committed" | "forgotten" | "finished" | "unknown" => {
                self.committed += u64::from(text("do") == "committed");
                self.keys.note_effect(&session);
                self.unsettled.remove(&position);
            }
            "aborted" => drop(self.unsettled.remove(&position)),
            "deviation" => self.deviations += 1,
            _ => {}
        }
    }
}

/// Writes the log. A separate thread waits for the disk.
#[derive(Debug)]
pub(crate) struct AuditLog {
    file: Arc<File>,
    /// The hash of the last line, or the error that stopped the log.
    pub(crate) head: Mutex<Result<String, String>>,
    /// The bytes that are not written yet. Lock this after `head`.
    unwritten: Mutex<Vec<u8>>,
    syncs: mpsc::Sender<oneshot::Sender<Result<(), String>>>,
}

impl AuditLog {
    /// Opens or creates a log.
    pub(crate) fn open(path: &Path) -> Result<(Self, AuditSummary), AuditLogError> {
        let file_error = |reason| AuditLogError::File(path.to_owned(), reason);
        let file = OpenOptions::new().append(true).create(true).open(path).map_err(file_error)?;
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(file_error(io::Error::other("another gate uses it: use another --dir")));
        }
        let summary = AuditSummary::read(path)?;
        if summary.lines == 0 {
            let path = path.display();
            tracing::info!(%path, "the audit log is new: no earlier Idempotency-Key is known");
        }
        // Remove a line that a crash cut off.
        file.set_len(summary.end).map_err(file_error)?;
        sync_parent(path).map_err(file_error)?;
        let (syncs, waiting) = mpsc::channel(WAITING_MAX);
        let file = Arc::new(file);
        let synced = Arc::clone(&file);
        let builder = thread::Builder::new().name("audit-log".into());
        builder.spawn(move || run_syncs(&synced, waiting)).map_err(file_error)?;
        let head = Mutex::new(Ok(summary.head.clone()));
        Ok((Self { file, head, unwritten: Mutex::default(), syncs }, summary))
    }

    /// Appends a line, which then survives a crash of this process. [`Self::check`] reports errors.
    pub(crate) fn write(&self, line: Value) {
        let mut head = locked(&self.head);
        let (Value::Object(mut line), Ok(previous)) = (line, &*head) else { return };
        line.insert("at".to_owned(), wall_clock().0.into());
        line.insert("previous".to_owned(), previous.as_str().into());
        let mut text = Value::Object(line).to_string().into_bytes();
        let next = hash(&text);
        text.push(b'\n');
        let mut unwritten = locked(&self.unwritten);
        unwritten.append(&mut text);
        *head = match drain_into(&*self.file, &mut unwritten) {
            Err(error) if unwritten.len() > UNWRITTEN_BYTES_MAX => Err(error.to_string()),
            _ => Ok(next),
        };
    }

    /// Retries the unwritten lines, and fails unless all lines are now in the file.
    pub(crate) fn check(&self) -> Result<(), String> {
        locked(&self.head).as_ref().map_err(String::clone)?;
        drain_into(&*self.file, &mut locked(&self.unwritten)).map_err(|error| error.to_string())
    }

    /// Waits until all earlier lines are on disk.
    pub(crate) async fn sync(&self) -> Result<(), String> {
        self.check()?;
        // Writes to a deleted file still succeed, but are lost when the gate exits.
        if self.file.metadata().is_ok_and(|it| it.nlink() == 0) {
            return Err("it was deleted; restore it, and restart the gate".to_owned());
        }
        let (done, waiting) = oneshot::channel();
        let _ = self.syncs.send(done).await;
        waiting.await.unwrap_or_else(|_| Err("its thread ended".to_owned()))
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        // Unlock explicitly: the sync thread keeps the file open a moment longer.
        let _ = self.file.unlock();
    }
}

/// Writes `bytes`, and leaves in it those that could not be written.
fn drain_into(mut file: impl Write, bytes: &mut Vec<u8>) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => drop(bytes.drain(..written)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Syncs the file once for all waiting callers. After a failure, data may be lost, so all fail.
fn run_syncs(file: &File, mut waiting: mpsc::Receiver<oneshot::Sender<Result<(), String>>>) {
    let (mut batch, mut synced) = (Vec::new(), Ok(()));
    while waiting.blocking_recv_many(&mut batch, WAITING_MAX) > 0 {
        synced = synced.and_then(|()| file.sync_data().map_err(|error| error.to_string()));
        for done in batch.drain(..) {
            let _ = done.send(synced.clone());
        }
    }
}

fn hash(line: &[u8]) -> String {
    Digest(Sha256::digest(line).into()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append_lines(path: &Path, lines: &[Value]) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let (log, _) = AuditLog::open(path).unwrap();
            assert!(AuditLog::open(path).is_err(), "two gates share a log");
            for line in lines {
                log.write(line.clone());
            }
            log.sync().await.unwrap();
        });
    }

    #[test]
    fn a_log_continues_after_a_crash_and_lists_commits_without_an_outcome() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(AUDIT_LOG);
        let line = |event| json!({"do": event, "session": "s", "transaction": 3, "xid": "77"});
        append_lines(&path, &[line("operation"), line("changes")]);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"{\"do\":\"com\xc3").unwrap();
        let summary = AuditSummary::read(&path).unwrap();
        assert_eq!(summary.unsettled[&("s".to_owned(), 3)].number, "77");
        append_lines(&path, &[line("committed")]);
        let summary = AuditSummary::read(&path).unwrap();
        assert_eq!((summary.lines, summary.committed, summary.unsettled.len()), (3, 1, 0));
    }

    #[test]
    fn a_log_loses_no_line_while_the_disk_is_full() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(AUDIT_LOG);
        let (mut log, _) = AuditLog::open(&path).unwrap();
        let full = Arc::new(OpenOptions::new().write(true).open("/dev/full").unwrap());
        let file = std::mem::replace(&mut log.file, full);
        log.write(json!({"do": "operation"}));
        log.write(json!({"do": "committed"}));
        assert!(log.check().unwrap_err().contains("No space left"));
        // The disk accepts a part of a line, and later the rest.
        let mut part = [0; 7];
        drain_into(&mut part[..], log.unwritten.get_mut().unwrap()).unwrap_err();
        (&*file).write_all(&part).unwrap();
        log.file = file;
        log.check().unwrap();
        let summary = AuditSummary::read(&path).unwrap();
        assert_eq!((summary.lines, summary.operations, summary.committed), (2, 1, 1));
    }

    #[tokio::test]
    async fn nothing_commits_once_the_log_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let (log, _) = AuditLog::open(&folder.path().join(AUDIT_LOG)).unwrap();
        log.sync().await.unwrap();
        folder.close().unwrap();
        assert!(log.sync().await.unwrap_err().contains("it was deleted"));
    }

    #[test]
    fn a_changed_or_removed_line_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(AUDIT_LOG);
        let lines: Vec<_> = (0..3).map(|n| json!({"do": "operation", "price": n})).collect();
        append_lines(&path, &lines);
        let text = std::fs::read_to_string(&path).unwrap();
        for changed in [
            text.replace("\"price\":1", "\"price\":9"),
            text[text.find('\n').unwrap() + 1..].to_owned(),
        ] {
            std::fs::write(&path, changed).unwrap();
            assert!(matches!(AuditSummary::read(&path), Err(AuditLogError::Changed { .. })));
        }
    }
}
