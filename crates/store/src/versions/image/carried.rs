//! Carries the files that a worker creates at its start over to its next start.
//!
//! A scheduler notes its last runs in such a file, outside any volume. A container keeps that until
//! it is created again. So does a worker here, or each checkpoint would put a daily job off.
//!
//! Only small files count, in folders that the image has. What a later job leaves behind is not
//! among them, and neither is a tree that the entrypoint builds.

use super::{
    ImageStart,
    changes::{is_ignored, is_opaque},
    own_files::OwnFile,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::sha256;
use quorate_system::entries;
use quorate_types::Digest;
use quorate_version::layout;
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, Metadata, Permissions},
    io,
    ops::Range,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, PermissionsExt as _},
    },
    path::{Component, Path, PathBuf},
    time::SystemTime,
};

/// A worker that has more keeps only those that it had before.
const FILES_MAX: usize = 64;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The files of all workers, by their names.
#[derive(Debug, Default, BorshDeserialize, BorshSerialize)]
pub struct CarriedFiles(BTreeMap<String, OfWorker>);

#[derive(Debug, BorshDeserialize, BorshSerialize)]
struct OfWorker {
    settings: Digest,
    files: FilesByPath,
}

/// Each path, with its mode and its bytes.
type FilesByPath = BTreeMap<Vec<u8>, (u32, Vec<u8>)>;

/// The overlay of a worker.
#[derive(Clone, Debug)]
pub struct WorkerFiles {
    name: String,
    /// Its private folder.
    home: PathBuf,
    root: PathBuf,
    /// The hash of its image, command and variables. With others, it starts without any file.
    settings: Digest,
}

impl CarriedFiles {
    /// Reads them from the state in a program's folder.
    pub fn read(home: &Path) -> io::Result<Self> {
        OwnFile::Workers.read(home)?.map_or(Ok(Self::default()), |bytes| borsh::from_slice(&bytes))
    }

    /// Replaces them with those of workers that have ended.
    pub fn save<'a>(
        home: &Path,
        workers: impl Iterator<Item = &'a WorkerFiles>,
        time: SystemTime,
    ) -> io::Result<()> {
        let mut all = Self::default();
        for worker in workers {
            let files = worker.read()?;
            if !files.is_empty() {
                all.0.insert(worker.name.clone(), OfWorker { settings: worker.settings, files });
            }
        }
        let bytes = if all.0.is_empty() { Vec::new() } else { borsh::to_vec(&all)? };
        OwnFile::Workers.write(home, &bytes, time)
    }
}

impl WorkerFiles {
    /// Returns those of the worker with this name, private folder and image.
    pub fn new(name: &str, home: &Path, id: Digest, image: &ImageStart) -> Self {
        let settings = borsh::to_vec(&(id, &image.command.words, &image.variables));
        let settings = sha256(&settings.unwrap_or_default());
        Self { name: name.to_owned(), home: home.to_owned(), root: image.root.clone(), settings }
    }

