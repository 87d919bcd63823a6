//! Whose counter may have been replaced.
//!
//! A replica that acknowledged new keys may never hear whether all did. Then a Byzantine one may
//! vote with one counter, and prove with another that it did not. So whoever acknowledges keeps
//! what each replica signed about its key, and shows that in its reports. Nobody can cast doubt on
//! a replica whose counter lives: that one never names another key.

use crate::pbft::{Command, Pbft};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claim, Domain};
use quorate_types::{Digest, PublicKey, ReplicaId, Signature, View};

/// Kept of each replica. Whichever key a base has, one of its two newest differs from it.
pub const ANNOUNCEMENTS_EACH: usize = 2;

/// "For this view my counter has this key": what is signed of a report.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Announcement {
    /// The view.
    pub view: View,
    /// The key.
    pub key: PublicKey,
    /// Of the rest of the report.
    pub digest: Digest,
    /// Whose counter it is.
    pub signer: ReplicaId,
    /// With its vote key.
    pub signature: Signature,
}

impl Announcement {
    /// What its maker signs.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        domain.statement("quorate-hybster-leave/2", &(instance, self.view, self.key, self.digest))
    }

    /// What it claims.
    #[must_use]
    pub fn claim(&self, domain: &Domain, instance: u32) -> Claim {
        let bytes = self.statement(domain, instance);
        Claim::Vote { signer: self.signer, bytes, signature: self.signature }
    }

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
