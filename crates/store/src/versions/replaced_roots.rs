//! Deletes the unpacked files of roots that no longer run. Their archives stay, for replays.
//!
//! A read instance may use a replaced root a little longer. So one switch marks it, and the next
//! one deletes it. A root that is unpacked for a pending deployment has no mark.

use super::stored_roots::StoredRoots;
use crate::versions::ProgramVersions;
use quorate_system::{entries, files::rename, locked};
use quorate_types::Digest;
use quorate_version::{parse_digest, roots::UnpackedRoot};
use std::{fs, io, path::PathBuf, sync::Mutex, thread};
use tracing::info;

/// Held while marks change, so that a root is not deleted once it is needed again.
static DELETING: Mutex<()> = Mutex::new(());

const MARK_EXTENSION: &str = "replaced";

impl ProgramVersions {
    /// Follows a switch from one version to another, or to the same.
    pub(crate) fn drop_replaced_roots(&self, versions: [&Digest; 2]) {
        let [old, new] = versions.map(|version| {
            let rules = self.rules_of(version).unwrap_or_default();
            Vec::from_iter(rules.unpacked_roots().map(UnpackedRoot::name))
        });
        if let Err(error) = self.roots().drop_and_mark(&old, &new) {
            info!(%error, "the files of a replaced root stay");
        }
    }
}

impl StoredRoots<'_> {
    fn replaced_mark(&self, root: &Digest) -> PathBuf {
        self.folder(root).with_extension(MARK_EXTENSION)
    }

    /// Keeps a root's files, because a version needs them again.
    pub(crate) fn unmark_replaced(&self, root: &Digest) {
        let _alone = locked(&DELETING);
        // If the mark stays, the root is only unpacked again.
        let _ = fs::remove_file(self.replaced_mark(root));
    }

    fn drop_and_mark(&self, old: &[Digest], new: &[Digest]) -> io::Result<()> {
        let _alone = locked(&DELETING);
        for root in self.marked_roots().filter(|root| !old.contains(root) && !new.contains(root)) {
            self.drop_files(&root)?;
        }
        let mut replaced = old.iter().filter(|root| !new.contains(root));
        replaced.try_for_each(|root| fs::write(self.replaced_mark(root), ""))
    }

    fn marked_roots(&self) -> impl Iterator<Item = Digest> {
        let entries = fs::read_dir(self.path()).into_iter().flatten().flatten();
        entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            parse_digest(name.strip_suffix(MARK_EXTENSION)?.strip_suffix('.')?)
        })
    }

    fn drop_files(&self, root: &Digest) -> io::Result<()> {
        let folder = self.folder(root);
        let unfinished = self.store.unfinished_folder()?;
        if folder.exists() {
            // Any folder with the root's name counts as complete.
            rename(&folder, &unfinished)?;
            // Requests wait for the switch. The next start removes what this thread leaves.
            thread::Builder::new().spawn(move || entries::remove_written(&unfinished))?;
        }
        fs::remove_file(self.replaced_mark(root))
    }
}
