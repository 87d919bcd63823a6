//! Measures throughput while one replica is faulty, and on the same gateways just before.
//!
//! Each round starts a cluster, and sets and clears one fault after the other. Clients connect only
//! to the three correct replicas, also before the fault. The run fails if a fault has no effect: a
//! mute backup must stop cosigning, and a faulty primary must be replaced.

use super::{PAYLOAD, Scenario, connections, rounds, seconds};
use crate::{
    measure::{
        load::{Load, Sample},
        options::{Flag, Kind},
        runner::{Report, Runner},
        system::{System, TIMEOUT, fetch, fetch_json, poll},
        table::{Column, Table},
    },
    stdout_of,
};
use std::{
    collections::BTreeSet,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "faults",
    about: "throughput with a mute backup, a slow primary and an equivocating primary",
    flags: &[
        Flag::new("delay", Kind::AtLeast(0), "2000", "the slow primary's delay in ms"),
        connections("100"),
        PAYLOAD,
        rounds("3"),
        seconds("10"),
    ],
    run,
};

const COLUMNS: [Column; 6] = [
    Column::Median("requests/s before", 0),
    Column::Median("requests/s during", 0),
    Column::Ratio("during / before"),
    Column::Median("p50 ms before", 1),
    Column::Median("p50 ms during", 1),
    Column::Median("primary replaced within s", 1),
];

/// The replica that gets a fault.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Role {
    Primary,
    Backup,
}

/// The part of a replica's status that this scenario reads.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct ReplicaStatus {
    is_ready: bool,
    view: u64,
    primary: usize,
    height: u64,
    lag: u64,
}

fn run(runner: &mut Runner) -> Result<Report, String> {
    let delay = format!("--delay={}", runner.options.number("delay"));
    let faults = [
        ("mute backup", Role::Backup, "--mute"),
        ("slow primary", Role::Primary, delay.as_str()),
        ("equivocating primary", Role::Primary, "--equivocate"),
    ];
    let mut table = Table::new(&["fault"], &COLUMNS);
    for _ in runner.rounds() {
        let cluster = runner.start_cluster(&[])?;
        for (name, role, flag) in faults {
            let values = measure_fault(runner, &cluster, role, flag);
            table.add(&[&name], &values.map_err(|error| format!("{name}: {error}"))?);
        }
    }
    Ok(Report::new([table]))
}

/// Sets a fault with a `flag` of `quorate fault set`, and returns the values of its row.
fn measure_fault(
    runner: &mut Runner,
    cluster: &System,
    role: Role,
    flag: &str,
) -> Result<[f64; 6], String> {
    let agreed = poll(|| common_status(&statuses(&cluster.operations)?));
    let initial = agreed.ok_or("the replicas do not reach one view and height")?;
    let offset = if role == Role::Primary { 0 } else { 2 };
    let faulty = (initial.primary + offset) % cluster.nodes.len();
    let options = &runner.options;
    let mut load = cluster.writes(options.number("payload"), options.number("connections"));
    let mut correct = cluster.operations.clone();
    load.targets.remove(faulty);
    let url = format!("http://{}", correct.remove(faulty));
    let quorate = runner.quorate.clone();
    let run_fault_command = |arguments: &[&str]| {
        let target = [&format!("r{faulty}"), "--url", &url];
        stdout_of(Command::new(&quorate).arg("fault").args(arguments).args(target))
    };

    let (before, cosigners) = measure_and_watch(runner, &load)?;
    if !cosigners.contains(&faulty) {
        return Err(format!("r{faulty} cosigned nothing even before the fault"));
    }
    run_fault_command(&["set", flag])?;
    let start = Instant::now();
    let is_replaced = || statuses(&correct).is_some_and(|all| initial.is_primary_replaced(&all));
    while role == Role::Primary && !is_replaced() {
        if start.elapsed() > TIMEOUT {
            return Err(format!("r{faulty} is still primary after {} s", TIMEOUT.as_secs()));
        }
        runner.apply(&load, Duration::from_secs(1))?;
    }
    let replaced_s = if role == Role::Primary { start.elapsed().as_secs_f64() } else { f64::NAN };
    // The warm-up also drains the messages that were sent before the fault.
    let (during, cosigners) = measure_and_watch(runner, &load)?;
    match role {
        Role::Primary if !is_replaced() => return Err(format!("r{faulty} is primary again")),
        Role::Primary => {}
        Role::Backup => check_mute(faulty, &cosigners)?,
    }
    run_fault_command(&["clear"])?;
    let ratio = during.per_second / before.per_second;
    Ok([before.per_second, during.per_second, ratio, before.p50_ms, during.p50_ms, replaced_s])
}

