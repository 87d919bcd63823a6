//! The configuration of one protocol instance on one replica.

use quorate_crypto::Domain;
use quorate_types::{Committee, ReplicaId};
use std::time::Duration;

/// The configuration of a [`SlotEngine`](super::SlotEngine).
#[derive(Clone, Debug)]
pub struct OrderingConfig {
    /// This replica.
    pub me: ReplicaId,
    /// The replicas that take part.
    pub committee: Committee,
    /// The chain.
    pub domain: Domain,
    /// The number of this protocol instance on the chain. Every vote signs it.
    pub instance: u32,
    /// How many slots above the stable one may be open. All replicas use the same value.
    pub window: u64,
    /// How long a proposal may stay uncommitted before this replica suspects the primary. Each
    /// failed view doubles it.
    pub view_timeout: Duration,
    /// The interval between two `Status` messages while a slot is open.
    pub status_busy: Duration,
    /// The interval between two `Status` messages otherwise.
    pub status_idle: Duration,
}

impl OrderingConfig {
    /// The defaults: instance 0, a window of 64 slots, a view timeout of 1 s, and a `Status` every
    /// 200 ms or 1 s.
    #[must_use]
    pub fn new(me: ReplicaId, committee: Committee, domain: Domain) -> Self {
        Self {
            me,
            committee,
            domain,
            instance: 0,
            window: 64,
            view_timeout: Duration::from_secs(1),
            status_busy: Duration::from_millis(200),
            status_idle: Duration::from_secs(1),
        }
    }

    /// The configuration of a lane, whose first primary is its owner.
    pub(super) fn for_lane(&self, instance: u32, owner: ReplicaId) -> Self {
        Self { instance, committee: self.committee.led_first_by(owner), ..self.clone() }
    }

    /// The shortest time before a message is sent again: the first copy may still be in transit.
    pub(super) fn resend_after(&self) -> Duration {
        self.status_busy.checked_div(2).unwrap_or_default()
    }

    /// The time after which a message that a peer lacks counts as lost. Every replica retransmits
    /// in every lane, so in a large cluster early retransmissions would crowd out the work.
    pub(crate) fn loss_after(&self) -> Duration {
        let lanes = if self.instance == 0 { 0 } else { self.committee.n() };
        self.resend_after().saturating_mul(u32::try_from(lanes / 4).unwrap_or(u32::MAX).clamp(1, 4))
    }
}
