//! Ten Azure regions, and the delays between them.
//!
//! The round-trip times are the medians that Azure published for June and July 2023
//! (`data/azure_rtt_ms.csv`). The one-way delay is half of the round trip. The round trip of 0.6 ms
//! inside a region is an assumption.

use std::{sync::LazyLock, time::Duration};

/// The published table: a line of names, then a line of times for each region.
const TABLE: &str = include_str!("../../data/azure_rtt_ms.csv");

static REGIONS: LazyLock<Vec<Row>> = LazyLock::new(|| read(TABLE));

struct Row {
    name: &'static str,
    /// Half of the round trip to each region, in the table's order.
    one_way: Vec<Duration>,
}

/// A region, as an index into the table.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Region(u8);

impl Region {
    /// Returns all regions in table order: six in North America, three in Europe, one in Asia.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..REGIONS.len()).filter_map(|index| u8::try_from(index).ok()).map(Self)
    }

    /// Finds a region by its name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|region| region.name() == name)
    }

    /// Returns Azure's name for it, such as `eastus`.
    #[must_use]
    pub fn name(self) -> &'static str {
        REGIONS.get(usize::from(self.0)).map_or("", |row| row.name)
    }

    /// Returns whether it is in North America.
    #[must_use]
    pub fn is_american(self) -> bool {
        self.name().contains("us") || self.name().starts_with("canada")
    }

    /// Returns whether it is in Asia.
    #[must_use]
    pub fn is_asian(self) -> bool {
        self.name().contains("asia")
    }

    /// Returns the one-way delay to another region, or inside this one.
    #[must_use]
    pub fn one_way(self, to: Self) -> Duration {
        let row = REGIONS.get(usize::from(self.0));
        row.and_then(|row| row.one_way.get(usize::from(to.0))).copied().unwrap_or_default()
    }

    /// Returns the two regions with the longest delay between them.
    pub(crate) fn farthest_pair() -> [Self; 2] {
        let pairs = Self::all().flat_map(|from| Self::all().map(move |to| [from, to]));
        pairs.max_by_key(|[from, to]| from.one_way(*to)).unwrap_or_default()
    }

    /// Assigns regions to `n` replicas round-robin, in the table's order, starting with this one.
    #[must_use]
    pub fn spread(self, n: usize) -> Vec<Self> {
        let regions: Vec<Self> = Self::all().collect();
        regions.iter().copied().cycle().skip(usize::from(self.0)).take(n).collect()
    }
}

/// Parses the built-in table. A malformed number counts as no delay, which the tests would detect.
fn read(table: &'static str) -> Vec<Row> {
    let lines = table.lines().filter(|line| !line.starts_with('#')).skip(1);
    lines
        .map(|line| {
            let (name, times) = line.split_once(',').unwrap_or_default();
            let one_way = |ms: &str| {
                let round_trip: f64 = ms.trim().parse().unwrap_or_default();
                Duration::from_secs_f64(round_trip / 2_000.0)
            };
            Row { name, one_way: times.split(',').map(one_way).collect() }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(name: &str) -> Region {
        Region::named(name).unwrap()
    }

    /// Returns the sorted round trips, in microseconds, from the first of `n` replicas to all of
    /// them, including itself.
    fn round_trips(n: usize) -> Vec<u128> {
        let regions = region("eastus").spread(n);
        let mut trips: Vec<_> =
            regions.iter().map(|to| 2 * regions[0].one_way(*to).as_micros()).collect();
        trips.sort_unstable();
        trips
    }

    #[test]
    fn delays_between_the_ten_regions_are_symmetric() {
        assert_eq!(Region::all().count(), 10);
        for a in Region::all() {
            for b in Region::all() {
                assert_eq!(a.one_way(b), b.one_way(a), "{} {}", a.name(), b.name());
                assert!(a.one_way(b) >= Duration::from_micros(300));
            }
            assert_eq!(a.one_way(a), Duration::from_micros(300));
            assert_eq!(Region::named(a.name()), Some(a));
        }
        let far = region("eastus").one_way(region("southeastasia"));
        assert_eq!(far, Duration::from_micros(111_250));
    }

    #[test]
    fn six_regions_are_american_and_one_is_asian() {
        assert_eq!(Region::all().filter(|region| region.is_american()).count(), 6);
        assert_eq!(Region::all().filter(|region| region.is_asian()).count(), 1);
        assert!(!region("uksouth").is_american());
    }

    /// These are the lower bounds for the latency of any engine.
    #[test]
    fn from_eastus_a_quorum_is_67_ms_away_a_majority_64_and_the_last_222() {
        for f in [6, 16, 32, 64, 100] {
            let (n, quorum) = (3 * f + 1, 2 * f + 1);
            let trips = round_trips(n);
            assert_eq!(trips[quorum - 1], 67_000, "n = {n}");
            assert_eq!(trips[n / 2], 64_000, "n = {n}");
            assert_eq!(trips[n - 1], 222_500, "n = {n}");
        }
    }

    #[test]
    fn replicas_are_spread_evenly_from_the_first_region() {
        let regions = region("southeastasia").spread(21);
        assert_eq!(regions[0].name(), "southeastasia");
        assert_eq!(regions[1].name(), "canadacentral");
        for region in Region::all() {
            let here = regions.iter().filter(|index| **index == region).count();
            assert_eq!(here, if region == regions[0] { 3 } else { 2 }, "{}", region.name());
        }
    }
}
