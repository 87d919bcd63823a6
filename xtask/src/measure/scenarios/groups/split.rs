//! Splits eight replicas into two groups. Measures the rate before and after, and the pause.

use super::{BY, CONNECTIONS_PER_GROUP, Column, Load, Request, Runner, TENANTS, Table, stdout_of};
use std::{
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

const SPLIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn table() -> Table {
    let columns = [
        Column::Median("requests/s before", 0),
        Column::Median("after the split", 0),
        Column::Ratio("after / before"),
        Column::Median("slowest request, ms", 0),
    ];
    Table::new(&["service"], &columns)
}

pub(super) fn measure(
    runner: &mut Runner,
    table: &mut Table,
    service: &str,
    program: &[&str],
) -> Result<(), String> {
    let cluster = runner.start_cluster(&[program, &["--replicas", "8"]].concat())?;
    let load = |groups| Load {
        keys: TENANTS,
        ..Load::new(&cluster.nodes, Request::get("/shops/{n}"), CONNECTIONS_PER_GROUP * groups)
    };
    let before = runner.measure(&load(1))?.per_second;
    let slowest = thread::scope(|scope| {
        // These tenants lie in different halves. The first request waits for the load's last ones.
        let urls = ["a", "b"].map(|it| format!("http://{}/shops/{it}", cluster.nodes[0]));
        get(&urls[0])?;
        let clients = urls.map(|url| scope.spawn(move || slowest_until_split(&url)));
        agree(runner, &cluster.cluster_dir())?;
        clients.into_iter().try_fold(Duration::ZERO, |most, it| {
            Ok::<_, String>(most.max(it.join().map_err(|_| "a client panicked")??))
        })
    })?;
    let after = runner.measure(&load(2))?.per_second;
    table.add(&[&service], &[before, after, after / before, slowest.as_secs_f64() * 1e3]);
    Ok(())
}

fn agree(runner: &Runner, cluster: &Path) -> Result<(), String> {
    let operate = |replica: u8, arguments: &[&str]| {
        let config = cluster.join(format!("r{replica}/quorate.toml"));
        stdout_of(Command::new(&runner.quorate).args(arguments).arg("--config").arg(config))
    };
    let proposal = operate(0, &["propose", "split", "--by", BY, "--refuse-others"])?;
    let id = proposal.split_whitespace().nth(1).ok_or("no proposal was made")?;
    (1..6).try_for_each(|replica| operate(replica, &["accept", id]).map(drop))
}

fn slowest_until_split(url: &str) -> Result<Duration, String> {
    let (began, mut slowest, mut answers_after) = (Instant::now(), Duration::ZERO, 0);
    while answers_after < 10 {
        let started = Instant::now();
        answers_after += u8::from(get(url)?.to_ascii_lowercase().contains("\nquorate-group:"));
        slowest = slowest.max(started.elapsed());
        if began.elapsed() > SPLIT_TIMEOUT {
            return Err("the cluster did not split".to_owned());
        }
    }
    Ok(slowest)
}

fn get(url: &str) -> Result<String, String> {
    let nanos = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let key = format!("Idempotency-Key: \"{nanos:032}\"");
    stdout_of(Command::new("curl").args(["--fail", "-sSi", "-H", &key, url]))
}
