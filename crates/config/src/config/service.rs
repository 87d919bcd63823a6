//! Creates the configured service.

use super::{Config, ConfigError};
use quorate_rollup::Layered;
use quorate_service::{Service, Services};

impl Config {
    /// Creates the service, to run the replica or to re-execute its log. Only these two tasks need
    /// the binary that contains the service.
    ///
    /// # Errors
    /// [`ConfigError::UnknownService`].
    pub fn service(&self, services: &Services) -> Result<Box<dyn Service>, ConfigError> {
        match self.instance() {
            Some(instance) => Ok(Box::new(instance.service.clone())),
            None => {
                let service = service_named(&self.file().service, services)?;
                Ok(match self.layer2() {
                    [] => service,
                    members => {
                        let policy = self.policy().clone().into();
                        Box::new(Layered::new(service, members.to_vec(), policy))
                    }
                })
            }
        }
    }
}

/// Creates the service that has this name in `services`.
///
/// # Errors
/// [`ConfigError::UnknownService`].
pub fn service_named(name: &str, services: &Services) -> Result<Box<dyn Service>, ConfigError> {
    services.make(name).ok_or_else(|| ConfigError::UnknownService {
        name: name.to_owned(),
        known: services.names().collect::<Vec<_>>().join(", "),
    })
}
