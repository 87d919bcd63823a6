//! The options that name the images beside a program's own.

use super::dumps::split_name;
use quorate_image::Image;
use quorate_version::{FilesError, FurtherImage, ImageRules, ProfileChange};
use std::{collections::BTreeMap, num::NonZeroU16, path::Path};

/// What `--with`, `--with-run`, `--volume NAME=` and `--service-port NAME=` ask for.
#[derive(Clone, Debug, Default)]
pub(crate) struct AskedImages {
    pub(crate) rules: Vec<FurtherImage>,
    /// Those that `--with` names.
    pub(crate) images: BTreeMap<String, Image>,
}

/// Splits `NAME=VALUE`, which must have its name.
fn split<'a>(option: &str, text: &'a str) -> Result<(String, &'a str), FilesError> {
    let (name, value) = split_name(text);
    if name.is_empty() {
        return Err(FilesError::Options(format!("{option} needs a name first, as in db=..")));
    }
    FurtherImage::check_name(&name).map_err(FilesError::Options)?;
    Ok((name, value))
}

/// Reads one port of `--service-port`.
pub(super) fn parse_port(text: &str) -> Result<u16, FilesError> {
    text.trim().parse().map(NonZeroU16::get).map_err(|_| {
        FilesError::Options(format!(
            "--service-port takes PORT or NAME=PORT,PORT, each from 1 to 65535, and not {text:?}"
        ))
    })
}

impl AskedImages {
    pub(super) fn read(
        with: &[String],
        runs: &[String],
        volumes: &[String],
    ) -> Result<Self, FilesError> {
        let mut asked = Self::default();
        for text in with {
            let (name, path) = split("--with", text)?;
            let rules = FurtherImage::named_in(&mut asked.rules, &name);
            if !rules.id.is_empty() {
                return Err(FilesError::Options(format!("--with names {name:?} twice")));
            }
            if path.eq_ignore_ascii_case(ProfileChange::NONE) {
                rules.id = ProfileChange::NONE.to_owned();
                continue;
            }
            let image = Image::read(Path::new(path))?;
            rules.id = image.archive.id.hash().to_string();
            rules.volumes = image.declared_volumes(&[]);
            asked.images.insert(name, image);
        }
        for text in runs {
            let (name, run) = split("--with-run", text)?;
            FurtherImage::named_in(&mut asked.rules, &name).run =
                Some(FurtherImage::split_run(run)?);
        }
        for text in volumes {
            let (name, path) = split("--volume", text)?;
            let path = ImageRules::plain_volume(path).map_err(FilesError::Options)?;
            FurtherImage::named_in(&mut asked.rules, &name).volumes.insert(path);
        }
        Ok(asked)
    }

    /// Adds the values of `--service-port NAME=`.
    pub(super) fn with_ports(mut self, values: &[String]) -> Result<Self, FilesError> {
        for text in values {
            let (name, list) = split("--service-port", text)?;
            let image = FurtherImage::named_in(&mut self.rules, &name);
            if list.trim().eq_ignore_ascii_case(ProfileChange::NONE) {
                image.worker = true;
                continue;
            }
            let ports = image.ports.get_or_insert_default();
            for port in list.split_terminator(',') {
                ports.insert(parse_port(port)?);
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_of_an_image_add_up_and_an_empty_list_returns_to_its_own() {
        let ports = |values: &str| {
            let values = Vec::from_iter(values.split('+').map(str::to_owned));
            AskedImages::default().with_ports(&values).map(|mut asked| asked.rules.remove(0).ports)
        };
        assert_eq!(ports("DB=81, 80+db=82"), Ok(Some([80, 81, 82].into())));
        assert_eq!(ports("db="), Ok(Some([].into())));
        for invalid in ["db=0", "db=65536", "db=80/tcp", "db=80,,81"] {
            assert!(ports(invalid).unwrap_err().to_string().contains("from 1 to 65535"));
        }
    }

    #[test]
    fn each_option_needs_the_name_of_one_image() {
        for ([with, run, volume], refusal) in [
            (["postgres.tar", "", ""], "--with needs a name"),
            (["a.b=none", "", ""], "cannot name an image"),
            (["db=none DB=none", "", ""], "twice"),
            (["db=missing.tar", "", ""], "no such file"),
            (["", "db=postgres", ""], "no image is named \"db\""),
            (["", "db=a;b", ""], "--with-run"),
            (["", "", "bd=/data"], "no image is named \"bd\""),
            (["", "", "db=data"], "such as /data"),
        ] {
            let [with, runs, volumes] = [with, run, volume]
                .map(|values| Vec::from_iter(values.split_whitespace().map(str::to_owned)));
            let specs = AskedImages::read(&with, &runs, &volumes).and_then(|asked| {
                FurtherImage::inherit(&asked.rules, &[]).map_err(FilesError::Options)
            });
            let error = specs.unwrap_err().to_string();
            assert!(error.contains(refusal), "{error}");
        }
    }
}
