//! Searches for each seeded bug, and records which check finds it after how many seeds.
//!
//! ```text
//! cargo xtask bugs                       searches for all bugs in the table
//! cargo xtask bugs --only stale-read     searches for one bug
//! cargo xtask bugs --write               searches from scratch, and rewrites the table
//! ```
//!
//! With `--write`, `--only` replaces just the rows of the named bugs. `--seeds` limits the number
//! of seeds, `--plans` selects one source of plans, and `--threads` sets the number of threads. It
//! prints one line per bug, and exits with 1 if it misses a bug. `--first-seed` continues a search.
//!
//! The table is `crates/sim/seeded-bugs.tsv`. Under *where*, `types/tally.rs` means
//! `crates/types/src/tally.rs`. *Plans* names a source of plans (`crates/sim/src/search/bugs.rs`).
//! *Seeds* is the number of seeds that were needed, and *replicas* the size of the last one's
//! cluster.

use quorate_sim::search::bugs::{Finding, PlanSource, SEEDS_MAX, search};
use quorate_types::bug::Bug;
use std::{
    collections::BTreeMap,
    fs, io,
    num::NonZero,
    path::{Path, PathBuf},
    process::ExitCode,
};

const TABLE: &str = "crates/sim/seeded-bugs.tsv";
const HEADING: &str = "bug\tmistake\twhere\tplans\tseeds\treplicas\tfound by\n";

/// A bug gets `SEEDS_FACTOR` times the seeds that the table records for it, and at least
/// `SEEDS_MIN`, because every change to the plans changes what each seed does. If that fails, every
/// source of plans gets `SEEDS_FALLBACK` seeds.
const SEEDS_FACTOR: u64 = 3;
const SEEDS_MIN: u64 = 1_000;
const SEEDS_FALLBACK: u64 = 1_000;

/// Every source of plans runs up to one step before any source runs up to the next.
const STEPS: [u64; 7] = [25, 100, 300, 1_000, 3_000, 10_000, SEEDS_MAX];

#[derive(Debug)]
struct Options {
    only: Vec<String>,
    seeds: Option<u64>,
    first_seed: u64,
    deals: Vec<PlanSource>,
    threads: NonZero<usize>,
    write: bool,
}

impl Options {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let threads = std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
        let mut options = Self {
            only: Vec::new(),
            seeds: None,
            first_seed: 0,
            deals: PlanSource::ALL.into(),
            threads,
            write: false,
        };
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
            match argument.as_str() {
                "--write" => options.write = true,
                "--only" => options.only.push(value()?),
                "--first-seed" => options.first_seed = number(&value()?)?,
                "--seeds" => options.seeds = Some(number(&value()?)?),
                "--plans" => {
                    options.deals =
                        vec![PlanSource::named(&value()?).ok_or("unknown value for --plans")?]
                }
                "--threads" => options.threads = number(&value()?)?,
                _ => return Err(format!("unknown option `{argument}`")),
            }
        }
        let unknown = |name: &&String| Bug::ALL.iter().all(|bug| bug.name() != **name);
        match options.only.iter().find(unknown) {
            Some(name) => Err(format!("unknown bug `{name}`")),
            None => Ok(options),
        }
    }

    /// Returns the selected bugs in the order of the table.
    fn bugs(&self) -> Vec<Bug> {
        let named = |bug: &Bug| self.only.iter().any(|name| name == bug.name());
        Bug::ALL.iter().copied().filter(|bug| self.only.is_empty() || named(bug)).collect()
    }

    /// Searches the source of plans that the table records, and then all sources. With `--write`,
    /// it searches all sources from the start.
    fn search(&self, bug: Bug, recorded: Option<(PlanSource, u64)>) -> Option<Finding> {
        if self.write {
            return self.search_all_plans(bug, self.seeds.unwrap_or(SEEDS_MAX));
        }
        let (deal, seeds) = recorded?;
        let usual = seeds.saturating_mul(SEEDS_FACTOR).clamp(SEEDS_MIN, SEEDS_MAX);
        // The seed that found the bug last time usually finds it again.
        self.search_seeds(bug, deal, seeds.saturating_sub(1), seeds)
            .or_else(|| self.search_seeds(bug, deal, 0, self.seeds.unwrap_or(usual)))
            .or_else(|| self.search_all_plans(bug, self.seeds.unwrap_or(SEEDS_FALLBACK)))
    }

    fn search_all_plans(&self, bug: Bug, seeds_max: u64) -> Option<Finding> {
        let mut first = self.first_seed;
        for end in STEPS.map(|step| step.min(seeds_max).max(self.first_seed)) {
            let find = self.deals.iter().find_map(|&deal| self.search_seeds(bug, deal, first, end));
            if find.is_some() {
                return find;
            }
            first = end;
        }
        None
    }

    fn search_seeds(&self, bug: Bug, deal: PlanSource, first: u64, end: u64) -> Option<Finding> {
        let hunt = search(bug, deal, first..end, self.threads);
        for Finding { source: deal, seed, failure, .. } in hunt.failing_without_bug {
            println!("without any bug, seed {seed} of {deal} fails: {failure}");
        }
        hunt.found
    }
}

