//! Messages in flight: queues at both ends, and random faults on each directed link.
//!
//! ```text
//! depart   = max(now, up_free) + bytes * 8 / up        the sender's queue, and the pair's limit
//! arrive   = depart + delay                            loss, duplication, ordering, clogs
//! received = max(arrive, down_free + bytes * 8 / down) the receiver's queue
//! ```
//!
//! A message joins a shared queue (a site's exit, a clog, the receiver) only when it gets there.
//! Otherwise a distant message would delay one that was sent later from nearby. So a message takes
//! up to three events, and only one without bandwidth limits and clogs.
//!
//! - **Order.** An ordered link delivers messages in the order of sending, except for duplicates.
//!   Other links deliver each message after its own delay.
//! - **A clog** begins when a message is sent, and also delays that message. Messages that arrive
//!   during the clog are delivered together at its end, in order of arrival.
//! - **A full link** drops new messages before they enter the sender's queue.
//! - **A cut link** drops new messages, but those in flight arrive. Cuts add up: a link with two
//!   cuts works again when both have ended.
//! - **A lost message** still takes its time in the sender's queue.
//!
//! Each link has its own generator, and draws equally often for every message, whatever the
//! settings. So removing one kind of fault changes nothing else.

use crate::{
    reports::outcome::Counts,
    world::{
        network::{Delay, Network, jitter, transmission},
        regions::Region,
        rng::Rng,
    },
};
use quorate_types::Time;
use std::{collections::BTreeMap, time::Duration};

/// Where a message in flight is at its next event.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Stage {
    /// At the exit of its site. `delay` is the remaining travel time.
    Exit { delay: Duration },
    /// At the end of its link.
    Arrival,
    /// At the end of a clog.
    Released,
    /// Past the receiver's queue.
    Received,
}

/// The time and stage of a message's next event.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Hop {
    pub(crate) at: Time,
    pub(crate) stage: Stage,
}

/// All links between the nodes of a run. Nodes are identified by their indices.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    network: Network,
    nodes: Vec<Node>,
    /// Indexed by sender and receiver.
    links: Vec<Link>,
    /// The time at which each region's exit is free.
    exits: BTreeMap<Region, Time>,
    counts: FaultCounts,
}

#[derive(Clone, Copy, Debug, Default)]
struct Node {
    up_free: Time,
    down_free: Time,
}

#[derive(Clone, Debug)]
struct Link {
    rng: Rng,
    /// The number of active cuts.
    cuts: u32,
    in_flight: usize,
    /// The time at which the pair's bandwidth limit lets the next message out.
    free: Time,
    /// The arrival time of the last message that must stay in order.
    last: Time,
    clogged_until: Time,
}

/// How often messages met each fault.
#[derive(Clone, Copy, Debug, Default)]
struct FaultCounts {
    cut: u64,
    full: u64,
    lost: u64,
    repeated: u64,
    clogs: u64,
    queued: u64,
}

/// The random decisions for one message.
struct MessageDraw {
    lost: bool,
    delay: Duration,
    /// The delay of a duplicate, from the time of departure.
    duplicate: Option<Duration>,
    /// How long the link clogs.
    clog: Option<Duration>,
}

impl Transport {
    /// Creates the links between `nodes` nodes.
    pub(crate) fn new(network: Network, nodes: usize, rng: &mut Rng) -> Self {
        let link = |_| Link {
            rng: rng.fork(),
            cuts: 0,
            in_flight: 0,
            free: Time::default(),
            last: Time::default(),
            clogged_until: Time::default(),
        };
        Self {
            network,
            nodes: vec![Node::default(); nodes],
            links: (0..nodes * nodes).map(link).collect(),
            exits: BTreeMap::new(),
            counts: FaultCounts::default(),
        }
    }

    /// Returns whether the length of messages matters.
    pub(crate) fn limits_bandwidth(&self) -> bool {
        self.network.bandwidth.is_some()
    }

    pub(crate) fn set_uplinks(&mut self, up: u64) {
        if let Some(bandwidth) = &mut self.network.bandwidth {
            bandwidth.up = up;
        }
    }

    /// The time at which a machine's uplink has sent everything so far.
    pub(crate) fn uplink_free(&self, machine: usize) -> Time {
        self.nodes.get(machine).map(|node| node.up_free).unwrap_or_default()
    }

    /// The shortest round trip between two nodes.
    pub(crate) fn round_trip(&self, from: usize, to: usize) -> Duration {
        match self.network.delay {
            Delay::Even { least, .. } | Delay::Tail { least, .. } => least * 2,
            Delay::Regions { .. } => self.region(from).one_way(self.region(to)) * 2,
        }
    }

