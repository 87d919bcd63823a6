//! The table of seeded bugs: which check finds which mistake, and after how many seeds.
//!
//! ```text
//! cargo xtask bugs                       looks for all bugs of the table
//! cargo xtask bugs --only stale-read     looks for one
//! cargo xtask bugs --write               looks for all anew, and writes docs/seeded-bugs.md
//! ```
//!
//! With `--write`, `--only` replaces the lines of the bugs that it looked for. `--seeds` says how
//! many seeds are tried at most, `--plans` of which deal alone, `--threads` on how many threads.
//! One line a bug is printed; the exit code is 1 if one stays unfound.

use quorate_sim::bugs::{Deal, Find, SEEDS_MAX, hunt};
use quorate_types::bug::Bug;
use std::{
    collections::BTreeMap,
    fs, io,
    num::NonZero,
    path::{Path, PathBuf},
    process::ExitCode,
};

const TABLE: &str = "docs/seeded-bugs.md";

/// A bug of the table is given so many times the seeds that it took when the table was written, and
/// no fewer than so many: each change of a plan deals anew. One that is not there may be elsewhere
/// by now, and so many seeds of every deal are tried.
const SEEDS_FACTOR: u64 = 3;
const SEEDS_MIN: u64 = 50;
const SEEDS_FALLBACK: u64 = 1_000;

/// How far all deals are tried before any is tried further.
const STEPS: [u64; 7] = [25, 100, 300, 1_000, 3_000, 10_000, SEEDS_MAX];

const INTRODUCTION: &str = "# Seeded bugs

A check that never failed shows nothing. So mistakes that \
                     implementations of such protocols really
make stand in the code on purpose \
                     (`crates/types/src/bug.rs`), each at the line where it would be
made, behind \
                     a switch that only test builds have (the feature `seeded-bugs`): in \
                     everything else it is
the constant `false`. Each is switched on alone, and seeds run \
                     until a check fails that does not
fail without the bug.

Written by `cargo \
                     xtask bugs --write`; `cargo xtask bugs --only NAME` repeats a line. *Plans* \
                     says
what deals them: `swarm` as `quorate sim swarm` does, `laggards` with \
                     somebody who is away for long
and Byzantine replicas who wait for it, `twins` \
                     with two machines for each faulty key, `disks` with disks that
make trouble, \
                     `copies` with bad instances of a service that runs outside, `crash-points` \
                     with a death
right after a write, a message or an answer, `lanes` as `swarm` under `dqpbft`,
`leaders` with Byzantine leaders under `dqpbft`,
`reports` with lies in changes of view under `hybster`.
*Seeds* is how many \
                     of them it took, with so many
replicas in the last. `.ci/run --stage bugs` \
                     looks for all of them.

One mistake is left to a story, since seeds do not find it: a report with a gap under `hybster`.

";

/// What the command line asks for.
#[derive(Debug)]
struct Options {
    only: Vec<String>,
    seeds: Option<u64>,
    deals: Vec<Deal>,
    threads: NonZero<usize>,
    write: bool,
}

