//! What an operator asks for, with every input read and checked. Options, Compose files and packed
//! files all become one of these.

use crate::{Image, RootArchive};
use quorate_version::{
    Bundle, Change, DumpRules, DumpScript, EnvFile, Mechanism, Profile, ProfileChange,
};
use std::{collections::BTreeMap, path::PathBuf};

/// A version as far as an operator names it. A first version takes the rest from the defaults, and
/// a deployed one from the running version.
#[derive(Clone, Debug, Default)]
pub struct VersionChange {
    /// The rules that it names or removes, without its edition and the hashes of the inputs below.
    pub rules: ProfileChange,
    /// The edition, if it names one.
    pub edition: Option<u8>,
    /// The command line, which may contain `{port}`, `{i}` and `{dir}`. For an image, its words.
    pub line: String,
    /// The operator's replacement for an image's `Cmd`, from which that line follows.
    pub cmd: Option<String>,
    /// The folder of the program's files.
    pub files: Option<PathBuf>,
    /// The root file system that replaces the machine's.
    pub root: Option<RootArchive>,
    /// The image, if that root is one.
    pub image: Option<Image>,
    /// The images that run beside it, by their names.
    pub further: BTreeMap<String, Image>,
    /// The program's own environment variables.
    pub env_file: Option<EnvFile>,
    /// The settings of its services, if it has a Compose file.
    pub bundle: Option<Bundle>,
    /// The dump scripts, by the names of their images.
    pub scripts: BTreeMap<String, DumpScript>,
}

impl VersionChange {
    /// Sets or removes the dump script of an image, or of a service.
    pub fn set_script(&mut self, name: &str, script: Option<DumpScript>) {
        let own = self.rules.image.as_ref().and_then(|image| image.name.as_deref());
        let name = if self.bundle.is_some() && own == Some(name) { DumpRules::OWN } else { name };
        let named = &mut self.rules.dump.get_or_insert_default().scripts;
        match script {
            Some(script) => _ = self.scripts.insert(name.to_owned(), script),
            None => {
                self.scripts.remove(name);
                named.insert(name.to_owned(), ProfileChange::NONE.to_owned());
            }
        }
    }

    /// Returns the rules with the hashes of its inputs, as a deployment sends them.
    #[must_use]
    pub fn asked(&self) -> ProfileChange {
        let mut asked = self.rules.clone();
        asked.edition = self.edition.unwrap_or_default();
        if let Some(root) = &self.root {
            asked.root = Change::Set(root.id.hash().to_string());
        }
        if let Some(file) = &self.env_file {
            asked.env_file = Change::Set(file.hash().to_string());
        }
        asked.bundle = self.bundle.as_ref().map(|bundle| bundle.hash().to_string());
        for (name, script) in &self.scripts {
            asked.dump.get_or_insert_default().scripts.insert(name.clone(), script.asked_name());
        }
        asked
    }

    /// Returns `base` with what this names in its place. The result is not checked.
    #[must_use]
    pub fn over(&self, base: &Profile) -> Profile {
        let edition = self.edition.unwrap_or(base.edition);
        let bundle = self.bundle.as_ref().map(|it| it.in_edition(edition).hash().to_string());
        ProfileChange { bundle, ..self.asked() }.over(base, edition)
    }

    /// Returns the rules of a first version, for which `defaults` has the edition and any further
    /// mechanisms. A worker acts outside of requests, so only `timers` make its instances agree.
    #[must_use]
    pub fn first(&self, mut defaults: Profile) -> Profile {
        let has_worker = self.over(&defaults).with.iter().any(|rules| {
            let image = self.further.get(&rules.name);
            image.is_some_and(|image| image.config.is_worker(rules, self.bundle.as_ref()))
        });
        defaults.mechanisms.extend(Mechanism::DEFAULT);
        defaults.mechanisms.extend(has_worker.then_some(Mechanism::Timers));
        self.over(&defaults)
    }
}
