//! Finds the shipped files that a deployment would drop, and those of them that look like data.
//!
//! A new version removes or replaces each shipped file that the program has not changed. That suits
//! code, but not initial data. SQLite may have written only `shop.db-wal`, and a folder of uploads
//! may have got new files beside the initial ones.

use super::{KeptStates, folder::FolderIndex, served::ServedFiles};
use crate::program::{
    FilesError,
    files::{self, is_same, list_files, may_be_local},
};
use quorate_gateway::RemovedFiles;
use quorate_types::Digest;
use std::{
    collections::BTreeSet,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path, PathBuf},
};

/// How many of the removed files are named.
const NAMED_MAX: usize = 5;

/// What a deployment would drop.
#[derive(Debug, Default)]
pub struct DroppedFiles {
    /// The files that the new version lacks.
    pub removed: RemovedFiles,
    /// The files and folders that the program seems to use as data.
    data: BTreeSet<PathBuf>,
}

impl DroppedFiles {
    /// Returns the data that is not in any of the `discarded` files or folders.
    #[must_use]
    pub fn data_outside(&self, discarded: &[String]) -> Vec<&Path> {
        let plain = |path: &String| {
            PathBuf::from_iter(
                Path::new(path).components().filter(|part| *part != Component::CurDir),
            )
        };
        let discarded = Vec::from_iter(discarded.iter().filter(|path| !path.is_empty()).map(plain));
        let is_kept = |path: &&Path| !discarded.iter().any(|folder| path.starts_with(folder));
        self.data.iter().map(PathBuf::as_path).filter(is_kept).collect()
    }
}

/// Which files the next version will find, as far as this replica has them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CarriedFiles {
    /// Those of the program, which is in step.
    Live,
    /// The last ones that served, because the program is being restored.
    LastServed,
    /// Those of the newest kept state, because the running version's start is dropped.
    Kept,
}

/// A program's working folder, and the version that it started from.
struct WorkingFolder {
    work: PathBuf,
    shipped: PathBuf,
    /// A kept state may have been fetched, without the unchanged files that its index names.
    index: Option<FolderIndex>,
}

impl WorkingFolder {
    fn is_unchanged(&self, name: &Path) -> bool {
        match &self.index {
            Some(index) => index.is_shipped(&in_state(name)),
            // A file that cannot be read has been changed, or is being replaced.
            None => is_same(&self.shipped.join(name), &self.work.join(name)).unwrap_or(false),
        }
    }

    /// Whether the program has written a file whose path begins with these bytes.
    fn has_written(&self, present: &BTreeSet<Vec<u8>>, prefix: Vec<u8>) -> bool {
        let matching = present.range(prefix.clone()..).take_while(|name| name.starts_with(&prefix));
        matching
            .map(|name| Path::new(std::ffi::OsStr::from_bytes(name)))
            .any(|name| !self.is_unchanged(name))
    }

    fn dropped_by(&self, new: &Path) -> io::Result<DroppedFiles> {
        let (mut dropped, mut checked) = (DroppedFiles::default(), BTreeSet::new());
        let present = list_present(&self.work);
        let mut shipped = list_files(&self.shipped)?;
        shipped.sort();
        for name in shipped.iter().filter(|name| !may_be_local(&in_state(name))) {
            let original = self.shipped.join(name);
            if is_same(&original, &new.join(name))? || !self.is_unchanged(name) {
                continue;
            }
            if self.has_written(&present, with_suffix(name, b"-")) {
                dropped.data.insert(name.clone());
            }
            if new.join(name).symlink_metadata().is_ok() {
                continue;
            }
            dropped.removed.count += 1;
            dropped.removed.bytes += original.symlink_metadata()?.len();
            if dropped.removed.first.len() < NAMED_MAX {
                dropped.removed.first.push(name.to_string_lossy().into_owned());
            }
            // The innermost folder is the most precise name for the data.
            let mut gone = name.ancestors().skip(1).take_while(|folder| !new.join(folder).is_dir());
            let used = gone.find(|folder| {
                dropped.data.contains(*folder)
                    || checked.insert(folder.to_path_buf())
                        && self.has_written(&present, with_suffix(folder, b"/"))
            });
            dropped.data.extend(used.map(Path::to_owned));
        }
        Ok(dropped)
    }
}

fn in_state(name: &Path) -> PathBuf {
    files::work(Path::new("")).join(name)
}

fn with_suffix(name: &Path, suffix: &[u8]) -> Vec<u8> {
    [name.as_os_str().as_bytes(), suffix].concat()
}

