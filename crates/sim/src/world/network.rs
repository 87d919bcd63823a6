//! The link settings of a run: delay, bandwidth and faults.
//!
//! The settings are part of the plan, and the module `transport` moves messages according to them.
//! Partitions are not settings: each is a fault of the plan, with its own time.

use crate::world::{regions::Region, rng::Rng};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The kind of network that a plan's settings were drawn from.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// Built by [`Network::even`], not drawn.
    Even,
    /// A local network.
    Lan,
    /// Anything from a LAN to a bad WAN.
    Mixed,
    /// Some of the Azure regions.
    Wan,
    /// The harsh settings that TigerBeetle tests with.
    Harsh,
}

/// How long a message travels, excluding time in queues.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Delay {
    /// Uniformly distributed from `least` to `least + jitter`.
    Even {
        /// The minimum delay.
        #[serde(with = "crate::faults::plain")]
        least: Duration,
        /// The largest additional delay.
        #[serde(with = "crate::faults::plain")]
        jitter: Duration,
    },
    /// `least` plus an exponential tail: most messages arrive soon, a few very late.
    Tail {
        /// The minimum delay.
        #[serde(with = "crate::faults::plain")]
        least: Duration,
        /// The mean delay, including `least`.
        #[serde(with = "crate::faults::plain")]
        mean: Duration,
    },
    /// Half the round trip between two regions, plus jitter.
    Regions {
        /// The regions, assigned to the nodes round-robin.
        #[serde(rename = "places", with = "crate::faults::plain")]
        regions: Vec<Region>,
        /// The largest jitter, in thousandths of the delay.
        jitter_permille: u64,
    },
}

/// Bandwidth limits in bits per second. Without them, the length of messages is not measured.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Bandwidth {
    /// Out of a node, to all others together.
    pub up: u64,
    /// Into a node, from all others together.
    pub down: u64,
    /// From one node to another in the same region.
    pub inside: Option<u64>,
    /// From one node to another, between North America and Asia.
    pub overseas: Option<u64>,
    /// Out of a region, from all nodes in it together, to other regions.
    pub site: Option<u64>,
}

/// How links behave. Faults last until healing, other settings for the whole run.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// The profile that the settings were drawn from. It is only informative.
    pub profile: Profile,
    /// How long messages take.
    pub delay: Delay,
    /// Whether a link keeps messages in order, like one TCP connection. Otherwise messages can
    /// overtake each other, as they can when connections are reopened.
    pub in_order: bool,
    /// Messages per thousand that are lost, as when a connection breaks.
    pub loss_permille: u64,
    /// Messages per thousand that arrive twice, up to [`Self::REPLAY_AFTER_MAX`] apart.
    pub replay_permille: u64,
    /// Messages per thousand that clog their link, so that nothing arrives for a while.
    pub clog_permille: u64,
    /// The longest duration of a clog.
    #[serde(with = "crate::faults::plain")]
    pub clog_max: Duration,
    /// The largest number of messages in flight on a link. Further messages are dropped.
    pub capacity: Option<usize>,
    /// The bandwidth limits, if there are any.
    pub bandwidth: Option<Bandwidth>,
}

impl Network {
    /// The largest extra delay of a duplicate message.
    pub const REPLAY_AFTER_MAX: Duration = Duration::from_secs(2);

    /// Draws a LAN, a mixed network, a WAN or a harsh network.
    #[must_use]
    pub fn draw(rng: &mut Rng) -> Self {
        match rng.below(10) {
            0 | 1 => Self::draw_lan(rng),
            2..=5 => Self::draw_mixed(rng),
            6 | 7 => Self::draw_wan(rng),
            _ => Self::draw_harsh(rng),
        }
    }

    /// Returns a network without faults whose links all have the same delay.
    #[must_use]
    pub fn even(min: Duration, jitter: Duration) -> Self {
        Self {
            profile: Profile::Even,
            delay: Delay::Even { least: min, jitter },
            in_order: false,
            loss_permille: 0,
            replay_permille: 0,
            clog_permille: 0,
            clog_max: Duration::ZERO,
            capacity: None,
            bandwidth: None,
        }
    }

    /// Draws delays of 50 us to 1 ms, with hardly any loss.
    fn draw_lan(rng: &mut Rng) -> Self {
        let min = Duration::from_micros(rng.range(50, 300));
        let jitter = Duration::from_micros(rng.range(10, 700));
        Self {
            profile: Profile::Lan,
            in_order: rng.permille(500),
            loss_permille: maybe_up_to(rng, 200, 20),
            bandwidth: rng.permille(300).then(|| Bandwidth::draw(rng, 1_000)),
            ..Self::even(min, jitter)
        }
    }

