//! Large bodies on disk: a file each, named `BLOCK-DIGEST` after the last block that needs it.

use crate::files;
use quorate_replica::bodies::{Body, Name};
use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// See the module.
pub(super) struct Shelf {
    folder: PathBuf,
    /// The block of each digest.
    blocks: Mutex<BTreeMap<String, u64>>,
    /// Held while files change. Who only looks does not wait for the disk.
    writing: Mutex<()>,
}

impl Shelf {
    /// Opens the folder, and removes what a crash left half written.
    pub(super) fn open(folder: PathBuf) -> io::Result<Self> {
        files::make_folder(&folder)?;
        let mut blocks = BTreeMap::new();
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let parts = path.file_name().and_then(|name| name.to_str()?.split_once('-'));
            if path.extension().is_some_and(|it| it == "unfinished") {
                fs::remove_file(&path)?;
            } else if let Some((Ok(block), digest)) = parts.map(|it| (it.0.parse(), it.1)) {
                blocks.insert(digest.to_owned(), block);
            }
        }
        Ok(Self { folder, blocks: Mutex::new(blocks), writing: Mutex::new(()) })
    }

    pub(super) fn has(&self, name: &Name) -> bool {
        locked(&self.blocks).contains_key(&hex(name))
    }

    pub(super) fn has_before(&self, block: u64) -> bool {
        locked(&self.blocks).values().any(|known| *known < block)
    }

    /// Makes a body durable, at least until this block is passed.
    pub(super) fn put(&self, block: u64, body: &Body) -> io::Result<()> {
        let (_one, digest) = (locked(&self.writing), hex(&body.name()));
        let (known, path) = (locked(&self.blocks).get(&digest).copied(), self.path(block, &digest));
        match known {
            Some(known) if known >= block => return Ok(()),
            Some(known) => fs::rename(self.path(known, &digest), &path)?,
            None => files::write_new(&path, body.bytes())?,
        }
        locked(&self.blocks).insert(digest, block);
        files::sync_parent(&path)
    }

    /// A body; a file that holds another is removed, so that it is written anew.
    pub(super) fn read(&self, name: &Name) -> Option<Body> {
        let (_one, digest) = (locked(&self.writing), hex(name));
        let path = self.path(*locked(&self.blocks).get(&digest)?, &digest);
        let body = fs::read(&path).ok().map(|bytes| Body::new(bytes.into()));
        if body.as_ref().is_none_or(|body| body.name().digest() != name.digest()) {
            locked(&self.blocks).remove(&digest);
            let _ = fs::remove_file(path);
        }
        body.filter(|body| body.name() == *name)
    }

    /// Removes what only earlier blocks need. A file that stays is found at the next start.
    pub(super) fn drop_before(&self, block: u64) {
        let _one = locked(&self.writing);
        let all = std::mem::take(&mut *locked(&self.blocks));
        let (old, kept): (BTreeMap<_, _>, _) = all.into_iter().partition(|it| it.1 < block);
        *locked(&self.blocks) = kept;
        for (digest, block) in old {
            let _ = fs::remove_file(self.path(block, &digest));
        }
    }

    fn path(&self, block: u64, digest: &str) -> PathBuf {
        self.folder.join(format!("{block}-{digest}"))
    }
}

fn hex(name: &Name) -> String {
    name.digest().0.iter().map(|byte| format!("{byte:02x}")).collect()
}

// Nothing that holds a lock can panic half-way through a change.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_stays_over_a_restart_until_its_last_block_is_passed() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Shelf::open(folder.path().to_owned()).unwrap();
        let [once, twice] = ["once", "twice"].map(|text| Body::new(text.into()));
        for (block, body) in [(3, &once), (3, &twice), (5, &twice), (4, &twice)] {
            open().put(block, body).unwrap();
        }
        fs::write(folder.path().join("6-ab.unfinished"), "half").unwrap();
        let shelf = open();
        assert_eq!(shelf.read(&once.name()).unwrap().bytes(), "once");
        shelf.drop_before(5);
        assert!(!shelf.has(&once.name()) && !shelf.has_before(5));
        assert_eq!(open().read(&twice.name()).unwrap().bytes(), "twice");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_damaged_body_is_not_given_and_is_written_anew() {
        let folder = tempfile::tempdir().unwrap();
        let (shelf, body) = (Shelf::open(folder.path().to_owned()).unwrap(), Body::new("a".into()));
        shelf.put(1, &body).unwrap();
        fs::write(shelf.path(1, &hex(&body.name())), "b").unwrap();
        assert!(shelf.read(&body.name()).is_none());
        shelf.put(1, &body).unwrap();
        assert_eq!(shelf.read(&body.name()).unwrap().bytes(), "a");
    }
}
