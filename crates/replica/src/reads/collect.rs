//! Counts the replies to one attempt at a batch of reads, and writes the proofs.

use super::{ReadReply, ReadSubmission};
use crate::{
    pipeline::log::Log,
    port::{Effect, Effects, Reply},
};
use quorate_proof::{
    ReadQuorum,
    read::{ReadStatement, signature_lines},
};
use quorate_protocol::Protocol;
use quorate_types::{Digest, EntryFacts, Proven, ReplicaId, Response, Signature};
use std::collections::BTreeMap;

/// What this replica computed for its own batch.
pub(super) struct OwnAnswers {
    pub(super) statement: ReadStatement,
    pub(super) results: Vec<Option<(Response, Digest)>>,
    pub(super) paths: Vec<Vec<Digest>>,
}

/// The replies so far. Signatures may arrive before this replica has its own answers.
pub(super) struct Replies {
    me: ReplicaId,
    own: Option<OwnAnswers>,
    replies: BTreeMap<ReplicaId, ReadReply>,
    /// The signatures that have been verified.
    valid: BTreeMap<usize, Signature>,
}

impl Replies {
    pub(super) fn new(me: ReplicaId) -> Self {
        Self { me, own: None, replies: BTreeMap::new(), valid: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, from: ReplicaId, reply: ReadReply) {
        if from == self.me
            && let ReadReply::Signed(_, signature) = &reply
        {
            self.valid.insert(from.position(), *signature);
        }
        self.replies.entry(from).or_insert(reply);
    }

    pub(super) fn set_own(&mut self, own: OwnAnswers) {
        self.own = Some(own);
    }

    pub(super) fn has(&self, refusal: &ReadReply) -> bool {
        self.replies.values().any(|it| it == refusal)
    }

    fn digests(&self, replica: ReplicaId) -> Option<&Vec<Digest>> {
        if let ReadReply::Signed(digests, _) = self.replies.get(&replica)? {
            Some(digests)
        } else {
            None
        }
    }

    /// Returns whether a replica's reply may count, or `None` if it has not replied.
    pub(super) fn agrees(&self, replica: ReplicaId) -> Option<bool> {
        let agrees = |theirs| self.digests(self.me).is_none_or(|own| own == theirs);
        self.replies.get(&replica).map(|_| self.digests(replica).is_some_and(agrees))
    }

    /// Whether a replica has another answer to the read at this position.
    pub(super) fn differs_at(&self, position: usize) -> bool {
        let at = |replica| self.digests(replica)?.get(position);
        at(self.me)
            .is_some_and(|own| self.replies.keys().filter_map(|it| at(*it)).any(|it| it != own))
    }

    /// Verifies as many signatures as the quorum needs. Returns whether it is met.
    pub(super) fn verify(&mut self, quorum: &ReadQuorum, log: &Log) -> bool {
        let Some(statement) = self.own.as_ref().map(|it| it.statement) else { return false };
        while !quorum.is_met(statement.is_current, |it| self.valid.contains_key(&it)) {
            let is_new = |it: ReplicaId| {
                !self.valid.contains_key(&it.position()) && self.agrees(it) == Some(true)
            };
            let Some((&from, &ReadReply::Signed(_, signature))) =
                self.replies.iter().find(|it| is_new(*it.0))
            else {
                return false;
            };
            match log.certifier().is_read_signed(from, &statement, &signature) {
                true => _ = self.valid.insert(from.position(), signature),
                false => _ = self.replies.insert(from, ReadReply::Unavailable),
            }
        }
        true
    }

    /// Replies to the gateway, once [`Self::verify`] has succeeded.
    pub(super) fn prove<P: Protocol>(
        self,
        reads: &[ReadSubmission],
        log: &Log,
        out: &mut Effects<P>,
    ) {
        let Some(OwnAnswers { statement, results, paths }) = self.own else { return };
        let signatures = signature_lines(log.certifier().verifier().policy(), &self.valid);
        for (position, ((read, result), path)) in reads.iter().zip(results).zip(paths).enumerate() {
            let reply = result.map_or(Reply::NotRead, |(response, _)| {
                let facts = EntryFacts { salt: read.request.salt, ..statement.facts };
                Reply::Read(Box::new(Proven {
                    response,
                    facts,
                    proof: statement.proof(position, &path, &signatures),
                }))
            });
            out.push(Effect::Reply { ticket: read.ticket, reply });
        }
    }
}
