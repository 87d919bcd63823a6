//! Compares this replica's progress with what its peers claim.
//!
//! A claim is unproven. But if f + 1 peers claim a stable slot, a correct one has reached it.

use crate::message::Progress;
use quorate_protocol::To;
use quorate_types::{Committee, QueueUsage, ReplicaId, Slot, Tally};
use std::collections::BTreeMap;

/// Each peer's last claim, and for how long this replica has made no progress.
pub(crate) struct PeerProgress {
    me: ReplicaId,
    committee: Committee,
    ticks: u64,
    claims: BTreeMap<ReplicaId, Progress>,
    at_last_tick: Progress,
    /// The ticks since this replica last made progress.
    stalled_ticks: u32,
    /// How many of the latest such ticks found f + 1 peers ahead.
    lagging_ticks: u32,
}

impl PeerProgress {
    pub(super) fn new(me: ReplicaId, committee: Committee) -> Self {
        let claims = BTreeMap::new();
        let at_last_tick = Progress::default();
        Self { me, committee, ticks: 0, claims, at_last_tick, stalled_ticks: 0, lagging_ticks: 0 }
    }

    /// The highest stable slot that any peer claims.
    pub(crate) fn highest_stable(&self) -> Slot {
        self.claims.values().map(|claim| claim.stable).max().unwrap_or_default()
    }

    /// By how many slots f + 1 peers are ahead. Returns `None` until enough peers have reported.
    pub(crate) fn slots_ahead_of(&self, executed: Slot) -> Option<u64> {
        let known = Tally::of(self.committee, self.claims.keys().copied().chain([self.me]));
        let has_quorum = match self.committee.contains(self.me) {
            true => known.has_site_quorum(self.committee.site_of(self.me)),
            false => known.is_quorum(),
        };
        has_quorum.then(|| self.credible_stable().0.saturating_sub(executed.0))
    }

    pub(crate) fn executed_at_last_tick(&self) -> Slot {
        self.at_last_tick.executed
    }

    /// Whether the last tick found no progress.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_ticks > 0
    }

    pub(super) fn stalled_ticks(&self) -> u32 {
        self.stalled_ticks
    }

    pub(super) fn is_lagging(&self) -> bool {
        self.lagging_ticks > 1
    }

    pub(super) fn queue_usage(&self, peers: u64) -> QueueUsage {
        QueueUsage::new("replica.peers", self.claims.len(), peers)
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.lagging_ticks <= self.stalled_ticks, "only a stalled replica lags");
    }

    /// Notes a peer's claim. Returns its previous one.
    pub(super) fn insert(&mut self, peer: ReplicaId, claim: Progress) -> Option<Progress> {
        self.claims.insert(peer, claim)
    }

    /// Returns whether this replica has made progress since the last tick.
    pub(super) fn tick(&mut self, own: Progress) -> bool {
        self.ticks += 1;
        let moved = std::mem::replace(&mut self.at_last_tick, own) != own;
        let lags = !moved && self.credible_stable() > own.stable;
        self.stalled_ticks = if moved { 0 } else { self.stalled_ticks.saturating_add(1) };
        self.lagging_ticks = if lags { self.lagging_ticks.saturating_add(1) } else { 0 };
        moved
    }

    pub(super) fn on_caught_up(&mut self) {
        self.lagging_ticks = 0;
    }

    /// Picks a peer whose stable slot is in a range. Each stalled tick picks the next one.
    pub(super) fn pick(&self, above: Slot, through: Slot) -> Option<ReplicaId> {
        let peers = self.claims.iter().filter(|(_, it)| it.stable > above && it.stable <= through);
        let (far, near): (Vec<_>, Vec<_>) =
            peers.map(|(peer, _)| *peer).partition(|it| self.committee.are_apart(self.me, *it));
        // Other sites get every second turn, because this site's claims may be false.
        let groups: Vec<_> = [far, near].into_iter().filter(|it| !it.is_empty()).collect();
        let turn = usize::try_from(self.stalled_ticks).unwrap_or(0);
        let group = groups.get(turn.checked_rem(groups.len())?)?;
        group.get(turn / groups.len() % group.len()).copied()
    }

    /// The peers that get this replica's progress at this tick. The members of a site take turns to
    /// tell the other sites, so a site that lags learns of it whoever represents it.
    pub(super) fn audience(&self) -> To {
        let committee = self.committee;
        let size = self.committee.site().n() as u64;
        if !committee.contains(self.me) {
            return To::All;
        }
        let turn = self.ticks + u64::from(self.me.0);
        if !committee.has_sites() || !turn.is_multiple_of(size) {
            return To::site_of(self.me, committee);
        }
        let is_told = |it: &ReplicaId| match committee.are_apart(self.me, *it) {
            true => {
                *it == committee
                    .member_at(committee.site_of(*it), turn / size + u64::from(self.me.0))
            }
            false => *it != self.me,
        };
        To::Group(committee.replicas().filter(is_told).collect())
    }

    /// The highest stable slot that f + 1 peers claim.
    fn credible_stable(&self) -> Slot {
        let of_site = |site| {
            let claims = self.committee.members_of(site).filter_map(|it| self.claims.get(&it));
            let mut slots: Vec<Slot> = claims.map(|claim| claim.stable).collect();
            slots.sort_unstable_by(|a, b| b.cmp(a));
            slots.get(self.committee.site().f()).copied()
        };
        self.committee.sites().filter_map(of_site).max().unwrap_or_default()
    }
}
