//! The table of scenarios. `bench/README.md` shows their results.

mod compare;
mod endurance;
mod engines;
mod faults;
mod groups;
mod growth;
mod latency;
mod layer2;
mod layer2_restarts;
mod overhead;
mod profile;
mod programs;
mod proofs;
mod serial;
mod session;
mod signed;
mod sites;
mod timers;
mod workers;

use super::{
    options::{Flag, Kind},
    runner::{Report, Runner},
};

/// One benchmark.
pub(super) struct Scenario {
    /// Its name on the command line and in the names of its files.
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) flags: &'static [Flag],
    pub(super) run: fn(&mut Runner) -> Result<Report, String>,
}

pub(super) const SCENARIOS: [Scenario; 19] = [
    compare::SCENARIO,
    profile::SCENARIO,
    faults::SCENARIO,
    signed::SCENARIO,
    growth::SCENARIO,
    engines::SCENARIO,
    sites::SCENARIO,
    groups::SCENARIO,
    programs::SCENARIO,
    overhead::SCENARIO,
    serial::SCENARIO,
    timers::SCENARIO,
    workers::SCENARIO,
    layer2::SCENARIO,
    layer2_restarts::SCENARIO,
    endurance::SCENARIO,
    proofs::SCENARIO,
    latency::SCENARIO,
    session::SCENARIO,
];

const PAYLOAD: Flag = Flag::new("payload", Kind::AtLeast(0), "512", "bytes per request body");

const fn rounds(default: &'static str) -> Flag {
    Flag::new("rounds", Kind::AtLeast(1), default, "how often each row is measured")
}

const fn seconds(default: &'static str) -> Flag {
    Flag::new("seconds", Kind::AtLeast(1), default, "the length of each measurement")
}

const fn connections(default: &'static str) -> Flag {
    Flag::new("connections", Kind::AtLeast(1), default, "the number of connections")
}

const fn connection_rows(default: &'static str) -> Flag {
    Flag::new("connections", Kind::Numbers, default, "the connections of each row")
}
