//! `quorate logs`: prints the output of a member's instance.

use crate::{Console, Exit, Failure, files, output_text::printable};
use quorate_host::program::{OutputFiles, rotated_path};
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, BufReader, Read as _, Seek as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

const POLL_PERIOD: Duration = Duration::from_millis(100);

/// A longer line is printed in pieces.
const LINE_BYTES_MAX: u64 = 64 << 10;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate logs --config replica/quorate.toml\n  \
    quorate logs db --follow\n\n\
    Reads this member's own files, so its replica need not run. Each image keeps its last 8 to\n\
    16 MiB. After a restart, the replay prints the output of earlier requests again.")]
pub(crate) struct Logs {
    /// The service or further image [default: all, each line with its name]
    #[arg(value_name = "NAME")]
    image: Option<String>,
    /// Keep printing what is added
    #[arg(short, long)]
    follow: bool,
    /// Print the output of the last `quorate exec` instead
    #[arg(long, conflicts_with = "image")]
    exec: bool,
    /// The quorate.toml of a replica
    #[arg(long, value_name = "FILE")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

impl Logs {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let config = files::load_config(&self.config)?;
        let plan = config.program().ok_or_else(|| {
            Failure::usage("deploy-no-program", "this replica runs no program, so it has no output")
        })?;
        let mut followers = BTreeMap::new();
        loop {
            let chosen = self.choose(&OutputFiles::of(plan))?;
            let has_names = chosen.len() > 1;
            for (name, path) in chosen {
                let mut print = |line: &[u8]| {
                    let text = printable(line);
                    let text = text.trim_end_matches('\n');
                    if has_names {
                        let json = json!({ "image": name, "line": text });
                        console.result(&json, format_args!("{name} | {text}"));
                    } else {
                        console.result(&json!({ "image": name, "line": text }), text);
                    }
                };
                let follower: &mut Follower = followers.entry(path.clone()).or_default();
                follower.read(&path, &mut print).map_err(|error| Failure::file(&path, &error))?;
                if !self.follow {
                    follower.flush(&mut print);
                }
            }
            if !self.follow || console.is_closed() {
                return Ok(Exit::Done);
            }
            sleep(POLL_PERIOD);
        }
    }

    fn choose(&self, all: &OutputFiles) -> Result<Vec<(String, PathBuf)>, Failure> {
        if self.exec {
            return Ok(vec![("exec".to_owned(), all.of_one_off.clone())]);
        }
        let Some(wanted) = &self.image else { return Ok(all.of_images.clone()) };
        let found = all.of_images.iter().find(|(name, _path)| name.eq_ignore_ascii_case(wanted));
        let names = Vec::from_iter(all.of_images.iter().map(|(name, _path)| name.as_str()));
        let message = format!("the program has no image {wanted:?}, only {}", names.join(", "));
        Ok(vec![found.ok_or_else(|| Failure::usage("arguments", message))?.clone()])
    }
}

/// Reads a file that is rotated, emptied or replaced from time to time.
#[derive(Default)]
struct Follower {
    file: Option<BufReader<File>>,
    has_begun: bool,
    /// The line that has no end yet.
    line: Vec<u8>,
}

impl Follower {
    fn read(&mut self, path: &Path, print: &mut impl FnMut(&[u8])) -> io::Result<()> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.file = open(&rotated_path(path))?;
        }
        // It is opened first, so that the old one is read to its very end.
        let newest = open(path)?;
        self.read_to_end(print)?;
        let inode =
            |file: &Option<BufReader<File>>| Some(file.as_ref()?.get_ref().metadata().ok()?.ino());
        if inode(&newest) != inode(&self.file) {
            self.file = newest;
            self.read_to_end(print)?;
        }
        Ok(())
    }

    fn read_to_end(&mut self, print: &mut impl FnMut(&[u8])) -> io::Result<()> {
        let Some(mut file) = self.file.take() else { return Ok(()) };
        if file.get_ref().metadata()?.len() < file.stream_position()? {
            file.rewind()?;
        }
        while file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line)? > 0 {
            if self.line.ends_with(b"\n") || self.line.len() as u64 >= LINE_BYTES_MAX {
                self.flush(print);
            }
        }
        self.file = Some(file);
        Ok(())
    }

    fn flush(&mut self, print: &mut impl FnMut(&[u8])) {
        if !self.line.is_empty() {
            print(&std::mem::take(&mut self.line));
        }
    }
}

fn open(path: &Path) -> io::Result<Option<BufReader<File>>> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(BufReader::new).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn no_line_is_lost_or_repeated_when_the_file_is_rotated_or_emptied() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("output.log");
        let mut follower = Follower::default();
        let mut lines_after = |text: &str| {
            fs::write(&path, text).unwrap();
            let mut lines = Vec::new();
            follower.read(&path, &mut |line| lines.push(printable(line))).unwrap();
            lines
        };
        fs::write(rotated_path(&path), "one\ntw").unwrap();
        assert_eq!(lines_after("o\nthr"), ["one\n", "two\n"]);
        fs::write(&path, "o\nthree\n").and(fs::rename(&path, rotated_path(&path))).unwrap();
        assert_eq!(lines_after("fourteen\n"), ["three\n", "fourteen\n"]);
        assert_eq!(lines_after("five\n"), ["five\n"]);
    }
}
