//! Gives a lane back to its owner (the DQBFT paper, arXiv 2109.00097, section 3.2.5).
//!
//! The owner's next view may be many views ahead. A replica that left for it alone could not
//! return, and the others would follow it only one timeout at a time. So replicas vote first:
//!
//! | a replica | when |
//! |---|---|
//! | votes | the owner has been reachable for long enough and no slot waits for the lane; or f + 1 replicas have voted |
//! | leaves for the owner's view, and forwards all votes | a quorum has voted |
//!
//! The votes are signed and forwarded, so if one correct replica leaves, all do. That matters with
//! trusted counters, where the rest of its quorum may be Byzantine and tell nobody else. The
//! owner's vote counts too, because only f others of 2f + 1 replicas may be alive.

use super::{Dqbft, Lane, LaneEngine, Message, Out};
use crate::{
    Input, To,
    ordering::{OrderingConfig, Voting, ballots::tally},
    wire::{Body, ReinstateVote},
};
use quorate_types::{Committee, Moment, ReplicaId, Tally, Time, View};
use std::{collections::BTreeMap, time::Duration};

/// A replica that was silent for this long counts as absent.
const ABSENT_AFTER: Duration = Duration::from_secs(3);
/// An owner gets its lane back after this time, the first time.
const REINSTATE_AFTER: Duration = Duration::from_secs(2);
/// That time doubles with each return within an hour, at most this often.
const REINSTATE_DOUBLINGS_MAX: u32 = 7;
/// Votes are sent again after 1, 2, 4 and so on checks, and then at this interval. More would keep
/// congested links full.
const RESEND_CHECKS_MAX: u32 = 32;
const HOUR: Duration = Duration::from_secs(3600);

/// The votes to give one lane back to its owner.
#[derive(Debug, Default)]
pub(super) struct ReinstateVotes {
    /// The vote for the highest view of each replica, including this one.
    highest: BTreeMap<ReplicaId, ReinstateVote>,
    /// How often this replica has voted, and when it last did.
    reinstatements: u32,
    last: Time,
    /// How often the watch timer has checked the lane since this replica last voted or left.
    checks: u32,
}

impl ReinstateVotes {
    fn reinstatements(&self, now: Time) -> u32 {
        if now.since(self.last) > HOUR { 0 } else { self.reinstatements }
    }

    fn has(&self, replica: ReplicaId, view: View) -> bool {
        self.highest.get(&replica).is_some_and(|known| known.view >= view)
    }

    fn from(&self, view: View) -> impl Iterator<Item = ReinstateVote> {
        self.highest.values().filter(move |vote| vote.view >= view).copied()
    }

    fn tally(&self, committee: Committee, view: View) -> Tally {
        tally(committee, self.from(view).map(|vote| vote.signer))
    }
}

impl<V: Voting> Dqbft<V> {
    pub(super) fn note_heard(&mut self, now: Time, peer: ReplicaId) {
        if let Some((last, since)) = self.last_heard.get_mut(peer.position()) {
            if now.since(*last) > ABSENT_AFTER {
                *since = now;
            }
            *last = now;
        }
    }

    /// Whether a vote is new, and for a view above the lane's.
    pub(super) fn is_new(&self, vote: &ReinstateVote) -> bool {
        let lane = self.lane(vote.instance);
        lane.is_some_and(|lane| vote.view > lane.view && !lane.votes.has(vote.signer, vote.view))
    }

    pub(super) fn on_reinstate_vote(&mut self, at: Moment, vote: ReinstateVote, out: &mut Out<V>) {
        let is_new = self.is_new(&vote);
        if !is_new {
            return;
        }
        let Some(lane) = self.lane_mut(vote.instance) else { return };
        lane.votes.highest.insert(vote.signer, vote);
        let owner = lane.owner;
        self.try_reinstate(at, owner, out);
    }

