//! Decides when to leave a view (rule `view-votes`).
//!
//! A replica votes for its own view until it suspects the primary. A member of the leading site
//! then votes for the next view. Any other replica gives that site one more view timeout, and then
//! votes for the first view of the next site. It does so at once after f + 1 views of the leading
//! site have ended without a decision: one of them had a correct primary, so that site lacks a
//! quorum. A replica leaves for the highest of these views:
//!
//! - the next one, if f + 1 members of the leading site vote for it or a higher one;
//! - one that has such votes from f + 1 members in a majority of sites, so that a site that is cut
//!   off deposes nobody;
//! - one that f + 1 members of any site have reached, so that a returning site needs no timeout.
//!
//! # Rule `view-votes`
//!
//! A dead site does not cost a timeout for each of its members. A replica that waits for a new view
//! starts its timer only once a global quorum has reached that view, so that it does not run ahead
//! alone. The members of other sites also wait for such a quorum before they skip a site.

use super::{State, leading_site, reached_by};
use crate::wire::Command;
use quorate_types::{
    Committee, ReplicaId, SiteId, Slot, Tally, Time, View,
    bug::{Bug, seeded},
};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default)]
struct Position {
    view: View,
    vote: View,
}

/// The first and the latest time at which this replica suspected a primary.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    /// The view, and whether the replica had entered it.
    of: (View, bool),
    first: Time,
    latest: Time,
}

#[derive(Clone, Debug)]
pub(super) struct ViewVotes {
    committee: Committee,
    positions: BTreeMap<ReplicaId, Position>,
    suspicion: Option<Suspicion>,
    /// The last committed slot, and the view in which this replica got there.
    progress: Option<(Slot, View)>,
    /// Whether it has suspected any primary since then.
    has_suspected: bool,
}

impl ViewVotes {
    pub(super) fn new(committee: Committee) -> Self {
        Self {
            committee,
            positions: BTreeMap::new(),
            suspicion: None,
            progress: None,
            has_suspected: false,
        }
    }

    /// Stores a replica's view and vote. A vote can be withdrawn, but a view never decreases.
    pub(super) fn record(&mut self, from: ReplicaId, view: View, vote: View) {
        let known = self.positions.entry(from).or_default();
        if view >= known.view {
            *known = Position { view, vote: vote.max(view) };
        }
    }

    pub(super) fn views(&self) -> impl Iterator<Item = (ReplicaId, View)> {
        self.positions.iter().map(|(replica, it)| (*replica, it.view))
    }

    fn suspicion<C: Command>(&self, state: &State<C>) -> Option<Suspicion> {
        self.suspicion.filter(|it| {
            it.of == (state.view(), state.is_active())
                && state.now.since(it.latest) < state.progress.suspicion_period()
        })
    }

    pub(super) fn suspect<C: Command>(&mut self, state: &State<C>) {
        let first = self.suspicion(state).map_or(state.now, |it| it.first);
        let of = (state.view(), state.is_active());
        self.note_progress(state);
        self.has_suspected = true;
        self.suspicion = Some(Suspicion { of, first, latest: state.now });
    }

    /// Returns the view that this replica wants.
    pub(super) fn own_vote<C: Command>(&self, state: &State<C>) -> View {
        let view = state.view();
        let size = u64::try_from(self.committee.site().n()).unwrap_or(1);
        let next_site = view.next().0.checked_next_multiple_of(size).map_or(view, View);
        let is_leading = state.judges(state.config.me);
        let first = next_site.0.saturating_sub(size);
        let failed = view.0.saturating_sub(first.max(self.progress.map_or(view, |it| it.1).0));
        let is_exhausted = failed > self.committee.site().f() as u64 && self.is_reached(view);
        match self.suspicion(state) {
            Some(_) if is_leading && !seeded(Bug::NoLocalViewChange) => view.next(),
            Some(it) if it.latest.since(it.first) >= state.config.view_timeout => next_site,
            _ if is_exhausted && self.has_suspected && !is_leading => next_site,
            _ => view,
        }
    }

    pub(super) fn note_progress<C: Command>(&mut self, state: &State<C>) {
        let committed = state.window().committed();
        self.has_suspected &= self.progress.take_if(|it| it.0 != committed).is_none();
        self.progress.get_or_insert((committed, state.view()));
    }

    /// The highest value that f + 1 members of a site reach.
    fn of_site(&self, site: SiteId, value: fn(&Position) -> View) -> View {
        let known = self.committee.members_of(site).filter_map(|it| self.positions.get(&it));
        reached_by(self.committee.site().one_correct(), known.map(value))
    }

    /// Returns the view to leave `current` for, if the votes name one.
    pub(super) fn target(&self, current: View) -> Option<View> {
        let sites = self.committee.sites();
        let vote_of = |site| self.of_site(site, |it| it.vote);
        let local = vote_of(leading_site(self.committee, current)).min(current.next());
        let local = if seeded(Bug::NoLocalViewChange) { current } else { local };
        let majority = if seeded(Bug::OneSiteDeposes) { 1 } else { self.committee.site_majority() };
        let global = reached_by(majority, sites.clone().map(vote_of));
        let reached = sites.map(|site| self.of_site(site, |it| it.view));
        reached.chain([local, global]).max().filter(|view| *view > current)
    }

    /// Whether a global quorum has reached a view. Only then does its primary's time run, so no
    /// site gets more than n views ahead. A replica that rejoins relies on that.
    pub(super) fn is_reached(&self, view: View) -> bool {
        let there = self.views().filter(|(_, it)| *it >= view).map(|(replica, _)| replica);
        Tally::of(self.committee, there).is_quorum() || seeded(Bug::ViewTimerAlwaysRuns)
    }
}
