//! Runs simulator seeds, kill loops and fuzzers on one commit for hours, and records one row for
//! each kind of test.
//!
//! Each kind gets an equal share of the time. Seeds continue where the last campaign on the same
//! code ended, so the hours add up in one row. New code begins with new seeds. Rows about other
//! code are dropped, so the record describes only the current code. A failure shows in the record
//! and in the exit code, and its output says how to repeat it.

use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    process::{Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

/// The record of campaigns, relative to the repository's root.
const RECORD: &str = "docs/internals/campaigns.tsv";

/// The crates whose code decides the result of a campaign.
const CORE_CRATES: [&str; 9] =
    ["types", "proof", "crypto", "protocol", "service", "replica", "ledger", "groups", "sim"];

/// The most seeds that one simulator process runs before the campaign checks the time again.
const SEEDS_PER_PROCESS: u64 = 5_000;

/// One in this many seeds signs with Ed25519. The others use MACs, which behave the same. At one in
/// 30, as in a short swarm, signatures take more time than everything else.
const REAL_ONE_IN: &str = "300";

/// The distance between the first seeds of two cores. CI's seeds lie below the first of all.
const SEEDS_PER_CORE: u64 = 1_000_000;

/// How many first seeds there are. Seeds stay short enough to read.
const CORES_APART: u64 = 1_000_000;

/// The directory of the fuzz targets. It is hidden because they are binaries, which would make
/// `cargo install --git URL` ask for a package name.
const FUZZ_DIR: &str = ".ci/fuzz";

struct Campaign {
    hours: f64,
    /// The most seeds per kind.
    seeds: u64,
    mix: Vec<String>,
    /// The engine that the simulator runs.
    engine: String,
}

/// A mix of the simulator or one of `small`, `kill`, `fuzz` and `model`, and an engine. `small` is
/// `swarm` with only the smallest cluster, which runs two to three times as fast.
type Kind<'a> = (&'a str, &'a str);

/// The result of one kind of test.
#[derive(Debug, Default, PartialEq)]
struct KindResult {
    /// The number of seeds, kills, fuzzer executions or model tests.
    count: u64,
    /// The first seed.
    first: u64,
    failures: u64,
}

/// Runs `cargo xtask campaign --hours H [--seeds N] [--engine E] [--mix swarm,twins,..]`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    match Campaign::parse(arguments) {
        Ok(campaign) => crate::exit_code("campaign", campaign.execute()),
        Err(error) => crate::usage_error(&error, crate::HELP),
    }
}

impl Campaign {
    fn parse(arguments: &[String]) -> Result<Self, String> {
        let (mut hours, mut mix) = (None, vec!["swarm".to_owned()]);
        let (mut rest, mut engine) = (arguments.iter(), "pbft".to_owned());
        let mut seeds = u64::MAX;
        while let Some(option) = rest.next() {
            let value = rest.next().ok_or_else(|| format!("{option} needs a value"))?;
            match option.as_str() {
                "--hours" => hours = value.parse().ok().filter(|hours: &f64| *hours > 0.0),
                "--seeds" => seeds = value.parse().map_err(|_| "--seeds needs a number")?,
                "--mix" => mix = value.split(',').map(str::to_owned).collect(),
                "--engine" => engine.clone_from(value),
                other => return Err(format!("unknown option {other}")),
            }
        }

        let hours = hours.ok_or("--hours needs a positive number")?;
        if engine != "pbft" && mix.iter().any(|kind| ["kill", "fuzz", "model"].contains(&&**kind)) {
            return Err("--engine cannot be used with kill, fuzz or model".to_owned());
        }
        Ok(Self { hours, seeds, mix, engine })
    }

    fn execute(&self) -> Result<(), String> {
        let commit = crate::output("git", &["rev-parse", "--short=12", "HEAD"])?;
        let not_record = format!(":!{RECORD}");
        let changed = ["status", "--porcelain", "--untracked-files=no", "--", ".", &not_record];
        let clean = crate::output("git", &changed)?.is_empty();
        let commit = if clean { commit } else { format!("{commit}+") };
        let core = core_hash()?;
        let build = ["build", "--locked", "--release", "--package", "quorate-cli"];
        crate::run_to_success(crate::cargo().args(build))?;
        let budget = Duration::from_secs_f64(self.hours * 3600.0 / self.mix.len() as f64);
        let mut failures = 0;
        for kind in &self.mix {
            let start = Instant::now();
            let result = match kind.as_str() {
                "kill" => run_kill_loop(budget)?,
                "fuzz" => run_fuzzers(budget)?,
                "model" => run_model()?,
                _ => run_seeds((kind, &self.engine), &core, budget, self.seeds)?,
            };
            if result.count == 0 {
                return Err(format!("{kind} ran nothing"));
            }
            failures += result.failures;
            record_result(&commit, &core, (kind, &self.engine), &result, start.elapsed())?;
        }
        if failures == 0 { Ok(()) } else { Err(format!("{failures} failures")) }
    }
}