    /// Votes to reinstate the owner when that is due, and leaves for the owner's view once a quorum
    /// has voted.
    pub(super) fn try_reinstate(&mut self, at: Moment, owner: ReplicaId, out: &mut Out<V>) {
        let me = self.config.me;
        let committee = self.config.committee;
        let is_due =
            self.lanes.get(owner.position()).is_some_and(|it| self.owner_has_returned(at.now, it));
        let Some(lane) = self.lanes.get_mut(owner.position()) else { return };
        let n = u64::try_from(committee.n()).unwrap_or(u64::MAX);
        let Some(to) = lane.view.next().0.checked_next_multiple_of(n).map(View) else { return };
        let instance = self.state.instance(owner);
        let votes = &mut lane.votes;
        if (is_due || votes.tally(committee, to).has_one_correct()) && !votes.has(me, to) {
            votes.reinstatements = votes.reinstatements(at.now).saturating_add(1);
            votes.last = at.now;
            let vote = sign(&lane.engine, to);
            votes.highest.insert(me, vote);
            votes.checks = 0;
            out.send(To::All, bundle(vec![vote]));
        }
        if votes.tally(committee, to).is_quorum() {
            votes.checks = 0;
            out.send(To::All, bundle(votes.from(to).collect()));
            self.dispatch(at, instance, Input::Change { to }, out);
        }
    }

    /// Sends this replica's vote again and, while it waits for the owner's view, the others' votes
    /// too. After a restart it still waits for that view, but has no votes.
    pub(super) fn resend_reinstate_votes(&mut self, out: &mut Out<V>) {
        let me = self.config.me;
        let committee = self.config.committee;
        for lane in self.lanes.iter_mut().filter(|lane| lane.has_entered_view()) {
            let checks = lane.votes.checks.wrapping_add(1);
            lane.votes.checks = checks;
            if !checks.is_power_of_two() && !checks.is_multiple_of(RESEND_CHECKS_MAX) {
                continue;
            }
            let leader = committee.led_first_by(lane.owner).primary(lane.view);
            let votes: Vec<ReinstateVote> = if lane.primary.is_none() && leader == lane.owner {
                if !lane.votes.has(me, lane.view) {
                    lane.votes.highest.insert(me, sign(&lane.engine, lane.view));
                }
                lane.votes.from(lane.view).collect()
            } else {
                lane.votes.from(lane.view.next()).filter(|vote| vote.signer == me).collect()
            };
            if !votes.is_empty() {
                out.send(To::All, bundle(votes));
            }
        }
    }

    /// Whether another replica leads a lane whose owner has been reachable for long enough.
    fn owner_has_returned(&self, now: Time, lane: &Lane<V>) -> bool {
        if lane.primary.is_none_or(|primary| primary == lane.owner) {
            return false;
        }
        // A Byzantine owner could take the lane from the leader that is about to fill the position.
        if self.blocked.is_some_and(|(owner, ..)| owner == lane.owner) {
            return false;
        }
        // If no replica can propose, waiting protects nothing.
        let reinstatements = self.proposer().map_or(0, |_| lane.votes.reinstatements(now));
        let wait = REINSTATE_AFTER.saturating_mul(1 << reinstatements.min(REINSTATE_DOUBLINGS_MAX));
        let (last, since) = self.last_heard.get(lane.owner.position()).copied().unwrap_or_default();
        let is_present = now.since(last) <= ABSENT_AFTER && now.since(since) >= wait;
        (is_present || lane.owner == self.config.me) && now.since(lane.votes.last) >= wait
    }
}

/// Signs this replica's vote to move a lane to a view.
fn sign<V: Voting>(lane: &LaneEngine<V>, view: View) -> ReinstateVote {
    let OrderingConfig { me, domain, instance, .. } = &lane.state().config;
    ReinstateVote::sign((*instance, view), *me, &lane.state().key, domain)
}

/// Bundles votes into one message of the order.
pub(super) fn bundle(votes: Vec<ReinstateVote>) -> Message {
    Message { instance: 0, body: Body::ReinstateVotes(votes.into()) }
}
