//! Shares the rows of one instance between its replica and its tracers.
//!
//! ```text
//! HOME/inodes/table     a header, and the rows
//! HOME/inodes/changes   when rows have last changed; programs map it, and can only read it
//! ```
//!
//! Each change gets a serial. The second file has 1,024 words. Each holds the last serial of the
//! rows that hash to it, and the first holds the last at which a folder was closed to somebody. So
//! a program's library may repeat an answer for as long as two words are not newer than that.

mod watches;

use crate::{
    row::{FileKey, Nanos, RealFile, Row},
    slots::Slots,
    writes::Writes,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_system::{clock::since_epoch, entries::remove_written};
use quorate_version::layout;
use std::{
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::fs::FileExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread::sleep,
    time::Duration,
};

const HEADER_BYTES: usize = 128;
const WORDS: u64 = 1_024;

const NO_BIRTHS: &str = "from edition 6 on, an image needs a file system that stores when each \
    file was created, such as ext4, XFS or Btrfs";

/// No kernel's clock for files is coarser than this, in milliseconds.
const TICK_MS_MAX: usize = 20;

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
struct Header {
    slots: Slots,
    /// The time of the files that are written now. `None` means the real one.
    time: Option<Nanos>,
    start: Nanos,
    serial: u64,
    /// The serial at which a folder has last moved, gone, or got other rights.
    folders: u64,
    /// The latest real birth of a file with a row.
    youngest: Nanos,
    /// The real time at which the clock has last moved.
    moved: Nanos,
    /// How often reports of writes were lost.
    gaps: u32,
}

#[derive(Debug)]
struct Files {
    /// The program's folder, without links.
    home: PathBuf,
    rows: File,
    changes: File,
    writes: Option<Writes>,
}

/// The table of one instance. Its clones share one lock, so only one of them may use it at a time.
#[derive(Clone, Debug)]
pub struct Table(Arc<Files>);

impl Table {
    /// Returns the file from which programs learn of changes.
    pub fn changes_in(home: &Path) -> PathBuf {
        layout::inodes(home).join("changes")
    }

    /// Removes the table of a program's folder.
    pub fn remove(home: &Path) -> io::Result<()> {
        remove_written(&layout::inodes(home))
    }

    /// Creates an empty table there. Without an agreed `start`, files get their real times.
    pub fn create(home: &Path, start: Option<Nanos>) -> io::Result<Self> {
        fs::create_dir(layout::inodes(home))?;
        fs::write(Self::changes_in(home), [0; 8 * WORDS as usize])?;
        fs::write(layout::inodes(home).join("table"), [0; HEADER_BYTES])?;
        let table = Self::open(home, Some(Writes::create()?))?;
        table.0.rows.metadata()?.created().map_err(|_unknown| io::Error::other(NO_BIRTHS))?;
        let header = Header {
            slots: Slots::create(&table.0.rows)?,
            time: start,
            start: start.unwrap_or_else(|| since_epoch().into()),
            serial: 0,
            folders: 0,
            youngest: Nanos(0),
            moved: Nanos::of_kernel(),
            gaps: 0,
        };
        table.0.rows.write_all_at(&borsh::to_vec(&header)?, 0).and(Ok(table))
    }

    /// Opens it in another process. A tracer needs the descriptor from [`Self::share_writes`].
    pub fn open(home: &Path, writes: Option<OwnedFd>) -> io::Result<Self> {
        let open = |path| File::options().read(true).write(true).open(path);
        Ok(Self(Arc::new(Files {
            home: home.canonicalize()?,
            rows: open(layout::inodes(home).join("table"))?,
            changes: open(Self::changes_in(home))?,
            writes: writes.map(Writes),
        })))
    }

    /// Opens the table that a stopped program has left, if it had one.
    pub fn left_in(home: &Path) -> io::Result<Option<Self>> {
        layout::inodes(home).try_exists()?.then(|| Self::open(home, None)).transpose()
    }

    /// Returns a descriptor for the queue of writes, which no path leads to.
    pub fn share_writes(&self) -> io::Result<OwnedFd> {
        self.0.writes.as_ref().ok_or(io::ErrorKind::NotFound)?.0.try_clone()
    }

    /// Does some work while no other process uses the table.
    pub fn with<T>(&self, work: impl FnOnce(&mut Locked<'_>) -> io::Result<T>) -> io::Result<T> {
        let rows = &self.0.rows;
        let run = || {
            let mut bytes = [0; HEADER_BYTES];
            rows.read_exact_at(&mut bytes, 0)?;
            let header = Header::deserialize(&mut &bytes[..])?;
            let mut locked = Locked { files: &self.0, header, is_current: false };
            let result = work(&mut locked);
            if locked.header != header {
                rows.write_all_at(&borsh::to_vec(&locked.header)?, 0)?;
            }
            result
        };
        rows.lock()?;
        let result = run();
        rows.unlock().and(result)
    }

    /// Dates the files that were written so far, and gives later ones this time. If that fails, so
    /// does every later use of the table.
    pub fn move_clock(&self, time: Option<Nanos>) -> io::Result<()> {
        let moved = self.with(|table| {
            table.date_writes()?;
            table.header.time = time;
            table.header.moved = Nanos::of_kernel();
            Ok(())
        });
        // Even a full disk allows this.
        moved.or_else(|error| self.0.rows.set_len(0).and(Err(error)))
    }

    /// Waits until no new file can get the key of a row. Only tracers note that a file is gone, so
    /// the replica calls this before it replaces files itself.
    pub fn outlast_births(&self) -> io::Result<()> {
        let youngest = self.with(|table| Ok(table.header.youngest))?;
        for _ in (0..TICK_MS_MAX).take_while(|_waited| Nanos::of_kernel() <= youngest) {
            sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// The table, while this process has its lock.
#[derive(Debug)]
pub struct Locked<'a> {
    files: &'a Files,
    header: Header,
    /// Whether all writes are dated that were made before the lock was taken.
    is_current: bool,
}

impl Locked<'_> {
    /// Returns the time of the files that are written now.
    pub fn time(&self) -> Nanos {
        self.header.time.unwrap_or_else(|| since_epoch().into())
    }

    /// Returns the program's folder, without links.
    pub fn home(&self) -> &Path {
        &self.files.home
    }

    /// Returns the time of the instance's start.
    pub fn start(&self) -> Nanos {
        self.header.start
    }

    /// Returns the row of a file, if it has one.
    pub fn row(&mut self, key: FileKey, real: &RealFile) -> io::Result<Option<Row>> {
        // A new file can have the key of one that has just gone.
        let row = self.any_row(key)?.filter(|row| !row.is_gone || !real.is_linked());
        row.map(|row| self.settle_doubt(row, real)).transpose()
    }

    /// Returns the row with this key, even if its file is gone.
    pub fn any_row(&mut self, key: FileKey) -> io::Result<Option<Row>> {
        let row: Option<Row> = self.header.slots.get(&self.files.rows, key)?;
        if self.is_current || !row.is_some_and(|row| row.is_watched()) {
            return Ok(row);
        }
        self.date_writes().and_then(|()| self.any_row(key))
    }

    /// Stores a row.
    pub fn put(&mut self, key: FileKey, row: &Row) -> io::Result<()> {
        self.header.slots.put(&self.files.rows, key, row)?;
        self.header.youngest = self.header.youngest.max(key.birth);
        self.announce(self.word_of(key))
    }

    /// Stores the rows of many files that no program has seen yet.
    pub fn put_all(&mut self, rows: &[(FileKey, Row)]) -> io::Result<()> {
        self.header.slots.reserve(&self.files.rows, rows.len() as u64)?;
        for (key, row) in rows {
            self.header.slots.put(&self.files.rows, *key, row)?;
            self.header.youngest = self.header.youngest.max(key.birth);
        }
        Ok(())
    }

    /// Removes a row whose file is gone and closed, unless a new file has its key.
    pub fn forget(&mut self, key: FileKey) -> io::Result<()> {
        if self.any_row(key)?.is_some_and(|row| row.is_gone) {
            self.header.slots.remove(&self.files.rows, key)?;
        }
        Ok(())
    }

    /// Returns the position of the word that tells programs of a row's changes.
    pub fn word_of(&self, key: FileKey) -> u64 {
        1 + key.spread() % (WORDS - 1)
    }

    /// Returns the serial of the last change.
    pub fn serial(&self) -> u64 {
        self.header.serial
    }

    fn announce(&mut self, word: u64) -> io::Result<()> {
        self.header.serial += 1;
        self.files.changes.write_all_at(&self.header.serial.to_ne_bytes(), 8 * word)
    }

    /// Returns a number that grows whenever a path may lead through other rights than before.
    pub fn folders(&self) -> u64 {
        self.header.folders
    }

    /// Lets that number grow. If a folder `was_closed` to somebody, programs learn of it too.
    pub fn on_folder_changed(&mut self, was_closed: bool) -> io::Result<()> {
        self.header.folders += 1;
        if was_closed { self.announce(0) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::CWD;
    use std::io::Write as _;

    struct Fixture {
        home: tempfile::TempDir,
        replica: Table,
        tracer: Table,
    }

    impl Fixture {
        fn new() -> Self {
            let home = tempfile::tempdir().unwrap();
            let replica = Table::create(home.path(), Some(Nanos(1))).unwrap();
            let tracer = Table::open(home.path(), replica.share_writes().ok()).unwrap();
            Self { home, replica, tracer }
        }

        fn open(&self, name: &str) -> File {
            let path = self.home.path().join(name);
            let file = File::options().create(true).append(true).open(&path).unwrap();
            let real = RealFile::at(&file, "").unwrap();
            let watch = |table: &mut Locked<'_>| {
                let new = Row::of_supplied(&real, name.as_bytes(), table.time());
                let row = table.row(real.key(), &real)?.unwrap_or(new);
                table.watch((real.key(), row), &path, |_number| !row.is_watched())
            };
            self.tracer.with(watch).and(Ok(file)).unwrap()
        }

        fn row(&self, name: &str) -> Row {
            let real = RealFile::at(CWD, self.home.path().join(name)).unwrap();
            self.tracer.with(|table| table.row(real.key(), &real)).unwrap().unwrap()
        }

        fn move_clock(&self, time: i64) {
            self.replica.move_clock(Some(Nanos(time))).unwrap();
        }
    }

    #[test]
    fn each_write_gets_the_time_of_its_clock_however_soon_it_follows_the_last() {
        let fixture = Fixture::new();
        let mut file = fixture.open("log");
        let _idle = fixture.open("idle");
        for time in 2..200 {
            fixture.move_clock(time);
            assert_eq!(fixture.row("log").modified, Nanos(time - 1));
            file.write_all(b"line").unwrap();
            if time % 2 == 0 {
                assert_eq!(fixture.row("log").modified, Nanos(time));
            }
        }
        assert_eq!(fixture.row("idle").modified, Nanos(1));
    }

    #[test]
    fn a_watch_ends_with_the_last_writer() {
        let fixture = Fixture::new();
        let first = fixture.open("log");
        let mut second = fixture.open("log");
        drop(first);
        fixture.move_clock(2);
        second.write_all(b"line").unwrap();
        drop(second);
        fixture.move_clock(3);
        let row = fixture.row("log");
        assert_eq!((row.modified, row.is_watched()), (Nanos(2), false));
        let keys = fixture.tracer.with(|table| table.header.slots.keys(&table.files.rows));
        assert_eq!(keys.unwrap().len(), 1);
    }

    #[test]
    fn a_tracer_ends_a_watch_whose_closes_the_kernel_has_merged() {
        let fixture = Fixture::new();
        drop([fixture.open("log"), fixture.open("log")]);
        let number = fixture.row("log").watch.unwrap();
        assert_eq!(fixture.tracer.with(|table| table.may_be_idle(number)).unwrap(), Some(true));
        fixture.tracer.with(|table| table.release(number)).unwrap();
        assert!(!fixture.row("log").is_watched());
    }

    #[test]
    fn no_write_is_missed_when_the_kernels_queue_overflows() {
        let fixture = Fixture::new();
        let mut files = ["one", "two", "late", "idle"].map(|name| fixture.open(name));
        sleep(Duration::from_millis(TICK_MS_MAX as u64));
        fixture.move_clock(2);
        for turn in 0..40_000 {
            files[turn % 2].write_all(b".").unwrap();
        }
        files[2].write_all(b".").unwrap();
        fixture.move_clock(3);
        assert_eq!(["late", "idle"].map(|name| fixture.row(name).modified), [Nanos(2), Nanos(1)]);
    }

    #[test]
    fn the_row_of_a_deleted_file_serves_its_descriptors_and_no_new_file() {
        let fixture = Fixture::new();
        let file = fixture.open("gone");
        let linked = RealFile::at(&file, "").unwrap();
        let row = Row { is_gone: true, ..fixture.row("gone") };
        fs::remove_file(fixture.home.path().join("gone")).unwrap();
        let unlinked = RealFile::at(&file, "").unwrap();
        let key = linked.key();
        let check = |table: &mut Locked<'_>| {
            let before = table.serial();
            table.put(key, &row)?;
            let words = fs::read(Table::changes_in(fixture.home.path()))?;
            let word = words.as_chunks().0[table.word_of(key) as usize];
            assert!(u64::from_ne_bytes(word) > before);
            assert_eq!((table.row(key, &unlinked)?, table.row(key, &linked)?), (Some(row), None));
            table.forget(key).and_then(|()| table.any_row(key))
        };
        assert_eq!(fixture.tracer.with(check).unwrap(), None);
    }
}
