//! What a program writes to its output: the last of it, in a file and at hand.

use super::readiness::TextSearch;
use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, PipeReader, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    thread::{self, JoinHandle, sleep},
    time::{Duration, Instant},
};

/// How long the file may become. Then it is kept beside the next one, in place of the one before.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// How much is at hand.
const LAST_LINES_MAX: usize = 12;
const LINE_BYTES_MAX: usize = 400;

/// How long the rest may take to arrive from a program that ended.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(300);

/// See the module.
#[derive(Debug)]
pub struct Output {
    tail: Arc<Mutex<OutputTail>>,
    follower: JoinHandle<()>,
}

impl Output {
    /// Takes what comes out of a pipe until nobody can write to it any more.
    pub fn follow(pipe: PipeReader, path: PathBuf) -> io::Result<Self> {
        Self::follow_and_search(pipe, path, "")
    }

    /// The same, and looks out for a text.
    pub(super) fn follow_and_search(
        mut pipe: PipeReader,
        path: PathBuf,
        text: &str,
    ) -> io::Result<Self> {
        let tail = Arc::new(Mutex::new(OutputTail {
            search: TextSearch::new(text),
            ..OutputTail::default()
        }));
        let shared = Arc::clone(&tail);
        let mut file = LogFile::open(path);
        let follower = thread::Builder::new().name("output".into()).spawn(move || {
            let mut bytes = [0; 8192];
            // What cannot be kept is read all the same: a full pipe would stop the program.
            while let Ok(length @ 1..) = pipe.read(&mut bytes) {
                let read = bytes.get(..length).unwrap_or_default();
                shared.lock().unwrap_or_else(PoisonError::into_inner).push(read);
                file.write(read);
            }
        })?;
        Ok(Self { tail, follower })
    }

    /// Whether that text has come.
    pub(super) fn has_found_text(&self) -> bool {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner).search.has_found()
    }

    /// Its last lines.
    pub fn last_words(&self) -> String {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner).text()
    }

    /// The last lines of a program that ended: what it wrote may still be on its way.
    pub fn all_last_words(&self) -> String {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !self.follower.is_finished() && Instant::now() < deadline {
            sleep(Duration::from_millis(2));
        }
        self.last_words()
    }
}

/// The last lines, without those that are empty.
#[derive(Debug, Default)]
struct OutputTail {
    lines: VecDeque<Vec<u8>>,
    is_line_open: bool,
    search: TextSearch,
}

impl OutputTail {
    fn push(&mut self, bytes: &[u8]) {
        self.search.feed(bytes);
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_line_open {
                self.lines.push_back(Vec::new());
            }
            let (text, is_complete) = match part.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (part, false),
            };
            if let Some(line) = self.lines.back_mut() {
                let length = LINE_BYTES_MAX.saturating_sub(line.len()).min(text.len());
                line.extend_from_slice(text.get(..length).unwrap_or_default());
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
            // Colours and the like would change the terminal that shows them.
            text.trim_end().replace(|c: char| c.is_control() && c != '\t', "")
        };
        self.lines.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

/// A file that does not grow for ever.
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
        // A full disk loses output of the program, and nothing else.
        if let Some(file) = &mut self.file
            && file.write_all(bytes).is_ok()
        {
            self.length = self.length.saturating_add(bytes.len() as u64);
        }
    }
}

fn rotated_path(path: &Path) -> PathBuf {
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
