//! Simulates throughput and latency under load, with one machine per replica.
//!
//! The processes run the production pipeline, but answers are not checked. Each machine has its own
//! network link, and one thread that works in rounds like the node's driver. Clients are next to
//! the gateways, and each sends its next request when it gets an answer. The costs of sockets, TLS
//! and HTTP are not modelled.
//!
//! This file has the configuration and the report. `machines` has the event loop, and `machine`
//! one replica's thread. `aggregate` estimates the results for groups too large to run.
//! [`capacity`] does so for one cluster.

mod aggregate;
mod calendar;
pub mod calibrate;
pub mod capacity;
mod groups;
mod machine;
mod machines;
#[cfg(test)]
mod tests;
mod wan;
mod weight;

pub use aggregate::{Estimate, estimate};
pub use groups::Groups;
pub use wan::{Wan, WanLink};

use crate::world::{
    network::{Bandwidth, Delay, Network},
    regions::Region,
};
use machines::Fleet;
use quorate_protocol::EngineKind;
use quorate_replica::ReplicaStatus;
use std::{collections::BTreeMap, num::NonZero, ops::Range, time::Duration};

/// The first quarter of the answers is not counted, because the queues are still filling.
const WARM_UP_DIVISOR: usize = 4;

/// The size of a write in a batch, without its body.
const REQUEST_BYTES: usize = 130;

/// A saturated run has clients for this much work, and counts no answer before this time.
const BACKLOG: Duration = Duration::from_millis(1_500);
const SATURATED_WEIGHT: NonZero<u16> = NonZero::new(10).unwrap();

/// The delay between two replicas of one site.
const SITE_DELAY: Duration = Duration::from_micros(100);

/// The configuration of a load run.
#[derive(Clone, Debug)]
pub struct FleetConfig {
    /// The ordering engine.
    pub engine: EngineKind,
    /// The number of replicas.
    pub replicas: u16,
    /// The regions, assigned to the replicas round-robin.
    pub regions: Vec<Region>,
    /// The bandwidth of each machine, in each direction.
    pub bits_per_s: u64,
    /// The size of each request's body, in bytes.
    pub payload: usize,
    /// How many of 100 requests are reads: `after` ones with sites, and otherwise `current` ones.
    pub read_percent: u8,
    /// The largest number of requests in a batch.
    pub batch: usize,
    /// How many writes one simulated write stands for. It has their bytes and their costs. All
    /// other fields count real requests.
    pub weight: NonZero<u16>,
    /// For a saturated run: the time after which answers count.
    pub warm_up: Option<Duration>,
    /// The number of clients. They are assigned to the live gateways, from the last one down.
    pub clients: usize,
    /// The number of answers after which the run ends.
    pub requests: usize,
    /// The time limit, from the first request.
    pub time_max: Duration,
    /// The engine's initial view timeout.
    pub view_timeout: Duration,
    /// The incidents, each with its time and its replica.
    pub incidents: Vec<(Duration, u16, Incident)>,
    /// A time at which the clients double, and the one region in which they do not.
    pub surge: Option<(Duration, Region)>,
    /// The sites and their links. They replace the regions.
    pub wan: Option<Wan>,
    /// The groups. With them, `replicas` counts those of one group.
    pub groups: Option<Groups>,
    /// The program that serves instead of `kv`.
    pub program: Option<Program>,
}

/// A program with one instance beside each replica.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// How long it takes for each request.
    pub call_time: Duration,
    /// Whether batches are kept even, as in production.
    pub has_even_batches: bool,
}

/// A fault of one replica during a load run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Incident {
    /// Its computations become slower by this factor.
    Slowed(u32),
    /// It is killed, and its clients leave.
    Killed,
    /// Likewise, but its links stay open.
    Hangs,
    /// It sends no messages of these kinds, which spaces separate.
    Withholds(&'static str),
}

/// One answer to a client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Answer {
    /// The time since the first request.
    pub at: Duration,
    /// How long the client waited.
    pub latency: Duration,
    /// The gateway that answered.
    pub gateway: usize,
}

/// The result of a load run.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadReport {
    /// All answers, in order.
    pub answers: Vec<Answer>,
    /// How many requests each answer stands for.
    pub weight: NonZero<u16>,
    /// The period whose answers count, in a saturated run.
    pub counted_time: Option<Range<Duration>>,
    /// Bytes that each machine sent.
    pub sent_bytes: Vec<u64>,
    /// The number of messages sent, by kind.
    pub messages: BTreeMap<&'static str, u64>,
    /// The utilisation of the busiest replica's thread, from 0 to 1.
    pub busiest: f64,
    /// The messages between sites, by kind.
    pub wan_messages: BTreeMap<&'static str, u64>,
    /// Their bytes, by kind.
    pub wan_bytes: BTreeMap<&'static str, u64>,
    /// The status of each replica at the end.
    pub statuses: Vec<ReplicaStatus>,
    /// With groups: the time from a proposal until 75 % of its group have executed it, which 90 %
    /// of the proposals keep.
    pub block_delay: Duration,
}

impl LoadReport {
    fn counted(&self) -> &[Answer] {
        let first = match &self.counted_time {
            Some(time) => self.answers.partition_point(|it| it.at < time.start),
            None => self.answers.len() / WARM_UP_DIVISOR,
        };
        &self.answers[first..]
    }

