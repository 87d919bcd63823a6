//! Notices that requests make an image write outside its volumes. The next start discards that.
//!
//! What it writes before its first request does not count, because each start repeats it.

use crate::program::{
    Notice, NoticeBoard,
    files::{self, is_cache},
};
use std::{
    collections::BTreeSet,
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::mpsc::{RecvTimeoutError, Sender, channel},
    thread,
    time::Duration,
};

const PERIOD: Duration = Duration::from_secs(3);

/// The most entries that one search reads.
const ENTRIES_MAX: usize = 100_000;

/// Nobody expects these folders to last.
const IGNORED: [&str; 7] = ["run", "tmp", "var/cache", "var/lock", "var/log", "var/run", "var/tmp"];

/// Searches the overlay's changes every few seconds, and once more when it is dropped.
#[derive(Debug)]
pub(crate) struct OutsideWrites {
    search: Search,
    /// The thread ends when this is dropped.
    thread: Option<Sender<()>>,
}

#[derive(Clone, Debug)]
struct Search {
    home: PathBuf,
    root: PathBuf,
    /// What precedes a folder in `--volume`.
    prefix: String,
    notices: NoticeBoard,
    /// The time of the first request, by the file system's clock.
    since: Option<(i64, i64)>,
}

fn changed_at(file: &Metadata) -> (i64, i64) {
    (file.ctime(), file.ctime_nsec())
}

impl OutsideWrites {
    /// `home` is the program's folder, and `root` has its image's files.
    pub(crate) fn new(home: &Path, root: &Path, notices: NoticeBoard) -> Self {
        let [home, root] = [home, root].map(Path::to_owned);
        let search = Search { home, root, prefix: String::new(), notices, since: None };
        Self { search, thread: None }
    }

    /// Says to which of the program's images the folders belong.
    pub(crate) fn of_image(mut self, name: &str) -> Self {
        if !name.is_empty() {
            self.search.prefix = format!("{name}=");
        }
        self
    }

    /// Begins to search, unless it has. After an error, the next request tries again.
    pub(crate) fn on_request(&mut self) -> io::Result<()> {
        if self.search.since.is_none() {
            let mark = File::create(self.search.mark())?;
            self.search.since = Some(changed_at(&mark.metadata()?));
        }
        if self.thread.is_none() {
            let search = self.search.clone();
            let (sender, dropped) = channel();
            thread::Builder::new().name("outside-writes".to_owned()).spawn(move || {
                while dropped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                    search.report();
                }
            })?;
            self.thread = Some(sender);
        }
        Ok(())
    }
}

impl Drop for OutsideWrites {
    fn drop(&mut self) {
        self.search.report();
    }
}

impl Search {
    fn report(&self) {
        for folder in self.changed_folders() {
            self.notices.post(Notice::WritesOutside(format!(
                "{}/{}",
                self.prefix,
                folder.display()
            )));
        }
    }

    /// Returns the folders that would keep the changed files if they were volumes.
    fn changed_folders(&self) -> BTreeSet<PathBuf> {
        let mut found = BTreeSet::new();
        let mut entries_left = ENTRIES_MAX;
        let Some(since) = self.since else { return found };
        let changes = files::changes(&self.home);
        let mut pending = vec![PathBuf::new()];
        while let Some(folder) = pending.pop() {
            let entries = fs::read_dir(changes.join(&folder)).into_iter().flatten().flatten();
            for entry in entries.take(entries_left) {
                entries_left -= 1;
                let path = folder.join(entry.file_name());
                let Ok(file) = entry.metadata() else {
                    continue;
                };
                if is_ignored(&path) || file.file_type().is_socket() || file.file_type().is_fifo() {
                    continue;
                }
                if file.is_dir() {
                    pending.extend((!is_supervisors(&entry.path())).then_some(path));
                } else if changed_at(&file) >= since {
                    found.insert(self.volume_for(&folder));
                }
            }
        }
        // The search may have met the files of the next start.
        if self.is_same_start(since) { found } else { BTreeSet::new() }
    }

    /// The file that is created at the first request.
    fn mark(&self) -> PathBuf {
        files::private(&self.home).join("first-request")
    }

    fn is_same_start(&self, since: (i64, i64)) -> bool {
        self.mark().metadata().is_ok_and(|mark| changed_at(&mark) == since)
    }

    /// Returns the highest folder that the program has created above a file, or else its own.
    fn volume_for(&self, folder: &Path) -> PathBuf {
        let is_created = |ancestor: &&Path| self.root.join(ancestor).symlink_metadata().is_err();
        folder.ancestors().take_while(is_created).last().unwrap_or(folder).to_owned()
    }
}

fn is_ignored(path: &Path) -> bool {
    IGNORED.iter().any(|ignored| path == Path::new(ignored))
        || path.file_name().is_some_and(is_cache)
}

/// s6 and runit keep a service's status beside a named pipe.
fn is_supervisors(folder: &Path) -> bool {
    folder.join("control").symlink_metadata().is_ok_and(|found| found.file_type().is_fifo())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_folders_of_lasting_files_that_requests_change_are_named() {
        let home = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("srv/shop")).unwrap();
        let write = |name: &str| {
            let path = files::changes(home.path()).join(name);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, "a")).unwrap()
        };
        let notices = NoticeBoard::default();
        let mut outside = OutsideWrites::new(home.path(), root.path(), notices.clone());
        ["etc/app.conf", "srv/shop/shop.db"].into_iter().for_each(write);
        // Some file systems have a coarse clock.
        thread::sleep(Duration::from_millis(20));
        outside.on_request().unwrap();
        ["srv/shop/shop.db", "srv/uploads/a/b", "var/log/app", "app/__pycache__/a.pyc"]
            .into_iter()
            .for_each(write);
        write("etc/service/shop/supervise/status");
        files::make_pipe(&files::changes(home.path()).join("etc/service/shop/supervise/control"))
            .unwrap();
        drop(outside);
        let expected = ["/srv/shop", "/srv/uploads"].map(|path| Notice::WritesOutside(path.into()));
        assert_eq!(notices.all(), expected.into());
    }
}
