//! A replica that orders correctly, but drops, forges and strips what it sends to the sequencers.

use super::{falsify, run::Run};
use crate::world::rng::Rng;
use quorate_rollup::base::wire::{FromReplica, ProvenEntry};
use quorate_types::{Refusal, ReplicaId, Request, Signature, StableCertificate};
use std::sync::Arc;

impl Run {
    /// Returns what a replica sends instead of a message, if anything.
    pub(super) fn falsify_from_replica(
        &mut self,
        replica: ReplicaId,
        mut message: FromReplica,
    ) -> Option<FromReplica> {
        let (rng, falsifies) = (&mut self.rng, self.plan.replica_falsifies);
        if replica != self.plan.faulty_replica || !rng.permille(falsifies) {
            return Some(message);
        }
        if falsifies == 1_000 || rng.permille(150) {
            self.base.outcome.count_injected("replica-silent");
            return None;
        }
        let earlier = match &message {
            FromReplica::Ordered { result: Ok(proven), .. } => {
                self.last_proven.replace(proven.clone())
            }
            _ => None,
        };
        let name = match &mut message {
            FromReplica::Ordered { result, .. } if earlier.is_some() && rng.permille(250) => {
                *result = Ok(earlier?);
                Some("forged-old-answer")
            }
            message if rng.permille(700) => falsify_part(rng, message),
            _ => None,
        };
        self.base.outcome.count_injected(name.unwrap_or("forged-any-field"));
        name.map_or_else(|| falsify::any_field(rng, &message), |_| Some(message.clone()))
    }
}

/// Falsifies the part of a message that matters most, and returns the name of that change.
fn falsify_part(rng: &mut Rng, message: &mut FromReplica) -> Option<&'static str> {
    match message {
        FromReplica::Certificate(certificate) | FromReplica::Snapshot(certificate) => {
            falsify_certificate(rng, Arc::make_mut(certificate));
            Some("forged-certificate")
        }
        FromReplica::Ordered { result, .. } => {
            match (rng.below(3), result.as_mut().ok()?) {
                (0, proven) => strip_last_line(&mut proven.proof),
                (1, proven) => {
                    proven.response.body = falsify::any_field(rng, &proven.response.body)?
                }
                _ => *result = Err(Refusal::new(413, "body-too-large", "invented").into()),
            }
            Some("forged-answer")
        }
        FromReplica::Entries { from, .. } if rng.permille(200) => {
            *message = FromReplica::Pruned(*from);
            Some("forged-pruning")
        }
        FromReplica::Entries { entries, .. } => Some(falsify_entries(rng, entries)),
        FromReplica::Signature(_, signature) => {
            signature.take_if(|_| rng.permille(500));
            signature.iter_mut().for_each(|it| it.signature = Signature([1; 64]));
            Some("forged-client-signature")
        }
        FromReplica::State { page, .. } => page.items.pop().map(|_| "forged-state-page"),
        FromReplica::CheckpointPart { bytes, .. } => {
            *bytes.last_mut()? ^= 1;
            Some("forged-checkpoint")
        }
        _ => None,
    }
}

fn falsify_certificate(rng: &mut Rng, certificate: &mut StableCertificate) {
    match rng.below(3) {
        0 => _ = certificate.cosignatures.pop(),
        1 => certificate.head.size = falsify::number(rng, certificate.head.size),
        _ => certificate.record.service = falsify::digest(rng),
    }
}

fn falsify_entries(rng: &mut Rng, entries: &mut Vec<ProvenEntry>) -> &'static str {
    let at = usize::try_from(rng.below(entries.len() as u64)).unwrap_or(0);
    match (rng.below(5), entries.get_mut(at)) {
        (0, Some(entry)) => entry.exchange = None,
        (1, Some(entry)) => strip_last_line(&mut entry.proof),
        (2, Some(_)) => _ = entries.remove(at),
        // No proof covers a client's signature.
        (drawn, _) => {
            for exchange in entries.iter_mut().filter_map(|entry| entry.exchange.as_mut()) {
                let Request { signature, .. } = Arc::make_mut(&mut exchange.request);
                signature.take_if(|_| drawn == 3);
                signature.iter_mut().for_each(|it| it.signature = Signature([1; 64]));
            }
            return "forged-client-signature";
        }
    }
    "forged-entries"
}

/// Removes a signature from a proof.
fn strip_last_line(proof: &mut String) {
    proof.truncate(proof.trim_end().rfind('\n').map_or(0, |at| at + 1));
}
