//! Checks that an image can run beside the program.

use crate::{image::config::ImageConfig, root::Image};
use quorate_version::{Bundle, FilesError, FurtherImage, Profile};
use std::collections::BTreeMap;

impl ImageConfig {
    /// Returns the ports on which it listens as this further image.
    #[must_use]
    pub fn expected_ports(&self, further: &FurtherImage) -> Vec<u16> {
        if further.worker {
            return Vec::new();
        }
        further.ports.clone().map_or_else(|| self.exposed_ports(), Vec::from_iter)
    }

    /// Whether it keeps running without a port, as this further image.
    #[must_use]
    pub fn is_worker(&self, further: &FurtherImage, bundle: Option<&Bundle>) -> bool {
        let service = bundle.and_then(|bundle| bundle.service(&further.name));
        service.is_none_or(|service| !service.job)
            && self.clone().with(service).expected_ports(further).is_empty()
    }
}

impl Image {
    /// Checks that it could start as this further image, in a version without a bundle.
    pub fn check_as_further(
        &self,
        further: &FurtherImage,
        version: &Profile,
    ) -> Result<(), FilesError> {
        self.config.line(further.run.clone()).map_err(|_reason| no_command(&further.name))?;
        if self.config.is_worker(further, None) && !version.has_own_network() {
            return Err(no_port(&further.name));
        }
        self.check_without_port(&further.rules(None))
    }
}

/// Returns the refusal of a further image that opens no port.
pub fn no_port(name: &str) -> FilesError {
    FilesError::Options(format!(
        "the image {name:?} exposes no TCP port, and a worker needs --edition 5"
    ))
}

/// Returns the refusal of a further image without a command.
pub fn no_command(name: &str) -> FilesError {
    FilesError::Options(format!("the image {name:?} has no command; name one with --with-run"))
}

/// Checks that the program's port and those that its further images expose all differ. Without a
/// network of its own, all names lead to one address.
pub fn check_ports<'a>(
    own: u16,
    further: impl Iterator<Item = (&'a str, Vec<u16>)>,
) -> Result<(), FilesError> {
    let mut owners = BTreeMap::from([(own, "the program".to_owned())]);
    for (name, ports) in further {
        for port in ports {
            if let Some(other) = owners.insert(port, format!("{name:?}")) {
                return Err(FilesError::Options(format!(
                    "{other} and {name:?} both have the port {port}, but all images share one \
                     address; use --edition 5, or build one of them with another port"
                )));
            }
        }
    }
    Ok(())
}
