//! From records to state: what the counter certified must stand in this replica's reports.

use super::message::move_request;
use crate::{
    Effect,
    pbft::{
        Command, Out, Pbft, Record,
        message::{Header, PrePrepare},
        slot::{Judgement, Proposal},
    },
};
use quorate_crypto::counter::Value;
use quorate_types::View;

impl<C: Command> Pbft<C> {
    /// Takes a record about views.
    pub(in crate::pbft) fn recall(&mut self, record: Record<C>) {
        let instance = self.config.instance;
        let counters = self.config.domain.counters().cloned();
        let Some(trusted) = self.trusted.as_deref_mut() else { return };
        match record {
            Record::Established(it) => {
                let summary = &it.summary;
                if let Some(counters) = counters {
                    let views = (summary.since, summary.view);
                    counters.set(instance, views, &summary.keys.clone().into());
                }
                let known = trusted.base.as_ref().map(|base| base.summary.view);
                if known < Some(summary.view) {
                    trusted.base = Some(it);
                }
            }
            Record::Acked(view, digest, pending_keys)
                if trusted.acked.is_none_or(|(known, _)| known < view) =>
            {
                (trusted.acked, trusted.pending_keys) = (Some((view, digest)), pending_keys);
            }
            Record::AckedV1(view, digest, _) => {
                self.recall(Record::Acked(view, digest, Vec::new()))
            }
            // The counter gives the certificates out again, and the report is made anew.
            Record::HybsterViewChangeV1(leave) => {
                trusted.leaving.extend(leave.1.iter().map(|link| link.to))
            }
            Record::Leaving(to) => trusted.leaving.push(to),
            Record::HybsterViewChange(leave) => {
                trusted.moves = leave.moves.clone();
                trusted.own = Some(leave);
            }
            _ => {}
        }
    }

    /// The view that the records lead to.
    pub(in crate::pbft) fn restore_trusted_view(&mut self) {
        let me = self.config.me;
        let Some(trusted) = self.trusted.as_deref_mut() else { return };
        let entered = trusted.base.as_ref().map_or(View(0), |base| base.summary.view);
        if trusted.own.as_ref().is_some_and(|own| own.view <= entered) {
            (trusted.own, trusted.moves) = (None, Vec::new());
        }
        let reported = trusted.own.as_ref().map_or(entered, |own| own.view);
        trusted.moves.retain(|link| link.to > entered);
        trusted.leaving.retain(|to| *to > reported);
        trusted.leaving.sort_unstable();
        trusted.leaving.dedup();
        if trusted.own.as_ref().is_some_and(|own| own.key != trusted.key) {
            // The counter that made these moves is gone.
            (trusted.own, trusted.moves) = (None, Vec::new());
        }
        let acked = trusted.acked.map_or(View(0), |(view, _)| view);
        let last = trusted.leaving.last().copied().unwrap_or(reported);
        trusted.pending_keys.retain(|it| it.view > entered);
        self.view = last.max(acked);
        self.active = trusted.base.is_some() && self.view == entered;
        if let Some(own) = trusted.own.clone() {
            trusted.leaves.insert(me, own.view, (own.is_complete(), own));
        }
    }

    /// A proposal that this replica voted for.
    pub(in crate::pbft) fn restore_vote(&mut self, proposal: &PrePrepare<C>) {
        let header = proposal.vote.header;
        let (current, me) = (self.active && header.view == self.view, self.config.me);
        if current && proposal.vote.signer == me {
            self.assigned = self.assigned.max(header.slot);
        }
        if let Some(trusted) = self.trusted.as_deref_mut()
            && trusted.base.as_ref().is_some_and(|base| base.summary.view == header.view)
        {
            // What lies below was voted for, or passed over.
            trusted.voted = trusted.voted.max(header.slot);
        }
        let state = self.slot(header.slot);
        if state.prepared.as_ref().is_none_or(|known| known.header.view <= header.view) {
            state.prepared = Some(super::vote::prepared(&proposal.vote));
        }
        if current {
            state.prepares.count(&proposal.vote);
            if proposal.vote.signer != me {
                state.commits.count(&proposal.vote);
            }
            let judgement = Judgement::Accepted;
            state.proposal = Some(Proposal { vote: proposal.vote, judgement });
        }
    }

    /// Asks the counter again for what it may have certified, and moves on to where this replica
    /// was going. At the very first start that is the first view whose keys all replicas agree on.
    pub(in crate::pbft) fn resume_trusted(&mut self, out: &mut Out<C>) {
        let Some(trusted) = &self.trusted else { return };
        let leaving = trusted.leaving.clone();
        let reports = trusted.has_reported(self.view) || leaving.contains(&self.view);
        let base = trusted.base.as_ref().map(|base| base.summary.view);
        let voted = self.slots.values().filter_map(|state| state.prepared.as_ref());
        let voted = voted.map(|it| it.header).filter(|it| Some(it.view) == base);
        let voted: Vec<Header> = voted.collect();
        self.move_counter(out);
        if self.has_counter() {
            voted.into_iter().for_each(|header| self.certify(header, out));
        }
        for to in leaving {
            out.push(Effect::Attest(move_request(self.config.instance, Value::begin(to))));
        }
        if !self.active && !reports {
            let n = u64::try_from(self.config.committee.n()).unwrap_or(1);
            self.leave(self.view.next().max(View(n)), out);
        }
        self.ask_for_keys(out);
    }
}
