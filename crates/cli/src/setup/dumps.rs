//! The options that say how and when a program's databases are dumped.

use super::{compose::fill, refusal};
use crate::Failure;
use quorate_image::VersionChange;
use quorate_version::{DumpRules, DumpScript, FilesError, ProfileChange};
use std::{collections::BTreeMap, path::Path};

/// A script for each named image, or `None` for `none`.
type AskedScripts = BTreeMap<String, Option<DumpScript>>;

#[derive(clap::Args)]
pub(crate) struct DumpArguments {
    /// For a database, whose files differ between members: the script that dumps and loads it. That
    /// is `postgres`, `mariadb` or your own file. Only then the log can be pruned and erased.
    /// `none` removes it [default: none; `deploy` keeps the running version's]
    #[arg(long, value_name = "[NAME=]SCRIPT", requires = "program")]
    dump: Vec<String>,
    /// The log entries between dumps. Requests wait for each [default: ten checkpoints]
    #[arg(long, value_name = "ENTRIES", requires = "program")]
    #[arg(value_parser = clap::value_parser!(u64).range(10..=1 << 40))]
    dump_entries: Option<u64>,
}

/// Splits `NAME=VALUE`. A value without a name, or a path with `=`, belongs to the program itself.
pub(super) fn split_name(text: &str) -> (String, &str) {
    match text.split_once('=') {
        Some((name, value)) if !name.contains('/') => (name.trim().to_ascii_lowercase(), value),
        _ => (DumpRules::OWN.to_owned(), text),
    }
}

fn read_scripts(values: &[String]) -> Result<AskedScripts, FilesError> {
    let mut scripts = AskedScripts::new();
    for (name, value) in values.iter().map(|value| split_name(value)) {
        let is_none = value.eq_ignore_ascii_case(ProfileChange::NONE);
        let script = if is_none { None } else { Some(DumpScript::named(Path::new(value))?) };
        if scripts.insert(name, script).is_some() {
            return Err(FilesError::Options("--dump names two scripts for one image".to_owned()));
        }
    }
    Ok(scripts)
}

impl DumpArguments {
    pub(crate) fn fill_from(&mut self, keys: Self) {
        fill(&mut self.dump_entries, keys.dump_entries);
    }

    pub(super) fn is_given(&self) -> bool {
        !self.dump.is_empty() || self.dump_entries.is_some()
    }

    pub(super) fn entries(&self) -> Option<u64> {
        self.dump_entries
    }

    /// Reads the scripts, which replace those of a Compose file.
    pub(super) fn add_to(&self, version: &mut VersionChange) -> Result<(), Failure> {
        for (name, script) in read_scripts(&self.dump).map_err(refusal)? {
            version.set_script(&name, script);
        }
        if self.dump_entries.is_some() {
            version.rules.dump.get_or_insert_default().entries = self.dump_entries;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_image_gets_one_script() {
        let read = |values: &[&str]| {
            read_scripts(&Vec::from_iter(values.iter().map(|&value| value.into())))
        };
        let scripts = read(&["DB=Postgres", "None"]).unwrap();
        assert!(scripts["db"].as_ref().unwrap().is_built_in() && scripts[DumpRules::OWN].is_none());
        assert!(read(&["db=postgres", "db=mariadb"]).unwrap_err().to_string().contains("two"));
        assert_eq!(read(&["./a=b.sh"]).unwrap_err().code(), "dump-script");
        assert_eq!(split_name("./a=b.sh"), (String::new(), "./a=b.sh"));
    }
}
