//! The links between the sites of a fleet.

use crate::world::network::transmission;
use quorate_types::Time;
use std::{collections::BTreeMap, time::Duration};

/// One direction between two sites.
#[derive(Clone, Copy, Debug)]
pub struct WanLink {
    /// The delay, one way.
    pub delay: Duration,
    /// The bandwidth.
    pub bits_per_s: u64,
    /// Links with the same number share their bandwidth.
    pub queue: usize,
}

/// Replicas in sites, under any engine. Their disks take no time, as in the paper on Steward.
#[derive(Clone, Debug)]
pub struct Wan {
    /// The number of replicas in each site.
    pub sizes: Vec<u16>,
    /// The link from each site to each other one.
    pub links: BTreeMap<(usize, usize), WanLink>,
}

impl Wan {
    /// Connects each pair of sites by the link that `link` returns for it.
    #[must_use]
    pub fn new(sizes: Vec<u16>, link: impl Fn(usize, usize) -> WanLink) -> Self {
        let pairs = (0..sizes.len()).flat_map(|from| (0..sizes.len()).map(move |to| (from, to)));
        let links = pairs.filter(|it| it.0 != it.1).map(|it| (it, link(it.0, it.1))).collect();
        Self { sizes, links }
    }

    /// Gives each pair of sites a link of its own, all of one kind.
    #[must_use]
    pub fn even(sizes: Vec<u16>, delay: Duration, bits_per_s: u64) -> Self {
        let count = sizes.len();
        Self::new(sizes, |from, to| WanLink { delay, bits_per_s, queue: from * count + to })
    }

    fn first_of(&self, site: usize) -> usize {
        self.sizes.iter().take(site).map(|size| usize::from(*size)).sum()
    }

    fn site_of(&self, replica: usize) -> usize {
        (1..self.sizes.len()).take_while(|site| self.first_of(*site) <= replica).count()
    }

    /// Spreads clients evenly, beginning with the last replica of the first site.
    pub(super) fn gateway_of(&self, client: usize) -> usize {
        let (site, round) = (client % self.sizes.len(), client / self.sizes.len());
        self.first_of(site + 1) - 1 - round % usize::from(self.sizes[site])
    }

    /// Returns the link between two replicas, unless they are in one site.
    pub(super) fn between(&self, from: usize, to: usize) -> Option<WanLink> {
        self.links.get(&(self.site_of(from), self.site_of(to))).copied()
    }
}

/// When each queue of the links is empty.
#[derive(Default)]
pub(super) struct WanQueues(BTreeMap<usize, Time>);

impl WanQueues {
    /// Queues a message, and returns when it arrives.
    pub(super) fn send(&mut self, now: Time, link: WanLink, bytes: u64) -> Time {
        let free = self.0.entry(link.queue).or_default();
        *free = now.max(*free).plus(transmission(bytes, link.bits_per_s));
        free.plus(link.delay)
    }
}
