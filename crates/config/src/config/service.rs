//! Creates the configured service.

use super::{AnswerRules, Config, ConfigError};
use quorate_groups::Rounds;
use quorate_proof::receipt::layer_members;
use quorate_rollup::Layered;
use quorate_service::{Elsewhere, Service, Services};

impl Config {
    /// Creates the service, to run the replica or to re-execute its log. Only these two tasks need
    /// the binary that contains the service.
    pub fn service(&self, services: &Services) -> Result<Box<dyn Service>, ConfigError> {
        if let Some(instance) = self.instance() {
            let AnswerRules { request_fields, response_fields, .. } = instance.answers.clone();
            self.check_tenant_is_covered(&request_fields)?;
            return Ok(Box::new(Elsewhere { request_fields, response_fields }));
        }
        if let Some(policy) = self.policy.ordering_part() {
            let rounds = Rounds::of(policy).map_err(|it| ConfigError::Groups(it.to_string()))?;
            return Ok(Box::new(rounds));
        }
        let service = create_service(&self.file.service, services)?;
        self.check_tenant_is_covered(&service.coverage().0)?;
        let first = self.policies.first();
        let sequencers = layer_members(first.text()).unwrap_or_default();
        if sequencers.is_empty() {
            return Ok(service);
        }
        Ok(Box::new(Layered::new(service, sequencers, first.clone().into())))
    }
}

/// Creates the service that has this name in `services`.
pub fn create_service(name: &str, services: &Services) -> Result<Box<dyn Service>, ConfigError> {
    services.make(name).ok_or_else(|| ConfigError::UnknownService {
        name: name.to_owned(),
        known: services.names().collect::<Vec<_>>().join(", "),
    })
}
