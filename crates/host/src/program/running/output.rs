//! Keeps the end of a program's output, in a file and in memory.

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use quorate_sandbox::{Notice, NoticeBoard};
use quorate_system::locked;
use quorate_version::readiness::TextSearch;
use rustix::io::ioctl_fionread;
use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, PipeReader, Read as _, Write as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread::{self, JoinHandle, sleep},
    time::{Duration, Instant},
};

/// The size at which the file is rotated. One older file is kept.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The limits of the output in memory.
const LAST_LINES_MAX: usize = 12;
const LINE_BYTES_MAX: usize = 400;

/// How long to wait for the remaining output of a program that has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(300);

/// The handle of a thread that reads a program's output.
#[derive(Debug)]
pub struct ProgramOutput {
    probe: OutputProbe,
    follower: JoinHandle<()>,
}

/// Shows how far a program's output has been read.
#[derive(Clone, Debug)]
pub(super) struct OutputProbe {
    pipe: Arc<PipeReader>,
    /// Its lock is held during each read, so bytes are either here or in the pipe.
    tail: Arc<Mutex<OutputTail>>,
}

impl OutputProbe {
    pub(super) fn is_drained(&self) -> bool {
        ioctl_fionread(&*self.pipe).unwrap_or(0) == 0
    }

    /// Returns whether the text is certainly not among what the program has written so far.
    pub(super) fn lacks_text(&self) -> bool {
        let tail = locked(&self.tail);
        self.is_drained() && !tail.search.has_found()
    }

    /// Waits for more output, and adds it to the tail. Returns its length, or 0 at the end.
    fn read(&self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut sources = [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)];
        while poll(&mut sources, PollTimeout::NONE) == Err(nix::Error::EINTR) {}
        let mut tail = locked(&self.tail);
        let length = (&*self.pipe).read(bytes)?;
        tail.push(bytes.get(..length).unwrap_or_default());
        Ok(length)
    }
}

impl ProgramOutput {
    /// Reads from a pipe until all writers have closed it, and appends to the file at `path`.
    pub fn follow(pipe: PipeReader, path: PathBuf) -> io::Result<Self> {
        Self::follow_and_search(pipe, path, "", NoticeBoard::default())
    }

    /// Like [`Self::follow`], and also searches the output for `text` and for notices.
    pub(crate) fn follow_and_search(
        pipe: PipeReader,
        path: PathBuf,
        text: &str,
        notices: NoticeBoard,
    ) -> io::Result<Self> {
        let search = TextSearch::new(text);
        let tail = Arc::new(Mutex::new(OutputTail { search, notices, ..OutputTail::default() }));
        let probe = OutputProbe { pipe: Arc::new(pipe), tail };
        let shared = probe.clone();
        let mut file = LogFile::open(path);
        let follower = thread::Builder::new().name("output".into()).spawn(move || {
            let mut bytes = [0; 8192];
            // Reading continues if the file fails, because a full pipe would block the program.
            while let Ok(length @ 1..) = shared.read(&mut bytes) {
                file.write(bytes.get(..length).unwrap_or_default());
            }
        })?;
        Ok(Self { probe, follower })
    }

    pub(super) fn probe(&self) -> OutputProbe {
        self.probe.clone()
    }

    /// Returns whether the output has contained the text.
    pub(crate) fn has_found_text(&self) -> bool {
        locked(&self.probe.tail).search.has_found()
    }

    /// Returns the last lines so far.
    pub fn last_lines(&self) -> String {
        locked(&self.probe.tail).text()
    }

    /// Returns the last lines of a program that has exited, after waiting briefly for the rest.
    pub fn final_lines(&self) -> String {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !self.follower.is_finished() && Instant::now() < deadline {
            sleep(Duration::from_millis(2));
        }
        self.last_lines()
    }
}

/// The last lines that are not empty.
#[derive(Debug, Default)]
struct OutputTail {
    lines: VecDeque<Vec<u8>>,
    is_line_open: bool,
    search: TextSearch,
    notices: NoticeBoard,
}

impl OutputTail {
    fn push(&mut self, bytes: &[u8]) {
        self.search.feed(bytes);
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_line_open {
                self.lines.push_back(Vec::new());
            }
            let text = part.strip_suffix(b"\n").unwrap_or(part);
            let is_complete = text.len() < part.len();
            if let Some(line) = self.lines.back_mut() {
                let length = LINE_BYTES_MAX.saturating_sub(line.len()).min(text.len());
                line.extend_from_slice(text.get(..length).unwrap_or_default());
                if is_complete && let Some(notice) = Notice::parse(line) {
                    self.notices.post(notice);
                }
                if is_complete && line.trim_ascii().is_empty() {
                    self.lines.pop_back();
                }
            }
            self.is_line_open = !is_complete;
            if self.lines.len() > LAST_LINES_MAX {
                self.lines.pop_front();
            }
        }
    }

    fn text(&self) -> String {
        let line = |line: &Vec<u8>| {
            let text = String::from_utf8_lossy(line);
            // Escape sequences would affect the terminal that shows the text.
            text.trim_end().replace(|c: char| c.is_control() && c != '\t', "")
        };
        self.lines.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

/// A file that is rotated at [`FILE_BYTES_MAX`].
struct LogFile {
    path: PathBuf,
    file: Option<File>,
    length: u64,
}

impl LogFile {
    fn open(path: PathBuf) -> Self {
        let file = File::options().create(true).append(true).open(&path).ok();
        let length = file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |it| it.len());
        Self { path, file, length }
    }

    fn write(&mut self, bytes: &[u8]) {
        if self.length >= FILE_BYTES_MAX {
            let _ = fs::rename(&self.path, rotated_path(&self.path));
            *self = Self::open(std::mem::take(&mut self.path));
        }
        // A full disk only loses the program's output.
        if let Some(file) = &mut self.file
            && file.write_all(bytes).is_ok()
        {
            self.length = self.length.saturating_add(bytes.len() as u64);
        }
    }
}

/// Adds the replica's own text to an output file.
pub(super) fn append(path: &Path, text: &str) {
    LogFile::open(path.to_owned()).write(text.as_bytes());
}

/// Returns the file with the output before that in this one.
#[must_use]
pub fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("log.before")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_however_the_output_is_split() {
        let mut tail = OutputTail::default();
        tail.push(b"first\n\n  \nsec");
        tail.push(b"ond\n\x1b[31mthird");
        assert_eq!(tail.text(), "first\nsecond\n[31mthird");
        tail.push(&[b'x'; 10_000]);
        tail.push(b"\n");
        for number in 0..100 {
            tail.push(format!("{number}\n").as_bytes());
        }
        let text = tail.text();
        assert_eq!(text.lines().count(), LAST_LINES_MAX);
        assert!(text.ends_with("\n99"), "{text}");
    }

    #[test]
    fn the_log_file_is_rotated() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("output.log");
        let mut file = LogFile::open(path.clone());
        let megabyte = vec![b'x'; 1 << 20];
        (0..20).for_each(|_| file.write(&megabyte));
        let length = |path: &Path| path.metadata().unwrap().len();
        assert_eq!((length(&path), length(&rotated_path(&path))), (4 << 20, FILE_BYTES_MAX));
    }
}
