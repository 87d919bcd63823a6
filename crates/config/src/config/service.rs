//! The service as a value of the program that runs the replica.

use super::{Config, ConfigError};
use quorate_rollup::Layered;
use quorate_service::{Service, Services};

impl Config {
    /// A fresh service, as the program has it that is to run the replica or to execute its log
    /// again. Only these need the program that brings the service; all else works without it.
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

/// The service of that name among those that a program has.
///
/// # Errors
/// [`ConfigError::UnknownService`].
pub fn service_named(name: &str, services: &Services) -> Result<Box<dyn Service>, ConfigError> {
    services.make(name).ok_or_else(|| ConfigError::UnknownService {
        name: name.to_owned(),
        known: services.names().collect::<Vec<_>>().join(", "),
    })
}
