//! Tells the user what the doctor is doing. JSON output has none of this.

pub(super) use crate::silence::length;
use crate::{Console, members, output_text::printable};
use quorate_system::locked;
use regex::Regex;
use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt::Display,
    fs::{self, File},
    io::{Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    sync::{LazyLock, Mutex},
    time::{Duration, Instant, SystemTime},
};

const QUOTE_CHARACTERS_MAX: usize = 100;
const TAIL_BYTES: u64 = 4096;

pub(super) fn say(console: &Console, text: impl Display) {
    if !console.is_json() {
        console.note(text);
    }
}

/// The starts of the program.
#[derive(Default)]
pub(super) struct Starts(Mutex<StartList>);

#[derive(Default)]
struct StartList {
    count: u32,
    /// The folder of each instance that is starting, and when it began.
    running: BTreeMap<PathBuf, Instant>,
}

impl Starts {
    pub(super) fn count(&self) -> u32 {
        locked(&self.0).count
    }

    pub(super) fn reset(&self) {
        locked(&self.0).count = 0;
    }

    /// Performs the start of the instance with this folder.
    pub(super) async fn watch<T>(&self, home: &Path, start: impl Future<Output = T>) -> T {
        locked(&self.0).count += 1;
        locked(&self.0).running.insert(home.to_owned(), Instant::now());
        let result = start.await;
        locked(&self.0).running.remove(home);
        result
    }

    /// Shows each start that takes a while, with the program's last line of output.
    pub(super) async fn show(&self, console: &Console) -> Infallible {
        let mut bar = None;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let running = locked(&self.0).running.clone().pop_first();
            let Some((home, began)) = running else {
                bar = None;
                console.set_detail(None);
                continue;
            };
            let last = last_output(&home).map(|(_time, line)| format!(": {}", quote(&line)));
            let elapsed = length(began.elapsed());
            let text = format!("starting the program ({elapsed}){}", last.unwrap_or_default());
            let bar = bar.get_or_insert_with(|| console.progress_bar(0, "{wide_msg}"));
            bar.set_message(text.clone());
            console.set_detail(Some(text));
        }
    }
}

/// Returns the last line that one of an instance's images has printed, and when.
pub(super) fn last_output(home: &Path) -> Option<(SystemTime, String)> {
    let files = fs::read_dir(home).ok()?.flatten();
    let logs = files.filter(|file| file.file_name().to_string_lossy().starts_with("output"));
    logs.filter_map(|file| last_line(&file.path())).max()
}

fn last_line(path: &Path) -> Option<(SystemTime, String)> {
    let metadata = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    let (mut file, mut tail) = (File::open(path).ok()?, Vec::new());
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(TAIL_BYTES))).ok()?;
    file.take(TAIL_BYTES).read_to_end(&mut tail).ok()?;
    let is_own =
        |line: &str| ["(quorate ", "quorate notices: "].iter().any(|it| line.starts_with(it));
    let text = printable(&tail);
    let line = text.lines().rfind(|line| !line.trim().is_empty() && !is_own(line))?.to_owned();
    Some((metadata.modified().ok()?, line))
}

/// Shortens a line of output. Scripts take the doctor's first URL for that of the recording.
pub(super) fn quote(line: &str) -> String {
    static URL: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"\w+://\S*").ok());
    let line = URL.as_ref().map_or(line.into(), |url| url.replace_all(line, "URL"));
    members::printable(line.trim()).chars().take(QUOTE_CHARACTERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_output_is_quoted_without_urls_or_control_characters() {
        let home = tempfile::tempdir().unwrap();
        assert_eq!(last_output(home.path()), None);
        let text = format!(
            "{}\n\x1b[1mat http://db:80/a\tnow\x07\nquorate notices: a\n\n",
            "x".repeat(10_000)
        );
        fs::write(home.path().join("output-db.log"), text).unwrap();
        assert_eq!(quote(&last_output(home.path()).unwrap().1), "at URL now");
        assert_eq!(quote(&"\u{e4}".repeat(200)).chars().count(), QUOTE_CHARACTERS_MAX);
        assert_eq!([9, 90].map(Duration::from_secs).map(length), ["9 s", "1 min 30 s"]);
    }
}
