//! Votes that travel through a collector (arXiv 2109.00097, section 4.3). A slot takes three steps
//! instead of two, and 3(N-1) messages instead of N(N-1).
//!
//! ```text
//! primary -- PrePrepare --> all -- Commit --> primary -- Collected --> all
//! ```
//!
//! The primary of a view is its collector, so a collector that withholds votes risks only its own
//! view. It sends a multisignature: one statement, a bitmap of the voters, and their signatures.
//! All voters therefore sign the same statement.
//!
//! The verify stage checks votes in batches before they count. If a batch fails, it finds the
//! invalid vote by bisection and accuses the sender, so one invalid vote loses no other.
//!
//! The replicas after the primary are its deputies. When the status of the k-th deputy shows that
//! it lacks a decision, voters send it their votes, k - 1 resend intervals later than to the first
//! deputy. It then acts as the collector. So a faulty collector delays an answer, but causes
//! neither a view change nor all-to-all messages. After half the view timeout, every replica gets
//! the votes.
//!
//! Deviation from the paper: these are individual signatures, not threshold signatures. They need
//! no dealer and identify the signers, but a decision grows by 64 bytes per voter.

use super::{OrderingState, Step, Voting};
use crate::wire::{Ballot, Collected, Command, Header};
use quorate_types::ReplicaId;
use std::time::Duration;

/// Where a backup sends its vote.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum VoteRoute {
    /// To all replicas.
    All,
    /// To the primary, which sends a quorum of votes to all replicas.
    Collector,
}

/// 0 for the collector, and k for its k-th deputy.
fn rank<C: Command, V: Voting>(state: &OrderingState<C, V>, replica: ReplicaId) -> usize {
    let n = state.config.committee.n();
    let ahead = replica.position().saturating_add(n);
    ahead.saturating_sub(state.primary(state.view).position()).checked_rem(n).unwrap_or(0)
}

/// How long after voting this replica waits before it sends its vote to a peer that lacks it.
pub(crate) fn resend_delay<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    peer: ReplicaId,
) -> Duration {
    let config = &state.config;
    let turns = u32::try_from(rank(state, peer).saturating_sub(1)).unwrap_or(u32::MAX);
    let latest = config.view_timeout.checked_div(2).unwrap_or_default();
    config.loss_after().saturating_add(config.resend_after().saturating_mul(turns)).min(latest)
}

/// Whether this replica is the collector or one of its first f deputies.
pub(crate) fn collects<C: Command, V: Voting>(state: &OrderingState<C, V>) -> bool {
    let committee = state.config.committee;
    // With a quorum of two, the proposal and a backup's own vote already decide.
    state.leads() || committee.quorum() > 2 && rank(state, state.config.me) <= committee.f()
}

/// The certificate to send for a new decision, if this replica [`collects`].
pub(crate) fn certificate<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    header: Header,
    votes: &[Ballot],
) -> Option<Collected> {
    let committee = state.config.committee;

    let votes = votes.iter().take(committee.quorum()).map(|it| (it.signer, it.signature));
    collects(state).then(|| Collected { header, votes: votes.collect() })
}

pub(crate) fn wants<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    collected: &Collected,
) -> bool {
    let Collected { header, votes } = collected;
    header.slot > state.window.committed()
        && state.window.is_known(header.slot)
        && votes.signers().len() <= state.config.committee.n()
        && collected.ballots().all(|ballot| V::can_verify(&state.config, &ballot.vote(*header)))
        && state.slots.get(&header.slot).is_none_or(|slot| slot.decided.is_none())
}

/// Turns a collector's certificate into a decision.
pub(crate) fn on_collected<C: Command, V: Voting>(
    state: &mut OrderingState<C, V>,
    voting: &V,
    via: ReplicaId,
    collected: &Collected,
) -> Option<Step> {
    if !wants(state, collected) {
        return None;
    }
    let votes: Vec<Ballot> = collected.ballots().collect();
    if !V::proves_decision(&state.config, collected.header, &votes) {
        state.accuse_malformed(via);
        return None;
    }
    if votes.iter().any(|it| it.signer == state.config.me)
        && super::restart::has_forgotten(state, voting, collected.header)
    {
        state.halt_rolled_back();
        return None;
    }
    Some(Step::Decided(collected.header, votes))
}
