//! Measures what limits a cluster whose replicas have their own machines. A program, its guard and
//! the replica's host thread take turns, so their processor times add up to the *serial time*.

use super::{
    Scenario, connections,
    programs::{FILES, FLASK, start_alone},
    rounds, seconds,
};
use crate::{
    find_program,
    measure::{
        load::{Load, Request},
        options::{Flag, Kind},
        runner::{Report, Runner},
        system::{System, metric},
        table::{Column, Table},
        usage::{Usage, threads},
    },
    require_program, stdout_of,
};
use std::{collections::BTreeSet, path::Path, process::Command};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "serial",
    about: "the time per write of Flask, Django and PHP with SQLite, at one replica and alone",
    flags: &[
        Flag::new("baseline", Kind::Text, "", "a second `quorate` binary to compare with"),
        connections("32"),
        rounds("3"),
        seconds("5"),
    ],
    run,
};

/// Each program's name in the table, the tool that it needs, and the command that starts it.
const PROGRAMS: [(&str, &str, &str); 3] = [
    ("Flask", "gunicorn", FLASK),
    ("Django", "django-admin", "exec gunicorn -b 127.0.0.1:$PORT notes_django:app"),
    ("PHP", "php", "exec php -q -S 127.0.0.1:$PORT notes.php"),
];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let times = ["alone µs", "program µs", "guard µs", "host µs", "waits"];
    let ratios = ["serial time / alone", "rate on its own core / alone"];
    let columns =
        [&times.map(|heading| Column::Median(heading, 0))[..], &ratios.map(Column::Ratio)].concat();
    let mut table = Table::new(&["program", "binary"], &columns);
    let mut binaries = vec![("this", runner.quorate.clone())];
    if let Some(baseline) = runner.options.text("baseline") {
        binaries.push(("baseline", require_program(baseline)?));
    }
    for _ in runner.rounds() {
        for (name, tool, line) in PROGRAMS {
            if find_program(tool).is_none() {
                eprintln!("skipped {name}: {tool} is not installed");
                continue;
            }
            let alone = start_alone(runner, FILES, line)?;
            let (alone_us, alone_rate) = measure_alone(runner, alone)?;
            for (label, binary) in &binaries {
                let (each, rate) =
                    measure_replica(runner, binary, &["--files", FILES, "--run", line])?;
                let serial_us = each.program_us + each.guard_us + each.host_us;
                let times =
                    [alone_us, each.program_us, each.guard_us, each.host_us, each.program_waits];
                let ratios = [serial_us / alone_us, rate / alone_rate];
                table.add(&[&name, label], &[&times[..], &ratios].concat());
            }
        }
        // The run that follows the lone program is often slower, so the binaries take turns.
        binaries.reverse();
    }
    let note = "Times are per write. The program waits at each stop, and for each request.";
    Ok(Report { notes: vec![note.to_owned()], ..Report::new([table]) })
}

fn writes(runner: &Runner, system: &System) -> Load {
    Load::new(&system.nodes, Request::get("/"), runner.options.number("connections"))
}

/// Returns the program's processor time per write, and its rate.
fn measure_alone(runner: &mut Runner, alone: System) -> Result<(f64, f64), String> {
    let load = writes(runner, &alone);
    runner.warm_up(&load)?;
    let before = Usage::of(&alone.pids);
    let sample = runner.sample(&load)?;
    let each = Usage::of(&alone.pids).per_request(before, sample.responses);
    Ok((each.processor_us, sample.per_second))
}

/// Gives one replica a core of its own. Returns its costs per write, and the rate at which its
/// instance executes while it has work. Only that rate includes wake-ups.
pub(super) fn measure_replica(
    runner: &mut Runner,
    binary: &Path,
    program: &[&str],
) -> Result<(Usage, f64), String> {
    let options = [program, &["--checkpoint-entries=0"]].concat();
    let cluster =
        System::start_cluster(binary, &runner.dir.join("quorate"), runner.port, &options)?;
    let (own, load) = (&cluster.pids[..1], writes(runner, &cluster));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    pin(&[std::process::id()], &format!("1-{}", cores - 1))?;
    pin(own, "0")?;
    runner.warm_up(&load)?;
    let (before, [calls_before, busy_before]) = (Usage::of(own), progress(&cluster)?);
    runner.sample(&load)?;
    let (after, [calls_after, busy_after]) = (Usage::of(own), progress(&cluster)?);
    pin(&[std::process::id()], &format!("0-{}", cores - 1))?;
    let calls = calls_after - calls_before;
    Ok((after.per_request(before, calls as u64), calls / (busy_after - busy_before)))
}

/// Keeps processes and their descendants on these cores.
fn pin(roots: &[u32], cores: &str) -> Result<(), String> {
    let processes = BTreeSet::from_iter(threads(roots).into_iter().map(|(process, _)| process));
    for process in processes {
        stdout_of(Command::new("taskset").args(["-apc", cores, &process.to_string()]))?;
    }
    Ok(())
}

/// Returns how many requests the first replica's instance has executed, and in how many seconds.
fn progress(cluster: &System) -> Result<[f64; 2], String> {
    let value = |name| metric(&cluster.operations[0], name);
    Ok([value("quorate_copy_calls_total")?, value("quorate_replay_seconds")?])
}
