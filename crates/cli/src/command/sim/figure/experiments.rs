//! The runs behind each figure. They follow section 5.3 of arXiv 2109.00097.

use quorate_protocol::EngineKind;
use quorate_sim::fleet::{
    FleetConfig, Incident, LoadReport,
    capacity::{Capacity, Design, estimate},
};
use quorate_types::{Committee, FaultModel};
use std::time::Duration;

/// The size of a vote, and of a request without its body, as the formulas assume them.
const VOTE_BYTES: f64 = 150.0;
const REQUEST_BYTES: f64 = 130.0;

/// The number of requests per client.
const ROUNDS: usize = 4;

/// The timeline: the length of a step, the steps at which a replica slows down and the first
/// primary is killed, and the number of steps.
const STEP: Duration = Duration::from_millis(500);
const SLOWED_AT_STEP: u32 = 6;
const KILLED_AT_STEP: u32 = 12;
const STEPS: u32 = 24;

/// The available figures.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(super) enum Experiment {
    /// Vary the number of replicas
    Replicas,
    /// Vary the number of requests per batch
    Batch,
    /// Vary the number of replicas, with f of them crashed
    Failed,
    /// Follow one run over time: the last replica slows down at 3 s, and the first is killed at 6 s
    Timeline,
}

impl Experiment {
    /// Returns the column names. The first three are always the variable, throughput and latency.
    pub(super) fn columns(self, is_saturated: bool) -> &'static [&'static str] {
        match self {
            Self::Replicas | Self::Failed if is_saturated => {
                &["replicas", "requests_per_s", "p50_ms", "model_per_s", "busy_percent"]
            }
            Self::Batch if is_saturated => {
                &["batch", "requests_per_s", "p50_ms", "model_per_s", "busy_percent"]
            }
            Self::Replicas => &[
                "replicas",
                "requests_per_s",
                "p50_ms",
                "busy_percent",
                "formula_per_s",
                "far_ms",
                "near_ms",
                "far_loaded_ms",
            ],
            Self::Batch => &["batch", "requests_per_s", "p50_ms", "busy_percent", "formula_per_s"],
            Self::Failed => &["replicas", "requests_per_s", "p50_ms", "busy_percent"],
            Self::Timeline => &["time_ms", "requests_per_s", "p50_ms"],
        }
    }

    /// Returns the default cluster sizes and the default number of clients.
    pub(super) fn defaults(self) -> (&'static [u16], u16) {
        match self {
            Self::Replicas => (&[4, 7, 10, 19, 31, 49], 16_000),
            Self::Batch => (&[19], 8_000),
            Self::Failed => (&[7, 19, 49], 16_000),
            Self::Timeline => (&[10], 1_000),
        }
    }

    /// Returns the runs for one engine and one cluster size.
    pub(super) fn settings(
        self,
        engine: EngineKind,
        replicas: u16,
        clients: usize,
    ) -> Vec<FleetConfig> {
        let base = FleetConfig::worldwide(engine, replicas);
        let base = FleetConfig { clients, requests: clients * ROUNDS, ..base };
        match self {
            Self::Replicas => vec![base],
            Self::Batch => {
                [10, 50, 200, 800].map(|batch| FleetConfig { batch, ..base.clone() }).into()
            }
            Self::Failed => {
                let f = Committee::new(replicas, engine.fault_model()).map_or(0, |it| it.f());
                let dead = (0..replicas).rev().take(f);
                let incidents = dead.map(|it| (Duration::ZERO, it, Incident::Killed)).collect();
                vec![FleetConfig { incidents, ..base }]
            }
            Self::Timeline => {
                let slowed = (STEP * SLOWED_AT_STEP, replicas - 1, Incident::Slowed(3));
                let incidents = vec![slowed, (STEP * KILLED_AT_STEP, 0, Incident::Killed)];
                let (time_max, view_timeout) = (STEP * STEPS, Duration::from_secs(1));
                vec![FleetConfig {
                    incidents,
                    time_max,
                    view_timeout,
                    requests: usize::MAX,
                    ..base
                }]
            }
        }
    }

    fn varied(self, config: &FleetConfig) -> f64 {
        if self == Self::Batch { config.batch as f64 } else { config.replicas.into() }
    }

    /// Returns the model's row for a saturated run.
    pub(super) fn model(self, config: &FleetConfig, design: Design) -> Vec<f64> {
        let Capacity { requests_per_s, latency } = estimate(config, design);
        vec![self.varied(config), requests_per_s, milliseconds(latency), requests_per_s]
    }

    /// Runs one configuration, and returns its rows.
    pub(super) fn run(self, config: &FleetConfig) -> Result<Vec<Vec<f64>>, String> {
        let load = config.run()?;
        if self == Self::Timeline {
            return Ok((0..STEPS).map(|step| timeline_row(&load, step)).collect());
        }
        let (is_saturated, rate) = (config.warm_up.is_some(), load.requests_per_s());
        let has_stalled =
            if is_saturated { rate == 0.0 } else { load.answers.len() < config.requests };
        if has_stalled {
            return Err("the run stalled".to_owned());
        }
        let mut row = vec![self.varied(config), rate, milliseconds(load.median(|_| true))];
        if is_saturated {
            row.extend([
                estimate(config, Design::Engine(config.engine)).requests_per_s,
                load.busiest.min(1.0) * 100.0,
            ]);
            return Ok(vec![row]);
        }
        row.push(load.busiest * 100.0);
        if self != Self::Failed {
            row.push(formula(config));
        }
        if self == Self::Replicas {
            let n = usize::from(config.replicas);
            let unloaded = FleetConfig { clients: n, requests: n * 6, ..config.clone() }.run()?;
            row.extend(far_and_near(config, &unloaded));
            row.push(far_and_near(config, &load)[0]);
        }
        Ok(vec![row])
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the row for one step of the timeline. It has no latency if no request was answered.
fn timeline_row(load: &LoadReport, step: u32) -> Vec<f64> {
    let times = STEP * step..STEP * (step + 1);
    let answers = load.answers.iter().filter(|answer| times.contains(&answer.at));
    let mut latencies: Vec<Duration> = answers.map(|answer| answer.latency).collect();
    latencies.sort_unstable();
    let requests = latencies.len() * usize::from(load.weight.get());
    let row = [milliseconds(times.end), requests as f64 / STEP.as_secs_f64()];
    row.into_iter().chain(latencies.get(latencies.len() / 2).copied().map(milliseconds)).collect()
}

/// Returns the latency at the half of the gateways that is farther from the first replica, and at
/// the nearer half.
fn far_and_near(config: &FleetConfig, load: &LoadReport) -> [f64; 2] {
    let n = usize::from(config.replicas);
    let mut gateways: Vec<usize> = (0..n).collect();
    gateways.sort_by_key(|at| config.distance(*at));
    let (near, far) = gateways.split_at(n / 2);
    [far, near].map(|half| {
        let medians = half.iter().map(|gateway| load.median(|at| at == *gateway));
        milliseconds(medians.sum()) / half.len() as f64
    })
}

/// Returns the requests per second that the bandwidth allows, by figure 2 of arXiv 2109.00097. Sent
/// and received bytes share the bandwidth.
fn formula(config: &FleetConfig) -> f64 {
    let n = f64::from(config.replicas);
    let faults = |replicas_per_fault: f64| ((n - 1.0) / replicas_per_fault).floor();
    let hybrid = config.engine.fault_model() == FaultModel::Hybrid;
    let live = n - faults(if hybrid { 2.0 } else { 3.0 });
    let batch = config.batch as f64;
    let payload = batch * (config.payload as f64 + REQUEST_BYTES);
    let (bytes_per_s, others) = (config.bits_per_s as f64 / 8.0, n - 1.0);
    let own_batch = others * (payload + 3.0 * VOTE_BYTES);
    let batches = match config.engine {
        EngineKind::Pbft | EngineKind::CometBft | EngineKind::Steward | EngineKind::Ring => {
            bytes_per_s / own_batch
        }
        EngineKind::Hybster => bytes_per_s / (others * (payload + VOTE_BYTES)),
        EngineKind::LinearHybster | EngineKind::LinearPbft => bytes_per_s / own_batch,
        // The paper has no formula for `linear-dqpbft`. This one omits its second phase.
        EngineKind::Destiny | EngineKind::LinearDqPbft => {
            let votes = 4.0 * others * VOTE_BYTES;
            live * bytes_per_s / (own_batch + (live - 1.0) * (payload + 3.0 * VOTE_BYTES) + votes)
        }
        // The paper has no formula for this engine. A lane and the order cost one vote each.
        EngineKind::DqHybster => {
            let (own_batch, votes) = (others * (payload + VOTE_BYTES), 2.0 * others * VOTE_BYTES);
            live * bytes_per_s / (own_batch + (live - 1.0) * (payload + votes) + votes)
        }
        EngineKind::DqPbft => {
            let from_others = (live - 1.0) * (payload + 4.0 * others * VOTE_BYTES);
            live * bytes_per_s / (own_batch + from_others + 4.0 * others * VOTE_BYTES)
        }
    };
    batches * batch
}
