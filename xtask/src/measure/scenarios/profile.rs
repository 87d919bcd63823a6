//! Shows where the processor time of a request goes, in a cluster under load.
//!
//! The kernel's counters give the exact time of each thread. If `perf` is installed, a second load
//! is sampled, and each function is assigned to a category by its name.

use super::{PAYLOAD, Scenario, connections, rounds, seconds};
use crate::{
    find_program,
    measure::{
        load::Load,
        runner::{Report, Runner},
        table::{Column, P50, P99, THROUGHPUT, Table},
    },
    stdout_of,
};
use std::{collections::BTreeMap, fs, path::Path, process::Command, thread};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "profile",
    about: "processor time per request, by thread and, with perf, by category and function",
    flags: &[connections("100"), PAYLOAD, rounds("1"), seconds("10")],
    run,
};

/// Each category of work, with the prefixes of its functions' names. The first match counts.
const CATEGORIES: [(&str, &[&str]); 13] = [
    ("signatures", &["curve25519_dalek", "ed25519_dalek", "sha2::sha512", "merlin"]),
    ("hashes", &["sha2::", "ring_core", "digest::", "blake3", "quorate_proof::hash"]),
    ("memory", &["mi_", "_mi_", "__mem", "__rust_alloc", "__rust_dealloc", "alloc::raw_vec"]),
    ("TLS", &["rustls", "ring::", "tokio_rustls", "aes", "gcm"]),
    ("HTTP", &["hyper", "http", "axum", "tower", "httparse", "matchit"]),
    ("gateway", &["quorate_gateway"]),
    ("proof", &["quorate_proof"]),
    ("encoding", &["borsh", "quorate_types", "base64", "core::fmt", "core::str"]),
    ("ordering", &["quorate_protocol"]),
    ("pipeline", &["quorate_replica"]),
    ("service", &["quorate_service"]),
    ("ledger", &["quorate_ledger", "crc32fast", "redb"]),
    (
        "driver",
        &["quorate_node", "quorate_host", "tokio", "parking_lot", "mio", "std::sync", "crossbeam"],
    ),
];

/// Each category of work in the kernel, with parts of its functions' names.
const KERNEL_CATEGORIES: [(&str, &[&str]); 3] = [
    ("kernel: sockets", &["tcp", "sock", "skb", "inet", "ip_", "net", "loopback", "nf_", "eth"]),
    (
        "kernel: files and memory",
        &["ext4", "jbd2", "blk", "bio", "folio", "page", "virtio", "vfs", "iomap"],
    ),
    ("kernel: scheduling", &["sched", "futex", "wake", "epoll", "switch", "rq", "idle", "hrtimer"]),
];

/// The number of functions that are listed by name.
const FUNCTIONS_MAX: usize = 20;

const THREAD_COLUMNS: [Column; 4] = [
    Column::Median("µs per request", 1),
    Column::Median("in user mode", 1),
    Column::Median("in the kernel", 1),
    Column::Median("context switches per request", 2),
];

/// The values of [`THREAD_COLUMNS`], before the division by the number of requests.
type Usage = [f64; 4];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let [payload, connections] = ["payload", "connections"].map(|it| runner.options.number(it));
    let share = [Column::Median("% of samples", 1)];
    let mut totals = Table::new(&["connections"], &[THROUGHPUT, P50, P99]);
    let mut threads = Table::new(&["thread, in all replicas"], &THREAD_COLUMNS);
    let mut categories = Table::new(&["category"], &share);
    let mut functions = Table::new(&["function", "category"], &share);
    let perf = find_program("perf");
    for _ in runner.rounds() {
        let cluster = runner.start_cluster(&[])?;
        let load = cluster.writes(payload, connections);
        runner.warm_up(&load)?;
        let before = usage_by_thread(&cluster.pids);
        let sample = runner.sample(&load)?;
        add_threads(&mut threads, &before, usage_by_thread(&cluster.pids), sample.responses);
        totals.add(&[&connections], &[sample.per_second, sample.p50_ms, sample.p99_ms]);
        // Sampling slows the replicas down, so it gets its own load.
        if let Some(perf) = &perf {
            let report = sample_with_perf(runner, perf, &cluster.pids, &load)?;
            add_samples(&mut categories, &mut functions, &report);
        }
    }
    if perf.is_none() {
        eprintln!("skipped the categories: perf is not installed (Debian: linux-perf)");
        return Ok(Report::new([totals, threads]));
    }
    Ok(Report::new([totals, threads, categories, functions]))
}

/// Sums the usage of all threads with the same name. The key `all` holds the total.
fn usage_by_thread(pids: &[u32]) -> BTreeMap<String, Usage> {
    let mut sums = BTreeMap::<String, Usage>::new();
    let tasks = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
    for task in tasks.flatten().flatten() {
        let read = |name| fs::read_to_string(task.path().join(name)).unwrap_or_default();
        let Some((name, usage)) = parse_thread(&read("stat"), &read("status")) else { continue };
        for name in [name, "all".to_owned()] {
            sums.entry(name).or_default().iter_mut().zip(usage).for_each(|(sum, it)| *sum += it);
        }
    }
    sums
}

