//! One request, from its arrival until its execution.

use super::{Backlog, Sender, Source, budget::Charge, window::Hold};
use crate::{pipeline::admit::Admitted, port::Ticket};
use quorate_types::{Asked, Index, ReplicaId, Slot, Time};
use std::time::Duration;

/// A request that is not executed yet.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) admitted: Admitted,
    pub(crate) ticket: Option<Ticket>,
    /// The size of the certified log when the request's gateway took it.
    pub(crate) asked: Index,
    /// When this replica began to expect it to be ordered.
    pub(crate) since: Time,
    /// How often this replica has forwarded it again, first after half the timeout.
    pub(crate) escalations: u32,
    /// Whether it is ordered, and waits only for the service instances or an external orderer.
    pub(crate) ordered: bool,
    /// Whether it was ordered as older than it is, and so was skipped.
    pub(super) was_backdated: bool,
    /// The request does not time out until the instances have executed this slot.
    pub(crate) excused: Option<Slot>,
    /// How many views began while it waited.
    pub(crate) views: u32,
    /// The replica that forwarded it, unless it came through this one's gateway.
    pub(crate) peer: Option<ReplicaId>,
    /// Its position in the order of arrival, and the time.
    pub(crate) arrival: u64,
    pub(crate) arrived_at: Time,
    /// Those who sent it later, each with that position.
    later_senders: Vec<(Sender, u64)>,
    /// The number of arrivals when this replica passed it on for a peer.
    pub(crate) relayed_after: u64,
    /// How long it has waited for the current proposer while the instances were idle.
    pub(crate) unexcused: Duration,
    /// The number of committed slots at `since`.
    pub(crate) slots: u64,
    /// Whether it was last seen behind an older request of each of its senders, without a timer.
    pub(crate) is_behind: bool,
    /// Whether this replica has yet to propose it.
    pub(super) is_queued: bool,
    /// What it has taken from the proposer's budget.
    pub(super) proposed: Option<Charge>,
    /// What it has taken from its gateway's window.
    pub(super) forwarded: Option<Charge>,
    pub(super) hold: Hold,
}

/// The time allowed for sending these bytes: 125 ms per whole MiB, for at most 64 MiB. It doubles
/// with each of the first three views that did not order them. Otherwise a slow cluster would
/// change views forever.
pub(crate) fn transfer_time(bytes: usize, views: u32) -> Duration {
    let mebibytes = u32::try_from(bytes >> 20).unwrap_or(u32::MAX).min(64);
    Duration::from_millis(125 << views.min(3)) * mebibytes
}

impl Waiting {
    pub(super) fn new(
        admitted: Admitted,
        source: Source,
        asked: Index,
        (arrival, now): (u64, Time),
        slots: u64,
    ) -> Self {
        let (ticket, peer) = source.parts();
        Self {
            admitted,
            ticket,
            asked,
            since: now,
            escalations: 0,
            ordered: false,
            was_backdated: false,
            excused: None,
            views: 0,
            peer,
            arrival,
            arrived_at: now,
            later_senders: Vec::new(),
            relayed_after: 0,
            unexcused: Duration::ZERO,
            slots,
            is_behind: false,
            is_queued: false,
            proposed: None,
            forwarded: None,
            hold: Hold::Exempt,
        }
    }

    /// Whether the proposer has got it, and has yet to order it.
    pub(crate) fn is_owed(&self) -> bool {
        !self.ordered && !self.hold.is_held()
    }

    /// Everyone who sent it, with the position at which it arrived from there. Otherwise a peer
    /// could send it first, and hide it behind its own queue.
    pub(crate) fn senders(&self) -> impl Iterator<Item = (Sender, u64)> {
        let later = self.later_senders.iter().copied();
        [(self.peer, self.arrival)].into_iter().chain(later)
    }

    /// Whether a client has sent it to this replica's gateway.
    pub(crate) fn is_own(&self) -> bool {
        self.senders().any(|(sender, _)| sender.is_none())
    }

    /// Returns whether the sender is new.
    pub(super) fn add_sender(&mut self, new: Sender, arrival: u64) -> bool {
        let is_new = self.senders().all(|(sender, _)| sender != new);
        if is_new {
            self.later_senders.push((new, arrival));
        }
        is_new
    }

    /// The request as it is forwarded and ordered.
    pub(crate) fn asked(&self) -> Asked {
        Asked { request: self.admitted.request().clone(), since: self.asked }
    }

    /// Whether the backlog explains why the request is not ordered. Only the backlog at the moment
    /// when it became `late` counts. Otherwise a primary could delay it forever with other slots.
    pub(crate) fn is_excused(&mut self, backlog: Option<Backlog>, late: bool) -> bool {
        let Some(Backlog { first, last, .. }) = backlog else { return false };
        self.excused = self.excused.or(late.then_some(last));
        self.excused.is_some_and(|through| first <= through)
    }
}
