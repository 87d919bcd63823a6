//! Counts the crash points of a process, and decides when it crashes.

use quorate_ledger::MemoryDisk;

/// What a process is doing at a crash point.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum CrashSite {
    /// Reading the disk at start, and repairing what a crash left.
    Start,
    /// Writing and syncing a group of records.
    Persist,
    /// Writing a record that the next group syncs.
    Note,
    /// Appending entries.
    Append,
    /// Storing a certificate.
    Certify,
    /// Saving a snapshot.
    Snapshot,
    /// Dropping old records.
    Forget,
    /// Truncating the log.
    Truncate,
    /// Sending a message, to one receiver after the other.
    Send,
    /// Answering a client.
    Reply,
    /// Finishing a rejoin.
    Rejoined,
    /// While it syncs an end slot, or stores the policy chain.
    EndEpoch,
}

impl CrashSite {
    /// All sites.
    pub const ALL: [Self; 12] = [
        Self::Start,
        Self::Persist,
        Self::Note,
        Self::Append,
        Self::Certify,
        Self::Snapshot,
        Self::Forget,
        Self::Truncate,
        Self::Send,
        Self::Reply,
        Self::Rejoined,
        Self::EndEpoch,
    ];

    /// Returns the name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Persist => "persist",
            Self::Note => "note",
            Self::Append => "append",
            Self::Certify => "certify",
            Self::Snapshot => "snapshot",
            Self::Forget => "forget",
            Self::Truncate => "truncate",
            Self::Send => "send",
            Self::Reply => "reply",
            Self::Rejoined => "rejoined",
            Self::EndEpoch => "end-epoch",
        }
    }
}

/// Counts a replica's crash points across restarts: each disk write, each message to each receiver,
/// and each answer.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct CrashWatch {
    /// The number of points passed.
    pub passed: u64,
    /// The number of points after which the process crashes. With `None`, it only counts.
    pub limit: Option<u64>,
    /// Where the process crashed.
    pub died: Option<CrashSite>,
}

impl CrashWatch {
    /// Creates a watch that crashes its process after `limit` points.
    #[must_use]
    pub fn until(limit: Option<u64>) -> Self {
        Self { limit, ..Self::default() }
    }

    fn remaining(&self) -> u64 {
        match (self.died, self.limit) {
            (None, Some(limit)) => limit.saturating_sub(self.passed),
            _ => u64::MAX,
        }
    }

    /// Passes up to `count` points. Returns how many were passed, and whether the process crashes.
    pub(crate) fn pass(&mut self, site: CrashSite, count: u64) -> (u64, bool) {
        let (passed, remaining) = (count.min(self.remaining()), self.remaining());
        self.passed += passed;
        if remaining == u64::MAX || passed < remaining {
            return (passed, false);
        }
        self.died = Some(site);
        (passed, true)
    }

    /// Prepares for disk operations. Returns the write count that [`Self::end`] needs.
    pub(crate) fn begin(&mut self, disk: &MemoryDisk) -> u64 {
        if self.remaining() < u64::MAX {
            disk.stop_after(self.remaining());
        }
        disk.counts().writes
    }

    /// Returns whether the process crashed during the disk operations, or right after them.
    pub(crate) fn end(&mut self, site: CrashSite, disk: &MemoryDisk, before: u64) -> bool {
        self.pass(site, disk.counts().writes.saturating_sub(before)).1
    }
}
