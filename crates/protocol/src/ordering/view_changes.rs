//! What every engine's change of view shares: reports counted, patience that doubles.

use quorate_types::{Committee, ReplicaId, Tally, View};
use std::collections::BTreeMap;

/// The newest report of every replica on its way to a view. One a replica: a newer replaces an
/// older one, so that its size is bounded by the committee's.
#[derive(Clone, Debug)]
pub(crate) struct ViewChanges<R> {
    committee: Committee,
    newest: BTreeMap<ReplicaId, (View, R)>,
}

impl<R> ViewChanges<R> {
    /// No reports yet.
    pub(crate) fn new(committee: Committee) -> Self {
        Self { committee, newest: BTreeMap::new() }
    }

    /// Whether a report for this view would be news.
    pub(crate) fn is_new(&self, from: ReplicaId, view: View) -> bool {
        self.committee.contains(from)
            && self.newest.get(&from).is_none_or(|(known, _)| *known < view)
    }

    /// Keeps a report if it is newer than what its sender reported before.
    pub(crate) fn insert(&mut self, from: ReplicaId, view: View, view_change: R) -> bool {
        let is_new = self.is_new(from, view);
        if is_new {
            self.newest.insert(from, (view, view_change));
        }
        is_new
    }

    /// How many replicas' reports are kept.
    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }

    /// A replica's newest report.
    pub(crate) fn of(&self, replica: ReplicaId) -> Option<&R> {
        self.newest.get(&replica).map(|(_, view_change)| view_change)
    }

    /// The reports for this view and higher ones, by ascending replica.
    pub(crate) fn from(&self, view: View) -> impl Iterator<Item = (ReplicaId, &R)> {
        let there = self.newest.iter().filter(move |(_, (to, _))| *to >= view);
        there.map(|(replica, (_, view_change))| (*replica, view_change))
    }

    /// The reports for exactly this view, by ascending replica, however many.
    pub(crate) fn exactly(&self, view: View) -> impl Iterator<Item = &R> {
        let exact = self.newest.values().filter(move |(to, _)| *to == view);
        exact.map(|(_, view_change)| view_change)
    }

    /// Who is on the way to a view above this one.
    pub(crate) fn above(&self, view: View) -> impl Iterator<Item = ReplicaId> {
        self.newest.iter().filter(move |(_, (to, _))| *to > view).map(|(replica, _)| *replica)
    }

    /// The view to join: f + 1 replicas are on their way to views above `current`, and this is the
    /// smallest of those; again, until fewer than f + 1 are above it (PBFT, section 4.5.2).
    pub(crate) fn join(&self, current: View) -> Option<View> {
        let mut target = None;
        loop {
            let from = target.unwrap_or(current);
            if !self.tally(self.above(from)).has_one_correct() {
                return target;
            }
            target = self.newest.values().map(|(view, _)| *view).filter(|it| *it > from).min();
        }
    }

    /// Whether a quorum is on its way to this view or beyond: from then on its primary is awaited.
    pub(crate) fn quorum_reached(&self, view: View) -> bool {
        let there = self.newest.iter().filter(|(_, (to, _))| *to >= view);
        self.tally(there.map(|(replica, _)| *replica)).is_quorum()
    }

    /// The reports for exactly this view, by ascending replica, once they make a quorum.
    pub(crate) fn quorum_for(&self, view: View) -> Option<Vec<&R>> {
        let exact = || self.newest.iter().filter(move |(_, (to, _))| *to == view);
        let quorum = self.tally(exact().map(|(replica, _)| *replica)).is_quorum();
        quorum.then(|| exact().map(|(_, (_, view_change))| view_change).collect())
    }

    /// Drops the reports for this view and earlier ones.
    pub(crate) fn drop_through(&mut self, view: View) {
        self.newest.retain(|_, (to, _)| *to > view);
    }

    fn tally(&self, replicas: impl Iterator<Item = ReplicaId>) -> Tally {
        let mut tally = Tally::new(self.committee);
        tally.extend(replicas);
        tally
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    fn view_changes(views: &[(u16, u64)]) -> ViewChanges<u64> {
        let mut view_changes = ViewChanges::new(Committee::new(7, FaultModel::Bft).unwrap());
        for &(replica, view) in views {
            view_changes.insert(ReplicaId(replica), View(view), view);
        }
        view_changes
    }

    #[test]
    fn f_plus_one_messages_for_higher_views_name_the_view_to_join() {
        assert_eq!(
            view_changes(&[(1, 4), (2, 9)]).join(View(0)),
            None,
            "f = 2: two may be Byzantine replicas"
        );
        assert_eq!(view_changes(&[(1, 4), (2, 9), (3, 5)]).join(View(0)), Some(View(4)));
        assert_eq!(view_changes(&[(1, 4), (2, 9), (3, 5), (4, 9)]).join(View(0)), Some(View(5)));
        assert_eq!(view_changes(&[(1, 4), (2, 9), (3, 5)]).join(View(4)), None);
    }

    #[test]
    fn a_newer_message_replaces_an_older_one_and_an_older_one_is_ignored() {
        let mut view_changes = view_changes(&[(1, 4)]);
        assert!(
            !view_changes.insert(ReplicaId(1), View(4), 4)
                && !view_changes.insert(ReplicaId(1), View(3), 3)
        );
        assert!(view_changes.insert(ReplicaId(1), View(5), 5));
        assert!(!view_changes.insert(ReplicaId(7), View(5), 5), "no member");
        assert_eq!(view_changes.of(ReplicaId(1)), Some(&5));
    }

    #[test]
    fn a_new_view_needs_a_quorum_of_messages_for_exactly_that_view() {
        let view_changes = view_changes(&[(0, 2), (1, 2), (2, 2), (3, 2), (4, 3)]);
        assert!(view_changes.quorum_for(View(2)).is_none());
        assert!(view_changes.quorum_reached(View(2)) && !view_changes.quorum_reached(View(3)));
    }
}
