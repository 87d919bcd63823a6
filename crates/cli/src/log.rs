//! Writes a server's log events to standard error or to a file.
//!
//! A separate thread writes them, so a full disk, a hanging disk or a stalled reader never blocks
//! the code that logs. Lines that cannot be written in time are dropped and counted.

use crate::Failure;
use std::{
    fs::{File, OpenOptions},
    io::{self, IsTerminal as _, Write},
    os::unix::fs::OpenOptionsExt as _,
    panic,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};
use tracing::{error, info, warn};
use tracing_subscriber::EnvFilter;

/// How many lines may wait to be written.
const LINES_MAX: usize = 4_096;

/// How long the process waits at exit for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The logging option of long-running commands.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct LogArgument {
    /// Append log events to this file instead of standard error. SIGHUP reopens it, for logrotate
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

/// Flushes the log when it is dropped.
pub(crate) struct LogGuard(SyncSender<Message>);

/// A message to the writer thread.
enum Message {
    Line(Vec<u8>),
    Reopen,
    /// Asks for a reply once all earlier messages are handled.
    Flush(SyncSender<()>),
}

impl LogArgument {
    /// Starts logging at the level that `QUORATE_LOG` sets. SIGHUP no longer ends the process.
    pub(crate) fn start(&self, json: bool) -> Result<LogGuard, Failure> {
        let failed = |error| Failure::failed("runtime", format!("cannot start logging: {error}"));
        let sink = match &self.log {
            None => Sink::StandardError,
            Some(path) => Sink::File {
                file: open(path).map_err(|error| Failure::file(path, &error))?,
                path: path.clone(),
            },
        };
        let (queue, messages) = sync_channel(LINES_MAX);
        let lost = Arc::new(AtomicU64::new(0));
        let writer = LogWriter { sink, is_torn: false, lost: Arc::clone(&lost) };
        let write = move || writer.run(&messages);
        thread::Builder::new().name("log".into()).spawn(write).map_err(failed)?;
        reopen_on_sighup(queue.clone()).map_err(failed)?;
        let filter = EnvFilter::try_from_env("QUORATE_LOG");
        let builder = tracing_subscriber::fmt()
            .with_env_filter(filter.unwrap_or_else(|_| EnvFilter::new("info")))
            // The subscriber would report a failed write with `eprintln!`, which can panic.
            .log_internal_errors(false)
            .with_writer(Arc::new(LineSender { queue: queue.clone(), lost }))
            .with_ansi(self.log.is_none() && io::stderr().is_terminal());
        // This fails only for a second subscriber, and the process has only one.
        let _ = if json { builder.json().try_init() } else { builder.try_init() };
        if self.log.is_some() {
            log_panics();
        }
        Ok(LogGuard(queue))
    }

    /// Logs why the process exits. Standard error gets it too, but may be discarded.
    pub(crate) fn record_failure(&self, failure: &Failure) {
        if self.log.is_some() {
            error!(code = %failure.code, "{}", failure.message);
        }
    }
}

/// Copies panics to the log, because standard error may be discarded when there is a log file.
fn log_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        error!(code = "panic", "{panic}");
        print(panic);
    }));
}

/// A log quotes the program's output, so only its owner may read a new one.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// Handles SIGHUP on a separate thread, so that it works even while the process is busy.
fn reopen_on_sighup(queue: SyncSender<Message>) -> io::Result<()> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let mut hangups = {
        let _entered = runtime.enter();
        signal(SignalKind::hangup())?
    };
    let listen = async move {
        while hangups.recv().await.is_some() {
            if queue.send(Message::Reopen).is_err() {
                return;
            }
        }
    };
    thread::Builder::new().name("hangup".into()).spawn(move || runtime.block_on(listen))?;
    Ok(())
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let (written, wait) = sync_channel(1);
        while self.0.try_send(Message::Flush(written.clone())).is_err() {
            if Instant::now() > deadline {
                return;
            }
            thread::sleep(Duration::from_millis(10));
        }
        let _ = wait.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }
}

/// Queues the subscriber's lines. Never blocks and never fails.
struct LineSender {
    queue: SyncSender<Message>,
    lost: Arc<AtomicU64>,
}

impl Write for &LineSender {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Message::Line(line.to_vec())).is_err() {
            self.lost.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The destination of log lines.
enum Sink {
    StandardError,
    File { file: File, path: PathBuf },
}

impl Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::StandardError => io::stderr().lock().write_all(bytes),
            Self::File { file, .. } => file.write_all(bytes),
        }
    }

    /// Reopens the file by its path. If that fails, the old file stays in use.
    fn reopen(&mut self) {
        let Self::File { file, path } = self else { return };
        match open(path) {
            Ok(opened) => {
                *file = opened;
                info!(file = %path.display(), "reopened the log file");
            }
            Err(error) => warn!(
                file = %path.display(), %error, code = "file",
                "cannot reopen the log file; still writing to the old one"
            ),
        }
    }
}

/// The state of the writer thread.
struct LogWriter {
    sink: Sink,
    /// Whether the last line may be incomplete, so that the next one must start with a newline.
    is_torn: bool,
    lost: Arc<AtomicU64>,
}

impl LogWriter {
    fn run(mut self, messages: &Receiver<Message>) {
        while let Ok(message) = messages.recv() {
            match message {
                Message::Line(line) => self.write(line),
                Message::Reopen => self.sink.reopen(),
                Message::Flush(written) => {
                    let _ = written.try_send(());
                }
            }
        }
    }

    fn write(&mut self, mut line: Vec<u8>) {
        if self.is_torn {
            line.insert(0, b'\n');
        }
        let written = self.sink.write(&line);
        self.is_torn = written.is_err();
        if written.is_err() {
            self.lost.fetch_add(1, Relaxed);
            return;
        }
        let lost = self.lost.swap(0, Relaxed);
        if lost > 0 {
            warn!(lines = lost, code = "log-lost", "lines before this one could not be written");
        }
    }
}
