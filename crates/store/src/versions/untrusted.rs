//! Takes versions from a store that nobody trusts. Through a part that no hash covers, the audited
//! party would choose the code that checks it. A version's readiness runs no code.

use super::{
    ProgramVersions, READY_FILE,
    backup::{check_hash, copy_own_parts},
    commands::link_commands,
    linked::{self, LinkedFiles},
};
use crate::files::{list_files, remove};
use quorate_types::Digest;
use quorate_version::{FilesError, Profile, layout::LINKED};
use std::{
    io,
    path::{Path, PathBuf},
};

impl ProgramVersions {
    /// Copies what a version's hash covers, if that is all that it needs. Returns why not, if so.
    pub fn copy_hashed_parts(
        &self,
        source: &Self,
        version: &Digest,
    ) -> Result<Option<String>, FilesError> {
        if !self.contains(version) {
            if !source.contains(version) {
                return Ok(Some("the audited folder lacks it".to_owned()));
            }
            let to = self.folder(version);
            if let Err(error) = self.copy_untrusted(&source.folder(version), version) {
                return remove(&to).map(|()| Some(error.to_string()));
            }
        }
        self.copy_inputs(source, version)?;
        let missing = self.missing_inputs(version);
        Ok(missing.first().map(|(option, hash)| format!("the file {hash} of {option} is missing")))
    }

    /// Only the copy is checked, because the source may change meanwhile.
    fn copy_untrusted(&self, from: &Path, version: &Digest) -> io::Result<()> {
        let to = self.folder(version);
        for path in ["files", "line", READY_FILE].map(|name| from.join(name)) {
            if path.symlink_metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
                return Err(io::Error::other(format!("{path:?} is neither a file nor a folder")));
            }
        }
        copy_own_parts(from, &to)?;
        let files = to.join("files");
        if let Some(link) = find_unhashed_link(&files, &self.rules_of(version).unwrap_or_default())?
        {
            return Err(unhashed(&link));
        }
        if !linked::outward_links(&files)?.is_empty() {
            LinkedFiles::find_hashed(&from.join("files"))?.write(&files)?;
        }
        confine_and_check(&to, version)
    }
}

/// Returns a link out of a version's files to something that it needs, and no hash covers.
pub(super) fn find_unhashed_link(files: &Path, rules: &Profile) -> io::Result<Option<PathBuf>> {
    let is_optional =
        |link: &Path| rules.contained && LINKED.iter().any(|name| link.ends_with(name));
    Ok(linked::outward_links(files)?.into_iter().find(|link| !is_optional(link)))
}

pub(super) fn unhashed(link: &Path) -> io::Error {
    io::Error::other(format!(
        "its hash does not cover {link:?}; deploy such dependencies in a root or an image"
    ))
}

