//! Lays the settings of a bundle's service over those of its image.

use super::{ImageStart, mounts::PlacedMount};
use crate::program::{Bundle, Image, ImageConfig, RestartPolicy, Service};
use serde::de::IgnoredAny;

/// What only a service has.
#[derive(Clone, Debug)]
pub(crate) struct ServiceStart {
    pub(crate) name: String,
    pub(crate) is_job: bool,
    pub(crate) restart: RestartPolicy,
    /// Its further host names.
    pub(crate) aliases: Vec<String>,
    /// Each comes after those that it lies in.
    pub(super) mounts: Vec<PlacedMount>,
    pub(super) bundle: Bundle,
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

impl ImageStart {
    /// Adds the names and the mounts of its service, if it has one.
    pub(super) fn with_service(mut self, of: Option<(&Bundle, &Service)>) -> Result<Self, String> {
        let Some((bundle, service)) = of else { return Ok(self) };
        self.folders.host_name = service.host_name.clone().or(Some(service.name.clone()));
        self.service = Some(ServiceStart {
            name: service.name.clone(),
            is_job: service.job,
            restart: service.restart,
            aliases: service.dns_host_name().into_iter().chain(&service.aliases).cloned().collect(),
            mounts: PlacedMount::place_all(self.root.as_path(), bundle, service)?,
            bundle: bundle.clone(),
        });
        Ok(self)
    }
}
