//! Lays the settings of a bundle's service over those of its image.

use super::ImageStart;
use quorate_image::{placing::PlacedMount, users::UserFiles};
use quorate_version::{
    Bundle, RestartPolicy, Service,
    protection::{MountSettings, Protection},
};
use std::path::{Path, PathBuf};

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
    /// What keeps it from doing harm.
    pub protection: Protection,
    /// Each comes after those that it lies in.
    pub(super) mounts: Vec<PlacedMount>,
    pub(super) bundle: Bundle,
}

impl ServiceStart {
    /// Returns the absolute target of each mount that has settings, and those.
    pub fn mount_settings(&self) -> impl Iterator<Item = (PathBuf, MountSettings)> {
        self.mounts.iter().filter_map(|placed| {
            Some((Path::new("/").join(&placed.target), *self.protection.mounts.get(&placed.path)?))
        })
    }
}

impl ImageStart {
    /// Adds the names and the mounts of its service, if it has one.
    pub(super) fn with_service(mut self, of: Option<(&Bundle, &Service)>) -> Result<Self, String> {
        let Some((bundle, service)) = of else { return Ok(self) };
        self.folders.host_name = service.host_name.clone().or(Some(service.name.clone()));
        self.folders.is_read_only = service.read_only;
        self.folders.shared_bytes = service.protection.shared_bytes;
        for name in &service.protection.groups {
            let id = UserFiles::read(&self.root).group(name);
            let lacks =
                || format!("the image of {} has no group {name:?} for `group_add`", service.name);
            self.user.groups.push(id.ok_or_else(lacks)?);
        }
        self.user.groups.sort_unstable();
        self.user.groups.dedup();
        self.service = Some(ServiceStart {
            name: service.name.clone(),
            is_job: service.job,
            restart: service.restart,
            protection: service.protection.clone(),
            aliases: service.dns_host_name().into_iter().chain(&service.aliases).cloned().collect(),
            mounts: PlacedMount::place_all(self.root.as_path(), bundle, service)?,
            bundle: bundle.clone(),
        });
        Ok(self)
    }
}
