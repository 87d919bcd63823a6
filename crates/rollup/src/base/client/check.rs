//! Verifies what a replica sends against the policy.

use crate::base::wire::ProvenEntry;
use quorate_proof::{
    ChainRules, Checkpoint, Coverage, Entry, EntryKind, FieldRules, Policy, PolicyChain,
    RequestFault, RequestRules, Strict, TlogProof, exchange_base, exchange_digest,
    receipt::BatchProof, request_rules::SIGNER, response_content, root_from_path,
    verify_checkpoint, verify_stable, with_defaults,
};
use quorate_types::{
    EntryFacts, Exchange, Index, Proven, Request, Response, Salt, StableCertificate,
};
use std::sync::Arc;

/// An exchange that a quorum has proven. No proof covers the client's signature in it.
#[derive(Clone, Debug)]
pub(super) struct ProvenExchange {
    pub(super) exchange: Exchange,
    pub(super) proof: BatchProof,
}

impl ProvenExchange {
    pub(super) fn entry(&self) -> Index {
        self.proof.facts.index
    }
}

/// A replica sent something that no correct replica sends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Invalid;

#[derive(Debug)]
pub(super) struct Checker {
    policy: Policy,
    /// The signed head that was verified last. The entries of a slot share theirs.
    last_head: Option<Checkpoint>,
    /// The largest size of the log that a quorum is known to have signed.
    size: u64,
}

impl Checker {
    /// Only the newest policy counts. Replicas prove old entries under their own heads.
    pub(super) fn new(policies: &PolicyChain) -> Self {
        Self { policy: policies.newest().clone(), last_head: None, size: policies.first_index().0 }
    }

    pub(super) fn policy(&self) -> &Policy {
        &self.policy
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn certificate(&mut self, certificate: &StableCertificate) -> Result<(), Invalid> {
        verify_stable(&self.policy, &Strict, certificate).map_err(|_| Invalid)?;
        self.size = self.size.max(certificate.head.size);
        Ok(())
    }

    /// Verifies the answer to a request. Only a request with an idempotency key may get the answer
    /// to an earlier attempt, which had another salt.
    pub(super) fn answer(
        &mut self,
        request: &Request,
        proven: &Proven,
    ) -> Result<ProvenExchange, Invalid> {
        let Proven { response, facts, proof } = proven;
        if facts.salt != request.salt && request.field("idempotency-key").is_none() {
            return Err(Invalid);
        }
        let base = self.base(request, response)?;
        let EntryFacts { index, epoch, time, state, salt } = *facts;
        let kind = EntryKind::Exchange(exchange_digest(&salt, &base));
        self.inclusion(&Entry { index, epoch, time, state, kind }, proof)?;
        let request = Arc::new(Request { salt, ..request.clone() });
        Ok(proven_exchange(Exchange { request, response: response.clone() }, *facts, base, proof))
    }

    /// Verifies the entry at an index, and returns its exchange if it has one.
    pub(super) fn entry(
        &mut self,
        index: Index,
        sent: &ProvenEntry,
    ) -> Result<Option<ProvenExchange>, Invalid> {
        let entry = Entry::parse(&sent.entry).ok().filter(|entry| entry.index == index);
        let entry = entry.ok_or(Invalid)?;
        self.inclusion(&entry, &sent.proof)?;
        let EntryKind::Exchange(digest) = entry.kind else { return Ok(None) };
        let exchange = sent.exchange.clone().filter(covers_request).ok_or(Invalid)?;
        let salt: Salt = exchange.request.salt;
        let base = self.base(&exchange.request, &exchange.response)?;
        if exchange_digest(&salt, &base) != digest {
            return Err(Invalid);
        }
        let Entry { epoch, time, state, .. } = entry;
        let facts = EntryFacts { index, epoch, time, state, salt };
        Ok(Some(proven_exchange(exchange, facts, base, &sent.proof)))
    }

    /// Returns the signature base, unless the response has parts that it does not cover.
    fn base(&self, request: &Request, response: &Response) -> Result<String, Invalid> {
        let coverage = coverage(response).ok_or(Invalid)?;
        let is_covered = with_defaults(response.clone(), &coverage).fields == response.fields
            && response_content(&request.method, response).len() == response.body.len();
        let base = exchange_base(&self.policy.origin().name, request, response, &coverage);
        base.ok().filter(|_| is_covered).ok_or(Invalid)
    }

    fn inclusion(&mut self, entry: &Entry, proof: &str) -> Result<(), Invalid> {
        let TlogProof { index, path, checkpoint } = TlogProof::parse(proof).map_err(|_| Invalid)?;
        let head = checkpoint.head;
        // Further lines would cost verifications here, and would lengthen every final receipt.
        let lines_max = self.policy.witnesses().len() + self.policy.logs().len();
        if index != entry.index
            || checkpoint.signatures.len() > lines_max
            || root_from_path(&entry.leaf(), index.0, head.size, &path) != Some(head.root)
        {
            return Err(Invalid);
        }
        if self.last_head.as_ref() != Some(&checkpoint) {
            verify_checkpoint(&self.policy, &Strict, &checkpoint).map_err(|_| Invalid)?;
            (self.last_head, self.size) = (Some(checkpoint), self.size.max(head.size));
        }
        Ok(())
    }
}

/// Whether an exchange's digest determines all headers of its request. It covers the extra ones
/// only through their digests in the response.
pub(super) fn covers_request(Exchange { request, response }: &Exchange) -> bool {
    let Some(coverage) = coverage(response) else { return false };
    let rules = FieldRules { chain: ChainRules::NEWEST, coverage: &coverage };
    // The response binds this header, and only a chain with these rules orders it.
    let requests = request.field(SIGNER).map_or(RequestRules::None, |_| RequestRules::V1);
    // The length is checked last, and the replicas measured it without the response's headers.
    let has_form = matches!(
        requests.check(rules, request),
        Ok(()) | Err(RequestFault::TargetTooLong | RequestFault::FieldsTooLong)
    );
    has_form && rules.response(request, response.clone()).fields == response.fields
}

fn coverage(response: &Response) -> Option<Coverage> {
    let announced = response.field("quorate-covers");
    announced.map_or(Some(Coverage::default()), |value| Coverage::parse(value).ok())
}

fn proven_exchange(
    exchange: Exchange,
    facts: EntryFacts,
    base: String,
    proof: &str,
) -> ProvenExchange {
    let answer = String::from_utf8_lossy(&exchange.response.body).into_owned();
    let proof = BatchProof { facts, exchange: base, answer, proof: proof.to_owned() };
    ProvenExchange { exchange, proof }
}