    /// Fills the empty overlay, before it is mounted.
    pub fn restore(&self, carried: &CarriedFiles, time: SystemTime) -> io::Result<()> {
        let own = carried.0.get(&self.name).filter(|own| own.settings == self.settings);
        let changes = layout::changes(&self.home);
        let mut folders = BTreeSet::new();
        for (path, (mode, bytes)) in own.iter().flat_map(|own| &own.files) {
            let path = Path::new(OsStr::from_bytes(path));
            if !path.components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(io::Error::other("a worker's file lies outside its image"));
            }
            let target = changes.join(path);
            target.parent().into_iter().try_for_each(fs::create_dir_all)?;
            fs::write(&target, bytes)?;
            fs::set_permissions(&target, Permissions::from_mode(mode & 0o777))?;
            entries::set_time(&target, time)?;
            folders.extend(path.ancestors().skip(1).filter(|it| it.file_name().is_some()));
        }
        // A folder of the overlay hides the attributes of the image's.
        for folder in folders.into_iter().rev() {
            let original = self.root.join(folder).symlink_metadata()?;
            entries::set_time(&changes.join(folder), original.modified()?)?;
            fs::set_permissions(changes.join(folder), original.permissions())?;
        }
        let restored = own.iter().flat_map(|own| own.files.keys());
        self.note(restored.map(Vec::as_slice).collect())
    }

    /// Whether a start of `next` gets these files.
    pub fn passes_to(&self, next: &Self) -> bool {
        self.name == next.name && self.settings == next.settings
    }

    /// Notes which files are carried, once the worker has started and rests.
    pub fn note_start(&self) -> io::Result<()> {
        let found = self.list();
        if found.len() > FILES_MAX {
            return Ok(());
        }
        self.note(found.iter().map(|path| path.as_os_str().as_bytes()).collect())
    }

    fn note(&self, names: Vec<&[u8]>) -> io::Result<()> {
        fs::write(list_path(&self.home), borsh::to_vec(&names)?)
    }

    /// Every process must have ended, so that no path can become a link.
    fn read(&self) -> io::Result<FilesByPath> {
        let mut all = BTreeMap::new();
        for path in self.list().intersection(&noted_in(&self.home)) {
            let file = layout::changes(&self.home).join(path);
            let about = file.symlink_metadata()?;
            // An empty file may be a mount point or a lock.
            if about.len() > 0 {
                let mode = about.mode() & 0o777;
                all.insert(
                    path.as_os_str().as_bytes().to_vec(),
                    (mode, with_equal_id(fs::read(file)?)),
                );
            }
        }
        Ok(all)
    }

    /// Lists the new files that could be carried.
    fn list(&self) -> BTreeSet<PathBuf> {
        let changes = layout::changes(&self.home);
        let mut found = BTreeSet::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(folder) = pending.pop() {
            for entry in fs::read_dir(changes.join(&folder)).into_iter().flatten().flatten() {
                let path = folder.join(entry.file_name());
                let Ok(about) = entry.metadata() else { continue };
                match self.root.join(&path).symlink_metadata() {
                    Ok(original) if original.is_dir() && is_searched(&path, &about) => {
                        pending.extend((!is_opaque(&entry.path())).then_some(path));
                    }
                    Err(_missing) if can_be_carried(&path, &about) => _ = found.insert(path),
                    _ => {}
                }
            }
        }
        found
    }
}

/// Each start writes `/etc` again. The mode is checked, because only root could read past it.
fn is_searched(folder: &Path, about: &Metadata) -> bool {
    let is_lasting = folder.ends_with("tmp") || !is_ignored(folder, about);
    about.is_dir() && about.mode() & 0o500 == 0o500 && is_lasting && folder != Path::new("etc")
}

pub(super) fn can_be_carried(path: &Path, about: &Metadata) -> bool {
    about.is_file()
        && about.len() <= FILE_BYTES_MAX
        && about.mode() & 0o400 != 0
        && !is_ignored(path, about)
        && path.extension().is_none_or(|extension| extension != "lock")
}

/// Berkeley DB gives each file an id, in which four bytes follow from an address on the stack. So
/// those differ between instances, and nothing depends on them once the file is closed. Python's
/// `shelve` writes such files on Debian.
fn with_equal_id(mut bytes: Vec<u8>) -> Vec<u8> {
    const HASH_AND_TREE: [u32; 2] = [0x06_1561, 0x05_3162];
    const MAGIC: Range<usize> = 12..16;
    const ID: Range<usize> = 52..72;
    const FROM_ADDRESS: Range<usize> = 60..64;
    const PAGE_BYTES_MIN: usize = 512;
    let is_meta = |page: &[u8]| HASH_AND_TREE.iter().any(|it| it.to_le_bytes() == page[MAGIC]);
    let Some(first) = bytes.get(..PAGE_BYTES_MIN).filter(|page| is_meta(page)) else {
        return bytes;
    };
    let id = first[ID].to_vec();
    // The library makes further pages from the first, so their unused part can repeat the id.
    for page in bytes.chunks_exact_mut(PAGE_BYTES_MIN) {
        if page[ID] == id {
            page[FROM_ADDRESS].fill(0);
        }
    }
    bytes
}

fn list_path(home: &Path) -> PathBuf {
    layout::private(home).join("carried")
}

