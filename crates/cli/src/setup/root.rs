//! The options `--root` and `--env-file`.

use super::refusal;
use crate::Failure;
use quorate_config::init::ProgramSetup;
use quorate_image::{RootArchive, check_ports};
use quorate_store::versions::check_files_of_image;
use quorate_version::{EnvFile, ProfileChange};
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

/// Refuses a root or an image in which a new program could not start.
pub(crate) fn check_root(program: &ProgramSetup) -> Result<(), Failure> {
    let version = &program.version;
    let rules = program.rules();
    let Some((own, own_rules)) = version.image.as_ref().zip(rules.image.as_ref()) else {
        return version.root.iter().try_for_each(RootArchive::check_processor).map_err(refusal);
    };
    // Reading an application has checked its images.
    if version.bundle.is_some() {
        return Ok(());
    }
    let check = || {
        version.files.iter().try_for_each(|it| check_files_of_image(it, !rules.with.is_empty()))?;
        own.check(own_rules)?;
        let further =
            || rules.with.iter().filter_map(|it| Some((it, version.further.get(&it.name)?)));
        further().try_for_each(|(it, image)| image.check_as_further(it, &rules))?;
        if rules.has_own_network() {
            return Ok(());
        }
        let exposed = further().map(|(it, image)| (&*it.name, image.config.exposed_ports()));
        check_ports(own.port(own_rules)?, exposed)
    };
    check().map_err(refusal)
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
