//! What the replicated state knows about epochs: the last deciding request.

use super::approval::{Approvals, REQUEST_BYTES_MAX};
use crate::ExecutionRules;
use quorate_crypto::{MacKeyring, Membership, VoteKeys};
use quorate_proof::{
    MembershipLine, NextEpoch, Policy, PolicyChain, SignatureCheck, Strict, epochs::EpochKind,
};
use quorate_types::{
    Committee, Digest, Epoch, PublicKey, Request, Signature, StateRecord, UnixMillis, Wire,
};
use std::sync::Arc;

/// What a replica needs to check approvals.
#[derive(Clone, Debug)]
pub struct EpochRules {
    /// The chain from epoch 0. Execution reads only its first policy, its recoveries and its
    /// turns at splits. It finds the rest in the log.
    pub policies: Arc<PolicyChain>,
    /// Stands in for signatures in simulations.
    pub keyring: Option<MacKeyring>,
}

impl EpochRules {
    /// The rules of a real chain.
    #[must_use]
    pub fn of(policies: Arc<PolicyChain>) -> Arc<Self> {
        Arc::new(Self { policies, keyring: None })
    }
}

impl From<&Membership> for EpochRules {
    fn from(membership: &Membership) -> Self {
        let keyring = match membership.vote_keys {
            VoteKeys::Mac(keyring) => Some(keyring),
            VoteKeys::Ed25519(_) => None,
        };
        Self { policies: membership.policies.clone(), keyring }
    }
}

impl SignatureCheck for EpochRules {
    fn check(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        match &self.keyring {
            Some(keyring) => keyring.mac_by(key, message) == *signature,
            None => Strict.check(key, message, signature),
        }
    }
}

/// A deciding request, parsed.
#[derive(Debug)]
pub(crate) struct Decision {
    pub(crate) approvals: Approvals,
    /// That of the first successor. A second has the same epoch and the same previous policy.
    pub(crate) line: MembershipLine,
    policies: Vec<Policy>,
}

impl Decision {
    fn forced(next: &NextEpoch) -> Option<Arc<Self>> {
        Self::of(Approvals { next: next.clone().into(), approvals: Vec::new() })
    }

    fn of(approvals: Approvals) -> Option<Arc<Self>> {
        let policies: Vec<_> = approvals
            .next
            .successors
            .iter()
            .map(|it| Policy::parse(&it.policy).ok())
            .collect::<Option<_>>()?;
        Some(Arc::new(Self {
            line: MembershipLine::of(policies.first()?).ok()??,
            approvals,
            policies,
        }))
    }

    /// The position of the successor that the chain follows. The end slot is the same for both.
    pub(crate) fn own_position(&self, rules: Option<&EpochRules>) -> usize {
        let followed = rules.and_then(|it| it.policies.at(self.line.epoch)).map(Policy::group);
        self.policies.iter().position(|it| Some(it.group()) == followed).unwrap_or(0)
    }

    pub(crate) fn policy(&self, rules: Option<&EpochRules>) -> &Policy {
        &self.policies[self.own_position(rules)]
    }

    pub(crate) fn is_split(&self) -> bool {
        self.line.kind == EpochKind::Split
    }
}

/// The members that a policy lists, with their sites.
#[must_use]
pub fn committee_of(policy: &Policy) -> Option<Committee> {
    let n = policy.witnesses().len().try_into().ok()?;
    let committee = Committee::new(n, policy.origin().model).ok()?;
    match policy.site_names().len() {
        0 => Some(committee),
        sites => committee.with_sites(sites.try_into().ok()?).ok(),
    }
}

/// The epoch that execution is in. It is cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct EpochState {
    /// The digest of the policy in force.
    pub(crate) policy: Digest,
    pub(crate) committee: Option<Committee>,
    last: Option<Arc<Decision>>,
    /// Whether `last` is not in force yet, because its slot is the newest.
    is_ending: bool,
}

impl EpochState {
    pub(crate) fn first(rules: &ExecutionRules) -> Self {
        let changed = rules.epochs.as_deref().filter(|it| it.policies.end().is_some());
        let committee = changed.map_or(rules.committee, |it| committee_of(it.policies.first()));
        Self { policy: rules.policy, committee, last: None, is_ending: false }
    }

    /// Restores the state after a slot, from the last deciding request's body.
    pub(crate) fn restore(
        rules: &ExecutionRules,
        record: &StateRecord,
        body: Option<&[u8]>,
    ) -> Result<Self, &'static str> {
        let parse = |body| {
            Approvals::from_wire(body, REQUEST_BYTES_MAX)
                .ok()
                .and_then(Decision::of)
                .ok_or("the last change of members is malformed")
        };
        let forced = rules.last_recovery(record.slot).and_then(|it| Decision::forced(&it.next));
        let decided = body.map(parse).transpose()?;
        let Some(last) = decided.into_iter().chain(forced).max_by_key(|it| it.line.epoch) else {
            return Ok(Self::first(rules));
        };
        let policy = last.line.previous;
        let is_in_force = last.line.epoch == record.epoch;
        let mut state = Self { policy, committee: None, last: Some(last), is_ending: true };
        if is_in_force {
            state.enter(rules);
        }
        Ok(state)
    }

    pub(crate) fn last(&self) -> Option<&Decision> {
        self.last.as_deref()
    }

    /// The decision that the running slot holds, or else the last executed one.
    pub(crate) fn ending(&self) -> Option<&Decision> {
        if self.is_ending { self.last() } else { None }
    }

    /// Enters the next epoch and returns it, if the last slot has ended one.
    pub(crate) fn enter(&mut self, rules: &ExecutionRules) -> Option<Epoch> {
        let last = self.ending()?;
        let epoch = last.line.epoch;
        let policy = last.policy(rules.epochs.as_deref());
        let committee = committee_of(policy);
        self.policy = policy.digest();
        self.committee = committee;
        self.is_ending = false;
        Some(epoch)
    }

    pub(crate) fn force_end(&mut self, next: &NextEpoch) {
        self.last = Decision::forced(next);
        self.is_ending = true;
    }

    /// Takes a request as the deciding one, if it is. Only one decides in a slot.
    pub(crate) fn decide(
        &mut self,
        rules: &ExecutionRules,
        request: &Request,
        time: UnixMillis,
    ) -> bool {
        let Some(approvals) = Approvals::in_request(request) else { return false };
        if self.is_ending {
            return false;
        }
        let Some(rules) = rules.epochs.as_deref() else { return false };
        let current = self.last().map_or(rules.policies.first(), |last| last.policy(Some(rules)));
        if approvals.decides(current, time, rules)
            && let Some(decision) = Decision::of(approvals)
        {
            self.last = Some(decision);
            self.is_ending = true;
        }
        self.is_ending
    }
}
