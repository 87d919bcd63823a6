//! Leaving a view: the counter moves, and the replica reports what it certified.
//!
//! With f replicas silent the next view needs the report of every other one. So that of a correct
//! replica must be complete for as long as its counter lives, wherever it was killed.

use super::{
    history::MOVES_PER_MESSAGE_MAX,
    message::{CounterMove, HybsterViewChange, ViewSummary, move_request},
    vote::UNSIGNED,
};
use crate::{
    Effect, Stable, To,
    pbft::{Body, Command, OrderingConfig, Out, Pbft, Record, message::Prepared, slot::SlotState},
};
use quorate_crypto::counter::{Certified, Value};
use quorate_types::{Slot, View};
use std::sync::Arc;

impl<C: Command> Pbft<C> {
    /// Leaves for a higher view. The counter is moved there first, which ends this replica's part
    /// in all lower ones.
    pub(in crate::pbft) fn leave_for(&mut self, to: View, out: &mut Out<C>) {
        self.quit(to, out);
        (self.view, self.active) = (to, false);
        let Some(trusted) = self.trusted() else { return };
        trusted.opened = None;
        trusted.vetted.clear();
        trusted.leaving.push(to);
        out.push(Effect::Persist { slot: None, record: Record::Leaving(to) });
        out.push(Effect::Attest(move_request(self.config.instance, Value::begin(to))));
    }

    /// The counter moved: now this replica can prove what it certified, and report.
    pub(super) fn left(&mut self, to: View, certified: Certified, out: &mut Out<C>) {
        let (view, active) = (self.view, self.active);
        let Some(trusted) = self.trusted() else { return };
        let Certified { old: from, signature } = certified;
        if trusted.moves.last().is_none_or(|last| last.to < to) {
            trusted.moves.push(CounterMove { from, to, signature });
        }
        trusted.at = trusted.at.max(Value::begin(to));
        if active || view != to || trusted.has_reported(to) {
            return;
        }
        let mut leave = self.own_leave();
        let OrderingConfig { domain, instance, .. } = &self.config;
        leave.signature = self.key.sign(&leave.statement(domain, *instance));
        let leave = Arc::new(leave);
        out.push(Effect::Persist {
            slot: None,
            record: Record::HybsterViewChange(Arc::clone(&leave)),
        });
        let (me, rules) = (self.config.me, self.rules());
        debug_assert!(rules.is_valid(&leave), "an own report is unsound: {leave:?}");
        if let Some(trusted) = self.trusted() {
            trusted.own = Some(Arc::clone(&leave));
            trusted.leaving.clear();
            trusted.leaves.insert(me, to, (leave.is_complete(), Arc::clone(&leave)));
        }
        self.send(To::All, Body::HybsterViewChange(leave), out);
        self.collect_leaves(out);
    }

    /// A replica reports once a view. Where it has learnt since what its report lacked, it goes on
    /// to the next view.
    pub(in crate::pbft) fn report_anew(&mut self, out: &mut Out<C>) {
        let Some(trusted) = &self.trusted else { return };
        let lacked = trusted.leaves.of(self.config.me).is_some_and(|(complete, _)| !complete);
        if lacked && self.own_leave().is_complete() {
            self.leave(self.view.next(), out);
        }
    }

    /// What this replica would report now, not signed.
    fn own_leave(&self) -> HybsterViewChange {
        let mut leave = HybsterViewChange {
            view: self.view,
            stable: Slot(0),
            certificate: None,
            entries: Vec::new(),
            key: quorate_types::PublicKey([0; 32]),
            endorsement: self.config.endorsement,
            base: None,
            moves: Vec::new(),
            pending_keys: Vec::new(),
            signer: self.config.me,
            signature: UNSIGNED,
        };
        if let Some(trusted) = &self.trusted {
            leave.key = trusted.key;
            leave.base = trusted.base.clone();
            leave.moves = trusted.moves.clone();
            leave.moves.truncate(MOVES_PER_MESSAGE_MAX);
            leave.pending_keys =
                trusted.pending_keys.iter().filter(|it| it.view < self.view).copied().collect();
        }
        let least = leave.base.as_ref().map_or(Slot(0), |base| base.summary.stable);
        let first = leave.moves.first().map(|link| link.from);
        let entered = leave.base.as_ref().map(|base| base.summary.view);
        let first = first.filter(|from| Some(from.view) == entered);
        let certified = first.map_or(Slot(0), |from| from.slot);
        // As low as its votes reach without a gap: perhaps nobody holds the newest certified state.
        for stable in [self.window.stable(), self.window.known()] {
            if stable.slot < least {
                continue;
            }
            let Stable { slot, certificate } = stable.clone();
            (leave.stable, leave.certificate) = (slot, certificate);
            leave.entries = self.entries(slot, leave.base.as_deref().map(|base| &base.summary));
            let told = leave.entries.iter().filter(|it| it.header.slot <= certified).count();
            if u64::try_from(told) == Ok(certified.0.saturating_sub(slot.0)) {
                break;
            }
        }
        leave
    }

    /// What this replica voted for in the view of its base, above a slot, or what was decided
    /// there.
    fn entries(&self, above: Slot, base: Option<&ViewSummary>) -> Vec<Prepared> {
        let Some(base) = base else { return Vec::new() };
        let slots = self.slots.range(above.next()..).map(|(_, state)| &**state);
        let entry = |state: &SlotState<C>| {
            let voted = state.prepared.clone().filter(|it| it.header.view == base.view);
            let certified = voted.clone().filter(|it| it.proposal.signature != UNSIGNED);
            let decided = || {
                let (header, votes) = state.decided.as_ref()?;
                let (first, rest) = votes.split_first()?;
                let known = (base.since..=base.view).contains(&header.view);
                let (proposal, prepares) = (*first, rest.to_vec());
                known.then_some(Prepared { header: *header, proposal, prepares })
            };
            certified.or_else(decided).or(voted)
        };
        slots.filter_map(entry).collect()
    }
}
