//! Signs an operator's acceptance of a replay difference, and submits it for ordering.

use crate::api::backend::Node;
use quorate_config::Config;
use quorate_crypto::{KeyError, Role, SecretKey};
use quorate_gateway::{Audience, NewAcceptance, RecordedAcceptance};
use quorate_replica::acceptance::{Scope, SignedScope};
use quorate_types::{Index, Refusal};
use std::path::Path;

/// Signs an operator's request to its own replica, with the keys in the folder `keys`.
pub fn sign_acceptance(new: &mut NewAcceptance, keys: &Path, origin: &str) -> Result<(), KeyError> {
    let key = SecretKey::read(&keys.join(Role::Vote.file_name()), Role::Vote)?;
    new.signature = Some(key.sign(&operator_statement(new, origin)).to_string());
    Ok(())
}

/// Returns the bytes whose signature proves that a request comes from the replica's operator.
fn operator_statement(new: &NewAcceptance, origin: &str) -> Vec<u8> {
    let NewAcceptance { entry, differs, through, methods, path, signature: _ } = new;
    let domain = quorate_crypto::Domain::new(origin);
    domain.statement("quorate-new-accepted-difference/1", &(entry, differs, through, methods, path))
}

fn scope(new: NewAcceptance) -> Result<Scope, String> {
    let NewAcceptance { entry, differs, through, methods, path, signature: _ } = new;
    let (entry, through) = (Index(entry), Index(through));
    let scope = Scope { entry, parts: differs.parse()?, through, methods, path };
    scope.check().map(|()| scope)
}

fn sign_scope(scope: Scope, config: &Config) -> Result<SignedScope, KeyError> {
    let key = SecretKey::read(&config.keys().join(Role::Cosign.file_name()), Role::Cosign)?;
    let signature = key.sign(&scope.statement(config.policy().origin_text(), config.me()));
    Ok(SignedScope { replica: config.me(), scope, signature })
}

impl Node {
    /// Implements [`quorate_gateway::OperationsBackend::accept`].
    pub(crate) async fn order_acceptance(
        &self,
        new: NewAcceptance,
        sender: Audience,
    ) -> Result<RecordedAcceptance, Refusal> {
        let config = &self.config;
        if config.instance().is_none() {
            let detail = "the service runs inside the replicas, so no instance replays the log";
            return Err(Refusal::new(409, "difference-no-instance", detail));
        }
        let expected =
            self.vote_signer.sign(&operator_statement(&new, config.policy().origin_text()));
        if self.needs_signature(sender) && new.signature != Some(expected.to_string()) {
            let detail = "accepting a difference needs the replica's keys";
            return Err(Refusal::new(403, "difference-not-signed", detail));
        }
        let malformed = |detail| Refusal::new(400, "difference-malformed", detail);
        if !config.layer2().is_empty() && is_too_narrow_for_batches(&new.methods, &new.path) {
            return Err(malformed(
                "with layer 2, the log holds batches, so an acceptance cannot name the methods or \
                 paths inside them; accept each entry that differs, or all with `--later POST`"
                    .to_owned(),
            ));
        }
        let scope = scope(new).map_err(malformed)?;
        let size = self.status.latest().certificate.map_or(0, |it| it.head.size);
        if scope.through.0 >= size {
            return Err(malformed(format!("this replica's log has no entry {}", scope.through)));
        }
        let signed = sign_scope(scope, config)
            .map_err(|error| Refusal::new(500, error.code(), error.to_string()))?;
        let submitted =
            self.submit_own(|salt| signed.into_request(salt)).await?.ok_or_else(|| {
                let detail = "the acceptance was not ordered in time; it is safe to try again";
                Refusal::new(504, "difference-unanswered", detail)
            })?;
        Ok(RecordedAcceptance { entry: submitted.proven.facts.index.0 })
    }
}

/// Whether an acceptance names later requests, but would match none of layer 2's batches.
fn is_too_narrow_for_batches(methods: &[String], path: &str) -> bool {
    let covers_path =
        matches!(path, "/" | "/.well-known") || path.starts_with("/.well-known/quorate");
    !(methods.is_empty() || covers_path && methods.iter().any(|it| it == "POST"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_layer_2_an_acceptance_names_one_entry_or_all_batches() {
        assert!(!is_too_narrow_for_batches(&[], "/about"));
        assert!(!is_too_narrow_for_batches(&["GET".into(), "POST".into()], "/"));
        assert!(is_too_narrow_for_batches(&["GET".into()], "/"));
        assert!(is_too_narrow_for_batches(&["POST".into()], "/about"));
    }
}