fn number<N: std::str::FromStr>(argument: &str) -> Result<N, String> {
    argument.parse().map_err(|_| format!("`{argument}` is not a number"))
}

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            let usage = "--only NAME, --seeds MAX, --plans NAME, --threads COUNT, --write";
            eprintln!("{error}\n\n{usage}");
            return ExitCode::from(2);
        }
    };
    match run(&options) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(missed) => {
            eprintln!("{missed} bugs were not found");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Searches for the selected bugs, and returns how many it missed.
fn run(options: &Options) -> io::Result<usize> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut table = Table::read(&root.join(TABLE))?;
    let (bugs, mut missed) = (options.bugs(), 0);
    for &bug in &bugs {
        let Some(find) = options.search(bug, table.last_find(bug)) else {
            missed += 1;
            println!("{bug}: not found");
            continue;
        };
        let Finding { source: deal, seed, n, failure } = find;
        let message: String = failure.to_string().chars().take(240).collect();
        println!("{bug}: seed {seed} of {deal}, {n} replicas, {message}");
        let (seeds, check, what) = (seed + 1, failure.violation.check, bug.what());
        let files = source_files(&root, bug)?.join(" ");
        let row = format!("{bug}\t{what}\t{files}\t{deal}\t{seeds}\t{n}\t{check}");
        table.rows.insert(bug.name().to_owned(), row);
        if options.write {
            fs::write(root.join(TABLE), table.text())?;
        }
    }
    println!("bugs: {} found", bugs.len() - missed);
    Ok(missed)
}

/// The recorded results, with one row per bug.
struct Table {
    rows: BTreeMap<String, String>,
}

impl Table {
    fn read(path: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(path)
            .map_err(|error| io::Error::other(format!("{TABLE}: {error}")))?;
        let row = |line: &str| Some((line.split_once('\t')?.0.to_owned(), line.to_owned()));
        Ok(Self { rows: text.lines().skip(1).filter_map(row).collect() })
    }

    /// Returns the source of plans that found a bug, and the number of seeds that it took.
    fn last_find(&self, bug: Bug) -> Option<(PlanSource, u64)> {
        let mut cells = self.rows.get(bug.name())?.split('\t').skip(3);
        let deal = PlanSource::named(cells.next()?)?;
        Some((deal, cells.next()?.parse().ok()?))
    }

    /// Returns the file, with the rows in the order of `Bug::ALL`.
    fn text(&self) -> String {
        let rows = Bug::ALL.iter().filter_map(|bug| self.rows.get(bug.name()));
        rows.fold(HEADING.to_owned(), |text, row| text + row + "\n")
    }
}

/// Returns the files that contain a bug's seeded code.
fn source_files(root: &Path, bug: Bug) -> io::Result<Vec<String>> {
    let mut pending: Vec<PathBuf> = vec![root.join("crates")];
    let (mut files, call) = (Vec::new(), format!("seeded(Bug::{bug:?})"));
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|it| it == "rs")
                && fs::read_to_string(&path)?.contains(&call)
            {
                let name = path.strip_prefix(root).unwrap_or(&path).to_string_lossy();
                files.push(name.trim_start_matches("crates/").replace("/src/", "/"));
            }
        }
    }
    files.sort();
    match files.is_empty() {
        true => Err(io::Error::other(format!("no source file seeds {bug}"))),
        false => Ok(files),
    }
}
