//! Counts the instructions of the hot stages, and compares them with the recorded counts.
//!
//! On a shared machine, time is noisy but instruction counts are not. Each stage of the simulator's
//! example `stages` runs twice under `valgrind --tool=callgrind`, with different numbers of
//! repetitions, so that the start of the process cancels out. Counts depend on the compiler, so the
//! record names it, and another compiler skips the comparison.

use std::{
    collections::BTreeMap,
    fs,
    process::{Command, ExitCode},
};

const HELP: &str = "\
cargo xtask instructions [--write | --built]

Counts the instructions of the hot stages with valgrind. Fails if a count exceeds the record in
docs/internals/instructions.tsv by more than 5 %. Skips that if the record is from another compiler.
Exits with 2 if valgrind is missing.

  --write   record the new counts
  --built   use the example `stages` from the last release build, instead of building it";

const RECORD: &str = "docs/internals/instructions.tsv";

/// The most that a count may differ from the record.
const TOLERANCE_PERCENT: f64 = 5.0;

/// The repetitions of the two runs of each stage.
const REPETITIONS: [u64; 2] = [1, 4];

/// Runs `cargo xtask instructions`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let (write, is_built) = match arguments {
        [] => (false, false),
        [option] if option == "--write" => (true, false),
        [option] if option == "--built" => (false, true),
        _ => {
            println!("{HELP}");
            return ExitCode::from(2);
        }
    };
    if crate::find_program("valgrind").is_none() {
        println!("instructions: valgrind is not installed (Debian: valgrind)");
        return ExitCode::from(2);
    }
    crate::exit_code("instructions", compare(write, is_built))
}

fn compare(write: bool, is_built: bool) -> Result<(), String> {
    let compiler = crate::output("rustc", &["--version"])?;
    if !write && let Err(reason) = check_compiler(&read_record()?.0, &compiler) {
        println!("skipped: {reason}");
        return Ok(());
    }
    if !is_built {
        build()?;
    }
    let counts = count_stages()?;
    if write {
        let rows = counts.iter().map(|(stage, count)| format!("{stage}\t{count}\n"));
        let text = format!("# {compiler}\n{}", rows.collect::<String>());
        fs::write(RECORD, text).map_err(|error| format!("{RECORD}: {error}"))?;
    }
    let (_, record) = read_record()?;
    println!("| stage | instructions | recorded | % |\n|---|---:|---:|---:|");
    let mut regressions = Vec::new();
    for (stage, count) in &counts {
        let Some(recorded) = record.get(stage) else {
            println!("| {stage} | {count} | - | - |");
            regressions.push(format!("{stage} has no recorded count"));
            continue;
        };
        let percent = (*count as f64 / *recorded as f64 - 1.0) * 100.0;
        println!("| {stage} | {count} | {recorded} | {percent:+.1} |");
        if percent > TOLERANCE_PERCENT {
            regressions.push(format!("{stage} exceeds its recorded count by {percent:.1} %"));
        } else if percent < -TOLERANCE_PERCENT {
            println!("{stage} became cheaper; record its count with --write");
        }
    }
    if !regressions.is_empty() {
        return Err(regressions.join("; "));
    }
    println!("instructions: {} stages", counts.len());
    Ok(())
}

fn read_record() -> Result<(String, BTreeMap<String, u64>), String> {
    let text = fs::read_to_string(RECORD).map_err(|error| format!("{RECORD}: {error}"))?;
    let (compiler, counts) = parse_record(&text).ok_or(format!("{RECORD} is malformed"))?;
    Ok((compiler.to_owned(), counts))
}

/// Counts of different compilers cannot be compared.
fn check_compiler(recorded: &str, installed: &str) -> Result<(), String> {
    (recorded == installed).then_some(()).ok_or(format!(
        "{RECORD} was counted with {recorded}, and this is {installed}; run `cargo xtask \
         instructions --write` on an unchanged checkout, and commit the file"
    ))
}

/// Returns a record's compiler and counts.
fn parse_record(text: &str) -> Option<(&str, BTreeMap<String, u64>)> {
    let (first, rows) = text.split_once('\n')?;
    let row = |line: &str| {
        let (stage, count) = line.split_once('\t')?;
        Some((stage.to_owned(), count.parse().ok()?))
    };
    Some((first.strip_prefix("# ")?, rows.lines().map(row).collect::<Option<_>>()?))
}

fn build() -> Result<(), String> {
    // Building the binary's package too gives the dependencies the features that are shipped.
    let build = ["build", "--release", "--locked", "--quiet"];
    let packages = ["--package", "quorate-cli", "--package", "quorate-sim"];
    crate::run_to_success(crate::cargo().args(build).args(packages).args(["--example", "stages"]))
}

/// Returns the instructions of one repetition of each stage.
fn count_stages() -> Result<BTreeMap<String, u64>, String> {
    let binary = crate::target().join("release/examples/stages");
    let binary = binary.to_string_lossy();
    let stages = crate::output(&binary, &[])?;
    let count_stage = |stage: &str| {
        let few = count_instructions(&binary, stage, REPETITIONS[0])?;
        let more = count_instructions(&binary, stage, REPETITIONS[1])?;
        let per_repetition = more.saturating_sub(few) / (REPETITIONS[1] - REPETITIONS[0]);
        Ok((stage.to_owned(), per_repetition))
    };
    stages.lines().map(count_stage).collect()
}

fn count_instructions(binary: &str, stage: &str, times: u64) -> Result<u64, String> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null", binary, stage])
        .arg(times.to_string())
        .output()
        .map_err(|error| format!("valgrind: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let collected = stderr.lines().find_map(|line| line.split_once("Collected : "));
    let count = collected.and_then(|(_, count)| count.trim().parse().ok());
    count
        .filter(|_| output.status.success())
        .ok_or(format!("valgrind could not count {stage}: {stderr}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_another_compiler_is_not_compared_and_says_how_to_write_it_again() {
        assert_eq!(check_compiler("rustc 1.0", "rustc 1.0"), Ok(()));
        assert!(check_compiler("rustc 1.0", "rustc 1.1").unwrap_err().contains("--write"));
    }

    #[test]
    fn a_record_names_its_compiler() {
        let text = "# rustc 1.0\ncodec\t5\nroot\t7\n";
        let rows = BTreeMap::from([("codec".to_owned(), 5), ("root".to_owned(), 7)]);
        assert_eq!(parse_record(text), Some(("rustc 1.0", rows)));
        assert_eq!(parse_record("codec\t5\n"), None);
        assert_eq!(parse_record("# rustc 1.0\ncodec\tmany\n"), None);
    }
}