fn check_mute(faulty: usize, cosigners: &BTreeSet<usize>) -> Result<(), String> {
    match (cosigners.contains(&faulty), cosigners.is_empty()) {
        (true, _) => Err(format!("r{faulty} cosigned a log head although it is mute")),
        (_, true) => Err("the gateway published no log head".to_owned()),
        _ => Ok(()),
    }
}

/// Measures a load, and collects the cosigners of the log heads that a gateway publishes meanwhile.
fn measure_and_watch(
    runner: &mut Runner,
    load: &Load,
) -> Result<(Sample, BTreeSet<usize>), String> {
    runner.warm_up(load)?;
    let (is_done, mut seen) = (AtomicBool::new(false), BTreeSet::new());
    let sample = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                let head =
                    fetch(&load.targets[0], "GET", "/.well-known/quorate/log/checkpoint", "");
                seen.extend(cosigners(&head.unwrap_or_default()));
                thread::sleep(Duration::from_millis(50));
            }
        });
        let sample = runner.sample(load);
        is_done.store(true, Relaxed);
        sample
    });
    Ok((sample?, seen))
}

/// Returns the replicas that have a signature line in a log head.
fn cosigners(head: &str) -> impl Iterator<Item = usize> {
    head.lines().filter_map(|line| {
        let name = line.strip_prefix("\u{2014} ")?.split(' ').next()?;
        name.rsplit_once("/r")?.1.parse().ok()
    })
}

/// Asks each of these operations listeners for its replica's status.
fn statuses(listeners: &[String]) -> Option<Vec<ReplicaStatus>> {
    let status = |listener: &String| {
        let status = fetch_json(listener, "/status")?;
        Some(ReplicaStatus {
            is_ready: status["ready"].as_bool()?,
            view: status["view"].as_u64()?,
            primary: status["primary"].as_u64()? as usize,
            height: status["height"].as_u64()?,
            lag: status["lag"].as_u64()?,
        })
    };
    listeners.iter().map(status).collect()
}

/// Returns the status that all replicas share, if they are ready and none lags.
fn common_status(statuses: &[ReplicaStatus]) -> Option<ReplicaStatus> {
    let first = *statuses.first()?;
    (first.is_ready && first.lag == 0 && statuses.iter().all(|it| *it == first)).then_some(first)
}

impl ReplicaStatus {
    /// Whether all of these replicas are in a later view with another primary.
    fn is_primary_replaced(&self, later: &[Self]) -> bool {
        later.iter().all(|status| status.view > self.view && status.primary != self.primary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: ReplicaStatus =
        ReplicaStatus { is_ready: true, view: 3, primary: 3, height: 9, lag: 0 };

    #[test]
    fn a_log_head_names_its_cosigners() {
        let head = "dev.localhost/quorate/80/bft\n6636\nBlu+8=\n\n\
                    \u{2014} dev.localhost/quorate/80/bft tQyN=\n\
                    \u{2014} dev.localhost/r0 FNSW=\n\u{2014} dev.localhost/r12 Rl9v=\n";
        assert_eq!(cosigners(head).collect::<Vec<_>>(), [0, 12]);
    }

    #[test]
    fn a_fault_without_an_effect_is_detected() {
        assert!(check_mute(3, &BTreeSet::from([0, 1, 2])).is_ok());
        assert!(check_mute(2, &BTreeSet::from([0, 1, 2])).is_err());
        assert!(check_mute(2, &BTreeSet::new()).is_err());
        let next = ReplicaStatus { view: 4, primary: 0, ..STATUS };
        assert!(STATUS.is_primary_replaced(&[next, next]));
        assert!(!STATUS.is_primary_replaced(&[next, STATUS]), "one replica kept the old view");
        assert!(!STATUS.is_primary_replaced(&[ReplicaStatus { view: 7, ..STATUS }]));
    }

    #[test]
    fn replicas_agree_only_if_their_statuses_are_equal_and_none_lags() {
        assert_eq!(common_status(&[STATUS, STATUS]), Some(STATUS));
        assert_eq!(common_status(&[STATUS, ReplicaStatus { height: 8, ..STATUS }]), None);
        assert_eq!(common_status(&[ReplicaStatus { lag: 1, ..STATUS }; 2]), None);
    }
}
