//! Reads the options that name a version, for a new cluster and for a deployment alike.

use super::{AgreementArguments, DumpArguments, ImageArguments, read_env_file, read_root};
use crate::Failure;
use quorate_compose::Application;
use quorate_image::VersionChange;
use quorate_version::{Change, ProfileChange};
use std::path::Path;

/// Those options. Their help differs between the commands, so each declares its own.
pub(crate) struct VersionOptions<'a> {
    /// What replaces the options for images, `run` and `root`.
    pub(crate) application: Option<&'a Application>,
    pub(crate) image: &'a ImageArguments,
    pub(crate) run: Option<&'a str>,
    pub(crate) root: Option<&'a Path>,
    pub(crate) env_file: Option<&'a Path>,
    pub(crate) dumps: &'a DumpArguments,
    pub(crate) agreement: &'a AgreementArguments,
}

impl VersionOptions<'_> {
    /// Reads and checks every input but the folder of files. That takes seconds for an image, and
    /// other inputs may be pipes, so a command does it once.
    pub(crate) fn read(self) -> Result<VersionChange, Failure> {
        let rules = self.agreement.asked()?;
        let mut version = match self.application {
            Some(application) => application.version(),
            None => self.image.read(self.run)?,
        };
        version.root = read_root(self.root)?.or(version.root);
        // The hash of an input replaces this, unless the option's value is `none`.
        let removal = |path: Option<&Path>| path.map_or(Change::Keep, |_| Change::Remove);
        let ProfileChange { image, with, dump, .. } = version.rules;
        let (root, env_file) = (removal(self.root), removal(self.env_file));
        version.rules = ProfileChange { image, with, dump, root, env_file, ..rules };
        version.edition = self.agreement.edition;
        version.env_file = read_env_file(self.env_file)?;
        self.dumps.add_to(&mut version).and(Ok(version))
    }
}
