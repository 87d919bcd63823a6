//! The messages between sites. None has a signer, so any replica can pass one on.

use super::{Ballot, Command, Header, Phase, Prepared, message::claim_digest_matches};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claim, Domain};
use quorate_types::View;
use std::sync::Arc;

/// A message that only replicas in sites send.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum SiteMessage<C: Clone> {
    /// The leading site's proposal.
    Proposal(SiteProposal<C>),
    /// One site's vote for it.
    Accept(SiteAccept),
    /// The view and the representatives that the sender wants.
    ChangeVotes(ChangeVotes),
}

/// A command that a quorum of the leading site has prepared.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct SiteProposal<C: Clone> {
    /// The votes of that quorum.
    pub prepared: Prepared,
    /// The command, or `None` for the no-op.
    pub command: Option<Arc<C>>,
}

/// The `Commit` votes of a quorum of one site.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct SiteAccept {
    /// What they voted for.
    pub header: Header,
    /// The votes.
    pub commits: Vec<Ballot>,
}

/// A replica's unsigned votes for a view and for turns. They decide no slot.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ChangeVotes {
    /// The view that the sender is in or waits for.
    pub view: View,
    /// The view that it wants.
    pub view_vote: View,
    /// For each site, the turn that it wants between that site and its own.
    pub turn_votes: Vec<u64>,
}

impl<C: Command> SiteMessage<C> {
    pub(super) fn claims(&self, domain: &Domain, instance: u32, out: &mut Vec<Claim>) {
        match self {
            // The leading site checked the command's own signatures before it voted.
            Self::Proposal(SiteProposal { prepared, command }) => {
                claim_digest_matches(command.as_deref(), prepared.header.digest, out);
                out.extend(prepared.votes().map(|(phase, it)| it.claim(domain, instance, phase)));
            }
            Self::Accept(SiteAccept { header, commits }) => {
                let votes = commits.iter().map(|ballot| ballot.vote(*header));
                out.extend(votes.map(|vote| vote.claim(domain, instance, Phase::Commit)));
            }
            Self::ChangeVotes(_) => {}
        }
    }
}
