//! Chooses the peer that a state transfer asks next.
//!
//! With sites, the state should enter a site only once. So a replica asks its own site. Only after
//! that has failed does it ask other sites too, and a representative does so first.

use quorate_types::{Committee, ReplicaId};

/// After this many attempts in its own site, a replica no longer waits for its representative.
const LOCAL_ATTEMPTS: usize = 5;

#[derive(Debug)]
pub(super) struct Sources {
    me: ReplicaId,
    committee: Committee,
    is_representative: bool,
    /// The peers that were picked since the last transfer succeeded.
    attempts: usize,
    local_turn: u64,
    remote_turn: usize,
}

impl Sources {
    pub(super) fn new(me: ReplicaId, committee: Committee) -> Self {
        let is_representative = committee.member_at(committee.site_of(me), 0) == me;
        Self {
            me,
            committee,
            is_representative,
            attempts: 0,
            local_turn: me.0.into(),
            remote_turn: 0,
        }
    }

    pub(super) fn is_peer(&self, replica: ReplicaId) -> bool {
        replica != self.me
    }

    pub(super) fn set_representative(&mut self, is_representative: bool) {
        self.is_representative = is_representative;
    }

    pub(super) fn on_success(&mut self) {
        self.attempts = 0;
    }

    pub(super) fn pick(&mut self) -> ReplicaId {
        let committee = self.committee;
        let own = self.committee.home_of(self.me);
        if !committee.contains(self.me) {
            // A learner has no site yet, and the one that it replaces may be lost.
            self.remote_turn += 1;
            let count = committee.sites().len();
            let site = committee.sites().nth(self.remote_turn % count).unwrap_or(own);
            return committee.member_at(site, (self.remote_turn / count) as u64);
        }
        self.attempts += 1;
        let may_leave_site = self.is_representative || self.attempts > LOCAL_ATTEMPTS;
        let others: Vec<_> = committee.sites().filter(|site| *site != own).collect();
        if may_leave_site && self.attempts.is_multiple_of(2) && !others.is_empty() {
            // The sites alternate, because a whole site may be lost.
            self.remote_turn += 1;
            let member = self.remote_turn / others.len();
            let site = self.remote_turn % others.len();
            return committee.member_at(others[site], member as u64);
        }
        self.local_turn += 1 + u64::from(committee.member_at(own, self.local_turn + 1) == self.me);
        committee.member_at(own, self.local_turn)
    }
}
