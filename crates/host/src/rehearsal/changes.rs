//! Finds the files that an instance changes between its first call and its exit.

use super::{
    kinds::Kind,
    routes::DiscardedRoutes,
    stage::{ChangedFiles, OutsideFile},
};
use crate::program::ProgramPlan;
use quorate_store::{
    files::local::{has_pid_name, is_cache},
    versions::{Listing, Overlay, OwnFile},
};
use quorate_types::Digest;
use quorate_version::layout::ROOTS;
use std::{
    collections::BTreeSet,
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The folders of one instance.
pub(super) struct InstanceFiles<'a> {
    home: PathBuf,
    overlays: Vec<Overlay>,
    discarded: &'a DiscardedRoutes,
}

/// What they held at the first call.
pub(super) struct Baseline {
    state: u64,
    outside: Vec<Listing>,
}

impl<'a> InstanceFiles<'a> {
    /// The instance must have started. `next` is the version of the next start.
    pub(super) fn of(
        plan: &ProgramPlan,
        next: &Digest,
        discarded: &'a DiscardedRoutes,
    ) -> Result<Self, String> {
        let overlays = plan.overlays(next).map_err(|error| error.to_string())?;
        Ok(Self { home: plan.home.clone(), overlays, discarded })
    }

    pub(super) fn baseline(&self) -> Result<Baseline, String> {
        Ok(Baseline { state: fingerprint(&self.home), outside: self.list()? })
    }

    fn list(&self) -> Result<Vec<Listing>, String> {
        let list = |overlay: &Overlay| check_whole(overlay.list(&|it| self.discarded.covers(it)));
        self.overlays.iter().map(list).collect()
    }

    pub(super) fn changed_since(&self, baseline: &Baseline) -> Result<ChangedFiles, String> {
        let mut changed = ChangedFiles {
            has_changed: fingerprint(&self.home) != baseline.state,
            ..ChangedFiles::default()
        };
        let listings = baseline.outside.iter().zip(self.list()?);
        for (overlay, (before, after)) in self.overlays.iter().zip(listings) {
            for path in BTreeSet::from_iter(before.entries.keys().chain(after.entries.keys())) {
                let stamp = after.entries.get(path);
                let is_deletion = stamp.is_some_and(|stamp| stamp.is_deletion);
                let kind = Kind::of_file(&overlay.name_of(path), is_deletion);
                if stamp != before.entries.get(path) {
                    changed.outside.push(OutsideFile {
                        image: overlay.prefix.clone(),
                        path: path.clone(),
                        folder: overlay.volume_for(path).display().to_string(),
                        content: overlay.content(path, &after),
                    });
                    changed.kinds.push(kind);
                } else if is_deletion {
                    changed.kinds.push(kind);
                }
            }
            changed.has_changed |= after.has_discarded || !changed.outside.is_empty();
        }
        Ok(changed)
    }

    /// Keeps the files that this instance lacks, or has with other bytes.
    pub(super) fn keep_missing(&self, files: &mut Vec<OutsideFile>) -> Result<(), String> {
        for (overlay, listing) in self.overlays.iter().zip(self.list()?) {
            files.retain(|file| {
                file.image != overlay.prefix
                    || file.content.is_none()
                    || file.content != overlay.content(&file.path, &listing)
            });
        }
        Ok(())
    }

    /// Returns the kinds of the files outside the volumes that requests have changed so far.
    pub(super) fn kinds_outside(&self) -> Result<Vec<Kind>, String> {
        let mut kinds = Vec::new();
        for overlay in &self.overlays {
            let listing = overlay.list_since_first_request(&|it| self.discarded.covers(it));
            for (path, stamp) in check_whole(listing)?.entries {
                kinds.push(Kind::of_file(&overlay.name_of(&path), stamp.is_deletion));
            }
        }
        Ok(kinds)
    }
}

fn check_whole(listing: Listing) -> Result<Listing, String> {
    let reason = "an image has changed too many files outside its volumes; discard their folder, \
                  or make it a volume";
    if listing.is_cut { Err(reason.to_owned()) } else { Ok(listing) }
}

/// Returns a hash of the names, sizes and times of the program's files in a state.
fn fingerprint(home: &Path) -> u64 {
    let work = home.join(ROOTS[0]);
    let mut sum = 0_u64;
    let mut folders = Vec::from(ROOTS.map(|root| home.join(root)));
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_local = is_cache(&entry.file_name())
                || has_pid_name(&path)
                || path.strip_prefix(&work).is_ok_and(OwnFile::is_at);
            let Some(file) = entry.metadata().ok().filter(|_file| !is_local) else { continue };
            let mut hasher = DefaultHasher::new();
            path.hash(&mut hasher);
            if file.is_dir() {
                folders.push(path);
            } else if file.is_file() || file.is_symlink() {
                (file.ino(), file.len(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
                (file.mtime(), file.mtime_nsec()).hash(&mut hasher);
            } else {
                continue;
            }
            sum = sum.wrapping_add(hasher.finish());
        }
    }
    sum
}
