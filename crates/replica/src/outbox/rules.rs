//! Decides which requests to an outbox are valid, and which observations form a result.
//!
//! # Rule `signed-results`
//!
//! A result holds observations that distinct members have signed for that epoch, destination and
//! call ID. It needs one for a `single` destination, and otherwise f + 1 equal ones. Failing that,
//! the observations of a quorum of at least 2f + 1 give the result `mixed`. With fewer, f Byzantine
//! replicas could hide the response that all correct ones get.
//!
//! # Rule `guarded-outbox`
//!
//! If any server could route a request to the outbox, replicas admit it only as an exact poll,
//! fetch or result. It must have canonical JSON, valid signatures and no other headers. A fetch's
//! `to` must be the destination's agreed URL, and a result's `vouched` must follow from its
//! observations. Otherwise a client could forge a result.
//!
//! # The format of an observation
//!
//! A replica signs the response to a call with its cosigner key. `signature` is the base64 of an
//! Ed25519 signature over this tuple in Borsh:
//!
//! ```text
//! ("quorate-outbox/1", scope: String, destination: String, id: String, replica: u16,
//!  status: u16, body: Option<String>)
//! ```
//!
//! `scope` is the origin. After the first epoch, a space and the policy's digest follow, so an
//! observation counts in only one epoch. Until a replica has enough for a result, it orders its own
//! as a poll's body: `{"destination":NAME,"id":ID,"response":OBSERVATION}`. Other polls have the
//! body `{}`.

use super::request::{CallObservation, CallResult, OutboxRequest, Vouched};
use crate::epochs::EpochRules;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_crypto::{Cosigner, Domain, Membership};
use quorate_proof::{
    SignatureCheck,
    call::{CallName, DestinationUrl},
};
use quorate_types::{
    Committee, ReplicaId, Request, Signature, Tally,
    bug::{Bug, seeded},
};
use std::collections::BTreeMap;

/// More bytes than an observation takes in a request, apart from its body.
const OBSERVATION_OVERHEAD_BYTES: usize = 256;

/// A service that may be called.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Destination {
    /// The URL to which a call's path is appended.
    pub url: DestinationUrl,
    /// Who vouches for its results, unless they are mixed.
    pub vouched: Vouched,
    /// Whether calls carry `Call-Proof`.
    pub has_proof: bool,
}

/// What all replicas of an epoch know about the outbox.
#[derive(Debug)]
pub struct OutboxRules {
    pub(super) destinations: BTreeMap<String, Destination>,
    pub(super) committee: Committee,
    keys: EpochRules,
    domain: Domain,
    request_bytes_max: usize,
}

impl OutboxRules {
    /// The longest body of an observation.
    pub const BODY_BYTES_MAX: usize = 64 << 10;

    /// Creates the rules for a cluster whose requests have bodies of up to `request_bytes_max`.
    #[must_use]
    pub fn new(
        destinations: BTreeMap<String, Destination>,
        membership: &Membership,
        request_bytes_max: usize,
    ) -> Self {
        Self {
            destinations,
            committee: membership.committee,
            keys: EpochRules::from(membership),
            domain: Domain::of(membership.policies.newest()),
            request_bytes_max,
        }
    }

    /// Returns the request if replicas may order it (rule `guarded-outbox`).
    #[must_use]
    pub fn check(&self, request: &Request) -> Option<OutboxRequest> {
        OutboxRequest::parse(request).filter(|parsed| match parsed {
            OutboxRequest::Poll(observed) => {
                observed.iter().all(|(name, it)| self.is_valid(name, it))
            }
            OutboxRequest::Fetch(name, to) => {
                self.destination(name).is_some_and(|it| it.url == *to)
            }
            OutboxRequest::Result(name, result) => {
                let all = &result.responses;
                all.is_sorted_by(|a, b| a.replica < b.replica)
                    && all.iter().all(|it| self.is_valid(name, it))
                    && self.result_of(name, all).as_ref() == Some(result)
            }
        })
    }

    /// Signs a receiver's response. `body` is `None` if it was too long to read.
    #[must_use]
    pub fn observe(
        &self,
        name: &CallName,
        (replica, cosigner): (ReplicaId, &Cosigner),
        status: u16,
        body: Option<&[u8]>,
    ) -> CallObservation {
        let body = body.and_then(|it| str::from_utf8(it).ok()).filter(|it| self.fits(it));
        let unsigned = CallObservation {
            replica: replica.0,
            status,
            body: body.map(str::to_owned),
            signature: String::new(),
        };
        let signature = STANDARD.encode(cosigner.cosign(&self.statement(name, &unsigned)).0);
        CallObservation { signature, ..unsigned }
    }

    pub(super) fn destination(&self, name: &CallName) -> Option<&Destination> {
        self.destinations.get(name.destination())
    }

    pub(super) fn service_name(&self) -> &str {
        self.domain.authority()
    }

    /// The result that follows from observations of distinct replicas (rule `signed-results`).
    pub(super) fn result_of(&self, name: &CallName, all: &[CallObservation]) -> Option<CallResult> {
        let vouched = self.destination(name)?.vouched;
        if vouched == Vouched::Single || seeded(Bug::OneObservationConfirms) {
            return Some(CallResult { vouched, responses: vec![all.first()?.clone()] });
        }
        for candidate in all {
            let equal = all.iter().filter(|it| it.agrees_with(candidate));
            if self.tally(equal.clone()).has_correct_in_any_site() {
                return Some(CallResult { vouched, responses: equal.cloned().collect() });
            }
        }
        // Among 2f + 1 replicas, f Byzantine ones and one correct one are a quorum. They must not
        // hide a response that all correct replicas would get.
        let is_mixed = self.tally(all).is_quorum() && all.len() > 2 * self.committee.site().f();
        is_mixed.then(|| CallResult { vouched: Vouched::Mixed, responses: all.to_vec() })
    }

    fn tally<'a>(&self, all: impl IntoIterator<Item = &'a CallObservation>) -> Tally {
        Tally::of(self.committee, all.into_iter().map(|it| ReplicaId(it.replica)))
    }

    /// Whether a result fits a request even if all replicas report a body like this one.
    fn fits(&self, body: &str) -> bool {
        let share = self.request_bytes_max / self.committee.n();
        body.len() <= Self::BODY_BYTES_MAX
            && serde_json::to_vec(body)
                .is_ok_and(|it| it.len() + OBSERVATION_OVERHEAD_BYTES <= share)
    }

    fn is_valid(&self, name: &CallName, observation: &CallObservation) -> bool {
        let signer = self.keys.policies.newest().witnesses().get(usize::from(observation.replica));
        let signature =
            STANDARD.decode(&observation.signature).ok().and_then(|it| it.try_into().ok());
        let Some((signer, signature)) = signer.zip(signature.map(Signature)) else { return false };
        self.destination(name).is_some()
            && observation.body.as_deref().is_none_or(|it| self.fits(it))
            && (self.keys.check(&signer.key, &self.statement(name, observation), &signature)
                || seeded(Bug::ObservationUnchecked))
    }

    fn statement(&self, name: &CallName, observation: &CallObservation) -> Vec<u8> {
        let id = if seeded(Bug::ObservationOmitsId) { "" } else { name.id() };
        let CallObservation { replica, status, body, .. } = observation;
        self.domain.statement("quorate-outbox/1", &(name.destination(), id, replica, status, body))
    }
}
