//! Finds written files that no volume of an image covers.
//!
//! An image finds the state only in its volumes, where `/PATH` is the folder `work/PATH`. Other
//! files stay in every checkpoint, but the program no longer sees them, and cannot erase them.

use super::{
    DataPaths,
    folders::{ProgramFolders, Walk},
};
use crate::program::{
    ImageRules,
    files::{self, ROOTS},
    versions::ProgramVersions,
};
use quorate_gateway::{Audience, ProgramWarning};
use quorate_types::Digest;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// The name of the program's `HOME` in messages and in `--discard`.
const HOME: &str = "~";

/// The most files that a status page looks at, and the most paths that it names.
const VISITED_MAX: usize = 1_000;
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
        let was_visible = writer.is_none_or(|writer| is_in_volume(writer, name));
        if was_visible && !is_in_volume(new, name) && !folders.is_unchanged(name) {
            stranded.add(name, highest_outside(new, name));
        }
    }
    if writer.is_none() {
        for name in folders.in_home() {
            let top = Path::new(HOME).join(name.iter().next().unwrap_or_default());
            stranded.add(&Path::new(HOME).join(&name), &top);
        }
    }
    stranded
}

/// Returns a warning if the program in `home` runs an image, and has files outside its volumes.
pub fn stranded_warning(
    versions: &ProgramVersions,
    (home, version): (&Path, &Digest),
    audience: Audience,
) -> Option<ProgramWarning> {
    let image = versions.rules_of(version)?.image?;
    let shipped = versions.folder(version).join("files");
    let length = |path: PathBuf| path.symlink_metadata().ok().map(|file| file.len());
    // A status page must not compare whole files.
    let is_written =
        |name: &PathBuf| length(shipped.join(name)) != length(files::work(home).join(name));
    let in_work = Walk::new(home, ROOTS[0], |folder| !is_in_volume(&image, folder));
    let in_work = in_work.take(VISITED_MAX).filter(is_written);
    let mut found =
        BTreeSet::from_iter(in_work.map(|name| highest_outside(&image, &name).to_owned()));
    let in_home = Walk::new(home, ROOTS[1], |_folder| true).take(VISITED_MAX);
    found.extend(in_home.filter_map(|name| Some(Path::new(HOME).join(name.iter().next()?))));
    if found.is_empty() {
        return None;
    }
    let mut reason = "the state has files that no volume covers".to_owned();
    // A file's name may be a user's.
    if audience == Audience::Operators {
        let named = Vec::from_iter(found.iter().take(NAMED_MAX).map(|path| format!("{path:?}")));
        let more = if found.len() > NAMED_MAX { ", .." } else { "" };
        reason += &format!(": {}{more}", named.join(", "));
    }
    reason += "; the image does not see them, but every checkpoint and backup keeps them, beyond \
               any erasure; deploy a version that moves or deletes them";
    Some(ProgramWarning { code: "program-stranded-files".to_owned(), reason })
}
