//! The signed messages of PBFT's view change (section 4.4 of the paper). A [`Voting`] that uses
//! them decides when to leave a view, and who gets its view-change message.

use super::{
    OrderingConfig, OrderingState, Step, ViewChanges, ViewStart, Voting,
    three_phase::{self, ThreePhase, choose},
};
use crate::wire::{Body, Command, NewView, Record, UNSIGNED, ViewChange};
use quorate_types::{
    Committee, QueueUsage, Tally, View,
    bug::{Bug, seeded},
};
use std::sync::Arc;

/// The state of one replica's view changes.
#[derive(Clone, Debug)]
pub(crate) struct SignedViews {
    /// The message that started the last view that this replica entered.
    new_view: Option<Arc<NewView>>,
    /// This replica's view-change message, while it waits for that view.
    own_view_change: Option<ViewChange>,
    view_changes: ViewChanges<ViewChange>,
}

impl SignedViews {
    pub(crate) fn new(committee: Committee) -> Self {
        Self { new_view: None, own_view_change: None, view_changes: ViewChanges::new(committee) }
    }

    pub(crate) fn new_view(&self) -> Option<&NewView> {
        self.new_view.as_deref()
    }

    pub(crate) fn own(&self) -> Option<&ViewChange> {
        self.own_view_change.as_ref()
    }

    pub(crate) fn received(&self) -> &ViewChanges<ViewChange> {
        &self.view_changes
    }

    fn keep_own(&mut self, message: ViewChange) {
        self.view_changes.insert(message.signer, message.view, message.clone());
        self.own_view_change = Some(message);
    }

    /// Whether this is a view-change or new-view message that is worth verifying.
    pub(crate) fn wants<C: Command, V: Voting>(
        &self,
        phases: &ThreePhase,
        state: &OrderingState<C, V>,
        body: &Body<C>,
    ) -> bool {
        match body {
            Body::ViewChange(message) => {
                state.is_ahead(message.view)
                    && self.view_changes.is_new(message.signer, message.view)
                    && phases.is_valid_view_change(&state.config, message)
            }
            Body::NewView(message) => {
                state.is_ahead(message.view) && phases.is_valid_new_view(&state.config, message)
            }
            _ => false,
        }
    }

    /// Keeps a peer's view-change message. Returns whether it is valid and new.
    pub(crate) fn add<C: Command, V: Voting>(
        &mut self,
        phases: &ThreePhase,
        state: &mut OrderingState<C, V>,
        message: ViewChange,
    ) -> bool {
        let signer = message.signer;
        let view = message.view;
        if !phases.is_valid_view_change(&state.config, &message) {
            state.accuse_malformed(signer);
            return false;
        }
        state.is_ahead(view) && self.view_changes.insert(signer, view, message)
    }

    /// Leaves for the view `to`, if that is higher. Returns the message to send.
    pub(crate) fn leave<C: Command, V: Voting>(
        &mut self,
        state: &mut OrderingState<C, V>,
        to: View,
    ) -> Option<ViewChange> {
        if to <= state.view() {
            return None;
        }
        state.leave_view(to);
        let message = three_phase::view_change(state);
        self.keep_own(message.clone());
        if !seeded(Bug::ViewChangeNotPersisted) {
            state.persist(Record::ViewChange(message.clone()));
        }
        Some(message)
    }

    /// Starts the view if this replica is its primary, and a quorum's messages count.
    ///
    /// Any quorum is safe. But a Byzantine replica's message may begin at a slot whose state nobody
    /// holds, and then the view proposes nothing below that slot. So a primary whose state
    /// transfers fail waits up to half a view timeout for more messages, and takes those that begin
    /// lowest.
    pub(crate) fn try_new_view<C: Command, V: Voting>(
        &mut self,
        phases: &ThreePhase,
        state: &mut OrderingState<C, V>,
        counts: impl Fn(&ViewChange) -> bool,
    ) -> Option<Step> {
        if !state.is_next_primary() {
            return None;
        }
        let OrderingConfig { me, committee, instance, domain, .. } = &state.config;
        let view = state.view();
        let completes_quorum = |messages: &[&ViewChange]| {
            let mut signers = Tally::new(*committee);
            messages.iter().position(|it| {
                signers.add(it.signer) && (phases.view_change_quorum)(view, &signers)
            })
        };
        let mut chosen: Vec<_> = self.view_changes.exactly(view).filter(|it| counts(it)).collect();
        completes_quorum(&chosen)?;
        if state.progress.failed_transfers() > 0 {
            if chosen.len() != committee.n() && !state.progress.has_waited_part(state.now, 2) {
                return None;
            }
            chosen.sort_by_key(|it| it.stable);
            chosen.truncate(completes_quorum(&chosen)?.saturating_add(1));
        }
        let view_changes = chosen.into_iter().cloned().collect();
        let mut message = NewView { view, view_changes, signer: *me, signature: UNSIGNED };
        message.signature = state.key.sign(&message.statement(domain, *instance));
        Some(self.enter(state, message))
    }