/// Returns what the start of the image with this private folder has noted.
pub(super) fn noted_in(home: &Path) -> BTreeSet<PathBuf> {
    let bytes = fs::read(list_path(home)).unwrap_or_default();
    let names: Vec<Vec<u8>> = borsh::from_slice(&bytes).unwrap_or_default();
    names.iter().map(|name| OsStr::from_bytes(name).into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{files, versions::image::changes::Overlay};
    use std::{os::unix::fs::symlink, time::UNIX_EPOCH};

    struct Fixture {
        folder: tempfile::TempDir,
        worker: WorkerFiles,
    }

    impl Fixture {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            files::recreate(&folder.path().join("program"), None, None).unwrap();
            let [home, root] = ["home", "root"].map(|name| folder.path().join(name));
            for name in ["tmp", "app", "etc", "var/log", "run"] {
                fs::create_dir_all(root.join(name)).unwrap();
            }
            fs::write(root.join("app/code"), "old").unwrap();
            fs::set_permissions(root.join("tmp"), Permissions::from_mode(0o1777)).unwrap();
            let worker = WorkerFiles { name: "beat".into(), home, root, settings: Digest::ZERO };
            Self { folder, worker }
        }

        fn path(&self, name: &str) -> PathBuf {
            layout::changes(&self.worker.home).join(name)
        }

        fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
            fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
            fs::write(self.path(name), bytes).unwrap();
        }

        /// Returns the files that the next start finds.
        fn restart(&self, next: &WorkerFiles) -> Vec<PathBuf> {
            let program = self.folder.path().join("program");
            CarriedFiles::save(&program, [&self.worker].into_iter(), UNIX_EPOCH).unwrap();
            fs::remove_dir_all(&self.worker.home).unwrap();
            fs::create_dir_all(self.path("")).unwrap();
            next.restore(&CarriedFiles::read(&program).unwrap(), UNIX_EPOCH).unwrap();
            next.note_start().unwrap();
            let mut found = files::list_files(&self.path("")).unwrap();
            found.sort();
            found
        }
    }

    #[test]
    fn only_the_small_lasting_files_of_a_start_reach_the_next_with_the_same_settings() {
        let fixture = Fixture::new();
        let kept = ["app/celerybeat-schedule", "tmp/schedule"];
        let others = "app/code app/beat.pid app/beat.log app/new/file tmp/a.lock etc/hosts run/a \
                      var/log/a app/large tmp/link";
        kept.into_iter().chain(others.split(' ')).for_each(|name| fixture.write(name, "0"));
        fixture.write("tmp/empty", "");
        fixture.worker.note_start().unwrap();
        fixture.write("tmp/schedule", "1");
        fixture.write("tmp/upload", "personal");
        fixture.write("app/large", vec![0; FILE_BYTES_MAX as usize + 1]);
        fs::remove_file(fixture.path("tmp/link")).unwrap();
        symlink("/etc/passwd", fixture.path("tmp/link")).unwrap();

        let overlay = Overlay::new(&fixture.worker.home, &fixture.worker.root, "beat");
        let outside = Vec::from_iter(overlay.list(&|_name| false).entries.into_keys());
        assert_eq!(outside, ["app/code", "app/large", "app/new/file", "etc/hosts"].map(Path::new));
        let dropping = overlay.dropping_carried(true);
        assert!(dropping.list(&|_name| false).entries.contains_key(Path::new(kept[0])));
        for _restart in 0..2 {
            assert_eq!(fixture.restart(&fixture.worker), kept.map(Path::new));
            assert_eq!(fs::read(fixture.path("tmp/schedule")).unwrap(), b"1");
            assert_eq!(fixture.path("tmp").metadata().unwrap().mode() & 0o7777, 0o1777);
        }
        let changed = WorkerFiles { settings: Digest([1; 32]), ..fixture.worker.clone() };
        assert!(fixture.restart(&changed).is_empty());
    }

    #[test]
    fn two_files_of_berkeley_db_that_differ_only_by_an_address_are_kept_as_equal() {
        let file = |magic: u32, address: u8| {
            let mut page = vec![7; 4096];
            page[60..64].fill(address);
            let mut bytes = [&page[..], &[9; 4096], &page].concat();
            bytes[12..16].copy_from_slice(&magic.to_le_bytes());
            bytes
        };
        assert!(with_equal_id(file(0x06_1561, 1)) == with_equal_id(file(0x06_1561, 2)));
        assert!(with_equal_id(file(1, 1)) == file(1, 1));
        assert_eq!(with_equal_id(b"short".to_vec()), b"short");
    }

    #[test]
    fn a_start_that_creates_too_many_files_keeps_only_those_that_it_has_found() {
        let fixture = Fixture::new();
        fixture.write("tmp/schedule", "0");
        fixture.worker.note_start().unwrap();
        fixture.restart(&fixture.worker);
        (0..=FILES_MAX).for_each(|number| fixture.write(&format!("app/{number}"), "0"));
        fixture.worker.note_start().unwrap();
        assert_eq!(fixture.restart(&fixture.worker), [Path::new("tmp/schedule")]);
    }
}
