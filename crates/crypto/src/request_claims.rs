//! The claims of requests, batches, rejoins and outcome reports.

use crate::{Claim, Claims, Domain};
use quorate_proof::signature_base;
use quorate_types::{
    Acceptance, Batch, Digest, Item, Rejoin, RejoinReport, ReplicaId, Report, Request, Slot,
    bug::{Bug, seeded},
};
use std::sync::Arc;

impl Claims for Request {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        if let Some(acceptance) = Acceptance::in_request(self) {
            out.push(Claim::Vote {
                signer: acceptance.replica,
                bytes: acceptance_statement(domain, &acceptance),
                signature: acceptance.signature,
            });
        }
        if seeded(Bug::ClientSignatureUnchecked) {
            return;
        }
        let Some(signature) = &self.signature else { return };
        out.push(match signature_base(self, domain.authority(), signature) {
            Ok(base) => Claim::Client {
                key: signature.key,
                bytes: base.into_bytes(),
                signature: signature.signature,
            },
            Err(_) => Claim::Malformed("a client signature does not cover its request"),
        });
    }
}

impl<C: Claims> Claims for Arc<C> {
    fn signer(&self) -> Option<ReplicaId> {
        C::signer(self)
    }

    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        C::claims(self, domain, out);
    }
}

impl Claims for Batch {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        for item in &self.items {
            match item {
                Item::Request(asked) => asked.request.claims(domain, out),
                Item::Rejoin(rejoin) => rejoin.claims(domain, out),
                Item::Reference(_) | Item::Strike(..) => {}
                Item::Outcome(outcome) => {
                    outcome.reports.iter().for_each(|report| report.claims(domain, out));
                }
            }
        }
    }
}

impl Claims for Rejoin {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        for report in &self.reports {
            out.extend(rejoin_claims(domain, &self.nonce, self.replica, report));
        }
    }
}

impl Claims for Report {
    fn signer(&self) -> Option<ReplicaId> {
        Some(self.reporter)
    }

    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        out.push(Claim::Vote {
            signer: self.reporter,
            bytes: report_statement(domain, self.slot, &self.answers),
            signature: self.signature,
        });
    }
}

/// Returns the bytes that an operator signs to approve a version of the service's program.
#[must_use]
pub fn acceptance_statement(domain: &Domain, acceptance: &Acceptance) -> Vec<u8> {
    let Acceptance { replica, deployment, version, serial, .. } = acceptance;
    domain.statement("quorate-deploy/1", &(replica, deployment, version, serial))
}

/// Returns the bytes that a replica signs in an outcome report on its instance's responses.
#[must_use]
pub fn report_statement(domain: &Domain, slot: Slot, answers: &[Option<Digest>]) -> Vec<u8> {
    domain.statement("quorate-copy-report/1", &(slot, answers))
}

/// Returns the claims of a reply to a rejoining replica's nonce: the reporter's signature, and its
/// certificate if it has one (rule `rejoin-before-voting`).
pub fn rejoin_claims(
    domain: &Domain,
    nonce: &Digest,
    replica: ReplicaId,
    report: &RejoinReport,
) -> impl Iterator<Item = Claim> {
    let vote = Claim::Vote {
        signer: report.reporter,
        bytes: rejoin_statement(domain, nonce, replica, report),
        signature: report.signature,
    };
    let stable = report.stable.as_ref();
    let stable = stable.map(|certificate| Claim::Stable(Arc::clone(certificate)));
    std::iter::once(vote).chain(stable)
}

/// Returns the bytes that a rejoin report signs: the reporter's progress, bound to the nonce.
#[must_use]
pub fn rejoin_statement(
    domain: &Domain,
    nonce: &Digest,
    replica: ReplicaId,
    report: &RejoinReport,
) -> Vec<u8> {
    let progress = (report.executed, report.view, report.stable_slot());
    domain.statement("quorate-rejoin-report/1", &(*nonce, replica, progress))
}
