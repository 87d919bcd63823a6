//! From reports to an established view.

use super::{
    Trusted,
    history::{HistoryRules, OpenedView},
    message::{Ack, Established, HybsterNewView, HybsterViewChange, move_request},
    vote::UNSIGNED,
};
use crate::{
    Effect, Stable, To,
    pbft::{
        Body, Command, OrderingConfig, Out, Pbft, Record,
        message::{Ballot, Payload},
    },
};
use quorate_crypto::counter::Value;
use quorate_types::{ReplicaId, Tally, View};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

impl<C: Command> Pbft<C> {
    pub(super) fn rules(&self) -> HistoryRules {
        let OrderingConfig { instance, committee, window, .. } = self.config;
        HistoryRules { instance, committee, window, noop: self.noop }
    }

    pub(super) fn trusted(&mut self) -> Option<&mut Trusted> {
        self.trusted.as_deref_mut()
    }

    pub(in crate::pbft) fn wants_leave(&self, leave: &HybsterViewChange) -> bool {
        let Some(trusted) = &self.trusted else { return false };
        self.is_ahead(leave.view)
            && trusted.leaves.is_new(leave.signer, leave.view)
            && self.rules().is_valid(leave)
    }

    pub(in crate::pbft) fn on_leave(&mut self, leave: Arc<HybsterViewChange>, out: &mut Out<C>) {
        let rules = self.rules();
        if !rules.is_valid(&leave) {
            return self.malformed(leave.signer, out);
        }
        let (view, signer) = (leave.view, leave.signer);
        let entry = (leave.is_complete(), leave);
        if !self.is_ahead(view)
            || !self.trusted().is_some_and(|it| it.leaves.insert(signer, view, entry))
        {
            return;
        }
        if let Some(to) = self.trusted.as_ref().and_then(|it| it.leaves.join(self.view)) {
            self.leave(to, out);
        }
        self.collect_leaves(out);
    }

    /// Whether enough replicas are on their way that the next view is awaited.
    pub(in crate::pbft) fn awaits_opening(&self) -> bool {
        let Some(trusted) = &self.trusted else { return false };
        let mut complete = Tally::new(self.config.committee);
        let mut count = 0_usize;
        for (replica, (is_complete, _)) in trusted.leaves.from(self.view) {
            count = count.saturating_add(1);
            if *is_complete {
                complete.add(replica);
            }
        }
        // Who followed an opening without a report of its own waits for it to be established.
        trusted.opened.is_some() || complete.is_quorum() || count == self.config.committee.n()
    }

    /// Opens the view, when this replica is its primary and the reports prove enough.
    ///
    /// Complete reports of a quorum do. But where a counter was started again, its replica can vote
    /// only once all replicas have reported: then they are waited for, a while, and not twice in a
    /// row, since a Byzantine replica may ask for it and not go through with it.
    pub(in crate::pbft) fn collect_leaves(&mut self, out: &mut Out<C>) {
        let Some(trusted) = &self.trusted else { return };
        if self.active || self.primary(self.view) != self.config.me || trusted.opened.is_some() {
            return;
        }
        let (rules, view, n) = (self.rules(), self.view, self.config.committee.n());
        let exact = trusted.leaves.exactly(view).map(|(_, leave)| Arc::clone(leave));
        let leaves: Vec<Arc<HybsterViewChange>> = exact.collect();
        let tried = trusted.tried_all;
        let stable = leaves.iter().map(|leave| leave.stable).max().unwrap_or_default();
        let whole: Vec<_> =
            leaves.iter().filter(|it| self.lacking(it, stable).is_empty()).cloned().collect();
        let missing = leaves.iter().flat_map(|it| self.lacking(it, stable)).collect();
        let complete = rules.complete_among(&whole);
        let mut tally = Tally::new(self.config.committee);
        tally.extend(complete.iter().map(|leave| leave.signer));
        // A report that only lacks payloads is not waited for: its maker may keep them.
        let renews = leaves.len() > rules.complete_among(&leaves).len();
        let quorum = tally.is_quorum();
        self.want(missing, out);
        let waited = self.waiting_since.map_or(Duration::ZERO, |since| self.now.since(since));
        let chosen = if whole.len() == n && !(tried && quorum) {
            whole
        } else if quorum
            && (!renews || tried || waited.saturating_mul(2) >= self.view_timeout.timeout())
        {
            complete
        } else {
            return;
        };
        let signer = self.config.me;
        let mut opening =
            HybsterNewView { view, view_changes: chosen, signer, signature: UNSIGNED };
        let OrderingConfig { domain, instance, .. } = &self.config;
        opening.signature = self.key.sign(&opening.statement(domain, *instance));
        let opening = Arc::new(opening);
        self.send(To::All, Body::HybsterNewView(Arc::clone(&opening)), out);
        self.on_opening(opening, out);
    }

    pub(in crate::pbft) fn wants_hybster_new_view(&self, opening: &HybsterNewView) -> bool {
        let known = self.trusted.as_ref().and_then(|trusted| trusted.opened.as_ref());
        let is_known = known.is_some_and(|(opened, _)| opened.summary.view >= opening.view);
        self.trusted.is_some() && self.is_ahead(opening.view) && !is_known
    }

