//! From records to state: a replica that starts again never contradicts what it said before.

use super::{
    Body, Command, Out, Pbft, Record,
    message::{NewView, Phase, PrePrepare, ViewChange},
    slot::{Judgement, Proposal},
};
use crate::{Effect, Stable, To};
use quorate_types::{
    Slot, View,
    bug::{Bug, seeded},
};

/// What the records say beside what goes into slots.
struct Found<C: Clone> {
    opening: Option<NewView>,
    report: Option<ViewChange>,
    proposals: Vec<PrePrepare<C>>,
}

impl<C: Command> Pbft<C> {
    pub(super) fn start(&mut self, records: Vec<Record<C>>, stable: Stable, out: &mut Out<C>) {
        self.started = true;
        self.window.raise_committed(stable.slot);
        self.window.learn(stable);
        self.window.settle();
        let found = self.read(records);
        if self.trusted.is_some() {
            return self.start_trusted(&found, out);
        }
        self.restore_view(&found);
        if let Some(opening) = found.opening {
            let stable = self.adopt(opening);
            self.window.learn(stable);
        }
        self.window.settle();
        if self.active {
            found.proposals.iter().for_each(|proposal| self.restore_proposal(proposal));
        } else {
            self.implied.clear();
        }
        self.slots = self.slots.split_off(&self.window.lowest_kept());
        self.resume(out);
    }

    fn start_trusted(&mut self, found: &Found<C>, out: &mut Out<C>) {
        self.restore_trusted_view();
        if let Some(base) = self.trusted.as_ref().and_then(|trusted| trusted.base.clone()) {
            let stable = self.adopt_summary(&base);
            self.window.learn(stable);
        }
        self.window.settle();
        found.proposals.iter().for_each(|proposal| self.restore_vote(proposal));
        if !self.active {
            self.implied.clear();
        }
        self.slots = self.slots.split_off(&self.window.lowest_kept());
        self.resume(out);
        self.resume_trusted(out);
    }

    fn read(&mut self, records: Vec<Record<C>>) -> Found<C> {
        let mut found = Found { opening: None, report: None, proposals: Vec::new() };
        for record in records {
            match record {
                Record::Proposal(proposal) => {
                    let header = proposal.vote.header;
                    if let Some(command) = proposal.command.clone() {
                        self.slot(header.slot).keep_payload(header.digest, command);
                    }
                    let _ = self.slot(header.slot).record_payload(header.digest);
                    found.proposals.push(proposal);
                }
                Record::Payload(payload) => {
                    let state = self.slot(payload.slot);
                    state.keep_payload(payload.digest, payload.command);
                    let _ = state.record_payload(payload.digest);
                }
                Record::Prepared(prepared) => {
                    let state = self.slot(prepared.header.slot);
                    let known = state.prepared.as_ref().map(|known| known.header.view);
                    if known.is_none_or(|known| known < prepared.header.view) {
                        state.prepared = Some(prepared);
                    }
                }
                Record::Decided(header, commits) => {
                    let state = self.slot(header.slot);
                    state.decided = Some((header, commits));
                    state.decided_is_recorded = true;
                }
                Record::Stable(certificate) => {
                    if let Some(stable) = Stable::of(certificate, self.config.instance) {
                        self.window.learn(stable);
                    }
                }
                record @ (Record::Established(_)
                | Record::AckedV1(..)
                | Record::HybsterViewChangeV1(_)
                | Record::Acked(..)
                | Record::Leaving(_)
                | Record::HybsterViewChange(_)) => self.recall(record),
                Record::ViewChange(report) => {
                    if found.report.as_ref().is_none_or(|known| known.view < report.view) {
                        found.report = Some(report);
                    }
                }
                Record::NewView(opening) => {
                    if found.opening.as_ref().is_none_or(|known| known.view < opening.view) {
                        found.opening = Some(opening);
                    }
                }
            }
        }
        found
    }

    fn restore_view(&mut self, found: &Found<C>) {
        let entered = found.opening.as_ref().map_or(View(0), |opening| opening.view);
        self.view = entered;
        if let Some(report) = found.report.as_ref().filter(|report| report.view > entered) {
            self.view = report.view;
            self.active = false;
            self.own_report = Some(report.clone());
            self.reports.insert(self.config.me, report.view, report.clone());
        }
    }

    /// The votes that this replica cast in the current view, signed again to the same bytes.
    fn restore_proposal(&mut self, proposal: &PrePrepare<C>) {
        let vote = proposal.vote;
        let header = vote.header;
        if header.view != self.view || seeded(Bug::VotesForgottenAtRestart) {
            return;
        }
        let leads = self.leads();
        if leads {
            self.assigned = self.assigned.max(header.slot);
        }
        let prepare = self.sign(Phase::Prepare, header);
        let commit = self.sign(Phase::Commit, header);
        let (me, view) = (self.config.me, self.view);
        let state = self.slot(header.slot);
        state.prepares.count(&vote);
        if !leads {
            state.prepares.count(&prepare);
        }
        state.proposal = Some(Proposal { vote, judgement: Judgement::Accepted });
        if let Some(prepared) = state.prepared.clone().filter(|_| state.is_prepared_in(view)) {
            for ballot in prepared.prepares.iter().filter(|ballot| ballot.signer != me) {
                state.prepares.count(&ballot.vote(header));
            }
            state.commits.count(&commit);
        }
    }

    /// Writes again what is needed of the slots from `below` on, and forgets everything else.
    pub(super) fn renew(&mut self, below: Slot, out: &mut Out<C>) {
        let noop = self.noop;
        for (slot, state) in self.slots.range(below..) {
            for record in state.records(*slot, &noop) {
                out.push(Effect::Persist { slot: Some(*slot), record });
            }
        }
        out.push(Effect::Forget { below });
        self.persist_slotless(out);
    }

    /// Says again what the replica around this engine must know, and asks others what is new.
    fn resume(&mut self, out: &mut Out<C>) {
        let entered = self.opening.as_ref().map_or(View(0), |opening| opening.view);
        let entered = if self.trusted.is_some() { self.view } else { entered };
        if self.active {
            let primary = self.primary(entered);
            out.push(Effect::Enter { view: entered, primary, proposer: primary });
        } else {
            out.push(Effect::Leave { to: self.view, proposer: None });
        }
        self.advance(out);
        if self.window.needs_state_transfer(self.window.committed(), self.window.known().slot) {
            out.push(Effect::Behind { stable: self.window.known().clone() });
        }
        let noop = self.noop;
        for (slot, state) in self.slots.range(self.window.committed().next()..) {
            let Some(proposal) = state.accepted(&noop) else { continue };
            out.push(Effect::Judge {
                instance: self.config.instance,
                slot: *slot,
                view: self.view,
                digest: proposal.vote.header.digest,
                proposal: proposal.command,
                fresh: !self.implied.contains_key(slot),
            });
        }
        if let Some(report) = self.own_report.clone() {
            self.send(To::All, Body::ViewChange(report), out);
        }
        self.tell_status(To::All, false, out);
        self.propose_again(out);
        let slots: Vec<Slot> = self.slots.keys().copied().collect();
        for slot in slots {
            self.want_decided_payload(slot, out);
        }
    }
}
