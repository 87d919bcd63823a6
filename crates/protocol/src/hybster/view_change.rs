//! Leaves a view and establishes the next one.
//!
//! If f replicas are silent, the next view needs the view-change message of every other replica. So
//! a correct replica's message must be complete as long as its counter lives, wherever it crashed.

use super::{
    State,
    counter::{OwnCounter, TrustedCounter},
    history::{CheckedNewView, HistoryRules, MOVES_PER_MESSAGE_MAX},
    vetting::Vetting,
};
use crate::{
    Effect, Stable, To, Verdict,
    ordering::{OrderingConfig, Step, ViewChanges, ViewStart, ballots::tally},
    wire::{
        Ack, Ballot, Body, Command, Established, Header, HybsterNewView, HybsterViewChange,
        KeyAnnouncement, Prepared, Record, UNSIGNED, ViewSummary, move_request,
    },
};
use quorate_crypto::counter::{CounterCertificate, CounterValue};
use quorate_types::{Committee, Digest, QueueUsage, ReplicaId, Slot, View};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// How far a replica goes after one timeout, to reach another that is ahead.
const VIEWS_PER_TIMEOUT_MAX: u64 = 4;

/// The bound on stored counter moves. The view timeout doubles, so a replica never leaves this many
/// views in a row.
const MOVES_MAX: u64 = 1 << 20;

/// A replica's view-change message.
#[derive(Clone, Debug)]
pub(super) struct Received {
    message: Arc<HybsterViewChange>,
    is_complete: bool,
}

/// The last established view, and the progress towards the next one.
#[derive(Clone, Debug)]
pub(super) struct Views {
    pub(super) trusted: TrustedCounter,
    pub(super) counter: OwnCounter,
    pub(super) vetting: Vetting,
    /// The last established view that this replica entered or adopted.
    base: Option<Arc<Established>>,
    /// The keys that this replica acknowledged without learning whether all others did.
    pending_keys: Vec<KeyAnnouncement>,
    /// This replica's last view-change message since the base. Its record holds the moves.
    own: Option<Arc<HybsterViewChange>>,
    pub(super) view_changes: ViewChanges<Received>,
    /// The new-view message of the awaited view, until that view is established.
    checked_new_view: Option<(CheckedNewView, Arc<HybsterNewView>)>,
    /// The view and summary that this replica acknowledged last.
    acked: Option<(View, Digest)>,
    acks: BTreeMap<ReplicaId, Ack>,
    /// Whether a new-view message has offered new keys since the base.
    tried_new_keys: bool,
    /// The last view for which this replica forwarded the view-change messages of others.
    forwarded: View,
}

impl Views {
    pub(super) fn new(committee: Committee, trusted: TrustedCounter) -> Self {
        Self {
            trusted,
            counter: OwnCounter::default(),
            vetting: Vetting::default(),
            base: None,
            pending_keys: Vec::new(),
            own: None,
            view_changes: ViewChanges::new(committee),
            checked_new_view: None,
            acked: None,
            acks: BTreeMap::new(),
            tried_new_keys: false,
            forwarded: View(0),
        }
    }

    pub(super) fn base_view(&self) -> Option<View> {
        self.base.as_ref().map(|base| base.summary.view)
    }

    /// Whether the base lists this replica's counter, so that its votes count.
    pub(super) fn may_vote(&self, me: ReplicaId) -> bool {
        self.base.as_ref().and_then(|base| base.summary.key(me)) == Some(self.trusted.key)
    }

    /// Votes for the accepted proposals that are next, if this replica may vote now.
    pub(super) fn vote_in_order<C: Command>(&mut self, state: &mut State<C>) {
        if state.is_active()
            && self.may_vote(state.config.me)
            && let Some(base) = &self.base
        {
            self.counter.vote_in_order(state, &base.summary);
        }
    }

    /// Whether the records must hold all of this replica's votes in `view`. A replica that lost its
    /// disk starts without them: in a later view of instance 0, and in any view of a lane.
    pub(super) fn has_records_of<C: Command>(&self, state: &State<C>, view: View) -> bool {
        state.config.instance == 0 && view >= self.acked.map_or(state.view(), |(acked, _)| acked)
    }

