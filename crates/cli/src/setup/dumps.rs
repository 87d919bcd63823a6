//! The options that say how and when a program's databases are dumped.

use super::refusal;
use crate::Failure;
use quorate_compose::Application;
use quorate_version::{DumpRules, DumpScript, FilesError, Profile, ProfileChange};
use std::{collections::BTreeMap, path::Path, sync::OnceLock};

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
    /// A script may come through a pipe, so it is read once.
    #[arg(skip)]
    scripts: OnceLock<Result<AskedScripts, FilesError>>,
    /// Those that Compose files name, and the service that is the program.
    #[arg(skip)]
    of_services: Option<(AskedScripts, String)>,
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
    pub(crate) fn adopt(&mut self, application: &Application) {
        self.of_services = Some((application.dumps.clone(), application.program.clone()));
    }

    pub(super) fn is_given(&self) -> bool {
        let has_keys = self.of_services.as_ref().is_some_and(|(all, _program)| !all.is_empty());
        has_keys || !self.dump.is_empty() || self.dump_entries.is_some()
    }

    pub(super) fn entries(&self) -> Option<u64> {
        self.dump_entries
    }

    fn asked_scripts(&self) -> Result<AskedScripts, Failure> {
        let given =
            self.scripts.get_or_init(|| read_scripts(&self.dump)).clone().map_err(refusal)?;
        let Some((of_services, program)) = self.of_services.clone() else { return Ok(given) };
        let own_name =
            |name: String| if name == program { DumpRules::OWN.to_owned() } else { name };
        Ok(of_services.into_iter().chain(given).map(|(name, it)| (own_name(name), it)).collect())
    }

    /// Returns the scripts, by the names of their images.
    pub(crate) fn scripts(&self) -> Result<BTreeMap<String, DumpScript>, Failure> {
        let asked = self.asked_scripts()?.into_iter();
        Ok(asked.filter_map(|(name, script)| Some((name, script?))).collect())
    }

    /// Returns the rules that a deployment asks for.
    pub(crate) fn asked(&self) -> Result<Option<DumpRules>, Failure> {
        let name_of = |script: Option<DumpScript>| {
            script.map_or(ProfileChange::NONE.to_owned(), |script| script.asked_name())
        };
        let scripts = self.asked_scripts()?.into_iter();
        let scripts = scripts.map(|(name, script)| (name, name_of(script))).collect();
        Ok(self.is_given().then_some(DumpRules { scripts, entries: self.dump_entries }))
    }

    /// Whether the options differ from the rules of a cluster's first version.
    pub(super) fn differ_from(&self, first: &Profile) -> Result<bool, Failure> {
        let asked = self.asked()?.map(|asked| asked.in_edition(first.edition));
        Ok(DumpRules::inherit(asked, first.dump.clone()) != first.dump)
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
