//! Gives each file that a program writes the agreed time of the request that wrote it.
//!
//! Servers derive `Last-Modified` and `ETag` from a file's time. That time differs slightly between
//! instances, and by much more in a replay. So before each request, the files written since the
//! previous one get the previous one's agreed time.
//!
//! From edition 3 on, a time that the program has set to a whole millisecond stays.

use super::unlocked::UnlockedFolder;
use quorate_system::{entries, files::short};
use quorate_version::{
    Behaviour, FilesError,
    layout::{self, is_set_time},
};
use rustix::{
    fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags},
    io::Errno,
};
use std::{
    collections::{BTreeSet, HashMap},
    ffi::OsStr,
    fs, io,
    mem::MaybeUninit,
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    },
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The maximum number of watched folders. Files in other folders keep their real time.
const FOLDERS_MAX: usize = 8_192;

/// The size of the buffer for inotify events.
const EVENTS_BYTES: usize = 16 << 10;

/// The fraction of a second that a file system must be able to store.
const PROBE_NANOS: i64 = 123_456_789;

/// An inotify watch of the program's working directory.
#[derive(Debug)]
pub struct FileTimes {
    events: OwnedFd,
    /// The folders of the state, and all that are watched below them.
    roots: Vec<PathBuf>,
    folders: HashMap<i32, PathBuf>,
    /// The time for the files that are written now.
    time: Option<SystemTime>,
    rules: Behaviour,
}

impl FileTimes {
    /// Starts to watch a program's folders. Files written before the first request get `time`.
    pub fn watch(home: &Path, time: Option<SystemTime>, rules: Behaviour) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let mut roots = vec![layout::work(home)];
        roots.extend(rules.has_equal_files.then(|| layout::user_home(home)));
        let mut times = Self { events, roots: roots.clone(), folders: HashMap::new(), time, rules };
        roots.into_iter().for_each(|root| times.add(root, &mut BTreeSet::new()));
        Ok(times)
    }

    /// Dates the files of the previous request, and notes the agreed time of the next one.
    pub fn begin_request(&mut self, time: Duration) {
        let paths = self.take_changed();
        if let Some(time) = self.time.replace(UNIX_EPOCH + time) {
            // A file may have been removed since.
            for path in
                paths.iter().filter(|path| self.rules.dates_python || !layout::is_python(path))
            {
                let _ = self.even_if_locked(path, || {
                    if self.rules.keeps_set_times && has_set_time(path)? {
                        return Ok(());
                    }
                    entries::set_time(path, time)
                });
            }
        }
    }

    /// Whether it watches as many folders as it can, so that further ones keep their real times.
    pub fn is_full(&self) -> bool {
        self.folders.len() >= FOLDERS_MAX
    }

    /// An image's root can write in a folder that a replica without root cannot enter.
    fn even_if_locked<T>(&self, path: &Path, step: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match step() {
            Err(error)
                if self.rules.dates_all_files
                    && error.kind() == io::ErrorKind::PermissionDenied =>
            {
                let is_own =
                    |folder: &&Path| self.roots.iter().any(|root| folder.starts_with(root));
                let folders = Vec::from_iter(path.ancestors().take_while(is_own));
                let _unlocked =
                    Vec::from_iter(folders.into_iter().rev().filter_map(UnlockedFolder::new));
                step()
            }
            result => result,
        }
    }

    /// Returns the paths that have changed since the last call.
    fn take_changed(&mut self) -> BTreeSet<PathBuf> {
        let mut paths = BTreeSet::new();
        let mut new = Vec::new();
        let mut buffer = [MaybeUninit::uninit(); EVENTS_BYTES];
        let mut reader = Reader::new(&self.events, &mut buffer);
        loop {
            let event = match reader.next() {
                Ok(event) => event,
                Err(Errno::INTR) => continue,
                Err(_) => break,
            };
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) && self.rules.dates_all_files {
                new.clone_from(&self.roots);
            }
            if event.events().contains(ReadFlags::IGNORED) {
                // The folder is gone, and must not count against the limit.
                self.folders.remove(&event.wd());
                continue;
            }
            let Some(folder) = self.folders.get(&event.wd()) else { continue };
            let Some(name) = event.file_name() else { continue };
            let path = folder.join(OsStr::from_bytes(name.to_bytes()));
            let creates = ReadFlags::CREATE | ReadFlags::MOVED_TO;
            if event.events().contains(ReadFlags::ISDIR) && event.events().intersects(creates) {
                new.push(path.clone());
            }
            if event.events().intersects(creates | ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
                paths.insert(folder.clone());
            }
            paths.insert(path);
        }
        for folder in new {
            self.add(folder, &mut paths);
        }
        paths
    }

    /// Watches a folder and all folders below it, and adds their entries to `found`.
    fn add(&mut self, folder: PathBuf, found: &mut BTreeSet<PathBuf>) {
        let mut flags = WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MODIFY
            | WatchFlags::MOVE
            | WatchFlags::ONLYDIR
            | WatchFlags::DONT_FOLLOW;
        // A write through `mmap` shows only when its file is closed.
        flags.set(WatchFlags::CLOSE_WRITE, self.rules.keeps_set_times);
        flags.set(WatchFlags::ATTRIB, self.rules.dates_touched_files);
        let mut folders = vec![folder];
        while let Some(folder) = folders.pop() {
            if self.is_full() {
                return;
            }
            let Ok(path) = short(&folder) else { continue };
            let watched = self.even_if_locked(&folder, || {
                Ok((inotify::add_watch(&self.events, &*path, flags)?, fs::read_dir(&*path)))
            });
            let Ok((watch, entries)) = watched else { continue };
            for entry in entries.into_iter().flatten().flatten() {
                found.insert(folder.join(entry.file_name()));
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    folders.push(folder.join(entry.file_name()));
                }
            }
            found.insert(folder.clone());
            self.folders.insert(watch, folder);
        }
    }
}

