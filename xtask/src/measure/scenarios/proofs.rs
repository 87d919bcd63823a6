//! Measures what the proof of one response costs the client and the gateway.
//!
//! A cluster first handles writes for `--seconds`, so that the proof has a realistic length. The
//! gateway's example `proof_cost` then times the production code on one saved response.

use super::{PAYLOAD, Scenario, rounds};
use crate::{
    measure::{
        options::{Flag, Kind},
        runner::{Report, Runner},
        table::{Column, Table},
    },
    numbers_from, stdout_of,
};
use std::process::Command;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "proofs",
    about: "the time to write and to verify a proof, on one core",
    flags: &[
        Flag::new("seconds", Kind::AtLeast(1), "10", "how long the log grows first"),
        PAYLOAD,
        rounds("5"),
    ],
    run,
};

fn run(runner: &mut Runner) -> Result<Report, String> {
    let program = runner.example("quorate-gateway", "proof_cost")?;
    let cluster = runner.start_cluster(&[])?;
    let load = cluster.writes(runner.options.number("payload"), 100);
    runner.sample(&load)?;
    let (policy, saved) = (cluster.cluster_dir().join("policy.txt"), runner.dir.join("exchange"));
    let url = format!("http://{}/kv/proof-cost", cluster.nodes[0]);
    let mut curl = Command::new(&runner.quorate);
    curl.args(["curl", "-X", "PUT", "-d", &load.request.body, &url]);
    stdout_of(curl.arg("--policy").arg(&policy).arg("--save").arg(&saved))?;
    drop(cluster);

    let mut command = Command::new(program);
    command.args([policy, saved.join("request.http"), saved.join("response.http")]);
    let names = ["verify_us", "text_us", "answer_us", "bare_us", "path", "proof_bytes"];
    let (mut table, mut note) = (Table::new(&["step"], &[Column::Median("µs", 1)]), String::new());
    for _ in runner.rounds() {
        let [verify, text, proven, bare, hashes, bytes] = numbers_from(&mut command, names)?;
        table.add(&[&"a client verifies a response"], &[verify]);
        table.add(&[&"a replica formats the proof"], &[text]);
        table.add(&[&"the gateway builds a response with a proof"], &[proven]);
        table.add(&[&"the gateway builds a response without a proof"], &[bare]);
        table.add(&[&"the time that a proof adds to a response"], &[text + proven - bare]);
        note = format!("The proof has {bytes} bytes, and its path has {hashes} hashes.");
    }
    Ok(Report { notes: vec![note], ..Report::new([table]) })
}
