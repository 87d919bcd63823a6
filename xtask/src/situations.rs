//! Runs the matrix of situations and modes, each cell in its own process.
//!
//! The tables, the steps and the checks are integration tests of the command line
//! (`crates/cli/tests/it/situations.rs`). This module asks them for the cells, and schedules the
//! cells.

mod cell;
mod options;

use cell::{Cell, Programs};
use clap::Parser as _;
use options::Options;
use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::Write as _,
    process::ExitCode,
    sync::Mutex,
    thread,
    time::Instant,
};

/// The file that names the cells that passed, for `--resume`.
const PASSED_FILE: &str = "passed.txt";

/// The number of lines shown from the end of a failed cell's output.
const SHOWN_LINES: usize = 120;

/// Whether a cell runs, or why it does not.
#[derive(Debug, Eq, PartialEq)]
enum Plan<'a> {
    Run,
    PassedEarlier,
    Inapplicable(&'a str),
    Missing(&'a str),
}

/// Runs `cargo xtask situations`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    crate::exit_code("situations", execute(&Options::parse_from(arguments)))
}

fn execute(options: &Options) -> Result<(), String> {
    let programs = Programs::prepare(options)?;
    let cells = options.select(programs.cells(options)?)?;
    let record = options.dir.join(PASSED_FILE);
    let earlier = options.resume.then(|| fs::read_to_string(&record).unwrap_or_default());
    let earlier: BTreeSet<_> = earlier.iter().flat_map(|text| text.lines()).collect();
    let (mut waiting, mut passed, mut skipped) = (Vec::new(), 0, 0);
    for cell in &cells {
        match plan(cell, &earlier) {
            Plan::Run if options.list => println!("{}", cell.name()),
            Plan::Run => waiting.push(cell),
            Plan::PassedEarlier => passed += 1,
            Plan::Inapplicable(reason) => println!("{} does not apply: {reason}", cell.name()),
            Plan::Missing(requirement) => {
                println!("{} is skipped: {requirement}", cell.name());
                skipped += 1;
            }
        }
    }
    if options.list {
        return Ok(());
    }
    if skipped > 0 && options.required {
        return Err(format!("{skipped} cells cannot run here, and --required was given"));
    }
    if options.resume {
        println!("{passed} cells passed in the earlier run");
    } else {
        fs::write(&record, "").map_err(crate::path_error(&record))?;
    }
    let failed = run_all(&waiting, &programs, options);
    passed += waiting.len() - failed.len();
    if skipped > 0 {
        println!("{skipped} cells were skipped");
    }
    match (&failed[..], passed) {
        ([], 0) => Err("no cell was run".to_owned()),
        ([], _) => {
            println!("situations: {passed} passed");
            Ok(())
        }
        _ => Err(format!("{} failed: {}", failed.len(), failed.join(" "))),
    }
}

fn plan<'a>(cell: &'a Cell, passed_earlier: &BTreeSet<&str>) -> Plan<'a> {
    match (&cell.inapplicable, &cell.missing) {
        (Some(reason), _) => Plan::Inapplicable(reason),
        _ if passed_earlier.contains(cell.name().as_str()) => Plan::PassedEarlier,
        (None, Some(requirement)) => Plan::Missing(requirement),
        (None, None) => Plan::Run,
    }
}

/// Runs cells, several at a time, and returns the names of those that failed.
fn run_all(cells: &[&Cell], programs: &Programs, options: &Options) -> Vec<String> {
    let (waiting, failed) = (Mutex::new(cells.iter()), Mutex::new(Vec::new()));
    let next = || waiting.lock().ok()?.next();
    let work = |job: u16| {
        while let Some(cell) = next() {
            let (start, name) = (Instant::now(), cell.name());
            let outcome =
                programs.run(cell, options, job).and_then(|()| record_pass(&name, options));
            let seconds = start.elapsed().as_secs();
            match outcome {
                Ok(()) => println!("{name} passed in {seconds} s"),
                Err(output) => {
                    println!("{name} FAILED after {seconds} s\n{}", excerpt(&output));
                    println!("all output: {}", cell.log_path(&options.dir).display());
                    let (mode, situation) = (&cell.mode, &cell.situation);
                    println!(
                        "repeat: cargo xtask situations --mode {mode} --situation {situation}"
                    );
                    failed.lock().into_iter().for_each(|mut failed| failed.push(name.clone()));
                }
            }
        }
    };
    thread::scope(|scope| (0..options.jobs).for_each(|job| drop(scope.spawn(move || work(job)))));
    failed.into_inner().unwrap_or_default()
}

fn record_pass(name: &str, options: &Options) -> Result<(), String> {
    let record = OpenOptions::new().create(true).append(true).open(options.dir.join(PASSED_FILE));
    let written = record.and_then(|mut file| file.write_all(format!("{name}\n").as_bytes()));
    written.map_err(|error| format!("{PASSED_FILE}: {error}"))
}

fn excerpt(output: &str) -> String {
    let lines: Vec<_> = output.lines().collect();
    let last = &lines[lines.len().saturating_sub(SHOWN_LINES)..];
    last.iter().map(|line| format!("    {line:.400}")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resumed_run_skips_only_the_cells_that_passed() {
        let passed = BTreeSet::from(["a/kill"]);
        assert_eq!(plan(&Cell::example("a", "kill"), &passed), Plan::PassedEarlier);
        assert_eq!(plan(&Cell::example("a", "pause"), &passed), Plan::Run);
        let missing_program = Cell { missing: Some("x".into()), ..Cell::example("b", "kill") };
        assert_eq!(plan(&missing_program, &passed), Plan::Missing("x"));
        let inapplicable = Cell { inapplicable: Some("y".into()), ..missing_program };
        assert_eq!(plan(&inapplicable, &passed), Plan::Inapplicable("y"));
    }
}
