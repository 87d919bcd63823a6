//! Checks the invariants that hold for every [`Voting`].

use super::{OrderingState, SlotState, Voting, bounds};
use crate::wire::Command;
use quorate_types::Slot;

/// Checks the window, the view, and the slot that is committed next.
pub(super) fn check<C: Command, V: Voting>(state: &OrderingState<C, V>, voting: &V) {
    let window = &state.window;
    assert!(window.stable().slot <= window.known().slot, "the stable slot is not certified");
    assert!(state.active || state.implied.is_empty(), "a view that was left implies proposals");
    let slots_max = usize::try_from(window.size().saturating_mul(bounds::SLOTS_WINDOWS));
    let fits = |count| slots_max.ok().is_none_or(|max| count <= max);
    let counted = || state.slots.len().saturating_sub(bounds::payload_slots(state).count());
    assert!(fits(state.slots.len()) || fits(counted()), "too many slots");
    voting.check_invariants(state);
    let next = window.committed().next();
    if let Some(slot) = state.slots.get(&next) {
        assert!(!slot.is_complete(&state.noop), "slot {next} is decided but not committed");
        check_slot(state, voting, next, slot);
    }
}

/// Checks one slot.
pub(super) fn check_slot<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    voting: &V,
    number: Slot,
    slot: &SlotState<C, V::Votes>,
) {
    if let Some(proposal) = &slot.proposal {
        let header = &proposal.vote.header;
        let is_current = header.slot == number && state.is_current(header.view);
        assert!(is_current, "slot {number} holds a proposal for another slot or view");
        let is_from_primary = proposal.vote.signer == state.primary(header.view);
        assert!(is_from_primary, "slot {number} holds a backup's proposal");
        let has_command = header.digest == state.noop || slot.payload(&header.digest).is_some();
        assert!(has_command, "slot {number} holds a proposal without its command");
        let is_implied = state.implied.get(&number).is_none_or(|it| *it == header.digest);
        assert!(is_implied, "the proposal for slot {number} contradicts the view's start");
        assert!(number <= state.assigned || !state.leads(), "slot {number} can be assigned twice");
    }
    if let Some(prepared) = &slot.prepared {
        let is_in_range = prepared.header.slot == number && prepared.header.view <= state.view;
        assert!(is_in_range, "slot {number} holds a vote for another slot or a later view");
    }
    match &slot.decided {
        Some((header, _)) => {
            assert!(header.slot == number, "slot {number} has another slot's decision")
        }
        None => assert!(!slot.decided_is_recorded, "slot {number} lost its recorded decision"),
    }
    voting.check_slot(state, number, slot);
}
