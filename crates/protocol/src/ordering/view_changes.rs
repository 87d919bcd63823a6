//! Collects view-change messages.

use super::ballots::tally;
use quorate_types::{Committee, ReplicaId, Tally, View};
use std::collections::BTreeMap;

/// The newest view-change message of each replica. A newer one replaces an older one, so the
/// committee's size bounds the collection.
#[derive(Clone, Debug)]
pub(crate) struct ViewChanges<R> {
    committee: Committee,
    newest: BTreeMap<ReplicaId, (View, R)>,
}

impl<R> ViewChanges<R> {
    /// An empty collection.
    pub(crate) fn new(committee: Committee) -> Self {
        Self { committee, newest: BTreeMap::new() }
    }

    /// Whether a message for this view would be newer than the sender's stored one.
    pub(crate) fn is_new(&self, from: ReplicaId, view: View) -> bool {
        self.committee.contains(from)
            && self.newest.get(&from).is_none_or(|(known, _)| *known < view)
    }

    /// Stores a message if it is newer than the sender's stored one, and returns whether it was.
    pub(crate) fn insert(&mut self, from: ReplicaId, view: View, view_change: R) -> bool {
        let is_new = self.is_new(from, view);
        if is_new {
            self.newest.insert(from, (view, view_change));
        }
        is_new
    }

    /// The number of stored messages.
    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }

    /// A replica's newest message.
    pub(crate) fn of(&self, replica: ReplicaId) -> Option<&R> {
        self.newest.get(&replica).map(|(_, view_change)| view_change)
    }

    /// The messages for this view and higher ones, sorted by replica.
    pub(crate) fn from(&self, view: View) -> impl Iterator<Item = (ReplicaId, &R)> {
        let there = self.newest.iter().filter(move |(_, (to, _))| *to >= view);
        there.map(|(replica, (_, view_change))| (*replica, view_change))
    }

    /// The messages for exactly this view, sorted by replica.
    pub(crate) fn exactly(&self, view: View) -> impl Iterator<Item = &R> {
        let exact = self.newest.values().filter(move |(to, _)| *to == view);
        exact.map(|(_, view_change)| view_change)
    }

    /// The replicas that have left for a view above this one.
    fn above(&self, view: View) -> impl Iterator<Item = ReplicaId> {
        self.newest.iter().filter(move |(_, (to, _))| *to > view).map(|(replica, _)| *replica)
    }

    /// Whether f + 1 replicas suspect the primary of this view, or have left for a higher one.
    pub(crate) fn should_leave(&self, view: View, mut suspecting: Tally) -> bool {
        suspecting.extend(self.above(view));
        suspecting.has_one_correct()
    }

    /// The highest view above `current` that f + 1 replicas have left for or passed (PBFT, section
    /// 4.5.2).
    pub(crate) fn join(&self, current: View) -> Option<View> {
        let mut target = None;
        loop {
            let from = target.unwrap_or(current);
            if !tally(self.committee, self.above(from)).has_one_correct() {
                return target;
            }
            target = self.newest.values().map(|(view, _)| *view).filter(|it| *it > from).min();
        }
    }

    /// Whether a quorum has left for this view or a higher one.
    pub(crate) fn quorum_reached(&self, view: View) -> bool {
        tally(self.committee, self.from(view).map(|(replica, _)| replica)).is_quorum()
    }

    /// Drops the messages for this view and lower ones.
    pub(crate) fn drop_through(&mut self, view: View) {
        self.newest.retain(|_, (to, _)| *to > view);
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
        assert!(!view_changes.insert(ReplicaId(7), View(5), 5), "the sender is not a member");
        assert_eq!(view_changes.of(ReplicaId(1)), Some(&5));
    }

    #[test]
    fn a_new_view_needs_a_quorum_of_messages_for_exactly_that_view() {
        let view_changes = view_changes(&[(0, 2), (1, 2), (2, 2), (3, 2), (4, 3)]);
        assert_eq!(view_changes.exactly(View(2)).count(), 4);
        assert!(view_changes.quorum_reached(View(2)) && !view_changes.quorum_reached(View(3)));
    }
}
