//! What a version needs besides its folder: its roots, its variables or its bundle, and its
//! scripts. Versions share those.

use super::{
    ProgramVersions,
    dump_scripts::read_script_with,
    image::{ImageStart, further::FurtherStart},
};
use crate::store_folder::UNFINISHED_PREFIX;
use quorate_image::check_ports;
use quorate_types::Digest;
use quorate_version::{Bundle, DumpScript, EnvFile, FilesError, RootId, Version};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// One of them.
#[derive(Clone, Copy, Debug)]
pub(super) enum Input {
    Root { id: RootId, option: &'static str },
    Variables(Digest),
    Bundle(Digest),
    Script(Digest),
}

impl Input {
    fn hash(self) -> Digest {
        match self {
            Self::Root { id, .. } => id.hash(),
            Self::Variables(hash) | Self::Bundle(hash) | Self::Script(hash) => hash,
        }
    }

    /// Returns the option that supplies it.
    fn option(self) -> &'static str {
        match self {
            Self::Root { option, .. } => option,
            Self::Variables(_) => "--env-file",
            Self::Bundle(_) => "the Compose file",
            Self::Script(_) => "--dump",
        }
    }
}

/// What a start takes from them.
pub struct PreparedInputs {
    /// The start of the program's image, if it has one.
    pub image: Option<ImageStart>,
    /// The starts of the further images, in order.
    pub further: Vec<FurtherStart>,
    /// How many of those start before the program.
    pub earlier: usize,
    /// The services' settings, if it has a Compose file.
    pub bundle: Option<Bundle>,
    /// The image's variables, and those that override them.
    pub variables: BTreeMap<String, String>,
}

impl ProgramVersions {
    /// Unpacks the roots that a version names, and reads what else it needs.
    pub fn prepare_inputs(&self, version: &Version) -> Result<PreparedInputs, FilesError> {
        let rules = version.profile();
        let line = version.line();
        rules.unpacked_root().into_iter().try_for_each(|root| self.roots().unpack(root))?;
        let bundle = self.bundle_of(rules)?;
        let image = ImageStart::of_program(self, rules, line, bundle.as_ref())?;
        let start_of = |further| FurtherStart::of(self, rules, further, bundle.as_ref());
        let mut further = rules.with.iter().map(start_of).collect::<Result<Vec<_>, _>>()?;
        if let Some(port) = image.as_ref().and_then(|image| image.port)
            && !rules.has_own_network()
        {
            check_ports(port, further.iter().map(|start| (&*start.name, start.ports.clone())))?;
        }
        let env_file = rules.env_file_hash().map(|hash| self.read_env_file(&hash)).transpose()?;
        let overriding = env_file.map(|file| file.variables).unwrap_or_default();
        for start in &mut further {
            start.image.variables.extend(overriding.clone());
        }
        let mut variables = image.as_ref().map(|image| image.variables.clone()).unwrap_or_default();
        variables.extend(overriding);
        rules.scripts().try_for_each(|hash| self.read_script(&hash).map(drop))?;
        let program = rules.subnet().program;
        let mut services = bundle.iter().flat_map(|bundle| &bundle.contents().services);
        let earlier = services.position(|service| Some(&service.name) == program.as_ref());
        let earlier = earlier.unwrap_or(further.len());
        Ok(PreparedInputs { image, further, earlier, bundle, variables })
    }

    /// Returns all inputs of a stored version.
    pub(super) fn inputs_of(&self, version: &Digest) -> Vec<Input> {
        let rules = self.rules_of(version).unwrap_or_default();
        let root = rules.root_id().map(|id| Input::Root { id, option: id.option() });
        let variables = rules.env_file_hash().map(Input::Variables);
        let further = rules.further_ids().map(|(_name, id)| Input::Root { id, option: "--with" });
        let scripts = rules.scripts().map(Input::Script);
        let bundle = rules.bundle_hash().map(Input::Bundle);
        root.into_iter().chain(variables).chain(bundle).chain(further).chain(scripts).collect()
    }

    /// Returns the one with this hash.
    pub(super) fn input_of(&self, version: &Digest, hash: &Digest) -> Option<Input> {
        self.inputs_of(version).into_iter().find(|input| input.hash() == *hash)
    }

    pub(super) fn input_path(&self, input: Input) -> PathBuf {
        match input {
            Input::Root { id, .. } => self.roots().archive(id).path,
            Input::Variables(hash) => self.env_file_path(&hash),
            Input::Bundle(hash) => self.bundle_path(&hash),
            Input::Script(hash) => self.script_path(&hash),
        }
    }

    /// Returns what a stored version lacks: each option that supplies something, with its hash.
    pub fn missing_inputs(&self, version: &Digest) -> Vec<(&'static str, Digest)> {
        let is_missing = |input: &Input| match input {
            Input::Script(hash) => !self.has_script(hash),
            _ => !self.input_path(*input).exists(),
        };
        let missing = self.inputs_of(version).into_iter().filter(is_missing);
        missing.map(|input| (input.option(), input.hash())).collect()
    }

    /// Whether a root is stored.
    pub fn has_root(&self, root: RootId) -> bool {
        self.roots().archive(root).path.exists()
    }

    /// Returns where another process may leave inputs. The replica's next start removes that.
    pub fn handover_folder(&self) -> PathBuf {
        self.path().join(format!("{UNFINISHED_PREFIX}deploy-{}", std::process::id()))
    }

    /// Whether a version is stored with everything that it needs.
    pub fn is_complete(&self, version: &Digest) -> bool {
        self.contains(version) && self.missing_inputs(version).is_empty()
    }

    /// Stores a copy of the input in a file, which must have its hash, unless it is stored.
    pub(super) fn add_input(&self, input: Input, file: &Path) -> Result<(), FilesError> {
        match input {
            _ if self.input_path(input).exists() => Ok(()),
            Input::Root { id, .. } => self.roots().add(id, file),
            Input::Variables(hash) => self.add_env_file(&hash, &EnvFile::read(file)?),
            Input::Bundle(hash) => self.add_bundle(&hash, file),
            Input::Script(hash) => self.add_script(&read_script_with(&hash, file)?),
        }
    }

    /// Copies what a stored version lacks from another store, as far as that has it.
    pub(super) fn copy_inputs(&self, source: &Self, version: &Digest) -> Result<(), FilesError> {
        let files = self.inputs_of(version).into_iter().map(|it| (it, source.input_path(it)));
        files.filter(|(_, file)| file.exists()).try_for_each(|(it, file)| self.add_input(it, &file))
    }

    /// Copies what a version needs from the files that it names, as far as those exist.
    pub fn add_configured_inputs(&self, version: &Version) -> Result<(), FilesError> {
        let rules = version.profile();
        let files = &version.inputs;
        let root = |id: RootId| Input::Root { id, option: id.option() };

        let further =
            rules.further_ids().map(|(name, id)| Some((root(id), files.images.get(name)?)));
        let own = [
            rules.root_id().map(root).zip(files.root.as_ref()),
            rules.bundle_hash().map(Input::Bundle).zip(files.bundle.as_ref()),
            rules.env_file_hash().map(Input::Variables).zip(files.env_file.as_ref()),
        ];
        if rules.scripts().any(|hash| !self.has_script(&hash)) {
            for path in files.scripts.iter().filter(|path| path.exists()) {
                self.add_script(&DumpScript::read(path)?)?;
            }
        }
        let named = own.into_iter().chain(further).flatten();
        named.filter(|(_, file)| file.exists()).try_for_each(|(it, file)| self.add_input(it, file))
    }
}
