//! Recognises a database among a program's files, and chooses its built-in dump script.

use super::{instances::Service, settings::Settings};
use quorate_config::init::ProgramSetup;
use quorate_version::{DumpRules, DumpScript, FURTHER_FOLDER};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// A file that only this database has, and its script.
const MARKS: [(&str, &str); 2] = [("global/pg_control", "postgres"), ("ibdata1", "mariadb")];

/// MySQL has this file beside its `ibdata1`, and no built-in script.
const MYSQL_MARK: &str = "mysql.ibd";

const MYSQL_NOTE: &str = "MySQL's files differ between members, and no built-in dump script reads \
    them, so the log is never pruned or erased; write your own script, or use MariaDB (see \
    docs/tasks/database.md)";

/// Returns such files in the folder of an instance that has stopped.
pub(super) fn find_marks(home: &Path) -> Vec<PathBuf> {
    let (mut folders, mut marks) = (vec![PathBuf::from("work")], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(home.join(&folder)).into_iter().flatten().flatten() {
            let path = folder.join(entry.file_name());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push(path);
            } else if MARKS.iter().any(|(mark, _script)| path.ends_with(mark)) {
                let of_mysql = path.with_file_name(MYSQL_MARK);
                marks.push(if home.join(&of_mysql).exists() { of_mysql } else { path });
            }
        }
    }
    marks
}

/// Says what a database without a built-in script needs.
pub(super) fn note_on(marks: &[PathBuf]) -> Option<String> {
    marks.iter().any(|mark| mark.ends_with(MYSQL_MARK)).then(|| MYSQL_NOTE.to_owned())
}

/// Adds a script for each image that has such a file and no script. Returns whether it has.
pub(super) fn add_scripts<'a>(
    settings: &mut Settings,
    files: impl Iterator<Item = &'a PathBuf>,
) -> bool {
    let Service::Managed(spec) = &mut settings.service else { return false };
    add_to(spec, files)
}

fn add_to<'a>(spec: &mut ProgramSetup, files: impl Iterator<Item = &'a PathBuf>) -> bool {
    let count = spec.version.scripts.len();
    for file in files {
        let found = MARKS.into_iter().find(|(mark, _script)| file.ends_with(mark));
        if let Some(Ok(script)) = found.map(|(_mark, name)| DumpScript::named(Path::new(name))) {
            let owner = owner_of(spec, file).unwrap_or(DumpRules::OWN).to_owned();
            spec.version.scripts.entry(owner).or_insert(script);
        }
    }
    spec.version.scripts.len() > count && spec.rules().check().is_ok()
}

/// Returns the further image that has a file of the state, or `None` for the program's own. Of the
/// services that may change a volume, the first one has it.
fn owner_of<'a>(spec: &'a ProgramSetup, file: &Path) -> Option<&'a str> {
    let file = file.strip_prefix("work").ok()?;
    let mut names = spec.version.further.keys().map(String::as_str);
    let Some(bundle) = &spec.version.bundle else {
        return names.find(|name| file.starts_with(Path::new(FURTHER_FOLDER).join(name)));
    };
    let mut lasting = bundle.contents().services.iter().filter(|service| !service.job);
    let owner =
        lasting.find(|service| service.mounts.values().any(|mount| mount.can_change(file)))?;
    names.find(|name| *name == owner.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_gets_a_note_and_not_the_script_of_mariadb() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("work")).unwrap();
        for (file, is_mysql) in [("work/ibdata1", false), ("work/mysql.ibd", true)] {
            fs::write(home.path().join(file), "").unwrap();
            let marks = find_marks(home.path());
            assert_eq!(note_on(&marks).is_some(), is_mysql);
            assert_eq!(add_to(&mut ProgramSetup::default(), marks.iter()), !is_mysql);
        }
    }

    #[test]
    fn a_database_gets_its_script_once_and_only_in_edition_4() {
        let files = ["work/shop.db", "work/var/lib/mysql/ibdata1"].map(PathBuf::from);
        let mut spec = ProgramSetup::default();
        assert!(!add_to(&mut spec, files[..1].iter()));
        assert!(add_to(&mut spec, files.iter()) && !add_to(&mut spec, files.iter()));
        assert_eq!(spec.version.scripts[DumpRules::OWN].source, Path::new("mariadb"));
        let mut old = ProgramSetup::default();
        old.version.edition = Some(3);
        assert!(!add_to(&mut old, files.iter()));
    }
}
