//! Finds the data that a deployment would remove, or put out of the program's reach.
//!
//! | module | job |
//! |---|---|
//! | `folders` | tells the files that a program has written from those that were shipped |
//! | `shipped` | finds shipped files that the new version drops, although they are data |
//! | `stranded` | finds written files that an image would no longer find |
//! | `volumes` | finds the volumes whose data no service would get |

mod folders;
mod shipped;
pub(crate) mod stranded;
#[cfg(test)]
mod tests;
mod volumes;

use super::{KeptStates, folder::FolderIndex, served::ServedFiles};
use crate::versions::image::further;
use folders::ProgramFolders;
use quorate_types::Digest;
use quorate_version::FilesError;
use shipped::RemovedFiles;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

/// What a deployment would drop.
#[derive(Debug, Default)]
pub struct DroppedFiles {
    /// The files that the new version lacks.
    pub removed: RemovedFiles,
    /// The shipped files and folders that the program seems to use as data.
    pub shipped: DataPaths,
    /// The written files that the new version's image cannot reach. Those of `HOME` begin with
    /// `~/`.
    pub stranded: DataPaths,
    /// The folders of the further images that it lacks.
    pub of_removed_images: DataPaths,
    /// The volumes with files that no service would mount.
    pub unmounted: DataPaths,
    /// The volumes of the new version's image.
    pub volumes: BTreeSet<String>,
    /// The written files in the home of the image's user, if the new version's has another home.
    pub in_former_home: DataPaths,
    /// The id of that former user.
    pub former_user: u32,
}

/// Paths that hold data, each with a folder that can stand for it.
#[derive(Debug, Default)]
pub struct DataPaths(BTreeMap<PathBuf, PathBuf>);

impl DataPaths {
    /// Returns the paths that are not in any of the `discarded` files or folders. If they are more
    /// than `paths_max`, it returns their folders.
    #[must_use]
    pub fn outside(&self, discarded: &[String], paths_max: usize) -> Vec<&Path> {
        let plain = |path: &String| {
            PathBuf::from_iter(
                Path::new(path).components().filter(|part| *part != Component::CurDir),
            )
        };
        let discarded = Vec::from_iter(discarded.iter().filter(|path| !path.is_empty()).map(plain));
        let is_discarded = |path: &Path| discarded.iter().any(|folder| path.starts_with(folder));
        let left = Vec::from_iter(self.0.iter().filter(|(path, _folder)| !is_discarded(path)));
        if left.len() <= paths_max {
            return left.into_iter().map(|(path, _folder)| path.as_path()).collect();
        }
        let folders = left.into_iter().map(|(_path, folder)| folder.as_path());
        BTreeSet::from_iter(folders).into_iter().collect()
    }

    fn add(&mut self, path: &Path, folder: &Path) {
        self.0.insert(path.to_owned(), folder.to_owned());
    }

    fn covers(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| self.0.contains_key(ancestor))
    }
}

/// Which files the next version will find, as far as this replica has them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CarriedFiles {
    /// Those of the program, which is in step.
    Live,
    /// The last ones that served, because the program is being restored.
    LastServed,
    /// Those of the newest kept state, because the running version's start is dropped.
    Kept,
}

impl KeptStates {
    /// Returns what the version `new` would drop of the program in `home`, which runs `running`.
    pub fn dropped_by(
        &self,
        new: &Digest,
        (home, running): (&Path, &Digest),
        carried: CarriedFiles,
    ) -> Result<DroppedFiles, FilesError> {
        let Some((writer, root, index)) = self.find_carried(home, running, carried)? else {
            return Ok(DroppedFiles::default());
        };
        let files_of = |version: &Digest| self.versions().folder(version).join("files");
        let folders = ProgramFolders::list(&root, files_of(&writer), index);
        let mut dropped = DroppedFiles::default();
        // A member that has fetched a state may lack the version that wrote it.
        if self.versions().contains(&writer) {
            (dropped.removed, dropped.shipped) = shipped::dropped_by(&folders, &files_of(new))
                .map_err(FilesError::at(&files_of(&writer)))?;
        }
        let [old_rules, rules] =
            [&writer, new].map(|version| self.versions().rules_of(version).unwrap_or_default());
        let bundle = self.versions().bundle_of(&rules)?;
        let taken = volumes::taken_over(&root, [&old_rules, &rules], bundle.as_ref());
        dropped.unmounted = volumes::unmounted(&folders, &old_rules, bundle.as_ref(), &taken);
        // A deployment may have to replace a version whose bundle is lost.
        let old_bundle = self.versions().bundle_of(&old_rules).unwrap_or_default();
        let bundles = [old_bundle.as_ref(), bundle.as_ref()];
        volumes::add_covered(&folders, bundles, &taken, &mut dropped.unmounted);
        if let Some(mut image) = rules.image.clone() {
            image.volumes.extend(volumes::of_program(&taken));
            dropped.stranded = stranded::stranded_by(&folders, old_rules.image.as_ref(), &image);
            let service = bundle.as_ref().zip(image.name.as_ref());
            let service = service.and_then(|(bundle, name)| bundle.service(name));
            dropped.volumes = service.map_or(image.volumes, volumes::targets_of);
        }
        if bundle.is_some() && old_rules.image.is_some() {
            dropped.unmounted.0.append(&mut dropped.stranded.0);
        }
        for image in old_rules.with.iter().filter(|_image| bundle.is_none()) {
            if !image.volumes.is_empty() && rules.with.iter().all(|other| other.name != image.name)
            {
                let folder = further::folder_of(&image.name);
                dropped.of_removed_images.add(&folder, &folder);
            }
        }
        if let Some((user, home)) = self.versions().account_of(&writer)
            && self.versions().account_of(new).is_some_and(|(_user, new_home)| new_home != home)
        {
            dropped.in_former_home = stranded::in_home(&folders, &home);
            dropped.former_user = user;
        }
        Ok(dropped)
    }

    /// Returns the version that wrote the carried files, their folder, and the index of a kept one.
    fn find_carried(
        &self,
        home: &Path,
        running: &Digest,
        carried: CarriedFiles,
    ) -> Result<Option<(Digest, PathBuf, Option<FolderIndex>)>, FilesError> {
        let live = Some((*running, home.to_owned(), None));
        if carried == CarriedFiles::Live {
            return Ok(live);
        }
        if carried == CarriedFiles::LastServed
            && let Some(served) = ServedFiles::of(home).previous()
        {
            return Ok(Some((*running, served, None)));
        }
        let Some((manifest, kept)) = self.newest() else {
            return Ok(if carried == CarriedFiles::Kept { None } else { live });
        };
        let index = FolderIndex::read(&kept).map_err(FilesError::at(&kept))?;
        Ok(manifest.shipped.map(|writer| (writer, kept, index)))
    }
}