    pub(super) fn restarted_counters(&self, config: &OrderingConfig) -> Vec<ReplicaId> {
        let Some(base) = &self.base else { return Vec::new() };
        let is_restarted = |replica: &ReplicaId| {
            let announced = match *replica == config.me {
                true => Some(self.trusted.key),
                false => self.view_changes.of(*replica).map(|it| it.message.key),
            };
            let agreed = base.summary.key(*replica);
            agreed.is_none() || announced.is_some_and(|key| Some(key) != agreed)
        };
        config.committee.replicas().filter(is_restarted).collect()
    }

    pub(super) fn queue_usage(&self, committee: Committee) -> Vec<QueueUsage> {
        let n = u64::try_from(committee.n()).unwrap_or(u64::MAX);
        vec![
            QueueUsage::new("engine.view-changes", self.view_changes.len(), n),
            QueueUsage::new("engine.acks", self.acks.len(), n),
            QueueUsage::new("engine.counter-moves", self.counter.moves.len(), MOVES_MAX),
        ]
    }

    pub(super) fn check_invariants<C: Command>(&self, state: &State<C>) {
        let view = state.view();
        if state.is_active() {
            assert!(self.base_view() == Some(view), "the current view is not established");
            assert!(self.may_vote(state.config.me), "the current view does not list the counter");
            assert!(self.own.is_none(), "the replica is in a view that it has left");
        }
        assert!(self.base_view() <= Some(view), "the base is above the replica's view");
        assert!(self.counter.highest_view() <= view, "the counter is above the replica's view");
        assert!(self.acked.is_none_or(|it| it.0 <= view), "a later view was acknowledged");
        let checked = self.checked_new_view.as_ref().map(|(it, _)| it.summary.view);
        let is_awaited = checked.is_none_or(|it| it == view && !state.is_active());
        assert!(is_awaited, "the new-view message is not for the awaited view");
    }

    // Leaving a view.

    /// Leaves for a higher view. The counter moves there first, which ends this replica's part in
    /// all lower views. The view-change message follows in [`Self::on_moved`].
    pub(super) fn leave<C: Command>(&mut self, state: &mut State<C>, to: View) {
        if to <= state.view() {
            return;
        }
        state.leave_view(to);
        self.checked_new_view = None;
        self.vetting.forget_verdicts();
        self.counter.pending_moves.push(to);
        state.persist(Record::Leaving(to));
        let request = move_request(state.config.instance, CounterValue::start_of(to));
        state.out.push(Effect::Attest(request));
    }

    /// Leaves a view that does not list this replica's counter, to get the new key accepted.
    pub(super) fn leave_if_unlisted<C: Command>(&mut self, state: &mut State<C>) {
        if state.is_active() && !self.may_vote(state.config.me) {
            self.leave(state, state.view().next());
        }
    }

    /// Leaves for the next view if this replica has learned what its view-change message lacked. A
    /// replica sends only one such message per view.
    pub(super) fn leave_if_now_complete<C: Command>(&mut self, state: &mut State<C>) {
        let lacked = self.view_changes.of(state.config.me).is_some_and(|own| !own.is_complete);
        if lacked && self.unsigned_view_change(state).is_complete() {
            self.leave(state, state.view().next());
        }
    }

    /// Leaves a view whose primary has not started it in time. If a view needs all replicas, one
    /// that is ahead blocks all views below its own. A Byzantine one can announce any view, so the
    /// step is bounded.
    pub(super) fn leave_after_timeout<C: Command>(&mut self, state: &mut State<C>) {
        let view = state.view();
        let mut to = view.next();
        let complete = self.view_changes.exactly(view).filter(|it| it.is_complete);
        if !tally(state.config.committee, complete.map(|it| it.message.signer)).is_quorum() {
            let announced = self.view_changes.from(view).map(|(_, it)| it.message.view);
            let farthest = View(view.0.saturating_add(VIEWS_PER_TIMEOUT_MAX));
            to = announced.max().unwrap_or(to).clamp(to, farthest);
        }
        self.leave(state, to);
    }

