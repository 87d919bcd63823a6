//! Where the reports of a quorum may be too few: 2f + 1 replicas with trusted counters.
//!
//! Two of three report different answers. The third report would tell which is right, but it may
//! never come. So replicas wait for it a while, and then order the no-agreement error. A backup
//! votes for that only when it has waited in vain itself: a primary that leaves out a report to
//! spoil an answer loses its view.

use crate::{
    outcomes::outcome,
    port::{Effect, Timer},
    replica::{Effects, Replica},
};
use quorate_protocol::Protocol;
use quorate_types::{Batch, Outcome, Slot, Time};
use std::time::Duration;

/// How long the primary waits. Backups vote after half of it, since they may have begun later.
const PATIENCE: Duration = Duration::from_secs(2);

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// Whether the reports that are here should not be ordered yet.
    pub(super) fn waits_for_more(
        &mut self,
        now: Time,
        so_far: &Outcome,
        out: &mut Effects<P>,
    ) -> bool {
        let committee = self.config.committee;
        let awaiting = self.instances.awaiting.as_mut();
        let Some(awaiting) = awaiting.filter(|_| !outcome::is_conclusive(so_far, committee)) else {
            return false;
        };
        let since = *awaiting.short_since.get_or_insert_with(|| {
            out.push(Effect::Timer { timer: Timer::Reports, after: Some(PATIENCE) });
            now
        });
        let may_come = committee.replicas().any(|replica| {
            !self.unreachable.contains(&replica)
                && so_far.reports.iter().all(|it| it.reporter != replica)
        });
        awaiting.waited_in_vain |= !may_come || now.since(since) >= PATIENCE / 2;
        may_come && now.since(since) < PATIENCE
    }

    /// Whether this replica votes for an outcome about this slot that is not conclusive.
    pub(super) fn waited_for(&self, about: Slot) -> bool {
        let awaiting = self.instances.awaiting.as_ref();
        about <= self.executed() || awaiting.is_some_and(|it| it.slot == about && it.waited_in_vain)
    }
}
