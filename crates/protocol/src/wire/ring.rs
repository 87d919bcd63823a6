//! What the members of a `ring` group exchange with the ordering group.

use super::Prepared;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claim, Claims, Domain, ProvenRecord, VoteSigner};
use quorate_types::{Digest, ReplicaId, Response, Signature, Slot, View, Wire};
use std::collections::BTreeSet;

/// What the ordering group has decided about one group.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct GroupRecord {
    /// The origin of the group's log, and after its first epoch the digest of its policy.
    pub origin: String,
    /// The current term.
    pub term: View,
    /// Its leader.
    pub leader: ReplicaId,
    /// The members that have led in this cycle, including the leader.
    pub led: BTreeSet<ReplicaId>,
    /// The last block height of the term.
    pub term_end: Slot,
    /// The height of the last ordered block.
    pub height: Slot,
    /// The digests of the last blocks, oldest first. They span one window.
    pub digests: Vec<Digest>,
    /// The members that want the term to end.
    pub complaints: BTreeSet<ReplicaId>,
}

impl GroupRecord {
    /// Only a response with this content type holds a record.
    const CONTENT_TYPE: &str = "application/vnd.quorate.group-record";

    /// Returns the response that states this record.
    #[must_use]
    pub fn response(&self) -> Response {
        Response::new(200).with_body(Self::CONTENT_TYPE, self.to_wire())
    }

    /// Returns the record in an answer, if it holds one for the group with this origin.
    #[must_use]
    pub fn of(proven: &ProvenRecord, origin: &str) -> Option<Self> {
        let response @ Response { status, body, .. } = &proven.answer.response;
        let is_record =
            *status == 200 && response.field("content-type") == Some(Self::CONTENT_TYPE);
        Self::from_wire(body, body.len()).ok().filter(|it| is_record && it.origin == origin)
    }

    /// Returns the heights and digests of the blocks that it names, newest first.
    pub fn blocks(&self) -> impl Iterator<Item = (Slot, Digest)> {
        (1..=self.height.0).rev().map(Slot).zip(self.digests.iter().rev().copied())
    }

    /// Returns the digest at a block height, if it names that block.
    #[must_use]
    pub fn digest(&self, height: Slot) -> Option<Digest> {
        let age = usize::try_from(self.height.0.checked_sub(height.0)?).ok()?;
        self.digests.iter().nth_back(age).copied()
    }

    /// Whether the ordering group wrote it after the other one.
    #[must_use]
    pub fn is_after(&self, other: &Self) -> bool {
        let position = |it: &Self| (it.height, it.term, it.complaints.len());
        position(self) > position(other)
    }
}

/// A member's vote to end a term.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Complaint {
    /// The term.
    pub term: View,
    /// The member.
    pub signer: ReplicaId,
    /// The signature over the term.
    pub signature: Signature,
}

impl Complaint {
    /// Signs a complaint.
    #[must_use]
    pub fn sign(term: View, signer: ReplicaId, key: &VoteSigner, domain: &Domain) -> Self {
        Self { term, signer, signature: key.sign(&Self::statement(term, domain)) }
    }

    fn statement(term: View, domain: &Domain) -> Vec<u8> {
        domain.statement("quorate-ring-complaint/1", &term)
    }
}

/// A request to the ordering group. The answer to each is the group's record.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RingRequest {
    /// Order the blocks that these polls certify.
    Polls(Vec<Prepared>),
    /// End a term.
    Complaint(Complaint),
    /// Change nothing.
    Read,
}

impl Claims for RingRequest {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        match self {
            Self::Polls(polls) => {
                let votes = polls.iter().flat_map(Prepared::votes);
                out.extend(votes.map(|(phase, vote)| vote.claim(domain, 0, phase)));
            }
            &Self::Complaint(Complaint { term, signer, signature }) => {
                let bytes = Complaint::statement(term, domain);
                out.push(Claim::Vote { signer, bytes, signature });
            }
            Self::Read => {}
        }
    }
}