/// Hashes the code that runs seeds: the committed sources and manifests of the core crates, without
/// their integration tests and examples, and the versions of their dependencies.
fn core_hash() -> Result<String, String> {
    let parts = |name: &str| ["src", "Cargo.toml"].map(|part| format!("crates/{name}/{part}"));
    let parts: Vec<String> = CORE_CRATES.into_iter().flat_map(parts).collect();
    let mut arguments = vec!["ls-tree", "HEAD"];
    arguments.extend(parts.iter().map(String::as_str));
    let trees = crate::output("git", &arguments)?;
    let tree = ["tree", "--locked", "--edges", "normal", "--prefix", "none"];
    let packages = crate::stdout_of(crate::cargo().args(tree).args(["--package", "quorate-sim"]))?;
    // A line has a name and a version, and may end with a source or a marker in parentheses.
    let versions: BTreeSet<&str> =
        packages.lines().map(|line| line.split(" (").next().unwrap_or(line)).collect();
    let mut child = Command::new("git")
        .args(["hash-object", "--stdin"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| error.to_string())?;
    child
        .stdin
        .take()
        .ok_or("cannot write to git")?
        .write_all(format!("{trees}{versions:?}").as_bytes())
        .map_err(|error| error.to_string())?;
    let hash = child.wait_with_output().map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&hash.stdout).trim().chars().take(12).collect())
}

/// Runs simulator seeds until the time is up.
fn run_seeds(
    kind: Kind,
    core: &str,
    budget: Duration,
    seeds_max: u64,
) -> Result<KindResult, String> {
    let start = Instant::now();
    let first = next_seed(&fs::read_to_string(RECORD).unwrap_or_default(), core, kind);
    let mut result = KindResult { first, ..KindResult::default() };
    let quorate = crate::target().join("release/quorate");
    let mut seeds_per_second = 0.0;
    while start.elapsed() < budget && result.count < seeds_max {
        // The speed so far predicts how many seeds fit into the remaining time.
        let seconds_left = budget.saturating_sub(start.elapsed()).as_secs_f64();
        let predicted = (seconds_left * seeds_per_second).ceil().max(1.0) as u64;
        let count = if seeds_per_second > 0.0 { predicted } else { 200 };
        let count = count.min(SEEDS_PER_PROCESS).min(seeds_max - result.count);
        let mut command = Command::new(&quorate);
        command.args(["sim", "swarm", "--output", "json", "--engine", kind.1]);
        command.args(["--first-seed", &(first + result.count).to_string()]);
        command.args(["--seeds", &count.to_string(), "--real-one-in", REAL_ONE_IN]);
        command.args(match kind {
            ("small", engine) if engine.ends_with("pbft") => ["--replicas", "4"],
            ("small", "steward") => ["--replicas", "12"],
            ("small", _) => ["--replicas", "3"],
            (mix, _) => ["--mix", mix],
        });
        let (text, _) = capture(&mut command)?;
        let failures = text.lines().filter(|line| line.contains("\"failure\""));
        failures.for_each(|line| println!("{line}"));
        let last = text.lines().rfind(|line| line.contains("\"done\""));
        let last = last.ok_or("the simulator printed no summary")?;
        println!("{last}");
        let summary: Value = serde_json::from_str(last).unwrap_or_default();
        let number = |name| summary[name].as_u64().ok_or(format!("the summary lacks `{name}`"));
        result.count += number("seeds")?;
        result.failures += number("violations")? + number("stuck")?;
        seeds_per_second = result.count as f64 / start.elapsed().as_secs_f64();
    }
    Ok(result)
}

/// Repeats the kill loop, and counts the processes that it killed.
fn run_kill_loop(budget: Duration) -> Result<KindResult, String> {
    let (start, mut result) = (Instant::now(), KindResult::default());
    while start.elapsed() < budget {
        let mut command = crate::cargo();
        command.args(["test", "--package", "quorate-cli", "--test", "it", "--", "--nocapture"]);
        command.args(["--include-ignored", "--test-threads=1", "kill_loop"]);
        // The filter selects two loops, and each runs for this long.
        let seconds = (budget.as_secs() / 2).clamp(60, 480);
        command.env("QUORATE_KILL_SECONDS", seconds.to_string());
        let (text, succeeded) = capture(&mut command)?;
        print!("{text}");
        result.count += text.lines().filter_map(parse_killed).sum::<u64>();
        result.failures += u64::from(!succeeded);
    }
    Ok(result)
}

