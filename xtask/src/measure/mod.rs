//! `cargo xtask measure`: the runner of all benchmarks. The scripts in `bench/` call it.
//!
//! A scenario starts systems, applies loads, and adds one value per round to each cell of its
//! tables. The runner prints the medians as Markdown, and writes all rounds to a JSON record.
//! Every round visits all rows, so a machine that slows down affects all of them equally.
//!
//! | module | job |
//! |---|---|
//! | [`scenarios`] | lists the scenarios, and holds one module for each |
//! | [`options`] | parses flags and environment variables |
//! | [`runner`] | holds the state of one run, and writes the record |
//! | [`system`] | starts and stops processes |
//! | [`peers`] | starts and loads CometBFT, etcd and a server that does nothing |
//! | [`sequencers`] | watches, kills and restarts the sequencers of layer 2 |
//! | [`relay`] | delays a link |
//! | [`load`] | runs a load generator |
//! | [`writers`] | writes until an event, and times each request |
//! | [`table`], [`chart`] | print the results |
//! | [`usage`] | counts processor time and context switches |
//! | [`machine`] | reads the processor's name, the disk's speed and the use of resources |

mod chart;
mod load;
mod machine;
mod options;
mod peers;
mod relay;
mod runner;
mod scenarios;
mod sequencers;
mod system;
mod table;
mod usage;
mod writers;

use options::{COMMON, Flag, Options};
use runner::Runner;
use scenarios::{SCENARIOS, Scenario};
use std::{env, process::ExitCode};

const USAGE: &str = "\
cargo xtask measure SCENARIO [OPTIONS]

Prints Markdown tables with the median of all rounds. Fails if Quorate leaves a request unanswered.
Run it from the root of the repository, on an idle machine.

It builds what it needs with the profile `dist`, unless $QUORATE names a binary. Then it looks for
example programs in `examples` next to that binary, or in $PLAIN, $VERIFIERS, $PROOF_COST and
$SHOPPERS. The load generator is wrk if that is installed, else `quorate bench`. wrk rounds the
connections down to a multiple of the nodes that it connects to.";

/// Runs the scenario that the first argument names.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let name = arguments.first().map_or("--help", String::as_str);
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name);
    if arguments.is_empty() || crate::asks_for_help(arguments) {
        println!("{}", help(scenario.map_or(&SCENARIOS, std::slice::from_ref)));
        return ExitCode::SUCCESS;
    }
    let Some(scenario) = scenario else {
        return crate::usage_error(&format!("unknown scenario `{name}`"), &help(&SCENARIOS));
    };
    match Options::parse(scenario.flags, &arguments[1..], |name| env::var(name).ok()) {
        Ok(options) => crate::exit_code(name, Runner::run(scenario, options)),
        Err(error) => crate::usage_error(&error, &help(std::slice::from_ref(scenario))),
    }
}

fn help(scenarios: &[Scenario]) -> String {
    let lines = |flags: &[Flag]| flags.iter().map(Flag::help).collect::<String>();
    let sections = scenarios.iter().map(|scenario| {
        format!("{}: {}\n{}\n", scenario.name, scenario.about, lines(scenario.flags))
    });
    format!("{USAGE}\n\n{}every scenario:\n{}", sections.collect::<String>(), lines(&COMMON))
}
