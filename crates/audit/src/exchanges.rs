//! Checks stored exchanges. Every reader of a log, a backup or an archive uses this one check.

use crate::{finding::Finding, signatures::SignatureQueue};
use quorate_config::MembershipConfig;
use quorate_crypto::{Claim, Claims as _, Domain, SignedMessage};
use quorate_proof::{Coverage, Entry, EntryKind, Policy, PolicyChain, passing::FIRST_ANSWER};
use quorate_replica::{
    ExecutionRules, acceptance::ACCEPT_PATH, answers::is_reserved, epochs::Approvals,
    outbox::OutboxRequest, reads::is_start_probe,
};
use quorate_types::{DEPLOY_PATH, Exchange, Request, UnixMillis};

/// Checks that exchanges hold exactly what their entries prove, and that their signatures are
/// valid. A signature may be of any age, because a late request is logged with its refusal.
pub struct ExchangeCheck<'a> {
    policies: &'a PolicyChain,
    rules: ExecutionRules,
    signatures: SignatureQueue,
    checked: ExchangeCounts,
}

/// What an [`ExchangeCheck`] has seen.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExchangeCounts {
    /// The requests, each with its response.
    pub exchanges: u64,
    /// The clients' signatures.
    pub signatures: u64,
    /// The responses that say that they repeat an earlier one. Only a replay can confirm that.
    pub repeated: u64,
    /// The errors that replicas log instead of an instance's response, such as `copies-silent`.
    pub substitutes: u64,
    /// The operators' acceptances of versions whose keys the chain does not state.
    pub unchecked_acceptances: u64,
}

impl<'a> ExchangeCheck<'a> {
    /// Begins to check exchanges under these policies.
    pub fn new(policies: &'a PolicyChain) -> Self {
        let rules = super::replay::execution_rules(policies, UnixMillis(0), Coverage::default());
        Self {
            policies,
            rules,
            signatures: SignatureQueue::default(),
            checked: ExchangeCounts::default(),
        }
    }

    /// Checks what is stored beside an entry. Only a later call may find its signature invalid.
    pub fn check(&mut self, entry: &Entry, exchange: Option<&Exchange>) -> Result<(), Finding> {
        let index = entry.index.0;
        let invalid = |reason: &dyn std::fmt::Display| Finding::at(index, "audit-exchange", reason);
        let (digest, exchange) = match (entry.kind, exchange) {
            (EntryKind::Exchange(digest), Some(exchange)) => (digest, exchange),
            (EntryKind::Exchange(_), None) => return Err(invalid(&"its exchange is missing")),
            (_, Some(_)) => return Err(invalid(&"it answers no request, but has an exchange")),
            (_, None) => return Ok(()),
        };
        // No policy states a Rust service's coverage. The digest covers this header.
        let announced = exchange.response.field("quorate-covers").map(Coverage::parse);
        self.rules.coverage =
            announced.transpose().map_err(|error| invalid(&error))?.unwrap_or_default();
        if !self.rules.proves(&digest, exchange) {
            return Err(invalid(&"the exchange is not the one that its entry proves"));
        }
        let policy = self.policies.covering(index.saturating_add(1));
        if !is_owned(policy, &exchange.request) {
            let group = policy.group_or_root();
            return Err(invalid(&format_args!("{group} does not own the request's tenant")));
        }
        self.checked.exchanges += 1;
        self.checked.repeated += u64::from(exchange.response.field(FIRST_ANSWER).is_some());
        self.checked.substitutes += u64::from(is_reserved(&exchange.request, &exchange.response));
        self.check_claims(index, policy, &exchange.request)
    }

    /// Checks what a replica checks before it orders a request.
    fn check_claims(
        &mut self,
        index: u64,
        policy: &Policy,
        request: &Request,
    ) -> Result<(), Finding> {
        if request.signature.is_none() && request.path != DEPLOY_PATH {
            return Ok(());
        }
        let mut claims = Vec::new();
        request.claims(&Domain::of(policy), &mut claims);
        for claim in claims {
            let (key, bytes, signature) = match claim {
                Claim::Client { key, bytes, signature } => {
                    self.checked.signatures += 1;
                    (Some(key), bytes, signature)
                }
                Claim::Vote { signer, bytes, signature } => {
                    (MembershipConfig::vote_key(self.policies, policy, signer), bytes, signature)
                }
                _ => {
                    return Err(Finding::at(
                        index,
                        "audit-signature",
                        "its signature is malformed",
                    ));
                }
            };
            match key {
                Some(key) => {
                    self.signatures.push(index, SignedMessage { key, bytes, signature })?
                }
                None => self.checked.unchecked_acceptances += 1,
            }
        }
        Ok(())
    }

    /// Verifies the remaining signatures.
    pub fn finish(&mut self) -> Result<ExchangeCounts, Finding> {
        self.signatures.finish().map(|()| self.checked)
    }
}

/// Whether a policy's group may order a request. Every group orders its members' own requests.
fn is_owned(policy: &Policy, request: &Request) -> bool {
    let Some(shard) = policy.shard() else { return true };
    let tenant = shard.rule.tenant(&request.path, &request.fields);
    tenant.is_some_and(|tenant| shard.group.owns(&tenant))
        || [DEPLOY_PATH, ACCEPT_PATH].contains(&&*request.path)
        || is_start_probe(request)
        || OutboxRequest::parse(request).is_some()
        || Approvals::in_request(request).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::Config;
    use quorate_crypto::{ReplicaKeys, acceptance_statement};
    use quorate_types::{Acceptance, Digest, ReplicaId, Salt, Signature};

    #[test]
    fn an_acceptance_of_a_version_is_verified_if_the_chain_states_its_key() {
        let home = tempfile::tempdir().unwrap();
        let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/testdata/stored/epochs-0.5.0");
        let mut tar = std::process::Command::new("tar");
        tar.args(["--no-same-owner", "-xf", &format!("{stored}/cluster.tar.xz")]);
        assert!(tar.current_dir(&home).status().unwrap().success());
        let config = Config::load(&home.path().join("cluster/r0/quorate.toml")).unwrap();
        let signer = ReplicaKeys::read(&config.keys()).unwrap().vote_signer();
        let unchecked = |chain: &PolicyChain, policy: &Policy, replica: ReplicaId| {
            let (version, signature) = (Digest::ZERO, Signature([0; 64]));
            let mut signed = Acceptance { replica, deployment: 1, version, serial: 1, signature };
            signed.signature = signer.sign(&acceptance_statement(&Domain::of(policy), &signed));
            let mut check = ExchangeCheck::new(chain);
            check.check_claims(1, policy, &signed.into_request(Salt([0; 16]))).unwrap();
            check.finish().map(|counts| counts.unchecked_acceptances).ok()
        };
        let (chain, other) = (config.policies(), ReplicaId(2));
        assert_eq!(unchecked(chain, chain.newest(), config.me()), Some(0));
        assert_eq!(unchecked(chain, chain.newest(), other), None);
        assert_eq!(unchecked(chain, chain.first(), other), None);
        assert_eq!(unchecked(&chain.up_to(1), chain.first(), other), Some(1));
    }
}
