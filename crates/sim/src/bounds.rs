//! Whether replicas keep no more than they may.
//!
//! Each queue, map and set of the pipeline and of the engine says how much it holds and how much it
//! may (`Replica::held`, `Engine::held`); the bounds follow from the configuration.

use crate::{
    process::Process,
    violation::{Check, Violation},
};
use quorate_types::QueueUsage;
use std::collections::BTreeMap;

/// How many events lie between two looks at everybody.
pub const CHECK_INTERVAL_EVENTS: u64 = 256;

/// How many effects may wait behind an fsync: what production's driver lets wait, and those of the
/// input that went beyond it.
pub const DRIVER_MAX: u64 = 2 * 16_384;

/// The most that was seen of something.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Peak {
    /// Items, or bytes.
    pub max: u64,
    /// Of its bound, in thousandths.
    pub permille: u64,
}

/// The most that was seen, by name.
pub type Peaks = BTreeMap<&'static str, Peak>;

/// Notes how much is held.
///
/// # Errors
/// What holds more than it may.
pub fn check(usage: &[QueueUsage], peaks: &mut Peaks) -> Result<(), Violation> {
    for it in usage {
        let peak = peaks.entry(it.name).or_default();
        peak.max = peak.max.max(it.count);
        peak.permille = peak.permille.max((it.count * 1_000).checked_div(it.bound).unwrap_or(0));
        if it.is_over() {
            let QueueUsage { name, count, bound } = it;
            return Err(Check::Bounds.broken(format!("{name} holds {count}, it may hold {bound}")));
        }
    }
    Ok(())
}

/// What a process holds.
#[must_use]
pub fn usage(process: &Process) -> Vec<QueueUsage> {
    let replica = process.replica();
    let mut usage = replica.held();
    usage.extend(replica.engine().held());
    usage.push(QueueUsage::new("driver.queue", process.queued(), DRIVER_MAX));
    usage
}

/// Adds up what was seen in two runs.
pub(crate) fn merge(sum: &mut Peaks, other: Peaks) {
    for (name, peak) in other {
        let known = sum.entry(name).or_default();
        known.max = known.max.max(peak.max);
        known.permille = known.permille.max(peak.permille);
    }
}