    /// Returns the throughput after the warm-up.
    #[must_use]
    pub fn requests_per_s(&self) -> f64 {
        let (answers, time) = match (self.counted(), &self.counted_time) {
            (all, Some(time)) => (all.len(), time.end - time.start),
            ([first, between @ .., last], None) if last.at > first.at => {
                (between.len() + 1, last.at - first.at)
            }
            _ => return 0.0,
        };
        (answers * usize::from(self.weight.get())) as f64 / time.as_secs_f64()
    }

    /// Returns the median latency at the gateways that `includes` selects.
    #[must_use]
    pub fn median(&self, includes: impl Fn(usize) -> bool) -> Duration {
        let answers = self.counted().iter().filter(|answer| includes(answer.gateway));
        let mut all: Vec<Duration> = answers.map(|answer| answer.latency).collect();
        all.sort_unstable();
        all.get(all.len() / 2).copied().unwrap_or_default()
    }
}

impl FleetConfig {
    /// Configures 512-byte writes in batches of 200, at 1 Gbit/s, across ten regions.
    #[must_use]
    pub fn worldwide(engine: EngineKind, replicas: u16) -> Self {
        let first = Region::named("eastus").unwrap_or_default();
        Self {
            engine,
            replicas,
            regions: first.spread(Region::all().count()),
            bits_per_s: 1_000_000_000,
            payload: 512,
            read_percent: 0,
            batch: 200,
            weight: NonZero::<u16>::MIN,
            warm_up: None,
            clients: replicas.into(),
            requests: 1_000,
            time_max: Duration::from_secs(600),
            // Requests wait long under load, and that must not cause a view change.
            view_timeout: Duration::from_secs(60),
            incidents: Vec::new(),
            surge: None,
            wan: None,
            groups: None,
            program: None,
        }
    }

    /// A fleet in sites, with requests of 200 bytes.
    #[must_use]
    pub fn in_sites(engine: EngineKind, wan: Wan) -> Self {
        let replicas = wan.sizes.iter().sum();
        Self { payload: 200, clients: 1, wan: Some(wan), ..Self::worldwide(engine, replicas) }
    }

    /// Groups in one region. Clients send requests for 10,000 tenants to any gateway.
    #[must_use]
    pub fn in_groups(engine: EngineKind, count: u16, replicas: u16) -> Self {
        let mut config = Self::worldwide(engine, replicas);
        config.regions.truncate(1);
        let (clients, groups) = (1_200 * usize::from(count), Some(Groups { count, routes: true }));
        Self { clients, requests: 20 * clients, groups, ..config }
    }

    /// The sharding paper's experiment: blocks of 1 MB at 100 Mbit/s, and clients that know their
    /// group. Each of a group's clients keeps one block on its way.
    #[must_use]
    pub fn in_rings(count: u16, replicas: u16, clients_each: usize) -> Self {
        Self {
            bits_per_s: 100_000_000,
            payload: 1_000_000,
            batch: 1,
            clients: clients_each * usize::from(count),
            requests: 16 * usize::from(count),
            view_timeout: Duration::from_secs(600),
            groups: Some(Groups { count, routes: false }),
            ..Self::in_groups(EngineKind::Ring, count, replicas)
        }
    }

    /// Keeps the cluster busy for 4.5 s, and counts the last three. All engines with lanes get the
    /// same number of clients, and so do all others.
    #[must_use]
    pub fn saturated(self) -> Self {
        let engine = if self.engine.has_lanes() { EngineKind::Destiny } else { EngineKind::Pbft };
        let rate = capacity::rate_max(&self, capacity::Design::Engine(engine));
        let clients = usize::try_from(BACKLOG.mul_f64(rate).as_secs()).unwrap_or(usize::MAX);
        Self {
            clients,
            weight: SATURATED_WEIGHT,
            warm_up: Some(BACKLOG),
            time_max: BACKLOG * 3,
            requests: usize::MAX,
            ..self
        }
    }

    /// Converts a number of real requests or clients.
    fn simulated(&self, count: usize) -> usize {
        count.div_ceil(self.weight.get().into())
    }

    fn region(&self, replica: usize) -> Region {
        self.regions.get(replica % self.regions.len().max(1)).copied().unwrap_or_default()
    }

    /// Runs the simulation.
    ///
    /// # Errors
    /// The reason why the run could not finish.
    pub fn run(&self) -> Result<LoadReport, String> {
        Fleet::start(self)?.run()
    }

    /// Returns the smallest one-way delay from the first machine to a replica.
    #[must_use]
    pub fn distance(&self, replica: usize) -> Duration {
        self.region(0).one_way(self.region(replica))
    }

    fn network(&self) -> Network {
        let rate = self.bits_per_s;
        Network {
            delay: match self.wan {
                Some(_) => Delay::Even { least: SITE_DELAY, jitter: Duration::ZERO },
                None => Delay::Regions { regions: self.regions.clone(), jitter_permille: 0 },
            },
            in_order: true,
            bandwidth: Some(Bandwidth {
                up: rate,
                down: rate,
                inside: None,
                overseas: None,
                site: None,
            }),
            ..Network::even(Duration::ZERO, Duration::ZERO)
        }
    }
}
