//! A lane goes back to its owner (section 3.2.5).
//!
//! The owner's next view may lie many views ahead. A replica that went there alone could not come
//! back, and the others would follow it one time-out after the other. So replicas first say in
//! their statuses that they wish it, with the two thresholds of Bracha's broadcast:
//!
//! | a replica | when |
//! |---|---|
//! | wishes | it has heard of the owner for long enough, or f + 1 wish |
//! | leaves for the owner's view | a quorum wishes |
//!
//! Without trusted counters a quorum holds f + 1 correct replicas, so where one leaves all do. The
//! owner counts as any other: of 2f + 1 replicas only f others may be alive.

use super::{Dqbft, Instances, Lane, Orders, Out};
use crate::{Input, To};
use quorate_types::{Committee, Moment, ReplicaId, Tally, Time, View};
use std::{collections::BTreeMap, time::Duration};

/// A replica that was not heard of for so long was away.
const PAUSE: Duration = Duration::from_secs(3);
/// An owner gets its lane back after so long, at first.
const RETURN: Duration = Duration::from_secs(2);
/// Each time within an hour it takes twice as long, at most so often.
const RETURN_DOUBLINGS_MAX: u32 = 7;
const HOUR: Duration = Duration::from_secs(3600);

/// A lane's name, and the view in which its owner is to lead it again.
pub type Wish = (u32, View);

/// Who wants one lane's owner back.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    /// The highest view that each replica wished, this one included.
    views: BTreeMap<ReplicaId, View>,
    /// How often this replica wished, and when last.
    times: u32,
    last: Time,
}

impl Wishes {
    fn times(&self, now: Time) -> u32 {
        if now.since(self.last) > HOUR { 0 } else { self.times }
    }

    /// Notes a wish; `false` if it is known.
    fn add(&mut self, replica: ReplicaId, view: View) -> bool {
        let known = self.views.entry(replica).or_default();
        view > std::mem::replace(known, view.max(*known))
    }

    fn tally(&self, committee: Committee, view: View) -> Tally {
        let mut tally = Tally::new(committee);
        tally.extend(self.views.iter().filter(|it| *it.1 >= view).map(|it| *it.0));
        tally
    }
}

impl<D: Instances, O: Orders<D>> Dqbft<D, O> {
    pub(super) fn hear_of(&mut self, now: Time, peer: ReplicaId) {
        if let Some((last, since)) = self.heard.get_mut(peer.position()) {
            if now.since(*last) > PAUSE {
                *since = now;
            }
            *last = now;
        }
    }

    /// What this replica still wishes. That it is on its way to an owner's view counts, too: a
    /// restart keeps that, and no wish.
    pub(super) fn wishes(&self) -> Vec<Wish> {
        let wish = |lane: &Lane<D>| {
            let leader = self.config.committee.led_first_by(lane.owner).primary(lane.view);
            let on_way = (lane.primary.is_none() && leader == lane.owner).then_some(lane.view);
            let said = lane.wishes.views.get(&self.config.me).filter(|view| **view > lane.view);
            Some((self.state.instance(lane.owner), said.copied().or(on_way)?))
        };
        self.lanes.iter().filter_map(wish).collect()
    }

    pub(super) fn on_wish(&mut self, at: Moment, from: ReplicaId, wish: Wish, out: &mut Out<D, O>) {
        let Some(owner) = self.state.owner(wish.0) else { return };
        if self.lanes.get_mut(owner.position()).is_some_and(|it| it.wishes.add(from, wish.1)) {
            self.give_back(at, owner, out);
        }
    }

    /// Wishes, and leaves, as the module's table says.
    pub(super) fn give_back(&mut self, at: Moment, owner: ReplicaId, out: &mut Out<D, O>) {
        let (me, committee) = (self.config.me, self.config.committee);
        let is_due = self.lanes.get(owner.position()).is_some_and(|it| self.is_back(at.now, it));
        let Some(lane) = self.lanes.get_mut(owner.position()) else { return };
        let n = u64::try_from(committee.n()).unwrap_or(u64::MAX);
        let Some(to) = lane.view.next().0.checked_next_multiple_of(n).map(View) else { return };
        let (instance, wishes) = (self.state.instance(owner), &mut lane.wishes);
        if (is_due || wishes.tally(committee, to).has_one_correct()) && wishes.add(me, to) {
            (wishes.times, wishes.last) = (wishes.times(at.now).saturating_add(1), at.now);
            out.send(To::All, D::bundle(Vec::new(), vec![(instance, to)]));
        }
        if wishes.tally(committee, to).is_quorum() {
            self.tell(at, instance, Input::Change { to }, out);
        }
    }

    /// Whether another replica leads a lane whose owner has been there for long enough.
    fn is_back(&self, now: Time, lane: &Lane<D>) -> bool {
        if lane.primary.is_none_or(|primary| primary == lane.owner) {
            return false;
        }
        // Where nobody can propose, waiting protects nothing.
        let times = self.proposer().map_or(0, |_| lane.wishes.times(now));
        let wait = RETURN.saturating_mul(1 << times.min(RETURN_DOUBLINGS_MAX));
        let (last, since) = self.heard.get(lane.owner.position()).copied().unwrap_or_default();
        let is_there = now.since(last) <= PAUSE && now.since(since) >= wait;
        (is_there || lane.owner == self.config.me) && now.since(lane.wishes.last) >= wait
    }
}