/// Runs the model's tests that take minutes, once, whatever the campaign's length. Counts the
/// tests.
fn run_model() -> Result<KindResult, String> {
    let mut command = crate::cargo();
    command.args(["test", "--package", "quorate-protocol", "--lib", "--", "--ignored"]);
    command.args(["--nocapture", crate::slow::MODEL_TESTS]);
    let (text, succeeded) = capture(&mut command)?;
    print!("{text}");
    let passed = text.lines().filter_map(crate::slow::parse_passed).sum::<usize>();
    let failures = u64::from(!succeeded);
    Ok(KindResult { count: passed as u64 + failures, failures, ..KindResult::default() })
}

/// Returns the command that runs a binary of the fuzzers' crate.
fn fuzz_command(binary: &str) -> Command {
    // This goes through rustup, because the cargo that started xtask has a fixed toolchain.
    let mut command = crate::without_package_variables(Command::new("cargo"));
    command.env_remove("RUSTUP_TOOLCHAIN").env_remove("CARGO");
    command.args(["+nightly", "fuzz", "run", "--fuzz-dir", FUZZ_DIR, binary]);
    command
}

/// Runs each fuzz target for an equal share of the time. Counts the executions.
fn run_fuzzers(budget: Duration) -> Result<KindResult, String> {
    let targets = crate::output("cargo", &["+nightly", "fuzz", "list", "--fuzz-dir", FUZZ_DIR])?;
    let targets: Vec<&str> = targets.lines().filter(|it| *it != "seeds").collect();
    if !fuzz_command("seeds").status().map_err(|error| error.to_string())?.success() {
        return Err("could not write the fuzzers' first inputs".to_owned());
    }

    let seconds = (budget.as_secs() / targets.len().max(1) as u64).max(1);
    let (limit, mut result) = (format!("-max_total_time={seconds}"), KindResult::default());
    for target in targets {
        println!("repeat: cargo +nightly fuzz run --fuzz-dir {FUZZ_DIR} {target} -- {limit}");
        let mut command = fuzz_command(target);

        command.args(["--", &limit, "-print_final_stats=1"]);
        let output = command.output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&output.stderr);
        let stat = "stat::number_of_executed_units:";
        let units =
            text.lines().filter_map(|line| line.strip_prefix(stat)?.trim().parse::<u64>().ok());
        result.count += units.sum::<u64>();
        if !output.status.success() {
            print!("{text}");
            result.failures += 1;
        }
    }
    Ok(result)
}

/// Returns the first seed that the record does not cover for this kind and code.
fn next_seed(record: &str, core: &str, kind: Kind) -> u64 {
    let rows = record.lines().map(|line| line.split('\t').collect::<Vec<_>>());
    rows.filter(|row| row.get(1) == Some(&core) && row.get(2..4) == Some(&[kind.0, kind.1]))
        .filter_map(|row| Some(row.get(4)?.parse::<u64>().ok()? + row.get(5)?.parse::<u64>().ok()?))
        .max()
        .unwrap_or_else(|| first_seed(core))
}

/// Derives the first seed from the core's hash, so that each change of it meets new seeds.
fn first_seed(core: &str) -> u64 {
    let hash = u64::from_str_radix(core, 16).unwrap_or(0);
    SEEDS_PER_CORE * (1 + hash % CORES_APART)
}

/// Adds a result to the record, and prints the updated row.
fn record_result(
    commit: &str,
    core: &str,
    kind: Kind,
    result: &KindResult,
    elapsed: Duration,
) -> Result<(), String> {
    let row = Row { commit, core, kind, result, seconds: elapsed.as_secs() };
    let record = merge_row(&fs::read_to_string(RECORD).unwrap_or_default(), &row);
    println!("{}", record.lines().find(|line| kind_of(line) == Some(kind)).unwrap_or_default());
    fs::write(RECORD, record).map_err(|error| format!("{RECORD}: {error}"))
}

/// The data that one run adds to the record.
struct Row<'a> {
    commit: &'a str,
    core: &'a str,
    kind: Kind<'a>,
    result: &'a KindResult,
    seconds: u64,
}

fn kind_of(line: &str) -> Option<Kind<'_>> {
    let mut cells = line.split('\t').skip(2);
    cells.next().zip(cells.next())
}