    /// Sends the view-change message, now that the counter has certified its move to `to`.
    pub(super) fn on_moved<C: Command>(
        &mut self,
        state: &mut State<C>,
        to: View,
        certified: CounterCertificate,
    ) -> Option<Step> {
        self.counter.on_moved(to, certified);
        if state.is_active() || state.view() != to || self.has_sent_view_change(to) {
            return None;
        }
        let mut message = self.unsigned_view_change(state);
        let OrderingConfig { domain, instance, .. } = &state.config;
        message.signature = state.key.sign(&message.statement(domain, *instance));
        let message = Arc::new(message);
        debug_assert!(rules(state).is_valid(&message), "invalid own view change: {message:?}");
        state.persist(Record::HybsterViewChange(Arc::clone(&message)));
        self.own = Some(Arc::clone(&message));
        self.counter.pending_moves.clear();
        self.keep(Arc::clone(&message));
        state.send(To::All, Body::HybsterViewChange(message));
        self.try_new_view(state)
    }

    fn has_sent_view_change(&self, view: View) -> bool {
        self.own.as_ref().is_some_and(|own| own.view == view)
    }

    /// Stores a view-change message. Returns `false` if its signer's stored one is as new.
    fn keep(&mut self, message: Arc<HybsterViewChange>) -> bool {
        let signer = message.signer;
        let view = message.view;
        let is_complete = message.is_complete();
        self.view_changes.insert(signer, view, Received { message, is_complete })
    }

    /// The view-change message that this replica would send now.
    fn unsigned_view_change<C: Command>(&self, state: &State<C>) -> HybsterViewChange {
        let view = state.view();
        let mut message = HybsterViewChange {
            view,
            stable: Slot(0),
            certificate: None,
            entries: Vec::new(),
            key: self.trusted.key,
            endorsement: self.trusted.endorsement,
            base: self.base.clone(),
            moves: self.counter.moves.iter().take(MOVES_PER_MESSAGE_MAX).copied().collect(),
            pending_keys: self.pending_keys.iter().filter(|it| it.view < view).copied().collect(),
            signer: state.config.me,
            signature: UNSIGNED,
        };
        let base = self.base.as_deref().map(|base| &base.summary);
        let first = message.moves.first().map(|it| it.from);
        let first = first.filter(|from| Some(from.view) == self.base_view());
        let certified = first.map_or(Slot(0), |from| from.slot);
        // The message begins as low as the votes reach without a gap, because nobody may hold the
        // newest certified state.
        for stable in [state.window().stable(), state.window().known()] {
            if base.is_some_and(|base| stable.slot < base.stable) {
                continue;
            }
            let Stable { slot, certificate } = stable.clone();
            message.stable = slot;
            message.certificate = certificate;
            message.entries = base.map(|base| entries(state, slot, base)).unwrap_or_default();
            let listed = message.entries.iter().filter(|it| it.header.slot <= certified).count();
            if u64::try_from(listed) == Ok(certified.0.saturating_sub(slot.0)) {
                break;
            }
        }
        message
    }

    // Collecting view-change messages.

    pub(super) fn wants_view_change<C: Command>(
        &self,
        state: &State<C>,
        message: &HybsterViewChange,
    ) -> bool {
        state.is_ahead(message.view)
            && self.view_changes.is_new(message.signer, message.view)
            && rules(state).is_valid(message)
    }

    pub(super) fn on_view_change<C: Command>(
        &mut self,
        state: &mut State<C>,
        message: Arc<HybsterViewChange>,
    ) -> Option<Step> {
        if !rules(state).is_valid(&message) {
            state.accuse_malformed(message.signer);
            return None;
        }
        if !state.is_ahead(message.view) || !self.keep(message) {
            return None;
        }
        if let Some(to) = self.view_changes.join(state.view()) {
            self.leave(state, to);
        }
        self.try_new_view(state)
    }

    pub(super) fn awaits_new_view(&self, committee: Committee, view: View) -> bool {
        let complete = self.view_changes.from(view).filter(|(_, it)| it.is_complete);
        // A replica may have followed a new-view message without any view-change message.
        self.checked_new_view.is_some()
            || tally(committee, complete.map(|(signer, _)| signer)).is_quorum()
            || self.view_changes.from(view).count() == committee.n()
    }

