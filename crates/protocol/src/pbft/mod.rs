//! PBFT (Castro and Liskov, OSDI 1999; TOCS 2002) with signed votes.
//!
//! Of n replicas, at most f = floor((n-1)/3) are Byzantine. Replica v mod n is the *primary* of
//! view v. A slot takes three phases: the primary proposes, the backups prepare, and all replicas
//! commit. When f + 1 replicas suspect the primary, all move to the next view, whose primary
//! proposes again whatever may have been committed.
//!
//! [`crate::ordering`] provides slots, the window, retransmission and catching up, and lists their
//! messages. This module decides how replicas vote and how views change.
//!
//! # Messages
//!
//! | message | from -> to | when | size |
//! |---|---|---|---|
//! | `PrePrepare{view, slot, digest, command}` | primary -> all | the proposal is accepted and persisted | command |
//! | `Prepare{view, slot, digest}` | backup -> all | the proposal is accepted and persisted | 150 B |
//! | `Commit{view, slot, digest}` | each -> all | the prepared certificate is persisted | 150 B |
//! | `ViewChange{view, stable, prepared}` | each -> all | the replica leaves a view | window x quorum |
//! | `NewView{view, view_changes}` | new primary -> all | it has a quorum of `ViewChange` messages | quorum x that |
//!
//! # Quorums
//!
//! A **quorum** is floor((n+f)/2)+1 replicas, so any two quorums share a correct replica.
//!
//! | result | what it takes |
//! |---|---|
//! | a slot is prepared in v | the `PrePrepare` of v and `Prepare` votes for its digest: a quorum, including the primary |
//! | a slot is decided | a quorum of `Commit` votes of one view for one digest |
//! | a replica leaves v | f + 1 replicas suspect the primary of v, or sent a `ViewChange` for a higher view |
//! | a replica enters v | a `NewView` with a quorum of `ViewChange` messages for v |
//!
//! # View change
//!
//! A `ViewChange` carries its sender's stable slot and, for each slot above it, the prepared
//! certificate of the highest view. From the messages in a `NewView`, every replica computes h, the
//! highest stable slot. For each slot above h, through the last one with a certificate, it takes
//! the digest with the certificate of the highest view, or else the no-op. The primary proposes
//! exactly these again, and fetches the payloads that it lacks. Backups refuse any other proposal.
//!
//! # Invariants
//!
//! - **One vote.** A replica votes once per phase, view and slot, and never in a view below its
//!   last `ViewChange`.
//! - **Persist first.** A replica persists a vote, a `ViewChange` or a `NewView` before it sends
//!   it, so *one vote* holds across restarts. A batch costs two barriers: one before `Prepare` (or
//!   `PrePrepare`), and one before `Commit`.
//! - **Prepared before commit.** A replica sends a `Commit` only after it has persisted the
//!   prepared certificate and the payload. So it can write the decision itself without a barrier.
//! - **Checked view.** A replica votes in a view above 0 only after it has checked the view's
//!   `NewView`, and only above that message's h.
//!
//! # Safety
//!
//! *Within a view.* Two prepared certificates for one view and slot share a correct replica, which
//! voted once (by *one vote* and *persist first*). So they name the same digest, and so do all
//! correct `Commit` votes.
//!
//! *Across views.* Suppose that view v decides d in slot s. A quorum sent `Commit` for d, and its
//! correct members had persisted the certificate for (v, s, d) (by *prepared before commit*). Any
//! later `NewView` holds a `ViewChange` from one of them. Either h is at least s, and nobody votes
//! on s in that view (by *checked view*). Or the messages hold a certificate for s of view v or
//! higher. By induction every such certificate names d, so the new view proposes d again.
//!
//! # Deviations from the paper
//!
//! - Votes carry signatures, not MAC vectors. So certificates convince third parties, and two
//!   conflicting votes are evidence.
//! - There are no checkpoint messages: a certified log head is the stable checkpoint.
//! - A replica announces its suspicion and keeps voting until f + 1 replicas suspect the primary.
//! - A replica sends its proposal to a backup that prepared another one. So an equivocation reaches
//!   both sides, and the primary's two signatures convict it.
//! - A new primary proposes with payloads. No replica votes for a digest whose command it lacks.
//! - A replica does not vote on a slot that the others have already decided in this view.
//! - There is no read-only or tentative execution. The replica, not the engine, sends replies.
//!
//! | file | holds |
//! |---|---|
//! | `voting` | [`PbftVoting`]: the quorums, and the steps of the view change |
//! | `linear` | the same phases through a collector |
//! | [`evidence`] | what convicts a replica, and how a third party checks it |
//!
//! The files `testdata/*.txt` show what replicas do, message by message.
//!
//! # Limits
//!
//! - A primary may be as slow as the timeouts allow.
//! - After all replicas restart together, even a small lag may need a state transfer.

mod linear;
#[cfg(test)]
pub(crate) mod tests;
mod voting;

pub use crate::ordering::evidence;
pub use evidence::is_valid_evidence;
pub use voting::PbftVoting;

use crate::{
    adversary::Equivocates,
    ordering::{OrderingConfig, SlotEngine, VoteRoute, three_phase},
    wire::{Command, Message},
};
use quorate_crypto::VoteSigner;

/// One replica's PBFT engine.
pub type Pbft<C> = SlotEngine<C, PbftVoting>;

impl<C: Command> Pbft<C> {
    /// An engine that waits for [`Input::Start`](crate::Input::Start).
    #[must_use]
    pub fn new(config: OrderingConfig, key: VoteSigner) -> Self {
        Self::with_route(config, key, VoteRoute::All)
    }

    /// Likewise, with a choice of where votes go.
    #[must_use]
    pub fn with_route(config: OrderingConfig, key: VoteSigner, route: VoteRoute) -> Self {
        let voting = PbftVoting::new(config.committee, route);
        Self::with_voting(config, key, voting)
    }
}

impl<C: Command> Equivocates for Pbft<C> {
    /// The same proposal or vote for another digest.
    fn contradiction(&self, message: &Message<C>) -> Option<Message<C>> {
        three_phase::contradiction(&self.state().config, &self.state().key, message)
    }
}