    pub(crate) fn on_new_view<C: Command, V: Voting>(
        &mut self,
        phases: &ThreePhase,
        state: &mut OrderingState<C, V>,
        message: NewView,
    ) -> Option<Step> {
        if !phases.is_valid_new_view(&state.config, &message) {
            state.accuse_malformed(message.signer);
            return None;
        }
        if !state.is_ahead(message.view) {
            return None;
        }
        if message.view > state.view() {
            if message.view_changes.iter().any(|it| it.signer == state.config.me) {
                state.halt_rolled_back();
                return None;
            }
            state.leave_view(message.view);
        }
        Some(self.enter(state, message))
    }

    /// Enters the view that this replica waits for, by its valid new-view message.
    fn enter<C: Command, V: Voting>(
        &mut self,
        state: &mut OrderingState<C, V>,
        message: NewView,
    ) -> Step {
        state.enter_view(true);
        self.own_view_change = None;
        self.view_changes.drop_through(message.view);
        state.persist(Record::NewView(message.clone()));
        if state.leads() {
            state.send(V::broadcast(&state.config), Body::NewView(message.clone()));
        }
        let start = choose(&message.view_changes, state.noop);
        self.new_view = Some(Arc::new(message));
        Step::Enter(start)
    }

    /// The messages that bring a peer to this replica's view.
    pub(crate) fn messages<C: Command, V: Voting>(
        &self,
        state: &OrderingState<C, V>,
    ) -> Vec<Body<C>> {
        Vec::from_iter(match state.is_active() {
            true => self.new_view.as_deref().cloned().map(Body::NewView),
            false => self.own_view_change.clone().map(Body::ViewChange),
        })
    }

    pub(crate) fn records<C: Command>(&self) -> Vec<Record<C>> {
        let new_view = self.new_view.as_deref().cloned().map(Record::NewView);
        new_view.into_iter().chain(self.own_view_change.clone().map(Record::ViewChange)).collect()
    }

    /// Implements [`Voting::restore_view`].
    pub(crate) fn restore<C: Command, V: Voting>(
        &mut self,
        state: &mut OrderingState<C, V>,
        records: Vec<Record<C>>,
    ) -> Option<ViewStart> {
        let mut new_view = None::<NewView>;
        let mut view_change = None::<ViewChange>;
        for record in records {
            match record {
                Record::NewView(it) if new_view.as_ref().is_none_or(|old| old.view < it.view) => {
                    new_view = Some(it);
                }
                Record::ViewChange(it)
                    if view_change.as_ref().is_none_or(|old| old.view < it.view) =>
                {
                    view_change = Some(it);
                }
                _ => {}
            }
        }
        let entered = new_view.as_ref().map_or(View(0), |it| it.view);
        match view_change.filter(|it| it.view > entered) {
            Some(message) => {
                state.restore_view(message.view, false, true);
                self.keep_own(message);
            }
            None => state.restore_view(entered, true, true),
        }
        self.new_view = new_view.map(Arc::new);
        self.new_view.as_ref().map(|it| choose(&it.view_changes, state.noop))
    }

    pub(crate) fn queue_usage(&self, config: &OrderingConfig) -> Vec<QueueUsage> {
        let n = u64::try_from(config.committee.n()).unwrap_or(u64::MAX);
        vec![QueueUsage::new("engine.view-changes", self.view_changes.len(), n)]
    }

    pub(crate) fn check_invariants<C: Command, V: Voting>(&self, state: &OrderingState<C, V>) {
        let entered = self.new_view.as_ref().map_or(View(0), |it| it.view);
        let left_for = self.own_view_change.as_ref().map(|it| it.view);
        if state.is_active() {
            assert!(entered == state.view(), "the replica is in a view without its NewView");
            assert!(left_for.is_none(), "the replica is in a view that it has left");
        } else {
            assert!(entered < state.view(), "the replica waits for a view that it has entered");
            assert!(left_for == Some(state.view()), "the replica left without a ViewChange");
        }
    }
}