/// Lists the files of a folder, which a running program may change meanwhile.
fn list_present(work: &Path) -> BTreeSet<Vec<u8>> {
    let (mut found, mut folders) = (BTreeSet::new(), vec![PathBuf::new()]);
    while let Some(parent) = folders.pop() {
        for entry in std::fs::read_dir(work.join(&parent)).into_iter().flatten().flatten() {
            let name = parent.join(entry.file_name());
            match entry.file_type() {
                _ if may_be_local(&in_state(&name)) => {}
                Ok(kind) if kind.is_dir() => folders.push(name),
                Ok(kind) if kind.is_file() || kind.is_symlink() => {
                    _ = found.insert(with_suffix(&name, b""))
                }
                _ => {}
            }
        }
    }
    found
}

impl KeptStates {
    /// Returns what the version `new` would drop of the program in `home`, which runs `running`.
    pub fn dropped_by(
        &self,
        new: &Digest,
        (home, running): (&Path, &Digest),
        carried: CarriedFiles,
    ) -> Result<DroppedFiles, FilesError> {
        let files_of = |version: &Digest| self.folder(version).join("files");
        let of_program = |home: &Path| WorkingFolder {
            work: files::work(home),
            shipped: files_of(running),
            index: None,
        };
        let folder = if carried == CarriedFiles::Live {
            of_program(home)
        } else if carried == CarriedFiles::LastServed
            && let Some(served) = ServedFiles::of(home).previous()
        {
            of_program(&served)
        } else if let Some((manifest, kept)) = self.newest() {
            let index = FolderIndex::read(&kept).map_err(FilesError::at(&kept))?;
            let shipped = files_of(manifest.shipped.as_ref().unwrap_or(running));
            WorkingFolder { work: files::work(&kept), shipped, index }
        } else if carried == CarriedFiles::Kept {
            return Ok(DroppedFiles::default());
        } else {
            of_program(home)
        };
        if !folder.shipped.exists() {
            return Ok(DroppedFiles::default());
        }
        folder.dropped_by(&files_of(new)).map_err(FilesError::at(&folder.shipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::{
        Preamble,
        states::{NextState, tests::Fixture},
    };
    use quorate_types::{Index, UnixMillis};
    use std::fs;

    /// Returns what a version with only a new `app.py` and `rates.db` drops, during a restore or
    /// not.
    fn dropped_after(written: &[&str], is_in_step: bool) -> DroppedFiles {
        let mut fixture = Fixture::new(&[("app.py", "1"), ("shop.db", "rows"), ("rates.db", "1")]);
        let source = fixture.plan.files.clone().unwrap();
        fs::create_dir_all(source.join("media/photos")).unwrap();
        fixture.write(&[("media/photos/logo", "logo")]);
        fixture.plan.command = Preamble::NEWEST.join("run");
        let Fixture { versions, plan, .. } = &fixture;
        let start = versions.start_point(plan).unwrap();
        versions.plan(&start, plan).unwrap().create_folder(None).unwrap();
        for name in written {
            fs::write(files::work(&plan.home).join(name), "written").unwrap();
        }
        if !is_in_step {
            let state = NextState {
                next: Index(5),
                time: UnixMillis(5),
                version: start.version,
                layer: None,
            };
            versions.switch(&plan.home, &start, true, &state).unwrap();
        }
        fs::remove_dir_all(source.join("media"))
            .and(fs::remove_file(source.join("shop.db")))
            .unwrap();
        fixture.write(&[("app.py", "2"), ("rates.db", "2")]);
        let carried = if is_in_step { CarriedFiles::Live } else { CarriedFiles::LastServed };
        versions.dropped_by(&fixture.add("run"), (&plan.home, &start.version), carried).unwrap()
    }

    #[test]
    fn an_unchanged_file_is_data_if_the_program_has_written_beside_it() {
        let cases: [(&[&str], &[&str]); 6] = [
            (&["notes", "shop.db2", "media/server.pid"], &[]),
            (&["shop.db-wal"], &["shop.db"]),
            (&["shop.db", "shop.db-wal"], &[]),
            (&["rates.db-wal"], &["rates.db"]),
            (&["media/photos/new"], &["media/photos"]),
            (&["media/new"], &["media"]),
        ];
        for is_in_step in [true, false] {
            for (written, data) in cases {
                let expected = Vec::from_iter(data.iter().map(Path::new));
                assert_eq!(
                    dropped_after(written, is_in_step).data_outside(&[]),
                    expected,
                    "{written:?}"
                );
            }
        }
    }

    #[test]
    fn removed_files_are_counted_and_an_operator_can_discard_data() {
        let dropped = dropped_after(&["shop.db-wal", "media/photos/new"], true);
        let first = vec!["media/photos/logo".to_owned(), "shop.db".to_owned()];
        assert_eq!(dropped.removed, RemovedFiles { count: 2, bytes: 8, first });
        let left = |discarded: &str| dropped.data_outside(&[discarded.to_owned()]).len();
        assert_eq!(["", "shop", "shop.db", "./media/", "."].map(left), [2, 2, 1, 1, 0]);
    }
}
