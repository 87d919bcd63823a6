//! `quorate sim calibrate`: measures the cost of operations on this machine.

use crate::{Console, Exit, Failure};
use quorate_sim::fleet::calibrate::calibrate;
use serde_json::json;
use std::{collections::BTreeMap, time::Instant};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim calibrate\n  \
    quorate sim calibrate > crates/sim/data/costs.txt\n\n\
    Measures signatures, hashes, encoding, a pipeline step and a write of 512 bytes, in\n\
    nanoseconds on one core, with the libraries that replicas use. The fastest of several\n\
    rounds counts. Run it on an idle machine. The simulator takes its CPU costs from the\n\
    checked-in table.")]
pub(crate) struct Calibrate {}

impl Calibrate {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let started = Instant::now();
        let rows = calibrate(|| started.elapsed());
        if console.is_json() {
            let nanos = |picos: u64| picos as f64 / 1_000.0;
            let rows = rows.iter().map(|row| (row.operation.name(), nanos(row.picos)));
            console.json(&json!({ "nanoseconds": rows.collect::<BTreeMap<_, _>>() }));
        } else {
            console.line("# Nanoseconds on one core, as `quorate sim calibrate` prints them.");
            rows.iter().for_each(|row| console.line(row));
        }
        Ok(Exit::Done)
    }
}