    pub(in crate::pbft) fn on_opening(&mut self, opening: Arc<HybsterNewView>, out: &mut Out<C>) {
        if !self.wants_hybster_new_view(&opening) {
            return;
        }
        let Some(opened) = self.rules().open(&opening) else {
            return self.malformed(opening.signer, out);
        };
        if opening.view > self.view {
            let me = self.config.me;
            if opening.view_changes.iter().any(|leave| leave.signer == me)
                && self.has_log_of(opening.view)
            {
                return self.forgot(out);
            }
            self.quit(opening.view, out);
            (self.view, self.active) = (opening.view, false);
        }
        if let Some(trusted) = self.trusted() {
            trusted.tried_all |= opened.summary.all;
            trusted.opened = Some((opened, opening));
        }
        self.acknowledge(out);
    }

    /// Acknowledges the opening, once all that it proposes again lies on this replica's disk: so
    /// one correct replica, at least, holds it.
    pub(in crate::pbft) fn acknowledge(&mut self, out: &mut Out<C>) {
        let Some(trusted) = &self.trusted else { return };
        let Some((OpenedView { summary, .. }, opening)) = trusted.opened.clone() else { return };
        let (view, digest) = (summary.view, summary.digest());
        let told = trusted.acks.get(&self.config.me).is_some_and(|ack| ack.view >= view);
        // One a view; after a restart it is said again.
        let other = trusted.acked.is_some_and(|acked| acked.0 >= view && acked != (view, digest));
        if told || other {
            return self.establish(out);
        }
        let lacking =
            opening.view_changes.iter().flat_map(|leave| self.lacking(leave, summary.stable));
        let missing: BTreeSet<_> =
            lacking.filter(|(slot, digest)| summary.implied_at(*slot) == Some(*digest)).collect();
        if !missing.is_empty() {
            return self.want(missing, out);
        }
        for (slot, digest) in summary.slots() {
            let state = self.slots.get_mut(&slot);
            if let Some(command) = state.and_then(|state| state.record_payload(digest)) {
                let record = Record::Payload(Payload { slot, command, digest });
                out.push(Effect::Persist { slot: Some(slot), record });
            }
        }
        let me = self.config.me;
        let ack =
            Ack::sign((&self.config.domain, self.config.instance), (view, digest), me, &self.key);
        if let Some(trusted) = self.trusted() {
            if summary.all {
                opening
                    .view_changes
                    .iter()
                    .for_each(|it| it.announcement().keep_in(&mut trusted.pending_keys));
            }
            trusted.acked = Some((view, digest));
            trusted.acks.insert(me, ack);
            let record = Record::Acked(view, digest, trusted.pending_keys.clone());
            out.push(Effect::Persist { slot: None, record });
        }
        self.send(To::All, Body::Ack(ack), out);
        self.establish(out);
    }

    pub(in crate::pbft) fn wants_ack(&self, ack: &Ack) -> bool {
        let Some(trusted) = &self.trusted else { return false };
        let known = trusted.acks.get(&ack.signer);
        self.is_ahead(ack.view) && known.is_none_or(|known| known.view < ack.view)
    }

    pub(in crate::pbft) fn on_ack(&mut self, ack: Ack, out: &mut Out<C>) {
        if self.wants_ack(&ack) {
            self.trusted().map(|trusted| trusted.acks.insert(ack.signer, ack));
            self.establish(out);
        }
    }

    /// Enters the view when enough replicas acknowledged the same opening.
    fn establish(&mut self, out: &mut Out<C>) {
        let rules = self.rules();
        let Some(trusted) = &self.trusted else { return };
        let Some((OpenedView { summary, certificate }, _)) = &trusted.opened else { return };
        let named = (summary.view, summary.digest());
        let same = trusted.acks.values().filter(|ack| (ack.view, ack.digest) == named);
        let ballot = |ack: &Ack| Ballot { signer: ack.signer, signature: ack.signature };
        let acks = same.map(ballot).collect();
        let (summary, certificate) = (summary.clone(), certificate.clone());
        let established = Established { summary, certificate, acks };
        if rules.is_established(&established) {
            self.enter(Arc::new(established), out);
        }
    }

    pub(in crate::pbft) fn on_established(&mut self, it: Arc<Established>, out: &mut Out<C>) {
        if !self.wants_established(&it) || !self.rules().is_established(&it) {
            return;
        }
        if self.is_ahead(it.summary.view) {
            return self.enter(it, out);
        }
        // Who waits outside can follow what is decided there.
        let (since, view) = (it.summary.since, it.summary.view);
        if let Some(counters) = self.config.domain.counters() {
            counters.set(self.config.instance, (since, view), &it.summary.keys.clone().into());
        }
        self.rest_on(it, out);
    }