/// Adds `row` to the row of the same code and kind, and drops the rows of other code.
fn merge_row(record: &str, row: &Row) -> String {
    let Row { commit, core, kind: (kind, engine), result, seconds } = row;
    let is_same_core = |line: &&str| line.split('\t').nth(1) == Some(core);
    let rows: Vec<&str> = record.lines().filter(is_same_core).collect();
    let (matching, others): (Vec<&str>, Vec<&str>) =
        rows.into_iter().partition(|line| kind_of(line) == Some(row.kind));
    let column = |index: usize| {
        let cells =
            matching.iter().filter_map(|line| line.split('\t').nth(index)?.parse::<u64>().ok());
        cells.collect::<Vec<_>>()
    };
    let first = column(4).into_iter().min().unwrap_or(result.first).min(result.first);
    let sum = |index: usize, more: u64| column(index).into_iter().sum::<u64>() + more;
    let (count, seconds, failures) =
        (sum(5, result.count), sum(6, *seconds), sum(7, result.failures));
    let header = "commit\tcore\tkind\tengine\tfirst\tcount\tseconds\tfailures";
    let new =
        format!("{commit}\t{core}\t{kind}\t{engine}\t{first}\t{count}\t{seconds}\t{failures}");
    let lines = [header].into_iter().chain(others).chain([new.as_str()]);
    lines.map(|line| format!("{line}\n")).collect()
}

/// Parses the N in the kill loop's line `N processes killed in ...`.
fn parse_killed(line: &str) -> Option<u64> {
    line.split_once(" processes killed")?.0.split(' ').next_back()?.parse().ok()
}

/// Runs a command that may fail. Returns its standard output, and whether it succeeded.
fn capture(command: &mut Command) -> Result<(String, bool), String> {
    let output = command.stderr(Stdio::inherit()).output().map_err(|error| error.to_string())?;
    Ok((String::from_utf8_lossy(&output.stdout).into_owned(), output.status.success()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_continue_after_the_last_run_of_the_same_code_and_kind() {
        let record = "commit\tcore\tkind\tengine\tfirst\tcount\tseconds\tfailures\n\
                      a\tx\tswarm\tpbft\t0\t500\t9\t0\n\
                      b\tx\tswarm\tpbft\t500\t70\t9\t1\n\
                      c\ty\tswarm\tpbft\t0\t9000\t9\t0\n";
        assert_eq!(next_seed(record, "x", ("swarm", "pbft")), 570);
        assert_eq!(next_seed(record, "x", ("kill", "pbft")), first_seed("x"));
        assert_eq!(next_seed(record, "x", ("swarm", "dqpbft")), first_seed("x"));
    }

    #[test]
    fn new_code_begins_with_seeds_that_neither_ci_nor_other_code_has_run() {
        let first = |core| next_seed("", core, ("swarm", "pbft"));
        assert_eq!(first("000000000000"), 1_000_000);
        assert_eq!(first("000000000001"), 2_000_000);
        assert_eq!(first("ffffffffffff"), 710_656_000_000);
    }

    #[test]
    fn a_campaign_adds_to_the_row_of_its_kind_and_drops_rows_of_other_code() {
        let record = "commit\tcore\tkind\tengine\tfirst\tcount\tseconds\tfailures\n\
                      a\tx\tswarm\tpbft\t0\t500\t9\t1\n\
                      a\tx\tdisks\tpbft\t0\t40\t3\t0\n\
                      a\ty\tswarm\tpbft\t0\t9000\t9\t0\n";
        let result = KindResult { count: 70, first: 500, failures: 0 };
        let row =
            Row { commit: "b", core: "x", kind: ("swarm", "pbft"), result: &result, seconds: 2 };
        let record = merge_row(record, &row);
        let rows: Vec<&str> = record.lines().skip(1).collect();
        assert_eq!(rows, ["a\tx\tdisks\tpbft\t0\t40\t3\t0", "b\tx\tswarm\tpbft\t0\t570\t11\t1"]);
        assert_eq!(next_seed(&record, "x", ("swarm", "pbft")), 570);
    }

    #[test]
    fn the_number_of_kills_is_parsed_from_the_output_of_the_kill_loop() {
        assert_eq!(parse_killed("in all 255 processes killed in 586 s"), Some(255));
    }

    #[test]
    fn a_campaign_needs_hours() {
        let parse = |text: &str| {
            let arguments: Vec<String> = text.split(' ').map(str::to_owned).collect();
            Campaign::parse(&arguments).map(|campaign| (campaign.hours, campaign.mix.len()))
        };
        assert_eq!(parse("--hours 0.5 --mix swarm,kill"), Ok((0.5, 2)));
        for invalid in ["--mix swarm", "--hours 0", "--hour 1", "--hours"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
