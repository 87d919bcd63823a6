//! Measures what the mechanisms `settle` and `timers` cost a replica that has its own core.

use super::{
    Scenario, connections,
    programs::{FILES, FLASK},
    rounds, seconds,
    serial::measure_replica,
};
use crate::{
    find_program,
    measure::{
        runner::{Report, Runner},
        table::{Column, Table},
    },
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "timers",
    about: "the rates of Flask and Java with the mechanisms `settle` and `timers`, and without",
    flags: &[connections("32"), rounds("3"), seconds("5")],
    run,
};

/// Each program's name in the table, the tool that it needs, and the command that starts it.
const PROGRAMS: [(&str, &str, &str); 2] = [
    ("Flask", "gunicorn", FLASK),
    ("Java", "javac", "exec java -XX:TieredStopAtLevel=1 Counter.java $PORT"),
];

const MECHANISMS: [&str; 3] =
    ["trace,namespaces", "trace,namespaces,settle", "trace,namespaces,timers"];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let columns = [
        Column::Median("requests/s without", 0),
        Column::Ratio("`settle` / without"),
        Column::Ratio("`timers` / without"),
    ];
    let mut table = Table::new(&["program"], &columns);
    let binary = runner.quorate.clone();
    let mut order = [0, 1, 2];
    for _ in runner.rounds() {
        for (name, tool, line) in PROGRAMS {
            if find_program(tool).is_none() {
                eprintln!("skipped {name}: {tool} is not installed");
                continue;
            }
            let mut rates = [0.0; 3];
            for at in order {
                let program = ["--files", FILES, "--run", line, "--agree", MECHANISMS[at]];
                let options = [&program[..], &["--start-time=60"]].concat();
                rates[at] = measure_replica(runner, &binary, &options)?.1;
            }
            let [without, settle, timers] = rates;
            table.add(&[&name], &[without, settle / without, timers / without]);
        }
        order.rotate_left(1);
    }
    Ok(Report::new([table]))
}
