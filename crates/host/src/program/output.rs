//! What a program writes to its output: the last of it, in a file and at hand.

use super::readiness::Lookout;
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
const REST_MAX: Duration = Duration::from_millis(300);

/// See the module.
#[derive(Debug)]
pub struct Output {
    last: Arc<Mutex<Last>>,
    follower: JoinHandle<()>,
}

impl Output {
    /// Takes what comes out of a pipe until nobody can write to it any more.
    pub fn follow(pipe: PipeReader, path: PathBuf) -> io::Result<Self> {
        Self::follow_for(pipe, path, "")
    }

    /// The same, and looks out for a text.
    pub(super) fn follow_for(mut pipe: PipeReader, path: PathBuf, text: &str) -> io::Result<Self> {
        let last = Arc::new(Mutex::new(Last { lookout: Lookout::new(text), ..Last::default() }));
        let kept = Arc::clone(&last);
        let mut file = LogFile::open(path);
        let follower = thread::Builder::new().name("output".into()).spawn(move || {
            let mut bytes = [0; 8192];
            // What cannot be kept is read all the same: a full pipe would stop the program.
            while let Ok(length @ 1..) = pipe.read(&mut bytes) {
                let read = bytes.get(..length).unwrap_or_default();
                kept.lock().unwrap_or_else(PoisonError::into_inner).take_in(read);
                file.write(read);
            }
        })?;
        Ok(Self { last, follower })
    }

    /// Whether that text has come.
    pub(super) fn has_text(&self) -> bool {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).lookout.has_seen()
    }

    /// Its last lines.
    pub fn last_words(&self) -> String {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).text()
    }

    /// The last lines of a program that ended: what it wrote may still be on its way.
    pub fn all_last_words(&self) -> String {
        let until = Instant::now() + REST_MAX;
        while !self.follower.is_finished() && Instant::now() < until {
            sleep(Duration::from_millis(2));
        }
        self.last_words()
    }
}

/// The last lines, without those that are empty.
#[derive(Debug, Default)]
struct Last {
    lines: VecDeque<Vec<u8>>,
    is_open: bool,
    lookout: Lookout,
}

impl Last {
    fn take_in(&mut self, bytes: &[u8]) {
        self.lookout.read(bytes);
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_open {
                self.lines.push_back(Vec::new());
            }
            let (text, ends) = match part.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (part, false),
            };
            if let Some(line) = self.lines.back_mut() {
                let room = LINE_BYTES_MAX.saturating_sub(line.len()).min(text.len());
                line.extend_from_slice(text.get(..room).unwrap_or_default());
                if ends && line.trim_ascii().is_empty() {
                    self.lines.pop_back();
                }
            }
            self.is_open = !ends;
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
            let _ = fs::rename(&self.path, before(&self.path));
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

fn before(path: &Path) -> PathBuf {
    path.with_extension("log.before")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_at_hand_however_they_come() {
        let mut last = Last::default();
        last.take_in(b"first\n\n  \nsec");
        last.take_in(b"ond\n\x1b[31mthird");
        assert_eq!(last.text(), "first\nsecond\n[31mthird");
        last.take_in(&[b'x'; 10_000]);
        last.take_in(b"\n");
        for number in 0..100 {
            last.take_in(format!("{number}\n").as_bytes());
        }
        let text = last.text();
        assert_eq!(text.lines().count(), LAST_LINES_MAX);
        assert!(text.ends_with("\n99"), "{text}");
    }

    #[test]
    fn the_file_has_a_bound() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("output.log");
        let mut file = LogFile::open(path.clone());
        let megabyte = vec![b'x'; 1 << 20];
        (0..20).for_each(|_| file.write(&megabyte));
        let length = |path: &Path| path.metadata().unwrap().len();
        assert_eq!((length(&path), length(&before(&path))), (4 << 20, FILE_BYTES_MAX));
    }
}