    /// Forwards the complete view-change messages if no new-view message arrives. Their senders may
    /// be Byzantine and may have sent them to no other replica. The messages are large, so this
    /// happens once per view, and they go only to the next primary and to the replicas that have
    /// not left.
    pub(super) fn forward_view_changes<C: Command>(&mut self, state: &mut State<C>) {
        let view = state.view();
        let committee = state.config.committee;
        if state.is_active()
            || !state.progress.has_waited_part(state.now, 3)
            || self.checked_new_view.is_some()
            || std::mem::replace(&mut self.forwarded, view) == view
        {
            return;
        }
        let lags =
            |it: &ReplicaId| self.view_changes.is_new(*it, view) || *it == state.primary(view);
        let to = To::Group(committee.replicas().filter(lags).collect());
        let complete = self.view_changes.from(view).filter(|(_, it)| it.is_complete);
        for (_, it) in complete.take(committee.quorum()) {
            state.send(to.clone(), Body::HybsterViewChange(Arc::clone(&it.message)));
        }
    }

    /// Sends the new-view message if this replica is the next primary and can prove enough.
    ///
    /// Complete messages of a quorum are enough. But the replica of a restarted counter can vote
    /// only after all replicas have sent a message, so the primary waits a while for them. It does
    /// not wait twice in a row, because a Byzantine replica may ask for that and then stop. Its own
    /// distance does not prolong the wait, or a backup with a shorter timeout would leave first.
    pub(super) fn try_new_view<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        if !state.is_next_primary() || self.checked_new_view.is_some() {
            return None;
        }
        let rules = rules(state);
        let view = state.view();
        let committee = state.config.committee;
        let all: Vec<_> = self.view_changes.exactly(view).map(|it| it.message.clone()).collect();
        let stable = all.iter().map(|it| it.stable).max().unwrap_or_default();
        let unchecked = |it: &Arc<HybsterViewChange>| self.vetting.unchecked(state, it, stable);
        let checked: Vec<_> = all.iter().filter(|it| unchecked(it).is_empty()).cloned().collect();
        let missing = all.iter().flat_map(unchecked).collect();
        self.vetting.request(state, missing);
        let complete = rules.complete_among(&checked);
        // The primary does not wait for missing payloads, because their sender may withhold them.
        let waits_for_all = all.len() > rules.complete_among(&all).len()
            && !self.tried_new_keys
            && !state.progress.has_waited_part_of_closest(state.now, 2);
        let has_quorum = tally(committee, complete.iter().map(|it| it.signer)).is_quorum();
        let view_changes = if checked.len() == committee.n() && !(self.tried_new_keys && has_quorum)
        {
            checked
        } else if has_quorum && !waits_for_all {
            complete
        } else {
            return None;
        };
        let OrderingConfig { me, domain, instance, .. } = &state.config;
        let mut message = HybsterNewView { view, view_changes, signer: *me, signature: UNSIGNED };
        message.signature = state.key.sign(&message.statement(domain, *instance));
        let message = Arc::new(message);
        state.send(To::All, Body::HybsterNewView(Arc::clone(&message)));
        self.on_new_view(state, message)
    }

    // Acknowledging and entering a view.

    pub(super) fn wants_new_view<C: Command>(&self, state: &State<C>, view: View) -> bool {
        state.is_ahead(view)
            && self.checked_new_view.as_ref().is_none_or(|(it, _)| it.summary.view < view)
    }

    pub(super) fn on_new_view<C: Command>(
        &mut self,
        state: &mut State<C>,
        message: Arc<HybsterNewView>,
    ) -> Option<Step> {
        if !self.wants_new_view(state, message.view) {
            return None;
        }
        let Some(checked) = rules(state).check_new_view(&message) else {
            state.accuse_malformed(message.signer);
            return None;
        };
        if message.view > state.view() {
            let has_own = message.view_changes.iter().any(|it| it.signer == state.config.me);
            if has_own && self.has_records_of(state, message.view) {
                state.halt_rolled_back();
                return None;
            }
            state.leave_view(message.view);
        }
        self.tried_new_keys |= checked.summary.all;
        self.checked_new_view = Some((checked, message));
        self.acknowledge(state)
    }

    /// Continues the view change if the replica has accepted a command that it was asked to vet.
    pub(super) fn on_vetted<C: Command>(
        &mut self,
        state: &mut State<C>,
        Header { view, slot, digest }: Header,
        verdict: Verdict,
    ) -> Option<Step> {
        let is_accepted = verdict == Verdict::Accepted && view == state.view();
        if !is_accepted || !self.vetting.accept(slot, digest) {
            return None;
        }
        self.try_new_view(state).or_else(|| self.acknowledge(state))
    }

    /// Acknowledges the new-view message once all commands that it implies are on this replica's
    /// disk. So at least one correct replica holds them.
    pub(super) fn acknowledge<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        let (CheckedNewView { summary, .. }, message) = self.checked_new_view.clone()?;
        let me = state.config.me;
        let view = summary.view;
        let digest = summary.digest();
        let has_sent = self.acks.get(&me).is_some_and(|ack| ack.view >= view);
        // A replica acknowledges one summary per view. After a restart it repeats that one.
        let acked_other =
            self.acked.is_some_and(|acked| acked.0 >= view && acked != (view, digest));
        if has_sent || acked_other {
            return self.try_establish(state);
        }
        let messages = message.view_changes.iter();
        let unchecked = messages.flat_map(|it| self.vetting.unchecked(state, it, summary.stable));
        let missing: BTreeSet<_> =
            unchecked.filter(|(slot, digest)| summary.implied_at(*slot) == Some(*digest)).collect();
        if !missing.is_empty() {
            self.vetting.request(state, missing);
            return None;
        }
        for (slot, digest) in summary.slots() {
            state.persist_payload(slot, digest);
        }
        if summary.all {
            for view_change in &message.view_changes {
                view_change.announcement().insert_into(&mut self.pending_keys);
            }
        }
        let OrderingConfig { domain, instance, .. } = &state.config;
        let ack = Ack::sign(domain, *instance, view, digest, me, &state.key);
        self.acked = Some((view, digest));
        self.acks.insert(me, ack);
        state.persist(Record::Acked(view, digest, self.pending_keys.clone()));
        state.send(To::All, Body::Ack(ack));
        self.try_establish(state)
    }

    pub(super) fn wants_ack<C: Command>(&self, state: &State<C>, ack: &Ack) -> bool {
        state.is_ahead(ack.view) && self.acks.get(&ack.signer).is_none_or(|it| it.view < ack.view)
    }

    pub(super) fn on_ack<C: Command>(&mut self, state: &mut State<C>, ack: Ack) -> Option<Step> {
        if !self.wants_ack(state, &ack) {
            return None;
        }
        self.acks.insert(ack.signer, ack);
        self.try_establish(state)
    }

    /// Enters the view once enough replicas have acknowledged the same summary.
    fn try_establish<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        let CheckedNewView { summary, certificate } = self.checked_new_view.as_ref()?.0.clone();
        let expected = (summary.view, summary.digest());
        let acks = self.acks.values().filter(|ack| (ack.view, ack.digest) == expected);
        let acks = acks.map(|ack| Ballot { signer: ack.signer, signature: ack.signature });
        let established = Established { summary, certificate, acks: acks.collect() };
        let is_established = rules(state).is_established(&established);
        is_established.then(|| self.enter(state, Arc::new(established)))
    }

    pub(super) fn wants_established<C: Command>(&self, state: &State<C>, view: View) -> bool {
        let OrderingConfig { committee, domain, instance, .. } = &state.config;
        let Some(counters) = domain.counters() else { return false };
        let knows_keys = committee.replicas().any(|it| counters.key(*instance, view, it).is_some());
        let is_newer_base = !state.is_active() && self.base_view() < Some(view);
        state.is_ahead(view) || !knows_keys || is_newer_base
    }

    pub(super) fn on_established<C: Command>(
        &mut self,
        state: &mut State<C>,
        established: Arc<Established>,
    ) -> Option<Step> {
        let view = established.summary.view;
        if !self.wants_established(state, view) || !rules(state).is_established(&established) {
            return None;
        }
        if state.is_ahead(view) {
            return Some(self.enter(state, established));
        }
        // With these keys, a replica that waits in a higher view can verify that view's decisions.
        publish_keys(&state.config, &established.summary);
        self.adopt_base(state, established)
    }

    /// Takes a view that this replica skipped as its base, if its last view-change message was
    /// incomplete. The next message can start from there.
    fn adopt_base<C: Command>(
        &mut self,
        state: &mut State<C>,
        base: Arc<Established>,
    ) -> Option<Step> {
        let me = state.config.me;
        let view = base.summary.view;
        let is_complete = self.view_changes.of(me).is_some_and(|own| own.is_complete);
        let is_useful = !state.is_active() && !is_complete && self.base_view() < Some(view);
        if !is_useful || base.summary.key(me) != Some(self.trusted.key) {
            return None;
        }
        self.pending_keys.retain(|it| it.view > view);
        self.counter.moves.retain(|it| it.to > view);
        self.base = Some(Arc::clone(&base));
        let stable = start_of(&base).stable;
        state.persist(Record::Established(base));
        Some(Step::Stable(stable))
    }

    fn enter<C: Command>(&mut self, state: &mut State<C>, base: Arc<Established>) -> Step {
        let view = base.summary.view;
        if view > state.view() {
            state.leave_view(view);
        }
        self.counter.enter_view();
        self.vetting = Vetting::default();
        self.pending_keys.retain(|it| it.view > view);
        self.own = None;
        self.checked_new_view = None;
        self.tried_new_keys = false;
        self.view_changes.drop_through(view);
        self.acks.retain(|_, ack| ack.view > view);
        self.base = Some(Arc::clone(&base));
        let may_vote = self.may_vote(state.config.me);
        state.enter_view(may_vote);
        publish_keys(&state.config, &base.summary);
        let start = start_of(&base);
        state.persist(Record::Established(base));
        if may_vote {
            self.counter.begin(state, view);
        }
        Step::Enter(start)
    }

    /// The messages that bring a peer from `peer_view` to this replica's view, or towards it.
    pub(super) fn messages_for<C: Command>(
        &self,
        state: &State<C>,
        peer: ReplicaId,
        peer_view: View,
    ) -> Vec<Body<C>> {
        let me = state.config.me;
        let theirs = self.view_changes.of(peer).filter(|it| it.message.view == peer_view);
        let their_base = theirs.and_then(|it| Some(it.message.base.as_ref()?.summary.view));
        let base = if self.base_view() > their_base { self.base.clone() } else { None };
        let new_view = self.checked_new_view.as_ref().map(|(_, it)| Arc::clone(it));
        let ack = self.acks.get(&me).filter(|ack| ack.view == state.view());
        let bodies = [
            base.map(Body::Established),
            self.own.clone().map(Body::HybsterViewChange),
            new_view.filter(|it| it.signer == me).map(Body::HybsterNewView),
            ack.copied().map(Body::Ack),
        ];
        bodies.into_iter().flatten().collect()
    }

    // Restart.

    /// The records that a restart needs.
    pub(super) fn records<C: Command>(&self) -> Vec<Record<C>> {
        let base = self.base.clone().map(Record::Established);
        let acked = self.acked.map(|(view, it)| Record::Acked(view, it, self.pending_keys.clone()));
        let own = self.own.clone().map(Record::HybsterViewChange);
        let moves = self.counter.pending_moves.iter().copied().map(Record::Leaving);
        base.into_iter().chain(acked).chain(own).chain(moves).collect()
    }

    fn read<C: Command>(&mut self, config: &OrderingConfig, record: Record<C>) {
        match record {
            Record::Established(base) => {
                publish_keys(config, &base.summary);
                if self.base_view() < Some(base.summary.view) {
                    self.base = Some(base);
                }
            }
            Record::Acked(view, digest, keys) if self.acked.is_none_or(|it| it.0 < view) => {
                self.acked = Some((view, digest));
                self.pending_keys = keys;
            }
            Record::AckedV1(view, digest, _) => {
                self.read::<C>(config, Record::Acked(view, digest, Vec::new()));
            }
            // The counter repeats these certificates, and the replica builds the message again.
            Record::HybsterViewChangeV1(old) => {
                self.counter.pending_moves.extend(old.1.iter().map(|it| it.to));
            }
            Record::Leaving(to) => self.counter.pending_moves.push(to),
            Record::HybsterViewChange(own) => {
                self.counter.moves = own.moves.clone();
                self.own = Some(own);
            }
            _ => {}
        }
    }

    /// Restores the view that the records lead to, and returns the start of the base.
    pub(super) fn restore<C: Command>(
        &mut self,
        state: &mut State<C>,
        records: Vec<Record<C>>,
    ) -> Option<ViewStart> {
        let first = epoch_base(&state.config).map(|it| Record::Established(it.into()));
        first.into_iter().chain(records).for_each(|record| self.read(&state.config, record));
        let entered = self.base_view().unwrap_or_default();
        let sent = self.own.as_ref().map_or(entered, |own| own.view.max(entered));
        let OwnCounter { moves, pending_moves, .. } = &mut self.counter;
        // The message is obsolete, or the counter that certified its moves is gone.
        if self.own.take_if(|own| own.view <= entered || own.key != self.trusted.key).is_some() {
            moves.clear();
        }
        moves.retain(|it| it.to > entered);
        pending_moves.retain(|to| *to > sent);
        pending_moves.sort_unstable();
        pending_moves.dedup();
        self.pending_keys.retain(|it| it.view > entered);
        let acked = self.acked.map_or(View(0), |(view, _)| view);
        let view = pending_moves.last().copied().unwrap_or(sent).max(acked);
        state.restore_view(view, self.base_view() == Some(view), self.may_vote(state.config.me));
        if let Some(own) = self.own.clone() {
            self.keep(own);
        }
        let base = self.base.as_ref()?;
        publish_keys(&state.config, &base.summary);
        Some(start_of(base))
    }

    /// Repeats every request that the counter may have certified, and continues the view change. At
    /// the very first start, the replica leaves for the view in which all agree on the keys.
    pub(super) fn resume<C: Command>(&mut self, state: &mut State<C>) {
        let OrderingConfig { me, committee, instance, .. } = state.config;
        if let Some(base) = self.base_view()
            && self.may_vote(me)
        {
            self.counter.begin(state, base);
            let voted = state.slots.values().filter_map(|slot| slot.prepared.as_ref());
            let headers: Vec<_> = voted.map(|it| it.header).filter(|it| it.view == base).collect();
            for header in headers {
                self.counter.request_vote(state, header);
            }
        }
        for to in &self.counter.pending_moves {
            state.out.push(Effect::Attest(move_request(instance, CounterValue::start_of(*to))));
        }
        let view = state.view();
        let has_left =
            self.has_sent_view_change(view) || self.counter.pending_moves.contains(&view);
        if !state.is_active() && !has_left {
            self.leave(state, view.next().max(first_view(committee)));
        }
        self.leave_if_unlisted(state);
    }
}

