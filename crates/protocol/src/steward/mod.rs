//! Steward (Amir and others, 2006): a Byzantine protocol inside each site, and Paxos between sites.
//!
//! There are at least three sites of n replicas, with at most f faulty ones in each. A *site
//! quorum* is PBFT's quorum inside one site. A *global quorum* is a site quorum in a majority of
//! sites. The primary's site *leads*. Each pair of sites talks through two *representatives*.
//!
//! # Messages
//!
//! | message | from -> to | when |
//! |---|---|---|
//! | `PrePrepare`, `Prepare` | inside the leading site | as in PBFT |
//! | `SiteProposal` | leading site -> each site | a site quorum has prepared |
//! | `Commit` | inside each site | the proposal and its certificate are on disk |
//! | `SiteAccept` | each site -> each site | a site quorum has sent `Commit` |
//! | `Status` | inside each site, and between representatives | as in PBFT |
//! | `ChangeVotes` | each -> all | a vote changes; then again, less and less often |
//! | `ViewChange` | each -> the new primary | on leaving a view, and every turn timeout |
//! | `NewView` | primary -> its site -> each site | a global quorum has left |
//!
//! A replica passes on to its site whatever it gets first from another site. So a slot costs
//! S² - 1 messages between S sites, and two hops.
//!
//! # Safety
//!
//! 1. A proposal leaves the leading site only after a site quorum has prepared it. So a view has at
//!    most one per slot. Only the leading site judges the batch (rule `site-proposal`).
//! 2. A replica votes to commit only in its current view, with the batch and its prepared
//!    certificate on disk. A global quorum of such votes, for one view and one digest, decides a
//!    slot (rule `global-decision`).
//! 3. A new view needs the view-change messages of a global quorum, even if the same site goes on
//!    leading (rule `global-new-view`).
//!
//! Two global quorums share a site, and a correct replica in it. The rest of the argument is
//! PBFT's. It fails if any one site has f + 1 faulty replicas.
//!
//! | file | holds |
//! |---|---|
//! | `voting` | [`StewardVoting`], which connects the other parts |
//! | `phases` | how a slot is decided |
//! | `views` | when replicas leave a view |
//! | `batches` | what a new primary must fetch before it starts its view |
//! | `turns` | who represents a site |
//! | `announcer` | when `ChangeVotes` are sent |
//!
//! # Timers
//!
//! `quorate init` computes the view timeout from `--wan-rtt`, and replicas derive the others from
//! it. So representatives are replaced before the primary, and the primary before its site.
//!
//! | timer | on expiry, a replica | value |
//! |---|---|---|
//! | turn (T1) | that lacks a site's message votes for the next turn | 3 round trips, or 500 ms |
//! | view (T2) | of the leading site votes for the next view | 2f + 2 turn timeouts |
//! | site (T3) | of another site votes for the next site | 2 view timeouts |
//!
//! # Deviations from the paper
//!
//! - A site signs with a quorum of Ed25519 signatures, not a threshold signature. So every replica
//!   knows all keys. All sites have the same size.
//! - Requests go straight to the primary, and need not be signed.
//! - The leading site also sends an accept. In the paper, its proposal counts as one.
//! - Every view change needs a global quorum, because other sites can decide a proposal before any
//!   correct member of the leading site has persisted its certificate.
//! - Representatives belong to a pair of sites, and change without a view change.
//! - Timeouts come from a configured round trip. T3 is twice T2, not f + 3 times.
//! - Only reads with `after` are answered inside one site.

mod announcer;
mod batches;
mod phases;
#[cfg(test)]
mod tests;
mod turns;
mod views;
mod voting;

pub use voting::StewardVoting;

use crate::{
    adversary::Equivocates,
    ordering::{OrderingConfig, OrderingState, SlotEngine, three_phase},
    wire::{Command, Message},
};
use quorate_crypto::VoteSigner;
use quorate_types::{Committee, ReplicaId, SiteId, View};
use std::time::Duration;

/// One replica's Steward engine, which orders commands of type `C`.
pub type Steward<C> = SlotEngine<C, StewardVoting>;

type State<C> = OrderingState<C, StewardVoting>;

impl<C: Command> Steward<C> {
    /// An engine that waits for [`Input::Start`](crate::Input::Start).
    #[must_use]
    pub fn new(config: OrderingConfig, key: VoteSigner) -> Self {
        let voting = StewardVoting::new(&config);
        Self::with_voting(config, key, voting)
    }
}

impl<C: Command> Equivocates for Steward<C> {
    fn contradiction(&self, message: &Message<C>) -> Option<Message<C>> {
        three_phase::contradiction(&self.state().config, &self.state().key, message)
    }
}

/// How many turn timeouts make a view timeout. At most 2f turns in a row have a faulty
/// representative, so representatives are replaced before the primary is.
#[must_use]
pub fn turns_per_view(committee: Committee) -> u32 {
    u32::try_from(committee.site().one_correct().saturating_mul(2)).unwrap_or(u32::MAX)
}

/// How long a replica waits for another site before it votes for the next representatives.
#[must_use]
pub fn turn_timeout(config: &OrderingConfig) -> Duration {
    config.view_timeout.checked_div(turns_per_view(config.committee)).unwrap_or_default()
}

fn leading_site(committee: Committee, view: View) -> SiteId {
    committee.site_of(committee.primary(view))
}

/// Returns the highest value that `count` of the values reach.
fn reached_by<T: Copy + Default + Ord>(count: usize, values: impl Iterator<Item = T>) -> T {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.into_iter().nth_back(count.saturating_sub(1)).unwrap_or_default()
}

fn is_remote(config: &OrderingConfig, peer: ReplicaId) -> bool {
    config.committee.are_apart(config.me, peer)
}
