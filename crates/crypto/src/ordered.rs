//! An answer of the ordering group, which a member of a `ring` group can relay to the others.

use crate::{Claim, Claims, Domain};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::{
    Coverage, Entry, EntryKind, Policy, SignatureCheck, exchange_base, exchange_digest,
    verify_proof_text,
};
use quorate_types::{EntryFacts, Proven, ReplicaId, Request};
use std::sync::Arc;

/// A request to the ordering group, with its proven response.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ProvenRecord {
    /// The covered parts of the request.
    pub request: Request,
    /// The response, whose body is the group record.
    pub answer: Proven,
}

impl ProvenRecord {
    /// Returns the entry that this exchange has in the log of `policy`.
    #[must_use]
    pub fn entry(&self, policy: &Policy) -> Option<Entry> {
        let EntryFacts { index, epoch, time, state, salt } = self.answer.facts;
        let (name, response) = (&policy.origin().name, &self.answer.response);
        let coverage = response.field("quorate-covers").map(Coverage::parse).transpose().ok()?;
        let base =
            exchange_base(name, &self.request, response, &coverage.unwrap_or_default()).ok()?;
        let kind = EntryKind::Exchange(exchange_digest(&salt, &base));
        Some(Entry { index, epoch, time, state, kind })
    }

    pub(crate) fn is_valid(&self, policy: &Policy, check: &impl SignatureCheck) -> bool {
        // The proof of a response to HEAD does not cover a body.
        let entry = self.entry(policy).filter(|_| self.request.method != "HEAD");
        entry.is_some_and(|it| verify_proof_text(policy, check, &it, &self.answer.proof).is_ok())
    }
}

impl Claims for Arc<ProvenRecord> {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, _: &Domain, out: &mut Vec<Claim>) {
        out.push(Claim::Ordered(Arc::clone(self)));
    }
}
