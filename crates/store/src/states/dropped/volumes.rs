//! Finds the volumes whose data a version with a bundle would not get, or that one leaves behind.

use super::{
    DataPaths,
    folders::{ProgramFolders, with_suffix},
};
use crate::versions::image::{
    further,
    shared::{self, Move},
};
use quorate_version::{Bundle, FURTHER_FOLDER, Mount, Profile, Service, image_parts, layout};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// Returns the folders of the state at `root` that the start of the new version would move.
pub(super) fn taken_over(
    root: &Path,
    [old, new]: [&Profile; 2],
    bundle: Option<&Bundle>,
) -> Vec<Move> {
    let Some(bundle) = bundle else { return Vec::new() };
    let [before, program] = [old, new].map(|rules| rules.subnet().program);
    // The data of one service must not pass to another.
    let heir = program.filter(|name| before.is_none_or(|before| before == *name));
    shared::find_moves(&layout::work(root), bundle, heir.as_deref())
}

/// Returns those of them that were the program's own, as the paths of volumes.
pub(super) fn of_program(taken: &[Move]) -> impl Iterator<Item = String> {
    let own = taken.iter().map(|it| &it.from).filter(|folder| !folder.starts_with(FURTHER_FOLDER));
    own.map(|folder| format!("/{}", folder.display()))
}

/// Returns where a service has volumes.
pub(super) fn targets_of(service: &Service) -> BTreeSet<String> {
    let volumes = service.mounts.iter().filter(|(_target, mount)| mount.volume().is_some());
    volumes.map(|(target, _mount)| target.clone()).collect()
}

/// Returns the volumes with files that no service of the new version would mount or take over.
pub(super) fn unmounted(
    folders: &ProgramFolders,
    old: &Profile,
    bundle: Option<&Bundle>,
    taken: &[Move],
) -> DataPaths {
    let mounted = bundle.iter().flat_map(|bundle| bundle.volumes()).map(image_parts::folder_of);
    let kept = Vec::from_iter(mounted.chain(taken.iter().map(|it| it.from.clone())));
    let lost_in = |folder: &Path| {
        let all = folders.beginning_with(with_suffix(folder.components().as_path(), b"/"));
        all.filter(|name| !kept.iter().any(|folder| name.starts_with(folder)))
    };
    let mut unmounted = DataPaths::default();
    let of_services = image_parts::folder_of("");
    for name in lost_in(&of_services) {
        let volume = PathBuf::from_iter(name.iter().take(of_services.iter().count() + 1));
        unmounted.add(&volume, &volume);
    }
    for image in old.with.iter().filter(|_image| bundle.is_some()) {
        for path in &image.volumes {
            let volume = further::folder_of(&image.name).join(path.trim_start_matches('/'));
            if lost_in(&volume).next().is_some() {
                unmounted.add(&volume, &volume);
            }
        }
    }
    unmounted
}

/// Adds the folders with files that a new mount would cover inside a volume.
pub(super) fn add_covered(
    folders: &ProgramFolders,
    [old, new]: [Option<&Bundle>; 2],
    taken: &[Move],
    unmounted: &mut DataPaths,
) {
    for service in new.iter().flat_map(|bundle| &bundle.contents().services) {
        let before = old.and_then(|bundle| bundle.service(&service.name));
        let is_new = |target: &&String| before.is_none_or(|it| !it.mounts.contains_key(*target));
        for target in service.mounts.keys().filter(is_new) {
            let Some((volume, rest)) = find_around(service, target) else { continue };
            let moved = taken.iter().find(|it| it.to == volume);
            let covered = moved.map_or(&volume, |it| &it.from).join(rest);
            let has_files = folders.beginning_with(with_suffix(&covered, b"/")).next().is_some();
            // A new service has hidden nothing that it had.
            let had_them = before.is_some() || moved.is_some();
            if has_files && had_them && taken.iter().all(|it| it.from != covered) {
                unmounted.add(&covered, &covered);
            }
        }
    }
}

/// Returns the folder of the volume in which a mount lies, and the path inside that.
fn find_around<'a>(service: &Service, target: &'a str) -> Option<(PathBuf, &'a Path)> {
    let mut outer = service.mounts.iter().rev().filter(|(other, _mount)| *other != target);
    let (mount, rest): (&Mount, _) = outer
        .find_map(|(other, mount)| Some((mount, Path::new(target).strip_prefix(other).ok()?)))?;
    Some((image_parts::folder_of(mount.volume()?), rest))
}
