//! Notices that a correct replica has other files than this one, and finds the state of a quorum.

use super::{Fetcher, PackedState, StoredStates};
use quorate_types::{Committee, Index, ReplicaId, Tally};

/// At least f + 1 peers announce another state than this replica for one entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Dissent {
    /// The entry before which the states were kept.
    pub next: Index,
    /// The peers.
    pub peers: Vec<ReplicaId>,
}

/// Returns the newest dissent, unless a later state is vouched for without any.
pub(super) fn find(
    known: Option<Dissent>,
    own: &[PackedState],
    up: &[ReplicaId],
    announced: &Fetcher,
    committee: Committee,
) -> Option<Dissent> {
    let mut found = known;
    let enough = committee.one_correct();
    for state in own {
        if found.as_ref().is_some_and(|found| found.next >= state.next) {
            continue;
        }
        let peers: Vec<_> = announced.dissenters(state).collect();
        // A peer that has not reached the entry may still differ.
        let others =
            up.iter().filter(|peer| committee.contains(**peer) && !announced.holds(**peer, state));
        if peers.len() >= enough {
            found = Some(Dissent { next: state.next, peers });
        } else if announced.holders(state) + 1 >= enough && others.count() < enough {
            found = None;
        }
    }
    found
}

/// Returns the state of a quorum of other members that contradicts this replica's, unless a later
/// one of its own is vouched for. A fetch may outlast several checkpoints, so the state that was
/// `chosen` before stays while it can be fetched.
pub(super) fn overruling(
    chosen: Option<PackedState>,
    own: &StoredStates,
    announced: &Fetcher,
    committee: Committee,
) -> Option<PackedState> {
    let is_vouched = |state: &&PackedState| announced.holders(state) + 1 >= committee.one_correct();
    let vouched = own.all.iter().filter(is_vouched).chain(&own.vouched);
    let lowest = vouched.map(|state| state.next.next()).fold(own.pruned_below, Index::max);
    let overrules = |other: &PackedState, state: &PackedState| {
        let holders = announced.dissenters(state).filter(|peer| announced.holds(*peer, other));
        other.next == state.next && Tally::of(committee, holders).is_quorum()
    };
    let newest = || {
        let found = announced
            .vouched(lowest)
            .filter(|other| own.all.iter().any(|state| overrules(other, state)));
        found.max()
    };
    announced.vouched(lowest).find(|state| Some(*state) == chosen).or_else(newest)
}
