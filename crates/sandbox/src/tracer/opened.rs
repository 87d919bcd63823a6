//! Reports each file of the machine that the program opens or executes, once.

use super::{attributes::lookup::resolve, thread::Thread};
use quorate_version::rules::mechanism::AGREED_HOME;
use std::{
    collections::HashSet,
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
};

/// The most paths that are remembered.
const PATHS_MAX: usize = 16_384;

/// These change without any update, or are the program's own.
const IGNORED: [&str; 13] = [
    "/dev",
    "/etc/group",
    "/etc/host.conf",
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/nsswitch.conf",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/proc",
    AGREED_HOME,
    "/run",
    "/sys",
    "/var/run",
];

pub(super) struct OpenedFiles {
    /// The program cannot write to this file. Each path in it ends with a zero byte.
    report: File,
    /// The folder with the program's folder and its versions.
    data: PathBuf,
    seen: HashSet<PathBuf>,
    /// The recent paths that needed resolving.
    resolved: HashSet<PathBuf>,
}

impl OpenedFiles {
    pub(super) fn open(report: &Path) -> Option<Self> {
        let data = report.canonicalize().ok()?.ancestors().nth(2)?.to_owned();
        Some(Self {
            report: File::options().append(true).open(report).ok()?,
            data,
            seen: HashSet::new(),
            resolved: HashSet::new(),
        })
    }

    /// Notes a path, which may start at the descriptor `folder`, or lead through a link.
    pub(super) fn note(&mut self, thread: Thread, folder: i32, path: &Path) -> Option<()> {
        if path.is_absolute() && !path.starts_with(AGREED_HOME) && !path.starts_with(&self.data) {
            self.report(path);
        } else if !self.resolved.contains(path) {
            if self.resolved.len() >= PATHS_MAX {
                self.resolved.clear();
            }
            self.resolved.insert(path.to_owned());
            let start = u64::try_from(folder)
                .map_or(thread.entry("cwd"), |folder| thread.descriptor(folder));
            self.report(&resolve(thread, start.read_link().ok()?, path, true, &mut 0)?);
        }
        Some(())
    }

    fn report(&mut self, path: &Path) {
        if self.seen.len() >= PATHS_MAX
            || self.seen.contains(path)
            || IGNORED.iter().any(|ignored| path.starts_with(ignored))
        {
            return;
        }
        let source = source_of(path);
        if !source.starts_with(&self.data) && source.is_file() {
            self.seen.insert(path.to_owned());
            // The report only feeds a warning.
            let _ = self.report.write_all(&[source.as_os_str().as_encoded_bytes(), b"\0"].concat());
        }
    }
}

/// Returns a file's path on the machine. For Python's compiled files, that is their source.
fn source_of(path: &Path) -> PathBuf {
    let path = Path::new("/").join(path.strip_prefix("/.host").unwrap_or(path));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match (path.parent(), name.split_once('.')) {
        (Some(cache), Some((module, _))) if cache.ends_with("__pycache__") => {
            cache.with_file_name(format!("{module}.py"))
        }
        _ => path.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compiled_module_stands_for_its_source() {
        let compiled = Path::new("/.host/tmp/lib/__pycache__/os.cpython-311.pyc");
        assert_eq!(source_of(compiled), Path::new("/tmp/lib/os.py"));
    }
}
