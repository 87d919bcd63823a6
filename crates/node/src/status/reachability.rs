//! Tracks which replicas this one reaches, and whether they form a quorum with it.
//!
//! Without a quorum nothing is ordered, and a waiting client would learn no reason. So the replica
//! then refuses requests and names the missing peers. A link that breaks briefly is not an outage.
//!
//! A replica whose trusted counter restarted does not count towards a quorum until all replicas
//! have agreed to the counter's new key. They cannot do that while one is missing.
//!
//! With sites, the quorum must include this replica's site, whose signatures prove its responses.

use quorate_gateway::codes;
use quorate_types::{Committee, Refusal, ReplicaId, SiteId, Tally};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// How long a quorum may be unreachable before requests are refused.
const OUTAGE_GRACE: Duration = Duration::from_millis(800);

/// The grace period right after the start, when the peers may be starting too.
const START_GRACE: Duration = Duration::from_secs(4);

/// Tracks the links that are up, and since when they make no quorum.
#[derive(Debug)]
pub(crate) struct Reachability {
    me: ReplicaId,
    committee: Committee,
    links: watch::Sender<LinksUp>,
}

#[derive(Debug)]
struct LinksUp {
    up: BTreeSet<ReplicaId>,
    /// The replicas whose counters' new keys do not count yet.
    restarted: Vec<ReplicaId>,
    /// The time from which the missing quorum counts as an outage; `None` while there is a quorum.
    outage_at: Option<Instant>,
    /// The sites in which too few replicas are reached, and since when.
    silent: BTreeMap<SiteId, Instant>,
}

impl Reachability {
    /// Starts with no link up.
    pub(crate) fn new(me: ReplicaId, committee: Committee) -> Self {
        let outage_at = (committee.quorum() > 1).then(|| Instant::now() + START_GRACE);
        let silent = committee.sites().map(|site| (site, Instant::now())).collect();
        let links = LinksUp { up: BTreeSet::new(), restarted: Vec::new(), outage_at, silent };
        Self { me, committee, links: watch::Sender::new(links) }
    }

    /// Whether an id is a member's. A learner's links do not count.
    pub(crate) fn is_member(&self, id: ReplicaId) -> bool {
        self.committee.contains(id)
    }

    /// Records that a link came up or went down.
    pub(crate) fn link(&self, peer: ReplicaId, up: bool) {
        self.links.send_modify(|links| {
            match up {
                true => links.up.insert(peer),
                false => links.up.remove(&peer),
            };
            self.update_outage(links);
        });
    }

    /// Records the replicas whose counters' new keys do not count yet.
    pub(crate) fn counters_restarted(&self, restarted: Vec<ReplicaId>) {
        self.links.send_if_modified(|links| {
            let changed = links.restarted != restarted;
            if changed {
                links.restarted = restarted;
                self.update_outage(links);
            }
            changed
        });
    }

    /// Schedules an outage if the reachable replicas cannot order anything, or clears it.
    fn update_outage(&self, links: &mut LinksUp) {
        let reached = links.up.iter().copied().chain([self.me]);
        let voters = Tally::of(self.committee, reached.filter(|it| !links.restarted.contains(it)));
        let since = |site| (site, links.silent.get(&site).copied().unwrap_or_else(Instant::now));
        links.silent =
            self.committee.sites().filter(|it| !voters.has_site_quorum(*it)).map(since).collect();
        let is_quorum = voters.is_quorum()
            && (voters.has_site_quorum(self.committee.site_of(self.me))
                || !self.is_member(self.me));
        links.outage_at = match is_quorum || links.up.len() + 1 == self.committee.n() {
            true => None,
            false => links.outage_at.or_else(|| Some(Instant::now() + OUTAGE_GRACE)),
        };
    }

    /// Returns the reachable replicas whose counters' keys do not count.
    fn without_vote(&self, links: &LinksUp) -> Vec<ReplicaId> {
        let is_reached = |id: &ReplicaId| *id == self.me || links.up.contains(id);
        links.restarted.iter().copied().filter(is_reached).collect()
    }

    /// Whether this replica and its reachable peers are too few for a quorum now.
    pub(crate) fn lacks_quorum(&self) -> bool {
        self.links.borrow().outage_at.is_some()
    }

    /// Returns a refusal if the quorum has been unreachable for longer than the grace period.
    pub(crate) fn outage(&self) -> Option<Refusal> {
        let outage_at = self.links.borrow().outage_at;
        outage_at.is_some_and(|at| at <= Instant::now()).then(|| self.refusal())
    }

    /// Whether a replica is reached; this one always is.
    pub(crate) fn reaches(&self, replica: ReplicaId) -> bool {
        replica == self.me || self.links.borrow().up.contains(&replica)
    }

    /// Returns for how long too few replicas of a site have been reached, if they are too few.
    pub(crate) fn silence(&self, site: SiteId) -> Option<Duration> {
        self.links.borrow().silent.get(&site).map(Instant::elapsed)
    }

