//! Creates, fills, moves and deletes the volumes of a bundle's services.
//!
//! Each is a folder in `work/quorate/.volumes`, which no service sees. So none can delete a volume,
//! and one whose folder is missing is new. It then takes over the data that one of its services has
//! had at the same path, or else gets the files of the first image that has some there.

use super::{
    ImageStart, further,
    volumes::{create_folder, is_real_folder},
};
use quorate_inodes::Table;
use quorate_system::entries;
use quorate_version::{
    Bundle, FilesError, Mount,
    image_parts::{Volume, folder_of},
    layout,
};
use std::{
    cmp::Reverse,
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// Makes sure that a volume is a real folder. Returns its path below `work`.
pub(super) fn create(work: &Path, name: &str, time: Option<SystemTime>) -> io::Result<PathBuf> {
    let folder = folder_of(name);
    let reason = "a volume must be a folder, but its path has a link or a file";
    create_folder(work, &folder, time)?.ok_or_else(|| io::Error::other(reason)).and(Ok(folder))
}

fn has_entries(folder: &Path) -> bool {
    fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some())
}

/// A folder that becomes a new volume. Both paths are below `work`.
#[derive(Clone, Debug)]
pub(crate) struct Move {
    pub(crate) from: PathBuf,
    pub(crate) to: PathBuf,
}

/// Returns the folders in `work` that the new volumes take over, inner ones first. Each was an
/// unnamed volume, or one of `--volume`. `heir` is the service that inherits the program's.
pub(crate) fn find_moves(work: &Path, bundle: &Bundle, heir: Option<&str>) -> Vec<Move> {
    let mounted = bundle.volumes();
    let has_data = |from: &PathBuf| is_real_folder(work, from) && has_entries(&work.join(from));
    let mut moves: Vec<Move> = Vec::new();
    let mut vacant = Vec::new();
    for service in &bundle.contents().services {
        for (target, mount) in &service.mounts {
            let Some(to) = mount.volume().map(folder_of) else { continue };
            if work.join(&to).symlink_metadata().is_ok() || moves.iter().any(|it| it.to == to) {
                continue;
            }
            let unnamed = Mount::name_of_path(&service.name, target);
            let own = PathBuf::from(target.trim_start_matches('/'));
            let candidates = [
                (!mounted.contains(unnamed.as_str())).then(|| folder_of(&unnamed)),
                Some(further::folder_of(&service.name).join(&own)),
            ];
            match candidates.into_iter().flatten().find(has_data) {
                Some(from) => moves.push(Move { from, to }),
                None => vacant.push((service.name.as_str(), Move { from: own, to })),
            }
        }
    }
    vacant.retain(|(_name, own)| moves.iter().all(|other| other.to != own.to));
    for (name, own) in &vacant {
        // The program had no name, so it may as well have become that other service.
        let has_rival = vacant.iter().any(|(_name, it)| it.from == own.from && it.to != own.to);
        let is_free = moves.iter().all(|other| other.to != own.to);
        if heir == Some(*name) && is_free && !has_rival && has_data(&own.from) {
            moves.push(own.clone());
        }
    }
    moves.sort_by_key(|it| Reverse(it.from.iter().count()));
    moves
}

/// Moves those folders in the program's folder `home`. Whatever changes gets `time`.
pub fn take_over(
    home: &Path,
    bundle: &Bundle,
    program: Option<&str>,
    time: Option<SystemTime>,
) -> Result<(), FilesError> {
    further::create_parent(home, time)?;
    let work = layout::work(home);
    let move_one = |Move { from, to }: Move| {
        let [from, to] = [from, to].map(|path| work.join(path));
        let [left, entered] = [&from, &to].map(|path| path.parent().unwrap_or(path));
        [left, &from].into_iter().for_each(|folder| entries::restore_permissions(folder, 0o700));
        fs::rename(&from, &to)?;
        let Some(time) = time else { return Ok(()) };
        [left, entered, &to].into_iter().try_for_each(|folder| entries::set_time(folder, time))
    };
    let move_all = || {
        create(&work, "", time)?;
        find_moves(&work, bundle, program).into_iter().try_for_each(move_one)
    };
    move_all().map_err(FilesError::at(&work.join(folder_of(""))))
}

/// Creates the volumes that are still missing. `images` are in the order of their start.
pub fn fill_new<'a>(
    home: &Path,
    images: impl Iterator<Item = &'a ImageStart>,
    time: Option<SystemTime>,
    table: Option<&Table>,
) -> Result<(), FilesError> {
    let work = layout::work(home).canonicalize().map_err(FilesError::at(home))?;
    let mut unfilled = BTreeSet::new();
    for image in images {
        for placed in image.service.iter().flat_map(|service| &service.mounts) {
            let Mount::Volume { name, fills, .. } = &placed.mount else { continue };
            let folder = folder_of(name);
            let to_error = FilesError::at(&work.join(&folder));
            if work.join(&folder).symlink_metadata().is_err() {
                unfilled.insert(name);
            }
            create(&work, name, time).map_err(&to_error)?;
            // Below another mount, a target may lead through a link of the image.
            if *fills && unfilled.contains(name) && is_real_folder(&image.root, &placed.target) {
                let initial = image.root.join(&placed.target);
                let volume = Volume { name: folder, target: PathBuf::new(), inner: Vec::new() };
                let mut copies = Vec::new();
                super::volumes::copy_missing(&volume, &initial, &work, &volume.name, &mut copies)
                    .and_then(|()| image.claim(table, &copies))
                    .map_err(&to_error)?;
                if has_entries(&initial) {
                    unfilled.remove(name);
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;
    use quorate_version::fixtures::{bundle, volume};
    use serde_json::json;

    #[test]
    fn a_new_volume_takes_over_what_its_service_had_at_that_path() {
        let home = tempfile::tempdir().unwrap();
        files::recreate(home.path(), None, None).unwrap();
        further::create_parent(home.path(), None).unwrap();
        let work = layout::work(home.path());
        for path in [
            "data/a",
            "data/inner/b",
            "quorate/db/rows/c",
            "quorate/.volumes/db@+keys/d",
            "quorate/.volumes/old/e",
            "other/f",
            "both/g",
        ] {
            fs::create_dir_all(work.join(path).parent().unwrap()).unwrap();
            fs::write(work.join(path), "").unwrap();
        }
        fs::create_dir(work.join("quorate/db/data")).unwrap();
        std::os::unix::fs::symlink("other", work.join("link")).unwrap();
        let services = json!([
            { "name": "db", "mounts": {
                "/data": volume("outer"), "/rows": volume("rows"), "/keys": volume("keys"),
                "/both": volume("one"),
            } },
            { "name": "web", "mounts": {
                "/data": volume("outer"), "/data/inner": volume("inner"),
                "/other": volume("old"), "/link": volume("linked"), "/both": volume("two"),
            } },
        ]);
        take_over(home.path(), &bundle(services, json!([])).unwrap(), Some("web"), None).unwrap();
        let mut moved = files::list_files(&work.join(folder_of(""))).unwrap();
        moved.sort();
        assert_eq!(moved, ["inner/b", "keys/d", "old/e", "outer/a", "rows/c"].map(PathBuf::from));
        assert!(work.join("other/f").exists() && work.join("both/g").exists());
    }
}