    /// A view was established while this replica was on its way past it: the next report can start
    /// from there, where the last one may have proved nothing.
    fn rest_on(&mut self, it: Arc<Established>, out: &mut Out<C>) {
        let (me, active) = (self.config.me, self.active);
        let Some(trusted) = self.trusted() else { return };
        let known = trusted.base.as_ref().map(|base| base.summary.view);
        let proves = trusted.leaves.of(me).is_some_and(|(complete, _)| *complete);
        let is_of_use = !active && !proves && known < Some(it.summary.view);
        if !is_of_use || it.summary.key(me) != Some(trusted.key) {
            return;
        }
        trusted.pending_keys.retain(|doubt| doubt.view > it.summary.view);
        trusted.moves.retain(|link| link.to > it.summary.view);
        trusted.base = Some(Arc::clone(&it));
        let stable = Stable { slot: it.summary.stable, certificate: it.certificate.clone() };
        out.push(Effect::Persist { slot: None, record: Record::Established(it) });
        self.raise_stable(stable, out);
        self.report_anew(out);
    }

    pub(in crate::pbft) fn wants_established(&self, it: &Established) -> bool {
        let (instance, view) = (self.config.instance, it.summary.view);
        let Some(counters) = self.config.domain.counters() else { return false };
        let mut replicas = self.config.committee.replicas();
        let known = replicas.any(|replica| counters.key(instance, view, replica).is_some());
        let base = self.trusted.as_ref().and_then(|trusted| trusted.base.as_ref());
        let is_new = !self.active && base.is_none_or(|base| base.summary.view < view);
        self.trusted.is_some() && (self.is_ahead(view) || !known || is_new)
    }

    /// Enters an established view.
    fn enter(&mut self, established: Arc<Established>, out: &mut Out<C>) {
        let view = established.summary.view;
        if view > self.view {
            self.quit(view, out);
        }
        (self.view, self.active) = (view, true);
        (self.waiting_since, self.progress_is_armed, self.stuck) = (None, false, 0);
        if let Some(trusted) = self.trusted() {
            trusted.begin(Arc::clone(&established));
        }
        let record = Record::Established(Arc::clone(&established));
        out.push(Effect::Persist { slot: None, record });
        self.move_counter(out);
        let primary = self.primary(view);
        out.push(Effect::Enter { view, primary, proposer: primary });
        let stable = self.adopt_summary(&established);
        self.raise_stable(stable, out);
        self.propose_again(out);
        for (signer, body) in self.early.take(view) {
            let message = self.message(body);
            self.on_message(signer, message, out);
        }
        self.ask_for_keys(out);
    }

    /// The counter begins in the view, too, whether or not this replica left for it or votes there:
    /// its next report starts from there.
    pub(super) fn move_counter(&mut self, out: &mut Out<C>) {
        let (instance, may) = (self.config.instance, self.has_counter());
        let Some(trusted) = self.trusted().filter(|_| may) else { return };
        let Some(begin) = trusted.base.as_ref().map(|it| Value::begin(it.summary.view)) else {
            return;
        };
        if trusted.at < begin {
            trusted.at = begin;
            out.push(Effect::Attest(move_request(instance, begin)));
        }
    }

    /// Who cannot vote in the view wants another, in which its counter is known.
    pub(super) fn ask_for_keys(&mut self, out: &mut Out<C>) {
        if self.active && !self.has_counter() {
            self.leave(self.view.next(), out);
        }
    }

    /// Takes over what an established view implies; where it begins as a stable slot.
    pub(in crate::pbft) fn adopt_summary(&mut self, established: &Established) -> Stable {
        let Established { summary, certificate, .. } = established;
        let (instance, since, view) = (self.config.instance, summary.since, summary.view);
        if let Some(counters) = self.config.domain.counters() {
            counters.set(instance, (since, view), &summary.keys.clone().into());
        }
        self.implied = summary.slots().collect();
        let last = self.implied.last_key_value().map_or(summary.stable, |(slot, _)| *slot);
        self.assigned = last.max(self.window.known().slot);
        self.window.open_above(summary.stable);
        Stable { slot: summary.stable, certificate: certificate.clone() }
    }

    /// What brings a peer from its view into this replica's, or on the way there.
    pub(in crate::pbft) fn help_into_view(&self, peer: ReplicaId, from: View) -> Vec<Body<C>> {
        let Some(trusted) = &self.trusted else { return Vec::new() };
        let report = trusted.leaves.of(peer).filter(|(_, leave)| leave.view == from);
        let known = report.and_then(|(_, leave)| Some(leave.base.as_ref()?.summary.view));
        let base = trusted.base.clone().filter(|base| Some(base.summary.view) > known);
        let base = base.map(Body::Established);
        let own = trusted.own.clone().map(Body::HybsterViewChange);
        let opening = trusted.opened.as_ref().map(|(_, opening)| Arc::clone(opening));
        let opening = opening.filter(|it| it.signer == self.config.me).map(Body::HybsterNewView);
        let ack = trusted.acks.get(&self.config.me).filter(|ack| ack.view == self.view);
        base.into_iter().chain(own).chain(opening).chain(ack.copied().map(Body::Ack)).collect()
    }
}