    /// Builds the refusal that names the missing replicas.
    pub(crate) fn refusal(&self) -> Refusal {
        let links = self.links.borrow();
        let missing = self.committee.replicas().filter(|id| *id != self.me);
        let missing: Vec<_> = missing.filter(|id| !links.up.contains(id)).collect();
        if self.committee.has_sites() {
            return codes::NO_QUORUM.refusal(format!(
                "{} does not reach {}, so it has no quorum: it needs {} replicas in each of {} \
                 sites, including its own; try a gateway in another site",
                self.me,
                names(&missing),
                self.committee.site().quorum(),
                self.committee.site_majority(),
            ));
        }
        let (reached, quorum, n) =
            (links.up.len() + 1, self.committee.quorum(), self.committee.n());
        let without_vote = self.without_vote(&links);
        if reached >= quorum && !without_vote.is_empty() {
            return codes::NO_QUORUM.refusal(format!(
                "there is no quorum: the trusted counter of {} restarted, and its new key counts \
                 only when all {n} replicas have agreed to it; r{} does not reach {}",
                names(&without_vote),
                self.me.0,
                names(&missing),
            ));
        }
        codes::NO_QUORUM.refusal(format!(
            "r{} does not reach {}, so there is no quorum: {quorum} of {n} replicas are needed, \
             and {reached} {} reachable",
            self.me.0,
            names(&missing),
            if reached == 1 { "is" } else { "are" },
        ))
    }

    /// Completes when an outage begins, or while one lasts.
    pub(crate) async fn outage_begins(&self) {
        let mut links = self.links.subscribe();
        loop {
            let outage_at = links.borrow_and_update().outage_at;
            let begins = async {
                match outage_at {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = begins => return,
                // This cannot fail, because `self` owns the sender.
                _ = links.changed() => {}
            }
        }
    }

    /// Completes when a quorum is reached again.
    pub(crate) async fn outage_ends(&self) {
        let mut links = self.links.subscribe();
        let _ = links.wait_for(|links| links.outage_at.is_none()).await;
    }
}

/// Formats replicas as `r1`, `r1 and r2`, or `r1, r2 and r3`.
pub(crate) fn names(replicas: &[ReplicaId]) -> String {
    let names: Vec<_> = replicas.iter().map(|id| format!("r{}", id.0)).collect();
    match names.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => "nobody".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    fn reachability() -> Reachability {
        Reachability::new(ReplicaId(0), Committee::new(4, FaultModel::Bft).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_names_the_missing_replicas_and_ends_with_the_quorum() {
        let reachability = reachability();
        assert!(
            reachability.lacks_quorum() && reachability.outage().is_none(),
            "the others may be starting"
        );
        [1, 2, 3].into_iter().for_each(|peer| reachability.link(ReplicaId(peer), true));
        reachability.link(ReplicaId(3), false);
        assert!(!reachability.lacks_quorum(), "one may be missing");
        reachability.link(ReplicaId(2), false);
        let before = Instant::now();
        reachability.outage_begins().await;
        assert_eq!(before.elapsed().as_secs(), 0, "within a second");
        let refusal = reachability.outage().unwrap();
        assert_eq!((refusal.status, refusal.code), (503, "no-quorum"));
        assert!(refusal.detail.contains("r0 does not reach r2 and r3,"), "{}", refusal.detail);
        reachability.link(ReplicaId(2), true);
        reachability.outage_ends().await;
        assert!(reachability.outage().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_counter_and_a_missing_replica_are_an_outage_until_all_are_reached() {
        let reachability =
            Reachability::new(ReplicaId(1), Committee::new(3, FaultModel::Hybrid).unwrap());
        reachability.link(ReplicaId(0), true);
        reachability.counters_restarted(vec![ReplicaId(2)]);
        assert!(!reachability.lacks_quorum(), "r0 and r1 vote");
        reachability.counters_restarted(vec![ReplicaId(0)]);
        reachability.outage_begins().await;
        let detail = reachability.outage().unwrap().detail;
        assert!(detail.contains("counter of r0 restarted"), "{detail}");
        assert!(detail.ends_with("r1 does not reach r2"), "{detail}");
        reachability.link(ReplicaId(2), true);
        assert!(!reachability.lacks_quorum(), "all three can agree to the key");
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_that_breaks_for_a_moment_is_no_outage() {
        let reachability = reachability();
        [1, 2].into_iter().for_each(|peer| reachability.link(ReplicaId(peer), true));
        for _ in 0..5 {
            reachability.link(ReplicaId(2), false);
            let outage = tokio::time::timeout(OUTAGE_GRACE / 2, reachability.outage_begins());
            assert!(outage.await.is_err());
            reachability.link(ReplicaId(2), true);
        }
        assert!(reachability.outage().is_none());
    }

    #[tokio::test]
    async fn a_quorum_of_sites_must_include_the_own_one() {
        let committee = Committee::new(12, FaultModel::Bft).unwrap().with_sites(3).unwrap();
        let reaching = |peers: &[u16]| {
            let reachability = Reachability::new(ReplicaId(0), committee);
            peers.iter().for_each(|peer| reachability.link(ReplicaId(*peer), true));
            let silent = committee.sites().filter(|site| reachability.silence(*site).is_some());
            (reachability.lacks_quorum(), silent.map(|site| site.0).collect::<Vec<_>>())
        };
        assert_eq!(reaching(&[1, 2, 4, 5, 6]), (false, vec![2]));
        assert_eq!(reaching(&[1, 2, 3, 4, 5, 8, 9]), (true, vec![1, 2]));
        assert_eq!(reaching(&[1, 4, 5, 6, 7, 8, 9, 10, 11]), (true, vec![0]));
    }
}
