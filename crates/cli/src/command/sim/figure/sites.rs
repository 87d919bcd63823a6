//! The runs behind figures 1 to 8 of the paper on Steward.
//!
//! Five sites of 16 replicas run against PBFT with 16 replicas in all. Both survive five faults.

use quorate_protocol::EngineKind;
use quorate_sim::fleet::{FleetConfig, Wan, WanLink};
use std::time::Duration;

pub(super) const ENGINES: [EngineKind; 2] = [EngineKind::Pbft, EngineKind::Steward];

pub(super) const COLUMNS: &[&str] = &[
    "clients",
    "requests_per_s",
    "p50_ms",
    "slowest_kbit_per_s",
    "wan_messages_per_slot",
    "wan_bytes_per_request",
];

/// The paper's range of clients, which the chart shows.
pub(super) const CLIENTS: [u16; 7] = [1, 5, 10, 15, 20, 25, 30];

/// A run ends after this long, because an engine may collapse on a full link.
const TIME_MAX: Duration = Duration::from_secs(20);

/// The delay in ms and the kbit/s between the US, Brazil, Sweden, Korea and Australia. The paper
/// gives only the extremes: 59, 289, 405 and 1,300.
const PLANETLAB: [&[(u64, u64)]; 5] = [
    &[],
    &[(110, 800)],
    &[(80, 1_100), (140, 600)],
    &[(59, 1_200), (289, 405), (160, 700)],
    &[(95, 1_300), (200, 500), (180, 600), (130, 800)],
];

/// The sites of CAIRN that are in the west. The first one leads, so every quorum needs the trunk.
const WESTERN_SITES: usize = 2;

/// The paper's networks.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(super) enum Topology {
    /// Five sites, 50 ms apart, with links of 10, 5 and 2.5 Mbit/s
    #[value(name = "sites-bandwidth")]
    Even,
    /// Five sites on five continents
    #[value(name = "sites-planetlab")]
    PlanetLab,
    /// Five sites on two coasts, with one link between the coasts
    #[value(name = "sites-cairn")]
    Cairn,
    /// Ten clients that read more and more: the paper's figures 3 and 4
    #[value(name = "sites-reads")]
    Reads,
}

fn link(ms: u64, kbit_per_s: u64, queue: usize) -> WanLink {
    WanLink { delay: Duration::from_millis(ms), bits_per_s: kbit_per_s * 1_000, queue }
}

impl Topology {
    /// Returns what the chart says about the network.
    pub(super) fn note(self) -> &'static str {
        match self {
            Self::Even => "Simulated. Each pair of sites has a link of 50 ms.",
            Self::Reads => "Simulated. Reads are `after` under steward, and `current` under pbft.",
            Self::PlanetLab => "Simulated. The links are assumed, between the paper's extremes.",
            Self::Cairn => "Simulated. Three sites are assumed in the east; the west leads.",
        }
    }

    /// Returns a number of clients that fills the slowest of the leading site's links.
    pub(super) fn saturating_clients(self) -> u16 {
        if self == Self::Even { 600 } else { 200 }
    }

    /// Returns one engine's clusters, each with the name of its line.
    pub(super) fn clusters(self, engine: EngineKind) -> Vec<(String, FleetConfig)> {
        let sizes = || if engine.has_sites() { vec![16; 5] } else { vec![4, 3, 3, 3, 3] };
        let own_queue = |from: usize, to: usize| 2 + from * 5 + to;
        let cluster = |suffix: &str, wan| {
            (format!("{}{suffix}", engine.name()), FleetConfig::in_sites(engine, wan))
        };
        match self {
            Self::Even => [(" 10 Mbit/s", 10_000), (" 5 Mbit/s", 5_000), (" 2.5 Mbit/s", 2_500)]
                .map(|(name, rate)| {
                    cluster(name, Wan::even(sizes(), Duration::from_millis(50), rate * 1_000))
                })
                .into(),
            Self::Reads => {
                vec![cluster("", Wan::even(sizes(), Duration::from_millis(50), 10_000_000))]
            }
            Self::PlanetLab => {
                let between = |from: usize, to: usize| {
                    let (ms, rate) = PLANETLAB[from.max(to)][from.min(to)];
                    link(ms, rate, own_queue(from, to))
                };
                vec![cluster("", Wan::new(sizes(), between))]
            }
            Self::Cairn => {
                let between = |from, to| match (from < WESTERN_SITES) == (to < WESTERN_SITES) {
                    true => link(2, 100_000, own_queue(from, to)),
                    false => link(38, 1_860, usize::from(from < to)),
                };
                vec![cluster("", Wan::new(sizes(), between))]
            }
        }
    }
}

/// Runs a cluster with this many clients, and returns the numbers that [`COLUMNS`] names.
pub(super) fn run(cluster: &FleetConfig, clients: u16) -> Result<Vec<f64>, String> {
    let requests = usize::from(clients) * if clients > 100 { 8 } else { 16 };
    let load =
        FleetConfig { clients: clients.into(), requests, time_max: TIME_MAX, ..cluster.clone() }
            .run()?;
    let (answers, is_complete) = (load.answers.len() as f64, load.answers.len() >= requests);
    let links = cluster.wan.iter().flat_map(|wan| wan.links.values());
    let slots = load.statuses.iter().map(|it| it.executed.0).fold(1, u64::max);
    Ok(vec![
        clients.into(),
        if is_complete { load.requests_per_s() } else { answers / TIME_MAX.as_secs_f64() },
        if load.answers.is_empty() { TIME_MAX } else { load.median(|_| true) }.as_secs_f64() * 1e3,
        links.map(|it| it.bits_per_s).min().unwrap_or(0) as f64 / 1e3,
        load.wan_messages.values().sum::<u64>() as f64 / slots as f64,
        load.wan_bytes.values().sum::<u64>() as f64 / answers.max(1.0),
    ])
}

pub(super) const READ_COLUMNS: &[&str] = &["read_percent", "requests_per_s", "p50_ms"];
pub(super) const READ_PERCENTS: [u8; 6] = [0, 25, 50, 75, 90, 100];

/// Returns one row of [`READ_COLUMNS`].
pub(super) fn run_reads(
    cluster: &FleetConfig,
    clients: u16,
    read_percent: u8,
) -> Result<Vec<f64>, String> {
    let (clients, requests) = (clients.into(), usize::from(clients) * 60);
    let load =
        FleetConfig { clients, requests, read_percent, time_max: TIME_MAX, ..cluster.clone() }
            .run()?;
    Ok(vec![read_percent.into(), load.requests_per_s(), load.median(|_| true).as_secs_f64() * 1e3])
}
