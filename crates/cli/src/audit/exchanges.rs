//! Checks stored exchanges. Every reader of a log, a backup or an archive uses this one check.

use super::Finding;
use quorate_proof::{Coverage, Entry, EntryKind, Policy, PolicyChain};
use quorate_replica::{
    ExecutionRules, acceptance::ACCEPT_PATH, epochs::Approvals, outbox::OutboxRequest,
    reads::is_start_probe,
};
use quorate_types::{DEPLOY_PATH, Exchange, Request, UnixMillis};

/// Checks that exchanges hold exactly what their entries prove.
pub(crate) struct ExchangeCheck<'a> {
    policies: &'a PolicyChain,
    rules: ExecutionRules,
    checked: ExchangeCounts,
}

/// What an [`ExchangeCheck`] has seen.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExchangeCounts {
    pub(crate) exchanges: u64,
}

impl<'a> ExchangeCheck<'a> {
    pub(crate) fn new(policies: &'a PolicyChain) -> Self {
        let rules = super::execution_rules(policies, UnixMillis(0), Coverage::default());
        Self { policies, rules, checked: ExchangeCounts::default() }
    }

    /// Checks what is stored beside an entry.
    pub(crate) fn check(
        &mut self,
        entry: &Entry,
        exchange: Option<&Exchange>,
    ) -> Result<(), Finding> {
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
        Ok(())
    }

    pub(crate) fn finish(&mut self) -> Result<ExchangeCounts, Finding> {
        Ok(self.checked)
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
