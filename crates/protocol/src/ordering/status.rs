//! Sends this replica's `Status`, and pulls the decisions that it lacks.

use super::{OrderingState, Timer, Voting, ballots::tally};
use crate::{
    Effect, To,
    wire::{Body, Command, Stage, Status},
};
use quorate_types::{ReplicaId, Slot};
use std::time::Duration;

/// A replica below a certified slot asks for a state transfer when it has committed nothing for
/// this many busy intervals.
const STALLED_INTERVALS: u32 = 10;
/// After this many failed state transfers a replica wants another view. If all replicas lost power,
/// none may hold the certified state, and the slots below it need another vote.
const FAILED_TRANSFERS_MAX: u32 = 8;

/// The status timer, and the pull that is in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct StatusExchange {
    /// The interval with which the timer is armed.
    armed: Option<Duration>,
    /// The peer that was asked for decisions, and this replica's last committed slot at that time.
    pull: Option<(ReplicaId, Slot)>,
}

impl StatusExchange {
    /// Arms the timer, unless it already fires soon enough.
    pub(super) fn arm<C: Command, V: Voting>(
        &mut self,
        state: &mut OrderingState<C, V>,
        has_open_slot: bool,
    ) {
        let is_busy =
            has_open_slot || !state.active || state.progress.suspects(state.now) || lags(state);
        let interval = if is_busy { state.config.status_busy } else { state.config.status_idle };
        if self.armed.is_none_or(|armed| armed > interval) {
            self.armed = Some(interval);
            state.out.push(Effect::Timer { timer: Timer::Status, after: Some(interval) });
        }
    }

    /// Sends a status, and asks for decisions or for a state transfer if this replica lags.
    pub(super) fn on_timer<C: Command, V: Voting>(&mut self, state: &mut OrderingState<C, V>) {
        state.round = state.round.wrapping_add(1);
        self.armed = None;
        self.pull = None;
        broadcast(state);
        if lags(state) {
            // Peers take turns, so one that lies about its position cannot block this replica.
            let ahead = state.peers.ahead_of(state.window.committed());
            let ahead: Vec<ReplicaId> =
                ahead.filter(|peer| misses_decisions(state, *peer)).collect();
            let turn = usize::try_from(state.round).unwrap_or(0).checked_rem(ahead.len());
            if let Some(peer) = turn.and_then(|turn| ahead.get(turn)) {
                self.pull_from(state, *peer);
            }
        }
        let known = state.window.known();
        let limit = state.config.status_busy.saturating_mul(STALLED_INTERVALS);
        if state.window.committed() < known.slot && state.progress.has_stalled_for(state.now, limit)
        {
            state.out.push(Effect::Behind { stable: known.clone() });
            state.progress.on_transfer_request(state.now);
        }
    }

    /// Pulls from a peer that is ahead, and pulls again at once while its answers bring progress.
    pub(super) fn catch_up<C: Command, V: Voting>(
        &mut self,
        state: &mut OrderingState<C, V>,
        from: ReplicaId,
        status: &Status,
    ) {
        let committed = state.window.committed();
        if status.committed <= committed {
            return;
        }
        let should_pull = match self.pull {
            None if state.config.committee.are_apart(state.config.me, from) => {
                misses_decisions(state, from)
            }
            None => misses_decisions(state, from) || committed < state.window.known().slot,
            Some((peer, before)) => peer == from && !status.pull && committed > before,
        };
        if should_pull {
            self.pull_from(state, from);
        }
    }

    fn pull_from<C: Command, V: Voting>(
        &mut self,
        state: &mut OrderingState<C, V>,
        peer: ReplicaId,
    ) {
        self.pull = Some((peer, state.window.committed()));
        state.send(To::One(peer), Body::Status(current(state, true)));
    }
}

/// This replica's status. With `pull` it asks the receiver for missing decisions.
pub(crate) fn current<C: Command, V: Voting>(state: &OrderingState<C, V>, pull: bool) -> Status {
    let committed = state.window.committed();
    let far = Slot(committed.0.saturating_add(state.window.size().saturating_mul(2)));
    let mut stages = Vec::new();
    for (number, slot) in state.slots.range(committed.next()..=far) {
        let at = usize::try_from(number.0.saturating_sub(committed.next().0)).unwrap_or(0);
        stages.resize(at, Stage::Nothing);
        stages.push(slot.stage(state.view));
    }
    Status {
        view: state.view,
        active: state.active,
        suspects: state.progress.suspects(state.now) || state.progress.wants_skip,
        pull,
        round: state.round,
        stable: state.window.known().slot,
        committed,
        stages,
    }
}

/// Sends this replica's status to the recipients that the voting names.
pub(super) fn broadcast<C: Command, V: Voting>(state: &mut OrderingState<C, V>) {
    state.send(V::broadcast(&state.config), Body::Status(current(state, false)));
}

/// Whether state transfers keep failing, and no correct replica is known to hold the state.
pub(super) fn is_state_lost<C: Command, V: Voting>(state: &OrderingState<C, V>) -> bool {
    let holders = state.peers.holding(state.window.known().slot);
    state.progress.failed_transfers() > FAILED_TRANSFERS_MAX
        && !V::includes_correct(&tally(state.config.committee, holders))
}

fn lags<C: Command, V: Voting>(state: &OrderingState<C, V>) -> bool {
    let committed = state.window.committed();
    committed < state.window.known().slot || committed < state.peers.highest_committed()
}

/// Whether the votes that peers have decided on should have arrived by now. A lane is idle between
/// two batches, so there the time counts from the proposal. It does so for another site too.
fn misses_decisions<C: Command, V: Voting>(state: &OrderingState<C, V>, peer: ReplicaId) -> bool {
    let after = V::loss_after(&state.config, peer);
    let is_remote = state.config.committee.are_apart(state.config.me, peer);
    let is_active_lane = state.config.instance != 0 && state.active;
    let waited = if is_active_lane || is_remote { state.progress.waited(state.now) } else { None };
    state.progress.has_stalled_for(state.now, after) && waited.is_none_or(|it| it >= after)
}
