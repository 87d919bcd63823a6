//! Runs seeds of layer 2 without the `quorate` binary, on one thread.
//!
//! ```text
//! cargo run -p quorate-sim --example layer2 -- FIRST COUNT   # a line for each of many seeds
//! cargo run -p quorate-sim --example layer2 -- SEED          # the trace of one
//! ```
//!
//! With `burst` before the numbers, the plans are bursts on slow links.

use quorate_sim::layer2::{Plan, run, run_traced, swarm::Summary};
use std::process::ExitCode;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1).peekable();
    let draw = if arguments.next_if_eq("burst").is_some() { Plan::burst } else { Plan::draw };
    let numbers: Result<Vec<u64>, _> = arguments.map(|number| number.parse()).collect();
    let has_passed = match numbers.as_deref() {
        Ok(&[seed]) => {
            let (outcome, lines) = run_traced(draw(seed));
            println!("{}", lines.join("\n"));
            outcome.failures.is_empty()
        }
        Ok(&[first, count]) => run_seeds(draw, first, count),
        _ => {
            eprintln!("usage: layer2 SEED, or layer2 FIRST COUNT");
            return ExitCode::from(2);
        }
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints a line for each seed, and then a summary. Returns whether all seeds passed.
fn run_seeds(draw: fn(u64) -> Plan, first: u64, count: u64) -> bool {
    let mut summary = Summary::default();
    for seed in (first..=u64::MAX).take(count.try_into().unwrap_or(usize::MAX)) {
        let outcome = run(draw(seed));
        match outcome.failures.first() {
            Some(failure) => println!("seed {seed} FAILS {failure}"),
            None => println!("seed {seed}: {} events, {:?}", outcome.events, outcome.checked),
        }
        summary.add(seed, outcome);
    }
    for (name, reached) in &summary.reached {
        println!("{name}: {} in {} seeds", reached.events, reached.seeds);
    }
    println!("{} of {count} seeds failed, hash {:016x}", summary.failed.len(), summary.hash);
    summary.failed.is_empty()
}