    /// Draws anything from a quiet LAN to a bad WAN, with loss and duplication.
    fn draw_mixed(rng: &mut Rng) -> Self {
        let min = Duration::from_micros(rng.range(50, 10_000));
        let jitter = Duration::from_micros(rng.range(50, 30_000));
        Self {
            profile: Profile::Mixed,
            in_order: rng.permille(200),
            loss_permille: maybe_up_to(rng, 500, 150),
            replay_permille: maybe_up_to(rng, 500, 200),
            clog_permille: maybe_up_to(rng, 200, 5),
            clog_max: Duration::from_millis(rng.range(10, 2_000)),
            ..Self::even(min, jitter)
        }
    }

    /// Draws some regions with their real delays, mostly ordered links, and rare loss.
    fn draw_wan(rng: &mut Rng) -> Self {
        let all: Vec<Region> = Region::all().collect();
        let regions = rng.range(2, 10);
        let regions = (0..regions).filter_map(|_| rng.pick(&all).copied()).collect();
        Self {
            profile: Profile::Wan,
            delay: Delay::Regions { regions, jitter_permille: rng.range(0, 200) },
            in_order: rng.permille(800),
            loss_permille: maybe_up_to(rng, 500, 30),
            replay_permille: maybe_up_to(rng, 200, 30),
            clog_permille: maybe_up_to(rng, 200, 5),
            clog_max: Duration::from_millis(rng.range(100, 5_000)),
            bandwidth: rng.permille(500).then(|| Bandwidth::draw(rng, 10)),
            ..Self::even(Duration::ZERO, Duration::ZERO)
        }
    }

    /// Draws from the ranges that TigerBeetle tests with.
    fn draw_harsh(rng: &mut Rng) -> Self {
        let min = Duration::from_millis(rng.range(0, 30));
        let mean = Duration::from_millis(rng.range(30, 100));
        Self {
            profile: Profile::Harsh,
            delay: Delay::Tail { least: min, mean },
            in_order: rng.permille(200),
            loss_permille: maybe_up_to(rng, 700, 300),
            replay_permille: maybe_up_to(rng, 700, 500),
            clog_permille: maybe_up_to(rng, 500, 20),
            clog_max: Duration::from_millis(rng.range(100, 5_000)),
            capacity: rng.permille(500).then(|| usize::try_from(rng.range(2, 20)).unwrap_or(2)),
            bandwidth: rng.permille(200).then(|| Bandwidth::draw(rng, 10)),
        }
    }

    /// Ends loss, duplication, clogs and capacity limits. Delays and bandwidth stay.
    pub fn heal(&mut self) {
        self.loss_permille = 0;
        self.replay_permille = 0;
        self.clog_permille = 0;
        self.capacity = None;
    }

    /// Returns a slow round trip, as an operator would measure it: for 64 KiB, between the most
    /// distant nodes, at the 95th percentile of a tail.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        let one_way = match &self.delay {
            Delay::Even { least: min, jitter } => *min + *jitter,
            Delay::Tail { least: min, mean } => *min + mean.saturating_sub(*min) * 3,
            Delay::Regions { regions, jitter_permille } => {
                let from = |a: &Region| regions.iter().map(|b| a.one_way(*b)).max();
                let far = regions.iter().filter_map(from).max().unwrap_or_default();
                far + jitter(far, *jitter_permille)
            }
        };
        let slowest = self.bandwidth.as_ref().map_or(Duration::ZERO, Bandwidth::slowest_64_kib);
        one_way * 2 + slowest
    }
}

impl Bandwidth {
    /// Returns Azure's limits: `node` bits per second for each node, 6 Gbit/s for a pair inside a
    /// region, and 400 Mbit/s for a pair between North America and Asia.
    #[must_use]
    pub fn azure(node: u64) -> Self {
        let (inside, overseas) = (Some(6_000_000_000), Some(400_000_000));
        Self { up: node, down: node, inside, overseas, site: None }
    }

    /// Returns the limit between a node in one region and a node in another, if there is one.
    #[must_use]
    pub fn pair(&self, from: Region, to: Region) -> Option<u64> {
        if from == to {
            return self.inside;
        }
        let overseas = |_: &u64| {
            (from.is_american() && to.is_asian()) || (from.is_asian() && to.is_american())
        };
        self.overseas.filter(overseas)
    }