    /// Sends a message. Returns its first hop, and that of its duplicate if it has one.
    pub(crate) fn send(
        &mut self,
        now: Time,
        from: usize,
        to: usize,
        bytes: u64,
    ) -> [Option<Hop>; 2] {
        let regions = (self.region(from), self.region(to));
        let index = self.link_index(from, to);
        let (link, network) = (&mut self.links[index], &self.network);
        let chance = link.draw(network, regions.0, regions.1);
        if link.cuts > 0 {
            self.counts.cut += 1;
            return [None, None];
        }
        if network.capacity.is_some_and(|max| link.in_flight >= max) {
            self.counts.full += 1;
            return [None, None];
        }
        let (mut depart, mut exit) = (now, false);
        if let (Some(bandwidth), Some(node)) = (&network.bandwidth, self.nodes.get_mut(from)) {
            let begin = now.max(node.up_free);
            depart = begin.plus(transmission(bytes, bandwidth.up));
            node.up_free = depart;
            if let Some(rate) = bandwidth.pair(regions.0, regions.1) {
                link.free = begin.max(link.free).plus(transmission(bytes, rate));
                depart = depart.max(link.free);
            }
            exit = bandwidth.site.is_some() && regions.0 != regions.1;
        }
        if let Some(duration) = chance.clog
            && link.clogged_until < now
        {
            self.counts.clogs += 1;
            link.clog(now.plus(duration));
        }
        if chance.lost {
            self.counts.lost += 1;
            return [None, None];
        }
        link.in_flight += 1;
        let first = match exit {
            true => Hop { at: depart, stage: Stage::Exit { delay: chance.delay } },
            false => link.arrival(network, depart, chance.delay),
        };
        let duplicate = chance.duplicate.map(|after| {
            self.counts.repeated += 1;
            link.in_flight += 1;
            Hop { at: depart.plus(after), stage: Stage::Arrival }
        });
        [Some(first), duplicate]
    }

    /// Handles a hop that is due. Returns the next hop, or `None` if the message is received.
    pub(crate) fn hop(
        &mut self,
        now: Time,
        from: usize,
        to: usize,
        bytes: u64,
        stage: Stage,
    ) -> Option<Hop> {
        let region = self.region(from);
        let index = self.link_index(from, to);
        let (link, bandwidth) = (self.links.get_mut(index)?, self.network.bandwidth.as_ref());
        match (stage, bandwidth) {
            (Stage::Exit { delay }, _) => {
                let free = self.exits.entry(region).or_default();
                let rate = bandwidth.and_then(|bandwidth| bandwidth.site).unwrap_or(u64::MAX);
                self.counts.queued += u64::from(*free > now);
                *free = now.max(*free).plus(transmission(bytes, rate));
                return Some(link.arrival(&self.network, *free, delay));
            }
            (Stage::Arrival, _) if now <= link.clogged_until => {
                return Some(Hop { at: link.clogged_until, stage: Stage::Released });
            }
            (Stage::Arrival | Stage::Released, Some(bandwidth)) => {
                let node = self.nodes.get_mut(to)?;
                let received_at = node.down_free.plus(transmission(bytes, bandwidth.down));
                node.down_free = now.max(received_at);
                if received_at > now {
                    self.counts.queued += 1;
                    return Some(Hop { at: received_at, stage: Stage::Received });
                }
            }
            (Stage::Arrival | Stage::Released | Stage::Received, _) => {}
        }
        link.in_flight = link.in_flight.saturating_sub(1);
        None
    }

