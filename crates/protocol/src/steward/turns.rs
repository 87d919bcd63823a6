//! Chooses the representatives between this site and each other one (rule `shared-turns`).
//!
//! In turn t, member t mod n represents each of the two sites. A replica that misses something from
//! the other site votes for the next turn. It cannot tell which representative is at fault, so both
//! change. Others join a vote that f + 1 members of either site have cast, and move once a site
//! quorum has. With lower thresholds, faulty members could make the sites skip the good turns.
//!
//! Safety does not depend on turns, so they are not recorded. A turn follows from the newest votes
//! alone, which brings replicas together again after many of them have restarted.

use super::{reached_by, turn_timeout};
use crate::{To, ordering::OrderingConfig};
use quorate_types::{
    Committee, ReplicaId, SiteId, Time,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A timeout doubles after n turns without success, at most this often.
const DOUBLINGS_MAX: usize = 3;

/// A turn that has lasted this many turn timeouts was a success.
const SETTLED_TIMEOUTS: u32 = 32;

/// The link between this site and another one.
#[derive(Clone, Debug, Default)]
struct Link {
    /// The votes of both sites' members, including this replica's.
    votes: BTreeMap<ReplicaId, u64>,
    turn: u64,
    began: Time,
    failed_turns: usize,
}

impl Link {
    fn vote_of(&self, replica: ReplicaId) -> u64 {
        self.votes.get(&replica).copied().unwrap_or(0)
    }

    fn raise_vote(&mut self, me: ReplicaId, turn: u64) {
        self.votes.insert(me, turn.max(self.vote_of(me)));
    }

    /// The highest turn for which `count` members of one of these sites vote.
    fn supported(&self, committee: Committee, sites: [SiteId; 2], count: usize) -> u64 {
        let of = |site| reached_by(count, committee.members_of(site).map(|it| self.vote_of(it)));
        sites.into_iter().map(of).max().unwrap_or(0)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Turns {
    me: ReplicaId,
    committee: Committee,
    timeout: Duration,
    links: BTreeMap<SiteId, Link>,
}

impl Turns {
    pub(super) fn new(config: &OrderingConfig) -> Self {
        let OrderingConfig { me, committee, .. } = *config;
        let others = committee.sites().filter(|site| *site != committee.site_of(me));
        let links = others.map(|site| (site, Link::default())).collect();
        Self { me, committee, timeout: turn_timeout(config), links }
    }

    /// Returns this site's representative and the other site's, for each other site.
    pub(super) fn representatives(&self) -> impl Iterator<Item = (ReplicaId, ReplicaId)> {
        let committee = self.committee;
        let own = self.committee.site_of(self.me);
        self.links.iter().map(move |(site, link)| {
            (committee.member_at(own, link.turn), committee.member_at(*site, link.turn))
        })
    }

    /// Returns the replicas to which this one represents its site, if there are any.
    pub(super) fn counterparts(&self) -> Option<To> {
        let pairs = self.representatives().filter(|(own, _)| *own == self.me);
        let others: Arc<[_]> = pairs.map(|(_, other)| other).collect();
        (!others.is_empty()).then_some(To::Group(others))
    }

    /// Returns this replica's vote for each site.
    pub(super) fn own_votes(&self) -> Vec<u64> {
        let vote = |site| self.links.get(&site).map_or(0, |link| link.vote_of(self.me));
        self.committee.sites().map(vote).collect()
    }

    /// Stores a peer's votes. Returns whether one is below the current turn.
    pub(super) fn record(&mut self, from: ReplicaId, votes: &[u64]) -> bool {
        let own = self.committee.site_of(self.me);
        let theirs = self.committee.site_of(from);
        let mut is_behind = false;
        for (&site, link) in self.links.iter_mut().filter(|it| theirs == own || theirs == *it.0) {
            let far_end = if theirs == own { site } else { own };
            let vote = votes.get(far_end.position()).copied().unwrap_or(0);
            link.votes.insert(from, vote);
            is_behind |= vote < link.turn;
        }
        is_behind
    }

    /// Votes for the next turn, if something is `overdue` by this many timeouts in this turn.
    /// Returns whether it is.
    pub(super) fn miss(&mut self, now: Time, site: SiteId, waited: Duration, overdue: u32) -> bool {
        let Some(link) = self.links.get_mut(&site) else { return false };
        let age = now.since(link.began);
        if age >= self.timeout.saturating_mul(SETTLED_TIMEOUTS) {
            link.failed_turns = 0;
        }
        let doublings = link.failed_turns.checked_div(self.committee.site().n()).unwrap_or(0);
        let is_due =
            waited.min(age) >= self.timeout.saturating_mul(overdue << doublings.min(DOUBLINGS_MAX));
        if is_due {
            link.raise_vote(self.me, link.turn.saturating_add(1));
        }
        is_due
    }

    /// Notes that a site's accept has arrived.
    pub(super) fn on_success(&mut self, site: SiteId) {
        self.links.entry(site).and_modify(|link| link.failed_turns = 0);
    }

    /// Joins votes and moves to turns. Returns whether a turn has changed.
    pub(super) fn update(&mut self, now: Time) -> bool {
        let committee = self.committee;
        let own = self.committee.site_of(self.me);
        let one_correct = committee.site().one_correct();
        let quorum = committee.site().quorum();
        let to_join = if seeded(Bug::TurnJoinedAlone) { 1 } else { one_correct };
        let to_move = if seeded(Bug::TurnMovedEarly) { one_correct } else { quorum };
        let mut has_changed = false;
        for (&site, link) in &mut self.links {
            let sites = [own, if seeded(Bug::TurnsNotShared) { own } else { site }];
            link.raise_vote(self.me, link.supported(committee, sites, to_join));
            let turn = link.supported(committee, sites, to_move);
            if turn != link.turn {
                link.turn = turn;
                link.began = now;
                has_changed = true;
                link.failed_turns = link.failed_turns.saturating_add(1);
            }
        }
        has_changed
    }
}