    /// Draws 1 to 1,000 times `mbits_min` Mbit/s per node, separately for each direction.
    fn draw(rng: &mut Rng, mbits_min: u64) -> Self {
        let draw = |rng: &mut Rng| mbits_min * 1_000_000 * 10_u64.pow(rng.below(4) as u32);
        let capped = rng.permille(500);
        let (up, down) = (draw(rng), draw(rng));
        let site = rng.permille(300).then(|| draw(rng));
        let Self { inside, overseas, .. } = Self::azure(up);
        let cap = |cap: Option<u64>| cap.filter(|_| capped);
        Self { up, down, inside: cap(inside), overseas: cap(overseas), site }
    }

    fn slowest_64_kib(&self) -> Duration {
        let rates = [Some(self.up), Some(self.down), self.site, self.overseas.or(self.inside)];
        rates.into_iter().flatten().map(|rate| transmission(1 << 16, rate)).sum()
    }
}

/// Returns how long it takes to transmit `bytes`.
pub(crate) fn transmission(bytes: u64, bits_per_s: u64) -> Duration {
    let nanos = u128::from(bytes) * 8_000_000_000 / u128::from(bits_per_s.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Returns `permille` thousandths of a duration.
pub(crate) fn jitter(duration: Duration, permille: u64) -> Duration {
    let nanos = duration.as_nanos() * u128::from(permille) / 1_000;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Draws a number from 1 to `max` with the given probability, and otherwise returns 0.
fn maybe_up_to(rng: &mut Rng, chance_permille: u64, max: u64) -> u64 {
    if rng.permille(chance_permille) { rng.range(1, max) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn all_profiles_are_drawn_within_their_ranges() {
        let mut rng = Rng::new(1);
        let mut seen = BTreeMap::new();
        for _ in 0..1_000 {
            let network = Network::draw(&mut rng);
            assert!(network.loss_permille <= 300 && network.replay_permille <= 500);
            assert!(network.clog_permille <= 20 && network.clog_max <= Duration::from_secs(5));
            assert!(network.capacity.is_none_or(|max| (2..=20).contains(&max)));
            assert!(network.round_trip() <= Duration::from_secs(1), "{network:?}");
            *seen.entry(network.profile).or_insert(0) += 1;
        }
        use Profile::{Harsh, Lan, Mixed, Wan};
        assert_eq!(seen.keys().copied().collect::<Vec<_>>(), [Lan, Mixed, Wan, Harsh]);
        assert!(seen.values().all(|&count| count > 100), "{seen:?}");
    }

    #[test]
    fn healing_ends_faults_and_leaves_distances() {
        let mut rng = Rng::new(2);
        for _ in 0..100 {
            let mut network = Network::draw(&mut rng);
            let trip = network.round_trip();
            network.heal();
            let faults = network.loss_permille + network.replay_permille + network.clog_permille;
            assert_eq!((faults, network.capacity), (0, None));
            assert_eq!(network.round_trip(), trip);
        }
    }

    #[test]
    fn the_slow_round_trip_is_between_the_farthest_regions() {
        let even = Network::even(Duration::from_millis(3), Duration::from_millis(2));
        assert_eq!(even.round_trip(), Duration::from_millis(10));
        let regions = ["eastus", "westus", "southeastasia"].map(|it| Region::named(it).unwrap());
        let delay = Delay::Regions { regions: regions.to_vec(), jitter_permille: 100 };
        let wan = Network { delay, ..even };
        assert_eq!(wan.round_trip(), Duration::from_micros(244_750));
    }

    #[test]
    fn transmission_time_is_bits_divided_by_rate() {
        assert_eq!(transmission(1_000, 8_000_000), Duration::from_millis(1));
        assert_eq!(transmission(125_000_000, 1_000_000_000), Duration::from_secs(1));
        assert_eq!(transmission(0, 1), Duration::ZERO);
    }

    #[test]
    fn azure_is_slow_between_america_and_asia_only() {
        let azure = Bandwidth::azure(1_000_000_000);
        let between = |a, b| azure.pair(Region::named(a).unwrap(), Region::named(b).unwrap());
        assert_eq!(between("westus2", "southeastasia"), Some(400_000_000));
        assert_eq!(between("southeastasia", "canadaeast"), Some(400_000_000));
        assert_eq!(between("westeurope", "southeastasia"), None);
        assert_eq!(between("eastus", "eastus"), Some(6_000_000_000));
        assert_eq!(between("eastus", "westus"), None);
    }
}
