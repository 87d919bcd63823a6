//! Names the parts of a program's private folder.
//!
//! ```text
//! HOME/work/        its working directory, with a copy of its files
//! HOME/home/        its `$HOME`
//! HOME/tmp/         its `$TMPDIR`
//! HOME/spare/       an outdated `work` and `home`, whose files the next start reuses
//! HOME/stamps, shipped-hashes   what is known about the files with which it started
//! HOME/private/     the folders that it sees as `/tmp` and `/var/tmp`
//! HOME/private/changes/   for an image instead: what it has written outside its volumes
//! HOME/with/NAME/   the same for a further image
//! HOME/inodes/      the owners, modes, numbers and times of its images' files
//! HOME/agreed/      the modules for agreed time and randomness; read-only
//! HOME/output.log   its latest output; written by the replica
//! HOME/output.exec.log   that of the last command of `quorate exec`
//! HOME/emptied-at   when an erasure last emptied that output
//! HOME/opened       the machine's files that it uses; written by the tracer
//! HOME/lock         locked by the guard while any of its processes runs
//! ```

use crate::edition::Behaviour;
use std::path::{Path, PathBuf};

/// The folder of compiled files that Python creates on each machine.
pub const PYTHON_CACHE: &str = "__pycache__";

/// The folders of a program that belong to its state.
pub const ROOTS: [&str; 2] = ["work", "home"];

/// The file beside a `work` folder that holds each installed file's content id.
pub const STAMPS_FILE: &str = "stamps";

/// Large folders that programs only read. They are linked instead of copied.
pub const LINKED: [&str; 2] = ["node_modules", ".git"];

/// The file that marks a Python virtual environment.
pub const VENV_MARKER: &str = "pyvenv.cfg";

/// Returns the working directory.
pub fn work(home: &Path) -> PathBuf {
    home.join("work")
}

/// Returns the program's `$HOME`.
pub fn user_home(home: &Path) -> PathBuf {
    home.join("home")
}

/// Returns its `$TMPDIR`.
pub fn temporary(home: &Path) -> PathBuf {
    home.join("tmp")
}

/// Returns the folder with its private `/tmp` and `/var/tmp`.
pub fn private(home: &Path) -> PathBuf {
    home.join("private")
}

/// Returns the folder with what an image writes outside its volumes.
pub fn changes(home: &Path) -> PathBuf {
    private(home).join("changes")
}

/// Returns the folder that the kernel needs for one mount of an image's overlay.
pub fn overlay(home: &Path) -> PathBuf {
    private(home).join("overlay")
}

/// Returns the folder with the modules for agreed values.
pub fn agreed(home: &Path) -> PathBuf {
    home.join("agreed")
}

/// Returns the folder with the table of its images' files.
pub fn inodes(home: &Path) -> PathBuf {
    home.join("inodes")
}

/// Returns the folder with the private folders of further images.
pub fn further(home: &Path) -> PathBuf {
    home.join("with")
}

/// Returns the file with the program's output.
pub fn log(home: &Path) -> PathBuf {
    home.join("output.log")
}

/// Returns that of a further image.
pub fn further_log(home: &Path, name: &str) -> PathBuf {
    home.join(format!("output-{name}.log"))
}

/// Returns that of the last command of `quorate exec`.
pub fn one_off_log(home: &Path) -> PathBuf {
    home.join("output.exec.log")
}

/// Returns the list of the machine's files that it uses.
pub fn opened(home: &Path) -> PathBuf {
    home.join("opened")
}

/// Returns the folder whose files the next start reuses.
pub fn spare(home: &Path) -> PathBuf {
    home.join("spare")
}

/// Returns the path of [`STAMPS_FILE`].
pub fn stamps(home: &Path) -> PathBuf {
    home.join(STAMPS_FILE)
}

/// Returns the file that the guard locks.
pub fn lock(home: &Path) -> PathBuf {
    home.join("lock")
}

/// Returns the folders that the program may write to.
pub fn writable(home: &Path) -> [PathBuf; 3] {
    [work(home), user_home(home), temporary(home)]
}

/// Returns whether a folder is linked instead of copied.
pub fn is_linked(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| LINKED.iter().any(|linked| name == *linked))
        || folder.join(VENV_MARKER).exists()
}

/// Returns whether this is Python source. Before edition 4 it keeps its real time, which Python
/// compares with the time in the compiled file.
pub fn is_python(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "py")
}

impl Behaviour {
    /// Whether a file keeps its real time, which Python compares with that in a compiled file.
    pub fn keeps_real_time(self, path: &Path) -> bool {
        !self.dates_python && is_python(path)
    }
}

/// Whether somebody has set a modification time, in seconds and nanoseconds. One write in a million
/// falls on a whole millisecond too, but it gives the file the same time of change.
pub fn is_set_time(modified: [u64; 2], changed: [u64; 2]) -> bool {
    (modified[1] as u32).is_multiple_of(1_000_000) && modified != changed
}
