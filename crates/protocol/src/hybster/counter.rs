//! Tracks this replica's trusted counter, and asks it for votes and moves
//! (rule `one-vote-per-counter-value`).
//!
//! # Rule `one-vote-per-counter-value`
//!
//! In Hybster, a trusted counter certifies each vote at its view and slot, and never moves back. So
//! no replica can cast two votes there.

use super::State;
use crate::{
    Effect,
    wire::{
        Command, CounterMove, Header, PrePrepare, Prepared, ViewSummary, Vote, move_request,
        vote_request,
    },
};
use quorate_crypto::counter::{CounterCertificate, CounterValue};
use quorate_types::{PublicKey, Signature, Slot, View};

/// Identifies this replica's trusted counter.
#[derive(Clone, Copy, Debug)]
pub struct TrustedCounter {
    /// The counter's key.
    pub key: PublicKey,
    /// The signature of the counter's identity over that key, if the counter has an identity.
    pub endorsement: Option<Signature>,
}

/// What this replica has asked of its counter.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnCounter {
    /// The value of the last request.
    value: CounterValue,
    /// The last slot of the view that has a requested vote, or that needs none.
    voted: Slot,
    /// The counter's certified moves since the base view.
    pub(super) moves: Vec<CounterMove>,
    /// The views that the counter was asked to move to since the last view-change message.
    pub(super) pending_moves: Vec<View>,
}

impl OwnCounter {
    pub(super) fn voted(&self) -> Slot {
        self.voted
    }

    /// The highest view that the counter was asked to reach.
    pub(super) fn highest_view(&self) -> View {
        self.pending_moves.last().map_or(self.value.view, |to| self.value.view.max(*to))
    }

    /// Forgets the votes and moves from before a view that this replica enters.
    pub(super) fn enter_view(&mut self) {
        self.voted = Slot(0);
        self.moves.clear();
        self.pending_moves.clear();
    }

    /// Moves the counter to the beginning of an entered view, unless it is already there. The next
    /// view-change message starts from that value, even if this replica never votes in the view.
    pub(super) fn begin<C: Command>(&mut self, state: &mut State<C>, view: View) {
        let begin = CounterValue::start_of(view);
        if self.value < begin {
            self.value = begin;
            state.out.push(Effect::Attest(move_request(state.config.instance, begin)));
        }
    }

    /// Stores the certificate of a move to a higher view.
    pub(super) fn on_moved(&mut self, to: View, certificate: CounterCertificate) {
        let CounterCertificate { old, signature } = certificate;
        if self.moves.last().is_none_or(|last| last.to < to) {
            self.moves.push(CounterMove { from: old, to, signature });
        }
        self.value = self.value.max(CounterValue::start_of(to));
    }

    /// Notes that this slot and all below it need no further vote.
    pub(super) fn skip_through(&mut self, slot: Slot) {
        self.voted = self.voted.max(slot);
    }

    /// Votes for the accepted proposals in slot order, and stops at the first gap. A view-change
    /// message must hold an entry for every slot up to the counter's value.
    pub(super) fn vote_in_order<C: Command>(&mut self, state: &mut State<C>, base: &ViewSummary) {
        loop {
            let number = self.voted.max(state.window().low()).next();
            let slot = if state.window().is_open(number) { state.slots.get(&number) } else { None };
            let Some(slot) = slot else { return };
            if let Some(proposal) = slot.accepted(&state.noop) {
                self.vote(state, proposal);
                continue;
            }
            // In a view-change message, a decision replaces a proposal that never arrived.
            let decided = if slot.proposal.is_none() { slot.decided.as_ref() } else { None };
            if !decided.is_some_and(|(header, _)| (base.since..=base.view).contains(&header.view)) {
                return;
            }
            state.persist_decision(number);
            self.voted = number;
        }
    }

    /// Persists the proposal, which is the slot's first barrier, and then asks for the vote.
    fn vote<C: Command>(&mut self, state: &mut State<C>, proposal: PrePrepare<C>) {
        let header = proposal.vote.header;
        state.slot(header.slot).prepared = Some(entry_for(&proposal.vote));
        if self.value.slot.next() != header.slot {
            // In a view-change message, this certificate covers the slots that the counter skips.
            state.persist_stable();
        }
        state.persist_proposal(proposal);
        self.request_vote(state, header);
    }

    /// Asks the counter to certify the vote with this header.
    pub(super) fn request_vote<C: Command>(&mut self, state: &mut State<C>, header: Header) {
        let instance = state.config.instance;
        let value = CounterValue { view: header.view, slot: header.slot };
        let before = CounterValue { slot: Slot(header.slot.0.saturating_sub(1)), ..value };
        if self.value != before {
            // The counter skips the slots that were decided without this replica.
            state.out.push(Effect::Attest(move_request(instance, before)));
        }
        self.value = value;
        self.skip_through(header.slot);
        state.out.push(Effect::Attest(vote_request(instance, header)));
    }
}

/// A proposal as an entry of a view-change message.
pub(super) fn entry_for(proposal: &Vote) -> Prepared {
    Prepared { header: proposal.header, proposal: proposal.ballot(), prepares: Vec::new() }
}
