//! The options that name a container image, and what a version adds to it.

use super::{
    dumps::split_name,
    further::{self, AskedImages},
};
use crate::{Console, Failure};
use quorate_image::{Image, VersionChange};
use quorate_version::{FilesError, FurtherImage, ImageRules};
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(crate) struct ImageArguments {
    /// A container image, as `docker save` writes it. It brings its command, its port and its
    /// volumes, which hold the state. FILE@sha256:HEX also checks its ID. --run replaces its CMD.
    /// NAME is its host name, which `deploy` keeps; `none` removes that
    #[arg(long, value_name = "[NAME=]FILE", conflicts_with = "root")]
    image: Option<PathBuf>,
    /// A further image, such as a database, which the program reaches at the host NAME. It may be
    /// repeated, in the order of their start. `deploy` keeps them, and NAME=none removes one
    #[arg(long, value_name = "NAME=FILE", requires = "image")]
    with: Vec<String>,
    /// Replaces the CMD of such an image. NAME= alone returns to that
    #[arg(long, value_name = "NAME=COMMAND", requires = "image")]
    with_run: Vec<String>,
    /// A folder in the image that holds data, besides those that it declares. It may be repeated.
    /// `none` allows an image without any. `deploy` keeps the running version's too
    #[arg(long, value_name = "[NAME=]PATH", requires = "image")]
    volume: Vec<String>,
    /// The port on which the image serves HTTP. NAME=PORT,PORT names those that a further image
    /// opens, for which its start waits, and NAME=none makes it a worker. It may be repeated
    /// [default: those that each exposes; `deploy` keeps named ones, and NAME= alone ends
    /// that]
    #[arg(long, value_name = "[NAME=]PORT", requires = "image")]
    service_port: Vec<String>,
    /// The user as which the image starts, as for `docker run`. `none` returns to the image's own
    /// [default: that one; `deploy` keeps a named one]
    #[arg(long, value_name = "USER[:GROUP]", requires = "image")]
    user: Option<String>,
}

pub(crate) fn refusal(error: FilesError) -> Failure {
    Failure::usage(error.code(), error)
}

pub(super) fn options_refusal(reason: String) -> Failure {
    refusal(FilesError::Options(reason))
}

impl ImageArguments {
    pub(crate) fn is_given(&self) -> bool {
        self.image.is_some()
    }

    /// Whether an option that needs `--image` is given.
    pub(crate) fn has_options(&self) -> bool {
        let lists = [&self.with, &self.with_run, &self.volume, &self.service_port];
        self.user.is_some() || lists.iter().any(|values| !values.is_empty())
    }

    /// Splits `--image` into a name and a path. A file's own name may have a `=`.
    fn name_and_path(&self) -> Option<(Option<String>, &Path)> {
        let path = self.image.as_deref()?;
        let text = path.to_str().unwrap_or_default();
        let is_file = Path::new(text.split("@sha256:").next().unwrap_or(text)).exists();
        match split_name(text) {
            (name, rest) if !name.is_empty() && !is_file => Some((Some(name), Path::new(rest))),
            _ => Some((None, path)),
        }
    }

    /// Splits the values of an option into those for the program's own image, without its name, and
    /// those for further images.
    fn divide(&self, values: &[String]) -> (Vec<String>, Vec<String>) {
        let own_name = self.name_and_path().and_then(|(name, _path)| name);
        let mut own = Vec::new();
        let mut further = Vec::new();
        for text in values {
            match split_name(text) {
                (name, value) if name.is_empty() || Some(&name) == own_name.as_ref() => {
                    own.push(value.to_owned());
                }
                _ => further.push(text.clone()),
            }
        }
        (own, further)
    }

    pub(super) fn own_volumes(&self) -> Vec<String> {
        self.divide(&self.volume).0
    }

    fn own_port(&self) -> Result<Option<u16>, Failure> {
        match &self.divide(&self.service_port).0[..] {
            [] => Ok(None),
            [text] => further::parse_port(text).map(Some).map_err(refusal),
            _ => Err(options_refusal("--service-port names two ports for requests".to_owned())),
        }
    }

    /// Reads the images. `run` replaces the `Cmd` of the program's, or else is the command line.
    pub(super) fn read(&self, run: Option<&str>) -> Result<VersionChange, Failure> {
        let mut version = VersionChange::default();
        run.unwrap_or_default().clone_into(&mut version.line);
        if let Some((name, path)) = self.name_and_path() {
            name.iter().try_for_each(|it| FurtherImage::check_name(it)).map_err(options_refusal)?;
            let port = self.own_port()?;
            let image = Image::read(path).map_err(refusal)?;
            let own = image.asked_rules(port, &self.own_volumes()).map_err(options_refusal)?;
            version.rules.image = Some(ImageRules { user: self.user.clone(), name, ..own });
            version.line = image.line(run).map_err(refusal)?;
            version.cmd = run.map(str::to_owned);
            (version.root, version.image) = (Some(image.archive.clone()), Some(image));
        }
        // A deployment with --root may remove further images.
        let further = AskedImages::read(&self.with, &self.with_run, &self.divide(&self.volume).1)
            .and_then(|further| further.with_ports(&self.divide(&self.service_port).1));
        AskedImages { rules: version.rules.with, images: version.further } =
            further.map_err(refusal)?;
        Ok(version)
    }

    /// Warns of volumes and variables that may not mean what they seem to.
    pub(crate) fn warn_of_doubts(&self, version: &VersionChange, console: &Console) {
        if let Some(image) = &version.image
            && self.is_given()
        {
            for doubt in image.doubts(&self.own_volumes()) {
                console.warning("program-options", &doubt);
            }
        }
        for doubt in version.env_file.iter().flat_map(|file| file.doubts(version.image.is_none())) {
            console.warning("program-env-file", &doubt);
        }
    }
}
