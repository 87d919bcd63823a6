//! Notices that a correct replica has other files than this one.

use super::{Fetcher, PackedState};
use quorate_types::{Committee, Index, ReplicaId};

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
    let (mut found, enough) = (known, committee.one_correct());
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
