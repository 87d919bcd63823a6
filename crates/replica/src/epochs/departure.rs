//! When a member whose keys were removed may leave (rule `stay-until-replaced`).
//!
//! It may be the only correct holder of the epoch proof, or of the end state. A member that only
//! rotates its keys does not wait: it serves both in the next epoch.
//!
//! # Rule `stay-until-replaced`
//!
//! A removed member keeps serving the proof and the state until f + 1 members of both epochs hold
//! that state in a later epoch, or the next epoch has ended too. Here f is the smaller of both
//! epochs'.
//!
//! A change must keep that many in every old quorum. With sites, they must be of one site, and a
//! minority of sites may leave as a whole. With counters, up to f members may leave. A member that
//! only rotates its keys enters the next epoch at once, and serves the policy chain under its
//! former TLS key.

use super::{approval::required_members, committee_of, staying};
use quorate_proof::{Policy, PolicyChain};
use quorate_types::{
    Epoch, FaultModel, ReplicaId, Slot,
    bug::{Bug, seeded},
};
use std::collections::BTreeMap;

/// The stable slots that peers have shown from a later epoch, by their ids in the ended one.
pub type PeersAhead = BTreeMap<ReplicaId, Slot>;

/// Whether every quorum of the current members includes a correct one that stays. A minority of
/// sites may go as a whole.
#[must_use]
pub fn enough_stay(current: &Policy, next: &Policy) -> bool {
    let Some(committee) = committee_of(current) else { return false };
    let staying = staying(current, next);
    if committee.model() == FaultModel::Hybrid {
        // No replacement could meet the condition. `restore --keep-votes` repairs a stall.
        let required = required_members(next);
        if current.origin_text() != next.origin_text() {
            return staying.len() + committee.quorum() > committee.n();
        }
        return staying.values().filter(|it| required.contains(it)).count() + committee.f()
            >= committee.n();
    }
    let removed = |site| committee.members_of(site).filter(|it| !staying.contains_key(it)).count();
    let site = committee.site();
    let weakened: Vec<_> = committee
        .sites()
        .map(removed)
        .filter(|it| it + one_correct(current, next) > site.quorum())
        .collect();
    weakened.len() < committee.site_majority() && weakened.iter().all(|it| *it == site.n())
        || seeded(Bug::TooFewStay)
}

/// Whether a replica may leave an epoch whose end the chain proves.
#[must_use]
pub fn may_leave(me: ReplicaId, epoch: Epoch, chain: &PolicyChain, ahead: &PeersAhead) -> bool {
    let Some(((current, next), end)) =
        chain.at(epoch).zip(chain.at(epoch.next())).zip(chain.end_of(epoch))
    else {
        return false;
    };
    let staying = staying(current, next);
    let is_removed = me.position() < current.witnesses().len() && !staying.contains_key(&me);
    // A member that is behind may not know the keys of new ones.
    let counts = |(peer, stable): &(&ReplicaId, &Slot)| {
        (staying.contains_key(peer) || seeded(Bug::RetiresOnNewMembers))
            && **stable >= end.certificate.slot()
    };
    let mut by_site = BTreeMap::<_, usize>::new();
    for (peer, _) in ahead.iter().filter(counts) {
        *by_site.entry(committee_of(current).map(|it| it.home_of(*peer))).or_default() += 1;
    }
    !is_removed
        || chain.epoch() > epoch.next()
        || by_site.values().any(|it| *it >= one_correct(current, next))
        || seeded(Bug::RetiresAtOnce)
}

/// How many members of both epochs, in one site, include a correct one.
fn one_correct(current: &Policy, next: &Policy) -> usize {
    [current, next]
        .into_iter()
        .filter_map(committee_of)
        .map(|it| it.site().one_correct())
        .min()
        .unwrap_or(1)
}