/// The view that replicas leave for at their first start. It has the same primary as view 0.
pub(super) fn first_view(committee: Committee) -> View {
    View(u64::try_from(committee.n()).unwrap_or(1))
}

fn rules<C: Command>(state: &State<C>) -> HistoryRules {
    let OrderingConfig { instance, committee, window, .. } = state.config;
    let first = epoch_base(&state.config).map(|it| it.summary.digest());
    HistoryRules { instance, committee, window, noop: state.noop, first }
}

fn epoch_base(config: &OrderingConfig) -> Option<Established> {
    config.domain.counters()?.first().map(super::history::first_base)
}

/// Gives the verify stage the counter keys of an established view.
fn publish_keys(config: &OrderingConfig, summary: &ViewSummary) {
    if let Some(counters) = config.domain.counters() {
        counters.set(config.instance, (summary.since, summary.view), &summary.keys.clone().into());
    }
}

fn start_of(Established { summary, certificate, .. }: &Established) -> ViewStart {
    let stable = Stable { slot: summary.stable, certificate: certificate.clone() };
    ViewStart { stable, implied: summary.slots().collect() }
}

/// For each slot above `stable`, the proposal that this replica voted for in the base view, or else
/// a decision under the base's keys.
fn entries<C: Command>(state: &State<C>, stable: Slot, base: &ViewSummary) -> Vec<Prepared> {
    let slots = state.slots.range(stable.next()..);
    let entries = slots.filter_map(|(_, slot)| {
        let voted = slot.prepared.clone().filter(|it| it.header.view == base.view);
        let certified = voted.clone().filter(|it| it.proposal.signature != UNSIGNED);
        let decided = || {
            let &(header, ref votes) = slot.decided.as_ref()?;
            let (&proposal, rest) = votes.split_first()?;
            let has_keys = (base.since..=base.view).contains(&header.view);
            has_keys.then(|| Prepared { header, proposal, prepares: rest.to_vec() })
        };
        certified.or_else(decided).or(voted)
    });
    entries.collect()
}
