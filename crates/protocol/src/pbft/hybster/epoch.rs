//! Whose counter may have been replaced.
//!
//! A replica that acknowledged new keys may never hear whether all did. Then a Byzantine one may
//! vote with one counter, and prove with another that it did not. So whoever acknowledges keeps
//! what each replica signed about its key, and shows that in its reports. Nobody can cast doubt on
//! a replica whose counter lives: that one never names another key.

use crate::{
    pbft::{Command, Pbft},
    wire::KeyAnnouncement,
};
use quorate_types::ReplicaId;

/// Kept of each replica. Whichever key a base has, one of its two newest differs from it.
pub const ANNOUNCEMENTS_EACH: usize = 2;

impl KeyAnnouncement {
    /// Adds it to those of earlier views.
    pub(super) fn keep_in(self, kept: &mut Vec<Self>) {
        let own = kept.extract_if(.., |it| it.signer == self.signer);
        let before = own.filter(|it| it.key != self.key).max_by_key(|it| it.view);
        kept.extend(before.into_iter().chain([self]));
    }
}

impl<C: Command> Pbft<C> {
    /// The replicas that cannot vote until all replicas have agreed to their counters' new keys, as
    /// far as this replica knows.
    #[must_use]
    pub fn restarted_counters(&self) -> Vec<ReplicaId> {
        let Some(trusted) = &self.trusted else { return Vec::new() };
        let Some(base) = &trusted.base else { return Vec::new() };
        let is_restarted = |replica: &ReplicaId| {
            let announced = match *replica == self.config.me {
                true => Some(trusted.key),
                false => trusted.leaves.of(*replica).map(|(_, leave)| leave.key),
            };
            let agreed = base.summary.key(*replica);
            agreed.is_none() || announced.is_some_and(|key| Some(key) != agreed)
        };
        self.config.committee.replicas().filter(is_restarted).collect()
    }
}
