//! The faults that can be injected into a memory disk, and their counts.

use std::collections::BTreeMap;

/// A fault that affects one disk operation.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum InjectedFault {
    /// A read fails with EIO.
    ReadError,
    /// An append writes some of its bytes and fails with EIO.
    WriteError,
    /// A sync fails with EIO. The unsynced bytes stay readable, but the next crash loses them, even
    /// after later syncs.
    SyncError,
    /// An append reports success, but writes zeros.
    LostWrite,
    /// An append succeeds and is readable, but the next crash loses it, even after a sync.
    ForgottenWrite,
    /// An append reports success, but writes zeros. Its bytes overwrite other data, in the same
    /// file or in another one.
    MisdirectedWrite,
}

impl InjectedFault {
    /// All faults.
    pub const ALL: [Self; 6] = [
        Self::ReadError,
        Self::WriteError,
        Self::SyncError,
        Self::LostWrite,
        Self::ForgottenWrite,
        Self::MisdirectedWrite,
    ];

    /// Returns the name under which the fault is counted.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadError => "disk-read-error",
            Self::WriteError => "disk-write-error",
            Self::SyncError => "fsync-failed",
            Self::LostWrite => "disk-lost-write",
            Self::ForgottenWrite => "disk-forgotten-write",
            Self::MisdirectedWrite => "disk-misdirected",
        }
    }
}

/// The number of times that each fault occurred. The keys are [`InjectedFault::name`], `disk-full`
/// and `disk-read-only` (refused operations), `fsync-ignored`, `disk-rot` (flipped bits) and
/// `disk-torn` (crashes that changed bytes that a process could read).
pub type DiskFaultCounts = BTreeMap<&'static str, u64>;

/// The faults that are active or pending.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultPlan {
    pub(super) space: Option<u64>,
    pub(super) read_only: bool,
    pub(super) ignores_syncs: bool,
    pub(super) writes_until_stop: Option<u64>,
    /// For each pending fault, the number of operations of its kind that succeed before it.
    pub(super) planned: BTreeMap<InjectedFault, u64>,
}

impl FaultPlan {
    /// Counts one operation, and returns whether `fault` occurs now.
    pub(super) fn fires(&mut self, fault: InjectedFault) -> bool {
        match self.planned.get_mut(&fault) {
            Some(0) => {
                self.planned.remove(&fault);
                true
            }
            Some(remaining) => {
                *remaining -= 1;
                false
            }
            None => false,
        }
    }

    /// Counts one append, and returns the fault that affects it, if any.
    pub(super) fn next_append_fault(&mut self) -> Option<InjectedFault> {
        if self.planned.is_empty() {
            return None;
        }
        let candidates = [
            InjectedFault::WriteError,
            InjectedFault::LostWrite,
            InjectedFault::ForgottenWrite,
            InjectedFault::MisdirectedWrite,
        ];
        // Every pending fault counts this append, even if another one fires.
        candidates.into_iter().filter(|&fault| self.fires(fault)).min()
    }
}
