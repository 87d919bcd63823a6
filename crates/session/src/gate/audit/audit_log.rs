//! The audit log: the operations that the gate executed, and the instances that voted for them.
//!
//! Each line is a JSON object with the SHA-256 of the previous line, so a changed or removed line
//! in the middle is detected. Votes are written to the file before their operation runs, and are on
//! disk before it commits. After a crash, the log lists the commits without an outcome, and the
//! gate asks the database about them.
//!
//! If the disk is full, lines wait in memory, and nothing runs until they are written. So the gate
//! continues by itself once there is space.
//!
//! A full file gets a number, and the hash chain continues in a new one.

use super::{
    log_folder::{AUDIT_LOG, LogFolder},
    memory::LogMemory,
    summary::{AuditLogError, AuditSummary, hash},
};
use quorate_system::{clock::wall_clock, locked};
use serde_json::{Map, Value};
use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Arc, Mutex, Once},
    thread,
};
use tokio::sync::{mpsc, oneshot};

/// How many operations may wait for the disk.
const WAITING_MAX: usize = 10_000;

/// How many bytes may wait in memory while the disk is full. Beyond that, the log stops.
const UNWRITTEN_BYTES_MAX: usize = 256 << 20;

/// A file is full once its lines have this many bytes. A later file's first line does not count.
const FILE_BYTES: u64 = 64 << 20;

/// If no new file can be created, the gate tries again after this fraction of a full file.
const RETRY_DIVISOR: u64 = 16;

type SyncRequest = oneshot::Sender<Result<(), String>>;

/// Writes the log. A separate thread waits for the disk.
#[derive(Debug)]
pub(crate) struct AuditLog {
    folder: LogFolder,
    file_bytes: u64,
    pub(crate) writer: Arc<Mutex<Writer>>,
    syncs: mpsc::Sender<SyncRequest>,
    is_used: Once,
}

/// The end of the log.
#[derive(Debug)]
pub(crate) struct Writer {
    file: Arc<File>,
    /// The file's number, and how many more bytes it takes.
    number: u64,
    room: u64,
    /// How many bytes it has been given, or `None` once somebody has moved or truncated it.
    length: Option<u64>,
    /// The hash of the last line, or the error that stopped the log.
    pub(crate) head: Result<String, String>,
    /// The bytes that are not written yet.
    unwritten: Vec<u8>,
    memory: LogMemory,
}

impl AuditLog {
    /// Opens or creates the log in a folder.
    pub(crate) fn open(folder: &Path) -> Result<(Self, LogMemory), AuditLogError> {
        Self::with_file_bytes(folder, FILE_BYTES)
    }

    fn with_file_bytes(folder: &Path, file_bytes: u64) -> Result<(Self, LogMemory), AuditLogError> {
        let path = folder.join(AUDIT_LOG);
        let file_error = |reason| AuditLogError::File(path.clone(), reason);
        let folder = LogFolder::lock(folder).map_err(file_error)?;
        let file = folder.open_newest().map_err(file_error)?;
        let AuditSummary { lines, head, continues, memory, start, end, .. } =
            AuditSummary::read(&path)?;
        if lines == 0 {
            folder.check_unused().map_err(file_error)?;
        }
        // Remove a line that a crash cut off.
        file.set_len(end).map_err(file_error)?;
        let writer = Arc::new(Mutex::new(Writer {
            file: Arc::new(file),
            number: continues.map_or(1, |continuation| continuation.file),
            room: file_bytes.saturating_sub(end - start),
            length: Some(end),
            head: Ok(head),
            unwritten: Vec::new(),
            memory: memory.clone(),
        }));
        let ((syncs, waiting), synced) = (mpsc::channel(WAITING_MAX), Arc::clone(&writer));
        let builder = thread::Builder::new().name("audit-log".into());
        builder.spawn(move || run_syncs(&synced, waiting)).map_err(file_error)?;
        let log = Self { folder, file_bytes, writer, syncs, is_used: Once::new() };
        if lines == 0 {
            let path = path.display();
            tracing::info!(%path, "the audit log is new: no earlier Idempotency-Key is known");
        } else {
            log.is_used.call_once(|| log.folder.mark_used());
        }
        log.continue_if_full(&mut locked(&log.writer));
        Ok((log, memory))
    }

    /// Appends a line, which then survives a crash of this process. [`Self::check`] reports errors.
    pub(crate) fn write(&self, line: Value) {
        let writer = &mut *locked(&self.writer);
        let (Value::Object(mut line), Ok(previous)) = (line, &writer.head) else { return };
        let (mut text, next) = encode(&mut line, previous);
        writer.memory.add(&line);
        writer.room = writer.room.saturating_sub(text.len() as u64);
        writer.length = writer.length.map(|length| length + text.len() as u64);
        writer.unwritten.append(&mut text);
        writer.head = match drain_into(&*writer.file, &mut writer.unwritten) {
            Err(error) if writer.unwritten.len() > UNWRITTEN_BYTES_MAX => Err(error.to_string()),
            _ => Ok(next),
        };
        self.continue_if_full(writer);
    }

