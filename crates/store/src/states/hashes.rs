//! Hashes a kept state with the known hashes of its unchanged files, and checks some of those.

use super::{
    KeptStates,
    damage::STATE_DAMAGED,
    manifest::Manifest,
    packed::pack,
    stamps::{ContentIds, HashCache},
};
use quorate_system::{
    entries::hash_file,
    files::{ignore_not_found, short, sync_parent},
};
use quorate_types::Digest;
use quorate_version::{FilesError, layout};
use std::{fs, io, path::Path};
use tracing::warn;

const HASHES_FILE: &str = "file-hashes";

impl KeptStates {
    /// Returns a state's hash and layout. Unless this process owns the store, it reads every file
    /// and changes nothing.
    pub(super) fn hash_folder(
        &self,
        folder: &Path,
        manifest: &Manifest,
        is_owner: bool,
    ) -> io::Result<(Digest, Vec<u8>)> {
        let shipped =
            manifest.shipped.map(|version| self.versions().folder(&version).join("files"));
        if !is_owner {
            return pack(folder, manifest, shipped.as_deref(), hash_file);
        }
        let ids = ContentIds::of(folder);
        let mut cache = HashCache::read(self.path().join(HASHES_FILE));
        let packed = pack(folder, manifest, shipped.as_deref(), |file| {
            let hash = cache.kept(file, ids.id(&short(file)?.metadata()?))?;
            if hash.is_none() {
                self.distrust(folder, file, self.is_raw(manifest))?;
            }
            hash.ok_or_else(|| io::Error::other("a file is damaged"))
        })?;
        cache.save();
        Ok(packed)
    }

    /// Makes the next start of a version unpack its root again, and compare every file that it
    /// reuses.
    pub fn drop_copies(&self, version: &Digest) -> Result<(), FilesError> {
        self.forget_stamps()
            .map_err(FilesError::at(self.path()))
            .and_then(|()| self.versions().drop_root(version))
    }

    /// Forgets which files are copies of each other, and their hashes.
    pub(super) fn forget_stamps(&self) -> io::Result<()> {
        let homes = ["program", "read-program"].map(|name| self.path().with_file_name(name));
        let folders = self.all_kept().chain(homes).chain([layout::spare(self.path())]);
        let tables = folders.map(|other| layout::stamps(&other));
        tables
            .chain([self.path().join(HASHES_FILE)])
            .try_for_each(|table| ignore_not_found(fs::remove_file(table)))
    }

    /// Forgets what is known about unchanged files, because one has changed after all. If the
    /// instance can replay from a vouched state, this one is discarded. Otherwise it gets its true
    /// hash, which the peers then contradict. Nobody would contradict raw files, so they always go.
    fn distrust(&self, folder: &Path, file: &Path, is_raw: bool) -> io::Result<()> {
        // The file gets a new stamp, because its good copies have the old one as their id.
        fs::set_permissions(short(file)?, short(file)?.metadata()?.permissions())?;
        self.forget_stamps()?;
        let vouched = self.vouched().filter(|state| self.offered().contains(state));
        let others = self.all_kept().filter(|other| other != folder);
        let mut others = others.flat_map(|other| self.states_in(&other).unwrap_or_default());
        let is_local = is_raw && self.states_in(folder)?.is_empty();
        let is_discarded = is_local || others.any(|state| Some(state) == vouched);
        if is_discarded {
            let note = folder.join("note");
            fs::remove_file(&note).and_then(|()| sync_parent(&note))?;
        }
        let file = file.display();
        warn!(%file, is_discarded, code = STATE_DAMAGED, "a kept file changed without a write");
        Ok(())
    }
}
