//! Measures whether a sequencer's costs stay bounded as its chain and its state grow.

use super::{Results, ratios::Bar::AtMost};
use crate::measure::{
    runner::Runner,
    sequencers::Sequencers,
    table::{Column, P50, P99, Table},
    writers::Writers,
};
use std::{
    ops::Range,
    sync::Mutex,
    time::{Duration, Instant},
};

const CONNECTIONS: u64 = 100;

/// The work on a checkpoint begins before its file appears, so this much earlier time counts too.
const LEAD_TIME: Duration = Duration::from_millis(250);

pub(super) fn age_table() -> Table {
    let columns = ["start ms", "peak memory MiB", "peak disk MiB"].map(|it| Column::Median(it, 0));
    Table::new(&["a sequencer after writes"], &columns)
}

pub(super) fn saving_table() -> Table {
    Table::new(&["requests"], &[Column::Sum("count"), P50, P99])
}

/// Compares a sequencer after all writes with the same one after a tenth of them.
pub(super) fn measure_age(runner: &mut Runner, out: &mut Results) -> Result<(), String> {
    let [writes, keys] = ["writes", "keys"].map(|name| runner.options.number(name));
    let mut sequencers = Sequencers::start_pruning(runner)?;
    let writers = writers(runner, &sequencers, keys)?;
    let mut costs = Vec::new();
    for count in [writes / 10, writes] {
        writers.run_to(count)?;
        let measured = measure_costs(&mut sequencers, &writers)?;
        out.age.add(&[&count], &measured);
        costs.push(measured);
    }
    for (index, cost) in ["start time", "memory", "disk"].into_iter().enumerate() {
        let name = format!("{cost} after {writes} writes to {keys} keys, to that after a tenth");
        out.ratios.add(&name, AtMost(1.3), costs[1][index] / costs[0][index]);
    }
    runner.count_failures(writers.failed.into_inner());
    Ok(())
}

/// Returns the standby's start time, and the peaks of memory and disk of both sequencers.
///
/// All three rise and fall between two checkpoints. So the peaks are those of two whole cycles, and
/// the standby restarts in the middle of a third. The leader keeps running, so a leak would show.
fn measure_costs(sequencers: &mut Sequencers, writers: &Writers) -> Result<[f64; 3], String> {
    let standby = 1 - sequencers.wait_until_paired()?;
    let (mut checkpoints, mut memory, mut disk) = (Vec::new(), 0.0_f64, 0.0_f64);
    writers.run(drop, || {
        checkpoints.push(sequencers.number(standby, "checkpoint")?);
        checkpoints.dedup();
        for id in 0..2 {
            memory = memory.max(sequencers.memory_mib(id)?);
            disk = disk.max(sequencers.disk_mib(id));
        }
        let [_, _, .., before, last] = checkpoints[..] else { return Ok(false) };
        Ok(sequencers.number(standby, "soft")? >= last + (last - before) / 2)
    })?;
    sequencers.wait_until_final(1 - standby)?;
    let mut starts = (0..3).map(|_| sequencers.restart(standby)).collect::<Result<Vec<_>, _>>()?;
    sequencers.wait_until_paired()?;
    starts.sort();
    Ok([starts[1].as_secs_f64() * 1e3, memory, disk])
}

/// Compares the requests that overlap a save by either sequencer with all others.
pub(super) fn measure_saving(runner: &mut Runner, out: &mut Results) -> Result<(), String> {
    let [mib, payload] = ["state-mib", "payload"].map(|name| runner.options.number(name));
    let keys = (mib << 20).div_ceil(payload.max(1));
    let sequencers = Sequencers::start_pruning(runner)?;
    let (writers, leader) = (writers(runner, &sequencers, keys)?, sequencers.wait_until_paired()?);
    writers.run_to(keys)?;
    let files = [0, 1].map(|id| sequencers.dir(id).join("data/snapshots/snapshot.new"));
    let (requests, mut saves, mut checkpoints) = (Mutex::new(Vec::new()), Vec::new(), Vec::new());
    let on_response = |start| {
        let request = start..Instant::now();
        requests.lock().into_iter().for_each(|mut requests| requests.push(request.clone()));
    };
    let mut looked_at = Instant::now();
    writers.run(on_response, || {
        checkpoints.push(sequencers.number(leader, "checkpoint")?);
        checkpoints.dedup();
        let before = std::mem::replace(&mut looked_at, Instant::now());
        if files.iter().any(|file| file.exists()) {
            saves.push(before - LEAD_TIME..looked_at);
        }
        // The third new checkpoint ends the second whole cycle.
        Ok(checkpoints.len() > 3)
    })?;
    sequencers.wait_until_final(leader)?;
    let [during, other] = split_latencies(requests.into_inner().unwrap_or_default(), &saves);
    for (name, ms) in [("while a sequencer saves", &during), ("at other times", &other)] {
        out.saving.add(&[&name], &[ms.len() as f64, percentile(ms, 50), percentile(ms, 99)]);
    }
    let name = format!("p99 while a sequencer saves {mib} MiB, to p99 at other times");
    out.ratios.add(&name, AtMost(2.0), percentile(&during, 99) / percentile(&other, 99));
    runner.count_failures(writers.failed.into_inner());
    Ok(())
}

fn writers(runner: &Runner, sequencers: &Sequencers, keys: u64) -> Result<Writers, String> {
    let (mut targets, payload) = (sequencers.gateways(), runner.options.number("payload"));
    targets.rotate_left(sequencers.wait_until_paired()?);
    Ok(Writers { targets, connections: CONNECTIONS, payload, keys, ..Writers::default() })
}

/// Returns the sorted latencies, in ms, of the requests that overlap a save and of the others. Both
/// ends of the saves must ascend.
fn split_latencies(requests: Vec<Range<Instant>>, saves: &[Range<Instant>]) -> [Vec<f64>; 2] {
    let mut latencies = [Vec::new(), Vec::new()];
    for Range { start, end } in requests {
        let next_save = saves.get(saves.partition_point(|save| save.end < start));
        let is_other = next_save.is_none_or(|save| save.start > end);
        latencies[usize::from(is_other)].push((end - start).as_secs_f64() * 1e3);
    }
    latencies.iter_mut().for_each(|ms| ms.sort_by(f64::total_cmp));
    latencies
}

fn percentile(sorted: &[f64], percent: usize) -> f64 {
    sorted.get(sorted.len() * percent / 100).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_belongs_to_a_save_if_any_part_of_it_overlaps() {
        let zero = Instant::now();
        let span =
            |(start, end)| zero + Duration::from_secs(start)..zero + Duration::from_secs(end);
        let requests = [(0, 1), (8, 11), (19, 23), (21, 23), (25, 50), (41, 46)].map(span);
        let [during, other] = split_latencies(requests.into(), &[(10, 20), (30, 40)].map(span));
        assert_eq!((&during[..], &other[..]), (&[3e3, 4e3, 25e3][..], &[1e3, 2e3, 5e3][..]));
        assert_eq!((percentile(&during, 50), percentile(&during, 99)), (4e3, 25e3));
        assert!(percentile(&[], 99).is_nan());
    }
}
