//! The options `--root` and `--env-file`.

use super::refusal;
use crate::{Console, Failure};
use quorate_config::init::{ImageSpec, ProgramSpec};
use quorate_host::program::versions::check_files_of_image;
use quorate_image::{Image, RootArchive, check_ports};
use quorate_version::{EnvFile, FilesError, ImageRules, ProfileChange};
use std::path::Path;

/// Whether a value is anything but `none`.
pub(super) fn names_file(path: &Path) -> bool {
    !path.as_os_str().eq_ignore_ascii_case(ProfileChange::NONE)
}

/// Checks and hashes the archive that `--root` names, if any.
pub(crate) fn read_root(path: Option<&Path>) -> Result<Option<RootArchive>, Failure> {
    let path = path.filter(|path| names_file(path));
    path.map(RootArchive::read).transpose().map_err(refusal)
}

/// Reads the variables that `--env-file` names, if any.
pub(crate) fn read_env_file(path: Option<&Path>) -> Result<Option<EnvFile>, Failure> {
    let path = path.filter(|path| names_file(path));
    path.map(EnvFile::read).transpose().map_err(refusal)
}

/// Warns of variables that the program may not get as they were meant.
pub(crate) fn warn_of_variables(file: Option<&EnvFile>, has_image: bool, console: &Console) {
    for doubt in file.into_iter().flat_map(|file| file.doubts(!has_image)) {
        console.warning("program-env-file", &doubt);
    }
}

/// Refuses a root or an image in which a new program could not start.
pub(crate) fn check_root(spec: &ProgramSpec) -> Result<(), Failure> {
    match (&spec.image, &spec.root) {
        // Reading an application has checked its images.
        _ if spec.bundle.is_some() => Ok(()),
        (Some(ImageSpec { image, rules, .. }), _) => {
            let check_files = |files| check_files_of_image(files, !spec.further.is_empty());
            spec.files.as_deref().map_or(Ok(()), check_files).map_err(refusal)?;
            check_images(image, rules, spec).map_err(refusal)
        }
        (None, Some(root)) => root.check_processor().map_err(refusal),
        (None, None) => Ok(()),
    }
}

fn check_images(own: &Image, rules: &ImageRules, program: &ProgramSpec) -> Result<(), FilesError> {
    own.check(rules)?;
    let further = &program.further;
    further
        .iter()
        .try_for_each(|spec| spec.image.check_as_further(&spec.rules, &program.rules()))?;
    if program.rules().has_own_network() {
        return Ok(());
    }
    let exposed = further.iter().map(|spec| (&*spec.rules.name, spec.image.config.exposed_ports()));
    check_ports(own.port(rules)?, exposed)
}

/// Refuses an archive among the program's files, because each start would copy it.
pub(crate) fn check_apart(root: Option<&RootArchive>, files: Option<&Path>) -> Result<(), Failure> {
    let Some((root, files)) = root.zip(files) else { return Ok(()) };
    if !root.path.starts_with(files) {
        return Ok(());
    }
    let message =
        format!("{} lies among the program's files, in {}", root.id.option(), files.display());
    Err(Failure::usage("program-root", message)
        .hint("move it out, or name another folder with --files"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_may_lie_beside_the_files_but_not_among_them() {
        let root = RootArchive {
            path: "/srv/shop.tar".into(),
            id: quorate_version::RootId::Flat(quorate_types::Digest::ZERO),
        };
        let is_apart = |files| check_apart(Some(&root), Some(Path::new(files))).is_ok();
        assert_eq!(["/srv/shop", "/srv"].map(is_apart), [true, false]);
    }
}
