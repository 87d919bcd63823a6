//! Checks the files that a version ships beside its image.

use super::further::folder_is_taken;
use crate::files::find_outward_link;
use quorate_version::{FURTHER_FOLDER, FilesError};
use std::path::Path;

/// Refuses a folder of `--files` with which no replica would start an image.
pub fn check_files_of_image(folder: &Path, has_further: bool) -> Result<(), FilesError> {
    // They would be mounted at this machine's paths, which differ between members.
    if let Some(link) = find_outward_link(folder)? {
        return Err(FilesError::Options(format!(
            "with --image, --files takes only data, and no links that leave it; remove {link:?}"
        )));
    }
    let is_taken = has_further && folder.join(FURTHER_FOLDER).symlink_metadata().is_ok();
    if is_taken { Err(folder_is_taken()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::symlink};

    #[test]
    fn whatever_a_copy_would_link_to_is_refused() {
        let is_refused = |name: &str, target: Option<&str>| {
            let parent = tempfile::tempdir().unwrap();
            let folder = parent.path().join("files");
            fs::create_dir_all(folder.join("data")).unwrap();
            let path = folder.join(name);
            target.map_or_else(|| fs::create_dir(&path), |target| symlink(target, &path)).unwrap();
            check_files_of_image(&folder, true).is_err()
        };
        assert!(is_refused("link", Some("/etc")) && is_refused("link", Some("..")));
        assert!(is_refused("node_modules", None) && is_refused(FURTHER_FOLDER, None));
        assert!(!is_refused("link", Some("data")) && !is_refused("seed", None));
    }
}
