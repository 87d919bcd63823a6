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

use clap::Command;
use options::{COMMON, Options};
use runner::Runner;
use scenarios::SCENARIOS;
use std::{env, process::ExitCode};

const ABOUT: &str = "\
Prints Markdown tables with the median of all rounds. Fails if Quorate leaves a request unanswered.
Run it from the root of the repository, on an idle machine.

It builds what it needs with `--release`, unless $QUORATE names a binary. Then it looks for
example programs in `examples` next to that binary, or in $PLAIN, $VERIFIERS, $PROOF_COST and
$SHOPPERS. The load generator is wrk if that is installed, else `quorate bench`. wrk rounds the
connections down to a multiple of the nodes that it connects to.";

/// Runs the scenario that the first argument names.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let matches = command(|name| env::var(name).ok()).get_matches_from(arguments);
    for scenario in &SCENARIOS {
        if let Some(given) = matches.subcommand_matches(scenario.name) {
            return crate::exit_code(scenario.name, Runner::run(scenario, Options::of(given)));
        }
    }
    ExitCode::from(2)
}

/// Returns the parser. A flag overrides its variable in `environment`, which overrides the default.
fn command(environment: impl Fn(&str) -> Option<String>) -> Command {
    let scenarios = SCENARIOS.iter().map(|scenario| {
        let flags = scenario.flags.iter().chain(&COMMON).map(|flag| flag.argument(&environment));
        Command::new(scenario.name).about(scenario.about).args(flags)
    });
    Command::new("cargo xtask measure")
        .about(ABOUT)
        .no_binary_name(true)
        .args_override_self(true)
        .arg_required_else_help(true)
        .subcommands(scenarios)
}