    /// Adds a cut to a directed link.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        let index = self.link_index(from, to);
        self.links[index].cuts += 1;
    }

    /// Removes one cut from a directed link.
    pub(crate) fn restore(&mut self, from: usize, to: usize) {
        let index = self.link_index(from, to);
        self.links[index].cuts = self.links[index].cuts.saturating_sub(1);
    }

    /// Whether the link between two machines is cut in either direction.
    pub(crate) fn is_cut(&self, one: usize, other: usize) -> bool {
        [(one, other), (other, one)]
            .iter()
            .any(|(from, to)| self.links[self.link_index(*from, *to)].cuts > 0)
    }

    /// Returns all directed links that are cut.
    pub(crate) fn cuts(&self) -> impl Iterator<Item = (usize, usize)> {
        let n = self.nodes.len().max(1);
        let cut = self.links.iter().enumerate().filter(|(_, link)| link.cuts > 0);
        cut.map(move |(index, _)| (index / n, index % n))
    }

    /// Ends cuts, loss, duplication and capacity limits. Existing clogs run out, and no new ones
    /// begin.
    pub(crate) fn heal(&mut self) {
        self.network.heal();
        self.links.iter_mut().for_each(|link| link.cuts = 0);
    }

    /// Adds the fault counts to `injected`. `queue-wait` counts messages that waited for others at
    /// an exit or a receiver.
    pub(crate) fn count(&self, injected: &mut Counts) {
        let counts = self.counts;
        for (name, count) in [
            ("loss", counts.lost),
            ("replay", counts.repeated),
            ("clog", counts.clogs),
            ("queue-full", counts.full),
            ("cut-message", counts.cut),
            ("queue-wait", counts.queued),
        ] {
            if count > 0 {
                *injected.entry(name).or_default() += count;
            }
        }
    }

    /// Returns a node's region, or the default if the network has no regions.
    fn region(&self, node: usize) -> Region {
        let Delay::Regions { regions, .. } = &self.network.delay else { return Region::default() };
        let region = node.checked_rem(regions.len()).and_then(|region| regions.get(region));
        region.copied().unwrap_or_default()
    }

    fn link_index(&self, from: usize, to: usize) -> usize {
        assert!(from.max(to) < self.nodes.len(), "a link from {from} to {to}");
        from * self.nodes.len() + to
    }
}

impl Link {
    /// Draws all random decisions for a message, even for faults that are turned off.
    fn draw(&mut self, network: &Network, from: Region, to: Region) -> MessageDraw {
        let delay = |rng: &mut Rng| match &network.delay {
            Delay::Even { least: min, jitter } => *min + up_to(rng, *jitter),
            Delay::Tail { least: min, mean } => *min + tail(rng, mean.saturating_sub(*min)),
            Delay::Regions { jitter_permille, .. } => {
                let distance = from.one_way(to);
                distance + up_to(rng, jitter(distance, *jitter_permille))
            }
        };
        let first = delay(&mut self.rng);
        let chance = self.rng.draw();
        let happens = |bits: u32, permille| (((chance >> bits) & 0xffff) * 1_000) >> 16 < permille;
        let mut rare = self.rng.fork();
        let duplicate = happens(0, network.replay_permille).then(|| {
            // Half of the duplicates arrive promptly, because a late one may have no effect.
            let later = if rare.permille(500) { Network::REPLAY_AFTER_MAX } else { Duration::ZERO };
            delay(&mut rare) + up_to(&mut rare, later)
        });
        let clog = happens(16, network.clog_permille).then(|| up_to(&mut rare, network.clog_max));
        MessageDraw { lost: happens(32, network.loss_permille), delay: first, duplicate, clog }
    }

    /// Returns the arrival of a message that departs at `depart`.
    fn arrival(&mut self, network: &Network, depart: Time, delay: Duration) -> Hop {
        let mut at = depart.plus(delay);
        if network.in_order {
            at = at.max(self.last);
            self.last = at;
        }
        Hop { at, stage: Stage::Arrival }
    }

    /// Clogs the link. Later messages stay behind those that wait for the clog's end.
    fn clog(&mut self, until: Time) {
        self.clogged_until = until;
        self.last = self.last.max(until.plus(Duration::from_nanos(1)));
    }
}

/// Draws a duration from zero to `max`.
fn up_to(rng: &mut Rng, max: Duration) -> Duration {
    let max = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX - 1);
    Duration::from_nanos(rng.below(max.saturating_add(1)))
}

/// Draws from an exponential distribution with this mean. It avoids floating point, whose
/// logarithms differ between platforms. It computes -ln of a uniform number from the position of
/// its first bit, and interpolates log2 with a parabola whose error is below 0.01.
fn tail(rng: &mut Rng, mean: Duration) -> Duration {
    const ONE: u128 = 1 << 32;
    // ln 2 and the parabola's curvature, with 32 fractional bits.
    const LN_2: u128 = 2_977_044_472;
    const CURVATURE: u128 = 1_482_000_000;
    let drawn = rng.draw() | 1;
    let zeros = drawn.leading_zeros();
    let fraction = u128::from(((drawn << zeros) << 1) >> 32);
    let log_2 = fraction + ((CURVATURE * fraction) >> 32) * (ONE - fraction) / ONE;
    let halvings = u128::from(zeros + 1) * ONE - log_2;
    let nanos = mean.as_nanos() * ((halvings * LN_2) >> 32) / ONE;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
