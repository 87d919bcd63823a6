//! Checks that replicas stay within their limits.
//!
//! Each queue, map and set of the pipeline and the engine reports its size and its limit
//! (`Replica::queue_usage`, `Engine::queue_usage`). The limits follow from the configuration.

use crate::{
    checks::violation::{Check, Violation},
    world::process::Process,
};
use quorate_types::QueueUsage;
use std::collections::BTreeMap;

/// The number of events between two checks.
pub const CHECK_INTERVAL_EVENTS: u64 = 256;

/// How many effects may wait behind an fsync: the production driver's limit, plus the effects of
/// the input that exceeds it.
pub const DRIVER_MAX: u64 = 2 * 16_384;

/// The peak usage of a queue or table.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Peak {
    /// In items or bytes.
    pub max: u64,
    /// In thousandths of the limit.
    pub permille: u64,
}

/// Peak usage, by name.
pub type Peaks = BTreeMap<&'static str, Peak>;

/// Checks usage against the limits, and updates the peaks.
///
/// # Errors
/// A queue or table exceeds its limit.
pub fn check(usage: &[QueueUsage], peaks: &mut Peaks) -> Result<(), Violation> {
    for it in usage {
        let peak = peaks.entry(it.name).or_default();
        peak.max = peak.max.max(it.count);
        peak.permille = peak.permille.max((it.count * 1_000).checked_div(it.bound).unwrap_or(0));
        if it.is_over() {
            let QueueUsage { name, count, bound } = it;
            return Err(
                Check::Bounds.broken(format!("{name} holds {count}, but its limit is {bound}"))
            );
        }
    }
    Ok(())
}

/// Returns the usage of all queues and tables of a process.
pub(crate) fn usage(process: &Process) -> Vec<QueueUsage> {
    let replica = process.replica();
    let mut usage = replica.queue_usage();
    usage.extend(replica.engine().queue_usage());
    usage.push(QueueUsage::new("driver.queue", process.queued(), DRIVER_MAX));
    usage
}

/// Merges the peaks of two runs.
pub(crate) fn merge(sum: &mut Peaks, other: Peaks) {
    for (name, peak) in other {
        let known = sum.entry(name).or_default();
        known.max = known.max.max(peak.max);
        known.permille = known.permille.max(peak.permille);
    }
}
