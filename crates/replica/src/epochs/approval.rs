//! Approvals of a change of members, and the request that decides it (rule `one-request-decides`).
//!
//! # Rule `one-request-decides`
//!
//! Members sign two kinds of *approval* for a change. A current member's *acceptance* says that its
//! operator agrees. A next member's *ready approval* says that it can begin, and names its *vote
//! log*, in which it persists its votes. A change may *exempt* a next member, such as one that is
//! down, from being ready.
//!
//! An epoch ends with one ordered request that carries a quorum's unexpired acceptances. The replay
//! table cannot suppress that request.
//!
//! # Rule `all-are-ready`
//!
//! That request also needs the ready approval of every next member that is not exempt.
//!
//! # Format
//!
//! The request **`members`** ends an epoch. Its body is the proposal, and a list of approvals that
//! cosign keys have signed.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Cosigner, Domain};
use quorate_proof::{EpochKind, MembershipLine, NextEpoch, Policy, SignatureCheck};
use quorate_types::{
    Digest, Exchange, PublicKey, ReplicaId, Request, Response, Salt, Signature, UnixMillis, Wire,
    bug::{Bug, seeded},
};
use std::{collections::BTreeSet, sync::Arc};

/// The path of the deciding request. Gateways do not take it from clients.
pub const MEMBERS_PATH: &str = "/.well-known/quorate/members";

/// The longest body of a deciding request.
pub const REQUEST_BYTES_MAX: usize = 2 << 20;

/// What a member says about a proposal.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum ApprovalKind {
    /// The operator of a current member accepts it.
    Accept,
    /// A next member can begin the epoch.
    Ready {
        /// The position of that member's policy among the successors.
        successor: u8,
        /// The only disk on which it may begin without a rejoin (rule `named-disk`).
        disk: Digest,
        /// The key of its next trusted counter, with any endorsement.
        counter: Option<(PublicKey, Option<Signature>)>,
    },
}

/// A cosigner key's signature over a proposal's digest.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Approval {
    /// The signer's id: in the current policy if it accepts, and in the next if it is ready.
    pub member: ReplicaId,
    /// What it says.
    pub kind: ApprovalKind,
    /// The last agreed time at which it counts.
    pub expires: UnixMillis,
    /// The signature over the digest and the other fields.
    pub signature: Signature,
}

impl Approval {
    /// Creates an approval that still needs [`Self::signed`].
    #[must_use]
    pub fn new(member: ReplicaId, kind: ApprovalKind, expires: UnixMillis) -> Self {
        Self { member, kind, expires, signature: Signature([0; 64]) }
    }

    /// Signs the approval for the proposal with this digest.
    #[must_use]
    pub fn signed(self, origin: &str, proposal: &Digest, cosigner: &Cosigner) -> Self {
        Self { signature: cosigner.cosign(&self.statement(origin, proposal)), ..self }
    }

    /// Whether it is an operator's acceptance.
    #[must_use]
    pub fn accepts(&self) -> bool {
        self.kind == ApprovalKind::Accept
    }

    /// The position of the successor for which it is ready.
    pub(crate) fn successor(&self) -> Option<usize> {
        match self.kind {
            ApprovalKind::Accept => None,
            ApprovalKind::Ready { successor, .. } => Some(successor.into()),
        }
    }

    /// Whether a member of one of these successors has signed that it is ready.
    pub(super) fn proves_ready(
        &self,
        next: &[Policy],
        proposal: &Digest,
        check: &impl SignatureCheck,
    ) -> bool {
        self.successor()
            .and_then(|it| next.get(it))
            .is_some_and(|it| self.is_valid(it, proposal, check))
    }

    /// Whether the member with its id in `policy` has signed it.
    pub(super) fn is_valid(
        &self,
        policy: &Policy,
        proposal: &Digest,
        check: &impl SignatureCheck,
    ) -> bool {
        let statement = self.statement(policy.origin_text(), proposal);
        let signer = policy.witnesses().get(self.member.position());
        signer.is_some_and(|it| check.check(&it.key, &statement, &self.signature))
    }

    fn statement(&self, origin: &str, proposal: &Digest) -> Vec<u8> {
        let payload = (proposal, self.member, self.kind, self.expires);
        Domain::new(origin).statement("quorate-approval/1", &payload)
    }
}

/// A proposal with some of its approvals.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Approvals {
    /// The proposal.
    pub next: Arc<NextEpoch>,
    /// The approvals.
    pub approvals: Vec<Approval>,
}