/// Parses a thread's files `stat` and `status`; see proc(5).
fn parse_thread(stat: &str, status: &str) -> Option<(String, Usage)> {
    // The name may contain parentheses, so its end is the last one.
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
    // Fields 14 and 15 count ticks of 10 ms.
    let mut times = rest.split_whitespace().skip(11).map(|ticks| ticks.parse::<f64>().ok());
    let (user_us, kernel_us) = (times.next()?? * 1e4, times.next()?? * 1e4);
    let switches = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
    let switches = switches.filter_map(|(_, count)| count.trim().parse::<f64>().ok()).sum();
    Some((name.to_owned(), [user_us + kernel_us, user_us, kernel_us, switches]))
}

/// Adds the usage per request of each thread that did any work, the busiest first.
fn add_threads(
    table: &mut Table,
    before: &BTreeMap<String, Usage>,
    after: BTreeMap<String, Usage>,
    requests: u64,
) {
    let rows = after.into_iter().map(|(name, after)| {
        let before = before.get(&name).copied().unwrap_or_default();
        (name, std::array::from_fn(|index| (after[index] - before[index]) / requests as f64))
    });
    let mut rows: Vec<(String, Usage)> = rows.collect();
    rows.retain(|(_, usage)| usage[0] >= 0.05);
    rows.sort_by(|(_, a), (_, b)| b[0].total_cmp(&a[0]));
    rows.iter().for_each(|(name, usage)| table.add(&[name], usage));
}

/// Samples the replicas under a load, and returns the output of `perf report`.
fn sample_with_perf(
    runner: &mut Runner,
    perf: &Path,
    pids: &[u32],
    load: &Load,
) -> Result<String, String> {
    let pids: Vec<_> = pids.iter().map(u32::to_string).collect();
    let (data, mut record) = (runner.dir.join("perf.data"), Command::new(perf));
    record.args(["record", "--quiet", "--freq", "997", "--pid", &pids.join(","), "--output"]);
    record.arg(&data).args(["--", "sleep", &runner.options.number("seconds").to_string()]);
    thread::scope(|scope| {
        let recording = scope.spawn(|| stdout_of(&mut record));
        runner.sample(load)?;
        recording.join().map_err(|_| "the thread that runs perf panicked")?
    })?;
    let mut report = Command::new(perf);
    report.args(["report", "--stdio", "--no-children", "--fields", "overhead,dso,symbol"]);
    stdout_of(report.args(["--percent-limit", "0.01", "--input"]).arg(data))
}

/// Adds the share of each category and of the most expensive functions, the largest first.
fn add_samples(categories: &mut Table, functions: &mut Table, report: &str) {
    let mut samples: Vec<_> = report.lines().filter_map(parse_sample).collect();
    samples.sort_by(|a, b| b.0.total_cmp(&a.0));
    let mut sums = BTreeMap::<&str, f64>::new();
    for (percent, category, _) in &samples {
        *sums.entry(category).or_default() += percent;
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by(|a, b| b.1.total_cmp(&a.1));
    sums.iter().for_each(|(category, percent)| categories.add(&[category], &[*percent]));
    for (percent, category, function) in samples.iter().take(FUNCTIONS_MAX) {
        functions.add(&[&format!("`{function}`"), category], &[*percent]);
    }
}

/// Parses `1.99%  quorate  [.] core::fmt::write` into a percentage, a category and a function.
fn parse_sample(line: &str) -> Option<(f64, &'static str, &str)> {
    let (percent, rest) = line.trim().split_once('%')?;
    let (object, rest) = rest.trim().split_once(char::is_whitespace)?;
    let function = rest.trim().get(4..)?;
    let category = if object.starts_with("[kernel") || object.starts_with("[vdso") {
        let matches = |parts: &[&str]| parts.iter().any(|part| function.contains(part));
        KERNEL_CATEGORIES.iter().find(|it| matches(it.1)).map_or("kernel: other", |it| it.0)
    } else {
        let name = function.trim_start_matches(['<', '&']);
        let matches = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        CATEGORIES.iter().find(|it| matches(it.1)).map_or("other", |it| it.0)
    };
    Some((percent.parse().ok()?, category, function))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_with_parentheses_in_its_name_is_parsed() {
        let stat = "7 (a (b) c) S 1 1 1 0 -1 4194304 1 2 3 4 250 50 0 0 20 0 9 0 1 1 1";
        let status = "voluntary_ctxt_switches:\t4\nnonvoluntary_ctxt_switches:\t3\n";
        assert_eq!(parse_thread(stat, status), Some(("a (b) c".into(), [3e6, 2.5e6, 5e5, 7.0])));
        assert_eq!(parse_thread("7 (a", status), None);
    }

    #[test]
    fn the_name_of_a_function_decides_its_category() {
        let category = |line| parse_sample(line).map(|(_, category, _)| category);
        assert_eq!(category(" 1.99%  quorate  [.] <sha2::sha256::x86 as A>::go"), Some("hashes"));
        assert_eq!(category("1%  [kernel.kallsyms]  [k] tcp_sendmsg"), Some("kernel: sockets"));
        assert_eq!(category("1%  quorate  [.] unknown::function"), Some("other"));
        assert_eq!(category("# comment"), None);
    }

    #[test]
    fn a_threads_usage_is_divided_by_the_requests() {
        let usage = |us| BTreeMap::from([("replica".to_owned(), [2.0 * us, us, us, 10.0])]);
        let mut table = Table::new(&["thread"], &THREAD_COLUMNS);
        add_threads(&mut table, &usage(1000.0), usage(3000.0), 100);
        assert!(table.markdown().ends_with("| replica | 40.0 | 20.0 | 20.0 | 0.00 |\n"));
    }
}
