//! Reads `/proc/ID/status`, and other files there that have a label on each line.

use std::{fs, io, path::Path};

/// A set of signals in a status.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SignalSet {
    Blocked,
    Caught,
    Ignored,
}

/// The text of such a file. It is empty if the process has ended.
pub(crate) struct ProcessStatus(String);

impl ProcessStatus {
    /// Reads the status of a process or of a thread.
    pub(crate) fn of(id: i32) -> Self {
        Self::at(format!("/proc/{id}/status"))
    }

    pub(crate) fn own() -> io::Result<Self> {
        fs::read("/proc/self/status").map(|bytes| Self::decode(&bytes))
    }

    pub(crate) fn at(path: impl AsRef<Path>) -> Self {
        Self::decode(&fs::read(path).unwrap_or_default())
    }

    /// The name of a process may have any byte.
    fn decode(bytes: &[u8]) -> Self {
        Self(String::from_utf8_lossy(bytes).into_owned())
    }

    fn value(&self, label: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(label))
    }

    #[cfg_attr(not(target_arch = "x86_64"), expect(dead_code))]
    pub(crate) fn numbers(&self, label: &str) -> Vec<i32> {
        let words = self.value(label).unwrap_or_default().split_whitespace();
        words.map(str::parse).collect::<Result<_, _>>().unwrap_or_default()
    }

    /// Returns a size, which the kernel gives in KiB. One that is missing counts as 0.
    #[cfg(target_arch = "x86_64")]
    pub(crate) fn bytes(&self, label: &str) -> u64 {
        let word = self.value(label).and_then(|value| value.split_whitespace().next());
        word.and_then(|word| word.parse().ok()).map_or(0, |kib: u64| kib << 10)
    }

    /// Whether the set is known to have the signal.
    pub(crate) fn has(&self, set: SignalSet, signal: i32) -> bool {
        self.bit(set, signal) == Some(true)
    }

    /// Whether the set is known to lack the signal.
    pub(crate) fn lacks(&self, set: SignalSet, signal: i32) -> bool {
        self.bit(set, signal) == Some(false)
    }

    fn bit(&self, set: SignalSet, signal: i32) -> Option<bool> {
        let label = match set {
            SignalSet::Blocked => "SigBlk:",
            SignalSet::Caught => "SigCgt:",
            SignalSet::Ignored => "SigIgn:",
        };
        Some(u64::from_str_radix(self.value(label)?.trim(), 16).ok()? & 1 << (signal - 1) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_has_ended_neither_has_nor_lacks_a_signal() {
        let status =
            ProcessStatus::decode(b"Name:\t\xff\nNSpid:\t70\t1\nSigCgt:\t0000000000004000\n");
        assert_eq!(status.numbers("NSpid:"), [70, 1]);
        assert!(status.has(SignalSet::Caught, 15) && status.lacks(SignalSet::Caught, 14));
        let ended = ProcessStatus::of(-1);
        assert!(!ended.has(SignalSet::Caught, 15) && !ended.lacks(SignalSet::Caught, 15));
    }
}
