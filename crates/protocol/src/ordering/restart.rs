//! Reads and rewrites records, so that a restarted replica never contradicts its earlier messages.

use super::{
    OrderingState, Voting,
    slot::{Judgement, Proposal},
};
use crate::{
    Effect, Stable,
    wire::{Command, Header, PrePrepare, Record, Vote},
};
use quorate_types::Slot;

/// Restores payloads, certificates and decisions, and returns what the voting must interpret: the
/// proposals that this replica voted for, and the voting's own records, each oldest first.
pub(super) fn read<C: Command, V: Voting>(
    state: &mut OrderingState<C, V>,
    records: Vec<Record<C>>,
) -> (Vec<Vote>, Vec<Record<C>>) {
    let mut proposals = Vec::new();
    let mut others = Vec::new();
    for record in records {
        match record {
            Record::Proposal(PrePrepare { vote, command }) => {
                let slot = state.slot(vote.header.slot);
                if let Some(command) = command {
                    slot.keep_payload(vote.header.digest, command);
                }
                let _ = slot.record_payload(vote.header.digest);
                // This keeps the slot's later payloads from evicting the proposal's.
                slot.proposal = Some(Proposal { vote, judgement: Judgement::Accepted });
                proposals.push(vote);
            }
            Record::Payload(payload) => {
                let slot = state.slot(payload.slot);
                slot.keep_payload(payload.digest, payload.command);
                let _ = slot.record_payload(payload.digest);
            }
            Record::Prepared(prepared) => {
                let slot = state.slot(prepared.header.slot);
                if slot.prepared.as_ref().is_none_or(|it| it.header.view < prepared.header.view) {
                    slot.prepared = Some(prepared);
                }
            }
            Record::Decided(header, commits) => {
                let slot = state.slot(header.slot);
                slot.decided = Some((header, commits));
                slot.decided_is_recorded = true;
            }
            Record::Stable(certificate) => {
                if let Some(stable) = Stable::of(certificate, state.config.instance) {
                    state.window.learn(stable);
                }
            }
            other => others.push(other),
        }
    }
    // The voting restores the proposals that belong to the current view.
    state.slots.values_mut().for_each(|slot| slot.proposal = None);
    (proposals, others)
}

/// Asks the replica to judge again each uncommitted proposal that it had accepted.
pub(super) fn judge_again<C: Command, V: Voting>(state: &mut OrderingState<C, V>) {
    let instance = state.config.instance;
    let view = state.view;
    for (&slot, known) in state.slots.range(state.window.committed().next()..) {
        let Some(PrePrepare { vote, command }) = known.accepted(&state.noop) else { continue };
        let digest = vote.header.digest;
        let fresh = !state.implied.contains_key(&slot);
        state.out.push(Effect::Judge { instance, slot, view, digest, proposal: command, fresh });
    }
}

/// Writes the records of the slots from `below` on again, and forgets all others.
pub(super) fn renew<C: Command, V: Voting>(
    state: &mut OrderingState<C, V>,
    voting: &V,
    below: Slot,
) {
    for (number, slot) in state.slots.range(below..) {
        let voted = slot.accepted(&state.noop).filter(|it| V::has_voted(slot, it.vote.header.view));
        for record in slot.records(*number, voted) {
            state.out.push(Effect::Persist { slot: Some(*number), record });
        }
    }
    forget(state, voting, below);
}

/// Forgets the records below the window, which also syncs the log.
pub(super) fn forget_if_due<C: Command, V: Voting>(state: &mut OrderingState<C, V>, voting: &V) {
    if let Some(below) = state.window.forget() {
        // The certificate goes first: it shows the first slot whose records are complete.
        state.persist_stable();
        forget(state, voting, below);
    }
}

/// Forgets the records below a slot. That includes those without a slot, so it writes them again.
fn forget<C: Command, V: Voting>(state: &mut OrderingState<C, V>, voting: &V, below: Slot) {
    state.out.push(Effect::Forget { below });
    state.persist_stable();
    voting.records().into_iter().for_each(|record| state.persist(record));
}

/// Whether the records would hold an own commit vote with this header, but do not. Such a vote
/// then proves a rollback.
pub(crate) fn has_forgotten<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    voting: &V,
    header: Header,
) -> bool {
    let voted = state.slots.get(&header.slot).and_then(|slot| slot.prepared.as_ref());
    // The engine forgets votes at or below the stable slot on purpose.
    header.slot > state.window.stable().slot
        && voting.has_records_of(state, header.view)
        && voted.is_none_or(|prepared| prepared.header.view < header.view)
}
