//! Evidence of a double vote: two signed votes of one replica for different digests in one view and
//! slot. It convinces anyone who has the committee's keys.

use crate::{
    Accusation,
    wire::{Phase, Vote},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claim, Domain};
use quorate_types::Wire;

/// One signed vote, with all that its signature covers.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct SignedVote {
    /// The instance in which it was cast.
    pub instance: u32,
    /// Its phase.
    pub phase: Phase,
    /// The vote.
    pub vote: Vote,
}

impl SignedVote {
    /// The most bytes that one takes.
    pub const BYTES_MAX: usize = 256;
}

/// The fixed name of the accusation for two votes in a phase.
fn charge_of(phase: Phase) -> &'static str {
    match phase {
        Phase::PrePrepare => "equivocation",
        Phase::Prepare | Phase::Commit => "double-vote",
    }
}

/// The accusation for two conflicting votes.
pub(crate) fn charge(instance: u32, phase: Phase, first: Vote, second: Vote) -> Accusation {
    let wire = |vote| SignedVote { instance, phase, vote }.to_wire();
    let evidence = vec![wire(first), wire(second)];
    Accusation { replica: second.signer, charge: charge_of(phase), evidence }
}

/// Whether an accusation convinces a third party. Its evidence must be two votes of the accused for
/// different digests in one instance, phase, view and slot, and `check` must accept both
/// signatures. An accusation without evidence convicts nobody.
#[must_use]
pub fn is_valid_evidence(
    accusation: &Accusation,
    domain: &Domain,
    check: impl Fn(&[Claim]) -> bool,
) -> bool {
    let [first, second] = &accusation.evidence[..] else { return false };
    let read = |bytes| SignedVote::from_wire(bytes, SignedVote::BYTES_MAX);
    let (Ok(first), Ok(second)) = (read(first), read(second)) else { return false };
    let position = |it: SignedVote| {
        (it.instance, it.phase, it.vote.header.view, it.vote.header.slot, it.vote.signer)
    };
    let claims = [first, second].map(|it| it.vote.claim(domain, it.instance, it.phase));
    position(first) == position(second)
        && first.vote.header.digest != second.vote.header.digest
        && first.vote.signer == accusation.replica
        && accusation.charge == charge_of(first.phase)
        && check(&claims)
}
