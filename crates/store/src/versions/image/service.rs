//! Lays the settings of a bundle's service over those of its image.

use super::ImageStart;
use quorate_image::placing::PlacedMount;
use quorate_version::{Bundle, RestartPolicy, Service};

/// What only a service has.
#[derive(Clone, Debug)]
pub struct ServiceStart {
    /// The service's name.
    pub name: String,
    /// Whether it must exit before later services start.
    pub is_job: bool,
    /// Whether it starts again after an exit.
    pub restart: RestartPolicy,
    /// Its further host names.
    pub aliases: Vec<String>,
    /// Each comes after those that it lies in.
    pub(super) mounts: Vec<PlacedMount>,
    pub(super) bundle: Bundle,
}

impl ImageStart {
    /// Adds the names and the mounts of its service, if it has one.
    pub(super) fn with_service(mut self, of: Option<(&Bundle, &Service)>) -> Result<Self, String> {
        let Some((bundle, service)) = of else { return Ok(self) };
        self.folders.host_name = service.host_name.clone().or(Some(service.name.clone()));
        self.folders.is_read_only = service.read_only;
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