/// Makes sure that a folder holds this version, and that none of its links leads elsewhere.
pub(super) fn confine_and_check(folder: &Path, version: &Digest) -> io::Result<()> {
    let top = folder.canonicalize()?;
    let files = top.join("files");
    linked::point_at(&files, &files)?;
    let leaves =
        |name: &PathBuf| top.join(name).canonicalize().is_ok_and(|real| !real.starts_with(&top));
    if let Some(link) = list_files(&top)?.into_iter().find(leaves) {
        return Err(io::Error::other(format!("the link {link:?} leaves it")));
    }
    check_hash(folder, version)?;
    let links = linked::outward_links(&files)?;
    let modules = links.iter().filter(|link| link.ends_with("node_modules"));
    let modules = modules.map(|link| linked::folder_of(&files).join(link));
    modules.filter(|folder| folder.is_dir()).try_for_each(|folder| link_commands(&folder))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;
    use std::fs;

    /// Stores a version with these files, and lets `change` alter it. Returns the copy's folder, or
    /// why there is none.
    fn copy(home: &Path, names: &[&str], change: fn(&Path)) -> Result<std::path::PathBuf, String> {
        let [source, copy] = ["a/program", "b/program"].map(|name| home.join(name));
        let [source, copy] = [source, copy].map(|folder| Store::of_program(&folder).versions());
        for path in names.iter().map(|name| home.join("app").join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "true").unwrap();
        }
        let command = Profile { contained: true, ..Profile::default() }.join("run");
        let (version, _) = source.add(&command, Some(&home.join("app"))).unwrap();
        source.set_readiness(&version, Some("up".to_owned()), None).unwrap();
        fs::remove_dir_all(home.join("app")).unwrap();
        change(&source.folder(&version));
        let refusal = copy.copy_hashed_parts(&source, &version).unwrap();
        assert_eq!(copy.contains(&version), refusal.is_none());
        refusal.map_or_else(|| Ok(copy.folder(&version)), Err)
    }

    #[test]
    fn packages_and_readiness_are_copied_without_what_no_hash_covers() {
        let home = tempfile::tempdir().unwrap();
        let names = ["app.js", "node_modules/a/index.js", "node_modules/.bin/a", ".git/HEAD"];
        let folder = copy(home.path(), &names, |_| {}).unwrap();
        fs::remove_dir_all(home.path().join("a")).unwrap();
        let found = names.map(|name| folder.join("files").join(name).exists());
        assert_eq!(found, [true, true, false, false]);
        assert!(folder.join("ready").exists());
    }

    #[test]
    fn a_package_gets_its_command_back() {
        let home = tempfile::tempdir().unwrap();
        let package = home.path().join("app/node_modules/a");
        fs::create_dir_all(&package).unwrap();
        fs::write(package.join("package.json"), r#"{"bin": "cli.js"}"#).unwrap();
        let folder = copy(home.path(), &["node_modules/a/cli.js"], |_| {}).unwrap();
        assert!(folder.join("files/node_modules/.bin/a").is_file());
    }

    #[test]
    fn a_link_of_the_supplier_leads_nowhere_else() {
        let home = tempfile::tempdir().unwrap();
        let redirect = |version: &Path| {
            fs::remove_file(version.join("files/.git")).unwrap();
            std::os::unix::fs::symlink("/usr", version.join("files/.git")).unwrap();
        };
        let folder = copy(home.path(), &[".git/HEAD"], redirect).unwrap();
        assert!(!folder.join("files/.git").exists());
    }

    #[test]
    fn a_virtual_environment_a_changed_file_and_a_linked_part_are_refused() {
        type Case = (&'static str, fn(&Path), &'static str);
        let link_readiness = |version: &Path| {
            fs::remove_file(version.join("ready")).unwrap();
            std::os::unix::fs::symlink("line", version.join("ready")).unwrap();
        };
        let link_packages = |version: &Path| {
            fs::rename(version.join("files.linked"), version.join("../elsewhere")).unwrap();
            std::os::unix::fs::symlink("../elsewhere", version.join("files.linked")).unwrap();
        };
        let climb = |version: &Path| {
            let modules = version.join("files.linked/node_modules");
            let back = "../".repeat(64) + &modules.join("a.js").to_string_lossy();
            std::os::unix::fs::symlink(back, modules.join("b.js")).unwrap();
        };
        let cases: [Case; 6] = [
            ("node_modules/a.js", climb, "leaves it"),
            ("app.js", link_readiness, "neither a file"),
            ("node_modules/a.js", link_packages, "changed"),
            ("env/pyvenv.cfg", |_| {}, "in a root"),
            ("app.js", |version| fs::write(version.join("files/added"), "").unwrap(), "changed"),
            (
                "node_modules/a.js",
                |version| fs::write(version.join("files.linked/node_modules/a.js"), "").unwrap(),
                "changed",
            ),
        ];
        for (name, change, expected) in cases {
            let reason = copy(tempfile::tempdir().unwrap().path(), &[name], change).unwrap_err();
            assert!(reason.contains(expected), "{name}: {reason}");
        }
    }
}
