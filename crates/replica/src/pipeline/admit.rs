//! `Proposal -> Admitted`: decides which requests may be ordered.
//!
//! The rules read only the request and the configuration, which is equal at all replicas. So if one
//! correct replica admits a request, every correct replica accepts it in a proposal.
//!
//! # Rule `owner-executes`
//!
//! A replica admits a client's request only if its group owns the tenant, also in a proposal.
//! Otherwise a Byzantine gateway could run it in two groups. Operator requests need no tenant.

use crate::{
    config::{Config, Limits},
    epochs::Approvals,
    outbox::is_outbox_path,
    outcomes::{acceptance::SignedScope, deploy, outcome},
    reads::is_start_probe,
    recovery::rejoin,
};
use quorate_crypto::Verified;
use quorate_proof::{FieldRules, Shard, client_signature::rules_of_signature};
use quorate_protocol::Verdict;
use quorate_types::{Acceptance, Batch, Item, Refusal, Rejoin, Request, UnixMillis};
use std::{collections::BTreeSet, sync::Arc};

/// A request whose signatures are verified, but which is not admitted yet.
#[derive(Clone, Debug)]
pub struct Proposal(Arc<Request>);

impl From<Verified<Arc<Request>>> for Proposal {
    fn from(request: Verified<Arc<Request>>) -> Self {
        Self(request.into_inner())
    }
}

impl Proposal {
    /// Wraps a request from a verified message.
    pub(crate) fn part_of_verified(request: Arc<Request>) -> Self {
        Self(request)
    }
}

/// A request that every correct replica accepts in a batch. Only [`Admission`] creates one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Admitted(Arc<Request>);

impl Admitted {
    /// The request.
    #[must_use]
    pub fn request(&self) -> &Arc<Request> {
        &self.0
    }

    /// About how many bytes it takes in a batch.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.0.bytes()
    }
}

/// Whether a batch has at most one rejoin per replica, and at most one outcome. Rejoins do not
/// count towards a batch's bytes, so only this rule bounds them.
fn has_no_repeated_item(batch: &Batch) -> bool {
    let mut replicas = BTreeSet::new();
    let mut outcomes = 0;
    batch.items.iter().all(|item| match item {
        Item::Rejoin(rejoin) => replicas.insert(rejoin.replica),
        Item::Request(_) => true,
        Item::Reference(_) | Item::Strike(..) => false,
        Item::Outcome(_) => {
            outcomes += 1;
            outcomes == 1
        }
    })
}

/// The rules of admission.
#[derive(Clone, Debug)]
pub struct Admission {
    config: Config,
}

impl Admission {
    /// Takes the rules from a configuration.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self { config: config.clone() }
    }

    /// Admits one request, or returns the refusal to answer with.
    pub fn admit(&self, proposal: Proposal) -> Result<Admitted, Refusal> {
        let request = &proposal.0;
        let Config { rules, coverage, limits, .. } = &self.config;
        if request.body.len() > limits.body_max {
            let detail = format!("the request body is larger than {} bytes", limits.body_max);
            return Err(Refusal::new(413, "body-too-large", detail));
        }
        self.config
            .requests
            .check(FieldRules { chain: *rules, coverage }, request)
            .map_err(|fault| Refusal::new(fault.status(), fault.code(), fault.to_string()))?;
        let is_deployment = self.config.has_instances && deploy::is_deployment(*rules, request);
        let is_valid = |it: Acceptance| !deploy::joins_withdrawal(&it, self.config.committee);
        if is_deployment && !Acceptance::in_request(request).is_some_and(is_valid) {
            let detail = "this path takes only an operator's approval of a program version";
            return Err(Refusal::new(400, "deploy-malformed", detail));
        }
        // A chain with rules V1 may include replicas of older releases, which cannot read this.
        let newer = |signature| rules_of_signature(signature) > *rules;
        if request.signature.as_ref().is_some_and(newer) {
            let detail = "the signature must have the parameter `alg`, and must not have `expires`";
            return Err(Refusal::new(401, "signature-malformed", detail));
        }
        let outbox = if is_outbox_path(&request.path) { self.config.outbox.as_ref() } else { None };
        match outbox {
            None => self.check_tenant(request)?,
            // Each group has its own outbox.
            Some(outbox) if outbox.check(request).is_some() => {}
            Some(_) => {
                let detail =
                    "this path may reach the service's outbox, which only replicas may use";
                return Err(Refusal::new(400, "outbox-malformed", detail));
            }
        }
        Ok(Admitted(proposal.0))
    }

    /// Without this, a Byzantine gateway could run a request in two groups (rule `owner-executes`).
    fn check_tenant(&self, request: &Request) -> Result<(), Refusal> {
        let Config { shard: Some(Shard { group, rule }), has_instances, .. } = &self.config else {
            return Ok(());
        };
        let is_from_operator = *has_instances
            && request.fields.is_empty()
            && (deploy::is_deployment(self.config.rules, request)
                || SignedScope::in_request(request).is_some());
        match is_from_operator
            || Approvals::in_request(request).is_some()
            || is_start_probe(request)
            || group.owns(&rule.check_under(self.config.hardening, request, *has_instances)?)
        {
            true => Ok(()),
            false => {
                Err(Refusal::new(421, "group-wrong", format!("{group} does not own this tenant")))
            }
        }
    }

    /// Judges a proposed batch whose signatures are verified.
    ///
    /// `clock` is this replica's clock if the proposal is new. A proposal that a view change
    /// repeats keeps its time, so its time is not checked.
    #[must_use]
    pub fn judge(&self, batch: &Batch, clock: Option<UnixMillis>) -> Verdict {
        let Limits { batch_items_max, batch_bytes_max, clock_skew_max, .. } = self.config.limits;
        let timely = clock.is_none_or(|clock| batch.time.distance(clock) <= clock_skew_max);
        let fits = batch.bytes() <= batch_bytes_max || batch.items.len() == 1;
        let sized = !batch.items.is_empty() && batch.items.len() <= batch_items_max && fits;
        let may_order_all = || batch.items.iter().all(|item| self.may_order(item));
        match sized && has_no_repeated_item(batch) && may_order_all() {
            false => Verdict::Refused,
            true if timely => Verdict::Accepted,
            true => Verdict::Untimely,
        }
    }

    /// Whether a rejoin holds plausible reports from a quorum of other replicas.
    #[must_use]
    pub fn may_rejoin(&self, rejoin: &Rejoin) -> bool {
        rejoin::is_valid(rejoin, self.config.committee)
    }

    fn may_order(&self, item: &Item) -> bool {
        match item {
            Item::Request(asked) => self.admit(Proposal(asked.request.clone())).is_ok(),
            Item::Rejoin(rejoin) => self.may_rejoin(rejoin),
            // Only the engine creates and reads these items. A lane never orders them.
            Item::Reference(_) | Item::Strike(..) => false,
            Item::Outcome(it) => {
                let Config { committee, limits, .. } = &self.config;
                self.config.has_instances
                    && outcome::is_valid(it, *committee, limits.batch_items_max)
            }
        }
    }
}
