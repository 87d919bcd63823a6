//! The plans of replicas in sites: whole sites are cut off or lost, and representatives fail.

pub mod stories;
pub(crate) mod witness;

use crate::{
    faults::{
        adversary::Behaviour,
        plan::{Fault, Plan, links_across},
    },
    world::{cluster::CommitteeSize, machine_id::MachineLayout, rng::Rng},
};
use quorate_protocol::steward::turns_per_view;
use quorate_types::{ReplicaId, Time};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Separates these draws from the others of a seed.
const SITES_STREAM: u64 = 0x73_6974_6573;

/// The sites of a plan.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Sites {
    /// How many there are.
    pub count: u16,
    /// The site that never returns, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostSite>,
}

/// A site that is cut off forever. Its replicas go on, and clients still reach them.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LostSite {
    /// The site's number.
    pub site: u16,
    /// When it is cut off.
    #[serde(with = "crate::faults::plain")]
    pub at: Time,
}

/// Completes the sizes that a user gave. Most seeds have three sites of four replicas.
#[must_use]
pub fn size(seed: u64, replicas: Option<u16>, sites: Option<u16>) -> CommitteeSize {
    let (n, sites) = match (replicas, sites, Rng::new(seed ^ SITES_STREAM).below(10)) {
        (None, None, 0) => (20, 5),
        (None, None, 1) => (21, 3),
        (n, sites, _) => {
            let sites = sites.unwrap_or(3);
            (n.unwrap_or(sites.saturating_mul(4)), sites)
        }
    };
    CommitteeSize::in_sites(n, sites)
}

impl Plan {
    fn site_of(&self, replica: ReplicaId) -> u16 {
        replica.0 / (self.n / self.sites.map_or(1, |sites| sites.count.max(1))).max(1)
    }

    /// Whether a replica's site is lost at some time.
    pub(crate) fn loses(&self, replica: ReplicaId) -> bool {
        self.sites.and_then(|it| it.lost).is_some_and(|lost| lost.site == self.site_of(replica))
    }

    /// Whether the loss of a site separates two replicas now.
    pub(crate) fn separates(&self, now: Time, one: ReplicaId, other: ReplicaId) -> bool {
        self.sites.and_then(|it| it.lost).is_some_and(|lost| now >= lost.at)
            && self.loses(one) != self.loses(other)
    }

    /// Returns the fault that cuts a site off from all others.
    #[must_use]
    pub fn cut_site(&self, site: u16, duration: Duration) -> Fault {
        let layout = MachineLayout::new(self.n, &self.roles.twins);
        let side = layout.all().filter(|it| self.site_of(layout.replica_of(*it)) == site).collect();
        Fault::Cut { links: links_across(&layout.all().collect::<Vec<_>>(), &side, true), duration }
    }

    /// The timeout that suits the network becomes the turn timeout.
    pub(crate) fn scale_timeouts_to_sites(&mut self) {
        let turns = self.size().committee(self.engine).map_or(1, turns_per_view);
        self.tuning.view_timeout *= turns;
        self.end = self.healed.plus(self.end.since(self.healed) * turns);
        // Replacing a site skips its correct replicas too.
        self.checks_blame = false;
    }

    /// Adds faults of whole sites and of representatives.
    pub(crate) fn draw_site_faults(&mut self) {
        let Some(Sites { count, .. }) = self.sites else { return };
        let mut rng = Rng::new(self.seed.rotate_left(37) ^ SITES_STREAM);
        let mut site_and_time = || {
            // The first site leads, so its faults matter most.
            let site = rng.below(u64::from(count) + 1) % u64::from(count.max(1));
            (u16::try_from(site).unwrap_or(0), Time(rng.below(self.healed.0)))
        };
        let [(site, at), cuts @ ..] = [(); 3].map(|()| site_and_time());
        self.sites =
            Some(Sites { count, lost: rng.permille(250).then_some(LostSite { site, at }) });
        for (site, at) in cuts {
            let duration =
                self.tuning.view_timeout * u32::try_from(rng.range(1, 40)).unwrap_or(1) / 10;
            if rng.permille(400) {
                self.faults.push((at, self.cut_site(site, duration)));
                self.healed = self.healed.max(at.plus(duration));
                self.end = self.end.plus(duration);
            }
        }
        self.faults.sort_by_key(|(at, _)| *at);
        for behaviours in self.roles.byzantine.values_mut() {
            behaviours
                .extend(Behaviour::OF_REPRESENTATIVES.into_iter().filter(|_| rng.permille(200)));
        }
    }
}
