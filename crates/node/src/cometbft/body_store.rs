//! Stores each large body in a file, named `BLOCK-NAME` after the last block that needs it.

use quorate_replica::bodies::{Body, Name};
use quorate_system::{files, locked};
use quorate_types::Wire as _;
use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::Mutex};

/// A folder of large bodies.
pub(super) struct BodyStore {
    folder: PathBuf,
    /// The stored bodies, by their names in hex.
    files: Mutex<BTreeMap<String, StoredBody>>,
    /// Held while files change, so that a lookup in `files` never waits for the disk.
    writing: Mutex<()>,
}

#[derive(Clone, Copy)]
struct StoredBody {
    block: u64,
    bytes: u64,
}

impl BodyStore {
    /// Opens the folder, and removes files that a crash left unfinished.
    pub(super) fn open(folder: PathBuf) -> io::Result<Self> {
        files::make_folder(&folder)?;
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let parts = path.file_name().and_then(|name| name.to_str()?.split_once('-'));
            if path.extension().is_some_and(|it| it == "unfinished") {
                fs::remove_file(&path)?;
            } else if let Some((Ok(block), name)) = parts.map(|it| (it.0.parse(), it.1)) {
                files.insert(name.to_owned(), StoredBody { block, bytes: path.metadata()?.len() });
            }
        }
        Ok(Self { folder, files: Mutex::new(files), writing: Mutex::new(()) })
    }

    pub(super) fn has(&self, name: &Name) -> bool {
        self.block_of(&hex(name)).is_some()
    }

    pub(super) fn has_before(&self, block: u64) -> bool {
        locked(&self.files).values().any(|file| file.block < block)
    }

    pub(super) fn bytes(&self) -> u64 {
        locked(&self.files).values().map(|file| file.bytes).sum()
    }

    /// Makes a body durable, at least until this block is passed.
    pub(super) fn put(&self, block: u64, body: &Body) -> io::Result<()> {
        let (_writing, name) = (locked(&self.writing), hex(&body.name()));
        let path = self.path(block, &name);
        match self.block_of(&name) {
            Some(stored) if stored >= block => return Ok(()),
            Some(stored) => fs::rename(self.path(stored, &name), &path)?,
            None => files::write_new(&path, body.bytes())?,
        }
        locked(&self.files).insert(name, StoredBody { block, bytes: body.bytes().len() as u64 });
        files::sync_parent(&path)
    }

    /// Reads a body. A damaged file is removed, so that it is written again. A file that is only
    /// unreadable stays.
    pub(super) fn read(&self, name: &Name) -> Option<Body> {
        let (_writing, key) = (locked(&self.writing), hex(name));
        let path = self.path(self.block_of(&key)?, &key);
        match fs::read(&path).map(|bytes| Body::new(bytes.into())) {
            Ok(body) if body.name().digest() == name.digest() => return Some(body),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return None,
            Ok(_) | Err(_) => {}
        }
        locked(&self.files).remove(&key);
        let _ = fs::remove_file(path);
        None
    }

    /// Removes the bodies that only earlier blocks need. The next start finds any leftovers.
    pub(super) fn drop_before(&self, block: u64) {
        let _writing = locked(&self.writing);
        let mut old = locked(&self.files).clone();
        old.retain(|_, file| file.block < block);
        locked(&self.files).retain(|_, file| file.block >= block);
        for (name, file) in old {
            let _ = fs::remove_file(self.path(file.block, &name));
        }
    }

    fn block_of(&self, name: &str) -> Option<u64> {
        locked(&self.files).get(name).map(|file| file.block)
    }

    fn path(&self, block: u64, name: &str) -> PathBuf {
        self.folder.join(format!("{block}-{name}"))
    }
}

/// Formats a name, which is a digest and a length.
fn hex(name: &Name) -> String {
    name.to_wire().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_survives_a_restart_until_its_last_block_is_passed() {
        let folder = tempfile::tempdir().unwrap();
        let open = || BodyStore::open(folder.path().to_owned()).unwrap();
        let [once, twice] = ["once", "twice"].map(|text| Body::new(text.into()));
        for (block, body) in [(3, &once), (3, &twice), (5, &twice), (4, &twice)] {
            open().put(block, body).unwrap();
        }
        fs::write(folder.path().join("6-ab.unfinished"), "half").unwrap();
        let store = open();
        assert_eq!(store.read(&once.name()).unwrap().bytes(), "once");
        assert_eq!(store.bytes(), 9);
        store.drop_before(5);
        assert!(!store.has(&once.name()) && !store.has_before(5));
        assert_eq!(open().read(&twice.name()).unwrap().bytes(), "twice");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_damaged_body_is_not_returned_and_is_written_again() {
        let folder = tempfile::tempdir().unwrap();
        let (store, body) =
            (BodyStore::open(folder.path().to_owned()).unwrap(), Body::new("a".into()));
        store.put(1, &body).unwrap();
        fs::write(store.path(1, &hex(&body.name())), "b").unwrap();
        assert!(store.read(&body.name()).is_none());
        store.put(1, &body).unwrap();
        assert_eq!(store.read(&body.name()).unwrap().bytes(), "a");
    }
}
