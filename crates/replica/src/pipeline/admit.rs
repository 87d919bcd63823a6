//! `Proposal -> Admitted`: what may be ordered at all.
//!
//! The rules here read nothing but the request and the configuration, which is equal at all
//! replicas: what one correct replica admits, every correct replica accepts in a proposal.

use crate::{
    config::Config,
    outcomes::{deploy, outcome},
    recovery::rejoin,
};
use quorate_crypto::Verified;
use quorate_proof::{ChainRules, FieldRules, client_signature::rules_of_signature};
use quorate_protocol::Verdict;
use quorate_types::{Acceptance, Batch, Committee, Item, Refusal, Rejoin, Request, UnixMillis};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// A request that somebody wants to have ordered. Its claims are checked, its content is not.
#[derive(Clone, Debug)]
pub struct Proposal(Arc<Request>);

impl From<Verified<Arc<Request>>> for Proposal {
    fn from(request: Verified<Arc<Request>>) -> Self {
        Self(request.into_inner())
    }
}

impl Proposal {
    /// A request out of a verified message.
    pub(crate) fn part_of_verified(request: Arc<Request>) -> Self {
        Self(request)
    }
}

/// A request that every correct replica will accept in a batch. Made by [`Admission`] alone.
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

/// Whether no replica rejoins twice, and one outcome is settled at most. Rejoins have no weight,
/// so this bounds them.
fn once_each(batch: &Batch) -> bool {
    let (mut replicas, mut outcomes) = (BTreeSet::new(), 0);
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
    coverage: quorate_proof::Coverage,
    committee: Committee,
    body_max: usize,
    items_max: usize,
    bytes_max: usize,
    clock_skew_max: Duration,
    instances: bool,
    rules: ChainRules,
}

impl Admission {
    /// The rules that a configuration states.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self {
            coverage: config.coverage.clone(),
            committee: config.committee,
            body_max: config.limits.body_max,
            items_max: config.limits.batch_items_max,
            bytes_max: config.limits.batch_bytes_max,
            clock_skew_max: config.limits.clock_skew_max,
            instances: config.instances,
            rules: config.rules,
        }
    }

    /// Admits one request.
    ///
    /// # Errors
    /// The refusal to answer with.
    pub fn admit(&self, proposal: Proposal) -> Result<Admitted, Refusal> {
        let request = &proposal.0;
        if request.body.len() > self.body_max {
            let detail = format!("a content of at most {} bytes is taken", self.body_max);
            return Err(Refusal::new(413, "body-too-large", detail));
        }
        let fields = FieldRules { chain: self.rules, coverage: &self.coverage };
        fields
            .check_request(request)
            .map_err(|fault| Refusal::new(fault.status(), fault.code(), fault.to_string()))?;
        let is_deployment = self.instances && deploy::is_deployment(self.rules, request);
        if is_deployment && Acceptance::in_request(request).is_none() {
            let detail = "only an operator's word for a version of the program is taken here";
            return Err(Refusal::new(400, "deploy-malformed", detail));
        }
        // Replicas of earlier releases, which may share a chain of the first rules, cannot read it.
        let newer = |signature| rules_of_signature(signature) > self.rules;
        if request.signature.as_ref().is_some_and(newer) {
            let detail = "this chain's rules need the signature's parameter `alg`, and know no \
                          `expires`";
            return Err(Refusal::new(401, "signature-malformed", detail));
        }
        Ok(Admitted(proposal.0))
    }

    /// Whether this replica may vote for a proposed batch, whose claims were verified.
    ///
    /// `clock` is this replica's own, for a fresh proposal; a re-proposal keeps its time and is
    /// exempt (rule 28b).
    #[must_use]
    pub fn judge(&self, batch: &Batch, clock: Option<UnixMillis>) -> Verdict {
        let timely = clock.is_none_or(|clock| batch.time.distance(clock) <= self.clock_skew_max);
        let fits = batch.bytes() <= self.bytes_max || batch.items.len() == 1;
        let sized = !batch.items.is_empty() && batch.items.len() <= self.items_max && fits;
        match sized && once_each(batch) && batch.items.iter().all(|item| self.may_order(item)) {
            false => Verdict::Refused,
            true if timely => Verdict::Accepted,
            true => Verdict::Untimely,
        }
    }

    /// Whether a rejoin carries believable reports of a quorum of others.
    #[must_use]
    pub fn may_rejoin(&self, rejoin: &Rejoin) -> bool {
        rejoin::is_valid(rejoin, self.committee)
    }

    fn may_order(&self, item: &Item) -> bool {
        match item {
            Item::Request(asked) => self.admit(Proposal(asked.request.clone())).is_ok(),
            Item::Rejoin(rejoin) => self.may_rejoin(rejoin),
            // The engine makes and reads them, and no lane orders any.
            Item::Reference(_) | Item::Strike(..) => false,
            Item::Outcome(it) => {
                self.instances && outcome::is_valid(it, self.committee, self.items_max)
            }
        }
    }
}