impl Options {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let threads = std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
        let mut options =
            Self { only: Vec::new(), seeds: None, deals: Deal::ALL.into(), threads, write: false };
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
            match argument.as_str() {
                "--write" => options.write = true,
                "--only" => options.only.push(value()?),
                "--seeds" => options.seeds = Some(number(&value()?)?),
                "--plans" => options.deals = vec![Deal::named(&value()?).ok_or("no such plans")?],
                "--threads" => options.threads = number(&value()?)?,
                _ => return Err(format!("there is no `{argument}`")),
            }
        }
        let unknown = |name: &&String| Bug::ALL.iter().all(|bug| bug.name() != **name);
        match options.only.iter().find(unknown) {
            Some(name) => Err(format!("there is no bug `{name}`")),
            None => Ok(options),
        }
    }

    /// Which bugs, in the order of the table.
    fn bugs(&self) -> Vec<Bug> {
        let named = |bug: &Bug| self.only.iter().any(|name| name == bug.name());
        Bug::ALL.iter().copied().filter(|bug| self.only.is_empty() || named(bug)).collect()
    }

    /// Looks for a bug where the table says that it is, then everywhere; if the table is to be
    /// written, at once everywhere.
    fn search(&self, bug: Bug, recorded: Option<(Deal, u64)>) -> Option<Find> {
        if self.write {
            return self.search_all_plans(bug, self.seeds.unwrap_or(SEEDS_MAX));
        }
        let (deal, seeds) = recorded?;
        let usual = seeds.saturating_mul(SEEDS_FACTOR).clamp(SEEDS_MIN, SEEDS_MAX);
        // The seed that found it last time usually does so again.
        self.search_seeds(bug, deal, seeds.saturating_sub(1), seeds)
            .or_else(|| self.search_seeds(bug, deal, 0, self.seeds.unwrap_or(usual)))
            .or_else(|| self.search_all_plans(bug, self.seeds.unwrap_or(SEEDS_FALLBACK)))
    }

    fn search_all_plans(&self, bug: Bug, seeds_max: u64) -> Option<Find> {
        let mut first = 0;
        for end in STEPS.map(|step| step.min(seeds_max)) {
            let find = self.deals.iter().find_map(|&deal| self.search_seeds(bug, deal, first, end));
            if find.is_some() {
                return find;
            }
            first = end;
        }
        None
    }

    fn search_seeds(&self, bug: Bug, deal: Deal, first: u64, end: u64) -> Option<Find> {
        let hunt = hunt(bug, deal, first..end, self.threads);
        for Find { deal, seed, failure, .. } in hunt.unsound {
            println!("without any bug, seed {seed} of {deal} fails: {failure}");
        }
        hunt.found
    }
}

fn number<N: std::str::FromStr>(argument: &str) -> Result<N, String> {
    argument.parse().map_err(|_| format!("`{argument}` is no number"))
}

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            let usage = "--only NAME, --seeds MOST, --plans NAME, --threads COUNT, --write";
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

/// Looks for the bugs, and gives how many stay unfound.
fn run(options: &Options) -> io::Result<usize> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut table = Table::read(&root.join(TABLE));
    let (bugs, mut missed) = (options.bugs(), 0);
    for &bug in &bugs {
        let Some(find) = options.search(bug, table.last_find(bug)) else {
            missed += 1;
            println!("{bug}: not found");
            continue;
        };
        let Find { deal, seed, n, failure } = find;
        let message: String = failure.to_string().chars().take(240).collect();
        println!("{bug}: seed {seed} of {deal}, {n} replicas, {message}");
        let (seeds, check, what) = (seed + 1, failure.violation.check, bug.what());
        let files = source_files(&root, bug)?.join(" ");
        let row = format!("| `{bug}` | {what} | {files} | {deal} | {seeds} ({n}) | {check} |");
        table.rows.insert(bug.name().to_owned(), row);
        if options.write {
            fs::write(root.join(TABLE), table.text())?;
        }
    }
    println!("bugs: {} found", bugs.len() - missed);
    Ok(missed)
}

/// What was found before, a line a bug.
struct Table {
    rows: BTreeMap<String, String>,
}

impl Table {
    /// The table as it was written; an empty one where there is none.
    fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap_or_default();
        let row = |line: &str| {
            let name = line.strip_prefix("| `")?.split_once('`')?.0;
            Some((name.to_owned(), line.to_owned()))
        };
        Self { rows: text.lines().filter_map(row).collect() }
    }

    /// What dealt the plans in which a bug was found, and how many seeds it took.
    fn last_find(&self, bug: Bug) -> Option<(Deal, u64)> {
        let mut cells = self.rows.get(bug.name())?.split('|').skip(4).map(str::trim);
        let deal = Deal::named(cells.next()?)?;
        Some((deal, cells.next()?.split(' ').next()?.parse().ok()?))
    }

    /// The document, in the order of the bugs.
    fn text(&self) -> String {
        let header = "| bug | what is wrong | where | plans | seeds | found by |\n\
                    |---|---|---|---|---|---|\n";
        let rows = Bug::ALL.iter().filter_map(|bug| self.rows.get(bug.name()));
        rows.fold(format!("{INTRODUCTION}{header}"), |text, row| text + row + "\n")
    }
}

/// The files in which a bug is made.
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
                let short = name.trim_start_matches("crates/").replace("/src/", "/");
                files.push(format!("`{short}`"));
            }
        }
    }
    files.sort();
    match files.is_empty() {
        true => Err(io::Error::other(format!("nothing makes {bug}"))),
        false => Ok(files),
    }
}
