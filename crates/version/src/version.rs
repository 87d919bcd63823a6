//! A version: its stored text, the profile in that, and where its files and inputs are.

use crate::{ImageRules, Profile, ProfileError};
use std::{collections::BTreeMap, path::PathBuf};

/// A version of a program, whose rules this build knows.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Version {
    text: String,
    profile: Profile,
    line_start: usize,
    /// The folder of which the program gets a working copy. Without it, that starts empty.
    pub files: Option<PathBuf>,
    /// Where to find the inputs that a store may lack.
    pub inputs: Inputs,
}

/// The files behind the hashes in a profile.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Inputs {
    /// The archive of the root, or of the program's image.
    pub root: Option<PathBuf>,
    /// The archives of the further images, by their names.
    pub images: BTreeMap<String, PathBuf>,
    /// The file with the variables.
    pub env_file: Option<PathBuf>,
    /// The file with the bundle.
    pub bundle: Option<PathBuf>,
    /// The files with the dump scripts that are not built in.
    pub scripts: Vec<PathBuf>,
}

impl Version {
    /// Returns a new version without files.
    #[must_use]
    pub fn new(profile: Profile, line: &str) -> Self {
        let text = profile.join(line);
        Self { line_start: text.len() - line.len(), text, profile, ..Self::default() }
    }

    /// Reads a stored text.
    pub fn parse(text: String) -> Result<Self, ProfileError> {
        let (profile, line) = Profile::split(&text)?;
        Ok(Self { line_start: text.len() - line.len(), text, profile, ..Self::default() })
    }

    /// Gives it the files and the inputs of another version.
    #[must_use]
    pub fn with_files_of(self, other: &Self) -> Self {
        Self { files: other.files.clone(), inputs: other.inputs.clone(), ..self }
    }

    /// Returns the bytes that its hash covers, besides its files.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the rules under which it runs.
    #[must_use]
    pub fn profile(&self) -> &Profile {
        &self.profile
    }

    /// Returns the command line as the operator wrote it, for `sh` or as an image's words.
    #[must_use]
    pub fn line(&self) -> &str {
        &self.text[self.line_start..]
    }

    /// Whether it has a command line. A member that has joined without the first version has only
    /// its rules, and gets the rest from its peers.
    #[must_use]
    pub fn is_named(&self) -> bool {
        !self.line().trim().is_empty()
    }

    /// Names the options in which another version differs, each before those that follow from it.
    /// It does not compare files.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let (one, two) = (&self.profile, &other.profile);
        let none = ImageRules::default();
        let [own, theirs] = [one, two].map(|it| it.image.as_ref().unwrap_or(&none));
        let of_image = |option| if one.bundle.is_some() { "Compose file" } else { option };
        let root = if one.image.is_some() { "--image" } else { "--root" };
        let all = [
            ("--edition", one.edition != two.edition),
            ("Compose file", one.bundle != two.bundle),
            (of_image("--with"), one.with != two.with),
            (of_image(root), one.root != two.root),
            (of_image("--run"), self.line() != other.line()),
            (of_image("--volume"), own.volumes != theirs.volumes),
            (of_image("--user"), own.user != theirs.user),
            (of_image("--service-port"), own.port != theirs.port),
            (of_image("--image NAME="), own.name != theirs.name),
            ("--env-file", one.env_file != two.env_file),
            ("--dump", one.dump != two.dump),
            ("--mail", one.mail != two.mail),
            ("--agree", one.mechanisms != two.mechanisms),
            ("--own-port", one.own_ports != two.own_ports),
            ("--users", one.users != two.users),
            ("--replace-text or --replace-json", one.replace != two.replace),
        ];
        let mut found = Vec::from_iter(all.into_iter().filter(|it| it.1).map(|it| it.0));
        found.dedup();
        found
    }
}
