//! The options that name a container image, and what a version adds to it.

use super::{
    compose,
    dumps::split_name,
    further::{self, AskedImages},
};
use crate::{Console, Failure};
use quorate_compose::Application;
use quorate_config::init::ImageSpec;
use quorate_image::Image;
use quorate_version::{Bundle, FilesError, FurtherImage, ImageRules};
use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
};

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
    /// Reading an image takes seconds, so it is done once.
    #[arg(skip)]
    read: OnceLock<Result<Image, FilesError>>,
    #[arg(skip)]
    further: OnceLock<Result<AskedImages, FilesError>>,
    /// What replaces all of these options.
    #[arg(skip)]
    application: Option<Application>,
}

pub(crate) fn refusal(error: FilesError) -> Failure {
    Failure::usage(error.code(), error)
}

fn options_refusal(reason: String) -> Failure {
    refusal(FilesError::Options(reason))
}

impl ImageArguments {
    pub(crate) fn is_given(&self) -> bool {
        self.image.is_some() || self.application.is_some()
    }

    /// Whether an option that needs `--image` is given.
    pub(crate) fn has_options(&self) -> bool {
        let lists = [&self.with, &self.with_run, &self.volume, &self.service_port];
        self.user.is_some() || lists.iter().any(|values| !values.is_empty())
    }

    pub(crate) fn adopt(&mut self, application: Application) {
        self.further = Ok(AskedImages::of(&application)).into();
        self.application = Some(application);
    }

    pub(crate) fn application(&self) -> Option<&Application> {
        self.application.as_ref()
    }

    /// Returns the line of a version with this image. `run` replaces its `Cmd`.
    pub(crate) fn line(&self, image: &Image, run: Option<&str>) -> Result<String, Failure> {
        match &self.application {
            Some(application) => Ok(Bundle::line_of(&application.program)),
            None => image.line(run).map_err(refusal),
        }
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

    /// Returns the further images that a deployment asks for.
    pub(crate) fn further(&self) -> Result<&AskedImages, Failure> {
        let read = || {
            let (_own, volumes) = self.divide(&self.volume);
            let (_own, ports) = self.divide(&self.service_port);
            AskedImages::read(&self.with, &self.with_run, &volumes)?.with_ports(&ports)
        };
        self.further.get_or_init(read).as_ref().map_err(|error| refusal(error.clone()))
    }

    fn own_volumes(&self) -> Vec<String> {
        self.divide(&self.volume).0
    }

    fn own_port(&self) -> Result<Option<u16>, Failure> {
        match &self.divide(&self.service_port).0[..] {
            [] => Ok(None),
            [text] => further::parse_port(text).map(Some).map_err(refusal),
            _ => Err(options_refusal("--service-port names two ports for requests".to_owned())),
        }
    }

    /// Returns the image, with the rules that a deployment asks for.
    pub(crate) fn asked(&self) -> Result<Option<(&Image, ImageRules)>, Failure> {
        if let Some(Application { images, program, port, .. }) = &self.application {
            let name = Some(program.clone());
            let rules = ImageRules { port: Some(*port), name, ..ImageRules::default() };
            return Ok(Some((&images[program], rules)));
        }
        let Some((name, path)) = self.name_and_path() else { return Ok(None) };
        name.iter().try_for_each(|name| FurtherImage::check_name(name)).map_err(options_refusal)?;
        let port = self.own_port()?;
        let image = self.read.get_or_init(|| Image::read(path)).as_ref();
        let image = image.map_err(|error| refusal(error.clone()))?;
        let rules = image.asked_rules(port, &self.own_volumes()).map_err(options_refusal)?;
        Ok(Some((image, ImageRules { user: self.user.clone(), name, ..rules })))
    }

    /// Warns of volumes that may not mean what they seem to. A refusal is left to the command.
    pub(crate) fn warn_of_doubts(&self, console: &Console) {
        let (Ok(Some((image, _rules))), None) = (self.asked(), &self.application) else { return };
        image
            .doubts(&self.own_volumes())
            .iter()
            .for_each(|doubt| console.warning("program-options", doubt));
    }

    /// Returns the image of a first version, which may have no volume.
    pub(super) fn spec(&self, run: Option<&str>) -> Result<Option<ImageSpec>, Failure> {
        let Some((image, asked)) = self.asked()? else { return Ok(None) };
        let rules = asked.inheriting(Some(&ImageRules::default())).map_err(options_refusal)?;
        Ok(Some(ImageSpec { image: image.clone(), rules, run: run.map(str::to_owned) }))
    }

    /// Refuses an image without a volume, unless the options say that it needs none.
    pub(super) fn check_has_volume(&self) -> Result<(), Failure> {
        if let Some(application) = &self.application {
            return application.check_has_volume().map_err(compose::refusal);
        }
        let Some((_, asked)) = self.asked()? else { return Ok(()) };
        // An application may keep everything in its database.
        let last = self.further()?.images.values().next().map(|_image| ImageRules::default());
        asked.inheriting(last.as_ref()).map(drop).map_err(options_refusal)
    }

    /// Returns the options besides `--image`, and whether each differs from a first version's.
    pub(super) fn compare(&self, first: &ImageRules) -> Result<[(&'static str, bool); 4], Failure> {
        let asked = self.spec(None)?.map(|spec| spec.rules).unwrap_or_default();
        Ok([
            ("--volume", !self.own_volumes().is_empty() && asked.volumes != first.volumes),
            ("--user", self.user.is_some() && asked.user != first.user),
            ("--service-port", asked.port.is_some() && asked.port != first.port),
            ("--image NAME=", asked.name.is_some() && asked.name != first.name),
        ])
    }
}
