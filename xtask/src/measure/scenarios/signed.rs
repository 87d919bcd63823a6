//! Compares signed requests with unsigned ones, and with four threads that only verify signatures.
//!
//! The example `verifiers` of the crate `crypto` runs those threads. With wrk, all requests are
//! signed in advance, so that signing takes no processor time from the replicas.

use super::{PAYLOAD, Scenario, connection_rows, rounds, seconds};
use crate::{
    measure::{
        load::{Load, Sample},
        runner::{Report, Runner},
        table::{Column, P50, P99, Table},
    },
    numbers_from,
};
use std::process::Command;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "signed",
    about: "signed and unsigned requests, with a new cluster for each load",
    flags: &[connection_rows("100,200,400,800"), PAYLOAD, rounds("3"), seconds("10")],
    run,
};

const COLUMNS: [Column; 6] = [
    Column::Median("unsigned/s", 0),
    Column::Median("signed/s", 0),
    P50,
    P99,
    Column::Median("signed / one by one", 2),
    Column::Median("signed / in batches", 2),
];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let mut command = Command::new(runner.example("quorate-crypto", "verifiers")?);
    command.arg(runner.options.number("seconds").to_string());
    let mut table = Table::new(&["connections"], &COLUMNS);
    let mut verifiers = Table::new(&["four verifiers"], &[Column::Median("signatures/s", 0)]);
    for _ in runner.rounds() {
        let names = ["one_by_one_per_second", "in_batches_per_second"];
        let [one_by_one, in_batches] = numbers_from(&mut command, names)?;
        verifiers.add(&[&"one by one"], &[one_by_one]);
        verifiers.add(&[&"in batches"], &[in_batches]);
        for connections in runner.options.numbers("connections") {
            let mut measure = |is_signed: bool| {
                let cluster = runner.start_cluster(&[])?;
                let load = cluster.writes(runner.options.number("payload"), connections);
                let policy = is_signed.then(|| cluster.cluster_dir().join("policy.txt"));
                runner.measure(&Load { policy, ..load })
            };
            let unsigned = measure(false)?.per_second;
            let Sample { per_second: signed, p50_ms, p99_ms, .. } = measure(true)?;
            let values =
                [unsigned, signed, p50_ms, p99_ms, signed / one_by_one, signed / in_batches];
            table.add(&[&connections], &values);
        }
    }
    Ok(Report::new([table, verifiers]))
}
