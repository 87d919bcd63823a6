//! Derives the first process of an image from its configuration, and from its service's settings.

use crate::{
    image::config::ImageConfig,
    placing::{PlacedMount, place_volumes},
    root::Image,
    users::UserFiles,
};
use nix::sys::signal::Signal;
use quorate_version::{
    Bundle, FilesError, ImageRules, Service, roots::Layout, rules::user::ImageUser, words,
};
use serde::de::IgnoredAny;
use std::{collections::BTreeMap, ops::RangeInclusive, path::Path};

impl Image {
    /// Returns a version's line. `run` replaces the image's `Cmd`.
    pub fn line(&self, run: Option<&str>) -> Result<String, FilesError> {
        let arguments = run.map(words::split).transpose();
        arguments.and_then(|words| self.config.line(words)).map_err(FilesError::Options)
    }

    /// Returns the port on which it gets requests under these rules.
    pub fn port(&self, rules: &ImageRules) -> Result<u16, FilesError> {
        self.config.port(rules).map_err(FilesError::Options)
    }

    /// Whether a folder holds the image's working folder, and that is not empty.
    #[must_use]
    pub fn may_have_code_in(&self, folder: &str) -> bool {
        let working = Path::new("/").join(&self.config.process.working_dir);
        working.starts_with(folder) && self.has_files_in(&working)
    }

    /// Checks that it could start under a version's complete rules.
    pub fn check(&self, rules: &ImageRules) -> Result<(), FilesError> {
        self.port(rules).and_then(|_port| self.check_without_port(rules))
    }

    pub(crate) fn check_without_port(&self, rules: &ImageRules) -> Result<(), FilesError> {
        let check = || {
            rules.check().and(self.config.stop_signal())?;
            place_volumes(self.files(), rules).map(drop)
        };
        check().map_err(FilesError::Options)
    }
}

/// Returns the words in the line of a version with an image.
pub fn words_of(line: &str) -> Result<Vec<String>, String> {
    let words: Vec<String> = serde_json::from_str(line).unwrap_or_default();
    if words.first().is_none_or(String::is_empty) {
        return Err("the image has no command; name one with --run".to_owned());
    }
    Ok(words)
}

/// The real-time signals, as container runtimes number them.
const REAL_TIME: RangeInclusive<i32> = 34..=64;

fn signal_named(name: &str) -> Option<i32> {
    for (prefix, base) in [("RTMIN", REAL_TIME.start()), ("RTMAX", REAL_TIME.end())] {
        if let Some(offset) = name.strip_prefix(prefix) {
            let offset = if offset.is_empty() { 0 } else { offset.parse::<i8>().ok()? };
            return Some(base + i32::from(offset)).filter(|number| REAL_TIME.contains(number));
        }
    }
    format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32)
}

impl ImageConfig {
    /// Returns the TCP ports that the image exposes.
    #[must_use]
    pub fn exposed_ports(&self) -> Vec<u16> {
        let exposed = self.process.exposed_ports.keys().map(|name| name.to_ascii_lowercase());
        let numbers = exposed.filter_map(|name| name.trim_end_matches("/tcp").parse().ok());
        let mut ports: Vec<u16> = numbers.filter(|port| *port > 0).collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    }

    /// Returns the line of a version. `arguments` replace the `Cmd`.
    pub fn line(&self, arguments: Option<Vec<String>>) -> Result<String, String> {
        let process = &self.process;
        // This is how an image resets the entrypoint of its base.
        let entrypoint = if process.entrypoint == [""] { &[] } else { &process.entrypoint[..] };
        let words = [entrypoint, arguments.as_ref().unwrap_or(&process.cmd)].concat();
        let line = serde_json::json!(words).to_string();
        words_of(&line).and(Ok(line))
    }

    /// Returns the port for requests.
    pub fn port(&self, rules: &ImageRules) -> Result<u16, String> {
        let ports = self.exposed_ports();
        match (rules.port, &ports[..]) {
            (Some(port), _) | (None, &[port]) => Ok(port),
            (None, []) => Err("the image exposes no port; name it with --service-port".to_owned()),
            (None, _) => Err(format!(
                "the image exposes the ports {ports:?}; pass the one for plain HTTP as --service-port"
            )),
        }
    }

    /// Returns the number of the signal that stops it.
    pub fn stop_signal(&self) -> Result<i32, String> {
        let name = self.process.stop_signal.trim().to_ascii_uppercase();
        let signal = match name.parse::<i32>() {
            _ if name.is_empty() => Some(libc::SIGTERM),
            Ok(number) => Some(number),
            Err(_) => signal_named(name.trim_start_matches("SIG")),
        };
        let exists = |number: &i32| Signal::try_from(*number).is_ok() || REAL_TIME.contains(number);
        signal.filter(exists).ok_or_else(|| {
            format!("the image's stop signal {name:?} is not supported; build it with another")
        })
    }

    /// Returns the image's variables, which may override this `HOME`.
    pub fn variables(&self, home: &str) -> BTreeMap<String, String> {
        let own = self.process.env.iter().filter_map(|variable| variable.split_once('='));
        let all = [("HOME", home)].into_iter().chain(own);
        all.map(|(name, value)| (name.into(), value.into())).collect()
    }

    /// Returns who the first process is, and its `HOME`.
    pub fn user(
        &self,
        rules: &ImageRules,
        root: &Path,
        layout: Layout,
    ) -> Result<(ImageUser, String), String> {
        let files = UserFiles::read(root);
        if layout != Layout::Container {
            let home = files.without_other_encodings().home_of(&self.process.user);
            return Ok((ImageUser::agreed(), home));
        }
        let name = rules.user.as_ref().unwrap_or(&self.process.user);
        Ok((files.resolve(name)?, files.home_of(name)))
    }
}

impl ImageConfig {
    /// Returns it as a service changes it.
    #[must_use]
    pub fn with(mut self, service: Option<&Service>) -> Self {
        let Some(service) = service.cloned() else { return self };
        let process = &mut self.process;
        if let Some(entrypoint) = service.entrypoint {
            process.entrypoint = entrypoint;
            process.cmd.clear();
        }
        if let Some(command) = service.command {
            process.cmd = command;
        }
        process.env.extend(service.variables.iter().map(|(name, value)| format!("{name}={value}")));
        for (own, setting) in [
            (&mut process.user, service.user),
            (&mut process.working_dir, service.working_folder),
            (&mut process.stop_signal, service.stop_signal),
        ] {
            if let Some(setting) = setting {
                *own = setting;
            }
        }
        if let Some(ports) = service.exposed {
            process.exposed_ports = ports.iter().map(|it| (it.to_string(), IgnoredAny)).collect();
        }
        self
    }
}

impl Image {
    /// Checks that it could start as a service of this bundle.
    pub fn check_service(&self, bundle: &Bundle, service: &Service) -> Result<(), String> {
        let config = self.config.clone().with(Some(service));
        config.line(None).map_err(|_reason| "its image has no command; set `command`")?;
        config.stop_signal().map_err(|_reason| "its stop signal is unknown; set `stop_signal`")?;
        PlacedMount::place_all(self.files(), bundle, service).map(drop)
    }
}
