//! Measures how fast a gateway's requests are ordered while others wait for its window.

use quorate_types::Time;
use std::time::Duration;

/// The shortest time over which the rate is measured.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rate {
    pub(crate) bytes: u64,
    pub(crate) time: Duration,
}

impl Rate {
    /// Whether this rate is above a percentage of another.
    pub(crate) fn exceeds(self, percent: u128, other: Self) -> bool {
        u128::from(self.bytes) * other.time.as_micros() * 100
            > u128::from(other.bytes) * self.time.as_micros() * percent
    }

    /// Whether it is clearly higher than another, and not only by chance.
    pub(crate) fn is_higher_than(self, other: Self) -> bool {
        self.exceeds(125, other)
    }
}

/// The rate of one uninterrupted queue. Without a queue, a rate shows only the demand.
#[derive(Debug)]
pub(super) struct Drain {
    /// When the current sample began, and how many bytes had been ordered then.
    began: (Time, u64),
    /// The earlier samples, of which the older ones count less.
    rate: Rate,
    samples: u64,
    /// Whether the rate has stopped growing. Before that, budgets and TCP are still probing.
    is_known: bool,
}

impl Drain {
    pub(super) fn new(now: Time, ordered_bytes: u64) -> Self {
        Self { began: (now, ordered_bytes), rate: Rate::default(), samples: 0, is_known: false }
    }

    /// Notes how many bytes have been ordered in all, up to a commit at this time.
    pub(super) fn learn(&mut self, committed_at: Time, ordered_bytes: u64) {
        let (since, before) = self.began;
        let sample = Rate { bytes: ordered_bytes - before, time: committed_at.since(since) };
        if sample.bytes == 0 || sample.time < SAMPLE_TIME {
            return;
        }
        self.began = (committed_at, ordered_bytes);
        self.samples += 1;
        self.is_known |= self.rate.bytes > 0 && !sample.is_higher_than(self.rate);
        let kept = if self.is_known { self.rate } else { Rate::default() };
        self.rate = Rate {
            bytes: kept.bytes * 3 / 4 + sample.bytes,
            time: kept.time * 3 / 4 + sample.time,
        };
    }

    /// Whether each sample so far was higher than the one before it.
    pub(super) fn is_growing(&self) -> bool {
        self.samples > 1 && !self.is_known
    }

    /// How long these bytes take, if the rate is known.
    pub(super) fn time_for(&self, bytes: usize) -> Option<Duration> {
        if !self.is_known {
            return None;
        }
        let micros = bytes as u128 * self.rate.time.as_micros() / u128::from(self.rate.bytes);
        Some(Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_known_only_once_it_has_stopped_growing() {
        let mut drain = Drain::new(Time(0), 0);
        let mut ordered = 0;
        let times = [(1, 1_000), (2, 2_000), (3, 4_000), (4, 4_000)].map(|(second, bytes)| {
            ordered += bytes;
            drain.learn(Time(0).plus(Duration::from_secs(second)), ordered);
            drain.time_for(20_000)
        });
        assert_eq!(times, [None, None, None, Some(Duration::from_secs(5))]);
    }
}
