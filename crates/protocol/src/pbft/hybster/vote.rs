//! The normal case: the primary's proposal is its vote, and one more vote of a quorum decides.

use super::message::{move_request, vote_request};
pub(in crate::pbft) use crate::wire::UNSIGNED;
use crate::{
    Effect, To,
    pbft::{
        Body, Command, Out, Pbft, Record,
        message::{Ballot, Header, Phase, Prepared, Vote},
    },
};
use quorate_crypto::counter::{Certified, CounterError, Operation, Request, Value};
use quorate_types::{Signature, Slot};

impl<C: Command> Pbft<C> {
    /// Whether votes of this replica count in the present view.
    pub(in crate::pbft) fn has_counter(&self) -> bool {
        self.trusted.as_ref().is_none_or(|trusted| {
            let key = trusted.base.as_ref().and_then(|base| base.summary.key(self.config.me));
            key == Some(trusted.key)
        })
    }

    /// Votes for accepted proposals, slot by slot: a report must hold one for every slot up to
    /// where the counter stands.
    pub(in crate::pbft) fn vote_in_order(&mut self, out: &mut Out<C>) {
        while let Some(slot) = self.next_to_vote_for(out) {
            self.cast(slot, out);
        }
    }

    fn next_to_vote_for(&mut self, out: &mut Out<C>) -> Option<Slot> {
        if !self.active || !self.has_counter() {
            return None;
        }
        let (noop, low) = (self.noop, self.window.low());
        let trusted = self.trusted.as_deref_mut()?;
        let base = trusted.base.as_ref()?;
        loop {
            let slot = trusted.voted.max(low).next();
            if !self.window.is_open(slot) {
                return None;
            }
            let state = self.slots.get_mut(&slot)?;
            if state.accepted(&noop).is_some() {
                return Some(slot);
            }
            // In a report, a decision stands for the proposal that this replica never got.
            let views = base.summary.since..=base.summary.view;
            let decided = state.decided.as_ref().filter(|_| state.proposal.is_none());
            let (header, votes) = decided.filter(|(header, _)| views.contains(&header.view))?;
            if !std::mem::replace(&mut state.decided_is_recorded, true) {
                let record = Record::Decided(*header, votes.clone());
                out.push(Effect::Persist { slot: Some(slot), record });
            }
            trusted.voted = slot;
        }
    }

    /// The first barrier: the payload, and that this replica is about to vote for it. The counter
    /// is asked after that: who dies in between asks again for the same.
    fn cast(&mut self, slot: Slot, out: &mut Out<C>) {
        let noop = self.noop;
        let state = self.slot(slot);
        let Some(proposal) = state.accepted(&noop) else { return };
        let header = proposal.vote.header;
        let _ = state.record_payload(header.digest);
        state.prepared = Some(prepared(&proposal.vote));
        let skips = self.trusted.as_ref().is_some_and(|trusted| trusted.at.slot.next() != slot);
        if skips && let Some(record) = self.known_record() {
            // In a report, this certificate stands for the slots that the counter passes over.
            out.push(Effect::Persist { slot: None, record });
        }
        out.push(Effect::Persist { slot: Some(slot), record: Record::Proposal(proposal) });
        self.certify(header, out);
    }

    /// Asks the counter for the vote with this header.
    pub(super) fn certify(&mut self, header: Header, out: &mut Out<C>) {
        let instance = self.config.instance;
        let Some(trusted) = self.trusted.as_deref_mut() else { return };
        let value = Value { view: header.view, slot: header.slot };
        let before = Value { slot: Slot(header.slot.0.saturating_sub(1)), ..value };
        if trusted.at != before {
            // Slots that were certified without this replica are passed over.
            out.push(Effect::Attest(move_request(instance, before)));
        }
        trusted.at = value;
        trusted.voted = trusted.voted.max(header.slot);
        out.push(Effect::Attest(vote_request(instance, header)));
    }

    pub(in crate::pbft) fn on_attested(
        &mut self,
        request: &Request,
        answer: Result<Certified, CounterError>,
        out: &mut Out<C>,
    ) {
        let Some(trusted) = &self.trusted else { return };
        let entered = trusted.base.as_ref().map(|base| base.summary.view);
        let passes =
            request.operation == Operation::Continuing && Some(request.new.view) <= entered;
        match answer {
            // Only to get to where the next vote follows; after a restart it is there already.
            _ if passes => {}
            Ok(certified) if request.operation == Operation::Continuing => {
                self.left(request.new.view, certified, out);
            }
            Ok(certified) => self.voted(request.new, certified.signature, out),
            // It certified what the log does not know of, because the disk was lost. What that was,
            // this replica cannot tell; it votes again in a view that others establish.
            Err(CounterError::Refused { at }) => {
                self.leave(at.view.max(request.new.view).next(), out);
            }
            Err(CounterError::Gone(_)) => {}
        }
    }

    /// The counter certified a vote, which leaves now.
    fn voted(&mut self, at: Value, signature: Signature, out: &mut Out<C>) {
        let (me, now, noop) = (self.config.me, self.now, self.noop);
        let (leads, current) = (self.leads(), self.is_current(at.view));
        let Some(state) = self.slots.get_mut(&at.slot) else { return };
        let Some(prepared) = state.prepared.as_mut().filter(|it| it.header.view == at.view) else {
            return;
        };
        let header = prepared.header;
        if prepared.proposal.signer == me {
            prepared.proposal.signature = signature;
        }
        if !current {
            return;
        }
        let vote = Vote { header, signer: me, signature };
        if let Some(proposal) = state.proposal.as_mut().filter(|_| leads) {
            proposal.vote.signature = signature;
        }
        state.sent_at = now;
        state.commits.count(&vote);
        let (to, body) = match state.preprepare(&noop).filter(|_| leads) {
            Some(proposal) => (To::All, Body::PrePrepare(proposal)),
            None if self.config.linear => (To::One(self.primary(at.view)), Body::Commit(vote)),
            None => (To::All, Body::Commit(vote)),
        };
        self.send(to, body, out);
        self.try_decide(at.slot, out);
    }

    /// Whether a vote of this signer in the view can be checked.
    pub(in crate::pbft) fn knows_counter(&self, vote: &Vote) -> bool {
        let (instance, view) = (self.config.instance, vote.header.view);
        let counters = self.config.domain.counters();
        counters.is_none_or(|counters| counters.key(instance, view, vote.signer).is_some())
    }
}

/// The proposal, as a report holds it.
pub(super) fn prepared(vote: &Vote) -> Prepared {
    let proposal = Ballot { signer: vote.signer, signature: vote.signature };
    Prepared { header: vote.header, proposal, prepares: Vec::new() }
}

/// Whether votes of this phase exist where counters certify them.
pub(in crate::pbft) fn is_vote(phase: Phase) -> bool {
    phase != Phase::Prepare
}