    fn continue_if_full(&self, writer: &mut Writer) {
        let (0, [], Ok(previous)) = (writer.room, &writer.unwritten[..], &writer.head) else {
            return;
        };
        // A deleted file stops all commits, until the operator has dealt with the lost evidence.
        if is_deleted(&writer.file) {
            return;
        }
        let number = self.folder.free_number(writer.number);
        let (text, head) = encode(&mut writer.memory.first_line(number + 1), previous);
        // The next file must never be on the disk without the lines that it follows.
        if let Err(error) = writer.file.sync_data() {
            writer.head = Err(error.to_string());
            return;
        }
        let next = match self.folder.prepare_next(&text) {
            Ok(next) => next,
            Err(error) => {
                tracing::warn!(%error, "the audit log's file grows, because no new one can begin");
                writer.room = self.file_bytes / RETRY_DIVISOR;
                return;
            }
        };
        if let Err(error) = self.folder.switch(&writer.file, number) {
            writer.head = Err(format!("its next file cannot begin: {error}; restart the gate"));
            return;
        }
        tracing::info!("{AUDIT_LOG}.{number} is complete, and can be archived");
        (writer.file, writer.head) = (Arc::new(next), Ok(head));
        (writer.number, writer.room) = (number + 1, self.file_bytes);
        writer.length = Some(text.len() as u64);
    }

    /// Begins a new file if the next start would not find the whole of this one, as after
    /// `logrotate`.
    fn continue_if_displaced(&self, writer: &mut Writer) {
        let (Some(length), Ok(file)) = (writer.length, writer.file.metadata()) else { return };
        let is_truncated = file.len() + (writer.unwritten.len() as u64) < length;
        if is_truncated || !self.folder.is_newest(&file) {
            tracing::warn!("{AUDIT_LOG} was moved or truncated; archive only {AUDIT_LOG}.N");
            (writer.length, writer.room) = (None, 0);
            self.continue_if_full(writer);
        }
    }

    /// Retries the unwritten lines, and fails unless all lines are now in the file.
    pub(crate) fn check(&self) -> Result<(), String> {
        let Writer { file, head, unwritten, .. } = &mut *locked(&self.writer);
        head.as_ref().map_err(String::clone)?;
        drain_into(&**file, unwritten).map_err(|error| error.to_string())
    }

    /// Waits until all earlier lines are on disk.
    pub(crate) async fn sync(&self) -> Result<(), String> {
        self.continue_if_displaced(&mut locked(&self.writer));
        self.check()?;
        if is_deleted(&locked(&self.writer).file) {
            return Err("it was deleted; restore it, and restart the gate".to_owned());
        }
        let (done, waiting) = oneshot::channel();
        let _ = self.syncs.send(done).await;
        waiting.await.unwrap_or_else(|_| Err("its thread ended".to_owned()))?;
        self.is_used.call_once(|| self.folder.mark_used());
        Ok(())
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        // Unlock explicitly: the sync thread keeps the file open a moment longer.
        let _ = locked(&self.writer).file.unlock();
    }
}

/// Completes a line, and returns its bytes and its hash.
fn encode(line: &mut Map<String, Value>, previous: &str) -> (Vec<u8>, String) {
    line.insert("at".to_owned(), wall_clock().0.into());
    line.insert("previous".to_owned(), previous.into());
    let mut text = serde_json::to_vec(line).expect("a JSON object can be written");
    let head = hash(&text);
    text.push(b'\n');
    (text, head)
}

/// Writes to a deleted file still succeed, but are lost when the gate exits.
fn is_deleted(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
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
fn run_syncs(writer: &Mutex<Writer>, mut waiting: mpsc::Receiver<SyncRequest>) {
    let (mut batch, mut synced) = (Vec::new(), Ok(()));
    while waiting.blocking_recv_many(&mut batch, WAITING_MAX) > 0 {
        // Lines in an older file were synced before this one began.
        let file = Arc::clone(&locked(writer).file);
        synced = synced.and_then(|()| file.sync_data().map_err(|error| error.to_string()));
        // Only one of two syncs of a file learns of an error. A switch then stops the log.
        synced = synced.and_then(|()| locked(writer).head.clone().map(drop));
        for done in batch.drain(..) {
            let _ = done.send(synced.clone());
        }
    }
}

#[cfg(test)]
mod tests;
