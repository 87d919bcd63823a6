//! Finds where volumes and mounts lead in an image.
//!
//! A target follows the image's links, but no link inside another mount, which a service may have
//! made.

use quorate_system::lookup::{Found, Lookup};
use quorate_version::{
    Bundle, FileTree, ImageRules, Mount, Service, image_parts::Volume, rules::volumes::is_reserved,
};
use std::path::{Path, PathBuf};

/// Returns the volumes of these rules, with the places to which they lead in a root.
pub fn place_volumes(
    root: &(impl Lookup + ?Sized),
    rules: &ImageRules,
) -> Result<Vec<Volume>, String> {
    let mut placed: Vec<Volume> = Vec::new();
    // A folder comes before the paths inside it.
    for path in &rules.volumes {
        let volume = place_volume(root, path)?;
        let mut is_inner = false;
        for other in &mut placed {
            let by_name = volume.name.strip_prefix(&other.name).ok();
            if by_name != volume.target.strip_prefix(&other.target).ok()
                || other.target.starts_with(&volume.target)
            {
                return Err(format!(
                    "links in the image make the volumes {path:?} and \"/{}\" overlap, or lead \
                     out of each other; name the folders that they lead to",
                    other.name.display()
                ));
            }
            if by_name.is_some() {
                other.inner.push(volume.name.clone());
                is_inner = true;
            }
        }
        if !is_inner {
            placed.push(volume);
        }
    }
    Ok(placed)
}

/// Returns one volume, with the place to which its path leads.
pub fn place_volume(root: &(impl Lookup + ?Sized), path: &str) -> Result<Volume, String> {
    let name = PathBuf::from(path.trim_start_matches('/'));
    let target = root.resolve(&name).map_err(|error| format!("the image: {error}"))?;
    if target.to_str().is_none_or(is_reserved) {
        return Err(format!("the volume {path:?} is a link to a place that cannot be one"));
    }
    if target.ancestors().any(|folder| matches!(root.find(folder), Found::File)) {
        return Err(format!("the volume {path:?} is a file in the image; name its folder"));
    }
    Ok(Volume { name, target, inner: Vec::new() })
}

/// A mount, and where it leads in the image.
#[derive(Clone, Debug)]
pub struct PlacedMount {
    /// What is mounted.
    pub mount: Mount,
    /// A relative path without links.
    pub target: PathBuf,
    /// Whether that is a file instead of a folder.
    pub is_file: bool,
    /// The path as the service has it.
    pub path: String,
}

impl PlacedMount {
    /// Returns a service's mounts. Each comes after those that it lies in.
    pub fn place_all(
        root: &(impl Lookup + ?Sized),
        bundle: &Bundle,
        service: &Service,
    ) -> Result<Vec<Self>, String> {
        let mut placed: Vec<(&Path, Self)> = Vec::new();
        // A folder comes before the paths inside it.
        for (path, mount) in &service.mounts {
            let written = Path::new(path.trim_start_matches('/'));
            let is_file = matches!(mount, Mount::Files(position)
                if !matches!(bundle.contents().files[*position], FileTree::Folder(_)));
            let inside = placed.iter().rev().find_map(|(outer, placed)| {
                Some(placed.target.join(written.strip_prefix(outer).ok()?))
            });
            let target = inside.map_or_else(|| resolve(root, written, is_file), Ok);
            let target = target.map_err(|reason| format!("the mount at {path:?} {reason}"))?;
            placed.push((
                written,
                Self { mount: mount.clone(), target, is_file, path: path.clone() },
            ));
        }
        let mut all = Vec::from_iter(placed.into_iter().map(|(_written, placed)| placed));
        all.sort_by(|one, other| one.target.cmp(&other.target));
        // Many files name both /run and /var/run.
        let settings_of = |placed: &Self| service.protection.mounts.get(&placed.path);
        all.dedup_by(|one, other| {
            one.target == other.target
                && one.mount == other.mount
                && settings_of(one) == settings_of(other)
        });
        let collide = |pair: &&[Self]| {
            pair[0].target == pair[1].target
                || pair[0].is_file && pair[1].target.starts_with(&pair[0].target)
        };
        match all.windows(2).find(collide) {
            Some(pair) => {
                Err(format!("two mounts lead to \"/{}\"; remove one", pair[0].target.display()))
            }
            None => Ok(all),
        }
    }
}

fn resolve(root: &(impl Lookup + ?Sized), path: &Path, is_file: bool) -> Result<PathBuf, String> {
    let target = root.resolve(path).map_err(|error| format!("cannot be placed: {error}"))?;
    let has_file_above = target.ancestors().skip(1).any(|it| matches!(root.find(it), Found::File));
    let reason = match root.find(&target) {
        _ if target.to_str().is_none_or(is_reserved) => "is a link to a place that cannot be one",
        _ if has_file_above => "lies below a file of the image",
        Found::File if !is_file => "is a folder, but the image has a file there",
        Found::Folder if is_file => "is a file, but the image has a folder there",
        _ => return Ok(target),
    };
    Err(reason.to_owned())
}