impl Approvals {
    /// Reads a request that has the form of a deciding one.
    #[must_use]
    pub fn in_request(request: &Request) -> Option<Self> {
        let is_plain = request.fields.is_empty() && request.signature.is_none();
        (is_addressed(request) && is_plain)
            .then(|| Self::from_wire(&request.body, REQUEST_BYTES_MAX).ok())?
    }

    /// Builds the request.
    #[must_use]
    pub fn into_request(self, salt: Salt) -> Request {
        Request {
            method: "POST".to_owned(),
            path: MEMBERS_PATH.to_owned(),
            query: "?".to_owned(),
            fields: Vec::new(),
            body: self.to_wire().into(),
            salt,
            signature: None,
        }
    }

    /// The current members who accept.
    pub fn accepted_by(&self) -> impl Iterator<Item = ReplicaId> {
        self.approvals.iter().filter(|it| it.accepts()).map(|it| it.member)
    }

    /// The members of a successor who are ready.
    pub fn ready(&self, successor: usize) -> impl Iterator<Item = ReplicaId> {
        self.approvals
            .iter()
            .filter(move |it| it.successor() == Some(successor))
            .map(|it| it.member)
    }

    /// Whether a quorum accepts. This verifies no signature.
    #[must_use]
    pub fn is_accepted(&self, current: &Policy) -> bool {
        is_quorum(current, self.accepted_by())
    }

    /// Whether a quorum has signed acceptances, and no acceptance is invalid.
    #[must_use]
    pub fn proves_acceptance(&self, current: &Policy, check: &impl SignatureCheck) -> bool {
        let digest = self.next.digest();
        self.next.kind != EpochKind::Recover
            && self.is_accepted(current)
            && self
                .approvals
                .iter()
                .filter(|it| it.accepts())
                .all(|it| it.is_valid(current, &digest, check))
    }

    /// Whether the approvals end the epoch of `current` at this agreed time.
    pub fn decides(&self, current: &Policy, time: UnixMillis, check: &impl SignatureCheck) -> bool {
        let digest = self.next.digest();
        let mut seen = BTreeSet::new();
        let counts = |it: &Approval| it.expires >= time && seen.insert((it.successor(), it.member));
        // The next policy is costly to parse, so a quorum must vouch for it first.
        if !(self.approvals.iter().all(counts) && self.proves_acceptance(current, check)) {
            return false;
        }
        let Ok(next) = self.next.check(current) else { return false };
        let is_ready = |(successor, policy)| {
            let required = required_members(policy);
            let present = BTreeSet::from_iter(self.ready(successor));
            (required.iter().all(|it| present.contains(it)) || seeded(Bug::EndsWithoutReady))
                && is_quorum(policy, required)
        };
        next.iter().enumerate().all(is_ready)
            && self
                .approvals
                .iter()
                .all(|it| it.accepts() || it.proves_ready(&next, &digest, check))
    }
}

/// The members of a proposed policy who must be ready (rule `all-are-ready`).
#[must_use]
pub fn required_members(next: &Policy) -> Vec<ReplicaId> {
    let exempt = MembershipLine::of(next).ok().flatten().map(|it| it.exempt).unwrap_or_default();
    let members = (0..).map(ReplicaId).take(next.witnesses().len());
    members.filter(|it| !exempt.contains(it)).collect()
}

/// Whether these members are a global quorum of a policy.
pub fn is_quorum(policy: &Policy, members: impl IntoIterator<Item = ReplicaId>) -> bool {
    let members: BTreeSet<_> = members.into_iter().map(ReplicaId::position).collect();
    let signed: Vec<_> = (0..policy.witnesses().len()).map(|it| members.contains(&it)).collect();
    policy.is_global_quorum(&signed)
}

/// Whether a request is a `POST` to [`MEMBERS_PATH`].
#[must_use]
pub fn is_addressed(request: &Request) -> bool {
    request.path == MEMBERS_PATH && request.method == "POST"
}

pub(crate) fn decided() -> Response {
    Response::new(200).with_body("text/plain; charset=utf-8", "quorate-members/1 decided\n")
}

pub(crate) fn undecided() -> Response {
    Response::problem(409, "members-outdated", "these approvals end no epoch")
}

/// Whether the replicas themselves have answered, instead of the service.
pub(crate) fn is_own_answer(Exchange { request, response }: &Exchange) -> bool {
    let is_equal = |own: Response| own.status == response.status && own.body == response.body;
    is_addressed(request) && (is_equal(decided()) || is_equal(undecided()))
}
