//! The figures of groups: the sharding paper's experiment, and the runs that support it.

use quorate_protocol::EngineKind;
use quorate_sim::fleet::{FleetConfig, estimate};

/// The paper's group size, and its seconds to send one block and for a proof of work.
const C: f64 = 100.0;
const S: f64 = 0.08;
const POW: f64 = 600.0;

/// The blocks of one round and their delay, from the number of groups and the time of a broadcast.
type Formula = fn(f64, f64) -> (f64, f64);

/// The first three are from the paper's tables 1 and 2. In the last, a leader sends its block to
/// its group and to the other leaders, and then all other blocks to its group.
const FORMULAS: [(&str, Formula); 4] = [
    ("Bitcoin-NG", |_, b| (1.0, b)),
    ("ELASTICO", |k, b| (k, POW + (1.0 + 6.0 / k) * b)),
    ("paper: formula", |k, b| (k, C * S + (3.0 / k + 2.0 / C) * b)),
    ("paper: bytes", |k, _| (k, (C + (k - 1.0) * (1.0 + C)) * S)),
];

/// The numbers of groups and members at which the model is compared with production code.
const CHECKED: [(u16, u16); 3] = [(16, 3), (4, 15), (1, 49)];

#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Sharding {
    /// A model of up to 1,000 nodes under ring, beside Bitcoin-NG and ELASTICO
    Groups,
    /// That model beside production code, at smaller sizes
    #[value(name = "groups-check")]
    Check,
    /// Production code with 1 to 16 groups, under pbft and ring
    #[value(name = "groups-scale")]
    Scale,
}

type AddRow<'a> = &'a mut dyn FnMut(&str, &[f64]);

impl Sharding {
    pub(super) fn columns(self) -> &'static [&'static str] {
        match self {
            Self::Groups => &["nodes", "blocks_per_hour", "delay_ms"],
            Self::Check => &["members", "blocks_per_hour", "delay_ms", "groups"],
            Self::Scale => &["groups", "requests_per_s", "median_ms"],
        }
    }

    pub(super) fn note(self) -> &'static str {
        match self {
            Self::Groups => {
                "A model, not a measurement. The others deliver all blocks to all nodes; ring \
                 delivers each only to its group."
            }
            Self::Check => "`code` is simulated, and `model` is not. Blocks of 1 MB at 100 Mbit/s.",
            Self::Scale => "Simulated, with 10,000 tenants, and groups of 4 (pbft) or 3 (ring).",
        }
    }

    pub(super) fn run(self, add: AddRow<'_>) -> Result<(), String> {
        match self {
            Self::Groups => compare_designs(add),
            Self::Check => check_model(add)?,
            Self::Scale => scale(add)?,
        }
        Ok(())
    }
}

/// Returns the model's blocks per hour, and its delay in milliseconds.
fn model(groups: u16, members: u16) -> [f64; 2] {
    let estimate = estimate(&FleetConfig::in_rings(groups, members, 1));
    [estimate.blocks_per_s * 3_600.0, estimate.block_delay.as_secs_f64() * 1_000.0]
}

fn compare_designs(add: AddRow<'_>) {
    for groups in 1..=10 {
        let [rate, delay] = model(groups, C as u16);
        add("ring", &[f64::from(groups) * C, rate, delay]);
    }
    for (name, formula) in FORMULAS {
        for k in (1..=10).map(f64::from) {
            let (blocks, delay) = formula(k, k * C * S);
            add(name, &[k * C, blocks * 3_600.0 / delay, delay * 1_000.0]);
        }
    }
}

fn check_model(add: AddRow<'_>) -> Result<(), String> {
    for (groups, members) in CHECKED {
        let [rate, delay] = model(groups, members);
        add("model", &[members.into(), rate, delay, groups.into()]);
    }
    for (groups, members) in CHECKED {
        let run = |clients| FleetConfig::in_rings(groups, members, clients).run();
        let (rate, delay) = (run(3)?.requests_per_s(), run(1)?.block_delay.as_secs_f64());
        add("code", &[members.into(), rate * 3_600.0, delay * 1_000.0, groups.into()]);
    }
    Ok(())
}

fn scale(add: AddRow<'_>) -> Result<(), String> {
    for (engine, members) in [(EngineKind::Pbft, 4), (EngineKind::Ring, 3)] {
        for groups in [1, 4, 16] {
            let report = FleetConfig::in_groups(engine, groups, members).run()?;
            let median_ms = report.median(|_| true).as_secs_f64() * 1_000.0;
            add(engine.name(), &[groups.into(), report.requests_per_s(), median_ms]);
        }
    }
    Ok(())
}
