//! Finds written files that no volume of an image covers.
//!
//! An image finds the state only in its volumes, where `/PATH` is the folder `work/PATH`. Other
//! files stay in every checkpoint, but the program no longer sees them, and cannot erase them.

use super::{
    DataPaths,
    folders::{ProgramFolders, Walk, with_suffix},
};
use crate::versions::image::own_files::OwnFile;
use quorate_system::warning::{Audience, ProgramWarning};
use quorate_version::{
    FURTHER_FOLDER, ImageRules, Version,
    layout::{self, ROOTS},
    rules::mechanism::AGREED_HOME,
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// The name of the program's `HOME` in messages and in `--discard`.
const HOME: &str = "~";

/// A start stops looking after this many files, and the status names this many paths.
const FOUND_MAX: usize = 1_000;
const NAMED_MAX: usize = 5;

fn folders_of(image: &ImageRules) -> impl Iterator<Item = &Path> {
    image.volumes.iter().map(|volume| Path::new(volume.trim_start_matches('/')))
}

fn is_in_volume(image: &ImageRules, name: &Path) -> bool {
    folders_of(image).any(|volume| name.starts_with(volume))
}

/// Returns the highest path above a stranded file that leads to no volume.
fn highest_outside<'a>(image: &ImageRules, name: &'a Path) -> &'a Path {
    let leads_to_volume = |path: &Path| folders_of(image).any(|volume| volume.starts_with(path));
    let outside =
        name.ancestors().take_while(|path| *path != Path::new("") && !leads_to_volume(path));
    outside.last().unwrap_or(name)
}

/// Returns the written files that their `writer` could see, and that the image `new` cannot.
pub(super) fn stranded_by(
    folders: &ProgramFolders,
    writer: Option<&ImageRules>,
    new: &ImageRules,
) -> DataPaths {
    let mut stranded = DataPaths::default();
    for name in folders.beginning_with(Vec::new()) {
        let was_visible = writer.map_or(!OwnFile::is_at(name), |writer| is_in_volume(writer, name));
        if was_visible && !is_in_volume(new, name) && !folders.is_unchanged(name) {
            stranded.add(name, highest_outside(new, name));
        }
    }
    if writer.is_none() {
        add_private_home(folders, &mut stranded);
    }
    stranded
}

fn add_private_home(folders: &ProgramFolders, found: &mut DataPaths) {
    for name in folders.in_home() {
        let top = Path::new(HOME).join(name.iter().next().unwrap_or_default());
        found.add(&Path::new(HOME).join(&name), &top);
    }
}

/// Returns the written files that an image sees below the home of an account.
pub(super) fn in_home(folders: &ProgramFolders, home: &Path) -> DataPaths {
    let mut found = DataPaths::default();
    if home == layout::user_home(Path::new(AGREED_HOME)) {
        add_private_home(folders, &mut found);
    }
    let folder = home.strip_prefix("/").unwrap_or(home).components().as_path();
    // An account without a home has `/`, and that gives no prefix of any name.
    for name in folders.beginning_with(with_suffix(folder, b"/")) {
        if !folders.is_unchanged(name) {
            let top = name.ancestors().find(|path| path.parent() == Some(folder));
            found.add(name, top.unwrap_or(name));
        }
    }
    found
}

/// The files that a started image has outside its volumes, by their highest folders.
#[derive(Clone, Debug, Default)]
pub struct StrandedFiles(BTreeSet<PathBuf>);

impl StrandedFiles {
    /// Looks at the folder of a version that has started.
    pub fn of(version: &Version, home: &Path) -> Self {
        let Some(image) = &version.profile().image else { return Self::default() };
        let length = |path: PathBuf| path.symlink_metadata().ok().map(|file| file.len());
        // Requests wait for a start, so it compares no whole files.
        let is_written = |name: &PathBuf| {
            let shipped = version.files.as_ref().and_then(|shipped| length(shipped.join(name)));
            shipped != length(layout::work(home).join(name))
        };
        let has_further = version.profile().has_further_folder();
        let is_covered = |folder: &Path| {
            is_in_volume(image, folder) || has_further && folder == Path::new(FURTHER_FOLDER)
        };
        let in_work = Walk::new(home, ROOTS[0], |folder| !is_covered(folder));
        let in_work =
            in_work.filter(is_written).map(|name| highest_outside(image, &name).to_owned());
        let in_home = Walk::new(home, ROOTS[1], |_folder| true);
        let in_home = in_home.filter_map(|name| Some(Path::new(HOME).join(name.iter().next()?)));
        Self(in_work.chain(in_home).take(FOUND_MAX).collect())
    }

    /// Returns the warning for the status, if there are any.
    pub fn warning(&self, audience: Audience) -> Option<ProgramWarning> {
        if self.0.is_empty() {
            return None;
        }
        let mut reason = "the state has files that no volume covers".to_owned();
        // A file's name may be a user's.
        if audience == Audience::Operators {
            let named =
                Vec::from_iter(self.0.iter().take(NAMED_MAX).map(|path| format!("{path:?}")));
            let more = if self.0.len() > NAMED_MAX { ", .." } else { "" };
            reason += &format!(": {}{more}", named.join(", "));
        }
        reason += "; the image does not see them, but every checkpoint and backup keeps them, \
                   beyond any erasure; deploy a version that moves or deletes them";
        Some(ProgramWarning { code: "program-stranded-files".to_owned(), reason })
    }
}
