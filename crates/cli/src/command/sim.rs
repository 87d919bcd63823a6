//! `quorate sim`: runs the engine, the pipeline and the ledger in virtual time, with faults that
//! are generated from a seed.
//!
//! | file | holds |
//! |---|---|
//! | [`swarm`] | runs many seeds, and prints a summary |
//! | [`run`] | runs one plan, and prints its trace and outcome |
//! | [`crash_points`] | repeats short runs, with a crash at every possible point |
//! | [`layer2`] | runs seeds of two sequencers in front of the replicas |
//! | [`figure`] | compares the engines in a table and a chart |
//! | [`calibrate`] | measures the cost of operations on this machine |
//! | [`table`] | formats numbers and rows |
//! | [`interrupt`] | handles Ctrl-C, so that a swarm can stop early and still report |

mod calibrate;
mod crash_points;
mod figure;
mod interrupt;
mod layer2;
mod run;
mod swarm;
mod table;

use crate::{Console, Exit, Failure};
use quorate_protocol::EngineKind;
use quorate_types::Committee;

#[derive(clap::Subcommand)]
pub(crate) enum SimCommand {
    /// Run one plan, and report what happened
    Run(Box<run::Run>),
    /// Run many seeds, and print a summary
    Swarm(swarm::Swarm),
    /// Repeat short plans, and crash one replica after each of its writes, messages and responses
    CrashPoints(crash_points::CrashPoints),
    /// Run seeds of layer 2: two sequencers in front of four replicas
    Layer2(layer2::Layer2),
    /// Compare the engines' throughput and latency in a table and a chart
    Figure(figure::Figure),
    /// Measure the CPU cost of operations on this machine, for the simulator's cost table
    Calibrate(calibrate::Calibrate),
}

impl SimCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Run(run) => run.run(console),
            Self::Swarm(swarm) => swarm.run(console),
            Self::CrashPoints(crash_points) => crash_points.run(console),
            Self::Layer2(layer2) => layer2.run(console),
            Self::Figure(figure) => figure.run(console),
            Self::Calibrate(calibrate) => calibrate.run(console),
        }
    }
}

/// The argument that selects the simulated engine.
#[derive(clap::Args)]
struct Engine {
    /// The ordering engine: pbft, or dqpbft, in which every replica proposes. With trusted
    /// counters, 2f+1 replicas are enough: hybster or dqhybster, and for large clusters
    /// linear-hybster or destiny. Without counters, for large clusters: linear-pbft or
    /// linear-dqpbft. For sites: steward [default: pbft; dqpbft in scenarios about lanes]
    #[arg(long, value_name = "E")]
    engine: Option<String>,
}

impl Engine {
    /// Returns the selected engine, or PBFT. Fails if it cannot run with this number of replicas.
    fn kind(&self, replicas: Option<u16>) -> Result<EngineKind, Failure> {
        self.kind_or(EngineKind::Pbft, replicas)
    }

    /// Like [`Self::kind`], with another default engine.
    fn kind_or(&self, default: EngineKind, replicas: Option<u16>) -> Result<EngineKind, Failure> {
        let kind = self.engine.as_deref().map_or(Ok(default), Self::named)?;
        let committee = replicas.map(|n| Committee::new(n, kind.fault_model()));
        let refused = |error| Failure::usage("config-no-quorum", error);
        committee.transpose().map_err(refused).map(|_| kind)
    }

    fn named(name: &str) -> Result<EngineKind, Failure> {
        EngineKind::simulated(name).ok_or_else(|| {
            let known = EngineKind::SIMULATED.map(EngineKind::name).join(", ");
            let message = format!("the simulator has no engine {name:?}");
            Failure::usage("config-unknown-engine", message)
                .hint(format!("this build has: {known}"))
        })
    }
}

/// The argument that divides the simulated replicas into sites.
#[derive(clap::Args)]
struct Sites {
    /// With --engine steward: the number of sites [default: 3, or the seed chooses]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(3..=25))]
    sites: Option<u16>,
}

impl Sites {
    /// Returns the number, if it suits the engine and the number of replicas.
    fn checked(&self, engine: EngineKind, replicas: Option<u16>) -> Result<Option<u16>, Failure> {
        if engine.has_sites() {
            let size = quorate_sim::faults::sites::size(0, replicas, self.sites);
            let message = "the sites must have equal sizes, with at least 4 replicas each";
            size.committee(engine).ok_or_else(|| Failure::usage("config-sites", message))?;
        } else if self.sites.is_some() {
            return Err(Failure::usage("config-sites", "--sites needs --engine steward"));
        }
        Ok(self.sites)
    }
}

/// The failure of a run whose faults are written for replicas without sites.
fn without_sites(name: &str) -> Failure {
    Failure::usage("scenario-unknown", format!("`{name}` has no sites, which `steward` needs"))
        .hint("use `quorate sim swarm --engine steward`, or the scenario `swarm`")
}
