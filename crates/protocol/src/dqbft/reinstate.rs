//! A lane goes back to its owner (section 3.2.5).
//!
//! The owner's next view may lie many views ahead. A replica that went there alone could not come
//! back, and the others would follow it one time-out after the other. So replicas first say that
//! they wish it:
//!
//! | a replica | when |
//! |---|---|
//! | wishes | it has heard of the owner for long enough and no slot waits for the lane; or f + 1 wish |
//! | leaves for the owner's view, and shows all the wishes | a quorum wishes |
//!
//! Wishes are signed, so where one correct replica leaves, all do. With trusted counters the rest
//! of its quorum may be Byzantine, and tell nobody else. The owner counts as any other: of 2f + 1
//! replicas only f others may be alive.

use super::{Dqbft, Lane, LaneEngine, OrderEngine, Out};
use crate::{Input, To, wire::ReinstateVote};
use quorate_types::{Committee, Moment, ReplicaId, Tally, Time, View};
use std::{collections::BTreeMap, time::Duration};

/// A replica that was not heard of for so long was away.
const ABSENT_AFTER: Duration = Duration::from_secs(3);
/// An owner gets its lane back after so long, at first.
const REINSTATE_AFTER: Duration = Duration::from_secs(2);
/// Each time within an hour it takes twice as long, at most so often.
const REINSTATE_DOUBLINGS_MAX: u32 = 7;
/// Wishes are repeated after 1, 2, 4 .. looks, and then after so many each time: where links are so
/// full that a view does not come, more would keep them full.
const RESEND_CHECKS_MAX: u32 = 32;
const HOUR: Duration = Duration::from_secs(3600);

/// Who wants one lane's owner back.
#[derive(Debug, Default)]
pub(super) struct ReinstateVotes {
    /// The highest of each replica, this one included.
    highest: BTreeMap<ReplicaId, ReinstateVote>,
    /// How often this replica wished, and when last.
    times: u32,
    last: Time,
    /// How often the lane was looked at since this replica last wished or left.
    checks: u32,
}

impl ReinstateVotes {
    fn times(&self, now: Time) -> u32 {
        if now.since(self.last) > HOUR { 0 } else { self.times }
    }

    fn has(&self, replica: ReplicaId, view: View) -> bool {
        self.highest.get(&replica).is_some_and(|known| known.view >= view)
    }

    fn from(&self, view: View) -> impl Iterator<Item = ReinstateVote> {
        self.highest.values().filter(move |vote| vote.view >= view).copied()
    }

    fn tally(&self, committee: Committee, view: View) -> Tally {
        let mut tally = Tally::new(committee);
        tally.extend(self.from(view).map(|vote| vote.signer));
        tally
    }
}

impl<D: LaneEngine, O: OrderEngine<D>> Dqbft<D, O> {
    pub(super) fn note_heard(&mut self, now: Time, peer: ReplicaId) {
        if let Some((last, since)) = self.heard.get_mut(peer.position()) {
            if now.since(*last) > ABSENT_AFTER {
                *since = now;
            }
            *last = now;
        }
    }

    /// Whether a wish may bring this replica further.
    pub(super) fn is_new(&self, vote: &ReinstateVote) -> bool {
        let lane = self.state.owner(vote.instance).and_then(|it| self.lanes.get(it.position()));
        lane.is_some_and(|lane| vote.view > lane.view && !lane.votes.has(vote.signer, vote.view))
    }

    pub(super) fn on_reinstate_vote(
        &mut self,
        at: Moment,
        vote: ReinstateVote,
        out: &mut Out<D, O>,
    ) {
        let owner = self.state.owner(vote.instance).filter(|_| self.is_new(&vote));
        let Some(lane) = owner.and_then(|it| self.lanes.get_mut(it.position())) else { return };
        lane.votes.highest.insert(vote.signer, vote);
        let owner = lane.owner;
        self.try_reinstate(at, owner, out);
    }

    /// Wishes, and leaves, as the module's table says.
    pub(super) fn try_reinstate(&mut self, at: Moment, owner: ReplicaId, out: &mut Out<D, O>) {
        let (me, committee) = (self.config.me, self.config.committee);
        let is_due =
            self.lanes.get(owner.position()).is_some_and(|it| self.owner_has_returned(at.now, it));
        let Some(lane) = self.lanes.get_mut(owner.position()) else { return };
        let n = u64::try_from(committee.n()).unwrap_or(u64::MAX);
        let Some(to) = lane.view.next().0.checked_next_multiple_of(n).map(View) else { return };
        let (instance, votes) = (self.state.instance(owner), &mut lane.votes);
        if (is_due || votes.tally(committee, to).has_one_correct()) && !votes.has(me, to) {
            (votes.times, votes.last) = (votes.times(at.now).saturating_add(1), at.now);
            let vote = lane.engine.sign_reinstate_vote(to);
            votes.highest.insert(me, vote);
            votes.checks = 0;
            out.send(To::All, D::bundle_reinstate_votes(vec![vote]));
        }
        if votes.tally(committee, to).is_quorum() {
            votes.checks = 0;
            out.send(To::All, D::bundle_reinstate_votes(votes.from(to).collect()));
            self.dispatch(at, instance, Input::Change { to }, out);
        }
    }

    /// Says again what this replica wishes, and on the way to an owner's view who else did. A
    /// restart keeps that it is on its way, and no wish.
    pub(super) fn resend_reinstate_votes(&mut self, out: &mut Out<D, O>) {
        let (me, committee) = (self.config.me, self.config.committee);
        for lane in self.lanes.iter_mut().filter(|lane| lane.engine.has_entered_view()) {
            let checks = lane.votes.checks.wrapping_add(1);
            lane.votes.checks = checks;
            if !checks.is_power_of_two() && !checks.is_multiple_of(RESEND_CHECKS_MAX) {
                continue;
            }
            let leader = committee.led_first_by(lane.owner).primary(lane.view);
            let votes: Vec<ReinstateVote> = if lane.primary.is_none() && leader == lane.owner {
                if !lane.votes.has(me, lane.view) {
                    lane.votes.highest.insert(me, lane.engine.sign_reinstate_vote(lane.view));
                }
                lane.votes.from(lane.view).collect()
            } else {
                lane.votes.from(lane.view.next()).filter(|vote| vote.signer == me).collect()
            };
            if !votes.is_empty() {
                out.send(To::All, D::bundle_reinstate_votes(votes));
            }
        }
    }

    /// Whether another replica leads a lane whose owner has been there for long enough.
    fn owner_has_returned(&self, now: Time, lane: &Lane<D>) -> bool {
        if lane.primary.is_none_or(|primary| primary == lane.owner) {
            return false;
        }
        // An owner that is Byzantine would take the lane from whoever is about to fill the place.
        if self.blocked.is_some_and(|(owner, ..)| owner == lane.owner) {
            return false;
        }
        // Where nobody can propose, waiting protects nothing.
        let times = self.proposer().map_or(0, |_| lane.votes.times(now));
        let wait = REINSTATE_AFTER.saturating_mul(1 << times.min(REINSTATE_DOUBLINGS_MAX));
        let (last, since) = self.heard.get(lane.owner.position()).copied().unwrap_or_default();
        let is_there = now.since(last) <= ABSENT_AFTER && now.since(since) >= wait;
        (is_there || lane.owner == self.config.me) && now.since(lane.votes.last) >= wait
    }
}
