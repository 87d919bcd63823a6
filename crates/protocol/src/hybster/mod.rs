//! Hybster (Behl, Distler and Kapitza, EuroSys 2017): 2f + 1 replicas tolerate f Byzantine ones,
//! because a trusted counter ([`quorate_crypto::counter`]) certifies each replica's votes.
//!
//! [`crate::ordering`] provides slots, the window, retransmission and catching up, and lists their
//! messages. This module decides how replicas vote and how views change.
//!
//! # Messages
//!
//! | message | from -> to | certified by | when | size |
//! |---|---|---|---|---|
//! | `PrePrepare{view, slot, digest, command}` | primary -> all | its counter, at (view, slot) | the proposal is persisted; this is the primary's vote | command |
//! | `Commit{view, slot, digest}` | backup -> all, or the collector | its counter, at (view, slot) | the proposal is accepted and persisted | 150 B |
//! | `Collected{header, votes}` | collector -> all | its votes | with [`VoteRoute::Collector`]: a quorum has voted | quorum x 64 B |
//! | `HybsterViewChange` | each -> all | its counter, for the move; its vote key | it leaves a view; peers forward it if no new view follows | window x 150 B |
//! | `HybsterNewView` | new primary -> all | its vote key | the view-change messages prove enough | quorum x that |
//! | `Ack` | each -> all | its vote key | it has checked the new-view message and holds its payloads | 100 B |
//! | `Established` | anyone -> a lagging replica | its acknowledgements | a status comes from a lower view | quorum x 100 B |
//!
//! A batch takes two steps, N(N-1) messages and two barriers. A **quorum** is floor(n/2)+1
//! replicas. Two quorums share a replica. It may be Byzantine, but its counter certifies only one
//! vote per view and slot.
//!
//! # Rules
//!
//! - **Persist first.** A replica votes slot by slot. It persists the proposal, and then asks its
//!   counter (`Effect::Attest`). A replica that crashes in between repeats the request and gets the
//!   same certificate.
//! - **No hidden vote.** A replica that leaves a view moves its counter to the next one. The
//!   certificate of that move shows the counter's last value, (view, k), so the view-change message
//!   must hold a proposal for every slot through k. The message also shows every move since the
//!   last view that the replica entered, so it cannot hide a vote behind a view that nobody else
//!   heard of.
//! - **Established views.** A view is **established** when a quorum has acknowledged its new-view
//!   message, and only then do replicas vote in it. One of that quorum is correct, so the message
//!   was valid and a correct replica holds every payload that the view proposes again. A
//!   view-change message starts from the last established view that its sender knows, its **base**,
//!   and repeats what that view implied.
//! - **Agreed keys.** The established view lists the counters' keys. A restarted counter has a new
//!   key, which counts only after *all* replicas have sent a view-change message and acknowledged a
//!   new view. Then a correct replica has reported whatever was committed. Until then, the
//!   counter's replica executes, cosigns and answers, but neither votes nor leads.
//! - **Pending keys.** A replica may acknowledge new keys and never learn whether all others did.
//!   Its view-change messages then show what each replica signed about its key (`pending_keys`). A
//!   replica that announced another key than the newest base lists counts under neither key, until
//!   all agree again. So keeping an old counter alive beside its successor gains nothing.
//!
//! `tests/model.rs` checks all these rules except *persist first*.
//!
//! # Safety
//!
//! *Within a view.* Every vote is for a proposal that the primary's counter certified, and that
//! counter certifies one proposal per view and slot.
//!
//! *Across views.* Suppose that a quorum votes for d in view v and slot s. A later new-view message
//! holds complete view-change messages of a quorum, and so one from a replica that voted for d. Or
//! it holds those of all replicas, and so one from a correct replica that knows d. Let u be the
//! base of that message. If u = v, the message holds the only proposal for (v, s). If u > v, then u
//! implies d in s, by induction. And u < v is impossible, because the counter was at (v, s) and its
//! moves since u would show that. The new view takes the digest of the highest view in each slot,
//! so it proposes d again.
//!
//! # Deviations from the paper
//!
//! - Certificates are signatures, not MACs. A vote does not name the counter's previous value, so a
//!   decision holds one statement and one signature per voter.
//! - A view needs its acknowledgements before the first vote; the paper counts them at the next
//!   view change. This costs one step, and makes view-change messages independent of each other.
//! - Certified log heads are the checkpoints, as in PBFT.
//! - All replicas must be present at the first start, and after all counters were lost. A later
//!   epoch begins in view 0, with the keys that its members have named in the previous one.
//!
//! | file | holds |
//! |---|---|
//! | `voting` | [`CounterVoting`]: counting votes, and restarts |
//! | `counter` | the requests to this replica's counter |
//! | `view_change` | leaving a view and establishing the next |
//! | `history` | what view-change messages prove, and how a view starts |
//! | `vetting` | fetching and checking the commands that a view-change message names |

mod counter;
mod history;
#[cfg(test)]
mod tests;
mod vetting;
mod view_change;
mod voting;

pub use counter::TrustedCounter;
pub use voting::CounterVoting;

use crate::{
    ordering::{OrderingConfig, OrderingState, SlotEngine, VoteRoute},
    wire::Command,
};
use quorate_crypto::VoteSigner;
use quorate_types::ReplicaId;

/// One replica's Hybster engine.
pub type Hybster<C> = SlotEngine<C, CounterVoting>;

type State<C> = OrderingState<C, CounterVoting>;

impl<C: Command> Hybster<C> {
    /// An engine that waits for [`Input::Start`](crate::Input::Start). All replicas must use the
    /// same `route`.
    #[must_use]
    pub fn new(
        config: OrderingConfig,
        key: VoteSigner,
        counter: TrustedCounter,
        route: VoteRoute,
    ) -> Self {
        debug_assert!(config.domain.counters().is_some(), "votes could not be checked");
        let voting = CounterVoting::new(config.committee, counter, route);
        Self::with_voting(config, key, voting)
    }

    /// The replicas that cannot vote until all replicas have agreed to their counters' new keys, as
    /// far as this replica knows.
    #[must_use]
    pub fn restarted_counters(&self) -> Vec<ReplicaId> {
        self.voting().views.restarted_counters(&self.state().config)
    }
}