fn has_set_time(path: &Path) -> io::Result<bool> {
    let found = short(path)?.symlink_metadata()?;
    let times = [[found.mtime(), found.mtime_nsec()], [found.ctime(), found.ctime_nsec()]];
    let [modified, changed] = times.map(|time| time.map(i64::cast_unsigned));
    Ok(is_set_time(modified, changed))
}

/// Refuses a file system with coarse times, on which every real time would look like a set one.
pub fn check_precision(folder: &Path) -> Result<(), FilesError> {
    let path = folder.join("time-probe");
    let probe = || {
        fs::write(&path, "").and_then(|()| entries::set_exact_time(&path, (1, PROBE_NANOS)))?;
        path.metadata().map(|file| file.mtime_nsec())
    };
    // The start reports a folder that takes no files.
    let nanos = probe().unwrap_or(PROBE_NANOS);
    let _ = fs::remove_file(&path);
    check_probe(nanos).map_err(FilesError::at(folder))
}

fn check_probe(stored_nanos: i64) -> io::Result<()> {
    if stored_nanos == PROBE_NANOS {
        return Ok(());
    }
    Err(io::Error::other(
        "from edition 3 on, a program needs a file system that stores times in nanoseconds, such \
         as XFS, Btrfs, or ext4 with inodes of 256 bytes",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_on_a_whole_millisecond_is_not_a_set_time() {
        assert!(is_set_time([9, 5_000_000], [9, 5_000_001]));
        assert!(!is_set_time([9, 5_000_000], [9, 5_000_000]));
        assert!(!is_set_time([9, 5_000_001], [10, 0]));
    }

    #[test]
    fn files_get_the_time_of_the_request_that_wrote_them() {
        let home = tempfile::tempdir().unwrap();
        let work = layout::work(home.path());
        fs::create_dir_all(work.join("old")).unwrap();
        let seconds = Duration::from_secs;
        let time = |name: &str| work.join(name).metadata().unwrap().modified().unwrap();
        let of = |at: u64| UNIX_EPOCH + seconds(at);

        let mut file_times =
            FileTimes::watch(home.path(), Some(of(1_000)), Behaviour::default()).unwrap();
        fs::write(work.join("at-start"), "").unwrap();
        file_times.begin_request(seconds(2_000));
        fs::write(work.join("old/first"), "").unwrap();
        fs::create_dir_all(work.join("new/deep")).unwrap();
        fs::write(work.join("new/deep/first"), "").unwrap();
        file_times.begin_request(seconds(3_000));
        assert_eq!(time("at-start"), of(1_000));
        for name in ["old/first", "old", "new", "new/deep", "new/deep/first"] {
            assert_eq!(time(name), of(2_000), "{name}");
        }
        fs::write(work.join("new/deep/first"), "again").unwrap();
        fs::rename(work.join("at-start"), work.join("new/moved")).unwrap();
        fs::remove_file(work.join("old/first")).unwrap();
        fs::write(work.join("app.py"), "").unwrap();
        file_times.begin_request(seconds(4_000));
        assert_eq!((time("new/deep"), time("new/deep/first")), (of(2_000), of(3_000)));
        assert_eq!([time("old"), time("new"), time(".")], [of(3_000); 3]);
        assert!(time("app.py") > of(4_000), "Python compares it");
    }

    #[test]
    fn python_sources_and_touched_files_are_dated_if_the_rules_say_so() {
        let home = tempfile::tempdir().unwrap();
        let path = layout::work(home.path()).join("app.py");
        fs::create_dir(layout::work(home.path())).unwrap();
        let rules = Behaviour {
            keeps_set_times: true,
            dates_python: true,
            dates_touched_files: true,
            dates_all_files: true,
            ..Behaviour::default()
        };
        let mut file_times = FileTimes::watch(home.path(), Some(UNIX_EPOCH), rules).unwrap();
        let mut time_before = |second| {
            file_times.begin_request(Duration::from_secs(second));
            path.metadata().unwrap().mtime()
        };
        fs::write(&path, "").unwrap();
        assert_eq!([time_before(1), time_before(2)], [0, 0]);
        entries::set_time(&path, UNIX_EPOCH + Duration::new(9, 1)).unwrap();
        assert_eq!([time_before(3), time_before(4)], [2, 2]);
    }

    #[test]
    fn a_write_is_dated_after_more_changes_than_inotify_holds() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| layout::work(home.path()).join(name);
        fs::create_dir(path("")).unwrap();
        let rules =
            Behaviour { keeps_set_times: true, dates_all_files: true, ..Behaviour::default() };
        let mut file_times = FileTimes::watch(home.path(), Some(UNIX_EPOCH), rules).unwrap();
        let limit = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
        for _pair in 0..limit.trim().parse::<u32>().unwrap().min(100_000) / 2 + 1 {
            fs::write(path("busy"), "a").unwrap();
        }
        fs::write(path("last"), "").unwrap();
        file_times.begin_request(Duration::from_secs(1));
        assert_eq!(path("last").metadata().unwrap().mtime(), 0);
    }

    #[test]
    fn a_file_system_with_coarse_times_is_refused() {
        assert_eq!(check_precision(tempfile::tempdir().unwrap().path()), Ok(()));
        assert!(check_probe(0).is_err() && check_probe(123_000_000).is_err());
    }

    #[test]
    fn removed_folders_no_longer_count_against_the_limit() {
        let home = tempfile::tempdir().unwrap();
        let short = layout::work(home.path()).join("short");
        fs::create_dir_all(layout::work(home.path())).unwrap();
        let mut file_times = FileTimes::watch(home.path(), None, Behaviour::default()).unwrap();
        for second in 1..4 {
            fs::create_dir(&short).unwrap();
            file_times.begin_request(Duration::from_secs(second));
            assert_eq!(file_times.folders.len(), 2);
            fs::remove_dir(&short).unwrap();
            file_times.begin_request(Duration::from_secs(second));
            assert_eq!(file_times.folders.len(), 1);
        }
    }
}
